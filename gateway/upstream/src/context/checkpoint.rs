//! Saves which notes of a query a relay has been asked about, and when it was last asked about the old ones.

use nostr_gateway_pipeline::{Seq, Span, StoreError, traits::store::upstream::QueryPartId};

use super::LIVE_S;
use crate::receive::UpstreamRelay;

/// Makes its key differ from that of the pass.
const OF_LOG: QueryPartId = 0x0000_0000_006c_6f67;

#[derive(Debug, Clone)]
pub(super) struct Checkpoint {
    key: QueryPartId,
    /// The context of all notes up to this log entry was requested, as far back as a pass has come.
    pub seq: Seq,
    /// When the answers to notes that are no longer live were last requested, in Unix seconds.
    pub old_notes_at: u64,
    /// The two as they are in the store, each as the end of a span.
    saved: Vec<Span>,
}

impl Checkpoint {
    /// `done` is the progress of the pass with this key.
    pub async fn load(
        relay: &UpstreamRelay,
        pass: QueryPartId,
        done: Option<Span>,
        head: Seq,
    ) -> Result<Self, StoreError> {
        let backfill = &relay.backfill;
        let key = pass ^ OF_LOG;
        let saved = backfill.store.covered_spans(backfill.key.clone(), key).await?;
        let passed_at = done.map_or(0, |done| done.until);
        let seq = saved.first().map_or(head, |span| span.until.min(head));
        let old_notes_at =
            saved.get(1).map_or(passed_at.saturating_sub(LIVE_S), |span| span.until.min(passed_at));
        Ok(Self { key, seq, old_notes_at, saved })
    }

    /// Makes it that of the pass with another key.
    pub fn move_to(&mut self, pass: QueryPartId) {
        self.key = pass ^ OF_LOG;
        self.saved.clear();
    }

    pub async fn save(&mut self, relay: &UpstreamRelay) -> Result<(), StoreError> {
        let spans = Vec::from([self.seq, self.old_notes_at].map(|until| Span { from: 0, until }));
        if spans != self.saved {
            let backfill = &relay.backfill;
            backfill
                .store
                .save_covered_spans(backfill.key.clone(), self.key, spans.clone())
                .await?;
            self.saved = spans;
        }
        Ok(())
    }
}
