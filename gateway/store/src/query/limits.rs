//! Limits and cancellation of running queries, and thresholds for changing their plan.

use std::{cell::Cell, time::Instant};

use nostr_gateway_pipeline::{ScanSender, StoreError, traits::store::scan::ScanStopped};

/// Why a query ended early.
#[derive(Debug)]
pub(super) enum QueryEnd {
    /// The caller is gone or has been notified.
    Stopped,
    /// A limit was reached; the results so far are valid.
    OutOfBounds,
    Failed(StoreError),
}

impl From<rusqlite::Error> for QueryEnd {
    fn from(error: rusqlite::Error) -> Self {
        Self::Failed(error.into())
    }
}

impl From<StoreError> for QueryEnd {
    fn from(error: StoreError) -> Self {
        Self::Failed(error)
    }
}

impl From<ScanStopped> for QueryEnd {
    fn from(_: ScanStopped) -> Self {
        Self::Stopped
    }
}

/// Limits a query while it runs.
pub(super) trait QueryLimits {
    /// Called for each row that is checked, whether it matches or not.
    ///
    /// # Errors
    /// When the query must stop.
    fn check(&self) -> Result<(), QueryEnd>;

    /// Called for each index entry that is read. These do not count as rows.
    ///
    /// # Errors
    /// When the query must stop.
    fn check_time(&self) -> Result<(), QueryEnd>;
}

impl QueryLimits for ScanSender {
    fn check(&self) -> Result<(), QueryEnd> {
        Ok(Self::check(self)?)
    }

    fn check_time(&self) -> Result<(), QueryEnd> {
        Ok(Self::check(self)?)
    }
}

/// The limits of another query, plus a limit on rows.
pub(super) struct RowLimit<'s, S> {
    stop: &'s S,
    left: Cell<u64>,
}

impl<'s, S> RowLimit<'s, S> {
    pub fn new(stop: &'s S, rows: u64) -> Self {
        Self { stop, left: Cell::new(rows) }
    }
}

impl<S: QueryLimits> QueryLimits for RowLimit<'_, S> {
    fn check(&self) -> Result<(), QueryEnd> {
        let left = self.left.get().checked_sub(1).ok_or(QueryEnd::OutOfBounds)?;
        self.left.set(left);
        self.stop.check()
    }

    fn check_time(&self) -> Result<(), QueryEnd> {
        self.stop.check_time()
    }
}

/// Rows and entries between two clock reads.
const ROWS_PER_CLOCK_READ: u64 = 64;

/// The limits of a query that returns its result at the end.
pub(super) struct TimeAndRowLimit<G> {
    /// Returns whether the caller is gone. It may also pause the query; pauses do not count as running time.
    gone: G,
    until: Cell<Option<Instant>>,
    max_rows: u64,
    rows: Cell<u64>,
    /// Rows and index entries.
    read: Cell<u64>,
}

impl<G: Fn() -> bool> TimeAndRowLimit<G> {
    pub fn new(gone: G, until: Option<Instant>, max_rows: u64) -> Self {
        let until = Cell::new(until);
        Self { gone, until, max_rows, rows: Cell::new(0), read: Cell::new(0) }
    }
}

impl<G: Fn() -> bool> QueryLimits for TimeAndRowLimit<G> {
    fn check(&self) -> Result<(), QueryEnd> {
        let rows = self.rows.get();
        self.rows.set(rows + 1);
        self.check_time()?;
        if rows >= self.max_rows { Err(QueryEnd::OutOfBounds) } else { Ok(()) }
    }

    fn check_time(&self) -> Result<(), QueryEnd> {
        let read = self.read.get();
        self.read.set(read + 1);
        if read.is_multiple_of(ROWS_PER_CLOCK_READ) {
            let before = Instant::now();
            if (self.gone)() {
                return Err(QueryEnd::Stopped);
            }
            if let Some(until) = self.until.get() {
                if before >= until {
                    return Err(QueryEnd::OutOfBounds);
                }
                self.until.set(Some(until + before.elapsed()));
            }
        }
        Ok(())
    }
}

/// Thresholds for trying another plan. The usual values are measured; tests use small ones to cover every
/// path.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScanBudget {
    /// Rows that a time scan may read before its first match, and for each match.
    pub walk_ahead: i64,
    pub rows_per_match: i64,
    /// With more ranges than this, a time scan is tried first.
    pub few_ranges: usize,
    /// Up to this many candidates, an index is used without comparing it.
    pub few_candidates: u64,
    /// Number of candidates that are sampled from each index.
    pub sample: usize,
    /// Number of candidates after which the indexes are compared again.
    pub max_wait: u64,
}

impl ScanBudget {
    pub const USUAL: Self = Self {
        walk_ahead: 128,
        rows_per_match: 12,
        few_ranges: 8,
        few_candidates: 64,
        sample: 128,
        max_wait: 2_000,
    };
}
