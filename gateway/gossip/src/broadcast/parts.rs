//! Assembles an ephemeral event that came in parts. The parts are forwarded only if the whole is accepted.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use nostr_gateway_protocol::frame::{self, Hash, Part};
use tokio::time::Instant;

/// The parts of one event are sent one after the other.
const PART_TIMEOUT: Duration = Duration::from_secs(5);
/// First parts that are tried for one event. All but one are forged.
const MAX_FIRST_PARTS: usize = 8;

pub struct Assembly<V> {
    /// Each part names the hash of the next, so a forged part cannot take the place of a real one.
    parts: HashMap<Hash, PendingPart<V>>,
    /// By the hash of the whole.
    first_parts: HashMap<Hash, Vec<Hash>>,
    /// Oldest first, with the hashes of the part and of the whole.
    expiries: VecDeque<(Instant, Hash, Hash)>,
}

struct PendingPart<V> {
    next: Option<Hash>,
    text: Vec<u8>,
    validation: V,
}

impl<V> Default for Assembly<V> {
    fn default() -> Self {
        Self { parts: HashMap::new(), first_parts: HashMap::new(), expiries: VecDeque::new() }
    }
}

impl<V> Assembly<V> {
    /// Returns the JSON of the event that this part completes, and the validations of all its parts.
    pub fn add(
        &mut self,
        part: Part<'_>,
        validation: V,
        now: Instant,
    ) -> Option<(Vec<u8>, Vec<V>)> {
        self.parts.insert(
            part.hash,
            PendingPart { next: part.next, text: part.text.to_vec(), validation },
        );
        self.expiries.push_back((now + PART_TIMEOUT, part.hash, part.whole));
        let firsts = self.first_parts.entry(part.whole).or_default();
        firsts.extend((part.is_first && firsts.len() < MAX_FIRST_PARTS).then_some(part.hash));
        for first in firsts.clone() {
            let Some(chain) = self.chain(first) else { continue };
            let json =
                Vec::from_iter(chain.iter().flat_map(|hash| &self.parts[hash].text).copied());
            if frame::hash(&json) == part.whole {
                let parts = chain.iter().filter_map(|hash| self.parts.remove(hash));
                return Some((json, parts.map(|held| held.validation).collect()));
            }
            self.parts.remove(&first);
        }
        None
    }

    /// The parts from this one to the last, if all are here.
    fn chain(&self, first: Hash) -> Option<Vec<Hash>> {
        let mut chain = vec![first];
        while let Some(next) = self.parts.get(chain.last()?)?.next {
            if chain.len() >= frame::MAX_PARTS {
                return None;
            }
            chain.push(next);
        }
        Some(chain)
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        self.expiries.front().map(|(at, ..)| *at)
    }

    pub fn expire(&mut self, now: Instant) {
        while let Some((_, part, whole)) = self.expiries.pop_front_if(|(at, ..)| *at <= now) {
            self.parts.remove(&part);
            self.first_parts.remove(&whole);
        }
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::frame::MAX_EPHEMERAL_BYTES;
    use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};

    use super::*;

    #[test]
    fn parts_are_assembled_in_any_order_and_among_forged_ones() {
        let (json, now) = ("x".repeat(MAX_EPHEMERAL_BYTES), Instant::now());
        let real = frame::parts(&json);
        let forged = real.iter().map(|part| [&part[..part.len() - 1], b"y"].concat());
        let mut all = Vec::from_iter(real.iter().cloned().chain(forged).enumerate());
        for seed in 0..20 {
            all.shuffle(&mut StdRng::seed_from_u64(seed));
            let mut assembly = Assembly::default();
            let done = Vec::from_iter(all.iter().filter_map(|(number, bytes)| {
                assembly.add(Part::decode(bytes).unwrap(), *number, now)
            }));
            assert!(
                done == [(json.clone().into_bytes(), Vec::from_iter(0..real.len()))],
                "seed {seed}"
            );
            assembly.expire(now + PART_TIMEOUT);
            assert!(assembly.parts.is_empty() && assembly.first_parts.is_empty());
        }
    }
}
