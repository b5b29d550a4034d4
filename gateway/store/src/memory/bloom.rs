//! Bloom filters of stored ids and authors, so that lookups of unknown ones need no query.
//!
//! The filters (Bloom 1970) use the first eight bytes of ids and public keys, which are uniformly
//! distributed. A false positive costs one query; there are no false negatives.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
pub(crate) use nostr_gateway_pipeline::traits::store::updates::prefix;
use parking_lot::Mutex;

/// Capacity of the first layer. Each further one has twice as much.
const FIRST_LAYER: u64 = 1 << 17;
/// Bits per entry, for one false positive in about 150 lookups.
const BITS: u64 = 12;
/// Bits set per entry.
const PROBES: u64 = 6;

/// A scalable Bloom filter. It cannot remove entries, so it is rebuilt from the database when many of them
/// are no longer stored.
#[derive(Debug, Default)]
pub(crate) struct BloomFilter {
    /// New entries go into the last layer. There is none before the first rebuild.
    layers: ArcSwap<Vec<Arc<Layer>>>,
    /// Held while layers are added or removed.
    changing: Mutex<()>,
    /// Everything stored before the start has been added.
    complete: AtomicBool,
}

#[derive(Debug)]
struct Layer {
    words: Box<[AtomicU64]>,
    left: AtomicU64,
    capacity: u64,
}

impl BloomFilter {
    pub fn insert(&self, prefix: u64) {
        let layers = self.layers.load();
        let Some(layer) = layers.last() else { return };
        layer.insert(prefix);
        if layer.left.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.push(Arc::new(Layer::new(layer.capacity * 2)));
        }
    }

    fn push(&self, layer: Arc<Layer>) {
        let _changing = self.changing.lock();
        let mut layers = Vec::clone(&self.layers.load());
        layers.push(layer);
        self.layers.store(Arc::new(layers));
    }

    /// Starts a rebuild: from now on entries go into a new layer, not into the old ones. The caller inserts
    /// everything that is already stored and then calls [`Self::finish_rebuild`].
    pub fn begin_rebuild(&self, expected: u64) -> Rebuild {
        let first = Layer::with_room(expected);
        self.push(first.clone());
        Rebuild(first)
    }

    /// Drops the layers from before the rebuild.
    pub fn finish_rebuild(&self, rebuild: &Rebuild) {
        {
            let _changing = self.changing.lock();
            let layers = self.layers.load();
            let new = layers.iter().skip_while(|layer| !Arc::ptr_eq(layer, &rebuild.0));
            self.layers.store(Arc::new(new.cloned().collect()));
        }
        self.complete.store(true, Ordering::Release);
    }

    /// Whether the entry may be in the set. Always true until the set is complete.
    pub fn may_contain(&self, prefix: u64) -> bool {
        !self.complete.load(Ordering::Acquire)
            || self.layers.load().iter().any(|layer| layer.may_contain(prefix))
    }
}

/// A rebuild in progress: its first layer.
#[derive(Debug)]
pub(crate) struct Rebuild(Arc<Layer>);

impl Layer {
    /// Creates a layer for twice as many entries as expected.
    fn with_room(expected: u64) -> Arc<Self> {
        Arc::new(Self::new(expected.saturating_mul(2).max(FIRST_LAYER)))
    }

    fn new(capacity: u64) -> Self {
        let words = (capacity * BITS).div_ceil(64);
        let words = (0..words).map(|_| AtomicU64::new(0)).collect();
        Self { words, left: AtomicU64::new(capacity), capacity }
    }

    /// Word and mask of each probe: double hashing (Kirsch and Mitzenmacher 2006).
    fn probes(&self, prefix: u64) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let step = prefix.rotate_left(32).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let bits = self.words.len() as u64 * 64;
        (0..PROBES).filter_map(move |n| {
            let bit = prefix.wrapping_add(n.wrapping_mul(step)) % bits;
            let word = self.words.get(usize::try_from(bit / 64).ok()?)?;
            Some((word, 1 << (bit % 64)))
        })
    }

    fn insert(&self, prefix: u64) {
        for (word, mask) in self.probes(prefix) {
            word.fetch_or(mask, Ordering::Relaxed);
        }
    }

    fn may_contain(&self, prefix: u64) -> bool {
        self.probes(prefix).all(|(word, mask)| word.load(Ordering::Relaxed) & mask != 0)
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    fn id(n: u64) -> u64 {
        prefix(&Sha256::digest(n.to_le_bytes()).into())
    }

    #[test]
    fn there_are_no_false_negatives_and_few_false_positives() {
        let known = BloomFilter::default();
        assert!(known.may_contain(id(7)), "true for every id until the set is complete");
        known.finish_rebuild(&known.begin_rebuild(0));
        assert!(!known.may_contain(id(7)));
        // Exceeds the first layer.
        let many = FIRST_LAYER + 100_000;
        (0..many).for_each(|n| known.insert(id(n)));
        assert!((0..many).all(|n| known.may_contain(id(n))));
        let invented = (many..many + 100_000).filter(|n| known.may_contain(id(*n))).count();
        assert!(invented < 2_000, "{invented} of 100,000");
    }

    #[test]
    fn a_rebuild_drops_removed_entries() {
        let known = BloomFilter::default();
        known.finish_rebuild(&known.begin_rebuild(0));
        let bits =
            |known: &BloomFilter| known.layers.load().iter().map(|l| l.words.len()).sum::<usize>();
        let small = bits(&known);
        (0..3 * FIRST_LAYER).for_each(|n| known.insert(id(n)));
        assert!(bits(&known) >= 3 * small);
        let rebuild = known.begin_rebuild(10);
        // An event stored during the rebuild, and those that are still in the database.
        known.insert(id(u64::MAX));
        assert!(known.may_contain(id(7)), "the old layers are used until the end");
        (0..10).for_each(|n| known.insert(id(n)));
        known.finish_rebuild(&rebuild);
        assert_eq!(bits(&known), small);
        assert!((0..10).chain([u64::MAX]).all(|n| known.may_contain(id(n))));
        assert!((1_000..2_000).filter(|n| known.may_contain(id(*n))).count() < 50);
    }
}
