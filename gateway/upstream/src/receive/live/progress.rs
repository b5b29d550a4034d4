//! Records the time for which the live events of each query are all committed.

use std::collections::{BTreeSet, HashMap, HashSet};

use nostr_gateway_pipeline::{Span, traits::store::upstream::QueryPartId};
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
            let live = self.open.iter().filter(|open| open.is_live && !open.signs.is_ignored);
            let live = live.map(|open| {
                let until = until.min(open.signs.works_until).min(open.tally.complete_until());
                (&open.filters[..], Span { from: open.since, until })
            });
            for (part, span) in all_live(&self.wanted, live) {
                // The next checkpoint covers the same time.
                let Ok(coverage) = backfill.coverage(part).await else { continue };
                let mut coverage = coverage.lock().await;
                coverage.add(span);
                coverage.save_if_due(&*backfill.store).await;
            }
        }
    }
}

/// The queries whose filters are all in live subscriptions, each with the time in which all of these have worked.
fn all_live<'a>(
    wanted: &[(QueryPartId, Filter)],
    live: impl Iterator<Item = (&'a [(QueryPartId, Filter)], Span)>,
) -> HashMap<QueryPartId, Span> {
    let live: Vec<_> = live.collect();
    let mut parts: HashMap<QueryPartId, Option<Span>> = HashMap::new();
    for filter in wanted {
        let open = live.iter().find(|(filters, _)| filters.contains(filter));
        let common = parts.entry(filter.0).or_insert(Some(Span { from: 0, until: u64::MAX }));
        *common = common.zip(open).map(|(common, (_, span))| Span {
            from: common.from.max(span.from),
            until: common.until.min(span.until),
        });
    }
    parts.into_iter().filter_map(|(part, span)| Some((part, span?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_live_when_all_its_filters_are() {
        let filter = |kind: u16| Filter { kinds: Some(vec![kind]), ..Filter::default() };
        let wanted: Vec<(QueryPartId, Filter)> =
            [(1, 0), (1, 1), (2, 2)].map(|(part, kind)| (part, filter(kind))).to_vec();
        let of =
            |live: &[(&[(QueryPartId, Filter)], Span)]| all_live(&wanted, live.iter().copied());
        let span = |from, until| Span { from, until };
        assert_eq!(of(&[]), HashMap::new());
        let (first, later) = ((&wanted[..1], span(10, 30)), span(20, 40));
        assert_eq!(of(&[first]), HashMap::new());
        assert_eq!(
            of(&[first, (&wanted[1..], later)]),
            HashMap::from([(1, span(20, 30)), (2, later)])
        );
        assert_eq!(of(&[first, (&wanted[2..], later)]), HashMap::from([(2, later)]));
        // This filter no longer belongs to the query.
        let former = [(1, filter(9))];
        assert_eq!(of(&[first, (&former[..], later)]), HashMap::new());
    }
}
