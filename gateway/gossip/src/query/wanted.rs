//! The authors that peers are asked for. Each has a version, so one number tells what a peer has answered.
//!
//! For example, A and B are followed at version 1, and C at version 2. A peer that has answered version 1 is asked
//! only for C. When a refusal of A's events ends, A gets version 3, and all peers are asked for A again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::budget::Follows;
use nostr_gateway_protocol::PublicKey;
use tokio::time::sleep;

use super::{Requester, wire::MAX_AUTHORS};

/// Time between two checks for users who have published their first public event.
const USER_CHECK_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub struct Wanted {
    pub follows: Arc<Follows>,
    /// With the version at which each was followed, or a refusal of its events ended.
    pub authors: Arc<BTreeMap<PublicKey, u64>>,
    /// The last version that an author got.
    pub changed: u64,
    /// The version of the last `topic sync`.
    pub requested: u64,
}

impl Wanted {
    pub fn version(&self) -> u64 {
        self.changed.max(self.requested)
    }

    /// The authors that an answer to `version` does not cover.
    pub fn since(&self, version: u64) -> BTreeSet<PublicKey> {
        self.authors.iter().filter(|(_, at)| **at > version).map(|(key, _)| *key).collect()
    }

    /// Replaces the authors. Returns whether anything has changed.
    fn set(&mut self, keys: &[PublicKey], is_released: impl Fn(&PublicKey) -> bool) -> bool {
        let next = self.version() + 1;
        let mut authors = BTreeMap::new();
        for key in keys {
            let version = match self.authors.get(key) {
                Some(version) if !is_released(key) => *version,
                _ => next,
            };
            authors.insert(*key, version);
            self.changed = self.changed.max(version);
        }
        let has_changed = *self.authors != authors;
        self.authors = Arc::new(authors);
        has_changed
    }
}

/// Keeps [`Requester::wanted`] up to date.
pub(super) async fn run(requester: &Requester) {
    let mut changes = requester.ingest.budgets().authors().follows();
    let mut releases = requester.ingest.retries().released();
    loop {
        let follows = changes.borrow_and_update().clone();
        let keys = authors(requester, &follows).await;
        requester.wanted.send_if_modified(|wanted| {
            let previous = std::mem::replace(&mut wanted.follows, follows);
            let is_released = |_: &PublicKey| false;
            let has_other_authors = wanted.set(&keys, is_released);
            has_other_authors || previous != wanted.follows
        });
        let release = tokio::select! {
            Ok(()) = changes.changed() => continue,
            () = sleep(USER_CHECK_INTERVAL) => continue,
            release = releases.recv() => release.ok(),
        };
        // `None` means that this receiver has lagged, so any author may have been released. The channel cannot be
        // closed, because its sender lives as long as the pipeline.
        let is_released = |key: &PublicKey| release.as_ref().is_none_or(|r| r.has_author(key));
        requester.wanted.send_if_modified(|wanted| wanted.set(&keys, is_released));
    }
}

/// The authors that peers may learn of. A user that is no owner counts only with a public event, because the key
/// may be known only in private topics.
async fn authors(requester: &Requester, follows: &Follows) -> Vec<PublicKey> {
    let owners = requester.ingest.owners();
    let (mut roots, users): (Vec<PublicKey>, Vec<PublicKey>) =
        follows.roots.iter().copied().partition(|key| owners.contains(key));
    if !users.is_empty() {
        match requester.store.public_authors(users).await {
            Ok(public) => roots.extend(public),
            Err(error) => tracing::warn!(%error, "cannot check which users have public events"),
        }
    }
    roots.iter().chain(&follows.direct).take(MAX_AUTHORS).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_and_released_authors_are_asked_for_again() {
        let [a, b, c] = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        let mut wanted = Wanted::default();
        assert!(wanted.set(&[a, b], |_| false));
        assert!(!wanted.set(&[a, b], |key| *key == c));
        assert!(wanted.set(&[a, b, c], |key| *key == a));
        assert_eq!(wanted.since(1), BTreeSet::from([a, c]));
        assert!(wanted.set(&[b], |_| false));
        assert_eq!((wanted.version(), wanted.since(1).len()), (2, 0));
    }
}
