//! The entries that the table may lack, shared by the writer and the readers.

use std::sync::Arc;

use parking_lot::Mutex;

use super::segment::Segment;

/// A [`TagWriter`](super::TagWriter) loads it. Without one, readers take what the table lacks from the events.
#[derive(Debug, Default)]
pub(crate) struct TagTail(Mutex<Option<Segments>>);

#[derive(Debug, Clone)]
pub(super) struct Segments {
    /// The events up to this row are in neither segment.
    pub after: i64,
    /// The segments lack entries that a snapshot from before this sequence number may need.
    pub purged_at: i64,
    /// Is being written to the table.
    pub closed: Arc<Segment>,
    /// Takes the entries of new events.
    pub open: Arc<Segment>,
}

impl TagTail {
    pub(super) fn get(&self) -> Option<Segments> {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, segments: Segments) {
        *self.0.lock() = Some(segments);
    }
}
