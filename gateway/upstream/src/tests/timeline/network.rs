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

#[tokio::test(start_paused = true)]
async fn all_notes_are_found_and_a_day_costs_at_most_eight_times_its_events() {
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

    let before = network.bytes_sent();
    let mut day = Written::default();
    for _ in 0..100 {
        network.write(events::now(), &mut day);
        sleep(Duration::from_secs((DAY_S - 3_600) / 100)).await;
    }
    sleep(Duration::from_secs(3_600 + 900)).await;
    settled(&gateway).await;
    assert_eq!(count(1).await, network.history.notes + day.notes);
    let factor = (network.bytes_sent() - before) as f64 / day.bytes as f64;
    println!("a day's download is {factor:.1} times its events");
    assert!(factor <= 8.0, "{factor}");
}
