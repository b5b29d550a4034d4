//! Tests streams and syncs in paused time: the real pipeline and store, and scripted relays in memory.
//!
//! Time advances only when all work is done. So a sleep also waits for everything that is due before its end,
//! and limits in seconds do not depend on the machine's load.

#![allow(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]

mod backfill;
mod backfill_retries;
mod context;
mod counts;
mod deletions;
mod evidence;
mod follow;
mod gateway;
mod habits;
mod late_events;
mod live;
mod lost_connections;
mod misbehaving_relays;
mod outbox;
mod paused_time;
mod publish;
mod quiet;
mod quota;
mod read_budget;
mod real_relays;
#[path = "../../../../tests/src/realistic_events.rs"]
mod realistic_events;
mod refetch;
mod relay;
#[allow(dead_code, unused_imports, reason = "shared with the scenarios")]
#[path = "../../../../tests/src/scripted/mod.rs"]
mod scripted;
mod short_connections;
#[allow(dead_code, reason = "shared with the scenarios")]
#[path = "../../../../tests/src/events.rs"]
mod signed_events;
mod sync;
mod timeline;

use std::time::Duration;

use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use gateway::Gateway;
pub use paused_time::in_no_time;
use realistic_events::realistic_events;
use relay::Relay;
pub use relay::free_port;

/// Creates signed events, dated by the paused clock.
pub mod events {
    pub use nostr_gateway_sys::clock::unix_now as now;
    use nostr_sdk::{Event, Keys};

    pub use super::signed_events::{event, ids, json};

    pub fn note(keys: &Keys, content: &str) -> Event {
        event(keys, 1, content, &[], now())
    }
}

/// Longer than the first rounds of every backoff.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Creates notes of a new author, one per second back from `until`.
fn notes(count: u64, until: u64) -> Vec<Event> {
    let keys = Keys::generate();
    (0..count).map(|n| events::event(&keys, 1, &n.to_string(), &[], until - n)).collect()
}

/// Creates notes of a new author with the current time.
fn new_notes(count: u64) -> Vec<Event> {
    let keys = Keys::generate();
    (0..count).map(|n| events::note(&keys, &n.to_string())).collect()
}

/// The configuration of a stream between a relay and the topic `town`. `settings` take precedence.
fn stream(name: &str, relay: &Relay, mut settings: Value) -> Value {
    let defaults =
        [("name", json!(name)), ("urls", json!([relay.url()])), ("topics", json!(["town"]))];
    for (key, value) in defaults {
        settings.as_object_mut().unwrap().entry(key).or_insert(value);
    }
    settings
}

/// Polls until the check passes. Its error describes what is missing.
async fn eventually<T>(mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        sleep(POLL_INTERVAL).await;
        match check().await {
            Ok(value) => return value,
            Err(problem) => assert!(Instant::now() < deadline, "timed out: {problem}"),
        }
    }
}

/// Polls until the condition holds.
async fn until(what: &str, condition: impl Fn() -> bool) {
    eventually(async || if condition() { Ok(()) } else { Err(what.to_owned()) }).await;
}
