//! Adds the tags of new events to the tail, and moves older ones from there to the table.
//!
//! While the open segment fills, commits write the closed one in small steps, so that none stalls. When the open
//! segment is full, the closed one is in the table, and the open one takes its place.

use std::sync::Arc;

use nostr_gateway_pipeline::Seq;
use nostr_gateway_protocol::Event;
use rusqlite::Connection;

use super::{
    Entry, TagTail,
    progress::Progress,
    segment::{Segment, Snapshot},
    table,
    tail::Segments,
};
use crate::database::{
    damage::{self, Damage},
    open,
};

/// An event weighs 1 for each entry, which takes memory, and 1 for this many bytes, which the start must read.
const BYTES_PER_WEIGHT: usize = 256;
/// A segment grows with the store, so that about as many of its entries share a page of the table.
const EVENTS_PER_WEIGHT: u64 = 5;
/// About 40,000 ordinary events.
const MAX_WEIGHT: u64 = 200_000;
/// The closed segment is written in at most this many steps. Otherwise each lone event would change a page of it.
const MAX_STEPS: u64 = 1_024;
/// A query skips the entries of removed events one by one. So they are purged when there are this many such events.
const MAX_REMOVALS: usize = if cfg!(test) { 8 } else { 2_000 };
/// Entries that are copied out of a segment at a time.
const CHUNK: usize = 4_096;

/// The weight at which the open segment is full.
fn capacity(head: Seq) -> u64 {
    MAX_WEIGHT.min(head / EVENTS_PER_WEIGHT)
}

fn weight(entries: &[Entry], json_bytes: usize) -> u64 {
    (entries.len() + json_bytes.div_ceil(BYTES_PER_WEIGHT)) as u64
}

/// Each transaction calls [`Self::write`] before its commit, and then [`Self::committed`] or [`Self::roll_back`].
pub(crate) struct TagWriter {
    tail: Arc<TagTail>,
    /// As of the last commit.
    state: State,
    /// The weight of the current transaction's events.
    added: u64,
    /// What the state will be after the current transaction.
    next: Option<State>,
    /// The table is damaged. Each further commit would fail at the same entry, so the tail grows until a repair.
    is_blocked: bool,
}

#[derive(Clone)]
struct State {
    segments: Segments,
    progress: Progress,
    /// The entries of the closed segment that are not written yet.
    unwritten: u64,
    open_weight: u64,
    /// The weight of the open segment at the last step.
    weight_at_step: u64,
}

impl TagWriter {
    /// Reads the tail from the events. Damaged ones are skipped, so that the others can still be exported.
    pub fn load(
        connection: &Connection,
        tail: Arc<TagTail>,
        damage: &Damage,
    ) -> rusqlite::Result<Self> {
        let head = open::head(connection)?.cast_signed();
        let progress = Progress::read(connection)?.unwrap_or(Progress::at(head));
        let (mut closed, mut open, mut open_weight) = (Vec::new(), Vec::new(), 0);
        let mut after = progress.complete;
        while after < head {
            let read = table::each_event(connection, (after, head), |row, event, bytes| {
                let entries = Entry::all_of(event, row);
                if row <= progress.closed {
                    closed.extend(entries.iter().filter(|entry| entry.key >= progress.next_key));
                } else {
                    open_weight += weight(&entries, bytes);
                    open.extend(entries);
                }
                after = row;
                Ok(())
            });
            match read {
                Ok(()) => break,
                Err(error) if damage::is_corruption(&error) => {
                    damage.note(&error.into());
                    after += 1;
                }
                Err(error) => return Err(error),
            }
        }
        let unwritten = closed.len() as u64;
        let (closed, open) = (Arc::new(Segment::of(closed)), Arc::new(Segment::of(open)));
        let segments = Segments { after: progress.complete, purged_at: 0, closed, open };
        tail.set(segments.clone());
        let state =
            State { segments, progress, unwritten, open_weight, weight_at_step: open_weight };
        Ok(Self { tail, state, added: 0, next: None, is_blocked: false })
    }

    /// Indexes a new event. Readers ignore it until they see its commit.
    pub fn add(&mut self, event: &Event, row: i64, json_bytes: usize) {
        let entries = Entry::all_of(event, row);
        self.added += weight(&entries, json_bytes);
        self.state.segments.open.add(entries);
    }

    /// Writes this transaction's share. `removed` are the rows that it has removed.
    pub fn write(
        &mut self,
        connection: &Connection,
        head: Seq,
        removed: &[Seq],
    ) -> rusqlite::Result<()> {
        self.mark_removed(removed);
        if self.added == 0 || self.is_blocked {
            return Ok(());
        }
        let next = self.advance(Snapshot { connection, head: head.cast_signed() });
        self.is_blocked = next.as_ref().is_err_and(damage::is_corruption);
        let next = next?;
        if next.progress != self.state.progress {
            next.progress.save(connection)?;
        }
        self.next = Some(next);
        Ok(())
    }

    pub fn committed(&mut self) {
        self.added = 0;
        if let Some(next) = self.next.take() {
            self.tail.set(next.segments.clone());
            self.state = next;
        }
    }

    /// `head` is the sequence number of the last commit that succeeded.
    pub fn roll_back(&mut self, head: Seq) {
        self.next = None;
        if std::mem::take(&mut self.added) > 0 {
            self.state.segments.open.truncate(head.cast_signed());
        }
    }

    fn mark_removed(&self, rows: &[Seq]) {
        let State { segments, progress, .. } = &self.state;
        for row in rows.iter().map(|row| row.cast_signed()) {
            if row > progress.closed {
                segments.open.mark_removed(row);
            } else if row > progress.complete {
                segments.closed.mark_removed(row);
            }
        }
    }

    fn advance(&self, snapshot: Snapshot<'_>) -> rusqlite::Result<State> {
        let mut next = self.state.clone();
        let capacity = capacity(snapshot.head.cast_unsigned());
        let weight = next.open_weight + self.added;
        let step = weight - next.weight_at_step;
        next.open_weight = weight;
        if weight >= capacity {
            next.rotate(snapshot)?;
        } else if step >= capacity / MAX_STEPS {
            // Spreads the unwritten entries evenly over the weight that the open segment still takes.
            let share = (next.unwritten * step).div_ceil(capacity - next.weight_at_step);
            next.write_closed(snapshot, usize::try_from(share).unwrap_or(usize::MAX))?;
            next.weight_at_step = weight;
        }
        // Such a large commit would exceed the limits of the tail, and has many entries for each page anyway.
        if weight > 2 * capacity {
            next.rotate(snapshot)?;
        }
        if next.segments.closed.removals() + next.segments.open.removals() >= MAX_REMOVALS {
            next.purge(snapshot)?;
        }
        Ok(next)
    }
}

impl State {
    /// Writes about this many entries of the closed segment, except those of removed events.
    fn write_closed(&mut self, snapshot: Snapshot<'_>, count: usize) -> rusqlite::Result<()> {
        let closed = &self.segments.closed;
        let entries = closed.whole_keys(self.progress.next_key, count);
        let Some(last) = entries.last() else { return Ok(()) };
        self.progress.next_key = last.key + 1;
        self.unwritten -= entries.len() as u64;
        table::insert(snapshot.connection, &closed.only_stored(snapshot, entries)?)
    }

    /// Writes the rest of the closed segment, and closes the open one.
    fn rotate(&mut self, snapshot: Snapshot<'_>) -> rusqlite::Result<()> {
        for _ in 0..self.unwritten.div_ceil(CHUNK as u64) {
            self.write_closed(snapshot, CHUNK)?;
        }
        let complete = self.progress.closed;
        self.progress = Progress { closed: snapshot.head, ..Progress::at(complete) };
        self.segments.after = complete;
        self.segments.closed = std::mem::take(&mut self.segments.open);
        self.unwritten = self.segments.closed.len() as u64;
        self.open_weight = 0;
        self.weight_at_step = 0;
        Ok(())
    }

    /// Replaces the segments with copies that lack the removed events. Running queries keep the old ones.
    fn purge(&mut self, snapshot: Snapshot<'_>) -> rusqlite::Result<()> {
        let copy = |segment: &Segment, from: i64| {
            let stored = segment.only_stored(snapshot, segment.whole_keys(from, usize::MAX));
            stored.map(|entries| Arc::new(Segment::of(entries)))
        };
        self.segments.closed = copy(&self.segments.closed, self.progress.next_key)?;
        self.segments.open = copy(&self.segments.open, 0)?;
        self.segments.purged_at = snapshot.head;
        self.unwritten = self.segments.closed.len() as u64;
        Ok(())
    }
}
