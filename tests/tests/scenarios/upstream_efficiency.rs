//! Tests that streams do not fetch refused events again, and that the longest events can be exported.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, poll_until, scripted::Script,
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
async fn reconnect(gateway: &Gateway, relay: &ScriptedRelay) -> Value {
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
    let relay = ScriptedRelay::with_events(Script::with_negentropy(), &all).await;
    let url = relay.url();
    let builder = GatewayBuilder::new(GATEWAY, "A").blocklist(&[], &["spam"]);
    let gateway = builder
        .set("plugins", "budget_ms", "5000")
        .table(&format!("[[upstream]]\nname = \"s\"\nurls = [{url:?}]\n"))
        .start()
        .await;
    let is_checked = |stream: &Value| {
        let refused = stream["refused"]["blocked"].as_u64().unwrap_or_default();
        stream["new"] == 150 && refused >= 40 && stream["relays"][0]["state"] == "live"
    };
    let first = gateway.wait_for_stream("s", "all events checked", SOON, is_checked).await;
    let again = reconnect(&gateway, &relay).await;
    assert_eq!(again["catch_up"]["way"], "negentropy", "{again}");
    assert_eq!(again["catch_up"]["fetched"], 0, "{again}");
    assert_eq!(again["refused"]["blocked"], first["refused"]["blocked"], "{again}");

    // With other rules they are fetched again, also if the connection ends in the middle of that.
    gateway.command(&["plugin", "disable", "blocklist"]).await.assert_success();
    relay.hang_up();
    let mut client = RawClient::connect(&gateway.url()).await;
    poll_until("the rejected events are accepted", SOON, async || {
        (client.count(&[json!({"kinds": [1]})]).await == 190).then_some(())
    })
    .await;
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
