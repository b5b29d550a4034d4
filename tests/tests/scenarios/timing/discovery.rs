//! Timing tests of peer discovery.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{Gateway, GatewayBuilder, Network, Testnet, poll_until, report};

use super::{medians, size};
use crate::{
    DHT_TESTNET, GATEWAY,
    common::discovery::{MEETING, first_neighbor, gateway, meet},
};

/// A join that takes longer counts as failed.
const JOIN: Duration = Duration::from_secs(15);

/// Measured without packet loss.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_neighbors_connect_in_1s_directly_and_5s_over_dht() {
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let start = |name: &str| GatewayBuilder::new(GATEWAY, name).topics(&["town"]);
    let a = start("a").dht(&testnet).start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let [by_dht, configured, remembered] = medians(async || {
        let mut b = start("dht").dht(&testnet).start().await;
        let by_dht = first_neighbor(&meet(&b).await);
        b.interrupt().await;

        let mut b = start("configured").set("discovery", "peers", &peers).start().await;
        let topic = meet(&b).await;
        assert_eq!(topic["neighbors"][0]["found_by"], "configured", "{topic}");
        let configured = first_neighbor(&topic);
        b.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
        b.interrupt().await;

        let mut b = b.restart_with(|builder| builder.unset("discovery", "peers")).await;
        let topic = meet(&b).await;
        assert_eq!(topic["neighbors"][0]["found_by"], "remembered", "{topic}");
        let remembered = first_neighbor(&topic);
        b.interrupt().await;
        let took = [by_dht, configured, remembered];
        report(&format!(
            "first neighbor on loopback, ms: through a DHT, configured, remembered: {took:?}"
        ));
        took.map(Duration::from_millis)
    })
    .await;
    assert!(by_dht <= Duration::from_secs(5), "{by_dht:?}");
    assert!(configured.max(remembered) <= Duration::from_secs(1), "{configured:?}, {remembered:?}");
}

/// Without a DHT, on a separate network.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_mdns_neighbors_connect_within_a_second() {
    let network = Network::create();
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    let _a = gateway("a", &here).set("discovery", "mdns", "true").start().await;
    let mut took = Vec::new();
    for n in 0..7 {
        let b = gateway(&format!("b{n}"), &there).set("discovery", "mdns", "true");
        let mut b = b.start().await;
        took.push(first_neighbor(&meet(&b).await));
        b.interrupt().await;
    }
    report(&format!("first neighbor on a local network without a DHT, ms: {took:?}"));
    assert!(took.iter().all(|ms| *ms <= 1_000), "{took:?}");
}

/// 5 % of the packets are lost at each host. `NOSTR_GATEWAY_JOINS=100` makes the series longer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn joins_succeed_with_packet_loss() {
    let network = Network::create();
    let joins = number("NOSTR_GATEWAY_JOINS", size(2, 20));
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    for host in [&dht, &here, &there] {
        network.set_packet_loss(host, 5);
    }
    let _a = gateway("a", &here).dht(&testnet).start().await;
    let (mut took, mut failed) = (Vec::new(), 0);
    for n in 0..joins {
        let mut b = gateway(&format!("b{n}"), &there).dht(&testnet).start().await;
        match joins_within(&b, size(2 * MEETING, JOIN)).await {
            Some(ms) => took.push(ms),
            None => {
                failed += 1;
                report(&format!("join {n} failed: {}", b.topic_status("town").await));
            }
        }
        b.interrupt().await;
    }
    took.sort_unstable();
    let at = |share: usize| took.get(took.len().saturating_sub(1) * share / 100).copied();
    let [p50, p95, most] = [50, 95, 100].map(|share| at(share).unwrap_or(u64::MAX));
    report(&format!(
        "{joins} joins through the DHT with 5 % of packets lost: {failed} failed; first neighbor \
         p50 {p50} ms, p95 {p95} ms, max {most} ms"
    ));
    assert!(failed <= joins / 100, "{failed} failed: {took:?}");
    goal!(p50 <= 5_000, "{took:?}");
}

async fn joins_within(gateway: &Gateway, deadline: Duration) -> Option<u64> {
    let end = Instant::now() + deadline;
    while Instant::now() < end {
        if let Some(ms) = gateway.topic_status("town").await["first_neighbor_ms"].as_u64() {
            return Some(ms);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    None
}

/// `NOSTR_GATEWAY_PARTITION_S=60` makes the partition longer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn partition_heals_within_seconds() {
    let network = Network::create();
    let partition = Duration::from_secs(number("NOSTR_GATEWAY_PARTITION_S", size(1, 15)));
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    let a = gateway("a", &here).dht(&testnet).start().await;
    let b = gateway("b", &there).dht(&testnet).start().await;
    for gateway in [&a, &b] {
        gateway.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
    }
    let [took] = medians(async || {
        there.block_udp(true);
        for gateway in [&a, &b] {
            poll_until("they lose one another", MEETING, async || {
                (gateway.topic_status("town").await["state"] == "disconnected").then_some(())
            })
            .await;
        }
        tokio::time::sleep(partition).await;
        there.block_udp(false);
        let back = Instant::now();
        meet(&a).await;
        meet(&b).await;
        let took = back.elapsed();
        report(&format!("after a partition of {partition:?} they are neighbors again in {took:?}"));
        [took]
    })
    .await;
    goal!(took <= Duration::from_secs(10), "{took:?}");
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}
