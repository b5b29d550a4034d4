//! Reads the stored events of one REQ, until the relay ends them or stops making sense.

use std::time::Duration;

use nostr_gateway_protocol::{Event, Filter};
use tokio::{sync::MutexGuard, time::Instant};

use super::markers::Marker;
use crate::relays::{
    Connection, Priority, RelayClientError, Reply, RequestFailure, Subscription, limits::Limit,
};

/// Total time that a relay may take for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The events that are expected for a filter without `limit`.
const DEFAULT_LIMIT: u64 = 500;
/// How often a request is sent again after the relay's pause. These take three minutes.
pub(in crate::relays) const MAX_RATE_LIMITED: u32 = 8;

pub(in crate::relays) enum Step {
    Event(Event),
    /// `is_exhaustive`: the relay says that it has no other events (NIP-67).
    Whole {
        is_exhaustive: bool,
    },
    Failed(RequestFailure),
}

pub(in crate::relays) struct StoredRequest<'c> {
    connection: &'c Connection,
    pub subscription: Subscription,
    _spare_subscription: Option<MutexGuard<'c, ()>>,
    _budget: Option<MutexGuard<'c, ()>>,
    /// Its filter is the last one of the subscription.
    pub marker: Option<Marker>,
    has_marker_come: bool,
    /// Without the marker.
    events: u64,
    /// The connection's invalid messages before it.
    earlier_malformed: u64,
    /// The limits of its filters together.
    limit: u64,
    max_events: u64,
    /// A request for ids needs no EOSE once all of them have come.
    ids: Option<u64>,
    /// Only the time that the relay has taken, not that in which events have waited for the caller.
    waited: Duration,
}

/// What a request has brought up to its EOSE, apart from its marker.
pub(in crate::relays) struct EndedRequest {
    pub filters: Vec<Filter>,
    /// Those of them that no event has matched.
    pub unmatched: Vec<Filter>,
    pub events: u64,
    /// The relay may also have sent events that are too long or invalid, or that do not match.
    pub max_sent_events: u64,
    /// The lowest `limit` that applies to any of the filters.
    pub lowest_limit: u64,
    /// The relay has sent all that was asked for.
    pub is_full: bool,
    pub marker: Option<Marker>,
    pub has_marker_come: bool,
}

impl Connection {
    /// Opens a subscription that replaces an open one, and returns it with its stored events. `None` if the relay does
    /// not accept it. It takes the room of short requests, so close the other one at once.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn subscribe_again(
        &self,
        filters: Vec<Filter>,
    ) -> Result<Option<(Subscription, Vec<Event>)>, RelayClientError> {
        let mut request = StoredRequest::send(self, filters, Priority::Live).await?;
        // Only an EOSE shows that it stays open.
        request.ids = None;

        let mut events = Vec::new();
        loop {
            match request.next().await? {
                Step::Event(event) => events.push(event),
                Step::Whole { .. } => return Ok(Some((request.subscription, events))),
                Step::Failed(_) => return Ok(None),
            }
        }
    }
}

impl<'c> StoredRequest<'c> {
    /// Sends the request in its turn.
    pub async fn send(
        connection: &'c Connection,
        filters: Vec<Filter>,
        priority: Priority,
    ) -> Result<Self, RelayClientError> {
        Self::send_with_marker(connection, filters, None, priority).await
    }

    pub async fn send_with_marker(
        connection: &'c Connection,
        mut filters: Vec<Filter>,
        marker: Option<Marker>,
        priority: Priority,
    ) -> Result<Self, RelayClientError> {
        let limit: u64 = filters.iter().map(|filter| filter.limit.unwrap_or(DEFAULT_LIMIT)).sum();
        let ids = filters.iter().map(|filter| Some(filter.ids.as_ref()?.len() as u64)).sum();

        let budget = tokio::select! {
            biased;
            why = connection.closed() => return Err(why),
            budget = connection.wait_for_budget(priority) => budget,
        };
        connection.wait_for_turn(connection.request_ticket(priority, filters.len())).await?;
        let is_limited = connection.treatment().lock().limits.get(Limit::Subscriptions).is_some();
        let mut spare_subscription = None;
        if is_limited {
            spare_subscription = Some(connection.link().spare_subscription.lock().await);
        }

        filters.extend(marker.as_ref().map(|marker| marker.filter.clone()));
        let earlier_malformed = connection.stats().malformed;
        let mut subscription = connection.subscribe_now(filters).await?;
        subscription.is_probe = priority == Priority::Probe;
        Ok(Self {
            connection,
            subscription,
            _spare_subscription: spare_subscription,
            _budget: budget,
            marker,
            has_marker_come: false,
            events: 0,
            earlier_malformed,
            limit,
            max_events: limit.saturating_mul(2).saturating_add(100),
            ids,
            waited: Duration::ZERO,
        })
    }

    /// The filters without that of the marker.
    pub fn filters(&self) -> &[Filter] {
        let all = self.subscription.filters();
        &all[..all.len() - usize::from(self.marker.is_some())]
    }

    /// The next event other than the marker, or how the request has ended.
    pub async fn next(&mut self) -> Result<Step, RelayClientError> {
        let marker = self.marker.as_ref().map(|marker| marker.id);
        loop {
            match self.next_reply().await? {
                Step::Event(event) if Some(event.id) == marker && !self.has_marker_come => {
                    self.has_marker_come = true;
                    self.events -= 1;
                }
                step => return Ok(step),
            }
        }
    }

    async fn next_reply(&mut self) -> Result<Step, RelayClientError> {
        if self.events > 0 && Some(self.events) == self.ids {
            return Ok(Step::Whole { is_exhaustive: false });
        }
        if let Some(cause) = self.misbehavior() {
            return Ok(Step::Failed(cause));
        }
        let started_at = Instant::now();
        let stalled = self.connection.stalled();
        let Some(reply) = self.connection.in_time(self.subscription.next()).await else {
            let has_begun = self.events > 0 || self.subscription.mismatched() > 0;
            let cause =
                if has_begun { RequestFailure::NoEose } else { self.subscription.silence() };
            return Ok(Step::Failed(cause));
        };
        self.waited += started_at.elapsed().saturating_sub(self.connection.stalled() - stalled);
        match reply {
            Some(Reply::Event(event)) => {
                self.events += 1;
                Ok(Step::Event(event))
            }
            Some(Reply::Eose { is_exhaustive }) => Ok(Step::Whole { is_exhaustive }),
            // chorus ends a request for ids like this, because no further events can match.
            Some(Reply::Refused(RequestFailure::Closed(text)))
                if text.is_empty() && self.ids.is_some() =>
            {
                Ok(Step::Whole { is_exhaustive: false })
            }
            Some(Reply::Refused(cause)) => Ok(Step::Failed(cause)),
            None => Err(self.connection.closed().await),
        }
    }

    /// Closes the request after its EOSE.
    pub fn end(mut self) -> EndedRequest {
        let filters = self.filters().to_vec();
        let mut unmatched = self.subscription.take_unmatched();
        unmatched.retain(|filter| filters.contains(filter));

        let malformed = self.connection.stats().malformed - self.earlier_malformed;
        let limits = filters.iter().filter_map(|filter| filter.limit);
        EndedRequest {
            lowest_limit: limits.chain(self.connection.limits().events).min().unwrap_or(u64::MAX),
            filters,
            unmatched,
            events: self.events,
            max_sent_events: self.events + self.subscription.mismatched() + malformed,
            is_full: self.events >= self.limit.min(self.ids.unwrap_or(u64::MAX)),
            marker: self.marker,
            has_marker_come: self.has_marker_come,
        }
    }

    fn misbehavior(&self) -> Option<RequestFailure> {
        if self.events >= self.max_events {
            Some(RequestFailure::Endless)
        } else if self.waited > REQUEST_TIMEOUT {
            Some(RequestFailure::Slow)
        } else if self.subscription.mismatched() > self.max_events {
            Some(RequestFailure::Mismatched)
        } else {
            None
        }
    }
}
