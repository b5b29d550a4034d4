//! Finds the notes that were stored after a pass had read their time, such as an old note that a member posts.
//! A running stream is told of them at once, but forgets that when it stops.

use nostr_gateway_pipeline::{Seq, Span, StoreError, upstream_store::QueryPartId};
use nostr_gateway_protocol::{EventId, Filter};

use crate::relay::UpstreamRelay;

const PAGE: usize = 1_000;
/// Makes the key of the log position differ from that of the pass.
const OF_LOG: QueryPartId = 0x0000_0000_006c_6f67;

pub(super) struct LateNotes<'r> {
    relay: &'r UpstreamRelay,
    key: QueryPartId,
    /// Selects the notes that the pass skips, wholly or in part.
    skipped: Filter,
    /// The log is read up to here.
    position: Seq,
    saved: Option<Seq>,
    /// The head of the log when the pass began. Later entries are left to the next one.
    end: Seq,
}

impl<'r> LateNotes<'r> {
    /// `skipped` is `None` if the pass with this key reads all notes.
    pub async fn load(
        relay: &'r UpstreamRelay,
        pass: QueryPartId,
        skipped: Option<Filter>,
    ) -> Result<Self, StoreError> {
        let backfill = &relay.backfill;
        let key = pass ^ OF_LOG;
        let end = *backfill.reader.head().borrow();
        let saved = backfill.store.covered_spans(backfill.key.clone(), key).await?;
        let saved = saved.last().map(|read| read.until);
        let position = match (&skipped, saved) {
            (Some(_), Some(saved)) => saved.min(end),
            _ => end,
        };
        Ok(Self { relay, key, skipped: skipped.unwrap_or_default(), position, saved, end })
    }

    pub const fn has_more(&self) -> bool {
        self.position < self.end
    }

    /// Returns the late notes in the next page of the log.
    pub async fn read(&mut self) -> Result<Vec<EventId>, StoreError> {
        let mut entries = self.relay.backfill.reader.log_after(self.position, PAGE).await?;
        self.position = entries.last().map_or(self.end, |last| last.seq.min(self.end));
        entries.retain(|entry| entry.seq <= self.end && self.skipped.matches(&entry.event));
        Ok(entries.into_iter().map(|entry| entry.event.id).collect())
    }

    /// Saves that the context of all notes that were read has been requested.
    pub async fn save(&mut self) -> Result<(), StoreError> {
        if self.saved != Some(self.position) {
            let backfill = &self.relay.backfill;
            let read = Span { from: 0, until: self.position };
            backfill.store.save_covered_spans(backfill.key.clone(), self.key, vec![read]).await?;
            self.saved = Some(self.position);
        }
        Ok(())
    }
}
