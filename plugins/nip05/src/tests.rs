use nostr_gateway_plugin::{
    OriginKind,
    facts::Admission,
    http,
    testing::{Gateway, Running, author, note, zap_receipt},
};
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
    assert_eq!(publish(profile("alice@Example.com")), "released");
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
    gateway.pass(Source::OneTime.profile_timeout_s());
    filter.run_jobs();
    assert!(matches!(gateway.decision(&note("").id), Some(Verdict::Reject(_))));
}

#[test]
fn a_refresh_holds_nothing_and_outlasts_an_outage() {
    for (status, body, days, afterwards) in [
        (200, names(2), 1, "rejected"),
        (503, names(1), 8, "waiting"),
        (404, "<p>".into(), 8, "rejected"),
    ] {
        let (gateway, mut filter) = start();
        gateway.hold(&profile("alice@example.com"));
        assert_eq!(outcome(&gateway, &mut filter, &note("")), "released");
        gateway.set_response(URL, status, &body);
        for _ in 0..days {
            gateway.pass(86_400);
            assert_eq!(outcome(&gateway, &mut filter, &note("")), "accepted", "{status}");
        }
        assert_eq!(outcome(&gateway, &mut filter, &note("")), afterwards, "{status}");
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

fn refusal(gateway: &Gateway, filter: &mut Running<Nip05>, event: &Event) -> String {
    let verdict = filter.publish(event, &[]);
    filter.run_jobs();
    match gateway.decision(&event.id).unwrap_or(verdict) {
        Verdict::Reject(reason) => reason,
        other => format!("{other:?}"),
    }
}

#[test]
fn the_forms_that_clients_take_are_verified() {
    let file = |name: &str| json!({"names": {name: author(1).to_uppercase(), "x": 1}}).to_string();
    for (written, asked, body) in [
        ("@example.com", "_", file("_")),
        ("example.com.", "_", file("_")),
        (" @alice@example.com ", "alice", format!("\u{feff}{}", file("ALICE"))),
        ("CyBlock@example.com", "CyBlock", file("CyBlock")),
        ("Alice@example.com", "alice", file("alice")),
        ("a+b@example.com", "a%2Bb", file("a+b")),
    ] {
        let (gateway, mut filter) = start();
        gateway.set_response(&URL.replace("alice", "Alice"), 200, r#"{"names":{}}"#);
        gateway.set_response(&URL.replace("alice", asked), 200, &body);
        assert_eq!(outcome(&gateway, &mut filter, &profile(written)), "released", "{written}");
    }
}

#[test]
fn each_refusal_names_its_cause_also_for_later_notes() {
    for (name, status, body, cause) in [
        ("", 200, names(1), "it has none"),
        ("a b@example.com", 200, names(1), "is not like"),
        ("alice@example.com", 200, names(2), "another key"),
        ("alice@example.com", 200, r#"{"names":{}}"#.into(), "does not list"),
        ("alice@example.com", 200, r#"{"names":{"alice":"npub1x"}}"#.into(), "in hex"),
        ("alice@example.com", 200, "<p>".into(), "no JSON"),
        ("alice@example.com", 301, String::new(), "redirects"),
        ("alice@example.com", 403, String::new(), "status 403"),
    ] {
        let (gateway, mut filter) = start();
        gateway.set_response(URL, status, &body);
        for event in [profile(name), note("hello")] {
            let reason = refusal(&gateway, &mut filter, &event);
            assert!(reason.starts_with("restricted: ") && reason.contains(cause), "{reason}");
        }
    }
}

#[test]
fn trouble_refuses_no_event_of_a_client() {
    for error in [http::Error::RateLimited(String::new()), http::Error::Failed(String::new())] {
        let (gateway, mut filter) = start();
        gateway.set_http(URL, Err(error));
        for event in [profile("alice@example.com"), note("")] {
            assert_eq!(outcome(&gateway, &mut filter, &event), "waiting");
        }
        // More than a day, because the gateway may have been off.
        for _ in 0..60 {
            gateway.pass(3_600);
            filter.run_jobs();
        }
        gateway.set_response(URL, 200, &names(1));
        filter.run_jobs();
        assert_eq!(gateway.decision(&note("").id), Some(Verdict::Accept));
    }
}

#[test]
fn events_of_a_stream_leave_the_queue_in_an_outage_and_are_retried_after_it() {
    let (gateway, mut filter) = start();
    filter.context.origin.kind = OriginKind::Upstream;
    gateway.set_response(URL, 503, "");
    assert_eq!(outcome(&gateway, &mut filter, &profile("alice@example.com")), "waiting");
    gateway.pass(130);
    assert!(refusal(&gateway, &mut filter, &note("")).starts_with("error: "));

    gateway.pass(3_600);
    filter.run_timer();
    assert_eq!(gateway.retried(), []);
    gateway.set_response(&URL.replace("alice", "_"), 200, r#"{"names":{}}"#);
    gateway.pass(400);
    filter.run_timer();
    assert_eq!(gateway.retried(), [by(&author(1))]);
}

#[test]
fn a_zap_counts_for_its_sender_twice() {
    let (gateway, mut filter) = start();
    assert_eq!(outcome(&gateway, &mut filter, &profile("alice@example.com")), "released");
    let mut zap = |wallet, sender| {
        outcome(&gateway, &mut filter, &zap_receipt(wallet, &author(sender), &note("my song")))
    };
    assert_eq!([zap(50, 1), zap(51, 1), zap(52, 1)], ["accepted", "accepted", "waiting"]);
    assert_eq!(zap(50, 2), "waiting");
}

#[test]
fn moderators_can_report_and_admitted_keys_pass_on_request() {
    let (gateway, mut filter) = start();
    let gateway = gateway.with_admitted(&author(1), Admission::Moderator);
    let report = Event { kind: 1_984, ..note("") };
    assert_eq!(outcome(&gateway, &mut filter, &report), "accepted");
    assert_eq!(outcome(&gateway, &mut filter, &Event { pubkey: author(2), ..report }), "waiting");
    assert_eq!(outcome(&gateway, &mut filter, &note("")), "waiting");
    let gateway = gateway.with_config("exempt_admitted", true);
    filter.restart().unwrap();
    assert_eq!(outcome(&gateway, &mut filter, &note("")), "accepted");
}

#[test]
fn an_admitted_key_can_zap_and_ends_the_wait_of_its_notes() {
    let gateway = start().0.with_config("exempt_admitted", true);
    let mut filter = gateway.start::<Nip05>().unwrap();
    let early = note("before I was allowed");
    assert_eq!(outcome(&gateway, &mut filter, &early), "waiting");
    let gateway = gateway.with_admitted(&author(1), Admission::Listed);
    filter.run_jobs();
    assert_eq!(gateway.decision(&early.id), Some(Verdict::Accept));
    let receipt = zap_receipt(50, &author(1), &note("my song"));
    assert_eq!(outcome(&gateway, &mut filter, &receipt), "accepted");
}

#[test]
fn the_timer_fails_while_a_chosen_domain_is_down() {
    for domains in [vec![], vec!["example.com"]] {
        let gateway = start().0.with_config("domains", &domains);
        let mut filter = gateway.start::<Nip05>().unwrap();
        gateway.set_response(URL, 503, "");
        assert_eq!(outcome(&gateway, &mut filter, &profile("alice@example.com")), "waiting");
        gateway.pass(130);
        filter.run_timer();
        let failures = gateway.log().concat().matches("example.com does not answer").count();
        assert_eq!(failures, domains.len());
    }
}

#[test]
fn half_an_emoji_spoils_neither_a_profile_nor_a_file() {
    let (gateway, mut filter) = start();
    let file = format!(r#"{{"names":{{"x\uD83D":"","alice":"{}"}}}}"#, author(1));
    gateway.set_response(URL, 200, &file);
    let content = r#"{"about":"cut \ud83d","nip05":"alice@example.com"}"#.to_owned();
    assert_eq!(outcome(&gateway, &mut filter, &Event { content, ..profile("") }), "released");
}
