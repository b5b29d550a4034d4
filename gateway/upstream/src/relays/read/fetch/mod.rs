//! Fetches the stored events for some filters, in as many requests as the relay's limits need.

mod ending;

use std::{collections::VecDeque, time::Duration};

use nostr_gateway_protocol::{Event, Filter};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::sleep;

use super::{
    diagnosis::RefusedRequest,
    evidence::MAX_ARRIVAL_DELAY_S,
    filter_lists::List,
    request::{MAX_RATE_LIMITED, Step, StoredRequest},
};
use crate::relays::{
    Batch, Connection, Count, Diagnosis, Priority, RelayClientError, RequestFailure, RequestLimits,
};

/// Filters per request, even if the relay allows more.
const MAX_FILTERS: usize = 10;
/// How often the limits are narrowed for one fetch.
const MAX_NARROWINGS: u32 = 8;
/// Before a request is repeated, so that a failure can pass, and live subscriptions can make room.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If the relay refuses this many filters and answers none, the others are not tried.
const MAX_REFUSED_FILTERS: u32 = 3;
/// How often a fetch repeats what the relay has cut to almost nothing. The pauses take half a minute.
const MAX_RESTARTS: u32 = 5;
/// A relay that ignores requests with no longer list than this does not do so for their size.
const SMALL_LIST: usize = 10;

/// How a relay has answered a fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Each filter was answered up to its EOSE, apart from single [values](Connection::refused_values) that the
    /// relay refuses. It may still have applied a limit, unless its count or its hint (NIP-67) shows that the
    /// answer is exhaustive.
    /// In a [`Batch`], this holds only once that is confirmed.
    Complete { is_exhaustive: bool },
    /// Events may be missing.
    Partial(RequestFailure),
    /// No filter was answered.
    Refused(RequestFailure),
}

/// What a fetch yields.
#[derive(Debug)]
pub enum Fetched {
    /// Matches a filter, but is not verified. An event may come more than once.
    Event(Event),
    End(Answer),
}

/// Who confirms the short answers of a fetch.
enum Evidence<'c> {
    /// The fetch itself, at its end. It keeps its filters to begin again.
    Own { batch: Batch, filters: Vec<Filter> },
    /// The caller, who takes an answer of `full` events to be cut in any case.
    Deferred { batch: &'c Batch, full: u64 },
}

pub struct Fetch<'c> {
    connection: &'c Connection,
    evidence: Evidence<'c>,
    priority: Priority,
    /// The filters that have no answer yet. They fit the relay's limits.
    pending: VecDeque<Filter>,
    /// For the first of them.
    request: Option<StoredRequest<'c>>,
    /// What the relay has counted right before that request.
    count: Count,
    /// Events that were created before this time were part of that count, and so many of them have come.
    counted_before: u64,
    counted_events: u64,
    max_filters: usize,
    /// The relay has not refused a request with a marker.
    may_use_markers: bool,
    /// How often the first of them was refused for the rate, and whether it was repeated for another cause.
    rate_limited: u32,
    is_repeated: bool,
    narrowings: u32,
    restarts: u32,
    answered_requests: u32,
    refused_filters: u32,
    is_exhaustive: bool,
    has_events: bool,
    mismatched: u64,
    /// Why the answer is not complete.
    cause: Option<RequestFailure>,
}

impl Connection {
    /// Prepares a fetch of stored events. A filter that exceeds the relay's limits is cut, and its `limit` then
    /// applies to each piece.
    pub fn fetch(&self, filters: &[Filter], priority: Priority) -> Fetch<'_> {
        let evidence = Evidence::Own { batch: self.batch(), filters: filters.into() };
        Fetch::new(self, filters, priority, evidence)
    }
}

impl Batch {
    /// Like [`Connection::fetch`], but leaves the evidence to the batch. An answer of `full` events gets none, because
    /// the caller asks for what may follow it.
    pub fn fetch(&self, filters: &[Filter], priority: Priority, full: u64) -> Fetch<'_> {
        Fetch::new(self.connection(), filters, priority, Evidence::Deferred { batch: self, full })
    }
}

impl<'c> Fetch<'c> {
    fn new(
        connection: &'c Connection,
        filters: &[Filter],
        priority: Priority,
        evidence: Evidence<'c>,
    ) -> Self {
        Self {
            connection,
            evidence,
            priority,
            pending: filters.iter().flat_map(|filter| connection.fit(filter)).collect(),
            request: None,
            count: Count::Unknown,
            counted_before: 0,
            counted_events: 0,
            max_filters: MAX_FILTERS,
            may_use_markers: true,
            rate_limited: 0,
            is_repeated: false,
            narrowings: 0,
            restarts: 0,
            answered_requests: 0,
            refused_filters: 0,
            is_exhaustive: false,
            has_events: false,
            mismatched: 0,
            cause: None,
        }
    }

    /// The next event, or the end.
    ///
    /// # Errors
    /// When the connection has ended, or a filter is too long for the relay even with single values.
    pub async fn next(&mut self) -> Result<Fetched, RelayClientError> {
        loop {
            let Some(request) = &mut self.request else {
                if let Some(cause) = self.batch().failure() {
                    self.give_up(cause);
                }
                if self.pending.is_empty() && self.finish().await? {
                    return Ok(Fetched::End(self.answer()));
                }
                self.begin_request().await?;
                continue;
            };

            match request.next().await? {
                Step::Event(event) => {
                    self.has_events = true;
                    self.counted_events += u64::from(event.created_at < self.counted_before);
                    return Ok(Fetched::Event(event));
                }
                // Boxed, because it is large and rare.
                Step::Failed(cause) => Box::pin(self.end_failed_request(cause)).await?,
                Step::Whole { is_exhaustive } => self.end_request(is_exhaustive).await?,
            }
        }
    }

    /// Requests the first pending filters, unless the relay counts no event for them.
    async fn begin_request(&mut self) -> Result<(), RelayClientError> {
        let filters = self.next_filters();
        self.counted_before = unix_now().saturating_sub(MAX_ARRIVAL_DELAY_S);
        self.counted_events = 0;
        self.count = self.connection.count_answer(&filters, self.priority).await?;
        if self.count == Count::Events(0) {
            self.record_whole(filters.len(), true);
            return Ok(());
        }

        // An event that arrives after the count can make up for a withheld one.
        let is_past = |filter: &Filter| filter.until.is_some_and(|at| at < self.counted_before);
        let is_count_enough = matches!(self.count, Count::Events(_)) && filters.iter().all(is_past);
        let marker = if self.may_use_markers && !is_count_enough {
            self.connection.marker_for(&filters, self.priority).await?
        } else {
            None
        };

        let sending =
            StoredRequest::send_with_marker(self.connection, filters, marker, self.priority);
        self.request = Some(sending.await?);
        Ok(())
    }

    /// Goes on after a whole answer to so many filters.
    fn record_whole(&mut self, filters: usize, is_exhaustive: bool) {
        self.is_exhaustive = is_exhaustive && self.answered_requests == 0;
        self.answered_requests += 1;
        self.advance(filters);
    }

    async fn end_failed_request(&mut self, cause: RequestFailure) -> Result<(), RelayClientError> {
        let Some(request) = self.request.take() else { return Ok(()) };
        self.mismatched += request.subscription.mismatched();

        // The marker may be what the relay objects to.
        if request.marker.is_some()
            && matches!(cause, RequestFailure::Closed(_) | RequestFailure::Notice(_))
        {
            self.may_use_markers = false;
            return Ok(());
        }

        let mut refused = RefusedRequest::of(&request.subscription, cause);
        refused.filters.truncate(request.filters().len());
        refused.is_repeated = self.is_repeated;
        drop(request);
        self.handle_failure(refused).await
    }

    /// Reads all events, and passes each to `take`.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn for_each(
        mut self,
        mut take: impl FnMut(Event),
    ) -> Result<Answer, RelayClientError> {
        loop {
            match self.next().await? {
                Fetched::Event(event) => take(event),
                Fetched::End(answer) => return Ok(answer),
            }
        }
    }

    /// How many events did not match, in the requests that have ended.
    pub const fn mismatched(&self) -> u64 {
        self.mismatched
    }

    const fn batch(&self) -> &Batch {
        match &self.evidence {
            Evidence::Own { batch, .. } => batch,
            Evidence::Deferred { batch, .. } => batch,
        }
    }

    /// Confirms the answers, unless the caller does. Returns false if the fetch begins again.
    async fn finish(&mut self) -> Result<bool, RelayClientError> {
        let Evidence::Own { batch, filters } = &self.evidence else {
            return Ok(true);
        };
        if let Err(cause) = batch.confirm().await?
            && self.cause.as_ref().is_none_or(RequestFailure::is_forbidden)
        {
            self.cause = Some(cause);
        }

        // With events, the caller can ask for less.
        if self.cause != Some(RequestFailure::Cut)
            || self.has_events
            || self.restarts == MAX_RESTARTS
        {
            return Ok(true);
        }
        self.restarts += 1;
        self.pending = filters.iter().flat_map(|filter| self.connection.fit(filter)).collect();
        self.cause = None;
        Ok(false)
    }

    fn answer(&self) -> Answer {
        match self.cause.clone() {
            None => Answer::Complete { is_exhaustive: self.is_exhaustive },
            Some(cause) if self.answered_requests > 0 || self.has_events => Answer::Partial(cause),
            Some(cause) => Answer::Refused(cause),
        }
    }

    fn next_filters(&self) -> Vec<Filter> {
        let limits = self.connection.limits();
        let limits = RequestLimits { filters: limits.filters.min(self.max_filters), ..limits };
        let first = self.pending.iter().take(limits.filters).cloned().collect();
        limits.group(first, |filter| filter).into_iter().next().unwrap_or_default()
    }

    /// Goes on after so many filters.
    fn advance(&mut self, count: usize) {
        self.pending.drain(..count);
        self.rate_limited = 0;
        self.is_repeated = false;
    }

    /// Cuts the pending filters to a new limit.
    fn fit_again(&mut self) {
        self.narrowings += 1;
        let pending = std::mem::take(&mut self.pending);
        self.pending = pending.iter().flat_map(|filter| self.connection.fit(filter)).collect();
    }

    /// Ends the fetch, because further requests would fare no better.
    fn give_up(&mut self, cause: RequestFailure) {
        self.pending.clear();
        self.cause = Some(cause);
    }

    async fn handle_failure(&mut self, refused: RefusedRequest) -> Result<(), RelayClientError> {
        match &refused.cause {
            RequestFailure::RateLimited(_) if self.rate_limited < MAX_RATE_LIMITED => {
                self.rate_limited += 1
            }
            RequestFailure::NoEose if !self.is_repeated => self.is_repeated = true,
            RequestFailure::Closed(_) | RequestFailure::Notice(_) => {
                return self.handle_refusal(refused).await;
            }
            RequestFailure::Silent(_) if self.may_be_too_large(&refused.filters) => {
                return self.handle_refusal(refused).await;
            }
            _ => self.give_up(refused.cause),
        }
        Ok(())
    }

    fn may_be_too_large(&self, filters: &[Filter]) -> bool {
        let has_long_list =
            |filter: &Filter| List::all_of(filter).iter().any(|list| list.len(filter) > SMALL_LIST);
        self.connection.link().usage.lock().has_answered && filters.iter().any(has_long_list)
    }

    async fn handle_refusal(&mut self, refused: RefusedRequest) -> Result<(), RelayClientError> {
        let diagnosis = if self.narrowings < MAX_NARROWINGS {
            self.connection.diagnose_request(&refused, self.priority).await?
        } else {
            Diagnosis::Unknown
        };
        let RefusedRequest { filters, cause, .. } = refused;
        match diagnosis {
            Diagnosis::Narrowed => {
                self.fit_again();
                sleep(RETRY_DELAY).await;
            }
            Diagnosis::Passed if !self.is_repeated => self.is_repeated = true,
            Diagnosis::RefusesAll => self.give_up(cause),
            _ if matches!(cause, RequestFailure::Silent(_)) => self.give_up(cause),
            // A filter that it refuses must not cost the others.
            _ if filters.len() > 1 => self.max_filters = 1,
            _ => {
                self.advance(1);
                self.refused_filters += 1;
                if self.answered_requests == 0 && self.refused_filters >= MAX_REFUSED_FILTERS {
                    self.pending.clear();
                }
                // A rule against one filter must not hide a failure on another.
                if self.cause.as_ref().is_none_or(RequestFailure::is_forbidden) {
                    self.cause = Some(cause);
                }
            }
        }
        Ok(())
    }
}
