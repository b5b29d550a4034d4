//! Restarts one of two gateways that share five topics, again and again.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{GIVE_UP, on_host};
use crate::{Gateway, Network, Testnet, poll_until};

const TOPICS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns the times from each start until both list each other in all topics, sorted. They find each other in
/// the DHT if there is one, and else by mDNS. Every third stop is a kill.
pub async fn restarts(
    binary: &str,
    network: &Network,
    dht: Option<&Testnet>,
    count: u64,
) -> Vec<Duration> {
    let [stays, restarts] = [4, 5].map(|number| {
        let builder = on_host(binary, &Arc::new(network.add(&format!("r{number}"), number, 1)));
        match dht {
            Some(dht) => builder.topics(&TOPICS).dht(dht),
            None => builder.topics(&TOPICS).set("discovery", "mdns", "true"),
        }
    });
    let (a, mut b) = tokio::join!(stays.start(), restarts.start());
    connected(&a, &b).await;
    let mut times = Vec::new();
    for round in 0..count {
        // In some rounds it stays long enough to save its neighbor.
        sleep(Duration::from_millis(if round % 20 == 4 { 4_500 } else { round * 137 % 600 })).await;
        match round % 3 {
            2 => b.sigkill().await,
            _ => assert!(b.interrupt().await.success()),
        }
        sleep(Duration::from_millis(round * 271 % 500)).await;
        b = b.restart().await;
        let started = Instant::now();
        connected(&a, &b).await;
        times.push(started.elapsed());
    }
    times.sort();
    times
}

async fn connected(a: &Gateway, b: &Gateway) {
    let has_all = async |gateway: &Gateway| {
        let status = gateway.status().await;
        status["topics"].as_array().unwrap().iter().all(|topic| topic["neighbors"][0].is_object())
    };
    poll_until("both list each other in all topics", GIVE_UP, async || {
        (has_all(b).await && has_all(a).await).then_some(())
    })
    .await;
}
