//! Finds out why a relay refuses a request, by probes: variants of it that ask for one event.
//!
//! Relays announce few of their limits, and word refusals differently. So a limit is learned only when a narrower
//! request is answered while the wider one is still refused. Bisection finds the filter, the list in it, and then
//! either the length that the relay allows, or the one value that it refuses.

use std::time::Duration;

use nostr_gateway_protocol::Filter;
use tokio::time::{Instant, sleep};

use super::{
    filter_lists::{List, length},
    request::{MAX_RATE_LIMITED, Step, StoredRequest},
};
use crate::relays::{
    Connection, Priority, RelayClientError, RequestFailure, Subscription,
    limits::{GUESS_TTL, LIMIT_TTL, Limit},
};

/// The limits that operators choose. One of these is tried when bisection has found the range.
pub(in crate::relays) const ROUND_LIMITS: [usize; 9] = [1_000, 500, 256, 200, 100, 50, 20, 10, 5];
/// strfry refuses a request with a longer value, in bytes.
const USUAL_VALUE_BYTES: usize = 255;
/// Filters that are accepted alone, but not together, are limited by length if they are longer, in bytes.
const LONG_REQUEST: usize = 16 * 1_024;
/// The `limit` that is tried when a relay objects to a higher one.
const LOW_EVENT_LIMIT: u64 = 100;
/// The longest delay before a probe is repeated whose NOTICE may have been for another request.
const SHARED_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Diagnosis {
    /// A limit was learned. [Fit](Connection::fit) the filters again.
    Narrowed,
    /// It is accepted now: the relay had failed for a moment, or the NOTICE was about something else.
    Passed,
    /// The filter at this position is refused, however narrow.
    FilterRefused(usize),
    /// Even what the relay has answered before is refused now.
    RefusesAll,
    /// The relay has had enough probes for now.
    Unknown,
}

pub(in crate::relays) struct RefusedRequest {
    pub filters: Vec<Filter>,
    pub cause: RequestFailure,
    /// It was refused before, and a probe has passed in between.
    pub is_repeated: bool,
    /// Subscriptions that were open beside it.
    others: usize,
}

impl RefusedRequest {
    pub fn of(subscription: &Subscription, cause: RequestFailure) -> Self {
        let filters = subscription.filters().to_vec();
        Self { filters, cause, is_repeated: false, others: subscription.others() }
    }
}

/// Why a diagnosis has ended early.
enum Interruption {
    /// A probe got no clear answer, however often it was repeated.
    Unclear,
    Client(RelayClientError),
}

impl From<RelayClientError> for Interruption {
    fn from(error: RelayClientError) -> Self {
        Self::Client(error)
    }
}

impl Connection {
    /// Closes a subscription that the relay has refused, and finds out why.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn diagnose(
        &self,
        subscription: Subscription,
        cause: RequestFailure,
    ) -> Result<Diagnosis, RelayClientError> {
        if !matches!(cause, RequestFailure::Closed(_) | RequestFailure::Notice(_)) {
            return Ok(Diagnosis::Unknown);
        }
        let refused = RefusedRequest::of(&subscription, cause);
        drop(subscription);
        // Boxed, because it is large and rare.
        Box::pin(self.diagnose_request(&refused, Priority::Live)).await
    }

    pub(in crate::relays) async fn diagnose_request(
        &self,
        refused: &RefusedRequest,
        priority: Priority,
    ) -> Result<Diagnosis, RelayClientError> {
        let _diagnosing = self.link().diagnosing.lock().await;
        let diagnosis = Prober { connection: self, priority, refused }.run().await;
        self.relay().save_limits().await;
        match diagnosis {
            Ok(diagnosis) => Ok(diagnosis),
            Err(Interruption::Unclear) => Ok(Diagnosis::Unknown),
            Err(Interruption::Client(error)) => Err(error),
        }
    }
}

struct Prober<'p> {
    connection: &'p Connection,
    priority: Priority,
    refused: &'p RefusedRequest,
}

/// How a probe was answered.
struct Probed {
    is_accepted: bool,
    /// A NOTICE that came along with an event.
    own_notice: Option<String>,
}

impl Prober<'_> {
    async fn run(&self) -> Result<Diagnosis, Interruption> {
        let RefusedRequest { filters, cause, others, .. } = self.refused;
        if cause.names_subscriptions() && *others > 0 {
            // Below its announced limit, it may still count some that we have closed.
            let is_announced = self.connection.announced().max_subscriptions.is_some();
            let ttl = if is_announced { GUESS_TTL } else { LIMIT_TTL };
            return Ok(self.learn(Limit::Subscriptions, *others, ttl));
        }
        // Another part may have learned the limit since this request was made.
        let limits = self.connection.limits();
        let fits = |filter: &Filter| {
            limits.events.is_none_or(|max| filter.limit <= Some(max))
                && self.connection.fit(filter) == std::slice::from_ref(filter)
        };
        if filters.len() > limits.filters || !filters.iter().all(fits) {
            return Ok(Diagnosis::Narrowed);
        }
        let now = Instant::now();
        if self.connection.treatment().lock().probes.next(now) > now {
            return Ok(Diagnosis::Unknown);
        }
        if self.accepts(filters).await? {
            return Ok(self.check_event_limit());
        }
        if matches!(cause, RequestFailure::Notice(_)) && self.is_notice_harmless().await? {
            return Ok(Diagnosis::Passed);
        }
        let control = self.connection.link().usage.lock().accepted_filter.clone();
        if control.is_none() && self.requires_access().await? {
            return Ok(Diagnosis::RefusesAll);
        }
        if let Some(control) = control
            && !self.accepts(&[control]).await?
        {
            if *others > 0 && cause.may_be_subscriptions() {
                return Ok(self.learn(Limit::Subscriptions, *others, GUESS_TTL));
            }
            return Ok(Diagnosis::RefusesAll);
        }
        self.bisect_filters().await
    }

    /// Whether the relay demands access even for profiles and notes. Bisection would take all requests of secondary work.
    async fn requires_access(&self) -> Result<bool, Interruption> {
        if !self.connection.is_secondary() || !self.refused.cause.demands_access() {
            return Ok(false);
        }
        for kind in [0, 1] {
            if self.accepts(&[Filter { kinds: Some(vec![kind]), ..Filter::default() }]).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Probes have the lowest `limit`, so it may have been the only difference.
    fn check_event_limit(&self) -> Diagnosis {
        let RefusedRequest { filters, cause, is_repeated, .. } = self.refused;
        let names_limit = cause.text().is_some_and(|text| text.to_lowercase().contains("limit"));
        let is_high = |filter: &Filter| filter.limit > Some(LOW_EVENT_LIMIT);
        if (names_limit || *is_repeated) && filters.iter().any(is_high) {
            let ttl = if names_limit { LIMIT_TTL } else { GUESS_TTL };
            return self.learn(Limit::Events, LOW_EVENT_LIMIT as usize, ttl);
        }
        Diagnosis::Passed
    }

    /// Whether the relay also sends the NOTICE along with an event, as some greet each request.
    async fn is_notice_harmless(&self) -> Result<bool, Interruption> {
        let notice = self.probe(&[Filter::default()]).await?.own_notice;
        if let Some(text) = &notice {
            self.connection.relay().ignore_notice(text);
        }
        Ok(notice.is_some())
    }

    async fn bisect_filters(&self) -> Result<Diagnosis, Interruption> {
        let mut first = 0;
        let mut refused = &self.refused.filters[..];
        while refused.len() > 1 {
            let (left, right) = refused.split_at(refused.len().div_ceil(2));
            if !self.accepts(left).await? {
                refused = left;
            } else if !self.accepts(right).await? {
                first += left.len();
                refused = right;
            } else if self.accepts(refused).await? {
                return Ok(Diagnosis::Passed);
            } else {
                let bytes = |filters: &[Filter]| filters.iter().map(length).sum::<usize>();
                return Ok(if bytes(refused) > LONG_REQUEST {
                    self.learn(Limit::RequestBytes, bytes(left).max(bytes(right)), LIMIT_TTL)
                } else {
                    self.learn(Limit::Filters, left.len(), LIMIT_TTL)
                });
            }
        }
        match refused.first() {
            Some(filter) => self.examine_filter(filter, first).await,
            None => Ok(Diagnosis::Unknown),
        }
    }

    async fn examine_filter(&self, filter: &Filter, at: usize) -> Result<Diagnosis, Interruption> {
        if let Some(diagnosis) = self.check_value_length(filter).await? {
            return Ok(diagnosis);
        }
        let mut lists = List::all_of(filter);
        lists.retain(|list| list.len(filter) > 1);
        let Some(sample) = self.accepted_sample(filter, &lists).await? else {
            return Ok(Diagnosis::FilterRefused(at));
        };
        for list in &lists {
            let others: Vec<List> = lists.iter().copied().filter(|other| other != list).collect();
            let with_list = sample.single_values(filter, &others);
            if !self.accepts(std::slice::from_ref(&with_list)).await? {
                return self.bisect_list(with_list, *list).await;
            }
        }
        if self.accepts(std::slice::from_ref(filter)).await? {
            return Ok(Diagnosis::Passed);
        }
        // Each list is accepted, but not all together.
        Ok(self.learn(Limit::RequestBytes, length(filter) * 2 / 3, LIMIT_TTL))
    }

    /// Tests the usual limit on the length of a value, which saves a bisection for each long one.
    async fn check_value_length(&self, filter: &Filter) -> Result<Option<Diagnosis>, Interruption> {
        for list in List::all_of(filter) {
            let is_long = |at: &usize| list.value_bytes(filter, *at) > USUAL_VALUE_BYTES;
            let Some(at) = (0..list.len(filter)).find(is_long) else { continue };
            // The other lists may be too long as well.
            let long = list.slice(filter, at..at + 1);
            let long = Sample::First.single_values(&long, &List::all_of(&long));
            let mut short = long.clone();
            for value in short.tags.iter_mut().flat_map(|(_, values)| values) {
                value.truncate(value.floor_char_boundary(USUAL_VALUE_BYTES));
            }
            if self.accepts(&[short]).await? && !self.accepts(&[long]).await? {
                return Ok(Some(self.learn(Limit::ValueBytes, USUAL_VALUE_BYTES, LIMIT_TTL)));
            }
        }
        Ok(None)
    }

    /// Finds a narrowest variant that the relay accepts. There are several, because it may refuse some values.
    async fn accepted_sample(
        &self,
        filter: &Filter,
        lists: &[List],
    ) -> Result<Option<Sample>, Interruption> {
        if lists.is_empty() {
            return Ok(None);
        }
        for sample in [Sample::First, Sample::Last, Sample::Middle] {
            if self.accepts(&[sample.single_values(filter, lists)]).await? {
                return Ok(Some(sample));
            }
        }
        Ok(None)
    }

    async fn bisect_list(
        &self,
        mut refused: Filter,
        list: List,
    ) -> Result<Diagnosis, Interruption> {
        loop {
            let len = list.len(&refused);
            let middle = len.div_ceil(2);
            if len > 1 {
                let halves = [list.slice(&refused, 0..middle), list.slice(&refused, middle..len)];
                if let Some(half) = self.first_refused(halves).await? {
                    refused = half;
                    continue;
                }
            }
            // A temporary failure must not become a limit.
            if self.accepts(std::slice::from_ref(&refused)).await? {
                return Ok(Diagnosis::Passed);
            }
            if len == 1 {
                return self.refuse_value(&refused, list).await;
            }
            let mut max = middle;
            if let Some(round) = ROUND_LIMITS.into_iter().find(|round| *round < len)
                && round > middle
                && self.accepts(&[list.slice(&refused, 0..round)]).await?
            {
                max = round;
            }
            return Ok(self.learn(Limit::of(list), max, LIMIT_TTL));
        }
    }

    /// Leaves out the only value of this list from now on, unless the relay has begun to refuse everything.
    async fn refuse_value(&self, filter: &Filter, list: List) -> Result<Diagnosis, Interruption> {
        let control = self.connection.link().usage.lock().accepted_filter.clone();
        if !self.accepts(control.as_slice()).await? {
            return Ok(Diagnosis::RefusesAll);
        }
        self.connection.treatment().lock().limits.refuse_value(list.value_key(filter, 0));
        Ok(Diagnosis::Narrowed)
    }

    async fn first_refused(&self, filters: [Filter; 2]) -> Result<Option<Filter>, Interruption> {
        for filter in filters {
            if !self.accepts(std::slice::from_ref(&filter)).await? {
                return Ok(Some(filter));
            }
        }
        Ok(None)
    }

    fn learn(&self, limit: Limit, max: usize, ttl: Duration) -> Diagnosis {
        self.connection.relay().learn(&self.connection.link().access.identity(), limit, max, ttl);
        Diagnosis::Narrowed
    }

    async fn accepts(&self, filters: &[Filter]) -> Result<bool, Interruption> {
        Ok(!filters.is_empty() && self.probe(filters).await?.is_accepted)
    }

    async fn probe(&self, filters: &[Filter]) -> Result<Probed, Interruption> {
        let one_event = |filter: &Filter| Filter { limit: Some(1), ..filter.clone() };
        let filters: Vec<Filter> = filters.iter().map(one_event).collect();
        self.connection.treatment().lock().probes.record(1.0, Instant::now());
        for _ in 0..=MAX_RATE_LIMITED {
            let mut request =
                StoredRequest::send(self.connection, filters.clone(), self.priority).await?;
            let is_accepted = loop {
                match request.next().await? {
                    Step::Event(_) => {}
                    Step::Failed(RequestFailure::RateLimited(_)) => break None,
                    Step::Failed(_) if request.subscription.has_shared_notice() => {
                        sleep(SHARED_NOTICE_DELAY.mul_f64(rand::random())).await;
                        break None;
                    }
                    Step::Failed(
                        RequestFailure::Closed(_)
                        | RequestFailure::Notice(_)
                        | RequestFailure::Silent(_),
                    ) => {
                        break Some(false);
                    }
                    Step::Whole { .. } | Step::Failed(_) => break Some(true),
                }
            };
            if let Some(is_accepted) = is_accepted {
                let own_notice = request.subscription.own_notice().map(str::to_owned);
                return Ok(Probed { is_accepted, own_notice });
            }
        }
        Err(Interruption::Unclear)
    }
}

/// Which value stands for a list in the narrowest variant of a filter.
#[derive(Clone, Copy)]
enum Sample {
    First,
    Middle,
    Last,
}

impl Sample {
    /// The filter with only this value in each of the lists.
    fn single_values(self, filter: &Filter, lists: &[List]) -> Filter {
        lists.iter().fold(filter.clone(), |filter, list| {
            let at = match self {
                Self::First => 0,
                Self::Middle => list.len(&filter) / 2,
                Self::Last => list.len(&filter) - 1,
            };
            list.slice(&filter, at..at + 1)
        })
    }
}
