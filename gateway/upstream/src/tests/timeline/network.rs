//! Tests recall and traffic in a small model of the public network, over a real day of paused time.

use std::time::Duration;

use nostr_gateway_pipeline::Scope;
use serde_json::json;
use tokio::time::sleep;

use super::{DAY_S, settled, timeline};
use crate::tests::{
    Gateway, Relay, events,
    scripted::network::{Network, Written},
};

/// What all relays have counted up to some time.
#[derive(Default)]
struct Totals {
    bytes: u64,
    requests: u64,
}

/// The download against the size of the events, and the requests against their number.
#[derive(Debug)]
struct Cost {
    bytes_per_byte: f64,
    requests_per_event: f64,
}

impl Totals {
    fn of(network: &Network) -> Self {
        Self { bytes: network.bytes_sent(), requests: network.requests() }
    }

    fn cost_since(&self, network: &Network, written: Written) -> Cost {
        let now = Self::of(network);
        let events = written.notes + written.reactions;
        Cost {
            bytes_per_byte: (now.bytes - self.bytes) as f64 / written.bytes as f64,
            requests_per_event: (now.requests - self.requests) as f64 / events as f64,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_notes_are_found_with_bounded_bytes_and_requests_for_each_event() {
    let gateway = Gateway::start().await;
    let count =
        async |kind: u16| gateway.ids_in(Scope::All, json!({"kinds": [kind]})).await.len() as u64;
    let mut network = Network::new(1, 20, 10);
    let _online = Vec::from_iter(network.relays.iter().cloned().map(Relay::of));
    let mut stream = timeline(&network.owner, &network.index().url());
    stream["max_relays"] = 4.into();
    gateway.apply(&[stream]).await;
    sleep(Duration::from_secs(300)).await;
    assert_eq!(count(1).await, network.history.notes);
    settled(&gateway).await;
    assert_eq!(count(7).await, network.history.reactions);

    let first_run = Totals::default().cost_since(&network, network.history);
    println!("the first run: {first_run:.1?}");
    assert!(
        first_run.bytes_per_byte <= 3.5 && first_run.requests_per_event <= 1.5,
        "{first_run:?}"
    );

    let before = Totals::of(&network);
    let mut day = Written::default();
    for _ in 0..100 {
        network.write(events::now(), &mut day);
        sleep(Duration::from_secs((DAY_S - 3_600) / 100)).await;
    }
    sleep(Duration::from_secs(3_600 + 900)).await;
    settled(&gateway).await;
    assert_eq!(count(1).await, network.history.notes + day.notes);
    let a_day = before.cost_since(&network, day);
    println!("a day: {a_day:.1?}");
    assert!(a_day.bytes_per_byte <= 6.5 && a_day.requests_per_event <= 12.5, "{a_day:?}");
}
