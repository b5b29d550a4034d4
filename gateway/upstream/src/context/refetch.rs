//! Saves how far the context of a query's notes has been requested again, after entries of the journal.

use nostr_gateway_pipeline::{
    Span, StoreError, refetch::Source, traits::store::upstream::QueryPartId,
};

use crate::receive::UpstreamRelay;

/// Makes its key differ from that of the pass.
const OF_REFETCH: QueryPartId = 0x0072_6566_6574_6368;

#[derive(Debug)]
pub(super) struct ContextRefetch {
    key: QueryPartId,
    /// The last entry that `pending` includes.
    handled: u64,
    pub pending: Option<PendingRefetch>,
    /// As it is in the store: the number as the end of a span, and then what is pending.
    saved: Vec<Span>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PendingRefetch {
    /// The context that was created from this time on is missing, for notes of any age.
    pub since: u64,
    /// Newer notes have had their turn.
    pub notes_until: u64,
}

impl ContextRefetch {
    /// A pass without progress asks for everything anyway.
    pub async fn load(
        relay: &UpstreamRelay,
        pass: QueryPartId,
        has_progress: bool,
    ) -> Result<Self, StoreError> {
        let backfill = &relay.backfill;
        let key = pass ^ OF_REFETCH;
        let saved = backfill.store.covered_spans(backfill.key.clone(), key).await?;
        let mut handled = saved.first().map_or(0, |span| span.until);
        let mut pending =
            saved.get(1).map(|span| PendingRefetch { since: span.from, notes_until: span.until });

        let source = Source::Context(backfill.key.clone());
        for entry in backfill.store.refetch_entries(source, handled).await? {
            let since = pending.map_or(u64::MAX, |pending| pending.since).min(entry.span.from);
            pending = Some(PendingRefetch { since, notes_until: u64::MAX });
            handled = entry.number;
        }
        Ok(Self { key, handled, pending: pending.filter(|_| has_progress), saved })
    }

    /// Records that only the notes up to this time are left; `None` if none is.
    pub fn advance(&mut self, notes_until: Option<u64>) {
        self.pending = self.pending.zip(notes_until).map(|(pending, until)| PendingRefetch {
            notes_until: pending.notes_until.min(until),
            ..pending
        });
    }

    pub async fn save(&mut self, relay: &UpstreamRelay) -> Result<(), StoreError> {
        let mut spans =
            Vec::from_iter((self.handled > 0).then_some(Span { from: 0, until: self.handled }));
        spans.extend(
            self.pending.map(|pending| Span { from: pending.since, until: pending.notes_until }),
        );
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
