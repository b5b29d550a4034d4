//! Fetches the requests to delete or to vanish from an absence that was longer than a query's history. They may
//! concern events that the query has fetched before.

use nostr_gateway_pipeline::{Span, StoreError, traits::store::upstream::QueryPartId};
use nostr_gateway_protocol::{Filter, kinds};
use nostr_gateway_sys::clock::unix_now;
use tokio::sync::Mutex as AsyncMutex;

use super::{Backfill, BackfillError, BackfillState, Coverage, Pager};
use crate::receive::relay_query::QueryPart;

/// Makes the key of the last absence that was read differ from that of its query.
const OF_ABSENCE: QueryPartId = 0x6162_7365_6e63_6521;
/// The key of the time when all queries to a relay were last complete, or else when it was first read. A query goes
/// back to it if it was stopped before it had saved any progress.
const COMPLETE_AT: QueryPartId = 0x636f_6d70_6c65_7465;

impl BackfillState {
    /// Must be called before a connection brings events.
    pub async fn record_first_read(&self) -> Result<(), StoreError> {
        match self.complete_at().await? {
            Some(_) => Ok(()),
            None => self.record_complete().await,
        }
    }

    pub async fn record_complete(&self) -> Result<(), StoreError> {
        let span = Span { from: 0, until: unix_now() };
        self.store.save_covered_spans(self.key.clone(), COMPLETE_AT, vec![span]).await
    }

    async fn complete_at(&self) -> Result<Option<u64>, StoreError> {
        let spans = self.store.covered_spans(self.key.clone(), COMPLETE_AT).await?;
        Ok(spans.last().map(|span| span.until))
    }
}

impl Backfill<'_> {
    /// `since` is where the query's history begins now.
    pub(super) async fn missed_requests(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
    ) -> Result<(), BackfillError> {
        let Some(filter) = requests_in(&wanted.filter) else { return Ok(()) };
        let complete_at = self.backfill.complete_at().await?;
        let absence = coverage.lock().await.last_gap_before(since, complete_at);
        let Some(absence) = absence else { return Ok(()) };
        let BackfillState { store, key, .. } = self.backfill;
        let read = store.covered_spans(key.clone(), wanted.part ^ OF_ABSENCE).await?;
        if read.last().is_some_and(|read| read.until >= absence.until) {
            return Ok(());
        }

        // Older requests would be refused, or their targets are evicted.
        let from = absence.from.max(self.kept_since()).max(wanted.filter.since.unwrap_or(0));
        let mut pager = Pager::new(&self.batch, &filter, Span { from, ..absence });
        while !self.read_page(wanted, &mut pager).await?.0.is_last {}
        self.confirm().await?;
        Ok(store.save_covered_spans(key.clone(), wanted.part ^ OF_ABSENCE, vec![absence]).await?)
    }
}

/// Narrows a filter to the requests among its events. `None` if it has a query of its own for them.
fn requests_in(filter: &Filter) -> Option<Filter> {
    let mut kinds = vec![kinds::DELETION, kinds::VANISH];
    kinds.retain(|kind| filter.kinds.as_ref().is_none_or(|selected| selected.contains(kind)));
    (!kinds.is_empty()).then(|| Filter { kinds: Some(kinds), ..filter.clone() })
}
