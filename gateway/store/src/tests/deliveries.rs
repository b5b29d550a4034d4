//! The queue of deliveries to inboxes and relays.

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::clock::unix_now;

use super::open;
use crate::owners::deliveries::{Channel, DeliveryState, Destination};

fn to(channel: Channel, target: &str) -> Destination {
    Destination { channel, target: target.to_owned() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_for_a_relay_is_queued_whole_and_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let mut burst = Vec::new();
    for n in 0..6_000_u16 {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&n.to_be_bytes());
        burst.push((EventId(id), "wss://a".to_owned()));
    }
    store.deliveries().enqueue_once(burst.clone()).await.unwrap();
    store.deliveries().enqueue_once(burst).await.unwrap();
    let relay = to(Channel::Relay, "wss://a");
    assert_eq!(store.deliveries().enqueue(EventId([255; 32]), vec![relay]).await.unwrap(), 1);
    let undelivered = store.deliveries().undelivered().await.unwrap();
    assert_eq!(undelivered.len(), 6_001);
    assert!(undelivered.iter().all(|delivery| delivery.state == DeliveryState::Pending));
}

#[tokio::test(flavor = "multi_thread")]
async fn times_of_a_clock_that_was_ahead_are_due() {
    let dir = tempfile::tempdir().unwrap();
    let (store, id, now) = (open(&dir).await, EventId([1; 32]), unix_now());
    for (target, delay) in [("due tomorrow", 86_400), ("queued later", 1_800), ("right", 1_800)] {
        let inbox = to(Channel::Inbox, target);
        store.deliveries().enqueue(id, vec![inbox.clone()]).await.unwrap();
        store.deliveries().schedule(inbox, vec![(id, now + delay)], String::new()).await.unwrap();
    }
    let sql = "UPDATE deliveries SET queued_at = queued_at + 1800 WHERE target = 'queued later'";
    store.change(move |connection| connection.execute(sql, [])).await.unwrap();
    let pending = store.deliveries().pending_destinations(3_600).await.unwrap();
    assert_eq!(Vec::from_iter(pending.iter().map(|(_, at)| *at)), [0, 0, now + 1_800]);
    assert_eq!(pending[2].0.target, "right");
    let deliveries = store.deliveries().of_event(id).await.unwrap();
    assert!(deliveries.iter().all(|delivery| delivery.queued_at <= unix_now()));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_deliveries_to_a_relay_that_is_back_become_due() {
    let dir = tempfile::tempdir().unwrap();
    let (store, id, later) = (open(&dir).await, EventId([1; 32]), unix_now() + 1_800);
    for target in ["back", "away"] {
        let relay = to(Channel::Relay, target);
        store.deliveries().enqueue(id, vec![relay.clone()]).await.unwrap();
        store.deliveries().schedule(relay, vec![(id, later)], String::new()).await.unwrap();
    }
    store.deliveries().retry_now(Channel::Relay, Some("back".to_owned())).await.unwrap();
    let pending = store.deliveries().pending_destinations(3_600).await.unwrap();
    let due = pending.iter().map(|(to, at)| (to.target.as_str(), *at <= unix_now()));
    assert_eq!(Vec::from_iter(due), [("back", true), ("away", false)]);
}
