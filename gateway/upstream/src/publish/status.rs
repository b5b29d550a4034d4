//! What `status` shows about publishing to one relay.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use nostr_gateway_pipeline::Seq;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Status of publishing to a relay.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishStatus {
    /// `away` (not connected), `idle` (everything is answered), `sending`, `slower` (rate-limited), `paused`
    /// (the relay refuses everything, or answers nothing) or `waiting` (for a failing plugin).
    pub state: Cow<'static, str>,
    pub reason: Option<Arc<str>>,
    /// Events that the relay accepted, and that it already had.
    pub sent: u64,
    pub known: u64,
    pub refused: BTreeMap<Cow<'static, str>, u64>,
    /// Log entries that are not done.
    pub waiting: u64,
    /// How long the oldest of them has been pending, in seconds, as of [`Self::with_current_lag`].
    pub lag_s: u64,
    /// Since when it has been pending.
    #[serde(skip)]
    pub(super) oldest: Option<Instant>,
    /// The log position up to which everything is done.
    pub cursor: Seq,
}

impl Default for PublishStatus {
    fn default() -> Self {
        Self {
            state: "away".into(),
            reason: None,
            sent: 0,
            known: 0,
            refused: BTreeMap::new(),
            waiting: 0,
            lag_s: 0,
            oldest: None,
            cursor: 0,
        }
    }
}

impl PublishStatus {
    /// Updates what changes with time alone.
    pub fn with_current_lag(mut self) -> Self {
        self.lag_s = self.oldest.map_or(0, |since| since.elapsed().as_secs());
        self
    }
}
