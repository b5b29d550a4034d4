//! Discovery method that reads and publishes a topic's records in the Mainline DHT, in rounds.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nostr_gateway_sys::plural::pluralize;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use super::{
    Discovery,
    advertisement::PeerAdvertisement,
    dht_items::{DhtItems, SlotContents, WriteError},
    dht_slot::{LEVELS, PublishedRecords, Slot, SpareWrites},
    jitter,
    method::{DiscoveryMethod, FoundBy},
    rounds::{self, RoundSelection, RoundStatus},
    unix_minute, wait_for_next_round,
};
use crate::net::shared_dht::SharedDht;

pub const RETRY_DELAY: Duration = Duration::from_millis(500);

pub struct DhtSearch<'a> {
    discovery: &'a Discovery,
    pub items: DhtItems<'a>,
    published: Mutex<PublishedRecords>,
    spare_writes: Mutex<SpareWrites>,
    /// The spare slots to write, which lookups found free.
    free_spares: Mutex<Vec<Slot>>,
    round_ended: Notify,
}

impl<'a> DhtSearch<'a> {
    pub fn new(discovery: &'a Discovery, dht: &'a SharedDht) -> Self {
        let Discovery { keys, me, config, metrics, .. } = discovery;
        let (published, spare_writes, free_spares, round_ended) = Default::default();
        let items = DhtItems { dht, handle: discovery.dht.as_ref(), keys, me, config, metrics };
        Self { discovery, items, published, spare_writes, free_spares, round_ended }
    }

    /// Never returns. Publishing follows each round, so that a slot is read before it is overwritten, but does
    /// not delay the next one.
    pub async fn run(&self) {
        tokio::join!(self.lookup_loop(), self.publish_loop());
    }

    async fn lookup_loop(&self) {
        let Discovery { state, config, .. } = self.discovery;
        let mut failed = 0;
        loop {
            if self.status().should_look_up(&mut rand::rng()) {
                failed = if self.look_up().await { 0 } else { failed + 1 };
                if failed == config.retries + 1 {
                    tracing::warn!("the Mainline DHT does not answer; retrying");
                }
            }
            self.round_ended.notify_one();
            if failed % (config.retries + 1) != 0 {
                sleep(RETRY_DELAY + jitter(config.jitter_ms)).await;
            } else if failed > 0 {
                // The way to the internet may return without a change on this machine.
                wait_for_next_round(state, rounds::next_round_delay, config.jitter_ms).await;
            } else {
                wait_for_next_round(state, rounds::backed_off_delay, config.jitter_ms).await;
            }
        }
    }

    /// Reads the slots and joins peers. Returns whether the DHT has answered.
    async fn look_up(&self) -> bool {
        let (started_at, minute) = (Instant::now(), unix_minute());
        let choice = Mutex::new(RoundSelection::default());
        let slots = Slot::to_read(minute, self.status().reads_few_slots());
        let usual = async {
            let usual = self.read(slots[0], &choice).await;
            let is_blocked = usual.as_ref().is_some_and(|usual| usual.is_blocked);
            if let Some(usual) = &usual {
                let is_missing = !usual.has_ours && !is_blocked;
                self.published.lock().observed(slots[0], started_at.into(), is_missing);
            }
            let spares = if is_blocked { self.read_spares(minute, &choice).await } else { vec![] };
            (usual, spares)
        };
        let others = join_all(slots[1..].iter().map(|slot| self.read(*slot, &choice)));
        let ((usual, spares), others) = tokio::join!(usual, others);
        let note = if spares.is_empty() { "" } else { "; the usual slot is blocked" };
        let found: Vec<_> = others.into_iter().chain([usual]).flatten().chain(spares).collect();
        let records = || found.iter().flat_map(|slot| &slot.others);

        let Discovery { id, state, .. } = self.discovery;
        let live = state.live_neighbors();
        let chosen = choice.into_inner().finish(*id, &live, records(), &mut rand::rng());
        self.discovery.join(chosen, FoundBy::Dht);
        let result = match records().count() {
            _ if found.is_empty() => Err("timed out".to_owned()),
            // No records and an empty routing table: no node has answered.
            0 if !self.items.dht.knows_nodes().await => Err("no DHT node responds".to_owned()),
            count => Ok(format!(
                "found {}{note}",
                pluralize(count as u64, "record of another gateway", "records of other gateways")
            )),
        };
        let has_answered = result.is_ok();
        state.step(DiscoveryMethod::DhtLookup, started_at, result);
        has_answered
    }

    /// Reads a sample of each level, up to the first that is mostly free.
    async fn read_spares(&self, minute: u64, choice: &Mutex<RoundSelection>) -> Vec<SlotContents> {
        let (mut found, mut to_write) = (Vec::new(), Vec::new());
        for level in 1..LEVELS {
            let slots = Slot::spares(minute, level, &mut rand::rng());
            let read = join_all(slots.iter().map(|slot| self.read(*slot, choice))).await;
            let is_free = |read: &Option<SlotContents>| read.as_ref().is_none_or(|r| !r.is_blocked);
            let free = slots.iter().zip(&read).filter(|(_, read)| is_free(read));
            let free: Vec<Slot> = free.map(|(slot, _)| *slot).collect();
            to_write.extend(&free[..self.spare_writes.lock().take(minute, level, free.len())]);
            found.extend(read.into_iter().flatten());
            if free.len() * 4 >= slots.len() * 3 {
                break;
            }
        }
        self.free_spares.lock().append(&mut to_write);
        found
    }

    async fn read(&self, slot: Slot, choice: &Mutex<RoundSelection>) -> Option<SlotContents> {
        let join = |record: &PeerAdvertisement| {
            if choice.lock().should_join_publisher(record.publisher, self.status().neighbors) {
                self.discovery.join([record.publisher], FoundBy::Dht);
            }
        };
        self.items.read(slot, join).await
    }

    async fn publish_loop(&self) {
        let republish = Duration::from_secs(self.discovery.config.republish_s);
        loop {
            self.round_ended.notified().await;
            let (status, now) = (self.status(), Instant::now().into());
            let due = self.published.lock().due(status, unix_minute(), republish, now);
            let spares = std::mem::take(&mut *self.free_spares.lock());
            tokio::join!(
                join_all(due.into_iter().map(|slot| self.publish(slot))),
                join_all(spares.into_iter().map(|slot| self.publish_spare(slot))),
            );
        }
    }

    async fn publish_spare(&self, slot: Slot) {
        if self.items.write(slot, &self.discovery.state.neighbors()).await.is_err() {
            self.spare_writes.lock().refund(slot);
        }
    }

    /// Writes our record, with retries. Returns whether DHT nodes have accepted it.
    pub async fn publish(&self, slot: Slot) -> bool {
        let Discovery { state, config, .. } = self.discovery;
        let (started_at, mut retries) = (Instant::now(), config.retries);
        let result = loop {
            let neighbors = state.neighbors();
            match self.items.write(slot, &neighbors).await {
                Ok(()) => {
                    let named = pluralize(neighbors.len() as u64, "neighbor", "neighbors");
                    break Ok(format!("published with {named}"));
                }
                Err(WriteError::Blocked) => {
                    // Another attempt would fail, too. The next lookup shows whether to repeat it.
                    self.published.lock().published(slot, Instant::now().into(), &mut rand::rng());
                    return false;
                }
                Err(error) if retries == 0 => break Err(error.to_string()),
                Err(_) => retries -= 1,
            }
            sleep(RETRY_DELAY + jitter(config.jitter_ms)).await;
        };
        let is_published = result.is_ok();
        if is_published {
            self.published.lock().published(slot, Instant::now().into(), &mut rand::rng());
        }
        state.step(DiscoveryMethod::DhtPublish, started_at, result);
        is_published
    }

    fn status(&self) -> RoundStatus {
        let Discovery { id, state, .. } = self.discovery;
        RoundStatus::new(*id, &state.live_neighbors(), state.search.unchanged_for(), unix_minute())
    }
}
