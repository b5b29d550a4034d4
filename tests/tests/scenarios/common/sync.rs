//! Helpers for the tests of synchronization.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, RawClient, events};
use nostr_sdk::{Event, Keys};
use serde_json::json;

/// Timeout for a few hundred events between processes on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

pub async fn publish(gateway: &Gateway, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for events in events.chunks(200) {
        for event in events {
            client.send_event(event).await;
        }
        for event in events {
            let (accepted, message) = client.ok(&event.id.to_hex()).await;
            assert!(accepted, "{message}");
        }
    }
}

/// The ids of the topic's events, sorted.
pub async fn held(gateway: &Gateway) -> Vec<String> {
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let mut ids = client.stored_ids(&[json!({"limit": 5000})]).await;
    ids.sort();
    ids
}

pub fn notes(keys: &Keys, count: usize, what: &str) -> Vec<Event> {
    let start = events::now() - 100_000;
    let note = |n| events::event(keys, 1, &format!("{what} {n}"), &[], start + n as u64);
    (0..count).map(note).collect()
}
