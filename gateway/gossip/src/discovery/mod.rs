//! Finds neighbors for one topic among configured peers, on the local network (mDNS) and in the Mainline DHT.
//! All methods run at the same time.

pub(super) mod advertisement;
pub(super) mod configured_peers;
pub(super) mod dht_client;
pub(super) mod dht_items;
pub(super) mod dht_record;
mod dht_search;
pub(super) mod dht_slot;
pub(super) mod join_attempts;
pub(super) mod mdns;
pub(super) mod method;
pub(super) mod reconnect;
pub(super) mod rounds;
pub(super) mod saved_peer_method;
pub(super) mod saved_peers;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ed25519_dalek::SigningKey;
use iroh::EndpointId;
use nostr_gateway_pipeline::metrics::Metrics;
use nostr_gateway_sys::clock::unix_now;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{config::DiscoveryConfig, net::shared_dht::SharedDht, topics::state::TopicState};
use dht_client::DhtHandle;
use dht_record::RecordKeys;
use dht_search::DhtSearch;
use join_attempts::JoinAttempts;
use mdns::LocalPeers;
use method::{DiscoveryMethod, FoundBy};

/// One topic's search for neighbors.
pub struct Discovery {
    pub keys: RecordKeys,
    pub me: SigningKey,
    pub id: EndpointId,
    pub config: Arc<DiscoveryConfig>,
    pub dht: Option<DhtHandle>,
    pub configured: Arc<[EndpointId]>,
    pub local: Option<LocalPeers>,
    pub state: Arc<TopicState>,
    /// Peers for the topic to join. What does not fit into the queue is found again later.
    pub join: mpsc::Sender<Vec<EndpointId>>,
    pub metrics: Arc<Metrics>,
}

impl Discovery {
    /// Searches for neighbors until shutdown.
    pub fn run(self, token: CancellationToken) -> impl Future<Output = ()> + Send {
        // Keeps the topic in the discovering phase until the DHT lookup, which takes longest, has ended.
        if self.dht.is_some() {
            self.state.begin(DiscoveryMethod::DhtLookup);
        }
        async move {
            let steps = async {
                tokio::join!(
                    self.join_configured_peers(),
                    self.join_local_peers(),
                    self.run_dht(&token),
                );
            };
            token.run_until_cancelled(steps).await;
        }
    }

    /// Joins the configured peers and those of topic links: at start, and again while there are few neighbors.
    async fn join_configured_peers(&self) {
        let mut asking = JoinAttempts::new(DiscoveryMethod::Configured, self.timeout());
        loop {
            let restarts = self.state.search.restarts();
            let peers = [&self.configured[..], &self.state.search.linked()].concat();
            if peers.is_empty() {
                self.state.search.restarted(restarts).await;
                continue;
            }
            if self.has_few()
                && let Some(requested) = self.join_known(&peers, FoundBy::Configured)
            {
                asking.record_join(&self.state, "", &requested);
            }
            // The gateway of a link may be gone for good.
            let delay = if self.configured.is_empty() {
                rounds::backed_off_delay
            } else {
                rounds::next_round_delay
            };
            let next = wait_for_next_round(&self.state, delay, self.config.jitter_ms);
            asking.wait_recording(&self.state, next).await;
        }
    }

    /// Joins gateways on the local network: when they appear, and again while there are few neighbors.
    async fn join_local_peers(&self) {
        let Some(mut local) = self.local.clone() else { return };
        let mut asking = JoinAttempts::new(DiscoveryMethod::Mdns, self.timeout());
        loop {
            let peers = local.borrow_and_update().clone().unwrap_or_default();
            if self.has_few()
                && let Some(requested) = self.join_known(peers.iter(), FoundBy::Mdns)
            {
                asking.record_join(&self.state, &format!("found {}, ", peers.len()), &requested);
            }
            let delay =
                if peers.is_empty() { rounds::backed_off_delay } else { rounds::next_round_delay };
            let next = wait_for_next_round(&self.state, delay, self.config.jitter_ms);
            tokio::select! {
                changed = local.changed() => if changed.is_err() { return },
                () = asking.wait_recording(&self.state, next) => {}
            }
        }
    }

    async fn run_dht(&self, token: &CancellationToken) {
        let Some(mut shared) = self.dht.clone() else { return };
        let Some(dht) = self.ready(&mut shared, token).await else { return };
        DhtSearch::new(self, &dht).run().await;
    }

    /// Waits for the DHT client. Until it is ready, lookups are reported as failed. `None` at shutdown.
    async fn ready(&self, dht: &mut DhtHandle, token: &CancellationToken) -> Option<SharedDht> {
        loop {
            let started_at = Instant::now();
            if let Ok(ready) = tokio::time::timeout(self.timeout(), dht.ready(token)).await {
                return ready;
            }
            if let Err(reason) = dht.now() {
                let error = format!("DHT not available yet: {reason}");
                self.state.step(DiscoveryMethod::DhtLookup, started_at, Err(error));
            }
            tokio::select! {
                ready = dht.ready(token) => return ready,
                () = self.wait_for_next_round() => {}
            }
        }
    }

    fn join_known<'a>(
        &self,
        peers: impl IntoIterator<Item = &'a EndpointId>,
        by: FoundBy,
    ) -> Option<Vec<EndpointId>> {
        let neighbors = self.state.live_neighbors();
        let peers = peers.into_iter().copied();
        self.join(rounds::known(self.id, &neighbors, peers, &mut rand::rng()), by)
    }

    fn join(
        &self,
        peers: impl IntoIterator<Item = EndpointId>,
        by: FoundBy,
    ) -> Option<Vec<EndpointId>> {
        request_join(self.id, &self.state, &self.join, peers, by)
    }

    fn has_few(&self) -> bool {
        self.state.live_neighbors().len() < rounds::LOW_NEIGHBORS
    }

    async fn wait_for_next_round(&self) {
        wait_for_next_round(&self.state, rounds::next_round_delay, self.config.jitter_ms).await;
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.config.timeout_ms)
    }
}

/// Asks the topic to join the peers that are not neighbors yet. Returns them, or `None` if its queue is full.
pub fn request_join(
    me: EndpointId,
    state: &TopicState,
    join: &mpsc::Sender<Vec<EndpointId>>,
    peers: impl IntoIterator<Item = EndpointId>,
    by: FoundBy,
) -> Option<Vec<EndpointId>> {
    let new = rounds::unconnected(me, &state.neighbors(), peers);
    new.iter().for_each(|peer| state.found(*peer, by));
    (new.is_empty() || join.try_send(new.clone()).is_ok()).then_some(new)
}

/// Waits until the next discovery round. A restart of the search and the loss of the last neighbor end the
/// wait at once.
pub async fn wait_for_next_round(
    state: &TopicState,
    delay: fn(usize, Duration) -> Duration,
    jitter_ms: u64,
) {
    let (mut count, restarts) = (state.count(), state.search.restarts());
    let had_neighbors = *count.borrow() > 0;
    let pause = delay(state.live_neighbors().len(), state.search.unchanged_for());
    let change = async {
        if !had_neighbors {
            // A long backoff must not outlast the first neighbor.
            drop(count.wait_for(|count| *count > 0).await);
            let pause = delay(1, Duration::ZERO);
            return drop(tokio::time::timeout(pause, count.wait_for(|count| *count == 0)).await);
        }
        drop(count.wait_for(|count| *count == 0).await);
    };
    tokio::select! {
        () = tokio::time::sleep(pause + jitter(jitter_ms)) => {}
        () = state.search.restarted(restarts) => {}
        () = change => {}
    }
}

fn jitter(most_ms: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..=most_ms))
}

/// Minutes since the Unix epoch.
pub fn unix_minute() -> u64 {
    unix_now() / 60
}

#[cfg(test)]
mod tests;
