//! Starts gateways that form a swarm in one topic.

use std::{path::PathBuf, sync::Arc, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, Namespace, Testnet};
use tokio::time::Instant;

pub const TOPIC: &str = "town";

/// Time limit for gateways to connect; beyond it the measurement fails.
const MEETING: Duration = Duration::from_secs(60);
/// Additional time for the first reconciliations and for the swarm's topology to settle.
const SETTLING: Duration = Duration::from_secs(5);

/// Rate limits for clients over the network, to be disabled.
const UNLIMITED: [&str; 5] = [
    "messages_per_s",
    "bytes_per_s",
    "messages_per_s_per_ip",
    "bytes_per_s_per_ip",
    "events_per_minute_per_ip",
];

/// Settings shared by all measurements.
pub struct Setup {
    pub gateway: PathBuf,
    pub dht_testnet: PathBuf,
    pub quick: bool,
}

impl Setup {
    /// Returns the first value in a full run, the second in a quick one.
    pub fn or<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    pub fn binary(&self) -> &str {
        self.gateway.to_str().unwrap()
    }

    pub fn builder(&self, name: &str) -> GatewayBuilder {
        let builder = GatewayBuilder::new(self.binary(), name)
            .unset("endpoint", "idle_timeout_s")
            .topics(&[TOPIC])
            .env("RUST_LOG", "warn");
        // With network namespaces, clients are not local and would be limited.
        UNLIMITED.iter().fold(builder, |builder, rate| builder.set("rates", rate, "0"))
    }

    /// Configures a gateway with these peers.
    pub async fn knowing(&self, name: &str, known: &[&Gateway]) -> GatewayBuilder {
        let mut peers = Vec::new();
        for gateway in known {
            peers.push(format!("{:?}", gateway.as_peer().await));
        }
        self.builder(name).set("discovery", "peers", &format!("[{}]", peers.join(", ")))
    }

    /// Starts `count` gateways on loopback, each configured with up to two earlier ones as peers.
    pub async fn swarm(&self, count: usize) -> Vec<Gateway> {
        let mut gateways: Vec<Gateway> = Vec::new();
        for n in 0..count {
            let mut known: Vec<_> = gateways.last().into_iter().collect();
            if n > 1 {
                known.push(&gateways[n / 2 - 1]);
            }
            let builder = self.knowing(&n.to_string(), &known).await;
            gateways.push(builder.start().await);
        }
        settle(&gateways).await;
        gateways
    }

    /// Starts a gateway on a separate host that discovers peers in a DHT.
    pub async fn on_host(&self, host: &Arc<Namespace>, dht: &Testnet) -> Gateway {
        let name = host.address().to_string();
        self.builder(&name).dht(dht).namespace(host.clone()).start().await
    }
}

/// Waits until each gateway has a neighbor and the swarm has settled.
pub async fn settle(gateways: &[Gateway]) {
    for gateway in gateways {
        gateway.wait_for_neighbors(TOPIC, 1, MEETING).await;
    }
    tokio::time::sleep(SETTLING).await;
}

/// Number of events that a gateway has stored since it started.
pub async fn stored(gateway: &Gateway) -> u64 {
    gateway.metric(r#"nostr_gateway_events_total{outcome="stored""#).await
}

/// Waits until all gateways have stored `count` events. Returns the time since `from`.
pub async fn all_have<'a>(
    gateways: impl IntoIterator<Item = &'a Gateway>,
    count: usize,
    from: Instant,
    pause: Duration,
) -> Duration {
    let mut left: Vec<_> = gateways.into_iter().collect();
    let end = Instant::now() + Duration::from_secs(180);
    loop {
        let mut missing = Vec::new();
        let mut held = Vec::new();
        for gateway in left {
            let has = stored(gateway).await;
            if has < count as u64 {
                held.push(has);
                missing.push(gateway);
            }
        }
        if missing.is_empty() {
            return from.elapsed();
        }
        assert!(Instant::now() < end, "of {count} events, some hold {held:?} only");
        left = missing;
        tokio::time::sleep(pause).await;
    }
}
