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

/// Updates of all neighbors that are kept for copies that arrive later. Beyond that, the next pass finds those.
const MAX_REMEMBERED: usize = 100_000;

/// What neighbors have sent. It outlives their connections.
#[derive(Default)]
pub struct Received {
    passes: HashMap<EndpointId, Arc<Mutex<Pass>>>,
    /// By the hash of their subject, to save memory.
    pub(super) ranks: HashMap<u64, Rank>,
    hasher: RandomState,
}

#[derive(Default)]
pub(super) struct Pass {
    /// Unix seconds, because monotonic time stops during sleep.
    pub started_at: u64,
    pub bytes: usize,
    /// Our own event log is checked up to here.
    pub cursor: Seq,
    pub unresolved: BTreeSet<Update>,
}

impl Received {
    pub(super) fn pass(&mut self, peer: EndpointId) -> Arc<Mutex<Pass>> {
        if self.passes.len() >= MAX_PEERS {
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

    pub(super) fn matching(&self, copies: &[Header]) -> Vec<Update> {
        let all =
            copies.iter().flat_map(|copy| copy.subjects().map(move |subject| (copy, subject)));
        let find = |(copy, subject): (&Header, _)| {
            let rank = *self.ranks.get(&self.hasher.hash_one(&subject))?;
            (copy.rank() < rank).then_some(Update { subject, rank })
        };
        all.filter_map(find).collect()
    }
}
