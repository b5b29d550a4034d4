//! Tests that the outbox and `sync` give an event up after as many lost connections as the queue of a stream.

use std::collections::HashSet;

use nostr_gateway_protocol::test_events::Author;
use nostr_sdk::Keys;
use url::Url;

use super::{
    Gateway, Relay, events, eventually, relay,
    scripted::Script,
    sync::{sync_as, up},
};
use crate::relays::client::{RelayClientOptions, pool::RelayPool};

/// The length of an event's content, and how many connections it ends before it is given up.
pub const LOST_CONNECTIONS: [(usize, u64); 2] = [(20_000, 3), (10_000, 5)];

fn relay_that_closes_above(len: usize) -> Relay {
    let mut script = Script::default();
    script.habits.max_message = Some(len);
    Relay::new(script, &[])
}

#[tokio::test(start_paused = true)]
async fn sync_gives_up_an_event_that_ends_the_connection() {
    let gateway = Gateway::start().await;
    for (created_at, (len, lost)) in (events::now() - 100..).zip(LOST_CONNECTIONS) {
        let fatal = events::event(&Keys::generate(), 1, &"x".repeat(len), &[], created_at);
        let relay = relay_that_closes_above(len);
        let request = up(&relay, Some(&fatal));
        gateway.publish(&[fatal]).await;
        let (_, counts) = sync_as(&gateway, request, None).await;
        assert_eq!(counts["not_taken"], 1, "{len}: {counts}");
        assert_eq!(relay.counts().verb("EVENT"), lost, "{len}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_outbox_gives_up_an_event_that_ends_the_connection() {
    let mut options = RelayClientOptions::new(1);
    options.connector = Some(relay::connect);
    let pool = RelayPool::new(options, HashSet::new());
    for (len, lost) in LOST_CONNECTIONS {
        let relay = relay_that_closes_above(len);
        let url: Url = relay.url().parse().unwrap();
        let fatal = Author::new(1).sign(1, 1, &[], &"x".repeat(len));
        for attempt in 1..=lost {
            let connect = async || pool.connect(&url).await.map_err(|why| why.error.to_string());
            let connection = eventually(connect).await;
            let other = Author::new(1).sign(attempt, 1, &[], "short");
            assert!(connection.publish(&other).await.unwrap().accepted);
            let accepted = connection.publish(&fatal).await.ok().map(|ack| ack.accepted);
            assert_eq!(accepted, (attempt == lost).then_some(false), "{len}: attempt {attempt}");
        }
    }
}
