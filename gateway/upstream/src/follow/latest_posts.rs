//! Remembers for each author which relays had their posts, and so which of their relays are worth a connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::traits::store::follows::{PostTimes, RelayPostTimes};
use nostr_gateway_protocol::PublicKey;
use parking_lot::Mutex;

use super::relay_address::RelayAddress;

/// A relay lags if another has a post that is this much newer. It is more than the time between two visits.
const MAX_LAG_S: u64 = 2 * 86_400;
/// A smaller change is not worth a write.
const SAVE_STEP_S: u64 = 3_600;

/// Shared by the relays of a stream, which record, and its actor.
#[derive(Default)]
pub struct LatestPosts(Mutex<State>);

#[derive(Default)]
struct State {
    by_relay: BTreeMap<Arc<str>, PostTimes>,
    unsaved: BTreeSet<Arc<str>>,
}

impl LatestPosts {
    /// Records that a relay has sent a post, whether or not it was new.
    pub fn record(&self, url: &Arc<str>, author: PublicKey, created_at: u64) {
        let mut state = self.0.lock();
        let latest = state.by_relay.entry(url.clone()).or_default().entry(author).or_default();
        if *latest == 0 || created_at >= *latest + SAVE_STEP_S {
            *latest = created_at.max(1);
            state.unsaved.insert(url.clone());
        }
    }

    /// Adds what was saved. Must be called before any relay is asked.
    pub(super) fn restore(&self, saved: RelayPostTimes) {
        self.0.lock().by_relay.extend(saved);
    }

    /// The relays that have changed since the last call.
    pub(super) fn take_unsaved(&self) -> RelayPostTimes {
        let mut state = self.0.lock();
        let urls = std::mem::take(&mut state.unsaved);
        let times = |url: &Arc<str>| state.by_relay.get(url).cloned().unwrap_or_default();
        urls.into_iter().map(|url| (url.clone(), times(&url))).collect()
    }

    pub(super) fn mark_unsaved(&self, urls: impl IntoIterator<Item = Arc<str>>) {
        self.0.lock().unsaved.extend(urls);
    }

    /// Forgets the relays and authors that are no longer asked for.
    pub(super) fn retain(&self, is_asked: impl Fn(&str) -> bool, authors: &BTreeSet<PublicKey>) {
        let State { by_relay, unsaved } = &mut *self.0.lock();
        by_relay.retain(|url, times| {
            let before = times.len();
            let is_asked = is_asked(url);
            times.retain(|author, _| is_asked && authors.contains(author));
            if times.len() != before {
                unsaved.insert(url.clone());
            }
            !times.is_empty()
        });
    }

    /// The `created_at` of an author's latest post at a relay, to the hour.
    pub(super) fn at(&self, relay: &RelayAddress, author: &PublicKey) -> Option<u64> {
        self.0.lock().by_relay.get(relay.as_str())?.get(author).copied()
    }

    /// Of how many authors a relay has had posts.
    pub(super) fn count_at(&self, relay: &RelayAddress) -> usize {
        self.0.lock().by_relay.get(relay.as_str()).map_or(0, PostTimes::len)
    }

    /// The authors with a post at any relay.
    pub(super) fn authors(&self) -> BTreeSet<PublicKey> {
        self.0.lock().by_relay.values().flat_map(PostTimes::keys).copied().collect()
    }

    /// Those of an author's relays that lack their latest posts, while another of them has these.
    pub(super) fn lagging(&self, author: &PublicKey, relays: &[RelayAddress]) -> Vec<RelayAddress> {
        let Some(latest) = relays.iter().filter_map(|relay| self.at(relay, author)).max() else {
            return Vec::new();
        };
        let lags = |relay: &&RelayAddress| {
            self.at(relay, author).is_none_or(|at| at.saturating_add(MAX_LAG_S) < latest)
        };
        relays.iter().filter(lags).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::follow::AddressRules;

    #[test]
    fn a_relay_lags_only_if_another_has_much_newer_posts() {
        let relays = ["fresh", "visited", "lapsed", "empty"].map(|name| {
            AddressRules::default().read(&format!("wss://{name}.example.org")).unwrap()
        });
        let author = PublicKey([1; 32]);
        let posts = LatestPosts::default();
        assert_eq!(posts.lagging(&author, &relays), []);
        for (relay, day) in relays.iter().zip([30, 29, 10]) {
            posts.record(&relay.shared(), author, day * 86_400);
            posts.record(&relay.shared(), author, 86_400);
        }
        let restarted = LatestPosts::default();
        restarted.restore(posts.take_unsaved());
        assert_eq!(restarted.lagging(&author, &relays), relays[2..]);
        assert_eq!(posts.take_unsaved(), []);
    }
}
