//! The entries of `kv`. Only a verified author gets a lasting key; the others have one while their events wait.
//! A write that fails costs another check, and refuses no event.

use nostr_gateway_plugin::{kv, log, now};
use serde::{Deserialize, Serialize};

use crate::{cause::Cause, job::Source};

/// Seconds after a failed check until the next one.
pub const RETRY_INTERVAL_S: u64 = 300;
/// The gateway lets a profile wait for a day, but does not count the time in which it is off.
const CLAIM_TTL_S: u64 = 14 * 86_400;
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

/// The name in an author's last evaluated profile. Unless `failure` is set, that profile waits for the name's check.
#[derive(Deserialize, Serialize)]
pub struct Claim {
    pubkey: String,
    pub name: String,
    pub failure: Option<Cause>,
}

impl Claim {
    pub fn load(pubkey: &str) -> Option<Self> {
        kv::get_json::<Self>(&claim_key(pubkey)).filter(|claim| claim.pubkey == pubkey)
    }

    /// Frees the key of a claim that was confirmed.
    pub fn delete(pubkey: &str, name: &str) {
        if Self::load(pubkey).is_some_and(|claim| claim.name == name) {
            kv::delete(&claim_key(pubkey));
        }
    }

    pub fn save(pubkey: &str, name: &str, failure: Option<Cause>) {
        let claim = Self { pubkey: pubkey.to_owned(), name: name.to_owned(), failure };
        let ttl = if failure.is_some() { RETRY_INTERVAL_S } else { CLAIM_TTL_S };
        let _ = kv::set_json(&claim_key(pubkey), &claim, Some(ttl));
    }
}

/// The time since which an author's events wait for the profile. Its key exists only while they do.
pub struct ProfileWait {
    key: String,
    timeout_s: u64,
}

impl ProfileWait {
    pub fn of(pubkey: &str, source: Source) -> Self {
        let timeout_s = source.profile_timeout_s();
        Self { key: format!("wait/{timeout_s}/{pubkey}"), timeout_s }
    }

    pub fn has_begun(&self) -> bool {
        kv::get(&self.key).is_some()
    }

    /// Returns whether the wait has timed out. The first call starts it.
    pub fn is_over(&self) -> bool {
        let since = kv::get_json(&self.key).unwrap_or_else(now);
        // The entry's TTL is longer than the longest backoff between two runs of a job.
        let _ = kv::set_json(&self.key, &since, Some(self.timeout_s + 3 * RETRY_INTERVAL_S));
        now() >= since + self.timeout_s
    }

    pub fn end(&self) {
        kv::delete(&self.key);
    }
}

/// Returns one of 65,536 keys. Authors that share one displace each other, which costs another check.
fn claim_key(pubkey: &str) -> String {
    format!("claim/{pubkey:.4}")
}
