//! Transfers the requests to delete or to vanish that concern the events of a filter. As with a stream, they need not
//! match it.

use nostr_gateway_pipeline::{Span, StoreError};
use nostr_gateway_protocol::{Event, EventId, Filter, stream_filter};
use nostr_gateway_sys::clock::unix_now;

use super::{RelaySyncError, SyncRun, publish::IDS};
use crate::receive::relay_query::DELETION_LOOKBACK_S;

impl SyncRun<'_> {
    /// Fetches the requests, if that is wanted. Returns those that the relay lacks.
    pub(super) async fn compare_requests(&self) -> Result<Vec<EventId>, RelaySyncError> {
        let Some(all) = stream_filter::deletion_filter(self.filter) else { return Ok(Vec::new()) };
        let Some(since) = self.earliest_request(&all).await? else { return Ok(Vec::new()) };

        let filter = Filter { since: Some(since).filter(|since| *since > 0), ..all };
        let have = SyncRun { filter: &filter, ..*self }.compare().await;

        // These figures are about the events of the filter.
        {
            let mut counts = self.counts.change();
            (counts.here, counts.missing_here, counts.withheld) = (0, 0, 0);
        }
        Ok(self.concerned(have?).await?)
    }

    /// Whether an event from the relay belongs to this sync.
    pub(super) fn accepts(&self, event: &Event) -> bool {
        stream_filter::belongs_to(&self.wanted.filter, event)
    }

    /// From when on requests may have a target on either side. `None` if there is nothing to compare.
    async fn earliest_request(&self, requests: &Filter) -> Result<Option<u64>, RelaySyncError> {
        let mut times = Vec::new();
        if self.wanted.up {
            times.extend(self.oldest_stored(requests).await?);
        }

        // A public relay has very many. Older ones matter only if their targets were fetched before.
        if self.wanted.down && !self.wanted.dry_run {
            let is_narrow = requests.authors.is_some() || !requests.tags.is_empty();
            times.push(if is_narrow { 0 } else { unix_now().saturating_sub(DELETION_LOOKBACK_S) });
            times.extend(self.oldest_stored(self.filter).await?);
        }
        Ok(times.into_iter().min().map(|oldest| oldest.max(requests.since.unwrap_or(0))))
    }

    async fn oldest_stored(&self, filter: &Filter) -> Result<Option<u64>, RelaySyncError> {
        let run = SyncRun { filter, ..*self };
        let mut open: Vec<Span> = vec![run.span()];
        let mut oldest = None;
        while let Some((_, ids)) = run.reconciler().next_window(&mut open).await? {
            oldest = ids.first().map(|(created_at, _)| *created_at).or(oldest);
        }
        Ok(oldest)
    }

    /// Those of these stored requests that may concern events of the filter.
    async fn concerned(&self, ids: Vec<EventId>) -> Result<Vec<EventId>, StoreError> {
        let mut concerned = Vec::new();
        for ids in ids.chunks(IDS) {
            let requests = self.read(ids.to_vec()).await?;
            concerned
                .extend(requests.iter().filter(|event| self.accepts(event)).map(|event| event.id));
        }
        Ok(concerned)
    }
}
