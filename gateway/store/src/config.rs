//! `[storage]`: the database, and `[[retention]]`: how long events are kept.

use nostr_gateway_pipeline::{
    section,
    settings::{CENTURY_S, MAX_BYTES, Unit, checks},
};
use nostr_gateway_protocol::TopicName;
use serde::{Deserialize, Serialize};

section! {
    /// The database. It reuses free space. If a third of the file and at least 64 MB are free, it returns
    /// most of that to the file system while it runs.
    StorageConfig ["storage"] {
        /// `"full"`: acknowledged events survive a power failure. `"normal"`: they survive a crash of the
        /// gateway; writes are faster.
        durability: Durability = Durability::default(), Text(checks::word::<Durability>);
        /// Full-text search for clients (NIP-50), with phrases in quotation marks, `-word` and `prefix*`. It
        /// never covers private messages. The index is a separate file, `search.db`, and is rebuilt if
        /// missing. `false` deletes it.
        search: bool = true, Switch;
        /// Maximum size of the database with the search index, in bytes; 0 is unlimited. Strangers' events
        /// are removed first, then those of known authors, then those of streams, then the others; events of owners
        /// never. Within each class, hidden events go first, and then the oldest.
        /// The kinds that `[[retention]]` spares by default are removed last. A limit below 300 kB has no effect.
        max_bytes: u64 = 0, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Write all pages of a commit to SQLite's write-ahead log at once, which is faster. With `false`,
        /// SQLite writes each page separately.
        batch_log_writes: bool = true, Switch;
        /// Recent refusals that are kept for `nostr-gateway refused`. The same number of sporadic refusals is kept
        /// apart, so that a flood cannot displace them. 0 records none and deletes `refusals.db`.
        max_refusals: u64 = 100_000, Number(0, 10_000_000);
        /// Write a backup each day into `backups/` in the data directory, and keep this many; 0 writes none. They
        /// lack the key of the secrets and the configuration. It needs no restart.
        daily_backups: u64 = 0, Number(0, 365);
    }
}

/// The size of an empty database with its search index, rounded up.
pub const EMPTY_DATABASE_BYTES: u64 = 300_000;

impl StorageConfig {
    /// The limit in effect. One that no database can meet has probably lost its unit, and would remove everything.
    pub fn size_limit(&self) -> Option<u64> {
        (self.max_bytes >= EMPTY_DATABASE_BYTES).then_some(self.max_bytes)
    }

    /// Why `max_bytes` is set, but has no effect.
    pub fn size_limit_fault(&self) -> Option<String> {
        (self.max_bytes > 0 && self.size_limit().is_none()).then(|| {
            format!(
                "storage.max_bytes is {} bytes, less than an empty database needs, so it removes nothing",
                self.max_bytes
            )
        })
    }
}

/// What an acknowledged event survives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// A power failure: commits are synced to disk before they are acknowledged.
    #[default]
    Full,
    /// A crash of the gateway; a power failure may lose the last commits.
    Normal,
}

section! {
    /// Rules that limit the age, number or size of stored events. Each needs `max_age_s`, `max_events` or
    /// `max_bytes`. Events of strangers are removed first, then those of known authors, then those of streams,
    /// then the rest. Within each class, hidden events go first, and then the oldest. Events of owners are never removed. A removed event leaves all its topics, and deletions
    /// stay in effect. A new event that a rule would remove at once is refused, from any source. Removal runs
    /// in the background: a limit can be exceeded by about 20,000 events, and then new events wait.
    /// `nostr-gateway retention --dry-run` shows what would be removed.
    #[derive(Default)]
    RetentionConfig [["retention"]] {
        /// The kinds that the rule covers. If empty, all but profiles, follow lists, deletions, requests to
        /// vanish, relay lists and inbox cards (0, 3, 5, 62, 10002 and 30050), and the reports, wallets and lists (kinds
        /// 10000 to 19999) of moderators and listed keys.
        #[serde(default)]
        kinds: Vec<u16>, Numbers(0, 65_535);
        /// The topic that the rule covers; empty for all events.
        #[serde(default)]
        topic: String, Text(checks::topic_or_empty);
        /// Maximum age by `created_at`, in seconds; 0 is unlimited.
        #[serde(default)]
        max_age_s: u64, Amount(Unit::Seconds, 0, CENTURY_S);
        /// Maximum number of events; 0 is unlimited.
        #[serde(default)]
        max_events: u64, Number(0, MAX_BYTES);
        /// Maximum size in bytes of JSON; 0 is unlimited.
        #[serde(default)]
        max_bytes: u64, Amount(Unit::Bytes, 0, MAX_BYTES);
    }
    example = r#"
[[retention]]
kinds = [1, 6, 7]
max_age_s = "90d"

[[retention]]
topic = "global"
max_events = 1000000
max_bytes = "2GB"
"#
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
