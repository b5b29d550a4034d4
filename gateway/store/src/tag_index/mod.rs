//! The tag index: finds events by the [key](crate::tag_index::keys) of a tag. No other module reads or writes `tags`.
//!
//! In a large store, nearly every new row of that table would change a page of its own. So the rows of the newest
//! events wait in memory, in the [`TagTail`], and [`TagWriter`] writes them in the order of their keys, several to a
//! page. The events themselves are on disk as always. The start reads the tail from them, after a crash as after a
//! clean stop.
//!
//! Readers use a [`TagIndex`], which combines the table and the tail.

pub(crate) mod keys;
mod progress;
mod reader;
mod segment;
mod table;
mod tail;
mod writer;

#[cfg(test)]
mod tests;

pub(crate) use reader::{TagIndex, TagLookup, TagRanges};
#[cfg(test)]
pub(crate) use table::{CONTAINS, EVENTS, RANGE};
pub(crate) use table::{fill_if_missing, remove};
pub(crate) use tail::TagTail;
pub(crate) use writer::TagWriter;

use nostr_gateway_protocol::Event;

use crate::events::event_rows::RowPosition;
use keys::tag_keys;

/// A row of the index. Entries are ordered like the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: i64,
    place: RowPosition,
}

impl Entry {
    fn all_of(event: &Event, row: i64) -> Vec<Self> {
        let place = RowPosition { created_at: event.created_at.cast_signed(), row };
        tag_keys(event).into_iter().map(|key| Self { key, place }).collect()
    }

    /// Not greater than any entry with this key.
    const fn first_of(key: i64) -> Self {
        Self { key, place: RowPosition { created_at: i64::MIN, row: i64::MIN } }
    }
}
