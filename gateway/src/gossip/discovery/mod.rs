//! Finds neighbors for one topic among configured peers, on the local network (mDNS) and in the Mainline DHT.
//! All methods run at the same time.

pub(super) mod configured_peers;
pub(super) mod dht_client;
pub(super) mod dht_record;
pub(super) mod dht_slot;
pub(super) mod join_attempts;
pub(super) mod join_retry;
pub(super) mod mdns;
pub(super) mod method;
pub(super) mod reconnect;
pub(super) mod rounds;
pub(super) mod saved_peer_method;
pub(super) mod saved_peers;

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use ed25519_dalek::SigningKey;
use futures_util::StreamExt;
use iroh::EndpointId;
use mainline::async_dht::AsyncDht;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::{config::DiscoveryConfig, topics::state::TopicState};
use crate::{
    clock::unix_now,
    metrics::{CauseLabels, Metrics},
};
use dht_client::DhtHandle;
use dht_record::{PeerAdvertisement, RecordKeys};
use dht_slot::PublishedRecord;
use join_attempts::JoinAttempts;
use mdns::LocalPeers;
use method::{DiscoveryMethod, FoundBy};
use rounds::RoundSelection;

/// How many distinct values of one minute are decrypted, as a multiple of `records_per_minute`. Limited,
/// because anyone who knows the topic can fill its slots with garbage.
const DECRYPT_ATTEMPTS_PER_RECORD: usize = 4;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The records found in the DHT slot of one minute.
#[derive(Debug, Default)]
struct SlotContents {
    others: Vec<PeerAdvertisement>,
    has_ours: bool,
}

impl SlotContents {
    const fn holds_others_alone(&self) -> bool {
        !self.has_ours && !self.others.is_empty()
    }
}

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

    /// Joins the configured peers: at start, and again while there are few neighbors.
    async fn join_configured_peers(&self) {
        if self.configured.is_empty() {
            return;
        }
        let mut asking = JoinAttempts::new(DiscoveryMethod::Configured, self.timeout());
        loop {
            if self.has_few()
                && let Some(asked) = self.join_known(self.configured.iter(), FoundBy::Configured)
            {
                asking.record_join(&self.state, "", &asked);
            }
            asking.wait_recording(&self.state, self.wait_for_next_round()).await;
        }
    }

    /// Joins gateways on the local network: when they appear, and again while there are few neighbors.
    async fn join_local_peers(&self) {
        let Some(mut local) = self.local.clone() else { return };
        let mut asking = JoinAttempts::new(DiscoveryMethod::Mdns, self.timeout());
        loop {
            let peers = local.borrow_and_update().clone();
            if self.has_few()
                && let Some(asked) = self.join_known(peers.iter(), FoundBy::Mdns)
            {
                asking.record_join(&self.state, &format!("found {}, ", peers.len()), &asked);
            }
            tokio::select! {
                changed = local.changed() => if changed.is_err() { return },
                () = asking.wait_recording(&self.state, self.wait_for_next_round()) => {}
            }
        }
    }

    async fn run_dht(&self, token: &CancellationToken) {
        let Some(mut shared) = self.dht.clone() else { return };
        let Some(dht) = self.ready(&mut shared, token).await else { return };
        // All members share the slot of a minute: read it before writing to it.
        let (looked, ours) = (Notify::new(), Mutex::default());
        tokio::join!(
            self.lookup_loop(&dht, &looked, &ours),
            self.publish_loop(&dht, &looked, &ours)
        );
    }

    /// Waits for the DHT client. Until it is ready, lookups are reported as failed. `None` at shutdown.
    async fn ready(&self, dht: &mut DhtHandle, token: &CancellationToken) -> Option<AsyncDht> {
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

    async fn lookup_loop(&self, dht: &AsyncDht, looked: &Notify, ours: &Mutex<PublishedRecord>) {
        let mut failed = 0;
        loop {
            let started_at = Instant::now();
            let minute = unix_minute();
            let choice = Mutex::default();
            let (now, before) = tokio::join!(
                self.read_slot(dht, minute, &choice),
                self.read_slot(dht, minute.saturating_sub(1), &choice)
            );
            let others = || now.iter().chain(&before).flat_map(|slot| &slot.others);
            self.join_chosen(choice, others());
            let records = others().count();
            let result = match (&now, &before) {
                (None, None) => Err("timed out".to_owned()),
                // No records and an empty routing table: no node has answered.
                _ if records == 0 && dht.to_bootstrap().await.is_empty() => {
                    Err("no DHT node responds".to_owned())
                }
                _ => Ok(format!("found {records} records of other gateways")),
            };
            failed = if result.is_ok() { 0 } else { failed + 1 };
            self.state.step(DiscoveryMethod::DhtLookup, started_at, result);
            if let Some(slot) = now {
                lock(ours).observed(minute, started_at.into(), slot.holds_others_alone());
            }
            looked.notify_one();
            if (1..=self.config.retries).contains(&failed) {
                tokio::time::sleep(RETRY_PAUSE + self.jitter()).await;
            } else {
                failed = 0;
                self.wait_for_next_round().await;
            }
        }
    }

    /// Reads the records of one minute, and joins their publishers as they arrive. `None` on timeout.
    async fn read_slot(
        &self,
        dht: &AsyncDht,
        minute: u64,
        choice: &Mutex<RoundSelection>,
    ) -> Option<SlotContents> {
        self.metrics.lookups.inc();
        let (key, salt) = self.keys.slot_address(minute);
        let mut items = dht.get_mutable(&key, Some(&salt), None);
        let deadline = tokio::time::Instant::now() + self.timeout();
        let (mut seen, mut slot) = (HashSet::new(), SlotContents::default());
        let max = self.config.records_per_minute;
        while slot.others.len() < max
            && seen.len() < max.saturating_mul(DECRYPT_ATTEMPTS_PER_RECORD)
        {
            let item = match tokio::time::timeout_at(deadline, items.next()).await {
                Ok(Some(item)) => item,
                Ok(None) => break,
                Err(_) if seen.is_empty() => return None,
                Err(_) => break,
            };
            // Each DHT node that stores the slot returns the same value.
            if !seen.insert(item.value().to_vec()) {
                continue;
            }
            match self.keys.open(minute, item.value()) {
                Ok(advertisement) if advertisement.publisher == self.id => slot.has_ours = true,
                Ok(advertisement) => {
                    self.join_publisher(&advertisement, choice);
                    slot.others.push(advertisement);
                }
                Err(error) => {
                    let cause = CauseLabels { cause: error.cause() };
                    self.metrics.records_dropped.get_or_create(&cause).inc();
                }
            }
        }
        Some(slot)
    }

    fn join_publisher(&self, advertisement: &PeerAdvertisement, choice: &Mutex<RoundSelection>) {
        if lock(choice).should_join_publisher(self.neighbors()) {
            self.join([advertisement.publisher], FoundBy::Dht);
        }
    }

    fn join_chosen<'a>(
        &self,
        choice: Mutex<RoundSelection>,
        sightings: impl Iterator<Item = &'a PeerAdvertisement>,
    ) {
        let choice = choice.into_inner();
        let neighbors = self.state.neighbors();
        let chosen = choice.finish(self.id, &neighbors, sightings, &mut rand::rng());
        self.join(chosen, FoundBy::Dht);
    }

    async fn publish_loop(&self, dht: &AsyncDht, looked: &Notify, ours: &Mutex<PublishedRecord>) {
        looked.notified().await;
        let republish = Duration::from_secs(self.config.republish_s);
        loop {
            let (minute, now) = (unix_minute(), Instant::now().into());
            let is_due = lock(ours).is_due(self.neighbors(), minute, republish, now);
            if is_due && self.publish(dht, minute).await {
                lock(ours).published(minute, Instant::now().into(), &mut rand::rng());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn publish(&self, dht: &AsyncDht, minute: u64) -> bool {
        let started_at = Instant::now();
        let mut reason = String::new();
        for attempt in 0..=self.config.retries {
            if attempt > 0 {
                tokio::time::sleep(RETRY_PAUSE + self.jitter()).await;
            }
            // Our record replaces that of another member in this slot. It lists our neighbors, so that
            // readers find them too.
            let neighbors = self.state.neighbors();
            let item = match self.keys.seal(minute, &self.me, &neighbors) {
                Ok(item) => item,
                Err(error) => {
                    reason = error.to_string();
                    break;
                }
            };
            let seq = item.seq();
            match tokio::time::timeout(self.timeout(), dht.put_mutable(item, Some(seq))).await {
                Ok(Ok(_)) => {
                    self.metrics.records_published.inc();
                    let text = format!("published with {} neighbors", neighbors.len());
                    self.state.step(DiscoveryMethod::DhtPublish, started_at, Ok(text));
                    return true;
                }
                Ok(Err(error)) => reason = error.to_string(),
                Err(_) => "timed out".clone_into(&mut reason),
            }
        }
        self.state.step(DiscoveryMethod::DhtPublish, started_at, Err(reason));
        false
    }

    fn join_known<'a>(
        &self,
        peers: impl IntoIterator<Item = &'a EndpointId>,
        by: FoundBy,
    ) -> Option<Vec<EndpointId>> {
        let neighbors = self.state.neighbors();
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

    fn neighbors(&self) -> usize {
        *self.state.count().borrow()
    }

    fn has_few(&self) -> bool {
        self.neighbors() < rounds::LOW_NEIGHBORS
    }

    async fn wait_for_next_round(&self) {
        wait_for_next_round(&self.state, self.config.jitter_ms).await;
    }

    fn jitter(&self) -> Duration {
        jitter(self.config.jitter_ms)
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

/// Waits until the next discovery round. The loss of the last neighbor ends the wait at once.
pub async fn wait_for_next_round(state: &TopicState, jitter_ms: u64) {
    let mut count = state.count();
    let now = *count.borrow();
    let pause = rounds::next_round_delay(now, state.alone_for());
    tokio::select! {
        () = tokio::time::sleep(pause + jitter(jitter_ms)) => {}
        _ = count.wait_for(|count| *count == 0), if now > 0 => {}
    }
}

fn jitter(most_ms: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..=most_ms))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// The current DHT slot: minutes since the Unix epoch.
fn unix_minute() -> u64 {
    unix_now() / 60
}

#[cfg(test)]
mod tests;
