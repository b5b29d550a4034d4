use nostr_gateway_plugin::testing::{Gateway, Running, author, note};
use serde_json::json;

use super::*;

const URL: &str = "https://example.com/.well-known/nostr.json?name=alice";

fn profile(name: &str) -> Event {
    Event { id: "aa".repeat(32), kind: PROFILE, ..note(&json!({"nip05": name}).to_string()) }
}

fn names(number: u8) -> String {
    json!({"names": {"alice": author(number)}}).to_string()
}

fn start() -> (Gateway, Running<Nip05>) {
    let gateway = Gateway::of("plugin.toml");
    gateway.set_response(URL, 200, &names(1));
    let filter = gateway.start().unwrap();
    (gateway, filter)
}

/// Evaluates an event, runs the jobs, and says what became of it.
fn outcome(gateway: &Gateway, filter: &mut Running<Nip05>, event: &Event) -> &'static str {
    let verdict = filter.publish(event, &[]);
    filter.run_jobs();
    match (verdict, gateway.decision(&event.id)) {
        (Verdict::Accept, _) => "accepted",
        (Verdict::Hold(_), None) => "waiting",
        (Verdict::Hold(_), Some(Verdict::Accept)) => "released",
        _ => "rejected",
    }
}

#[test]
fn an_early_note_gets_in_with_its_profile() {
    let (gateway, mut filter) = start();
    let mut publish = |event| outcome(&gateway, &mut filter, &event);
    assert_eq!(publish(Event { kind: 5, id: author(5), ..note("") }), "accepted");
    assert_eq!(publish(note("early")), "waiting");
    assert_eq!(publish(profile("Alice@Example.com")), "released");
    assert_eq!(gateway.decision(&note("early").id), Some(Verdict::Accept));
    assert_eq!(gateway.retried(), [by(&author(1))]);
    assert!(matches!(&gateway.requests()[..], [request] if !request.follow_redirects));

    gateway.set_response(&URL.replace("alice", "bob"), 302, "");
    assert_eq!(publish(profile("bob@example.com")), "rejected");
    assert_eq!(publish(Event { pubkey: author(2), ..profile("alice@example.com") }), "rejected");
    assert_eq!(publish(note("still alice")), "accepted");
}

#[test]
fn a_note_without_a_profile_times_out() {
    let (gateway, mut filter) = start();
    assert_eq!(outcome(&gateway, &mut filter, &note("")), "waiting");
    gateway.pass(state::WAIT_TIMEOUT_S);
    filter.run_jobs();
    assert!(matches!(gateway.decision(&note("").id), Some(Verdict::Reject(_))));
}

#[test]
fn a_refresh_holds_nothing_and_outlasts_an_outage() {
    for (status, body, days) in [(200, names(2), 1), (503, names(1), 8), (404, "<p>".into(), 8)] {
        let (gateway, mut filter) = start();
        gateway.hold(&profile("alice@example.com"));
        assert_eq!(outcome(&gateway, &mut filter, &note("")), "released");
        gateway.set_response(URL, status, &body);
        for _ in 0..days {
            gateway.pass(86_400);
            assert_eq!(outcome(&gateway, &mut filter, &note("")), "accepted", "{status}");
        }
        assert_eq!(outcome(&gateway, &mut filter, &note("")), "rejected", "{status}");
    }
}

#[test]
fn unsafe_names_and_other_domains_cause_no_request() {
    let (gateway, mut filter) = start();
    for name in
        ["", "a@b.test:22", "a@b.test/x?", "a&x@b.test", "a@b@c.test", "a@127.0x1", "a@host"]
    {
        assert_eq!(outcome(&gateway, &mut filter, &profile(name)), "rejected", "{name}");
    }
    let gateway = gateway.with_config("domains", ["Example.com"]);
    filter.restart().unwrap();
    assert_eq!(outcome(&gateway, &mut filter, &profile("alice@notexample.com")), "rejected");
    assert!(gateway.requests().is_empty());
    assert_eq!(outcome(&gateway, &mut filter, &profile("alice@example.com")), "released");
}

#[test]
fn a_full_kv_refuses_no_verified_author() {
    let (gateway, mut filter) = start();
    let mut key = 0;
    for size in [65_536, 0] {
        while gateway.run(|| kv::set(&key.to_string(), &vec![0; size], None)).is_ok() {
            key += 1;
        }
    }
    assert_eq!(outcome(&gateway, &mut filter, &profile("alice@example.com")), "released");
    assert_eq!(outcome(&gateway, &mut filter, &note("")), "released");
}
