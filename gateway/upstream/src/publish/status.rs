//! What `status` shows about publishing to one relay.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use nostr_gateway_pipeline::Seq;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// What the publisher of a relay is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PublishState {
    /// Not connected.
    Away,
    /// Everything is answered.
    Idle,
    Sending,
    /// The relay has a rate limit.
    Slower,
    /// The relay refuses everything, or answers nothing.
    Paused,
    /// A plugin fails.
    Waiting,
}

/// Status of publishing to a relay.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PublishStatus {
    pub state: PublishState,
    pub reason: Option<Arc<str>>,
    /// Events that the relay accepted, and that it already had.
    pub sent: u64,
    pub known: u64,
    pub refused: BTreeMap<Cow<'static, str>, u64>,
    /// The final refusals since the relay last accepted an event, and its words for the last one.
    #[serde(skip)]
    pub refused_in_row: Option<(u64, Arc<str>)>,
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
            state: PublishState::Away,
            reason: None,
            sent: 0,
            known: 0,
            refused: BTreeMap::new(),
            refused_in_row: None,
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
