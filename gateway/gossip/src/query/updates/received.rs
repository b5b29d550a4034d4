//! Keeps the updates that neighbors have sent, because an obsolete copy may arrive after its update.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::{
    Seq,
    updates::{Header, Rank, Update},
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
