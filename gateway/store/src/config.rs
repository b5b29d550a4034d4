//! `[storage]`: the database, and `[[retention]]`: how long events are kept.

use nostr_gateway_protocol::TopicName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageConfig {
    pub durability: Durability,
    /// Maintain a full-text index (NIP-50).
    pub search: bool,
    /// Maximum size of the database, including the search index, in bytes; 0 for no limit.
    pub max_bytes: u64,
    /// Write all pages of a commit to the write-ahead log together, instead of one at a time as SQLite does.
    pub batch_log_writes: bool,
    /// Number of recent refusals that are kept for `refused`; 0 for none.
    pub max_refusals: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            search: true,
            max_bytes: 0,
            batch_log_writes: true,
            max_refusals: 100_000,
        }
    }
}

/// What an acknowledged event survives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// A power failure: each group commit is synced to disk.
    #[default]
    Full,
    /// A crash of the gateway; a power failure may lose the last commits.
    Normal,
}

/// `[[retention]]`: removes events that match the rule when they are too old or too many, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetentionConfig {
    /// The kinds that the rule covers; if empty, all but [`EXEMPT`].
    pub kinds: Vec<u16>,
    /// Only events of this topic; empty for all events.
    pub topic: String,
    /// Maximum age by `created_at`, in seconds; 0 for no limit.
    pub max_age_s: u64,
    /// Maximum number of events; 0 for no limit.
    pub max_events: u64,
    /// Maximum size in bytes of JSON; 0 for no limit.
    pub max_bytes: u64,
}

/// Profiles, follow lists, relay lists and inbox cards, because they are few and others depend on them; and
/// requests to delete and to vanish, because they must stay in effect. Only a rule that lists these kinds
/// covers them.
pub const EXEMPT: [u16; 6] = [0, 3, 5, 62, 10_002, nostr_gateway_protocol::inbox::CARD];

impl RetentionConfig {
    pub fn covers(&self, kind: u16) -> bool {
        if self.kinds.is_empty() { !EXEMPT.contains(&kind) } else { self.kinds.contains(&kind) }
    }

    /// Whether the rule applies to an event in these topics.
    pub fn concerns(&self, topics: &[TopicName]) -> bool {
        self.topic.is_empty() || topics.iter().any(|topic| topic.as_str() == self.topic)
    }
}
