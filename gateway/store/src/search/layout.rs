//! Where an event is in the index.
//!
//! Each part covers a range of the event log. Within it, an event's key is its time followed by its place in
//! that range. FTS5 yields matches in the order of their keys, so a page of the newest ones reads no others,
//! even if old events have arrived late.

use crate::events::event_rows::RowPosition;

/// Log positions per part, as a power of two.
pub(super) const PART_BITS: u32 = 17;
const PART_ROWS: i64 = 1 << PART_BITS;
/// Later times count as this one. It is two million years away.
const MAX_TIME: i64 = (i64::MAX >> PART_BITS) - 1;

/// Each word of a profile is indexed behind this character for private use. So a search for people does not
/// read the matches in notes.
pub(super) const PROFILE_MARK: &str = "\u{E002}";

/// The part that contains a row.
pub(super) const fn part_of(row: i64) -> i64 {
    row >> PART_BITS
}

pub(super) fn time(created_at: u64) -> i64 {
    i64::try_from(created_at).map_or(MAX_TIME, |time| time.min(MAX_TIME))
}

/// The key of a position. A row outside of the part gives a bound: before or after all keys of that second.
pub(super) fn key(part: i64, position: RowPosition) -> i64 {
    let place = (position.row - (part << PART_BITS)).clamp(0, PART_ROWS);
    (position.created_at.min(MAX_TIME) << PART_BITS) + place
}

pub(super) const fn position(part: i64, key: i64) -> RowPosition {
    RowPosition { created_at: key >> PART_BITS, row: (part << PART_BITS) + key % PART_ROWS }
}
