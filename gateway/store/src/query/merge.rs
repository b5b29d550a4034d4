//! A lazy merge of index ranges, newest first.
//!
//! There is one range for each author and kind, kind, tag value, or part of the search index. Ranges are read in small pages, and only
//! when the known time of their newest event shows that it may be next. The merge stops when the caller has
//! enough, so a query reads about as many rows as it returns.

use std::collections::{BinaryHeap, VecDeque};

use rusqlite::{CachedStatement, Connection};

use super::{
    limits::{QueryEnd, QueryLimits},
    search::SearchRanges,
};
use crate::{events::event_rows::RowPosition, tag_index::TagRanges};

/// An index that one statement reads. The tag index is partly in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Index {
    AuthorKind,
    Kind,
    Topic,
}

/// Identifies a range of the index: see [`author_kind`]; otherwise the first column of the index.
pub(super) type Key = i64;

pub(super) fn author_kind(author: u32, kind: u16) -> Key {
    i64::from(author) << 16 | i64::from(kind)
}

impl Index {
    /// The query names its index so that SQLite neither sorts nor scans the table. The caller stops reading
    /// when it has enough.
    pub const fn sql(self) -> &'static str {
        match self {
            Self::AuthorKind => {
                "SELECT created_at, row FROM events INDEXED BY events_by_author \
                 WHERE author = ?4 >> 16 AND kind = ?4 & 65535 AND (created_at, row) < (?1, ?2) \
                 AND created_at >= ?3 ORDER BY created_at DESC, row DESC"
            }
            Self::Kind => {
                "SELECT created_at, row FROM events INDEXED BY events_by_kind \
                 WHERE kind = ?4 AND (created_at, row) < (?1, ?2) \
                 AND created_at >= ?3 ORDER BY created_at DESC, row DESC"
            }
            Self::Topic => {
                "SELECT created_at, event FROM memberships \
                 WHERE topic = ?4 AND (created_at, event) < (?1, ?2) \
                 AND created_at >= ?3 ORDER BY created_at DESC, event DESC"
            }
        }
    }
}

/// Reads the index that contains all ranges of a merge.
pub(super) enum RangeReader<'c> {
    Table(CachedStatement<'c>),
    Tags(TagRanges<'c>),
    Search(SearchRanges),
}

impl<'c> RangeReader<'c> {
    pub fn of(connection: &'c Connection, index: Index) -> rusqlite::Result<Self> {
        connection.prepare_cached(index.sql()).map(Self::Table)
    }

    /// Fills the empty page of a range, newest first.
    fn read(
        &mut self,
        range: &mut Open,
        since: i64,
        stop: &impl QueryLimits,
    ) -> Result<(), QueryEnd> {
        let size = self.scaled(range.page_size);
        match self {
            Self::Table(statement) => {
                let RowPosition { created_at, row } = range.before;
                let mut rows = statement.query([created_at, row, since, range.key])?;
                while range.page.len() < size
                    && let Some(row) = rows.next()?
                {
                    range.page.push(RowPosition { created_at: row.get(0)?, row: row.get(1)? });
                    stop.check_time()?;
                }
            }
            Self::Tags(tags) => {
                range.page = tags.page(range.key, range.before, since, size)?;
                range.page.iter().try_for_each(|_| stop.check_time())?;
            }
            Self::Search(search) => {
                range.page = search.page(range.key, range.before, since, size)?;
                range.page.iter().try_for_each(|_| stop.check_time())?;
            }
        }
        Ok(())
    }

    /// The size of a page that would have this size in an ordinary index. Each page of a search evaluates it
    /// again, which takes as long as reading many matches.
    const fn scaled(&self, size: usize) -> usize {
        if matches!(self, Self::Search(_)) { size.saturating_mul(16) } else { size }
    }
}

/// Maximum number of rows read from one range at a time.
const MAX_PAGE: usize = 1_024;

/// A range that has been read from.
struct Open {
    key: Key,
    /// Read but not yet returned; newest last.
    page: Vec<RowPosition>,
    /// Everything from this position on has been read.
    before: RowPosition,
    page_size: usize,
    exhausted: bool,
}

/// The next position of a range, or an upper bound for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    place: RowPosition,
    range: Range,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Range {
    /// Index into [`Merge::open`].
    Open(usize),
    /// Not read yet: `place` is an upper bound.
    Unopened(Key),
}

/// The ranges of one filter, merged newest first.
pub(super) struct Merge<'c> {
    /// `None` if nothing is left to read.
    reader: Option<RangeReader<'c>>,
    open: Vec<Open>,
    heads: BinaryHeap<Head>,
    since: i64,
    until: i64,
    first_page: usize,
    /// Read ahead to see how far back in time it reaches: complete seconds, newest first.
    sampled: VecDeque<RowPosition>,
}

impl<'c> Merge<'c> {
    /// Merges ranges of an index, each given with an upper bound for its newest `created_at`. `wanted` is how
    /// many events the caller will probably read.
    pub fn new(
        reader: RangeReader<'c>,
        ranges: impl IntoIterator<Item = (Key, i64)>,
        (since, until): (i64, i64),
        wanted: usize,
    ) -> Self {
        let heads: Vec<Head> = ranges
            .into_iter()
            .filter(|(_, newest)| *newest >= since)
            .map(|(key, newest)| Head {
                place: RowPosition { created_at: newest.min(until), row: i64::MAX },
                range: Range::Unopened(key),
            })
            .collect();
        // Start with a few rows per range, and read more of those that are needed.
        let first_page = (wanted / heads.len().max(1)).min(508) + 4;
        Self {
            reader: Some(reader),
            open: Vec::new(),
            heads: heads.into(),
            since,
            until,
            first_page,
            sampled: VecDeque::new(),
        }
    }

    /// Yields positions that were looked up before, given newest last.
    pub fn of_places(mut places: Vec<RowPosition>, (since, until): (i64, i64)) -> Self {
        places.retain(|place| place.created_at >= since && place.created_at <= until);
        Self {
            reader: None,
            open: Vec::new(),
            heads: BinaryHeap::new(),
            since,
            until,
            first_page: 0,
            sampled: places.into_iter().rev().collect(),
        }
    }

    /// The number of ranges, and the statement that reads them.
    #[cfg(test)]
    pub fn describe(&self) -> (usize, Option<String>) {
        let sql = self.reader.as_ref().and_then(|reader| match reader {
            RangeReader::Table(statement) => statement.expanded_sql(),
            RangeReader::Tags(_) => Some(crate::tag_index::RANGE.to_owned()),
            RangeReader::Search(_) => Some(crate::search::matches_sql(0)),
        });
        (self.heads.len(), sql)
    }

    /// Returns all positions with the newest remaining `created_at`, each once; empty at the end.
    pub fn next_second(
        &mut self,
        places: &mut Vec<RowPosition>,
        stop: &impl QueryLimits,
    ) -> Result<(), QueryEnd> {
        places.clear();
        let Some(first) = self.sampled.front().copied() else {
            return self.take_next(places, stop);
        };
        while let Some(place) =
            self.sampled.pop_front_if(|place| place.created_at == first.created_at)
        {
            places.push(place);
        }
        Ok(())
    }

    /// Reads ahead until `size` positions are known or the ranges end. Returns the `created_at` that they
    /// reach back to, or their total number.
    pub fn sample(&mut self, size: usize, stop: &impl QueryLimits) -> Result<Reach, QueryEnd> {
        let mut second = Vec::new();
        while self.sampled.len() < size {
            self.take_next(&mut second, stop)?;
            if second.is_empty() {
                return Ok(Reach::All(self.sampled.len()));
            }
            self.sampled.extend(second.drain(..));
        }
        let oldest = self.sampled.back().map_or(i64::MIN, |place| place.created_at);
        Ok(Reach::DownTo(oldest))
    }

    /// Whether a scan of this index in step with the other reads at most `entries` entries per candidate of
    /// the other, judging by the samples of both.
    pub fn is_worth_reading_beside(&self, other: &Self, entries: i64) -> bool {
        let sampled = |merge: &Self| {
            let (newest, oldest) = (merge.sampled.front()?, merge.sampled.back()?);
            let count = i64::try_from(merge.sampled.len()).ok()?;
            Some((count, newest.created_at, oldest.created_at))
        };
        let (Some((own, newest, oldest)), Some((others, first, last))) =
            (sampled(self), sampled(other))
        else {
            return false;
        };
        // No entries must be skipped before the first candidate.
        first >= oldest
            && own.saturating_mul(first - last + 1)
                <= others.saturating_mul(newest - oldest + 1).saturating_mul(entries)
    }

    fn take_next(
        &mut self,
        places: &mut Vec<RowPosition>,
        stop: &impl QueryLimits,
    ) -> Result<(), QueryEnd> {
        while let Some(&Head { place, range }) = self.heads.peek() {
            stop.check_time()?;
            if places.first().is_some_and(|first| first.created_at != place.created_at) {
                break;
            }
            self.heads.pop();
            let n = match range {
                Range::Open(n) => {
                    // An event with two of the tag values is in two ranges.
                    if places.last() != Some(&place) {
                        places.push(place);
                    }
                    n
                }
                Range::Unopened(key) => {
                    let before = RowPosition { created_at: self.until, row: i64::MAX };
                    let page_size = self.first_page;
                    self.open.push(Open {
                        key,
                        page: Vec::new(),
                        before,
                        page_size,
                        exhausted: false,
                    });
                    self.open.len() - 1
                }
            };
            self.advance(n, stop)?;
        }
        Ok(())
    }

    /// Pushes the next position of a range to the heap.
    fn advance(&mut self, n: usize, stop: &impl QueryLimits) -> Result<(), QueryEnd> {
        let Some(range) = self.open.get_mut(n) else { return Ok(()) };
        if range.page.is_empty()
            && !range.exhausted
            && let Some(reader) = &mut self.reader
        {
            reader.read(range, self.since, stop)?;
            range.exhausted = range.page.len() < reader.scaled(range.page_size);
            if let Some(oldest) = range.page.last() {
                range.before = *oldest;
            }
            let in_one_second = range
                .page
                .first()
                .is_some_and(|newest| newest.created_at == range.before.created_at);
            range.page_size = next_page(range.page_size, in_one_second);
            range.page.reverse();
        }
        if let Some(place) = range.page.pop() {
            self.heads.push(Head { place, range: Range::Open(n) });
        }
        Ok(())
    }
}

/// Page size doubles up to a limit. Within a second that fills a page it grows without limit, because each
/// page there must skip the entries that were already read.
pub(super) fn next_page(size: usize, in_one_second: bool) -> usize {
    if in_one_second { size.saturating_mul(2) } else { (size * 2).min(MAX_PAGE) }
}

/// How far back in time a sample reaches. The further, the fewer entries the index has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    DownTo(i64),
    /// There are only this many.
    All(usize),
}

impl Reach {
    /// Lower for indexes with fewer entries.
    pub fn rank(self) -> (bool, i64) {
        match self {
            Self::All(count) => (false, i64::try_from(count).unwrap_or(i64::MAX)),
            Self::DownTo(oldest) => (true, oldest),
        }
    }
}
