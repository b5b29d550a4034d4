//! Tests that the outbox and `sync` give an event up after as many lost connections as the queue of a stream.

use nostr_sdk::Keys;
use tokio::time::sleep;

use super::{
    Gateway, Relay, events, eventually,
    outbox::{Outbox, send},
    scripted::Script,
    sync::{sync_as, up},
};
use crate::relays::{Delay, Purpose, SendResult};

/// The length of an event's content, and how many connections it ends before it is given up.
const LOST_CONNECTIONS: [(usize, u64); 2] = [(20_000, 3), (10_000, 5)];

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
    let gateway = Gateway::start().await;
    let keys = Keys::generate();
    for (len, lost) in LOST_CONNECTIONS {
        let relay = relay_that_closes_above(len);
        let outbox = Outbox::new(&gateway, &relay);
        let fatal = events::note(&keys, &"x".repeat(len));
        for attempt in 1..=lost {
            let connect =
                async || outbox.visit(Purpose::Delivery).await.map_err(|why| format!("{why:?}"));
            let connection = eventually(connect).await;
            let other = send(&connection, &events::note(&keys, &attempt.to_string())).await;
            assert!(matches!(other, SendResult::Accepted { .. }), "{len}: {other:?}");
            let result = send(&connection, &fatal).await;
            let is_expected = match result {
                SendResult::Later { cause: Delay::ConnectionLost, retry_after, .. } => {
                    sleep(retry_after).await;
                    attempt < lost
                }
                SendResult::Refused { .. } => attempt == lost,
                _ => false,
            };
            assert!(is_expected, "{len}: attempt {attempt}: {result:?}");
        }
    }
}
