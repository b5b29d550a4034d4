//! The newest public events that queries have read, by row. The feeds of different clients consist mostly of
//! the same recent events, and reading their rows is the largest cost of a query.
//!
//! Entries are never invalidated. A row number is not reused, and while the store is open, a public event
//! stays public and the cached columns do not change. The cache does not know whether an event is still
//! stored: ask it only for rows that an index in the query's snapshot has yielded.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use nostr_gateway_pipeline::Audience;
use nostr_gateway_protocol::EventId;
use parking_lot::RwLock;

/// Limit on memory, in bytes: about 4,000 notes.
const MAX_BYTES: usize = 3 << 20;
/// Limit on one entry, so that a few follow lists do not displace hundreds of notes.
const MAX_ENTRY_BYTES: usize = 16 << 10;
/// Approximate memory of an entry without its JSON.
const ENTRY_OVERHEAD: usize = 200;

/// The columns of `events` that queries need.
#[derive(Debug, Clone)]
pub(crate) struct EventRow {
    pub author: u32,
    pub kind: u16,
    pub created_at: i64,
    pub expires_at: Option<i64>,
    pub audience: Audience,
    pub id: EventId,
    /// `None` if the query does not need it.
    pub json: Option<Arc<str>>,
}

impl EventRow {
    fn bytes(&self) -> usize {
        ENTRY_OVERHEAD + self.json.as_ref().map_or(0, |json| json.len())
    }
}

/// Evicts the event with the oldest `created_at`, so that reading old events displaces nothing.
#[derive(Debug, Default)]
pub(crate) struct EventCache {
    entries: RwLock<Entries>,
    /// `created_at` of the last evicted event. Older events are refused without the lock.
    evicted_until: AtomicI64,
}

#[derive(Debug, Default)]
struct Entries {
    by_row: HashMap<i64, EventRow>,
    /// `created_at` and row of each entry.
    by_age: BinaryHeap<Reverse<(i64, i64)>>,
    bytes: usize,
}

impl EventCache {
    pub fn get(&self, row: i64) -> Option<EventRow> {
        self.entries.read().by_row.get(&row).cloned()
    }

    /// Caches an event that was read with its JSON, if it is public and among the newest. Events dated after
    /// `now` are refused, because they would displace all others.
    pub fn offer(&self, row: i64, event: &EventRow, now: i64) {
        if event.created_at <= self.evicted_until.load(Ordering::Relaxed)
            || event.created_at > now
            || event.audience != Audience::Public
            || event.bytes() > MAX_ENTRY_BYTES
        {
            return;
        }
        let mut entries = self.entries.write();
        // Another reader may have been faster.
        if entries.by_row.insert(row, event.clone()).is_some() {
            return;
        }
        entries.by_age.push(Reverse((event.created_at, row)));
        entries.bytes += event.bytes();
        while entries.bytes > MAX_BYTES {
            let Some(Reverse((created_at, oldest))) = entries.by_age.pop() else { break };
            let freed = entries.by_row.remove(&oldest).map_or(0, |evicted| evicted.bytes());
            entries.bytes -= freed;
            self.evicted_until.store(created_at, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000;

    fn event(created_at: i64, bytes: usize) -> EventRow {
        EventRow {
            author: 1,
            kind: 1,
            created_at,
            expires_at: None,
            audience: Audience::Public,
            id: EventId([0; 32]),
            json: Some("x".repeat(bytes - ENTRY_OVERHEAD).into()),
        }
    }

    #[test]
    fn a_full_cache_keeps_the_newest_events() {
        let cache = EventCache::default();
        let capacity = i64::try_from(MAX_BYTES / MAX_ENTRY_BYTES).unwrap();
        for row in (1..=capacity + 10).chain(1..=capacity) {
            cache.offer(row, &event(row, MAX_ENTRY_BYTES), NOW);
        }
        let cached = (1..=capacity + 10).filter(|row| cache.get(*row).is_some());
        assert_eq!(Vec::from_iter(cached), Vec::from_iter(11..=capacity + 10));
        assert_eq!(cache.entries.read().bytes, MAX_BYTES);
    }

    #[test]
    fn private_large_and_future_events_are_not_cached() {
        let cache = EventCache::default();
        let private = EventRow { audience: Audience::Private, ..event(NOW, 500) };
        for refused in [private, event(NOW, MAX_ENTRY_BYTES + 1), event(NOW + 1, 500)] {
            cache.offer(1, &refused, NOW);
            assert!(cache.get(1).is_none(), "{refused:?}");
        }
    }
}
