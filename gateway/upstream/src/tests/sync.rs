//! Tests the one-time sync with relays that are busy, fail, or have low limits.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::event::hiding::HidingStore;
use nostr_gateway_protocol::Filter;
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    Gateway, Relay, events,
    gateway::topic,
    notes,
    scripted::{Document, OnEvent, OnReq, Script},
    until,
};
use crate::one_time_sync::{self, RelaySyncError, SharedSyncCounts, SyncRequest, SyncServices};

/// A sync from a relay into the topic `town`.
pub fn down(relay: &Relay) -> SyncRequest {
    SyncRequest {
        url: relay.url().parse().unwrap(),
        down: true,
        up: false,
        filter: Filter::default(),
        topic: Some(topic("town")),
        dry_run: false,
        local: false,
    }
}

/// A sync to a relay, of all events or of those since this one.
pub fn up(relay: &Relay, oldest: Option<&Event>) -> SyncRequest {
    let since = oldest.map(|event| event.created_at.as_secs());
    let filter = Filter { since, ..Filter::default() };
    SyncRequest { down: false, up: true, filter, topic: None, ..down(relay) }
}

async fn try_sync(gateway: &Gateway, request: SyncRequest) -> (Result<(), RelaySyncError>, Value) {
    sync_as(gateway, request, None).await
}

/// Runs a sync, which authenticates if it has keys. Returns its result and its counts.
pub async fn sync_as(
    gateway: &Gateway,
    request: SyncRequest,
    keys: Option<Keys>,
) -> (Result<(), RelaySyncError>, Value) {
    let setup = &gateway.setup;
    let mut services = SyncServices {
        ingest: setup.ingest.clone(),
        reader: setup.reader.clone(),
        sending: setup.sending.clone(),
        receipts: setup.store.clone(),
        private: setup.private.clone(),
        options: setup.options.clone(),
        relays: setup.relays.clone(),
    };
    services.options.auth = keys.map(Arc::new);
    let counts = SharedSyncCounts::default();
    let result = one_time_sync::run(services, request, counts.clone()).await;
    (result, json!(counts.stats()))
}

async fn sync(gateway: &Gateway, request: SyncRequest) -> Value {
    let (result, counts) = try_sync(gateway, request).await;
    assert!(result.is_ok(), "{result:?}: {counts}");
    counts
}

#[tokio::test(start_paused = true)]
async fn a_sync_waits_for_busy_relays_and_fails_on_errors() {
    let gateway = Gateway::start().await;
    let local = notes(60, events::now() - 10_000);
    gateway.import("town", &local).await;

    let end = (Instant::now() + Duration::from_millis(2_500)).into_std();
    let relay = Relay::new(Script::on_event(OnEvent::RateLimitedUntil(end)), &[]);
    let counts = sync(&gateway, up(&relay, None)).await;
    assert_eq!([&counts["sent"], &counts["not_taken"]], [60, 0], "{counts}");
    let sent = relay.counts().verb("EVENT");
    assert!(sent < 60 + 4 * 32, "all events must wait together: {sent} messages");

    let failing = OnEvent::Refuse("error: the disk is full".to_owned());
    let relay = Relay::new(Script::on_event(failing), &[]);
    let (result, counts) = try_sync(&gateway, up(&relay, Some(&local[14]))).await;
    assert!(result.is_err(), "{counts}");
    assert_eq!(counts["undecided_there"], counts["not_taken"], "{counts}");
    assert!(counts["not_taken"].as_u64().unwrap() > 0, "{counts}");

    // In the other direction, a refused request does not end the sync.
    let busy = OnReq::Closed("rate-limited: come back later".to_owned());
    let relay = Relay::new(Script::on_req(busy), &notes(30, events::now() - 10_000));
    let (counts, ()) = tokio::join!(sync(&gateway, down(&relay)), async {
        until("the request is repeated", || relay.counts().verb("REQ") > 1).await;
        relay.change(|script| script.req = OnReq::Serve);
    });
    assert_eq!(counts["added"], 30, "{counts}");
}

/// The relay has limited the rate, so the sync offers its events again later.
#[tokio::test(start_paused = true)]
async fn a_running_sync_does_not_send_what_is_hidden_or_kept_back() {
    for is_plugin_disabled in [false, true] {
        let gateway = Gateway::start().await;
        gateway.import("town", &notes(20, events::now() - 10_000)).await;
        let end = (Instant::now() + Duration::from_millis(2_500)).into_std();
        let relay = Relay::new(Script::on_event(OnEvent::RateLimitedUntil(end)), &[]);

        let (counts, ()) = tokio::join!(sync(&gateway, up(&relay, None)), async {
            until("the first offer", || relay.counts().verb("EVENT") > 0).await;
            gateway.hide_all("filter");
            if is_plugin_disabled {
                assert_eq!(gateway.store.undo_hiding("filter").unwrap(), 20);
            }
        });
        assert_eq!(
            [&counts["sent"], &counts["stayed"]],
            [0, 20],
            "disabled: {is_plugin_disabled}, {counts}"
        );
    }
}

/// Tests relays with small pages, short messages and newer versions of events.
#[tokio::test(start_paused = true)]
async fn sync_respects_relay_limits() {
    let gateway = Gateway::start().await;
    let now = events::now();
    let all = notes(120, now - 100_000);
    let limited = |limitation: Value| Script {
        document: Document::Json(json!({"supported_nips": [1, 11, 77], "limitation": limitation})),
        ..Script::with_negentropy()
    };
    let relay = Relay::new(Script { max_limit: 50, ..limited(json!({"max_limit": 50})) }, &all);
    let counts = sync(&gateway, down(&relay)).await;
    assert!(counts["by"] == "negentropy" && counts["added"] == 120, "{counts}");

    // Messages for reconciliation are too long for this relay.
    let relay = Relay::new(limited(json!({"max_message_length": 1_024})), &[]);
    let counts = sync(&gateway, up(&relay, Some(&all[24]))).await;
    assert!(counts["by"] == "paging" && counts["sent"] == 25, "{counts}");

    let replaced = OnEvent::Refuse("replaced: have newer event".to_owned());
    let relay = Relay::new(Script::on_event(replaced), &[]);
    let counts = sync(&gateway, up(&relay, None)).await;
    assert_eq!(
        [&counts["sent"], &counts["superseded"], &counts["not_taken"]],
        [0, 120, 0],
        "{counts}"
    );

    // The relay has many expired events before the valid ones, which must not end the sync.
    let (keys, expiration) = (Keys::generate(), (now - 1_000).to_string());
    let expired = (0..1_100)
        .map(|n| events::event(&keys, 1, "", &[&["expiration", &expiration]], now - 50_000 - n));
    let stored: Vec<Event> = expired.chain(notes(20, now - 99_000)).collect();
    let relay = Relay::new(Script::default(), &stored);
    let counts = sync(&gateway, SyncRequest { topic: None, ..down(&relay) }).await;
    assert_eq!([&counts["added"], &counts["refused"]], [20, 1_100], "{counts}");
}

#[tokio::test(start_paused = true)]
async fn a_filter_that_the_relay_ignores_makes_the_sync_incomplete() {
    let author = Keys::generate();
    let note = events::event(&author, 1, "old", &[], events::now() - 1_000);
    let mut script = Script::default();
    script.habits.limits_scrapers = true;
    let (gateway, relay) = (Gateway::start().await, Relay::new(script, &[note]));

    for (filter, is_complete) in [
        (json!({"authors": [author.public_key()]}), false),
        (json!({"authors": [Keys::generate().public_key()]}), true),
        (json!({"authors": [author.public_key()], "kinds": [1]}), true),
    ] {
        let request =
            SyncRequest { filter: Filter::parse(&filter.to_string()).unwrap(), ..down(&relay) };
        let (result, counts) = try_sync(&gateway, request).await;
        assert_eq!(result.is_ok(), is_complete, "{filter}: {result:?} {counts}");
    }
}
