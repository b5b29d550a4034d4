//! Limits what a stream transfers in one day (UTC), also across restarts.

use std::sync::Arc;

use nostr_gateway_pipeline::{StoreError, UpstreamStore};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;

use crate::UpstreamConfig;

/// How often the count is saved on its way to the limit. A restart loses at most the bytes since the last save.
const SAVES_PER_LIMIT: u64 = 100;
const DAY_S: u64 = 86_400;

pub struct DailyQuota {
    /// The key under which the store has the count.
    name: String,
    max: u64,
    store: Arc<dyn UpstreamStore>,
    used: Mutex<Used>,
}

#[derive(Default, Clone, Copy)]
struct Used {
    day: u64,
    saved: u64,
    unsaved: u64,
}

impl DailyQuota {
    pub const REACHED: &str =
        "the daily limit for context is reached (rates.context_bytes_per_day)";

    /// The bytes of context that are sent to `url`. With an empty `url`, those that are received from all relays.
    pub fn of_context(config: &UpstreamConfig, url: &str, store: Arc<dyn UpstreamStore>) -> Self {
        Self::new(config, url, config.rates.context_bytes_per_day, store)
    }

    /// The bytes that are spent on looking for late events, and for answers to older notes.
    pub fn of_look_back(config: &UpstreamConfig, store: Arc<dyn UpstreamStore>) -> Self {
        Self::new(config, "look-back", config.rates.look_back_bytes_per_day, store)
    }

    /// A `max` of 0 is unlimited.
    pub fn new(
        config: &UpstreamConfig,
        name: &str,
        max: u64,
        store: Arc<dyn UpstreamStore>,
    ) -> Self {
        let max = if max == 0 { u64::MAX } else { max };
        Self { name: format!("{}/{name}", config.name), max, store, used: Mutex::default() }
    }

    pub const fn max(&self) -> u64 {
        self.max
    }

    pub fn charge(&self, bytes: u64) {
        self.used.lock().unsaved += bytes;
    }

    /// Whether nothing is left today, as far as that is known without the store.
    pub fn is_used_up(&self) -> bool {
        let used = self.used.lock();
        used.day == unix_now() / DAY_S && used.saved + used.unsaved >= self.max
    }

    /// What is left today. Loads and saves the count when that is due.
    pub async fn left(&self) -> Result<u64, StoreError> {
        let day = unix_now() / DAY_S;
        let before = *self.used.lock();
        if before.day != day || before.unsaved > self.max / SAVES_PER_LIMIT {
            // Moves the unsaved bytes to `saved` before the write, so that a concurrent call neither misses them nor
            // saves them again.
            let bytes = {
                let mut used = self.used.lock();
                used.saved += used.unsaved;
                std::mem::take(&mut used.unsaved)
            };
            let saved = self.store.add_to_quota(self.name.clone(), day, bytes).await;
            let mut used = self.used.lock();
            if saved.is_err() {
                // The bytes are still unsaved, and the next call must add them to the store's count.
                used.saved = used.saved.saturating_sub(bytes);
                used.unsaved += bytes;
            }
            used.saved = saved?;
            used.day = day;
        }
        let used = self.used.lock();
        Ok(self.max.saturating_sub(used.saved + used.unsaved))
    }
}
