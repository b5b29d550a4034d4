//! Scans a second index in step with the driving index (merge join).
//!
//! If both have about as many entries, this costs less than looking up each candidate.

use super::{
    limits::{QueryEnd, QueryLimits},
    merge::Merge,
};
use crate::events::event_rows::RowPosition;

/// Index entries that can be read in the time of one lookup.
const ENTRIES_PER_LOOKUP: i64 = 6;
/// Extra entries that are read before the scan is abandoned, because the candidates may have become sparse.
const CREDIT: i64 = 256;

/// The index entries of one condition, newest first.
pub(super) struct SecondIndexScan<'q> {
    merge: Merge<'q>,
    /// The entries of one second, highest row first.
    second: Vec<RowPosition>,
    credit: i64,
}

impl<'q> SecondIndexScan<'q> {
    /// Both `merge` and the index of the candidates must have been sampled. `None` if lookups are cheaper.
    pub fn of(merge: Merge<'q>, candidates: &Merge<'q>) -> Option<Self> {
        merge.is_worth_reading_beside(candidates, ENTRIES_PER_LOOKUP).then(|| Self {
            merge,
            second: Vec::new(),
            credit: CREDIT,
        })
    }

    /// Whether the index contains a candidate. Candidates must come newest first, in any order within a
    /// second. `None` if lookups have become cheaper.
    pub fn has(
        &mut self,
        place: RowPosition,
        stop: &impl QueryLimits,
    ) -> Result<Option<bool>, QueryEnd> {
        self.credit = (self.credit + ENTRIES_PER_LOOKUP).min(CREDIT);
        while self.second.first().is_none_or(|first| first.created_at > place.created_at) {
            if self.credit <= 0 {
                return Ok(None);
            }
            self.merge.next_second(&mut self.second, stop)?;
            if self.second.is_empty() {
                return Ok(Some(false));
            }
            self.credit -= i64::try_from(self.second.len()).unwrap_or(i64::MAX);
        }
        Ok(Some(self.second.binary_search_by(|entry| place.cmp(entry)).is_ok()))
    }
}
