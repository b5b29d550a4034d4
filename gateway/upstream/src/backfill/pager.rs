//! Reads a relay's events page by page (NIP-01 `until` and `limit`), as a [`Plan`] says.
//!
//! A filter that exceeds the relay's limits is read in pieces, one after the other: pages of several pieces
//! would end at different times.

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, Filter};
use nostr_gateway_sys::clock::unix_now;

use super::{
    BackfillError,
    plan::{PageLimits, Plan},
    query::{Reply, filters_per_request, query},
};
use crate::{
    receive::intake::IntakeBatch,
    relays::{Answer, Batch, Fetch, Priority, RequestFailure},
};

/// Page size for a relay that does not announce a limit.
const PAGE: u64 = 500;
/// The largest page size in any case...
const MAX_PAGE: u64 = 1_000;
/// ... except for a single second with more events.
const MAX_CROWDED_PAGE: u64 = 8_000;

/// Progress after a page, whose events may still be in flight.
#[derive(Default)]
pub(crate) struct PageProgress {
    /// All events created since then were received. `None` while that waits for evidence.
    pub reached: Option<u64>,
    /// Events that were submitted.
    pub submitted: u64,
    /// Seconds with more events than the relay returns at once.
    pub cut_seconds: Vec<u64>,
    /// What the relay did wrong.
    pub problem: Option<RequestFailure>,
    pub is_last: bool,
}

/// Requests all events of a time span, page by page. The last page is the end once the batch is confirmed.
pub(crate) struct Pager<'r> {
    batch: &'r Batch,
    span: Span,
    /// For the current piece; `None` at the end.
    plan: Option<Plan>,
    pending_pieces: Vec<Filter>,
}

impl<'r> Pager<'r> {
    /// The filter's `since` is ignored.
    pub fn new(batch: &'r Batch, filter: &Filter, span: Span) -> Self {
        // Without an end, so that events dated in the future are fetched, too.
        let span = Span { until: span.until.min(filter.until.unwrap_or(u64::MAX)), ..span };
        let pending_pieces = batch.connection().fit(filter);
        let mut pager = Self { batch, span, plan: None, pending_pieces };
        pager.begin_next_piece();
        pager
    }

    /// Requests the next page or check, and submits the new events that `takes` accepts with this mark.
    pub async fn next_page(
        &mut self,
        intake_batch: &mut IntakeBatch<'_>,
        mark: u64,
        mut takes: impl FnMut(&Event) -> bool,
    ) -> Result<PageProgress, BackfillError> {
        let fetch = self.fetch(Priority::History);
        let mut submitted = 0;
        let takes_new = |event: &Event| {
            let is_taken = self.record(event) && takes(event);
            submitted += u64::from(is_taken);
            is_taken
        };
        let reply = query(fetch, intake_batch, mark, takes_new).await?;
        let progress = self.advance(&reply)?;

        // An answer that a read budget has cut looks like a crowded second.
        if !progress.cut_seconds.is_empty() {
            intake_batch.drain_while(self.batch.check()).await??;
        }
        Ok(PageProgress { submitted, ..progress })
    }

    /// The next query. Pass its events to [`Self::record`], and its end to [`Self::advance`].
    pub fn fetch(&self, priority: Priority) -> Fetch<'r> {
        let filters = self.plan.as_ref().map(Plan::filters).unwrap_or_default();
        self.batch.fetch(&filters, priority, self.plan.as_ref().map_or(u64::MAX, Plan::full_answer))
    }

    /// Returns whether the event is in the span and new.
    pub fn record(&mut self, event: &Event) -> bool {
        self.plan.as_mut().is_some_and(|plan| plan.record(event))
    }

    pub fn advance(&mut self, reply: &Reply) -> Result<PageProgress, BackfillError> {
        let client = self.batch.connection();
        let mut progress = PageProgress::default();
        if let Some(plan) = &mut self.plan {
            let pieces = client.fit(plan.filter());
            if pieces == std::slice::from_ref(plan.filter()) {
                plan.advance(reply)?;
                client.record_page(plan.longest_page());
                progress.cut_seconds = plan.take_cut_seconds();
                if self.pending_pieces.is_empty() && self.batch.is_confirmed() {
                    progress.reached = plan.reached();
                }

                // A read budget is among the relay's limits, and no fault.
                if let Answer::Partial(cause) = &reply.answer
                    && *cause != RequestFailure::Cut
                {
                    progress.problem = Some(cause.clone());
                }
                if plan.is_done() {
                    self.begin_next_piece();
                }
            } else {
                // The relay has shown a limit since this piece began.
                self.pending_pieces.extend(pieces);
                self.begin_next_piece();
            }
        }
        progress.is_last = self.plan.is_none();
        Ok(progress)
    }

    fn begin_next_piece(&mut self) {
        let client = self.batch.connection();
        let max_events = client.limits().events;
        self.plan = self.pending_pieces.pop().map(|piece| {
            let limits = PageLimits {
                usual: max_events.map_or(PAGE, |max| max.min(MAX_PAGE)),
                largest: max_events.map_or(MAX_CROWDED_PAGE, |max| max.min(MAX_CROWDED_PAGE)),
                filters: filters_per_request(client, &piece),
                is_sparing: client.is_secondary(),
                longest_earlier_page: client.longest_page(),
            };
            Plan::new(piece, self.span, limits, unix_now())
        });
    }
}
