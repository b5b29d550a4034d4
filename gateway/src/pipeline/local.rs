//! Local events: stored and served to clients, but not sent to public topics or to relays.
//!
//! In the event log, the reason takes the place of their origin. If such an event is shared later, it gets its
//! real origin, and a further log entry that tells the streams.

use crate::protocol::TopicName;

const LOCAL: &str = "local/";
/// Prefix of the origin in the log entry with which an event stops being local.
pub const RELEASED: &str = "released/";

/// Why an event stays local.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalReason {
    Personal,
    Localhost,
    Old,
    CachingClient,
    NotOwner,
    /// Until it is known whether this client is a cache.
    Held {
        client: i64,
    },
    /// Read from a relay for an owner, or exported as local.
    Fetched,
}

impl LocalReason {
    /// The name in the database and in `--json`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Personal => "personal",
            Self::Localhost => "localhost",
            Self::Old => "old",
            Self::CachingClient => "caching_client",
            Self::NotOwner => "not_owner",
            Self::Held { .. } => "held",
            Self::Fetched => "fetched",
        }
    }

    /// The explanation for users.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Personal => "drafts, wallet messages and app data are not shared",
            Self::Localhost => "clients use localhost as a cache; use 127.0.0.1 to publish",
            Self::Old => "not created within ten minutes, and the author is not an owner",
            Self::CachingClient => {
                "this client copies other people's events; if this one is yours, run \
                 `nostr-gateway owner add` with your npub"
            }
            Self::NotOwner => "only events of owners are shared (topics.from)",
            Self::Held { .. } => "an author's first events are shared after five seconds",
            Self::Fetched => "it was read from a relay for an owner, or imported as local",
        }
    }

    pub fn log_name(self) -> String {
        format!("{LOCAL}{}", self.name())
    }

    /// The reason in the origin of a log entry; `None` if the event is not local. The log has no client ids.
    pub fn of_log_name(origin: &str) -> Option<Self> {
        use LocalReason::{CachingClient, Fetched, Held, Localhost, NotOwner, Old, Personal};
        let name = origin.strip_prefix(LOCAL)?;
        let all = [Personal, Localhost, Old, CachingClient, NotOwner, Held { client: 0 }, Fetched];
        all.into_iter().find(|reason| reason.name() == name)
    }
}

/// Marks an event that is being stored as local.
#[derive(Debug, Clone)]
pub struct LocalWrite {
    pub reason: LocalReason,
    /// The topics that routing and plugins chose. A held event enters them later.
    pub topics: Vec<TopicName>,
}

/// The origin in a log entry, without [`RELEASED`].
pub fn real_origin(origin: &str) -> &str {
    origin.strip_prefix(RELEASED).unwrap_or(origin)
}
