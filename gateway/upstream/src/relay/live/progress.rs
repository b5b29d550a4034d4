//! Records the time for which the live events of each query are all committed.

use std::collections::{BTreeSet, HashMap, HashSet};

use nostr_gateway_pipeline::{Span, upstream_store::QueryPartId};
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::clock::unix_now;

use super::LiveSubscriptions;

impl LiveSubscriptions<'_> {
    /// Records how far live events are complete, once all of them are committed.
    pub(super) async fn settle(&mut self) {
        let settled = self.intake_batch.take_settled();
        if self.pending.settled(&settled) > 0 {
            // Events that could not be stored must be fetched again, so no span that contains them is
            // complete. The subscription that returned them may have ended.
            let parts: HashSet<QueryPartId> = self.wanted.iter().map(|(part, _)| *part).collect();
            // They may be older than the overlap of the backfill.
            let failed: BTreeSet<u64> =
                settled.iter().filter_map(|(_, how)| how.failed()).collect();
            let backfill = &self.relay.backfill;
            for part in &parts {
                // A coverage that cannot be loaded is not extended either.
                let Ok(coverage) = backfill.coverage(*part).await else { continue };
                let mut coverage = coverage.lock().await;
                coverage.cut(&failed);
                coverage.save(&*backfill.store).await;
            }
            self.signals.missed(parts);
            let now = unix_now();
            self.open.iter_mut().for_each(|open| open.since = now);
        }
        let backfill = &self.relay.backfill;
        for Span { until, .. } in self.pending.complete() {
            let live = self.open.iter().filter(|open| open.is_live);
            let live = live.map(|open| (&open.filters[..], open.since));
            for (part, from) in all_live(&self.wanted, live) {
                // The next checkpoint covers the same time.
                let Ok(coverage) = backfill.coverage(part).await else { continue };
                let mut coverage = coverage.lock().await;
                coverage.add(Span { from, until });
                coverage.save_if_due(&*backfill.store).await;
            }
        }
    }
}

/// The queries whose filters are all in live subscriptions, and since when.
fn all_live<'a>(
    wanted: &[(QueryPartId, Filter)],
    live: impl Iterator<Item = (&'a [(QueryPartId, Filter)], u64)>,
) -> HashMap<QueryPartId, u64> {
    let live: Vec<_> = live.collect();
    let mut parts: HashMap<QueryPartId, Option<u64>> = HashMap::new();
    for filter in wanted {
        let open = live.iter().find(|(filters, _)| filters.contains(filter));
        let since = parts.entry(filter.0).or_insert(Some(0));
        *since = since.zip(open).map(|(since, (_, from))| since.max(*from));
    }
    parts.into_iter().filter_map(|(part, since)| Some((part, since?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_live_when_all_its_filters_are() {
        let filter = |kind: u16| Filter { kinds: Some(vec![kind]), ..Filter::default() };
        let wanted: Vec<(QueryPartId, Filter)> =
            [(1, 0), (1, 1), (2, 2)].map(|(part, kind)| (part, filter(kind))).to_vec();
        let of = |live: &[(&[(QueryPartId, Filter)], u64)]| all_live(&wanted, live.iter().copied());
        assert_eq!(of(&[]), HashMap::new());
        let first = (&wanted[..1], 10);
        assert_eq!(of(&[first]), HashMap::new());
        assert_eq!(of(&[first, (&wanted[1..], 20)]), HashMap::from([(1, 20), (2, 20)]));
        assert_eq!(of(&[first, (&wanted[2..], 20)]), HashMap::from([(2, 20)]));
        // This filter no longer belongs to the query.
        let former = [(1, filter(9))];
        assert_eq!(of(&[first, (&former[..], 20)]), HashMap::new());
    }
}
