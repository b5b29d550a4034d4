//! Measures how a misbehaving plugin delays other events, and how soon its calls are stopped.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, RawClient, events, report::Row};
use nostr_sdk::Keys;
use tokio::time::{Instant, sleep};

use super::{
    fixtures::{fixture, store_fixture},
    load::{self, Frames, Stop, connect},
};
use crate::setup::Setup;

/// Notes per second that are outside the plugin's scope.
const NOTES: f64 = 100.0;

/// Maximum delay of an event by a misbehaving call. A call may use 50 ms of thread time; the rest allows for
/// the resolution of the engine's clock, a busy processor and the way to the client.
const STOPPED_MS: f64 = 100.0;

/// Event contents that make a fixture misbehave, with their labels.
const BAD: [(&str, &str); 6] = [
    ("loop", "endless loop"),
    ("bomb", "memory bomb"),
    ("recurse", "deep recursion"),
    ("giant", "giant return"),
    ("flood:very loud", LOG_FLOOD),
    ("panic", "panic"),
];

const LOG_FLOOD: &str = "log flood";

pub async fn rows(setup: &Setup) -> Vec<Row> {
    let seconds = setup.or(6, 1);
    let scope = "[applies_to]\nkinds = [7]\n";
    let mut rows = Vec::new();
    let builder = setup.sharing();
    fixture(&builder, "bad", scope);
    let gateway = builder.start().await;
    rows.push(beside(&gateway, "nothing", None, "reject:well", seconds).await);
    for (content, what) in BAD {
        rows.push(beside(&gateway, what, Some(content), "reject:well", seconds).await);
    }

    let builder = setup.sharing();
    store_fixture(&builder, "bad", scope);
    let gateway = builder.start().await;
    let author = prolific(&gateway, setup.or(1_000, 50)).await;
    rows.push(beside(&gateway, "kv flood", Some("flood"), "get x", seconds).await);
    let asks = format!("asks {author}");
    rows.push(beside(&gateway, "slow lookup", Some(&asks), "get x", seconds).await);
    judge(&mut rows);
    rows
}

/// Publishes notes at a steady rate, and in parallel events on which the plugin misbehaves.
async fn beside(gateway: &Gateway, what: &str, bad: Option<&str>, good: &str, seconds: u64) -> Row {
    let stop = Stop::default();
    let notes = Frames::sign((seconds as f64 * NOTES) as usize, 1, None);
    let notes = tokio::spawn(load::steady(gateway.url(), notes, NOTES, true, stop));
    let mut socket = connect(&gateway.url()).await;
    let (mut longest, mut calls) = (Duration::ZERO, 0.0);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        let Some(bad) = bad else {
            sleep(end - Instant::now()).await;
            continue;
        };
        let (took, text) = load::one_by_one(&mut socket, &load::frame(7, bad)).await;
        // Excess log lines are dropped without ending the call.
        assert!(what == LOG_FLOOD || text.contains("error: plugin bad failed"), "{text}");
        longest = longest.max(took);
        calls += 1.0;
        // A second failure in a row would suspend the plugin briefly.
        let (_, text) = load::one_by_one(&mut socket, &load::frame(7, good)).await;
        assert!(text.contains("blocked: "), "{text}");
    }
    let times = load::times(notes.await.unwrap());
    Row::new(format!("beside: {what}"), GOAL)
        .figure("p50 ms", times.percentile(0.5))
        .figure("p99 ms", times.percentile(0.99))
        .figure("longest ms", times.max())
        .figure("bad calls", calls)
        .figure("longest of them ms", longest.as_secs_f64() * 1e3)
}

const GOAL: &str = "p99 within 5 ms of nothing's, each bad call ended within 100 ms";

/// Compares each row with the first one, which has no misbehaving calls.
fn judge(rows: &mut [Row]) {
    let figure =
        |row: &Row, wanted: &str| row.figures.iter().find(|(label, _)| *label == wanted).unwrap().1;
    let quiet = figure(&rows[0], "p99 ms");
    for row in &mut rows[1..] {
        let is_stopped = figure(row, "longest of them ms") <= STOPPED_MS;
        row.met = Some(figure(row, "p99 ms") <= quiet + 5.0 && is_stopped);
    }
}

/// Publishes many notes of one author, so that each lookup has the maximum cost.
async fn prolific(gateway: &Gateway, notes: u64) -> String {
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    for n in 0..notes {
        let event = events::event(&keys, 1, &format!("note {n}"), &[], events::now() - n);
        client.publish_accepted(&event).await;
    }
    keys.public_key().to_hex()
}
