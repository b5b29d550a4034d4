//! The domains that do not answer, and the authors that were refused during the outage.
//!
//! The timer asks each such domain again. When it answers, the events of those authors are fetched again.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_plugin::{jobs, kv, lookup::Filter, now};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::name::{self, Answer};

/// The key of all outages. `kv` cannot list its keys.
const ALL: &str = "outages";
/// So many fit into one value.
const MAX_DOMAINS: usize = 250;
const MAX_AUTHORS: usize = 900;
/// A shorter failure refuses no event.
const MIN_OUTAGE_S: u64 = 120;
/// After that, the domain counts as given up.
const MAX_OUTAGE_S: u64 = 30 * 86_400;
/// The time between two requests of the timer is this share of the outage so far, within the limits.
const PROBE_SHARE: u64 = 12;
const MIN_PROBE_INTERVAL_S: u64 = 50;
const MAX_PROBE_INTERVAL_S: u64 = 6 * 3_600;
/// The timer starts no request after this time, because a run has 30 seconds.
const MAX_TIMER_S: u64 = 3;
/// Each ended outage is a request to retry, of which a run may make 16.
const MAX_PROBES: usize = 16;
/// Attempts to change a value while other jobs do.
const MAX_ATTEMPTS: usize = 32;

type Outages = BTreeMap<String, Outage>;

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Outage {
    since: u64,
    /// The last failed request.
    failed_at: u64,
}

impl Outage {
    fn is_due(self) -> bool {
        let interval = now().saturating_sub(self.since) / PROBE_SHARE;
        now().abs_diff(self.failed_at) >= interval.clamp(MIN_PROBE_INTERVAL_S, MAX_PROBE_INTERVAL_S)
    }
}

/// Records a failed request.
pub fn record_failure(domain: &str) {
    update(ALL, |outages: &mut Outages| {
        let outage = Outage { since: now(), failed_at: now() };
        outages.entry(domain.to_owned()).or_insert(outage).failed_at = now();
        outages.retain(|_, outage| now() < outage.since + MAX_OUTAGE_S);
        if outages.len() > MAX_DOMAINS
            && let Some(oldest) = outages.values().map(|outage| outage.since).min()
        {
            outages.extract_if(.., |_, outage| outage.since == oldest).next();
        }
    });
}

/// Returns whether a domain has failed for more than a moment.
pub fn has_begun(domain: &str) -> bool {
    current(domain).is_some()
}

/// Returns whether a domain has failed for so long that events should not wait for it, and was asked lately.
pub fn is_lasting(domain: &str) -> bool {
    current(domain).is_some_and(|outage| !outage.is_due())
}

fn current(domain: &str) -> Option<Outage> {
    let outage = *kv::get_json::<Outages>(ALL)?.get(domain)?;
    (outage.failed_at >= outage.since + MIN_OUTAGE_S).then_some(outage)
}

/// Records an author whose events are to be fetched again when the domain answers.
pub fn add_author(domain: &str, pubkey: &str) {
    update(&authors_key(domain), |authors: &mut BTreeSet<String>| {
        if authors.len() < MAX_AUTHORS {
            authors.insert(pubkey.to_owned());
        }
    });
}

/// Records that a domain has answered.
pub fn end(domain: &str) {
    if !kv::get_json::<Outages>(ALL).is_some_and(|outages| outages.contains_key(domain)) {
        return;
    }
    update(ALL, |outages: &mut Outages| _ = outages.remove(domain));
    let authors: Vec<String> = kv::get_json(&authors_key(domain)).unwrap_or_default();
    kv::delete(&authors_key(domain));
    let authors = match authors.len() {
        0 => return,
        // Some were not recorded, so all count.
        MAX_AUTHORS => Vec::new(),
        _ => authors,
    };
    // If that fails, the gateway's own retries find them later.
    let _ = jobs::retry_refused(&Filter { authors, ..Filter::default() });
}

/// Asks the domains that are due, the latest outages first.
pub fn probe() {
    let started_at = now();
    let mut due = Vec::from_iter(kv::get_json::<Outages>(ALL).unwrap_or_default());
    due.retain(|(_, outage)| outage.is_due());
    due.sort_by_key(|(_, outage)| std::cmp::Reverse(outage.since));
    for (domain, _) in due.iter().take(MAX_PROBES).take_while(|_| now() < started_at + MAX_TIMER_S)
    {
        match name::verify(&format!("_@{domain}"), "") {
            Answer::NotAsked => {}
            Answer::Unreachable | Answer::Unusable(crate::Cause::Denied) => record_failure(domain),
            Answer::Confirmed | Answer::Refuted(_) | Answer::Unusable(_) => end(domain),
        }
    }
}

fn authors_key(domain: &str) -> String {
    format!("outage/{domain}")
}

fn update<T: Default + Serialize + DeserializeOwned>(key: &str, change: impl Fn(&mut T)) {
    for _ in 0..MAX_ATTEMPTS {
        let saved = kv::get(key);
        let parsed = saved.as_deref().and_then(|bytes| serde_json::from_slice(bytes).ok());
        let mut value = parsed.unwrap_or_default();
        change(&mut value);
        let bytes = serde_json::to_vec(&value).unwrap_or_default();
        if kv::compare_and_set(key, saved.as_deref(), &bytes, Some(MAX_OUTAGE_S)).unwrap_or(true) {
            return;
        }
    }
}
