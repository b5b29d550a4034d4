//! Scans the time index over all events, newest first, for filters with very many ranges.
//!
//! The index contains kind and author, so skipping an event costs a fraction of opening a range. The scan is
//! abandoned when too few events match.

use rusqlite::{CachedStatement, Connection};

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget},
    merge::next_page,
};
use crate::events::event_rows::RowPosition;

pub(super) const WALK: &str = "SELECT created_at, row, kind, author FROM events INDEXED BY events_by_time \
     WHERE (created_at, kind, author, row) < (?1, ?2, ?3, ?4) AND created_at >= ?5 \
     ORDER BY created_at DESC, kind DESC, author DESC, row DESC";

/// Minimum page size when it is estimated from the matches so far.
const MIN_PAGE: usize = 32;

#[derive(Clone, Copy)]
struct Entry {
    place: RowPosition,
    kind: u16,
    author: u32,
}

pub(super) struct TimeScan<'q> {
    conditions: &'q Conditions<'q>,
    statement: CachedStatement<'q>,
    /// Read but not yet returned; newest last.
    page: Vec<Entry>,
    /// The last entry that was read: its `created_at`, kind, author and row, in index order.
    after: (i64, i64, i64, i64),
    page_size: usize,
    /// How many events the caller will probably read.
    wanted: usize,
    /// Number of rows read, and of matches among them.
    read: usize,
    matched: usize,
    exhausted: bool,
    /// Rows that may still be read; `None` if there is no alternative.
    credit: Option<i64>,
    rows_per_match: i64,
}

/// The result of one step.
pub(super) enum TimeScanStep {
    Second,
    End,
    /// Too few events match. Everything up to and including this second remains to be searched.
    GaveUp(i64),
}

impl<'q> TimeScan<'q> {
    /// With `scan_budget`, the scan is abandoned when it does not pay off.
    pub fn new(
        connection: &'q Connection,
        conditions: &'q Conditions<'q>,
        until: i64,
        wanted: usize,
        scan_budget: Option<ScanBudget>,
    ) -> rusqlite::Result<Self> {
        Ok(Self {
            conditions,
            statement: connection.prepare_cached(WALK)?,
            page: Vec::new(),
            after: (until, i64::MAX, i64::MAX, i64::MAX),
            page_size: match scan_budget {
                Some(scan_budget) => usize::try_from(scan_budget.walk_ahead).unwrap_or(1).max(1),
                None => wanted.clamp(4, 512) + 4,
            },
            wanted,
            read: 0,
            matched: 0,
            exhausted: false,
            credit: scan_budget.map(|scan_budget| scan_budget.walk_ahead),
            rows_per_match: scan_budget.map_or(0, |scan_budget| scan_budget.rows_per_match),
        })
    }

    #[cfg(test)]
    pub fn describe(&self) -> Option<String> {
        self.statement.expanded_sql()
    }

    /// Returns all matching positions of the next second that has any.
    pub fn next_second(
        &mut self,
        places: &mut Vec<RowPosition>,
        stop: &impl QueryLimits,
    ) -> Result<TimeScanStep, QueryEnd> {
        places.clear();
        loop {
            if self.page.is_empty() {
                if !self.exhausted {
                    self.read_page(stop)?;
                }
                if self.page.is_empty() {
                    return Ok(if places.is_empty() {
                        TimeScanStep::End
                    } else {
                        TimeScanStep::Second
                    });
                }
            }
            while let Some(entry) = self.page.last() {
                let Entry { place, kind, author } = *entry;
                if places.first().is_some_and(|first| first.created_at != place.created_at) {
                    return Ok(TimeScanStep::Second);
                }
                let matches =
                    self.conditions.allows_kind(kind) && self.conditions.allows_author(author);
                if let Some(credit) = &mut self.credit {
                    *credit += if matches { self.rows_per_match } else { -1 };
                    if *credit < 0 && places.is_empty() {
                        return Ok(TimeScanStep::GaveUp(place.created_at));
                    }
                }
                self.page.pop();
                if matches {
                    self.matched += 1;
                    places.push(place);
                }
            }
        }
    }

    fn read_page(&mut self, stop: &impl QueryLimits) -> Result<(), QueryEnd> {
        if let Some(size) = expected(self.wanted, self.read, self.matched) {
            self.page_size = self.page_size.min(size);
        }
        let (created_at, kind, author, row) = self.after;
        let since = self.conditions.since;
        let mut rows = self.statement.query([created_at, kind, author, row, since])?;
        while self.page.len() < self.page_size {
            let Some(row) = rows.next()? else {
                self.exhausted = true;
                break;
            };
            let place = RowPosition { created_at: row.get(0)?, row: row.get(1)? };
            self.page.push(Entry { place, kind: row.get(2)?, author: row.get(3)? });
            stop.check_time()?;
        }
        drop(rows);
        self.read += self.page.len();
        if let Some(Entry { place, kind, author }) = self.page.last() {
            self.after = (place.created_at, i64::from(*kind), i64::from(*author), place.row);
        }
        let in_one_second =
            self.page.first().is_some_and(|newest| newest.place.created_at == self.after.0);
        self.page_size = next_page(self.page_size, in_one_second);
        self.page.reverse();
        Ok(())
    }
}

/// Estimates the rows to read until as many match as are wanted; `None` if none has matched yet. If the
/// estimate is too low, pages still grow with the number of rows read.
fn expected(wanted: usize, read: usize, matched: usize) -> Option<usize> {
    let missing = wanted.saturating_sub(matched);
    let rows = missing.saturating_mul(read).checked_div(matched)?;
    Some(rows.saturating_add(rows / 8).max(read / 4).max(MIN_PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_size_is_estimated_from_the_matches() {
        assert_eq!(expected(100, 128, 0), None);
        assert_eq!(expected(100, 128, 60), Some(95));
        assert_eq!(expected(100, 128, 100), Some(MIN_PAGE));
        // The last match may be far away.
        assert_eq!(expected(100, 10_000, 99), Some(2_500));
        // COUNT needs all matches.
        assert_eq!(expected(usize::MAX, 8, 1), Some(usize::MAX));
    }
}
