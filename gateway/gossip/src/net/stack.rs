//! What all topics share: the endpoint, its connections and the gossip swarms.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use iroh::Endpoint;
use nostr_gateway_pipeline::metrics::Metrics;
use tokio::sync::watch;

use super::{connection_tracker::ConnectionTracker, gossip_io::GossipIo};

pub struct StackHandle {
    endpoint: Endpoint,
    pub gossip: Arc<GossipIo>,
    connection_tracker: ConnectionTracker,
    network_changes: watch::Sender<()>,
    ticks: watch::Sender<()>,
    is_online: AtomicBool,
    has_iroh_relays: AtomicBool,
}

impl StackHandle {
    pub fn new(
        endpoint: Endpoint,
        connection_tracker: ConnectionTracker,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let gossip = GossipIo::new(endpoint.clone(), connection_tracker.clone(), metrics);
        let (network_changes, ticks, is_online, has_iroh_relays) = Default::default();
        Arc::new(Self {
            endpoint,
            gossip,
            connection_tracker,
            network_changes,
            ticks,
            is_online,
            has_iroh_relays,
        })
    }

    pub const fn connection_tracker(&self) -> &ConnectionTracker {
        &self.connection_tracker
    }

    pub fn network_changed(&self) {
        self.connection_tracker.backoff.reset();
        self.network_changes.send_replace(());
    }

    /// Notifies when the machine has changed its network, or has slept.
    pub fn network_changes(&self) -> watch::Receiver<()> {
        self.network_changes.subscribe()
    }

    /// Whether other gateways could reach this one at the network monitor's last check.
    pub fn is_online(&self) -> bool {
        self.is_online.load(Ordering::Relaxed)
    }

    pub fn set_online(&self, is_online: bool) {
        self.is_online.store(is_online, Ordering::Relaxed);
    }

    /// With iroh relays, this gateway reaches peers to which it has no direct path.
    pub fn has_iroh_relays(&self) -> bool {
        self.has_iroh_relays.load(Ordering::Relaxed)
    }

    pub fn set_has_iroh_relays(&self, has_iroh_relays: bool) {
        self.has_iroh_relays.store(has_iroh_relays, Ordering::Relaxed);
    }

    pub fn tick(&self) {
        self.ticks.send_replace(());
    }

    /// Waits for the network monitor's next check, which is once a second. Periodic tasks share its timer,
    /// because each further timer would wake an idle process two or three times.
    pub async fn next_tick(&self) {
        // The channel stays open, because `self` has its sender.
        drop(self.ticks.subscribe().changed().await);
    }

    pub fn endpoint(&self) -> Endpoint {
        self.endpoint.clone()
    }
}
