//! Adds a neighbor that stays connected and reads nothing, while events flow between two gateways.

use std::time::Duration;

use distributed_topic_tracker::TopicId;
use iroh::{
    Endpoint, EndpointAddr, RelayMode,
    endpoint::{QuicTransportConfig, presets},
};
use tokio::time::Instant;

use super::{GIVE_UP, TOPIC};
use crate::{
    GatewayBuilder,
    load::{self, Latencies, Listener, Notes},
};

/// Events per second, and the bytes of each.
const RATE: usize = 100;
const EVENT_BYTES: usize = 570;
/// An event that takes longer counts as delayed.
const DELAYED_MS: f64 = 500.0;

#[derive(Debug)]
pub struct Stall {
    /// The seconds in which the p99 of the events sent was delayed.
    pub delayed_s: usize,
    pub missing: usize,
    /// How many connections the gateway has closed.
    pub closed: u64,
}

/// `window` is how many bytes the peer accepts without reading them.
pub async fn unread_peer(binary: &str, window: u32) -> Stall {
    let builder = |name| {
        let builder = GatewayBuilder::new(binary, name).topics(&[TOPIC]).env("RUST_LOG", "info");
        builder.unset("endpoint", "idle_timeout_s")
    };
    let a = builder("A").topics(&[TOPIC, "quiet"]).start().await;
    let peer = a.as_peer().await;
    let peers = format!("[{peer:?}]");
    // It gets no data either, but is not the cause.
    let _quiet = builder("C").topics(&["quiet"]).set("discovery", "peers", &peers).start().await;
    a.wait_for_neighbors("quiet", 1, GIVE_UP).await;
    let transport = QuicTransportConfig::builder().stream_receive_window(window.into()).build();
    let endpoint = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .transport_config(transport)
        .clear_ip_transports()
        .bind_addr("127.0.0.1:0")
        .unwrap();
    let endpoint = endpoint.bind().await.unwrap();
    let (id, address) = peer.split_once('@').unwrap();
    let address = EndpointAddr::new(id.parse().unwrap()).with_ip_addr(address.parse().unwrap());
    let connection = endpoint.connect(address, iroh_gossip::ALPN).await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    // Two frames of iroh-gossip, each with its length: the topic, and a join without addresses.
    let join = [&[0, 0, 0, 32][..], &TopicId::new(TOPIC).hash(), &[0, 0, 0, 3, 0, 0, 0]].concat();
    stream.write_all(&join).await.unwrap();
    a.wait_for_neighbors(TOPIC, 1, GIVE_UP).await;
    let b = builder("B").set("discovery", "peers", &peers).start().await;
    a.wait_for_neighbors(TOPIC, 2, GIVE_UP).await;

    let seconds = window as usize / EVENT_BYTES / RATE + 12;
    let notes = Notes::sign(RATE * seconds);
    let listener = Listener::start(&b.topic_url(TOPIC), &notes).await;
    let from = Instant::now();
    load::write(a.topic_url(TOPIC), notes.clone(), 0, 1, Some(RATE as f64)).await;
    load::wait_for_delivery(&[&listener], Duration::from_secs(20)).await;
    let at = |second: usize| from + Duration::from_secs(second as u64);
    let of = |second| Latencies::of([&listener], at(second), at(second + 1));
    let stall = Stall {
        delayed_s: (0..=seconds).filter(|second| of(*second).percentile(0.99) > DELAYED_MS).count(),
        missing: Latencies::of([&listener], from, Instant::now()).missing,
        closed: a.metric("nostr_gateway_gossip_blocking_peers_total").await,
    };
    endpoint.close().await;
    stall
}
