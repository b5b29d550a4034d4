//! Measures the backfill of a stream: time and bytes with NIP-77, event rate with paging.

use nostr_gateway::protocol::{self, VerifiedEvent};
use nostr_gateway_tests::{
    CountingProxy, ReferenceRelay, ScriptedRelay, events, realistic_events, report::Row,
    scripted::Script,
};
use nostr_sdk::Event;
use serde_json::json;

use super::{POLL_INTERVAL, stream};
use crate::setup::{Setup, TOPIC, events_file, has_stored};

/// One of this many events is missing.
const ONE_IN: usize = 100;
/// Limits for the time, and for the bytes in addition to 1.5 times the missing events.
const GOAL_S: f64 = 3.0;
const GOAL_BYTES: u64 = 1_000_000;
const NIP77_GOAL: &str = "≤ 3 s, ≤ 1.5 × the missing bytes + 1 MB";
/// Minimum event rate as a share of the rate at which one core verifies events.
const GOAL_SHARE: f64 = 0.35;

/// A gateway that lacks one percent of the events connects to a relay that has all.
pub async fn negentropy(setup: &Setup) -> Vec<Row> {
    let all = realistic_events(setup.or(100_000, 2_000), events::now() - 3_600);
    let (_dir, path) = events_file(&all);
    let gateway = setup.builder("relay").start().await;
    gateway.command(&["import", &path, "--no-topics"]).await.assert_success();
    let of_gateway = from(setup, "another gateway", &gateway.url(), None, &all).await;
    drop(gateway);
    let independent = ReferenceRelay::start(&all).await;
    // It supports NIP-77, but has no NIP-11 document to announce it.
    let document = json!({"name": "front", "supported_nips": [1, 11, 77]});
    let url = independent.url();
    let of_independent = from(setup, "nostr-relay-builder", &url, Some(document), &all).await;
    vec![of_gateway, of_independent]
}

async fn from(
    setup: &Setup,
    source: &str,
    relay: &str,
    document: Option<serde_json::Value>,
    all: &[Event],
) -> Row {
    let held = all.iter().enumerate().filter(|(n, _)| n % ONE_IN != 0).map(|(_, event)| event);
    let missing = all.iter().step_by(ONE_IN);
    let (count, bytes) = missing
        .fold((0, 0), |(count, bytes), event| (count + 1, bytes + events::json(event).len()));
    let (_dir, path) = events_file(held);
    let mut gateway = setup.builder("bridge").start().await;
    gateway.command(&["import", &path, "--topic", TOPIC]).await.assert_success();
    assert!(gateway.interrupt().await.success());
    let front = CountingProxy::start(relay, document).await;
    let gateway =
        gateway.restart_with(|builder| builder.table(&stream(&front.url(), "down"))).await;
    let done = has_stored(&gateway, count, POLL_INTERVAL).await;
    let seconds = (done - front.connected().expect("it is connected")).as_secs_f64();
    let (down, up) = front.bytes();
    let wire = down + up;
    let most = bytes as u64 * 3 / 2 + GOAL_BYTES;
    Row::new(format!("{} events, {count} missing, from {source}", all.len()), NIP77_GOAL)
        .figure("complete after s", seconds)
        .figure("MB on the wire", wire as f64 / 1e6)
        .figure("MB missing", bytes as f64 / 1e6)
        .figure("of the goal's bytes %", wire as f64 * 100.0 / most as f64)
        .met(seconds <= GOAL_S && wire <= most)
}

/// An empty gateway fetches all events of a relay without NIP-77.
pub async fn paging(setup: &Setup) -> Vec<Row> {
    let all = realistic_events(setup.or(100_000, 1_500), events::now() - 3_600);
    let rate = verification_rate(&all);
    let scripted = ScriptedRelay::with_events(Script::default(), &all).await;
    let of_scripted = pages_of(setup, "a plain relay", &scripted.url(), &all, rate).await;
    drop(scripted);
    let independent = ReferenceRelay::start(&all).await;
    let url = independent.url();
    let of_independent = pages_of(setup, "nostr-relay-builder", &url, &all, rate).await;
    vec![of_scripted, of_independent]
}

async fn pages_of(setup: &Setup, source: &str, relay: &str, all: &[Event], rate: f64) -> Row {
    // Never announce NIP-77.
    let document = json!({"name": "front", "supported_nips": [1, 11]});
    let front = CountingProxy::start(relay, Some(document)).await;
    let table = stream(&front.url(), "down");
    let gateway = setup.builder("bridge").table(&table).start().await;
    let done = has_stored(&gateway, all.len(), POLL_INTERVAL).await;
    let seconds = (done - front.connected().expect("it is connected")).as_secs_f64();
    let reached = all.len() as f64 / seconds;
    Row::new(
        format!("{} events by paging, from {source}", all.len()),
        "≥ 0.35 × one core's verifications",
    )
    .figure("events/s", reached)
    .figure("one core verifies/s", rate)
    .figure("share", reached / rate)
    .met(reached / rate >= GOAL_SHARE)
}

/// Events per second that one core verifies with the gateway's code, measured on this thread.
fn verification_rate(all: &[Event]) -> f64 {
    let parse = |event: &Event| protocol::Event::parse(&events::json(event)).unwrap();
    let parsed: Vec<_> = all.iter().take(10_000).map(parse).collect();
    let (count, started_at) = (parsed.len() as f64, std::time::Instant::now());
    for event in parsed {
        VerifiedEvent::verify(event).unwrap();
    }
    count / started_at.elapsed().as_secs_f64()
}
