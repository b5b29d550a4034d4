//! Keeps the updates that neighbors have sent, because an obsolete copy may arrive after its update.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::{
    Seq,
    traits::store::updates::{Header, Rank, Update},
};
use parking_lot::Mutex;

use super::MAX_PEERS;

/// The limit on the kept updates of all neighbors. Beyond it they are forgotten, and the next pass brings them again.
const MAX_REMEMBERED: usize = 100_000;

/// What neighbors have sent. It outlives their connections.
#[derive(Default)]
pub struct Received {
    passes: HashMap<EndpointId, Arc<Mutex<Pass>>>,
    /// The highest rank for each subject. The key is the subject's hash, to save memory.
    ranks: HashMap<u64, Rank>,
    hasher: RandomState,
}

/// One day with a neighbor, in which it sends each of its updates once.
#[derive(Default)]
pub(super) struct Pass {
    /// Unix seconds, because monotonic time stops during sleep.
    pub started_at: u64,
    /// What the neighbor has sent so far.
    pub bytes: usize,
    /// Our own event log is checked up to here.
    pub cursor: Seq,
    /// Updates that concern a stored copy, but whose events were not stored.
    pub unresolved: BTreeSet<Update>,
}

impl Received {
    pub(super) fn pass(&mut self, peer: EndpointId) -> Arc<Mutex<Pass>> {
        if self.passes.len() >= MAX_PEERS {
            // Only the task of a present neighbor has a second reference.
            self.passes.retain(|_, pass| Arc::strong_count(pass) > 1);
        }
        self.passes.entry(peer).or_default().clone()
    }

    pub(super) fn remember(&mut self, updates: &[Update]) {
        if self.ranks.len() + updates.len() > MAX_REMEMBERED {
            self.ranks.clear();
        }
        for Update { subject, rank } in updates {
            let highest = self.ranks.entry(self.hasher.hash_one(subject)).or_default();
            *highest = *rank.max(highest);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }

    /// The kept updates that make one of these copies obsolete.
    pub(super) fn matching(&self, copies: &[Header]) -> Vec<Update> {
        let mut updates = Vec::new();
        for copy in copies {
            for subject in copy.subjects() {
                if let Some(&rank) = self.ranks.get(&self.hasher.hash_one(&subject))
                    && copy.rank() < rank
                {
                    updates.push(Update { subject, rank });
                }
            }
        }
        updates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(author: u64, created_at: u64) -> Header {
        Header { id: 1, author, kind: 0, created_at, identifier: Some(String::new()) }
    }

    fn update(author: u64, created_at: u64) -> Update {
        profile(author, created_at).as_version().unwrap()
    }

    #[test]
    fn an_older_copy_matches_the_highest_update_of_its_subject() {
        let mut received = Received::default();
        received.remember(&[update(1, 20), update(1, 30), update(1, 25)]);
        assert_eq!(received.matching(&[profile(1, 10)]), [update(1, 30)]);
        assert_eq!(received.matching(&[profile(1, 30), profile(1, 31), profile(2, 10)]), []);
    }

    #[test]
    fn earlier_updates_are_dropped_beyond_100_000() {
        let mut received = Received::default();
        let copies = [profile(0, 10), profile(100_000, 10)];
        for author in 0..100_000 {
            received.remember(&[update(author, 20)]);
        }
        assert_eq!(received.matching(&copies), [update(0, 20)]);
        received.remember(&[update(100_000, 20)]);
        assert_eq!(received.matching(&copies), [update(100_000, 20)]);
    }
}
