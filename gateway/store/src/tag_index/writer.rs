//! Adds the tags of new events to the tail, and moves older ones from there to the table.
//!
//! While the open segment fills, each commit writes its share of the closed one, so that none stalls. When the open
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
use crate::{
    damage::{self, Damage},
    open,
};

/// An event weighs 1 for each entry, which takes memory, and 1 for this many bytes, which the start must read.
const BYTES_PER_WEIGHT: usize = 256;
/// A segment grows with the store, so that about as many of its entries share a page of the table.
const EVENTS_PER_WEIGHT: u64 = 5;
/// About 40,000 ordinary events.
const MAX_WEIGHT: u64 = 200_000;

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
}

#[derive(Clone)]
struct State {
    segments: Segments,
    progress: Progress,
    /// The entries of the closed segment that are not written yet.
    unwritten: u64,
    open_weight: u64,
}

impl State {
    /// The table has everything up to this row.
    fn at(row: i64) -> Self {
        let segments = Segments { after: row, closed: Arc::default(), open: Arc::default() };
        Self { segments, progress: Progress::at(row), unwritten: 0, open_weight: 0 }
    }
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
        let segments = Segments { after: progress.complete, closed, open };
        tail.set(segments.clone());
        let state = State { segments, progress, unwritten, open_weight };
        Ok(Self { tail, state, added: 0, next: None })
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
        if self.added == 0 {
            return Ok(());
        }
        let snapshot = Snapshot { connection, head: head.cast_signed() };
        let room = capacity(head).saturating_sub(self.state.open_weight);
        let next = if self.added < room {
            self.write_share(snapshot, room)?
        } else if self.state.open_weight + self.added <= 2 * capacity(head) {
            self.close_open_segment(snapshot)?
        } else {
            // Such a large commit would exceed the limits of the tail, and has many entries for each page anyway.
            self.write_all(snapshot)?
        };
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

    /// Spreads the unwritten entries evenly over the weight for which the open segment has `room`.
    fn write_share(&self, snapshot: Snapshot<'_>, room: u64) -> rusqlite::Result<State> {
        let mut next = self.state.clone();
        let share = (next.unwritten * self.added).div_ceil(room);
        let share = usize::try_from(share).unwrap_or(usize::MAX);
        let entries = next.segments.closed.whole_keys(next.progress.next_key, share);
        if let Some(last) = entries.last() {
            next.progress.next_key = last.key + 1;
        }
        next.unwritten -= entries.len() as u64;
        next.open_weight += self.added;
        insert_stored(snapshot, &next.segments.closed, entries)?;
        Ok(next)
    }

    fn close_open_segment(&self, snapshot: Snapshot<'_>) -> rusqlite::Result<State> {
        let State { segments, progress, .. } = &self.state;
        insert_rest(snapshot, &segments.closed, progress.next_key)?;
        let mut next = State::at(progress.closed);
        next.progress.closed = snapshot.head;
        next.segments.closed = segments.open.clone();
        next.unwritten = segments.open.len() as u64;
        Ok(next)
    }

    fn write_all(&self, snapshot: Snapshot<'_>) -> rusqlite::Result<State> {
        let State { segments, progress, .. } = &self.state;
        insert_rest(snapshot, &segments.closed, progress.next_key)?;
        insert_rest(snapshot, &segments.open, 0)?;
        Ok(State::at(snapshot.head))
    }
}

/// Writes the entries of a segment from a key on.
fn insert_rest(snapshot: Snapshot<'_>, segment: &Segment, from: i64) -> rusqlite::Result<()> {
    insert_stored(snapshot, segment, segment.whole_keys(from, usize::MAX))
}

/// Writes entries of a segment, except those of removed events.
fn insert_stored(
    snapshot: Snapshot<'_>,
    segment: &Segment,
    entries: Vec<Entry>,
) -> rusqlite::Result<()> {
    let mut stored = Vec::with_capacity(entries.len());
    for entry in entries {
        if segment.is_stored(snapshot, entry.place.row)? {
            stored.push(entry);
        }
    }
    table::insert(snapshot.connection, &stored)
}
