//! The entries of a run of consecutive events, in memory.

use std::collections::{BTreeSet, HashSet};

use parking_lot::RwLock;
use rusqlite::Connection;

use super::Entry;
use crate::events::event_rows::RowPosition;

/// Entries stay when they are written to the table, and when their event is removed, because a reader's snapshot may
/// be older than that.
#[derive(Debug, Default)]
pub(super) struct Segment(RwLock<Content>);

#[derive(Debug, Default)]
struct Content {
    entries: BTreeSet<Entry>,
    /// Includes the keys of all entries. Most lookups find nothing, and this tells it with fewer cache misses.
    keys: HashSet<i64>,
    /// The rows of events whose removal has begun. It may not be committed yet, or was rolled back.
    removed: HashSet<i64>,
}

impl Segment {
    pub fn of(entries: Vec<Entry>) -> Self {
        let keys = entries.iter().map(|entry| entry.key).collect();
        let entries = entries.into_iter().collect();
        Self(RwLock::new(Content { entries, keys, removed: HashSet::new() }))
    }

    pub fn len(&self) -> usize {
        self.0.read().entries.len()
    }

    /// The number of events that are marked as removed.
    pub fn removals(&self) -> usize {
        self.0.read().removed.len()
    }

    pub fn add(&self, entries: Vec<Entry>) {
        let mut content = self.0.write();
        content.keys.extend(entries.iter().map(|entry| entry.key));
        content.entries.extend(entries);
    }

    /// Must be called before the removal is committed.
    pub fn mark_removed(&self, row: i64) {
        self.0.write().removed.insert(row);
    }

    /// Drops the entries of a failed commit, because other events will get its sequence numbers.
    pub fn truncate(&self, head: i64) {
        self.0.write().entries.retain(|entry| entry.place.row <= head);
    }

    /// The first `count` entries from a key on, and any further ones with the key of the last.
    pub fn whole_keys(&self, from: i64, count: usize) -> Vec<Entry> {
        let content = self.0.read();
        let mut taken: Vec<Entry> = Vec::new();
        for entry in content.entries.range(Entry::first_of(from)..) {
            if taken.len() >= count && taken.last().is_none_or(|last| last.key != entry.key) {
                break;
            }
            taken.push(*entry);
        }
        taken
    }

    /// The newest position before this one that has the key, whatever has happened to its event.
    pub fn newest_before(&self, key: i64, before: RowPosition) -> Option<RowPosition> {
        let content = self.0.read();
        if !content.keys.contains(&key) {
            return None;
        }
        let found = content.entries.range(..Entry { key, place: before }).next_back();
        found.filter(|entry| entry.key == key).map(|entry| entry.place)
    }

    /// Whether it has an entry, whatever has happened to the event.
    pub fn contains(&self, entry: &Entry) -> bool {
        let content = self.0.read();
        content.keys.contains(&entry.key) && content.entries.contains(entry)
    }

    /// Leaves out the entries whose events a snapshot does not have.
    pub fn only_stored(
        &self,
        snapshot: Snapshot<'_>,
        entries: Vec<Entry>,
    ) -> rusqlite::Result<Vec<Entry>> {
        let mut stored = Vec::with_capacity(entries.len());
        for entry in entries {
            if self.is_stored(snapshot, entry.place.row)? {
                stored.push(entry);
            }
        }
        Ok(stored)
    }

    /// Whether a snapshot has the event of an entry. For most, that is known without a query.
    pub fn is_stored(&self, snapshot: Snapshot<'_>, row: i64) -> rusqlite::Result<bool> {
        if row <= snapshot.head && !self.0.read().removed.contains(&row) {
            return Ok(true);
        }
        snapshot.connection.prepare_cached("SELECT 1 FROM events WHERE row = ?1")?.exists([row])
    }
}

/// A connection within a transaction, and the sequence number up to which it has seen all commits.
#[derive(Clone, Copy)]
pub(super) struct Snapshot<'c> {
    pub connection: &'c Connection,
    pub head: i64,
}
