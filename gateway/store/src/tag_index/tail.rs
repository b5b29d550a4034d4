//! The entries that the table may lack, shared by the writer and the readers.

use std::sync::Arc;

use parking_lot::Mutex;

use super::segment::Segment;

/// Empty unless a [`TagWriter`](super::TagWriter) has loaded it. Readers then take what they need from the events.
#[derive(Debug, Default)]
pub(crate) struct TagTail(Mutex<Option<Segments>>);

#[derive(Debug, Clone)]
pub(super) struct Segments {
    /// The events up to this row are in neither segment.
    pub after: i64,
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
