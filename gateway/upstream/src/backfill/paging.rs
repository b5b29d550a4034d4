//! Pages through the gaps in the coverage of a stream.
//!
//! The next page is requested while the events of the last one are in flight. A stream's cursor moves when
//! all of them are committed, and the relay has shown that it has cut no answer.

use std::{collections::BTreeSet, mem};

use nostr_gateway_pipeline::{Span, StoreError, traits::store::upstream::QueryPartId};
use nostr_gateway_protocol::Event;
use nostr_gateway_sys::clock::unix_now;
use tokio::sync::Mutex as AsyncMutex;

use super::{Backfill, BackfillError, Coverage, Failed, Pager, Pending};
use crate::{
    receive::{intake::IntakeBatch, relay_query::QueryPart},
    streams::progress::share_read,
};

/// A gap of a query that was read to its end.
pub(super) struct ReadGap {
    part: QueryPartId,
    /// `None` if it has only looked back.
    span: Option<Span>,
    /// The times in it that are fetched again.
    holes: BTreeSet<u64>,
    /// What it has included of the query's look-back.
    look_back: Option<Span>,
}

impl Backfill<'_> {
    /// Gets the evidence for all pages so far, and saves their progress.
    ///
    /// # Errors
    /// When the relay may have cut one. [`Self::take_refuted`] then has the queries that must be read again.
    pub async fn confirm(&self) -> Result<(), BackfillError> {
        let verdict = self.batch.confirm().await?;
        if verdict.is_err() {
            let gaps = mem::take(&mut *self.read_gaps.lock());
            self.refuted.lock().extend(gaps.into_iter().map(|gap| gap.part));
        }
        verdict?;
        Ok(self.save_confirmed().await?)
    }

    pub fn take_refuted(&self) -> Vec<QueryPartId> {
        mem::take(&mut *self.refuted.lock())
    }

    /// The queries whose progress waits for evidence.
    pub fn unconfirmed(&self) -> Vec<QueryPartId> {
        self.read_gaps.lock().iter().map(|gap| gap.part).collect()
    }

    /// Whether the query's look-back was read, and only waits for evidence.
    pub fn has_looked_back(&self, part: QueryPartId) -> bool {
        self.read_gaps.lock().iter().any(|gap| gap.part == part && gap.look_back.is_some())
    }

    /// Ends a span of a query's look-back as soon as it is confirmed.
    pub(super) async fn record_look_back(
        &self,
        part: QueryPartId,
        span: Span,
    ) -> Result<(), StoreError> {
        self.read_gaps.lock().push(ReadGap {
            part,
            span: None,
            holes: BTreeSet::new(),
            look_back: Some(span),
        });
        self.save_confirmed().await
    }

    /// Saves the gaps that were read, if later answers have been evidence enough.
    async fn save_confirmed(&self) -> Result<(), StoreError> {
        if !self.batch.is_confirmed() {
            return Ok(());
        }

        let gaps = mem::take(&mut *self.read_gaps.lock());
        for ReadGap { part, span, holes, look_back } in gaps {
            let coverage = self.backfill.coverage(part).await?;
            let mut coverage = coverage.lock().await;
            if let Some(span) = span {
                coverage.add(span);
                self.status_tracker.catch_up(|status| status.reached = Some(span.from));
            }
            coverage.cut(&holes);
            coverage.save(&*self.backfill.store).await;
            if let Some(span) = look_back {
                self.finish_look_back(part, span).await?;
            }
        }
        Ok(())
    }

    /// Fetches the missing spans. Adds seconds that the relay returns only in part to `cut_seconds`.
    pub(super) async fn pages(
        &self,
        wanted: &QueryPart,
        since: u64,
        coverage: &AsyncMutex<Coverage>,
        cut_seconds: &mut BTreeSet<u64>,
    ) -> Result<(), BackfillError> {
        self.status_tracker.catch_up(|status| status.way = Some("paging".into()));
        let missing = coverage.lock().await.missing(since);
        let mut failed = Failed::default();
        for gap in missing {
            let started_at = unix_now();
            let look_back = self.look_back_before(wanted, gap).await?;
            let missing_from = gap.from;
            let gap = Span { from: look_back.map_or(gap.from, |span| span.from.max(since)), ..gap };
            let mut pager = GapPager {
                with: self,
                wanted,
                gap,
                missing_from,
                coverage,
                intake_batch: self.intake_batch(),
                pending: Pending::default(),
                failed,
            };
            let paged = pager.read(started_at, cut_seconds).await;
            // Events in flight count, however paging ended.
            pager.intake_batch.drain().await;
            pager.settle().await;
            failed = pager.failed;
            paged?;

            self.read_gaps.lock().push(ReadGap {
                part: wanted.part,
                span: Some(Span { from: gap.from, until: gap.until.min(started_at) }),
                holes: &failed.times() | cut_seconds,
                look_back,
            });
            self.save_confirmed().await?;
        }
        failed.check_empty()
    }
}

/// Pages through one gap of a query, and records the progress.
struct GapPager<'r, 'a> {
    with: &'r Backfill<'a>,
    wanted: &'r QueryPart,
    gap: Span,
    /// Older events of the gap count as looking back.
    missing_from: u64,
    coverage: &'r AsyncMutex<Coverage>,
    intake_batch: IntakeBatch<'a>,
    pending: Pending,
    /// Includes those of previous gaps.
    failed: Failed,
}

impl GapPager<'_, '_> {
    async fn read(
        &mut self,
        started_at: u64,
        cut_seconds: &mut BTreeSet<u64>,
    ) -> Result<(), BackfillError> {
        let mut pager = Pager::new(&self.with.batch, &self.wanted.filter, self.gap);
        let mut top = self.gap.until.min(started_at);
        loop {
            let mark = self.pending.open();
            let takes = |event: &Event| {
                if event.created_at < self.missing_from {
                    self.with.backfill.look_back_quota.charge(event.json().len() as u64);
                }
                let takes = self.wanted.takes(event);
                if takes {
                    self.pending.sent(mark);
                }
                takes
            };
            let page = pager.next_page(&mut self.intake_batch, mark, takes).await?;
            cut_seconds.extend(page.cut_seconds);
            if let Some(problem) = page.problem {
                self.with.report_problem(problem.to_string());
            }
            self.pending.ended(mark, page.reached.map(|from| Span { from, until: top }));
            top = page.reached.map_or(top, |reached| top.min(reached.saturating_sub(1)));
            self.settle().await;
            self.with.save_confirmed().await?;
            self.failed.check_limit()?;
            self.with.check_junk()?;

            let (done, of_query) = *self.with.shares.lock();
            let whole = Span { from: self.gap.from, until: started_at };
            self.with.status_tracker.catch_up(|status| {
                status.stage.advance(done + of_query * share_read(whole, top));
                status.fetched += page.submitted;
                status.withheld = status.withheld.max(self.with.client.withheld_events());
                status.reached = page.reached.or(status.reached);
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
        if complete.is_empty() {
            return;
        }
        let mut coverage = self.coverage.lock().await;
        complete.into_iter().for_each(|page| coverage.add_page(page, self.gap));
        // A probe may have fetched an event of a later page.
        coverage.cut(&self.failed.times());
        coverage.save_if_due(&*self.with.backfill.store).await;
    }
}
