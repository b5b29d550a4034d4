//! Tests many topics at once, and frozen and silent peers.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, Testnet, events, poll_until, report,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{DHT_TESTNET, GATEWAY, common::load_and_faults::SOON};

/// Each topic is discovered separately, and carries only its own events.
#[tokio::test(flavor = "multi_thread")]
async fn forty_topics_carry_their_own_events() {
    const TOPICS: usize = 40;
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let names: Vec<String> = (0..TOPICS).map(|n| format!("topic {n}")).collect();
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    let starting = ["A", "B"]
        .map(|name| GatewayBuilder::new(GATEWAY, name).topics(&all).dht(&testnet).start());
    let gateways = join_all(starting).await;
    for gateway in &gateways {
        for name in &all {
            gateway.wait_for_neighbors(name, 1, SOON).await;
        }
    }
    let begun = Instant::now();
    let (keys, [a, b]) = (Keys::generate(), [&gateways[0], &gateways[1]]);
    let notes: Vec<Event> = all.iter().map(|name| events::note(&keys, name)).collect();
    // Alternate between the two gateways.
    let sides = |n: usize| if n.is_multiple_of(2) { (a, b) } else { (b, a) };
    let url = |gateway: &Gateway, name: &str| gateway.topic_url(&name.replace(' ', "%20"));
    for (n, note) in notes.iter().enumerate() {
        RawClient::connect(&url(sides(n).0, all[n])).await.publish_accepted(note).await;
    }
    for (n, note) in notes.iter().enumerate() {
        let mut client = RawClient::connect(&url(sides(n).1, all[n])).await;
        poll_until("each topic has its event and no other", SOON, async || {
            (client.stored_ids(&[json!({})]).await == [note.id.to_hex()]).then_some(())
        })
        .await;
    }
    report(&format!("{TOPICS} topics: one event in each was delivered in {:?}", begun.elapsed()));
}

/// With the default idle timeout, a frozen neighbor's flow control window fills before its connection ends.
#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_neighbor_blocks_no_other_and_catches_up() {
    let (mut gateways, mut peers) = (Vec::new(), Vec::new());
    for name in ["A", "B", "frozen"] {
        let builder = GatewayBuilder::new(GATEWAY, name).topics(&["town"]).env("RUST_LOG", "info");
        let builder = builder.set("discovery", "peers", &format!("[{}]", peers.join(", ")));
        let gateway = builder.unset("endpoint", "idle_timeout_s").start().await;
        peers.push(format!("{:?}", gateway.as_peer().await));
        gateways.push(gateway);
    }
    for gateway in &gateways {
        gateway.wait_for_neighbors("town", 2, SOON).await;
    }
    gateways[2].signal("STOP");
    // Large notes, one at a time: of a burst, gossip carries only the ids.
    let (keys, mut client) =
        (Keys::generate(), RawClient::connect(&gateways[0].topic_url("town")).await);
    let count = 500;
    for number in 0..count {
        let text = format!("{number} {}", "x".repeat(3_000));
        client.publish_accepted(&events::note(&keys, &text)).await;
        sleep(Duration::from_millis(30)).await;
    }
    let stored = r#"nostr_gateway_events_total{outcome="stored""#;
    gateways[1].wait_for_metric(stored, count, SOON).await;
    gateways[2].signal("CONT");
    gateways[2].wait_for_metric(stored, count, SOON).await;
}

/// A connection that is being dialed takes three seconds to close.
#[tokio::test(flavor = "multi_thread")]
async fn stopping_while_a_silent_peer_is_dialed_logs_no_error() {
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let id = iroh::SecretKey::from_bytes(&[7; 32]).public();
    let peers = format!(r#"["{id}@{}"]"#, silent.local_addr().unwrap());
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).env("RUST_LOG", "info");
    let mut gateway = builder.set("discovery", "peers", &peers).start().await;
    timeout(SOON, silent.recv(&mut [0; 2_048])).await.unwrap().unwrap();
    assert!(gateway.interrupt().await.success());
    gateway.log_line(SOON, |line| line.ends_with("stopped")).await;
    let log = gateway.log();
    assert!(!log.iter().any(|line| line.contains("ERROR") || line.contains("in time")), "{log:#?}");
}
