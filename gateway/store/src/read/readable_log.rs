//! Reads the event log around damage, and counts what a reader has missed.
//!
//! SQLite reports no error for a page that has lost cells, or that is in the place of another. Only a
//! comparison with an index shows that rows are missing.

use std::collections::HashMap;

use nostr_gateway_pipeline::{LogEntry, Seq, StoreError};
use nostr_gateway_protocol::{TopicName, compute_id};
use rusqlite::Connection;

use crate::{Store, events::totals, query};

const ROWS: &str = "SELECT row FROM events INDEXED BY events_by_kind";
const MEMBERS: &str = "SELECT event FROM memberships WHERE topic = ?1";
const JOINS: &str = "SELECT seq, event FROM joins WHERE topic = ?1";

/// A part of the event log.
pub struct ReadableLog {
    pub entries: Vec<LogEntry>,
    /// The position after which the next part begins.
    pub end: Seq,
    /// Positions that cannot be read. Some may have had no entry.
    pub unreadable: u64,
}

/// A set of sequence numbers, as a sparse bitmap.
#[derive(Default)]
pub struct SeqSet(HashMap<u64, u64>);

impl SeqSet {
    pub fn insert(&mut self, seq: Seq) {
        *self.0.entry(seq / 64).or_default() |= 1 << (seq % 64);
    }

    fn contains(&self, seq: Seq) -> bool {
        self.0.get(&(seq / 64)).is_some_and(|bits| bits & (1_u64 << (seq % 64)) != 0)
    }

    fn count(&self) -> u64 {
        self.0.values().map(|bits| u64::from(bits.count_ones())).sum()
    }
}

impl Store {
    /// Reads about `max` log entries after a position, and skips damaged ones. Later ones than `until` may be
    /// among them.
    ///
    /// # Errors
    /// When the database fails for another reason.
    pub async fn readable_log(
        &self,
        after: Seq,
        until: Seq,
        max: usize,
    ) -> Result<ReadableLog, StoreError> {
        let mut part = self.read_around_damage(after, until, max).await?;
        let read = part.entries.len();
        // SQLite has no checksums, but the id of an event is one.
        part.entries.retain(|entry| compute_id(&entry.event) == entry.event.id);
        if part.entries.len() < read {
            part.unreadable += (read - part.entries.len()) as u64;
            self.note_failure(&StoreError::damaged("a stored event has changed"));
        }
        Ok(part)
    }

    async fn read_around_damage(
        &self,
        after: Seq,
        until: Seq,
        max: usize,
    ) -> Result<ReadableLog, StoreError> {
        let scan = move |connection: &Connection| {
            let entries = query::log_after(connection, after, max)?;
            // A page in the wrong place would make the caller skip or repeat parts.
            let positions = [after].into_iter().chain(entries.iter().map(|entry| entry.seq));
            if positions.is_sorted_by(|earlier, later| earlier < later) {
                Ok(entries)
            } else {
                Err(StoreError::damaged("the event log is out of order"))
            }
        };
        match self.query(scan).await {
            Ok(entries) => {
                let end = entries.last().map_or(until, |last| last.seq);
                return Ok(ReadableLog { entries, end, unreadable: 0 });
            }
            Err(error) if !error.is_damage() => return Err(error),
            Err(_) => {}
        }
        // A scan ends at a damaged page, but a lookup reads only the pages on its own path.
        let look_up = move |connection: &Connection| {
            let mut part = ReadableLog { entries: Vec::new(), end: after, unreadable: 0 };
            let mut bytes = 0;
            while part.end < until.min(after + max as u64) && bytes < query::PAGE_BYTES {
                part.end += 1;
                match query::log_at(connection, part.end) {
                    Ok(Some(entry)) => {
                        bytes += entry.event.json().len();
                        part.entries.push(entry);
                    }
                    Ok(None) => {}
                    Err(error) if error.is_damage() => part.unreadable += 1,
                    Err(error) => return Err(error),
                }
            }
            Ok(part)
        };
        self.query(look_up).await
    }

    /// Counts the events of a topic, or of the whole store, that a reader of the log has missed. `read` has the
    /// entries up to `until` that it got: those of the topic, or else the first one of each event.
    ///
    /// # Errors
    /// When the database fails for another reason than damage.
    pub async fn count_missed(
        &self,
        topic: Option<TopicName>,
        read: SeqSet,
        until: Seq,
    ) -> Result<u64, StoreError> {
        let at_most = until.saturating_sub(read.count());
        let damage = self.memory.damage.clone();
        let count = move |connection: &Connection| -> Result<u64, StoreError> {
            let snapshot = connection.unchecked_transaction()?;
            let topic = match &topic {
                Some(name) => query::topic_number(&snapshot, name)?,
                None => Some(totals::WHOLE_STORE),
            };
            let Some(topic) = topic else { return Ok(0) };
            match compare(&snapshot, topic, &read, until).map_err(StoreError::from) {
                // Less exact, because events come and go in the meantime.
                Err(error) if error.is_damage() => {
                    damage.note(&error);
                    let stored = totals::total(&snapshot, topic, |_| true)?.events;
                    Ok(stored.saturating_sub(read.count()))
                }
                missed => missed,
            }
        };
        let counted =
            self.query_on(&self.readers.long, None, move |connection, _| count(connection));
        match counted.await {
            Ok(missed) if missed > 0 => {
                self.note_failure(&StoreError::damaged("the event log lacks stored events"));
                Ok(missed)
            }
            Err(error) if error.is_damage() => Ok(at_most),
            counted => counted,
        }
    }
}

/// Counts the events up to `until` that an index lists, but that were not read. Events that were added or
/// removed during the read do not count.
fn compare(
    connection: &Connection,
    topic: i64,
    read: &SeqSet,
    until: Seq,
) -> rusqlite::Result<u64> {
    let is_whole_store = topic == totals::WHOLE_STORE;
    // Events that entered the topic with a later entry than their first.
    let mut joined = SeqSet::default();
    if !is_whole_store {
        let mut joins = connection.prepare(JOINS)?;
        for join in joins.query_map([topic], |row| <(i64, i64)>::try_from(row))? {
            let (seq, event) = join?;
            if seq.cast_unsigned() > until || read.contains(seq.cast_unsigned()) {
                joined.insert(event.cast_unsigned());
            }
        }
    }
    let mut index = connection.prepare(if is_whole_store { ROWS } else { MEMBERS })?;
    let mut rows = if is_whole_store { index.query([])? } else { index.query([topic])? };
    let mut missed = 0;
    while let Some(row) = rows.next()? {
        let event = row.get::<_, i64>(0)?.cast_unsigned();
        missed += u64::from(event <= until && !read.contains(event) && !joined.contains(event));
    }
    Ok(missed)
}
