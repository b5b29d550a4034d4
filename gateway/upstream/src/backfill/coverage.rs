//! Records the spans of time for which all events of a relay are committed here.

use std::{collections::BTreeSet, time::Duration};

use nostr_gateway_pipeline::{
    Span, StoreError,
    traits::store::upstream::{MAX_SPANS, QueryPartId, StreamRelay, UpstreamStore},
};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

/// The end of each complete span is requested again by every backfill, in seconds. `look_back.rs` finds events
/// that are later than this.
pub(super) const OVERLAP: u64 = 15 * 60;
/// Spans that are saved. One slot is left for the start of the oldest one.
const MAX_SAVED_SPANS: usize = MAX_SPANS - 1;
/// Spans that may be cut out at once; of more, neighbors are merged. Each cut adds a span, and of too many
/// spans some would be dropped.
const MAX_INVALIDATED: usize = 4;
/// A span that ends further in the future was recorded by a clock that was ahead, in seconds.
const CLOCK_TOLERANCE: u64 = 60;
/// The least time between two writes.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The complete spans of one query to a relay.
pub(crate) struct Coverage {
    key: StreamRelay,
    pub part: QueryPartId,
    /// Oldest first, with gaps between them.
    spans: Vec<Span>,
    /// Start of the oldest span, whatever was cut out of it since.
    started_at: Option<u64>,
    /// Spans that were cut out since the last fetch started.
    cuts: Vec<Span>,
    /// Has unsaved changes.
    changed: bool,
    written: Option<Instant>,
}

impl Coverage {
    pub async fn load(
        store: &dyn UpstreamStore,
        key: StreamRelay,
        part: QueryPartId,
    ) -> Result<Self, StoreError> {
        let kept = store.covered_spans(key.clone(), part).await?;
        Ok(Self::read(key, part, kept))
    }

    fn read(key: StreamRelay, part: QueryPartId, kept: Vec<Span>) -> Self {
        let (mut spans, mut started_at) = (Vec::new(), None);
        for span in kept {
            if is_empty(span) {
                started_at = Some(span.until);
            } else {
                add(&mut spans, span);
            }
        }
        let started_at = started_at.or(spans.first().map(|span| span.from));
        Self { key, part, spans, started_at, cuts: Vec::new(), changed: false, written: None }
    }

    /// Format for the store: the start is an empty span if no other span starts there.
    fn to_keep(&self) -> Vec<Span> {
        let first = self.spans.first().map(|span| span.from);
        let beginning = self.started_at.filter(|_| self.started_at != first);
        let beginning = beginning.map(|at| Span { from: at.saturating_add(1), until: at });
        self.spans.iter().copied().chain(beginning).collect()
    }

    /// Must be called before the missing spans are fetched, which then include all earlier cuts.
    pub fn begin(&mut self) {
        self.drop_future(unix_now());
        self.cuts.clear();
    }

    pub fn spans(&self) -> Vec<Span> {
        self.spans.clone()
    }

    /// Goes back to earlier spans, so that everything since is fetched again.
    pub fn restore(&mut self, spans: Vec<Span>) {
        (self.spans, self.changed) = (spans, true);
    }

    /// Adds a complete span.
    pub fn add(&mut self, span: Span) {
        if !is_empty(span) {
            add(&mut self.spans, span);
            self.started_at =
                Some(self.started_at.map_or(span.from, |started_at| started_at.min(span.from)));
            self.changed = true;
            // Events of it may have failed after it was read.
            for cut in self.cuts.clone() {
                self.cut_out(cut);
            }
        }
    }

    /// Adds a complete page of a gap; pages come newest first. A gap starts inside the complete span before
    /// it, to request the end of that span again. Until [`Self::add`] completes the gap, a second between the
    /// two stays missing: if they became one span, that end would not be requested again.
    pub fn add_page(&mut self, page: Span, gap: Span) {
        let is_before =
            |span: &&Span| span.from < gap.from && gap.from <= span.until.saturating_add(1);
        let before = self.spans.iter().find(is_before);
        let edge = before.map_or(gap.from, |before| before.until.saturating_add(1));
        self.add(page);
        if !is_empty(page) && gap.from < page.from {
            self.cut_out(Span { from: edge, until: edge.max(page.from - 1) });
        }
    }

    /// Cuts out times at which events were created that could not be stored.
    pub fn cut(&mut self, times: &BTreeSet<u64>) {
        let mut cuts = std::mem::take(&mut self.cuts);
        cuts.extend(times.iter().map(|at| Span { from: *at, until: *at }));
        self.cuts = coalesce(cuts);
        for cut in self.cuts.clone() {
            self.cut_out(cut);
        }
    }

    /// Cuts out everything from this time on.
    pub fn cut_from(&mut self, from: u64) {
        self.cut_out(Span { from, until: u64::MAX });
    }

    pub fn cut_before(&mut self, time: u64) {
        if let Some(until) = time.checked_sub(1) {
            self.cut_out(Span { from: 0, until });
        }
    }

    /// Drops the spans of a clock that was ahead as a whole, because it is unknown when they really ended.
    fn drop_future(&mut self, now: u64) {
        let is_future = |span: &&Span| span.until > now.saturating_add(CLOCK_TOLERANCE);
        if let Some(Span { from, .. }) = self.spans.iter().find(is_future).copied() {
            self.cut_from(from);
        }
        self.started_at = self.started_at.map(|at| at.min(now));
    }

    fn cut_out(&mut self, out: Span) {
        for span in std::mem::take(&mut self.spans) {
            if span.until < out.from || out.until < span.from {
                self.spans.push(span);
                continue;
            }
            self.changed = true;
            if span.from < out.from {
                self.spans.push(Span { until: out.from - 1, ..span });
            }
            if out.until < span.until {
                self.spans.push(Span { from: out.until + 1, ..span });
            }
        }
        forget(&mut self.spans);
    }

    /// Saves changes, but not too often.
    pub async fn save_if_due(&mut self, store: &dyn UpstreamStore) {
        if self.written.is_none_or(|at| at.elapsed() >= MIN_SAVE_INTERVAL) {
            self.save(store).await;
        }
    }

    /// Saves changes. If that fails, the same events are fetched again some day.
    pub async fn save(&mut self, store: &dyn UpstreamStore) {
        if !self.changed {
            return;
        }
        self.written = Some(Instant::now());
        match store.save_covered_spans(self.key.clone(), self.part, self.to_keep()).await {
            Ok(()) => self.changed = false,
            Err(error) => {
                let (stream, url) = (&*self.key.stream, &*self.key.url);
                tracing::warn!(stream, url, %error, "cannot save the backfill progress");
            }
        }
    }

    /// The earliest time from which events were fetched; `None` if nothing is known about this relay.
    pub fn started_at(&self) -> Option<u64> {
        self.started_at
    }

    /// The newest incomplete span that follows a complete one, as far as it lies before a time. If no span has ended
    /// before that time, the gap begins at `complete_at`.
    pub fn last_gap_before(&self, time: u64, complete_at: Option<u64>) -> Option<Span> {
        let ended = self.spans.partition_point(|span| span.until.saturating_add(1) < time);
        let (before, after) = self.spans.split_at(ended);
        let start = before.last().map(|span| span.until).or(complete_at)?;
        let end = after.first().map_or(time, |next| next.from.min(time));
        (start < end).then(|| Span { from: start.saturating_sub(OVERLAP), until: end })
    }

    /// The incomplete spans since a time, newest first. The first one has no end.
    pub fn missing(&self, since: u64) -> Vec<Span> {
        let mut missing = Vec::new();
        let mut until = u64::MAX;
        for span in self.spans.iter().rev() {
            let end = span.until.saturating_sub(OVERLAP).max(since.saturating_sub(1));
            if span.from > end {
                // All of it is in the overlap.
                continue;
            }
            if end < until {
                missing.push(Span { from: (end + 1).max(since), until });
            }
            if span.from <= since {
                return missing;
            }
            until = span.from - 1;
        }
        missing.push(Span { from: since, until });
        missing
    }
}

const fn is_empty(span: Span) -> bool {
    span.until < span.from
}

/// Adds a span, and merges those that touch.
pub(super) fn add(spans: &mut Vec<Span>, new: Span) {
    let mut new = new;
    spans.retain(|span| {
        let apart =
            span.until.saturating_add(1) < new.from || new.until.saturating_add(1) < span.from;
        if !apart {
            new.from = new.from.min(span.from);
            new.until = new.until.max(span.until);
        }
        apart
    });
    let at = spans.partition_point(|span| span.from < new.from);
    spans.insert(at, new);
    forget(spans);
}

/// Drops the shortest of too many spans, because they are the fastest to fetch again. The newest one stays,
/// because it may be growing.
fn forget(spans: &mut Vec<Span>) {
    while spans.len() > MAX_SAVED_SPANS {
        let others = spans[..spans.len() - 1].iter().enumerate();
        let shortest = others.min_by_key(|(_, span)| span.until - span.from);
        let Some(at) = shortest.map(|(at, _)| at) else { return };
        spans.remove(at);
    }
}

/// Merges spans until there are at most [`MAX_INVALIDATED`], adding as little time as possible.
fn coalesce(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable_by_key(|span| (span.from, span.until));
    while spans.len() > MAX_INVALIDATED {
        let gaps = spans.windows(2).map(|two| two[1].from.saturating_sub(two[0].until));
        let Some((at, _)) = gaps.enumerate().min_by_key(|(_, gap)| *gap) else { break };
        let next = spans.remove(at + 1);
        spans[at].until = spans[at].until.max(next.until);
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{backfill::Pending, receive::intake::IntakeResult};

    fn span(from: u64, until: u64) -> Span {
        Span { from, until }
    }

    fn coverage(spans: &[Span]) -> Coverage {
        let key = StreamRelay { stream: "s".into(), url: "ws://a".into() };
        Coverage::read(key, 1, spans.to_vec())
    }

    #[test]
    fn touching_spans_are_merged_and_the_shortest_dropped() {
        let spans = [span(10, 20), span(40, 50), span(21, 30), span(0, 5), span(45, 60)];
        assert_eq!(coverage(&spans).spans, [span(0, 5), span(10, 30), span(40, 60)]);
        assert_eq!(coverage(&[span(10, 20), span(0, u64::MAX)]).spans, [span(0, u64::MAX)]);
        let many: Vec<Span> = (1..100).map(|n| span(100 * n, 100 * n + 1)).collect();
        let past = span(0, 50);
        let kept = [&[past], &many[99 - (MAX_SAVED_SPANS - 1)..]].concat();
        assert_eq!(coverage(&[&[past], &many[..]].concat()).spans, kept);
    }

    #[test]
    fn spans_of_a_clock_that_was_ahead_are_fetched_again() {
        let day = 86_400;
        let mut ahead = coverage(&[span(0, day), span(2 * day, 5 * day)]);
        ahead.drop_future(5 * day - CLOCK_TOLERANCE);
        assert_eq!(ahead.spans.len(), 2);
        ahead.drop_future(4 * day);
        assert_eq!(ahead.missing(0), [span(day - OVERLAP + 1, u64::MAX)]);
        let mut started_ahead = coverage(&[span(5 * day, 6 * day)]);
        started_ahead.drop_future(4 * day);
        assert_eq!(started_ahead.started_at(), Some(4 * day));
    }

    #[test]
    fn missing_spans_overlap_complete_ones() {
        let day = 86_400;
        let ends = |spans: &[Span], since| coverage(spans).missing(since);
        assert_eq!(ends(&[], 0), [span(0, u64::MAX)]);
        assert_eq!(ends(&[], 7), [span(7, u64::MAX)]);
        assert_eq!(ends(&[span(0, day)], 0), [span(day - OVERLAP + 1, u64::MAX)]);
        assert_eq!(
            ends(&[span(0, day), span(2 * day, 3 * day)], 0),
            [span(3 * day - OVERLAP + 1, u64::MAX), span(day - OVERLAP + 1, 2 * day - 1)]
        );
        // Paging was interrupted.
        assert_eq!(
            ends(&[span(2 * day, 3 * day)], day),
            [span(3 * day - OVERLAP + 1, u64::MAX), span(day, 2 * day - 1)]
        );
        assert_eq!(ends(&[span(0, 3 * day)], 5 * day), [span(5 * day, u64::MAX)]);
        // A span that lies in its own overlap is ignored.
        assert_eq!(ends(&[span(day, day + 5)], 0), [span(0, u64::MAX)]);
    }

    /// The connection ends, or a plugin fails on a late event, after some pages are complete.
    #[test]
    fn an_overlap_is_complete_only_after_it_was_fetched_again() {
        let day = 86_400;
        let mut coverage = coverage(&[span(0, day)]);
        let gap = coverage.missing(0)[0];
        coverage.add_page(span(day + 3_000, day + 4_000), gap);
        assert_eq!(coverage.spans, [span(0, day), span(day + 3_000, day + 4_000)]);
        coverage.add_page(span(day - 60, day + 2_999), gap);
        let newest = span(day + 4_000 - OVERLAP + 1, u64::MAX);
        assert_eq!(coverage.missing(0), [newest, span(gap.from, day + 1)]);
        // The whole gap was fetched, but a late event could not be stored.
        coverage.add(span(gap.from, day + 4_000));
        coverage.cut(&BTreeSet::from([day - 70]));
        coverage.begin();
        assert_eq!(coverage.missing(0), [newest, span(day - 70 - OVERLAP, day - 70)]);
    }

    /// A quiet relay returns nearly everything that is missing on the first page.
    #[test]
    fn repeated_interruptions_do_not_enlarge_the_missing_spans() {
        let day = 86_400;
        for pause in [60, 1_000] {
            let mut coverage = coverage(&[span(0, day)]);
            for now in (1..1_000).map(|times| day + times * pause) {
                coverage.begin();
                let gap = coverage.missing(0)[0];
                coverage.add_page(span(gap.from + 10, now), gap);
                let missing = coverage.missing(0);
                // Late events are requested until they have come, and nothing older.
                assert_eq!(missing.last().unwrap().from, day - OVERLAP + 1);
                let seconds: u64 =
                    missing.iter().map(|gap| gap.until.min(now) + 1 - gap.from).sum();
                assert!(seconds <= now - day + OVERLAP, "{seconds} at {now}");
            }
        }
    }

    /// The event came live, and is older than the overlap.
    #[test]
    fn an_old_event_that_could_not_be_stored_is_missing() {
        let day = 86_400;
        let mut coverage = coverage(&[span(0, 10 * day)]);
        coverage.cut(&BTreeSet::from([3 * day]));
        coverage.begin();
        let newest = span(10 * day - OVERLAP + 1, u64::MAX);
        assert_eq!(coverage.missing(0), [newest, span(3 * day - OVERLAP, 3 * day)]);
        coverage.add(span(3 * day - OVERLAP, 3 * day));
        assert_eq!(coverage.missing(0), [newest]);
        coverage.begin();
        coverage.cut(&BTreeSet::from([0, 10 * day, 11 * day]));
        assert_eq!(coverage.spans, [span(1, 10 * day - 1)]);
    }

    /// A stream without history starts with a single second. When that is cut out, it is still fetched, even
    /// after a restart.
    #[test]
    fn the_start_is_known_without_any_complete_span() {
        let mut coverage = coverage(&[]);
        assert_eq!(coverage.started_at(), None);
        coverage.add(span(50, 50));
        assert_eq!(coverage.to_keep(), [span(50, 50)]);
        coverage.cut(&BTreeSet::from([50]));
        assert!(coverage.spans.is_empty());
        let mut again = super::tests::coverage(&coverage.to_keep());
        for coverage in [&coverage, &again] {
            assert_eq!(coverage.started_at(), Some(50));
            assert_eq!(coverage.missing(50), [span(50, u64::MAX)]);
        }
        again.add(span(60, 90));
        assert_eq!(super::tests::coverage(&again.to_keep()).started_at(), Some(50));
        again.add(span(50, 59));
        assert_eq!(again.to_keep(), [span(50, 90)]);
    }

    #[test]
    fn neighboring_cuts_are_merged() {
        let mut coverage = coverage(&[span(0, 100_000)]);
        coverage.cut(&BTreeSet::from([10, 20, 30, 5_000, 70_000, 70_001, 90_000]));
        let left = [(0, 9), (31, 4_999), (5_001, 69_999), (70_002, 89_999), (90_001, 100_000)];
        assert_eq!(coverage.spans, left.map(|(from, until)| span(from, until)));
    }

    /// The span had been read before one of its live events failed.
    #[test]
    fn earlier_cuts_apply_to_spans_that_are_added_later() {
        let mut coverage = coverage(&[]);
        coverage.begin();
        coverage.cut(&BTreeSet::from([50]));
        coverage.add(span(0, 100));
        assert_eq!(coverage.spans, [span(0, 49), span(51, 100)]);
        coverage.begin();
        coverage.add(span(50, 50));
        assert_eq!(coverage.spans, [span(0, 100)]);
    }

    #[test]
    fn a_span_is_complete_when_all_its_events_are() {
        let mut pending = Pending::default();
        let (a, b, c) = (pending.open(), pending.open(), pending.open());
        for mark in [a, a, b, c] {
            pending.sent(mark);
        }
        pending.ended(a, Some(span(20, 30)));
        pending.ended(b, Some(span(10, 19)));
        assert_eq!(pending.settled(&[(a, IntakeResult::Done), (b, IntakeResult::Done)]), 0);
        assert!(pending.complete().is_empty(), "an event of the first is under way");
        pending.settled(&[(a, IntakeResult::Done)]);
        assert_eq!(pending.complete(), [span(20, 30), span(10, 19)]);
        assert_eq!(pending.settled(&[(c, IntakeResult::Failed(5))]), 1);
        pending.ended(c, Some(span(0, 9)));
        assert!(pending.complete().is_empty(), "one of its events failed");
        let d = pending.open();
        pending.ended(d, Some(span(0, 9)));
        assert_eq!(pending.complete(), [span(0, 9)]);
    }

    /// The next page starts with the last second of this one, and does not bring the same events again.
    #[test]
    fn the_last_second_of_a_failed_page_is_incomplete() {
        let mut pending = Pending::default();
        // The second page completes that second, or ends within it.
        for (second, third) in [(span(20, 20), span(0, 19)), (span(21, 20), span(0, 20))] {
            let first = pending.open();
            pending.sent(first);
            pending.ended(first, Some(span(21, 30)));
            pending.settled(&[(first, IntakeResult::Failed(20))]);
            for page in [second, third] {
                let mark = pending.open();
                pending.ended(mark, Some(page));
            }
            let mut coverage = coverage(&[]);
            pending.complete().into_iter().for_each(|span| coverage.add(span));
            assert_eq!(coverage.spans, [span(0, 19)]);
        }
    }
}
