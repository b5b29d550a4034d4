//! Tests the backfill from relays, by paging and by reconciliation (NIP-77), also after interruptions.

use std::time::Duration;

use nostr_gateway_tests::{
    CountingProxy, GatewayBuilder, RawClient, ReferenceRelay, ScriptedRelay, events, poll_until,
    realistic_events, report,
    scripted::{Counts, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    GATEWAY,
    bridge::{assert_has_exactly, stream},
    common::{
        bridge::{FLOW, builder, shown},
        plugins::fixture,
    },
};

/// Limit for events that are sent again on a second connection: the overlap, and those in flight.
const OVERLAP: u64 = 1_200;
/// The age of a history that a restart must not fetch again. Each connection reads the last six hours once more.
const HISTORY_AGE_S: u64 = 7 * 3_600;

/// Number of requested pages: REQs with `until`.
fn pages(counts: &Counts) -> usize {
    counts
        .requests
        .iter()
        .filter(|request| request[0] == "REQ" && request[2]["until"].is_u64())
        .count()
}

/// Backfills 3,000 events of realistic sizes in pages of 50, up to 14 events per second; then those missed
/// while the gateway was stopped, and those that reached the relay late.
#[tokio::test(flavor = "multi_thread")]
async fn paging_fetches_everything_and_resumes() {
    let now = events::now();
    let history_end = now - HISTORY_AGE_S;
    let mut all = realistic_events(3_000, history_end);
    // Nearly a full page within one second, not aligned with a page boundary.
    let keys = Keys::generate();
    let crowd =
        |n: u64| events::event(&keys, 1, &format!("all at once {n}"), &[], history_end - 400);
    all.extend((0..45).map(crowd));
    let script = Script { max_limit: 50, ..Script::default() };
    let relay = ScriptedRelay::with_events(script, &all).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "down", "")).start().await;
    let topic = gateway.topic_url("town");
    assert_has_exactly("the topic", &topic, &all, FLOW).await;
    // Each page repeats only the events in the last second of the previous one.
    let counts = relay.counts();
    assert!(counts.events_sent < all.len() as u64 * 2, "{} events were sent", counts.events_sent);
    assert!(pages(&counts) < all.len() / 50 * 2 + 20, "{} pages", pages(&counts));
    // Live events arrive, too.
    let live = events::note(&keys, "new on the relay");
    RawClient::connect(&relay.url()).await.publish_accepted(&live).await;
    all.push(live);
    assert_has_exactly("the topic", &topic, &all, FLOW).await;
    // The cursor is saved every few seconds, and at shutdown.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let missed: Vec<Event> = (0..120)
        .map(|n| events::event(&keys, 1, &format!("missed {n}"), &[], now + n / 40))
        .collect();
    let late: Vec<Event> =
        (0..30).map(|n| events::event(&keys, 1, &format!("late {n}"), &[], now - 60 - n)).collect();
    for event in missed.iter().chain(&late) {
        relay.store(event);
    }
    all.extend(missed);
    all.extend(late);
    let before = relay.counts().events_sent;
    let gateway = gateway.restart().await;
    let topic = gateway.topic_url("town");
    assert_has_exactly("the topic after a restart", &topic, &all, FLOW).await;
    let again = relay.counts().events_sent - before;
    assert!(again < OVERLAP, "it started over: {again} events were sent again");
    // A reconnection also fetches late events.
    let late = events::event(&keys, 1, "later still", &[], now - 200);
    relay.store(&late);
    all.push(late);
    relay.hang_up();
    assert_has_exactly("the topic after a reconnection", &topic, &all, FLOW).await;
    let (stream, relay_of) = shown(&gateway, "s").await;
    assert_eq!(stream["new"], 151, "missed, late and later still: {stream}");
    assert!(stream["known"].as_u64().is_some_and(|known| known >= 120), "the overlap: {stream}");
    assert!(relay_of["last_event_at"].as_u64().is_some_and(|at| at >= now), "{relay_of}");
    report(&format!("{again} events overlapped; the stream is shown as {stream}"));
    assert!(relay_of["url"].as_str().unwrap().contains(&relay.url()[5..]), "{relay_of}");
}

/// Kills the gateway during the backfill. It must resume without fetching everything again.
#[tokio::test(flavor = "multi_thread")]
async fn backfill_resumes_after_sigkill() {
    let all = realistic_events(2_500, events::now() - HISTORY_AGE_S);
    // 50 pages take about fifteen seconds.
    let script = Script { max_limit: 50, delay: Duration::from_millis(300), ..Script::default() };
    let relay = ScriptedRelay::with_events(script, &all).await;
    let mut gateway = builder("A").table(&stream("s", &relay.url(), "down", "")).start().await;
    poll_until("most of the past was sent", FLOW, async || {
        (relay.counts().events_sent >= 1_800).then_some(())
    })
    .await;
    gateway.sigkill().await;
    relay.change(|script| script.delay = Duration::ZERO);
    let before = relay.counts().events_sent;
    assert!(before < 2_500, "too fast for this scenario: {before}");
    let gateway = gateway.restart().await;
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    let again = relay.counts().events_sent - before;
    report(&format!("killed after {before} of 2500 events; then {again} were sent"));
    assert!(again < 2_200, "it started over: {again} events were sent again");
}

/// A second with more events than a page cannot be paged through, because NIP-01 has only seconds. Earlier
/// events must still arrive, and the stream is shown as incomplete until a sync.
#[tokio::test(flavor = "multi_thread")]
async fn a_crowded_second_does_not_hide_earlier_events() {
    let now = events::now();
    let keys = Keys::generate();
    let note = |n: u64, at: u64| events::event(&keys, 1, &format!("{n}"), &[], at);
    let before: Vec<Event> = (0..100).map(|n| note(n, now - 9_000 - n)).collect();
    let crowd: Vec<Event> = (0..80).map(|n| note(n, now - 8_000)).collect();
    let after: Vec<Event> = (0..100).map(|n| note(n, now - 7_000 + n)).collect();
    let all = [before.clone(), crowd, after.clone()].concat();
    let script = Script { max_limit: 50, ..Script::default() };
    let relay = ScriptedRelay::with_events(script, &all).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "down", "")).start().await;
    let wanted: Vec<String> = events::ids(before.iter().chain(&after));
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    poll_until("everything around the crowded second", FLOW, async || {
        let stored = client.stored_ids(&[json!({"limit": 500})]).await;
        wanted.iter().all(|id| stored.contains(id)).then_some(())
    })
    .await;
    // It does not request that second forever.
    gateway
        .wait_for_stream("s", "the backfill has ended", FLOW, |stream| {
            stream["relays"][0]["catch_up"]["completed_at"].is_u64()
        })
        .await;
    let counts = relay.counts();
    assert!(counts.verb("REQ") < 40, "{:?}", counts.verbs);
    assert_eq!(shown(&gateway, "s").await.1["catch_up"]["crowded_at"], now - 8_000);
    let output = gateway.command(&["upstream", "show", "s"]).await.stdout;
    assert!(output.contains("incomplete returned only part"), "{output}");
    relay.change(|script| script.max_limit = 500);
    gateway.command(&["sync", &relay.url(), "--topic", "town"]).await.assert_success();
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    let output = gateway.command(&["upstream", "show", "s"]).await.stdout;
    assert!(!output.contains("incomplete"), "{output}");
}

/// The event is requested again, and older events do not wait for it.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_without_plugin_decision_does_not_delay_others() {
    let (keys, now) = (Keys::generate(), events::now());
    let note = |n: u64, text: &str| events::event(&keys, 1, text, &[], now - 3_600 - 60 * n);
    let older: Vec<Event> = (1..300).map(|n| note(n, &format!("older {n}"))).collect();
    let mut all = older.clone();
    all.push(note(0, "reject:rate-limited: not now"));
    let relay =
        ScriptedRelay::with_events(Script { max_limit: 50, ..Script::default() }, &all).await;
    let builder = builder("A").set("plugins", "budget_ms", "5000");
    fixture(builder.plugin_folder("judge").parent().unwrap(), "judge", "");
    let gateway = builder.table(&stream("s", &relay.url(), "down", "")).start().await;
    let topic = gateway.topic_url("town");
    assert_has_exactly("the topic", &topic, &older, FLOW).await;
    gateway.command(&["plugin", "disable", "judge"]).await.assert_success();
    assert_has_exactly("the topic without the plugin", &topic, &all, FLOW).await;
}

/// Reconciliation finds missing events in a long history without fetching all of it again.
#[tokio::test(flavor = "multi_thread")]
async fn negentropy_finds_missing_events_in_a_long_history() {
    let now = events::now();
    let mut all = realistic_events(4_000, now - 3_600);
    let scripted = ScriptedRelay::with_events(Script::with_negentropy(), &all).await;
    let independent = ReferenceRelay::start(&all).await;
    let document = json!({"name": "front", "supported_nips": [1, 11, 77]});
    let front = CountingProxy::start(&independent.url(), Some(document)).await;
    let mut of_scripted =
        builder("of scripted").table(&stream("s", &scripted.url(), "down", "")).start().await;
    let mut of_independent =
        builder("of independent").table(&stream("s", &front.url(), "down", "")).start().await;
    for gateway in [&of_scripted, &of_independent] {
        assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    }
    of_scripted.interrupt().await;
    of_independent.interrupt().await;
    let keys = Keys::generate();
    // One percent of the events, spread over the history.
    let missing: Vec<Event> = (0..40)
        .map(|n| events::event(&keys, 1, &format!("hidden {n}"), &[], now - 3_700 - n * 30))
        .collect();
    for event in &missing {
        scripted.store(event);
        independent.load(event).await;
    }
    all.extend(missing);
    let (sent, down) = (scripted.counts().events_sent, front.bytes().0);
    let of_scripted = of_scripted.restart().await;
    let of_independent = of_independent.restart().await;
    for gateway in [&of_scripted, &of_independent] {
        assert_has_exactly("the topic after a restart", &gateway.topic_url("town"), &all, FLOW)
            .await;
    }
    let (sent, down) = (scripted.counts().events_sent - sent, front.bytes().0 - down);
    report(&format!("40 missing of 4040: {sent} were sent; {down} bytes came from the relay"));
    assert!(sent <= 60, "{sent} events were sent for 40 that were missing");
    assert!(down < 400_000, "{down} bytes for 40 events");
    assert!(scripted.counts().verb("NEG-OPEN") >= 1);
}

/// A gateway is a relay with NIP-77, too, but limits the number of events in a reconciliation.
#[tokio::test(flavor = "multi_thread")]
async fn backfill_works_with_a_low_negentropy_limit() {
    let all = realistic_events(2_000, events::now() - 3_600);
    let source = GatewayBuilder::new(GATEWAY, "source")
        .set("relay", "max_negentropy_events", "300")
        .start()
        .await;
    let (_dir, path) = file(&all);
    source.command(&["import", &path, "--no-topics"]).await.assert_success();
    let gateway = builder("A").table(&stream("s", &source.url(), "down", "")).start().await;
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
}

fn file(events: &[Event]) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    let lines: Vec<String> = events.iter().map(events::json).collect();
    std::fs::write(&path, lines.join("\n")).unwrap();
    let path = path.to_str().unwrap().to_owned();
    (dir, path)
}
