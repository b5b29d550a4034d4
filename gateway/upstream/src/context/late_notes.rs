//! Finds the notes that were stored, or entered a topic, after a pass had read their time. A running stream is
//! told of them at once, but forgets that when it stops.

use nostr_gateway_pipeline::{EventReader, Seq, StoreError};
use nostr_gateway_protocol::{EventId, Filter};

const PAGE: usize = 1_000;

pub(super) struct LateNotes<'r> {
    reader: &'r dyn EventReader,
    /// Selects the notes that the pass skips, wholly or in part.
    skipped: Filter,
    /// The log is read up to here.
    cursor: Seq,
    /// The head of the log when the pass began.
    end: Seq,
}

impl<'r> LateNotes<'r> {
    pub const fn new(reader: &'r dyn EventReader, skipped: Filter, cursor: Seq, end: Seq) -> Self {
        Self { reader, skipped, cursor, end }
    }

    pub const fn has_more(&self) -> bool {
        self.cursor < self.end
    }

    /// Returns the late notes in the next page of the log.
    pub async fn read(&mut self) -> Result<Vec<EventId>, StoreError> {
        let mut entries = self.reader.log_after(self.cursor, PAGE).await?;
        self.cursor = entries.last().map_or(self.end, |last| last.seq.min(self.end));
        entries.retain(|entry| entry.seq <= self.end && self.skipped.matches(&entry.event));
        Ok(entries.into_iter().map(|entry| entry.event.id).collect())
    }
}
