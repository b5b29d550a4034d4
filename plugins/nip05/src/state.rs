//! The entries of `kv`. Only a verified author gets a key; all others share a fixed number of slots. A
//! write that fails costs another check, and refuses no event.

use nostr_gateway_plugin::{kv, log, now};
use serde::{Deserialize, Serialize};

/// Seconds after a failed check until the next one.
pub const RETRY_INTERVAL_S: u64 = 300;
/// How long events wait for a profile or a server. Their jobs take up the gateway's queue that long.
pub const WAIT_TIMEOUT_S: u64 = 900;
/// Frees the keys of authors who have stopped publishing.
const VERIFIED_TTL_S: u64 = 90 * 86_400;

#[derive(Deserialize, Serialize)]
pub struct Verified {
    pub name: String,
    /// The time of the next check.
    pub due: u64,
    pub failing_since: Option<u64>,
}

impl Verified {
    pub fn save(&self, pubkey: &str) {
        if kv::set_json(pubkey, self, Some(VERIFIED_TTL_S)).is_err() {
            log::warn(
                "kv is full, so each event of a new author waits; raise limits.kv_keys and limits.kv_bytes",
            );
        }
    }
}

/// The name that an author has claimed last. Unless it has failed, its profile is waiting.
#[derive(Deserialize, Serialize)]
pub struct Claim {
    pubkey: String,
    pub name: String,
    pub has_failed: bool,
}

impl Claim {
    pub fn load(pubkey: &str) -> Option<Self> {
        kv::get_json::<Self>(&slot("claim", pubkey)).filter(|claim| claim.pubkey == pubkey)
    }

    pub fn save(pubkey: &str, name: &str, has_failed: bool) {
        let claim = Self { pubkey: pubkey.to_owned(), name: name.to_owned(), has_failed };
        let ttl = if has_failed { RETRY_INTERVAL_S } else { WAIT_TIMEOUT_S };
        let _ = kv::set_json(&slot("claim", pubkey), &claim, Some(ttl));
    }
}

/// The time since which an author's events are undecided.
pub struct Wait(String);

impl Wait {
    pub fn of(pubkey: &str, is_profile: bool) -> Self {
        Self(slot(if is_profile { "profile" } else { "events" }, pubkey))
    }

    pub fn since(&self) -> Option<u64> {
        kv::get_json(&self.0)
    }

    /// Returns whether the wait has timed out. The first call starts it.
    pub fn is_over(&self) -> bool {
        let since = self.since().unwrap_or_else(now);
        let _ = kv::set_json(&self.0, &since, Some(2 * WAIT_TIMEOUT_S));
        now() >= since + WAIT_TIMEOUT_S
    }

    pub fn end(&self) {
        kv::delete(&self.0);
    }
}

/// Returns one of a table's 4096 keys.
fn slot(table: &str, pubkey: &str) -> String {
    format!("{table}/{pubkey:.3}")
}
