//! Tests that streams and syncs repeat no work, retry when a relay is busy, and reveal nothing private.

use std::time::{Duration, Instant};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, poll_until,
    scripted::{OnEvent, OnReq, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, lines},
};

const SOON: Duration = Duration::from_secs(60);

fn notes(text: &str, count: u64) -> Vec<Event> {
    let (keys, start) = (Keys::generate(), events::now() - 10_000);
    (0..count).map(|n| events::event(&keys, 1, &format!("{text} {n}"), &[], start + n)).collect()
}

/// Reconnects the relay and waits for a complete backfill. Returns the relay's status.
async fn once_more(gateway: &Gateway, relay: &ScriptedRelay) -> Value {
    // The progress is saved when the backfill ends, after the last event.
    let is_done = |stream: &Value| stream["relays"][0]["catch_up"]["completed_at"].is_u64();
    gateway.wait_for_stream("s", "caught up", SOON, is_done).await;
    let before = relay.counts().connections;
    relay.hang_up();
    poll_until("the gateway has reconnected", SOON, async || {
        (relay.counts().connections > before).then_some(())
    })
    .await;
    let stream = gateway
        .wait_for_stream("s", "caught up again", SOON, |stream| {
            let relay = &stream["relays"][0];
            relay["state"] == "live" && relay["catch_up"]["way"].is_string()
        })
        .await;
    stream["relays"][0].clone()
}

/// Each reconciliation lists the rejected events as missing.
#[tokio::test(flavor = "multi_thread")]
async fn refused_events_are_not_fetched_again_after_reconnect() {
    let mut all = notes("fine", 150);
    all.extend(notes("spam", 40));
    let relay = ScriptedRelay::holding(Script::with_negentropy(), &all).await;
    let url = relay.url();
    let builder = GatewayBuilder::new(GATEWAY, "A").blocklist(&[], &["spam"]);
    let gateway = builder
        .set("plugins", "budget_ms", "5000")
        .table(&format!("[[upstream]]\nname = \"s\"\nurls = [{url:?}]\n"))
        .start()
        .await;
    let is_judged = |stream: &Value| {
        let refused = stream["refused"]["blocked"].as_u64().unwrap_or_default();
        stream["new"] == 150 && refused >= 40 && stream["relays"][0]["state"] == "live"
    };
    let first = gateway.wait_for_stream("s", "all events checked", SOON, is_judged).await;
    let again = once_more(&gateway, &relay).await;
    assert_eq!(again["catch_up"]["way"], "negentropy", "{again}");
    assert_eq!(again["catch_up"]["fetched"], 0, "{again}");
    assert_eq!(again["refused"]["blocked"], first["refused"]["blocked"], "{again}");

    // With other rules the events may be accepted.
    gateway.command(&["plugin", "disable", "blocklist"]).await.assert_success();
    poll_until("the rejected events are accepted", SOON, async || {
        let relay = once_more(&gateway, &relay).await;
        (relay["new"] == 190).then_some(())
    })
    .await;
}

/// The backfill does not read events outside the filter to reach the matching ones.
#[tokio::test(flavor = "multi_thread")]
async fn events_newer_than_the_filter_are_not_requested() {
    let all = notes("note", 100);
    let relay = ScriptedRelay::holding(Script::default(), &all).await;
    let (url, until) = (relay.url(), all[9].created_at.as_secs());
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .table(&format!(
            "[[upstream]]\nname = \"s\"\nurls = [{url:?}]\n\
             filter = {{ kinds = [1], until = {until} }}\n"
        ))
        .start()
        .await;
    gateway.wait_for_stream("s", "all events stored", SOON, |stream| stream["new"] == 10).await;
    for asked in relay.counts().asked {
        let is_wide = |filter: &Value| {
            filter["kinds"] == json!([1]) && filter["until"].as_u64().is_none_or(|at| at > until)
        };
        assert!(!asked.as_array().unwrap()[2..].iter().any(is_wide), "{asked}");
    }
}

/// Reconciliation would reveal the ids of events in a private topic.
#[tokio::test(flavor = "multi_thread")]
async fn private_topics_are_never_reconciled_with_relays() {
    let relay = ScriptedRelay::holding(Script::with_negentropy(), &notes("theirs", 120)).await;
    let url = relay.url();
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .table("[[private_topic]]\nname = \"den\"\n")
        .table(&format!("[[upstream]]\nname = \"s\"\nurls = [{url:?}]\ntopics = [\"den\"]\n"))
        .start()
        .await;
    gateway.wait_for_stream("s", "all events stored", SOON, |stream| stream["new"] == 120).await;
    let again = once_more(&gateway, &relay).await;
    assert_eq!(again["catch_up"]["way"], "paging", "{again}");
    assert_eq!(relay.counts().verb("NEG-OPEN"), 0);
    // It fetches new events and a small overlap, but not everything.
    assert!(again["catch_up"]["fetched"].as_u64().unwrap() < 120, "{again}");
}

/// A sync waits for a rate-limited relay, and fails if the relay has errors.
#[tokio::test(flavor = "multi_thread")]
async fn a_sync_waits_for_busy_relays_and_fails_on_errors() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let (_dir, path) = file(&lines(&notes("ours", 60)));
    gateway.command(&["import", &path, "--topic", "town"]).await.assert_success();

    let until = Instant::now() + Duration::from_millis(2_500);
    let relay = ScriptedRelay::start(Script::on_event(OnEvent::RateLimitedUntil(until))).await;
    let up = ["sync", &relay.url(), "--direction", "up", "--json"];
    let synced = gateway.command(&up).await.json();
    assert_eq!([&synced["sent"], &synced["not_taken"]], [60, 0], "{synced}");
    let sent = relay.counts().verb("EVENT");
    assert!(sent < 60 + 4 * 32, "all events must wait together: {sent} messages");

    let failing = OnEvent::Refuse("error: the disk is full".to_owned());
    let relay = ScriptedRelay::start(Script::on_event(failing)).await;
    let some = json!({"since": events::now() - 10_000 + 45}).to_string();
    let up = ["sync", &relay.url(), "--direction", "up", "--filter", &some, "--json"];
    let failed = gateway.command(&up).await;
    assert_eq!(failed.code, Some(1), "{failed:?}");
    let figures: Value = serde_json::from_str(&failed.stdout).unwrap();
    assert_eq!(figures["undecided_there"], figures["not_taken"], "{figures}");
    assert!(figures["not_taken"].as_u64().unwrap() > 0, "{figures}");

    // Other direction: a refused request does not end the sync.
    let busy = OnReq::Closed("rate-limited: come back later".to_owned());
    let relay = ScriptedRelay::holding(Script::on_req(busy), &notes("theirs", 30)).await;
    let url = relay.url();
    let down = ["sync", &url, "--topic", "town", "--json"];
    let (synced, ()) = tokio::join!(gateway.command(&down), async {
        poll_until("the relay was asked again", SOON, async || {
            (relay.counts().verb("REQ") > 1).then_some(())
        })
        .await;
        relay.change(|script| script.req = OnReq::Serve);
    });
    assert_eq!(synced.json()["added"], 30);
}

/// The longest events that the configuration allows, which exceed the usual limits of the control socket and
/// of lines in files.
#[tokio::test(flavor = "multi_thread")]
async fn the_longest_events_can_be_exported_and_imported() {
    let builder = |name| {
        GatewayBuilder::new(GATEWAY, name)
            .topics(&["town"])
            .set("limits", "max_event_bytes", "12000000")
            .set("relay", "max_message_bytes", "12100000")
            .set("rates", "bytes_per_s", "12100000")
            .set("rates", "bytes_per_s_per_ip", "12100000")
    };
    let keys = Keys::generate();
    let large = events::note(&keys, &"x".repeat(9_000_000));
    let small = events::note(&keys, "small");
    let (_dir, path) = file(&lines(&[small, large]));
    let a = builder("A").start().await;
    let imported = a.command(&["import", &path, "--json"]).await.json();
    assert_eq!([&imported["added"], &imported["refused"]], [2, 0], "{imported}");
    let exported = a.command(&["export"]).await;
    let scanned = a.command(&["scan", "{}"]).await;
    assert_eq!(exported.stdout.len(), scanned.stdout.len());
    let exported: Vec<String> = exported.stdout.lines().map(str::to_owned).collect();
    let (_dir, path) = file(&exported);
    let b = builder("B").start().await;
    let imported = b.command(&["import", &path, "--json"]).await.json();
    assert_eq!([&imported["added"], &imported["refused"]], [2, 0], "{imported}");
}

/// Ephemeral events count towards the rate limit.
#[tokio::test(flavor = "multi_thread")]
async fn ephemeral_events_respect_the_upstream_rate() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let url = relay.url();
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .table(&format!(
            "[[upstream]]\nname = \"s\"\nurls = [{url:?}]\ndirection = \"up\"\n\
             rates = {{ up_events_per_s = 5 }}\n"
        ))
        .start()
        .await;
    gateway
        .wait_for_stream("s", "connected", SOON, |s| s["relays"][0]["connected_since"].is_u64())
        .await;
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    let began = Instant::now();
    for n in 0..60 {
        client
            .publish_accepted(&events::event(&keys, 20_001, &n.to_string(), &[], events::now()))
            .await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let sent = relay.counts().verb("EVENT");
    let most = 5 * (began.elapsed().as_secs() + 2);
    assert!((1..=most).contains(&sent), "{sent} of 60, at most {most}");
}
