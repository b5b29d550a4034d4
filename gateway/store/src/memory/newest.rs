//! For each author and kind, the time of the newest stored event and the approximate number of events, in
//! memory. Queries for many authors use it to skip those without recent events.

use std::collections::{BTreeMap, HashMap};

use nostr_gateway_protocol::PublicKey;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Limit on pairs of author and kind, which take about 100 MB. Beyond it, only totals per kind are kept.
const MAX_PAIRS: usize = 2_000_000;
/// Limit on cached author ids.
const MAX_AUTHORS: usize = 200_000;

/// An upper bound for `created_at` of the stored events of each author and kind, and of each kind.
///
/// Removals do not lower it, and it is raised *before* a commit becomes visible, so it is valid for every
/// reader's snapshot. The numbers of events are estimates: removed events are counted until the next rebuild
/// from the database.
#[derive(Debug, Default)]
pub(crate) struct Newest(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    pairs: Pairs,
    /// `pairs` covers everything that is stored.
    complete: bool,
    /// Replaces `pairs` at the end of a rebuild. New events are added to both.
    rebuilt: Option<Pairs>,
}

#[derive(Debug, Default)]
struct Pairs {
    /// Sorted by kind. Most authors have few kinds, and a list takes a quarter of a map's memory.
    authors: HashMap<u32, Vec<PairStats>>,
    kinds: BTreeMap<u16, PairStats>,
    /// Number of pairs in `authors`.
    count: usize,
    /// There were too many pairs, so `authors` is empty.
    overflowed: bool,
    events: u64,
}

impl Pairs {
    fn add(&mut self, author: u32, kind: u16, newest: i64, count: u32) {
        self.events += u64::from(count);
        self.kinds.entry(kind).or_insert(PairStats::nothing(kind)).add(newest, count);
        if self.overflowed {
            return;
        }
        let kinds = self.authors.entry(author).or_default();
        match kinds.binary_search_by_key(&kind, |stats| stats.kind) {
            Ok(at) => {
                if let Some(stats) = kinds.get_mut(at) {
                    stats.add(newest, count);
                }
            }
            Err(at) => {
                if kinds.is_empty() {
                    kinds.reserve_exact(1);
                }
                kinds.insert(at, PairStats { newest, count, kind });
                self.count += 1;
            }
        }
        if self.count > MAX_PAIRS {
            self.overflowed = true;
            self.authors = HashMap::new();
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct PairStats {
    newest: i64,
    count: u32,
    kind: u16,
}

impl PairStats {
    const fn nothing(kind: u16) -> Self {
        Self { newest: i64::MIN, count: 0, kind }
    }

    fn add(&mut self, newest: i64, count: u32) {
        self.newest = self.newest.max(newest);
        self.count = self.count.saturating_add(count);
    }
}

/// What is known of an author and kind, or of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bound {
    /// No event is stored.
    Nothing,
    /// No event newer than this is stored; `count` is approximate.
    Stored {
        newest: i64,
        count: u64,
    },
    Unknown,
}

impl Newest {
    /// Adds an event that is about to be stored.
    pub fn raise(&self, author: u32, kind: u16, created_at: i64) {
        let mut state = self.write();
        let state = &mut *state;
        state.pairs.add(author, kind, created_at, 1);
        if let Some(rebuilt) = &mut state.rebuilt {
            rebuilt.add(author, kind, created_at, 1);
        }
    }

    /// Starts a rebuild. The caller adds everything that is already stored with [`Self::load`] and then calls
    /// [`Self::finish_rebuild`].
    pub fn begin_rebuild(&self) {
        self.write().rebuilt = Some(Pairs::default());
    }

    /// Adds events that were stored before the rebuild started, with the time of the newest.
    pub fn load(&self, author: u32, kind: u16, newest: i64, count: u32) {
        if let Some(rebuilt) = &mut self.write().rebuilt {
            rebuilt.add(author, kind, newest, count);
        }
    }

    /// Drops the data from before the rebuild.
    pub fn finish_rebuild(&self) {
        let mut state = self.write();
        if let Some(mut rebuilt) = state.rebuilt.take() {
            rebuilt.authors.shrink_to_fit();
            state.complete = true;
            state.pairs = rebuilt;
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.write()
    }

    /// Locks the data for several reads.
    pub fn read(&self) -> Bounds<'_> {
        Bounds(self.0.read())
    }
}

/// See [`Newest::read`].
pub(crate) struct Bounds<'n>(RwLockReadGuard<'n, State>);

impl Bounds<'_> {
    /// The approximate number of all events; `None` until the data is complete.
    pub fn total(&self) -> Option<u64> {
        self.0.complete.then_some(self.0.pairs.events)
    }

    /// Whether data for single authors is available.
    pub fn knows_authors(&self) -> bool {
        self.0.complete && !self.0.pairs.overflowed
    }

    /// What is known of the author's events of each of these kinds.
    pub fn of_each(&self, author: u32, kinds: &[u16], mut take: impl FnMut(u16, Bound)) {
        let known = self.0.pairs.authors.get(&author).map_or(&[][..], Vec::as_slice);
        for kind in kinds {
            let at = known.binary_search_by_key(kind, |stats| stats.kind).ok();
            take(*kind, bound(self.knows_authors(), at.and_then(|at| known.get(at))));
        }
    }

    /// The same for every kind of which the author has events. Valid only if [`Self::knows_authors`] returns
    /// true.
    pub fn of_all(&self, author: u32, mut take: impl FnMut(u16, Bound)) {
        for stats in self.0.pairs.authors.get(&author).into_iter().flatten() {
            take(stats.kind, bound(self.knows_authors(), Some(stats)));
        }
    }

    pub fn of_kind(&self, kind: u16) -> Bound {
        bound(self.0.complete, self.0.pairs.kinds.get(&kind))
    }
}

fn bound(is_known: bool, stats: Option<&PairStats>) -> Bound {
    match stats {
        _ if !is_known => Bound::Unknown,
        Some(stats) => Bound::Stored { newest: stats.newest, count: u64::from(stats.count) },
        None => Bound::Nothing,
    }
}

/// Cached numeric ids of authors: committed ones, and new ones of the current transaction.
///
/// An id is never reused, but the id of an author without events is deleted. Readers look ids up in snapshots
/// that may be older than this, so a result is cached only if no id was deleted since the lookup started.
#[derive(Debug, Default)]
pub(crate) struct AuthorNumbers(RwLock<Numbers>);

#[derive(Debug, Default)]
struct Numbers {
    known: HashMap<PublicKey, u32>,
    generation: u64,
}

impl AuthorNumbers {
    pub fn get(&self, key: &PublicKey) -> Option<u32> {
        self.read().known.get(key).copied()
    }

    /// Splits the keys into the ids of cached authors and the other keys.
    pub fn get_all(&self, keys: &[PublicKey]) -> (Vec<u32>, Vec<PublicKey>) {
        let numbers = self.read();
        let (mut known, mut unknown) = (Vec::with_capacity(keys.len()), Vec::new());
        for key in keys {
            match numbers.known.get(key) {
                Some(number) => known.push(*number),
                None => unknown.push(*key),
            }
        }
        (known, unknown)
    }

    /// Must be read before an id is looked up for [`Self::insert`].
    pub fn generation(&self) -> u64 {
        self.read().generation
    }

    pub fn insert(&self, key: PublicKey, number: u32, generation: u64) {
        let mut numbers = self.0.write();
        if numbers.generation == generation && numbers.known.len() < MAX_AUTHORS {
            numbers.known.insert(key, number);
        }
    }

    /// Drops all ids, because some were deleted or rolled back.
    pub fn clear(&self) {
        let mut numbers = self.0.write();
        numbers.known = HashMap::new();
        numbers.generation += 1;
    }

    fn read(&self) -> RwLockReadGuard<'_, Numbers> {
        self.0.read()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(newest: &Newest, author: u32) -> Vec<(u16, Bound)> {
        let mut found = Vec::new();
        newest.read().of_each(author, &[1, 7], |kind, bound| found.push((kind, bound)));
        found
    }

    #[test]
    fn a_rebuild_drops_authors_without_events() {
        let newest = Newest::default();
        newest.raise(1, 7, 10);
        assert_eq!(bounds(&newest, 1), [(1, Bound::Unknown), (7, Bound::Unknown)]);
        newest.begin_rebuild();
        newest.load(2, 1, 20, 3);
        newest.raise(2, 1, 15);
        assert_eq!(newest.read().total(), None);
        newest.finish_rebuild();
        assert_eq!(bounds(&newest, 1), [(1, Bound::Nothing), (7, Bound::Nothing)]);
        let expected = Bound::Stored { newest: 20, count: 4 };
        assert_eq!(bounds(&newest, 2), [(1, expected), (7, Bound::Nothing)]);
        assert_eq!((newest.read().total(), newest.read().of_kind(1)), (Some(4), expected));
    }

    #[test]
    fn an_id_that_was_read_before_a_deletion_is_not_cached() {
        let numbers = AuthorNumbers::default();
        let key = PublicKey([1; 32]);
        let before = numbers.generation();
        numbers.insert(key, 1, before);
        assert_eq!(numbers.get(&key), Some(1));
        numbers.clear();
        numbers.insert(key, 1, before);
        assert_eq!(numbers.get(&key), None);
    }
}
