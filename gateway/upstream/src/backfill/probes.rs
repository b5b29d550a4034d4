//! Builds probes: queries of another shape than those that fetched a history, to check that it is complete.
//!
//! An empty answer proves little, because some relays apply `limit` first and remove hidden events
//! afterwards. A probe gets past a run of hidden events by naming other kinds, or by starting at another time.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Filter, PublicKey, kinds};

/// 2020-11-01. Nostr has no older events, so a span without a beginning is split here first.
pub(crate) const NOSTR_EPOCH: u64 = 1_604_188_800;
/// Relays are assumed to return at least this many events per filter.
pub(crate) const MIN_CAP: u64 = 10;
/// Kinds that relays show to all readers: notes first, then profiles, follows, reposts, reactions, articles.
pub(crate) const PUBLIC_KINDS: [u16; 6] = [1, 0, 3, 6, 7, 30_023];
/// Keeps a probe within the length of a message.
const MAX_KINDS: usize = 12;
/// Kinds, and authors, that are requested one by one.
pub(super) const MAX_PARTS: usize = 4;
/// Distance of the nearest time slice from the end of a span, in seconds.
const MIN_DISTANCE: f64 = 30.0;
/// An event may reach a relay this long after it was created without being late, in seconds.
const MAX_DELAY: u64 = 60;

/// Sets the bounds and the limit of a filter.
pub(super) fn bounded(filter: &Filter, span: Span, limit: u64) -> Filter {
    Filter {
        since: (span.from > 0).then_some(span.from),
        until: (span.until != u64::MAX).then_some(span.until),
        limit: Some(limit),
        ..filter.clone()
    }
}

/// Adds a second at each end, because some relays treat `since` or `until` as exclusive.
pub(super) const fn widened(span: Span) -> Span {
    Span { from: span.from.saturating_sub(1), until: span.until.saturating_add(1) }
}

pub(super) const fn second(at: u64) -> Span {
    Span { from: at, until: at }
}

/// Extends a span to a time.
pub(super) fn including(span: Option<Span>, at: u64) -> Option<Span> {
    Some(
        span.map_or(second(at), |span| Span { from: span.from.min(at), until: span.until.max(at) }),
    )
}

pub(super) const fn contains(span: Span, at: u64) -> bool {
    span.from <= at && at <= span.until
}

/// Up to two narrower filters: for the kinds that the relay has shown, and for others that it is likely to show.
pub(super) fn by_kinds(filter: &Filter, shown: &BTreeSet<u16>) -> Vec<Filter> {
    let likely: Vec<u16> = match &filter.kinds {
        Some(all) => {
            all.iter().copied().filter(|kind| !kinds::is_for_parties_only(*kind)).collect()
        }
        None => PUBLIC_KINDS.to_vec(),
    };
    let first = if shown.is_empty() { likely.first().copied() } else { None };
    let first: Vec<u16> = shown.iter().copied().chain(first).take(MAX_KINDS).collect();
    let mut others: Vec<u16> =
        likely.into_iter().filter(|kind| !first.contains(kind)).take(MAX_KINDS).collect();
    others.sort_unstable();
    [first, others]
        .into_iter()
        .filter(|kinds| !kinds.is_empty() && filter.kinds.as_ref() != Some(kinds))
        .map(|kinds| Filter { kinds: Some(kinds), ..filter.clone() })
        .collect()
}

/// Filters for single kinds and authors that the relay has shown. Only they can split a second.
pub(super) fn one_by_one(
    filter: &Filter,
    kinds: &BTreeSet<u16>,
    authors: &BTreeSet<PublicKey>,
) -> Vec<Filter> {
    let mut filters = Vec::new();
    for kind in kinds.iter().take(MAX_PARTS).filter(|_| kinds.len() > 1) {
        filters.push(Filter { kinds: Some(vec![*kind]), ..filter.clone() });
    }
    for author in authors.iter().take(MAX_PARTS).filter(|_| authors.len() > 1) {
        filters.push(Filter { authors: Some(vec![*author]), ..filter.clone() });
    }
    filters
}

/// Covers a span with up to `count` overlapping slices, at least two, that grow geometrically from its end.
/// With `both_ends`, as many more grow from its beginning.
pub(super) fn slices(span: Span, count: usize, now: u64, both_ends: bool) -> Vec<Span> {
    let end = span.until.min(now);
    let start = if NOSTR_EPOCH < end { span.from.max(NOSTR_EPOCH) } else { span.from };
    let length = end.saturating_sub(start);
    let steps = count.saturating_sub(2);
    let ratio = (length as f64 / MIN_DISTANCE).powf(1.0 / steps.max(1) as f64).max(2.0);
    let distances = std::iter::successors(Some(MIN_DISTANCE), |distance| Some(distance * ratio));
    let mut cuts = BTreeSet::from([end.saturating_sub(1)]);
    for distance in distances.take(steps).map(|distance| distance as u64) {
        if distance < length {
            cuts.insert(end - distance);
            cuts.extend(both_ends.then_some(start + distance));
        }
    }
    let Span { from, mut until } = widened(span);
    let mut slices = Vec::new();
    for cut in cuts.into_iter().rev().filter(|cut| (span.from..span.until).contains(cut)) {
        slices.push(Span { from: cut.saturating_sub(1), until });
        until = cut;
    }
    slices.push(Span { from, until });
    slices
}

/// Whether events that only a probe found were overlooked by the first query, which began at `started_at`.
/// A few recent ones may just have arrived in between.
pub(super) fn are_overlooked(times: &[u64], started_at: u64) -> bool {
    times.iter().any(|at| at.saturating_add(MAX_DELAY) < started_at)
        || times.iter().filter(|at| **at < started_at).count() as u64 >= MIN_CAP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_cover_a_span_even_with_exclusive_bounds() {
        let now = 1_800_000_000;
        for (from, until) in [(5, u64::MAX), (now - 900, now - 10), (70, 70), (now + 5, now + 9)] {
            for count in [0, 3, 18] {
                let slices = slices(Span { from, until }, count, now, false);
                assert!(slices.len() <= count.max(2), "{slices:?}");
                assert_eq!(slices[0].until, until.saturating_add(1));
                assert_eq!(slices.last().unwrap().from, from - 1);
                assert!(slices.windows(2).all(|two| two[0].from < two[1].until), "{slices:?}");
            }
        }
    }

    #[test]
    fn probes_by_kind_are_narrower_than_the_filter() {
        let probes = |filter: &str, shown: &[u16]| -> Vec<Vec<u16>> {
            let shown = shown.iter().copied().collect();
            let probes = by_kinds(&Filter::parse(filter).unwrap(), &shown);
            probes.into_iter().map(|probe| probe.kinds.unwrap()).collect()
        };
        assert_eq!(probes("{}", &[]), [vec![1], vec![0, 3, 6, 7, 30_023]]);
        assert_eq!(probes(r#"{"kinds":[1,4,7]}"#, &[7]), [vec![7], vec![1]]);
        assert!(probes(r#"{"kinds":[1]}"#, &[1]).is_empty());
    }
}
