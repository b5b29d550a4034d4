//! Timing tests of direct messages.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway::protocol::inbox::InboxReply;
use nostr_gateway_tests::{RawClient, events::wrap_for, proc::cpu_seconds, report};
use nostr_sdk::Keys;
use tokio::{task::JoinSet, time::sleep};

use super::size;
use crate::common::inbox::{connect, deliver, direct, direct_inbox, offer, send};

/// Many endpoints offer ten gift wraps per second each, without waiting for answers.
#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_during_a_flood() {
    let (recipient, mut bob, inbox) = direct_inbox(Keys::generate()).await;
    let sender = direct("sender").start().await;
    let mut client = RawClient::connect(&sender.url()).await;
    client.publish_accepted(&bob.card).await;
    let mut spam = wrap_for(&bob.keys);
    while deliver(&inbox, offer(&spam), &spam).await == InboxReply::Accepted {
        bob.client.live("messages").await;
        spam = wrap_for(&bob.keys);
    }
    let (offers, spam) = (Arc::new(AtomicU64::new(0)), offer(&spam).encode());
    let (mut connections, mut flood) = (Vec::new(), JoinSet::new());
    for _ in 0..size(5, 100) {
        connections.push(connect(&inbox).await);
    }
    for (endpoint, mut send, receive) in connections {
        let (offers, spam) = (offers.clone(), spam.clone());
        flood.spawn(async move {
            let (_open, mut tick) =
                ((endpoint, receive), tokio::time::interval(Duration::from_millis(100)));
            while send.write_all(&spam).await.is_ok() {
                offers.fetch_add(1, Ordering::Relaxed);
                tick.tick().await;
            }
        });
    }
    let (started_at, cpu) = (Instant::now(), cpu_seconds(&recipient));
    sleep(Duration::from_secs(size(1, 3))).await;
    let took = send(&mut client, &mut bob).await;
    let seconds = started_at.elapsed().as_secs_f64();
    let rate = offers.load(Ordering::Relaxed) as f64 / seconds;
    let share = (cpu_seconds(&recipient) - cpu) / seconds * 100.0;
    report(&format!(
        "inbox under {rate:.0} offers/s: {share:.1} % of a core; a message took {took:?}"
    ));
    assert!(rate > size(0.0, 100.0), "there was no flood");
}
