//! Fetches the requests to delete or to vanish from an absence that was longer than a query's history. They may
//! concern events that the query has fetched before.

use nostr_gateway_pipeline::{Span, upstream_store::QueryPartId};
use nostr_gateway_protocol::{Filter, kinds};
use tokio::sync::Mutex as AsyncMutex;

use super::{Backfill, BackfillError, BackfillState, Coverage, Pager};
use crate::relay_query::QueryPart;

/// Makes the key of the last absence that was read differ from that of its query.
const OF_ABSENCE: QueryPartId = 0x6162_7365_6e63_6521;

impl Backfill<'_> {
    /// `since` is where the query's history begins now.
    pub(super) async fn missed_requests(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
    ) -> Result<(), BackfillError> {
        let Some(filter) = requests_in(&wanted.filter) else { return Ok(()) };
        let Some(absence) = coverage.lock().await.last_gap_before(since) else { return Ok(()) };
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
