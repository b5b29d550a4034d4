//! Tests a relay that closes every connection at once: it gets few messages, and its events still arrive.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay, events, notes,
    scripted::{OnConnect, Script},
    stream,
};

const TOPICS: [&str; 4] = ["a", "b", "c", "d"];

/// Starts such a relay, and a gateway with one stream from it for each topic.
async fn start(topics: &[&str]) -> (Gateway, Relay) {
    let gateway = Gateway::with_topics(topics).await;
    let connect = OnConnect::CloseAfter(Duration::from_millis(200));
    let script = Script { connect, ..Script::default() };
    let relay = Relay::new(script, &notes(20, events::now() - 3_600));
    let streams: Vec<_> = topics
        .iter()
        .map(|name| stream(name, &relay, json!({"topics": [name], "filter": {"kinds": [1]}})))
        .collect();
    gateway.apply(&streams).await;
    (gateway, relay)
}

/// Checks every period, because jitter decides which of them has the most reconnects.
#[tokio::test(start_paused = true)]
async fn a_stream_sends_at_most_30_messages_in_any_15_seconds() {
    for streams in [1, 4] {
        let (_gateway, relay) = start(&TOPICS[..streams]).await;
        let mut totals = vec![0];
        for _ in 0..120 {
            sleep(Duration::from_secs(1)).await;
            totals.push(relay.counts().messages());
        }
        let busiest = totals.windows(16).map(|period| period[15] - period[0]).max().unwrap();
        assert!(busiest <= 30 * streams as u64, "{streams} streams sent {busiest}: {totals:?}");
        let connections = relay.counts().connections;
        assert!(connections >= 30, "{streams} streams made {connections} connections");
    }
}

#[tokio::test(start_paused = true)]
async fn every_stream_fetches_what_it_has_missed() {
    let topics = &TOPICS[..3];
    let (gateway, relay) = start(topics).await;
    // At first the relay is tried every few seconds, and after an hour about every five minutes.
    for (wait_s, within_s) in [(5, 30), (3_600, 400), (0, 400)] {
        sleep(Duration::from_secs(wait_s)).await;
        for note in notes(5, events::now()) {
            relay.store(&note);
        }
        sleep(Duration::from_secs(within_s)).await;
        for name in topics {
            let stored = gateway.ids(name, json!({})).await;
            assert_eq!(stored.len(), relay.ids().len(), "{name}, after {wait_s} s");
        }
    }
}
