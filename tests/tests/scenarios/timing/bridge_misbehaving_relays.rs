//! Tests misbehaving relays: their problems are shown, and they do not delay other streams.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    Gateway, RawClient, ReferenceRelay, ScriptedRelay, events, poll_until, proc, realistic_events,
    report,
    scripted::{Document, OnConnect, OnReq, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use super::size;
use crate::common::bridge::{FLOW, builder, shown};

/// Time limit until a problem is shown, well above the longest response timeout.
const SHOWN: Duration = Duration::from_secs(90);

/// A misbehaving relay and the expected result.
struct Case {
    name: &'static str,
    script: Script,
    /// Part of the problem that the operator is shown.
    word: &'static str,
    /// Whether its events arrive nevertheless.
    is_survived: bool,
}

fn case(name: &'static str, word: &'static str, script: Script) -> Case {
    Case { name, script, word, is_survived: false }
}

/// A case in which all events arrive.
fn survived(name: &'static str, script: Script) -> Case {
    Case { name, script: Script { max_limit: 50, ..script }, word: "", is_survived: true }
}

/// A stream of the usual event kinds, into the topic of the same name.
fn stream(name: &str, url: &str) -> String {
    format!(
        "[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ntopics = [{name:?}]\n\
         filter = {{ kinds = [0, 1, 3, 6, 7, 10002, 30023] }}\n"
    )
}

fn on_connect(connect: OnConnect) -> Script {
    Script { connect, ..Script::default() }
}

fn document(document: Document) -> Script {
    Script { document, ..Script::default() }
}

/// The cases about sockets and memory. `gateway/upstream/src/tests/misbehaving_relays.rs` has the others.
fn cases() -> Vec<Case> {
    vec![
        case("never-upgrades", "", on_connect(OnConnect::Silent)),
        case("hangs-up", "", on_connect(OnConnect::HangUp)),
        case("refuses", "503", on_connect(OnConnect::Refuse(503))),
        case("closes-again", "", on_connect(OnConnect::CloseAfter(Duration::from_millis(200)))),
        case("endless", "", Script::on_req(OnReq::Endless(Duration::from_millis(5)))),
        case("oversize", "", Script::on_req(OnReq::Oversize(12 << 20))),
        case("skipped", "", Script::on_req(OnReq::Oversize(17 << 20))),
        survived("deep-json", document(Document::Text("[".repeat(100_000)))),
        survived("endless-document", document(Document::Endless)),
        survived("silent-document", document(Document::Silent)),
    ]
}

/// Connects one gateway to all of these relays at once, and to a correct one.
#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_relays_are_shown_and_do_not_delay_others() {
    let cases = cases();
    let mut relays = Vec::new();
    let mut stored: Vec<Vec<Event>> = Vec::new();
    for case in &cases {
        let own = realistic_events(120, events::now() - 3_600);
        relays.push(ScriptedRelay::with_events(case.script.clone(), &own).await);
        stored.push(own);
    }
    let good_events = realistic_events(300, events::now() - 3_600);
    let good = ReferenceRelay::start(&good_events).await;
    let mut names: Vec<&str> = cases.iter().map(|case| case.name).collect();
    names.push("good");
    let mut gateway = builder("bridge").topics(&names);
    for (case, relay) in cases.iter().zip(&relays) {
        gateway = gateway.table(&stream(case.name, &relay.url()));
    }
    let started_at = Instant::now();
    let gateway = gateway.upstream("good", &good.url(), "good").start().await;

    // Meanwhile, the correct relay is backfilled and live.
    let latencies = measure_correct_relay(&gateway, &good, &good_events);
    let survivors = async {
        for (case, own) in cases.iter().zip(&stored).filter(|(case, _)| case.is_survived) {
            arrives(&gateway, case.name, own).await;
        }
        started_at.elapsed()
    };
    let (mut latencies, all_came) = tokio::join!(latencies, survivors);
    latencies.sort();
    let median = latencies[latencies.len() / 2];
    report(&format!(
        "beside {} relays that misbehave: live p50 {median:?}, max {:?}; those that can be survived \
         were complete after {all_came:?}",
        cases.len(),
        latencies.last().unwrap()
    ));
    goal!(median < Duration::from_secs(1), "{latencies:?}");

    // Each relay is shown with its problem.
    for case in cases.iter().filter(|case| !case.is_survived) {
        is_shown(&gateway, case).await;
    }
    assert!(gateway.status().await["upstreams"].is_array());

    let megabytes = proc::private_bytes(gateway.pid()) as f64 / 1e6;
    report(&format!("private memory with {} streams: {megabytes:.0} MB", names.len()));
    assert!(megabytes < 400.0, "{megabytes} MB");
}

/// Waits for the backfill, then measures the latency of live events from relay to client.
async fn measure_correct_relay(
    gateway: &Gateway,
    good: &ReferenceRelay,
    past: &[Event],
) -> Vec<Duration> {
    arrives(gateway, "good", past).await;
    let mut reader = RawClient::connect(&gateway.topic_url("good")).await;
    reader.req("live", &[json!({"limit": 0})]).await;
    let mut writer = RawClient::connect(&good.url()).await;
    let keys = Keys::generate();
    let mut took = Vec::new();
    for n in 0..size(10, 100) {
        let event = events::note(&keys, &format!("live {n}"));
        let sent = Instant::now();
        writer.publish_accepted(&event).await;
        assert_eq!(reader.live("live").await["id"], event.id.to_hex());
        took.push(sent.elapsed());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    took
}

/// Waits until a topic has all of these events.
async fn arrives(gateway: &Gateway, topic: &str, wanted: &[Event]) {
    let wanted: HashSet<String> = wanted.iter().map(|event| event.id.to_hex()).collect();
    let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
    let end = Instant::now() + FLOW;
    loop {
        let stored = client.stored_ids(&[json!({"limit": 500})]).await;
        // A live event of the previous request may be among them.
        let stored: HashSet<String> = stored.into_iter().collect();
        let missing = wanted.difference(&stored).count();
        if missing == 0 {
            return;
        }
        assert!(Instant::now() < end, "{topic}: {missing} of {} did not come", wanted.len());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn topic_size(gateway: &Gateway, topic: &str) -> u64 {
    RawClient::connect(&gateway.topic_url(topic)).await.count(&[json!({})]).await
}

/// The problem that is shown for a relay: errors, notices, rejected events and invalid messages.
fn problem(relay: &Value) -> Option<String> {
    let mut words: Vec<String> = ["error", "notice"]
        .iter()
        .filter_map(|field| Some(relay[field].as_str()?.to_owned()))
        .collect();
    if let Some(refused) = relay["refused"].as_object().filter(|refused| !refused.is_empty()) {
        words.push(Value::Object(refused.clone()).to_string());
    }
    if let Some(why) = relay["catch_up"]["trouble"].as_str() {
        words.push(why.to_owned());
    }
    for counter in ["mismatched", "unasked", "malformed"] {
        if let Some(count) = relay[counter].as_u64().filter(|count| *count > 0) {
            words.push(format!("{count} {counter}"));
        }
    }
    (!words.is_empty()).then(|| words.join("; "))
}

/// Whether another problem is shown now.
async fn has_changed(gateway: &Gateway, name: &str, before: &Value) -> bool {
    let (_, now) = shown(gateway, name).await;
    (&now["error"], &now["catch_up"]["trouble"])
        != (&before["error"], &before["catch_up"]["trouble"])
}

async fn is_shown(gateway: &Gateway, case: &Case) {
    let end = Instant::now() + SHOWN;
    loop {
        let (stream, relay) = shown(gateway, case.name).await;
        if let Some(problem) = problem(&relay)
            && problem.contains(case.word)
        {
            report(&format!(
                "{:<20} {:<12} {problem}",
                case.name,
                relay["state"].as_str().unwrap()
            ));
            // The text output shows the problem, too.
            let output = gateway.command(&["upstream", "show", case.name]).await.stdout;
            for field in [&relay["error"], &relay["catch_up"]["trouble"]] {
                let is_printed = field.as_str().is_none_or(|problem| output.contains(problem));
                assert!(
                    is_printed || has_changed(gateway, case.name, &relay).await,
                    "{field}: {output}"
                );
            }
            return;
        }
        assert!(Instant::now() < end, "{} with {:?} is not shown: {stream}", case.name, case.word);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Floods of events must neither exhaust the gateway's memory nor delay other streams.
#[tokio::test(flavor = "multi_thread")]
async fn a_flooding_relay_is_throttled() {
    let floods = join_all((0..3).map(|n| {
        let req = match n {
            // In the full run, as fast as events can be signed.
            0 => OnReq::Endless(Duration::from_millis(size(5, 0))),
            1 => OnReq::Unsolicited(size(500, 20_000)),
            _ => OnReq::Forged(size(500, 20_000)),
        };
        ScriptedRelay::start(Script::on_req(req))
    }))
    .await;
    let good_events = realistic_events(200, events::now() - 3_600);
    let good = ReferenceRelay::start(&good_events).await;
    let names = ["endless", "unasked", "forged"];
    let mut gateway = builder("bridge").topics(&["good", "endless", "unasked", "forged"]);
    for (name, relay) in names.iter().zip(&floods) {
        gateway = gateway.table(&stream(name, &relay.url()));
    }
    let gateway = gateway.upstream("good", &good.url(), "good").start().await;
    let mut took = measure_correct_relay(&gateway, &good, &good_events).await;
    took.sort();
    let (median, max) = (took[took.len() / 2], took[took.len() - 1]);
    let megabytes = proc::private_bytes(gateway.pid()) as f64 / 1e6;
    report(&format!("beside floods: live p50 {median:?}, max {max:?}, {megabytes:.0} MB"));
    goal!(median < Duration::from_secs(2), "{took:?}");
    assert!(megabytes < 500.0, "{megabytes} MB");
    for (name, relay) in names[1..].iter().zip(&floods[1..]) {
        let what = format!("{name} is shown");
        let found =
            poll_until(&what, SHOWN, async || problem(&shown(&gateway, name).await.1)).await;
        report(&format!("{name}: {found}"));
        assert!(relay.counts().connections < 30, "{}", relay.counts().connections);
        assert_eq!(topic_size(&gateway, name).await, 0, "{name}");
    }
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(client.stored_ids(&[json!({"kinds": [4242]})]).await.is_empty());
}
