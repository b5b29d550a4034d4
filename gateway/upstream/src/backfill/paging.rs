//! Pages back through a relay's events, newest first (NIP-01 `until` and `limit`).
//!
//! The next page is requested while the events of the last one are in flight. A stream's cursor moves when
//! all of them are committed. A page may end in the middle of a second, so the next page starts with that
//! second.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, Prefix};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::Mutex as AsyncMutex,
    time::{Instant, sleep},
};

use super::{Backfill, BackfillError, Coverage, Failed, Pending};
use crate::{
    client::{Item, RelayClient},
    intake::IntakeBatch,
    relay_query::{self, QueryPart},
};

/// Page size for a relay that does not announce a limit.
const PAGE: u64 = 500;
/// The largest page size in any case...
const MAX_PAGE: u64 = 1_000;
/// ... except for a single second with more events.
const MAX_CROWDED_PAGE: u64 = 8_000;
/// How often to retry when the relay is rate-limiting.
const MAX_RETRIES: u32 = 5;
/// Paging fails after this many consecutive pages without an EOSE.
const MAX_PAGES_WITHOUT_EOSE: u32 = 5;
/// Total time that a relay may take for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The answer to the request for a page.
#[derive(Debug, Default)]
struct Page {
    /// The relay announced that it has no more events (NIP-67).
    is_complete: bool,
    /// Why there was no EOSE: the relay fell silent, took too long, or sent far more than was requested.
    problem: Option<&'static str>,
    /// Number of events, including those that were on the previous page, too.
    count: u64,
    /// Events that were not on the previous page.
    fresh: u64,
    submitted: u64,
    mismatched: u64,
    /// `created_at` of the oldest event.
    oldest: u64,
    /// Ids of the events of that second.
    of_oldest: HashSet<EventId>,
    /// The events came newest first.
    ordered: bool,
}

/// Where the next page starts.
#[derive(Debug, PartialEq, Eq)]
enum PageStart {
    Until(u64),
    /// The page is full of events of this second: the same request would return the same page.
    Crowded(u64),
    Done,
}

/// Progress after a page, whose events may still be in flight.
#[derive(Default)]
pub(crate) struct PageProgress {
    /// All events created since then were received.
    pub reached: u64,
    /// Events that were submitted.
    pub submitted: u64,
    /// Seconds with more events than the relay returns at once.
    pub cut_seconds: Vec<u64>,
    /// What the relay did wrong.
    pub problem: Option<&'static str>,
    pub is_last: bool,
}

/// Requests all events of a time span, page by page.
pub(crate) struct Pager<'r> {
    client: &'r RelayClient,
    filter: &'r Filter,
    from: u64,
    until: Option<u64>,
    /// The `limit` of the next page, and its usual and largest values.
    limit: u64,
    usual: u64,
    largest: u64,
    /// Ids of the events of the last second on the previous page.
    boundary: HashSet<EventId>,
    /// The only second on the previous page, if that had room for older events.
    lone: Option<u64>,
    /// Pages in a row without an EOSE.
    endless: u32,
}

impl<'r> Pager<'r> {
    /// The filter must fit into a message, see [`fitting`]. Its `since` is ignored.
    pub fn new(client: &'r RelayClient, filter: &'r Filter, span: Span) -> Self {
        // Without an end, so that events dated in the future are fetched, too.
        let end = span.until.min(filter.until.unwrap_or(u64::MAX));
        let max_limit = client.limits().max_limit;
        let usual = max_limit.map_or(PAGE, |max| max.min(MAX_PAGE));
        Self {
            client,
            filter,
            from: span.from,
            until: (end != u64::MAX).then_some(end),
            limit: usual,
            usual,
            largest: max_limit.map_or(MAX_CROWDED_PAGE, |max| max.min(MAX_CROWDED_PAGE)),
            boundary: HashSet::new(),
            lone: None,
            endless: 0,
        }
    }

    /// Requests the next page, and submits the events that `takes` accepts with this mark. If the relay
    /// refuses, the call can be repeated.
    pub async fn next_page(
        &mut self,
        intake_batch: &mut IntakeBatch<'_>,
        mark: u64,
        takes: impl FnMut(&Event) -> bool,
    ) -> Result<PageProgress, BackfillError> {
        if self.until.is_some_and(|until| until < self.from) {
            // The filter matches nothing in this span.
            let reached = self.from;
            return Ok(PageProgress { reached, is_last: true, ..PageProgress::default() });
        }
        let page = self.request(intake_batch, mark, takes).await?;
        let mut cut_seconds = Vec::new();
        if let Some(second) = self.lone.take().filter(|_| page.count > 0) {
            // There are older events, so the relay returns fewer at once than requested.
            cut_seconds.push(second);
        }
        self.endless = if page.problem.is_some() { self.endless + 1 } else { 0 };
        if let Some(problem) = page.problem
            && (self.endless >= MAX_PAGES_WITHOUT_EOSE || !page.ordered)
        {
            return Err(BackfillError::Misbehaved(problem.to_owned()));
        }
        let next = next(&page, self.limit, self.until, self.from);
        let next = match next.map_err(BackfillError::Misbehaved)? {
            PageStart::Crowded(at) if self.limit < self.largest => {
                self.limit = self.largest;
                PageStart::Until(at)
            }
            PageStart::Crowded(at) => {
                cut_seconds.push(at);
                self.limit = self.usual;
                below(at, self.from)
            }
            next => {
                // If the same second follows, its events would fill a smaller page again and again.
                if !matches!(next, PageStart::Until(at) if self.until == Some(at)) {
                    self.limit = self.usual;
                }
                self.lone =
                    matches!(next, PageStart::Until(at) if at < page.oldest).then_some(page.oldest);
                next
            }
        };
        let Page { submitted, problem, of_oldest, .. } = page;
        self.boundary = of_oldest;
        let (reached, is_last) = match next {
            PageStart::Until(at) | PageStart::Crowded(at) => {
                self.until = Some(at);
                // There may be more events of the second at which a page ends.
                (at + 1, false)
            }
            PageStart::Done => (self.from, true),
        };
        Ok(PageProgress { reached, submitted, cut_seconds, problem, is_last })
    }

    async fn request(
        &self,
        intake_batch: &mut IntakeBatch<'_>,
        mark: u64,
        mut takes: impl FnMut(&Event) -> bool,
    ) -> Result<Page, BackfillError> {
        let client = self.client;
        let timeout = client.timeouts().answer;
        let since = (self.from > 0).then_some(self.from);
        let (until, limit) = (self.until, Some(self.limit));
        let filter = Filter { since, until, limit, ..self.filter.clone() };
        let requested = client.request(std::slice::from_ref(&filter));
        let mut request = intake_batch.drain_while(requested).await?;
        let max = self.limit.saturating_mul(2).saturating_add(100);
        let mut waited = Duration::ZERO;
        let mut page = Page { oldest: u64::MAX, ordered: true, ..Page::default() };
        page.problem = loop {
            let (started_at, stalled) = (Instant::now(), client.stalled());
            // Counts only time taken by the relay, not time in which events wait for the pipeline.
            let item = match intake_batch.drain_while(client.in_time(timeout, request.next())).await
            {
                Some(Some(item)) => item,
                Some(None) => return Err(client.closed().await.into()),
                None if page.count == 0 && request.mismatched() == 0 => {
                    return Err(BackfillError::Silent(timeout));
                }
                None => break Some("it sends no EOSE after the stored events"),
            };
            waited += started_at.elapsed().saturating_sub(client.stalled() - stalled);
            match item {
                Item::Event(event) => {
                    page.count += 1;
                    page.ordered &= event.created_at <= page.oldest;
                    if event.created_at < page.oldest {
                        page.oldest = event.created_at;
                        page.of_oldest.clear();
                    }
                    if event.created_at == page.oldest {
                        page.of_oldest.insert(event.id);
                    }
                    if !self.boundary.contains(&event.id) {
                        page.fresh += 1;
                        if takes(&event) {
                            page.submitted += 1;
                            intake_batch.send(event, mark).await;
                        }
                    }
                    if page.count >= max {
                        break Some("it sends more events than requested, without an end");
                    }
                }
                Item::Eose { complete } => {
                    page.is_complete = complete;
                    break None;
                }
                Item::Closed(reason) => return Err(BackfillError::Refused(reason)),
            }
            if waited > PAGE_TIMEOUT {
                break Some("it takes minutes to send a page");
            }
            if request.mismatched() > max {
                break Some("it sends events that do not match the filter");
            }
        };
        page.mismatched = request.mismatched();
        Ok(page)
    }
}

/// Splits a filter into several that are short enough for the relay.
pub(crate) fn fitting(client: &RelayClient, filter: &Filter) -> Result<Vec<Filter>, BackfillError> {
    let longest = client.limits().filter_bytes();
    relay_query::split_to_fit(filter, longest).ok_or_else(|| {
        let text = format!("the filter is too long for the relay (at most {longest} bytes)");
        BackfillError::Refused(text)
    })
}

impl Backfill<'_> {
    pub(super) async fn pages(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
    ) -> Result<(), BackfillError> {
        let pieces = fitting(self.client, &wanted.filter)?;
        self.status_tracker.catch_up(|status| status.way = Some("paging".into()));
        let missing = coverage.lock().await.missing(since);
        let mut failed = Failed::default();
        for gap in missing {
            let started_at = unix_now();
            let is_sole = pieces.len() == 1;
            for piece in &pieces {
                let mut pager = GapPager {
                    with: self,
                    wanted,
                    gap,
                    coverage: is_sole.then_some(coverage),
                    intake_batch: self.intake_batch(),
                    pending: Pending::default(),
                    failed: std::mem::take(&mut failed),
                };
                let paged = pager.read(piece, started_at).await;
                // Events in flight count, however paging ended.
                pager.intake_batch.drain().await;
                pager.settle().await;
                failed = pager.failed;
                paged?;
            }
            let mut coverage = coverage.lock().await;
            coverage.add(Span { from: gap.from, until: gap.until.min(started_at) });
            // Only the times of failed events are fetched again.
            coverage.cut(&failed.times());
            coverage.save(&*self.backfill.store).await;
        }
        failed.check_empty()
    }
}

/// Pages through one gap of a query, and records the progress.
struct GapPager<'r, 'a> {
    with: &'r Backfill<'a>,
    wanted: &'r QueryPart,
    gap: Span,
    /// Where complete pages are recorded; `None` if the filter was split.
    coverage: Option<&'r AsyncMutex<Coverage>>,
    intake_batch: IntakeBatch<'a>,
    pending: Pending,
    /// Includes those of previous gaps and filters.
    failed: Failed,
}

impl GapPager<'_, '_> {
    async fn read(&mut self, piece: &Filter, started_at: u64) -> Result<(), BackfillError> {
        let mut pager = Pager::new(self.with.client, piece, self.gap);
        let mut top = self.gap.until.min(started_at);
        let mut retries = 0;
        loop {
            let mark = self.pending.open();
            let takes = |event: &Event| {
                let takes = self.wanted.accepts(event);
                if takes {
                    self.pending.sent(mark);
                }
                takes
            };
            let page = pager.next_page(&mut self.intake_batch, mark, takes).await;
            let page = match page {
                Err(BackfillError::Refused(why)) if may_retry(&why) && retries < MAX_RETRIES => {
                    self.pending.ended(mark, None);
                    retries += 1;
                    let pause = Duration::from_secs(2_u64.pow(retries));
                    self.with.report_problem(format!("slowing down: {why}"));
                    self.intake_batch.drain_while(sleep(pause)).await;
                    continue;
                }
                page => page?,
            };
            retries = 0;
            page.cut_seconds.iter().for_each(|second| self.with.crowded(*second));
            if let Some(problem) = page.problem {
                self.with.report_problem(problem.to_owned());
            }
            self.pending.ended(mark, Some(Span { from: page.reached, until: top }));
            top = top.min(page.reached.saturating_sub(1));
            self.settle().await;
            self.failed.check_limit()?;
            self.with.check_junk()?;
            self.with.status_tracker.catch_up(|status| {
                status.fetched += page.submitted;
                status.reached = Some(page.reached);
            });
            if page.is_last {
                return Ok(());
            }
        }
    }

    /// Records complete pages in the coverage.
    async fn settle(&mut self) {
        let settled = self.intake_batch.take_settled();
        self.pending.settled(&settled);
        self.failed.note(&settled);
        let complete = self.pending.complete();
        let Some(coverage) = self.coverage.filter(|_| !complete.is_empty()) else { return };
        let mut coverage = coverage.lock().await;
        complete.into_iter().for_each(|page| coverage.add_page(page, self.gap));
        coverage.save_if_due(&*self.with.backfill.store).await;
    }
}

pub(super) fn may_retry(why: &str) -> bool {
    why.split_once(':').is_some_and(|(word, _)| word == Prefix::RateLimited.as_str())
}

/// Where the next page starts, or what is wrong with this one.
fn next(page: &Page, limit: u64, until: Option<u64>, from: u64) -> Result<PageStart, String> {
    if page.count == 0 {
        return match page.mismatched {
            0 => Ok(PageStart::Done),
            n => Err(format!("a page had {n} events, none of which match the filter")),
        };
    }
    if page.is_complete {
        return Ok(PageStart::Done);
    }
    let is_full = page.count >= limit;
    if is_full && until == Some(page.oldest) {
        return Ok(PageStart::Crowded(page.oldest));
    }
    if page.fresh == 0 {
        // All events of that second have come, or the relay returns no more of them.
        return Ok(below(page.oldest, from));
    }
    Ok(PageStart::Until(page.oldest))
}

/// The second before this one, if it is still in the gap.
fn below(at: u64, from: u64) -> PageStart {
    match at.checked_sub(1) {
        Some(below) if below >= from => PageStart::Until(below),
        _ => PageStart::Done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(count: u64, fresh: u64, oldest: u64) -> Page {
        Page { count, fresh, oldest, ordered: true, ..Page::default() }
    }

    #[test]
    fn every_page_makes_progress() {
        assert_eq!(next(&page(500, 500, 70), 500, None, 0), Ok(PageStart::Until(70)));
        assert_eq!(next(&page(500, 499, 60), 500, Some(70), 0), Ok(PageStart::Until(60)));
        // A small page may be all there is, or due to a limit that the relay does not announce.
        assert_eq!(next(&page(3, 3, 60), 500, Some(70), 0), Ok(PageStart::Until(60)));
        assert_eq!(next(&page(3, 0, 60), 500, Some(60), 0), Ok(PageStart::Until(59)));
        assert_eq!(next(&page(3, 0, 60), 500, Some(60), 60), Ok(PageStart::Done));
        assert_eq!(next(&page(1, 0, 0), 500, Some(0), 0), Ok(PageStart::Done));
        assert_eq!(next(&page(0, 0, u64::MAX), 500, Some(59), 0), Ok(PageStart::Done));
        assert_eq!(next(&page(500, 400, 60), 500, Some(60), 0), Ok(PageStart::Crowded(60)));
        assert_eq!(next(&page(500, 0, 60), 500, Some(60), 0), Ok(PageStart::Crowded(60)));
        let complete = Page { is_complete: true, ..page(500, 500, 60) };
        assert_eq!(next(&complete, 500, None, 0), Ok(PageStart::Done));
        let other = Page { mismatched: 5, ..page(0, 0, u64::MAX) };
        assert!(next(&other, 500, Some(9), 0).is_err());
    }
}
