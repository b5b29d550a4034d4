//! Reads the table and the tail as one index.

use std::{cell::OnceCell, iter, sync::Arc};

use rusqlite::{CachedStatement, Connection};

use super::{
    Entry, TagTail,
    progress::Progress,
    segment::{Segment, Snapshot},
    table,
};
use crate::{database::open, events::event_rows::RowPosition};

/// Sizes of the pages that [`TagIndex::events`] reads.
const FIRST_PAGE: usize = 16;
const MAX_PAGE: usize = 1_024;

/// The tag index of one transaction. It costs nothing until it is used.
///
/// Without a transaction, it yields at least the events that were stored at its first use and still are. It may also
/// yield removed ones.
pub(crate) struct TagIndex<'c> {
    connection: &'c Connection,
    tail: &'c TagTail,
    pinned: OnceCell<Pinned>,
}

/// The segments that have what the table lacks in a snapshot.
struct Pinned {
    head: i64,
    segments: Vec<Arc<Segment>>,
}

impl<'c> TagIndex<'c> {
    pub const fn new(connection: &'c Connection, tail: &'c TagTail) -> Self {
        Self { connection, tail, pinned: OnceCell::new() }
    }

    /// Prepares to read ranges.
    pub fn ranges(&self) -> rusqlite::Result<TagRanges<'_>> {
        let statement = self.connection.prepare_cached(table::RANGE)?;
        Ok(TagRanges { connection: self.connection, pinned: self.pinned()?, statement })
    }

    /// Prepares to look up single entries.
    pub fn lookup(&self) -> rusqlite::Result<TagLookup<'_>> {
        let statement = self.connection.prepare_cached(table::CONTAINS)?;
        Ok(TagLookup { pinned: self.pinned()?, statement })
    }

    /// The positions of all events with this key, newest first. Reads little more than the caller takes.
    pub fn events(&self, key: i64) -> impl Iterator<Item = rusqlite::Result<RowPosition>> {
        let mut before = Some(RowPosition { created_at: i64::MAX, row: i64::MAX });
        let mut size = FIRST_PAGE;
        let mut page = Vec::new().into_iter();
        iter::from_fn(move || {
            if page.len() == 0 {
                let end = before.take()?;
                let next = match self
                    .ranges()
                    .and_then(|mut ranges| ranges.page(key, end, i64::MIN, size))
                {
                    Ok(next) => next,
                    Err(error) => return Some(Err(error)),
                };
                before = next.last().copied().filter(|_| next.len() == size);
                size = MAX_PAGE.min(2 * size);
                page = next.into_iter();
            }
            page.next().map(Ok)
        })
    }

    fn pinned(&self) -> rusqlite::Result<&Pinned> {
        if let Some(pinned) = self.pinned.get() {
            return Ok(pinned);
        }
        let pinned = Pinned::of(self.connection, self.tail)?;
        Ok(self.pinned.get_or_init(|| pinned))
    }
}

pub(crate) struct TagRanges<'i> {
    connection: &'i Connection,
    pinned: &'i Pinned,
    statement: CachedStatement<'i>,
}

impl TagRanges<'_> {
    /// Up to `max` positions of events with this key, newest first: before a position, and not older than `since`.
    pub fn page(
        &mut self,
        key: i64,
        before: RowPosition,
        since: i64,
        max: usize,
    ) -> rusqlite::Result<Vec<RowPosition>> {
        let snapshot = Snapshot { connection: self.connection, head: self.pinned.head };
        let values = [before.created_at, before.row, since, key];
        let mut rows = self.statement.query_map(values, table::place_in)?;
        let mut in_table = rows.next().transpose()?;
        let mut in_tail = self.pinned.newest_before(key, before);
        let mut page = Vec::new();
        while page.len() < max
            && let Some(place) = in_table.max(in_tail.map(|(place, _)| place))
            && place.created_at >= since
        {
            // An entry can be in both.
            let mut is_stored = in_table == Some(place);
            if is_stored {
                in_table = rows.next().transpose()?;
            }
            if let Some((_, segment)) = in_tail.filter(|(found, _)| *found == place) {
                is_stored = is_stored || segment.is_stored(snapshot, place.row)?;
                in_tail = self.pinned.newest_before(key, place);
            }
            if is_stored {
                page.push(place);
            }
        }
        Ok(page)
    }
}

pub(crate) struct TagLookup<'i> {
    pinned: &'i Pinned,
    statement: CachedStatement<'i>,
}

impl TagLookup<'_> {
    /// Whether the stored event at this position has a tag with this key.
    pub fn contains(&mut self, key: i64, place: RowPosition) -> rusqlite::Result<bool> {
        let entry = Entry { key, place };
        let is_in_tail = self.pinned.segments.iter().any(|segment| segment.contains(&entry));
        Ok(is_in_tail || self.statement.exists(table::columns(&entry))?)
    }
}

impl Pinned {
    fn of(connection: &Connection, tail: &TagTail) -> rusqlite::Result<Self> {
        // This fixes the snapshot first, so that the tail is at least as new.
        let head = open::head(connection)?.cast_signed();
        let complete = Progress::read(connection)?.map_or(head, |progress| progress.complete);
        let (mut segments, lacking_until) = match tail.get().filter(|tail| tail.purged_at <= head) {
            Some(tail) => (vec![tail.closed, tail.open], tail.after.min(head)),
            None => (Vec::new(), head),
        };
        // No store is open, or its writer has finished or purged a segment since the snapshot began.
        if complete < lacking_until {
            let mut entries = Vec::new();
            table::each_event(connection, (complete, lacking_until), |row, event, _| {
                entries.extend(Entry::all_of(event, row));
                Ok(())
            })?;
            segments.push(Arc::new(Segment::of(entries)));
        }
        Ok(Self { head, segments })
    }

    fn newest_before(&self, key: i64, before: RowPosition) -> Option<(RowPosition, &Segment)> {
        let segments = self.segments.iter();
        let found =
            segments.filter_map(|segment| Some((segment.newest_before(key, before)?, &**segment)));
        found.max_by_key(|(place, _)| *place)
    }
}
