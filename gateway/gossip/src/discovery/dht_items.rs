//! Reads and writes the records of one topic in single DHT items.

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use ed25519_dalek::SigningKey;
use futures_util::StreamExt;
use iroh::EndpointId;
use mainline::errors::{ConcurrencyError, PutMutableError};
use nostr_gateway_pipeline::metrics::{CauseLabels, Metrics};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    advertisement::PeerAdvertisement, dht_client::DhtHandle, dht_record::RecordKeys, dht_slot::Slot,
};
use crate::{config::DiscoveryConfig, net::shared_dht::SharedDht};

/// How many distinct values of one slot are decrypted, as a multiple of `records_per_minute`. Limited,
/// because anyone who knows the topic can fill its slots with garbage.
const DECRYPT_ATTEMPTS_PER_RECORD: usize = 4;
/// A slot whose sequence number is further ahead of our clock counts as blocked.
const CLOCK_TOLERANCE_US: i64 = 5_000_000;

/// What a lookup found in one slot.
#[derive(Debug, Default)]
pub struct SlotContents {
    pub others: Vec<PeerAdvertisement>,
    pub has_ours: bool,
    /// It holds an item that ours would not replace.
    pub is_blocked: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("the slot has a higher sequence number")]
    Blocked,
    #[error("{0}")]
    Failed(String),
}

pub struct DhtItems<'a> {
    pub dht: &'a SharedDht,
    /// Spaces the operations of all topics.
    pub handle: Option<&'a DhtHandle>,
    pub keys: &'a RecordKeys,
    pub me: &'a SigningKey,
    pub config: &'a DiscoveryConfig,
    pub metrics: &'a Metrics,
}

impl DhtItems<'_> {
    /// Reads a slot, and calls `found` with each record of others as it arrives. `None` on timeout.
    pub async fn read(
        &self,
        slot: Slot,
        found: impl Fn(&PeerAdvertisement),
    ) -> Option<SlotContents> {
        self.wait_for_turn().await;
        self.metrics.lookups.inc();
        let (key, salt) = self.keys.slot_address(slot);
        let dht = self.dht.client().await.ok()?;
        let mut items = dht.get_mutable(&key, Some(&salt), None);
        let deadline = Instant::now() + self.timeout();
        let (mut seen, mut contents) = (HashSet::new(), SlotContents::default());
        let max = self.config.records_per_minute;
        while contents.others.len() < max
            && seen.len() < max.saturating_mul(DECRYPT_ATTEMPTS_PER_RECORD)
            && !contents.is_blocked
        {
            let item = match timeout_at(deadline, items.next()).await {
                Ok(Some(item)) => item,
                Ok(None) => break,
                Err(_) if seen.is_empty() => return None,
                Err(_) => break,
            };
            // Each DHT node that stores the slot returns the same value.
            if !seen.insert(item.value().to_vec()) {
                continue;
            }
            contents.is_blocked = matches!(slot, Slot::Hour { .. })
                && item.seq() > unix_micros().saturating_add(CLOCK_TOLERANCE_US);
            match self.keys.open(slot.minute(), item.value()) {
                Ok(record) if record.publisher.as_bytes() == self.me.verifying_key().as_bytes() => {
                    contents.has_ours = true;
                }
                Ok(record) => {
                    found(&record);
                    contents.others.push(record);
                }
                Err(error) => {
                    let cause = CauseLabels { cause: error.cause() };
                    self.metrics.records_dropped.get_or_create(&cause).inc();
                }
            }
        }
        Some(contents)
    }

    /// Writes our record. It lists our neighbors, because it may replace the record of one of them.
    ///
    /// # Errors
    /// When no DHT node has accepted it. Success does not mean that they replaced what they had.
    pub async fn write(&self, slot: Slot, neighbors: &[EndpointId]) -> Result<(), WriteError> {
        self.wait_for_turn().await;
        let dht = self.dht.client().await.map_err(WriteError::Failed)?;
        let item = self.keys.seal(slot, unix_micros(), self.me, neighbors);
        let item = item.map_err(|error| WriteError::Failed(error.to_string()))?;
        // With it, the client replaces an earlier put of the same sequence number that is still running.
        let expected = matches!(slot, Slot::Minute(_)).then_some(item.seq());
        match timeout(self.timeout(), dht.put_mutable(item, expected)).await {
            Ok(Ok(_)) => {
                self.metrics.records_published.inc();
                Ok(())
            }
            Ok(Err(PutMutableError::Concurrency(
                ConcurrencyError::NotMostRecent | ConcurrencyError::CasFailed,
            ))) => Err(WriteError::Blocked),
            Ok(Err(error)) => Err(WriteError::Failed(error.to_string())),
            Err(_) => Err(WriteError::Failed("timed out".to_owned())),
        }
    }

    async fn wait_for_turn(&self) {
        if let Some(handle) = self.handle {
            handle.wait_for_turn().await;
        }
    }

    const fn timeout(&self) -> Duration {
        Duration::from_millis(self.config.timeout_ms)
    }
}

fn unix_micros() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}
