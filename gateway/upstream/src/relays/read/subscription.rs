//! One REQ, and the reading of what the relay sends for it.

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{StreamExt, stream::BoxStream};
use nostr_gateway_protocol::{Event, Filter};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    filter_lists::length,
    known_events::Matches,
    read_budget::MAX_EVIDENCE_BYTES,
    refusal::{is_over_read_budget, named_read_budget},
};
use crate::relays::{
    Connection, Priority, RelayClientError, RequestFailure,
    client::{Item, Notice, Request},
    is_rate_limit,
    link::Client,
    pacing::Lane,
};

/// What a relay sends for a subscription, in order.
#[derive(Debug)]
pub enum Reply {
    /// Matches the filters, but is not verified.
    Event(Event),
    /// All stored events have been sent. `is_exhaustive`: the relay says that it has no others (NIP-67).
    Eose { is_exhaustive: bool },
    /// The subscription is of no further use.
    Refused(RequestFailure),
}

enum Items {
    Own(Request),
    /// The lock only makes it `Sync`.
    Pooled(Mutex<BoxStream<'static, Item>>),
}

/// An open subscription. Dropping it closes it.
pub struct Subscription {
    connection: Connection,
    items: Items,
    filters: Vec<Filter>,
    /// It asks only for evidence.
    pub(in crate::relays) is_probe: bool,
    /// For each filter, whether a stored event has matched it. Empty after the EOSE.
    is_matched: Vec<bool>,
    /// For each filter, the stored events that no other one has matched. Empty after the EOSE.
    matches: Vec<Matches>,
    /// After the EOSE, the filters that no stored event has matched.
    unmatched: Vec<Filter>,
    sent_at: Instant,
    /// When the last stored event came, while the EOSE is missing.
    stored_event_at: Option<Instant>,
    /// For how long slow readers had blocked the connection by then.
    stalled_before: Duration,
    /// Subscriptions that were open on the connection then.
    others: usize,
    has_answer: bool,
    /// The NOTICE before its EOSE, if no other request can have caused that.
    own_notice: Option<String>,
    /// It counts as refused because of a NOTICE that another request may have caused.
    has_shared_notice: bool,
}

impl Connection {
    /// Opens a subscription in its turn. The filters must [fit](Self::fit) into one request.
    ///
    /// # Errors
    /// When the request exceeds what the relay announces, or the connection has ended.
    pub async fn subscribe(&self, filters: Vec<Filter>) -> Result<Subscription, RelayClientError> {
        self.wait_for_turn(self.request_ticket(Priority::Live, filters.len())).await?;
        self.subscribe_now(filters).await
    }

    pub(in crate::relays) async fn subscribe_now(
        &self,
        mut filters: Vec<Filter>,
    ) -> Result<Subscription, RelayClientError> {
        let max_events = self.limits().events.unwrap_or(u64::MAX);
        for limit in filters.iter_mut().filter_map(|filter| filter.limit.as_mut()) {
            *limit = max_events.min(*limit);
        }
        let items = match &self.link().client {
            Client::Own(client) => Items::Own(client.request(&filters).await?),
            Client::Pooled(relay) => Items::Pooled(relay.request(&filters).await?.into()),
        };
        let mut usage = self.link().usage.lock();
        let others = usage.subscriptions;
        usage.subscriptions += 1;
        usage.new_requests += 1;
        Ok(Subscription {
            connection: self.clone(),
            items,
            is_matched: vec![false; filters.len()],
            matches: vec![Matches::default(); filters.len()],
            unmatched: Vec::new(),
            filters,
            is_probe: false,
            sent_at: Instant::now(),
            stored_event_at: None,
            stalled_before: self.stalled(),
            others,
            has_answer: false,
            own_notice: None,
            has_shared_notice: false,
        })
    }
}

impl Subscription {
    /// The next reply; `None` if the connection has ended. Safe to cancel.
    pub async fn next(&mut self) -> Option<Reply> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        let item = match &mut self.items {
            Items::Own(request) => request.poll_next(context),
            Items::Pooled(items) => items.get_mut().poll_next_unpin(context),
        };
        item.map(|item| Some(self.read(item?)))
    }

    /// When the relay counts as silent, if it has not answered yet.
    pub fn answer_deadline(&self) -> Option<Instant> {
        let stalled = self.connection.stalled().saturating_sub(self.stalled_before);
        (!self.has_answer).then(|| self.sent_at + self.connection.answer_timeout() + stalled)
    }

    /// Since when the relay has sent nothing, if it has begun with the stored events and has not ended them.
    pub fn unfinished_since(&self) -> Option<Instant> {
        self.stored_event_at
    }

    /// Explains a missing answer, and tests whether the connection is dead.
    pub fn silence(&self) -> RequestFailure {
        if self.connection.relay().pacing.has_notice_since(self.sent_at) {
            return RequestFailure::RateLimited("it has asked us to slow down".to_owned());
        }
        self.connection.link().check_alive();
        RequestFailure::Silent(self.connection.answer_timeout())
    }

    pub fn filters(&self) -> &[Filter] {
        &self.filters
    }

    /// How many events from the relay did not match.
    pub(in crate::relays) fn mismatched(&self) -> u64 {
        match &self.items {
            Items::Own(request) => request.mismatched(),
            Items::Pooled(_) => 0,
        }
    }

    pub(in crate::relays) const fn others(&self) -> usize {
        self.others
    }

    pub(in crate::relays) fn take_unmatched(&mut self) -> Vec<Filter> {
        std::mem::take(&mut self.unmatched)
    }

    pub(in crate::relays) const fn has_shared_notice(&self) -> bool {
        self.has_shared_notice
    }

    pub(in crate::relays) fn own_notice(&self) -> Option<&str> {
        self.own_notice.as_deref()
    }

    fn read(&mut self, item: Item) -> Reply {
        let reply = match item {
            Item::Event(event) => {
                for (filter, is_matched) in self.filters.iter().zip(&mut self.is_matched) {
                    *is_matched = *is_matched || filter.matches(&event);
                }
                self.stored_event_at = (!self.is_matched.is_empty()).then(Instant::now);
                self.count(&event);
                Reply::Event(event)
            }
            Item::Eose { complete, notice } => self.read_eose(complete, notice),
            Item::Closed(reason) if is_over_read_budget(&reason) => {
                self.connection.record_cut(named_read_budget(&reason));
                Reply::Refused(RequestFailure::RateLimited(reason))
            }
            Item::Closed(reason) if is_rate_limit(&reason) => {
                // One that was live counts from now.
                let sent_at = if self.has_answer { Instant::now() } else { self.sent_at };
                self.connection.relay().record_objection(Lane::Requests, sent_at);
                Reply::Refused(RequestFailure::RateLimited(reason))
            }
            Item::Closed(reason) => Reply::Refused(RequestFailure::Closed(reason)),
            Item::Notice(text) => Reply::Refused(notice_cause(text)),
        };
        if !std::mem::replace(&mut self.has_answer, true) {
            self.connection.link().usage.lock().new_requests -= 1;
            if !matches!(reply, Reply::Refused(_)) {
                self.connection.record_answer(Lane::Requests, self.sent_at);
                self.connection.relay().connections.record_answered_request(self.bytes());
            }
        }
        reply
    }

    /// Counts an event against the read budget. A stored one is also evidence for the answers before it.
    fn count(&mut self, event: &Event) {
        let bytes = event.json().len() as u64;
        self.connection.relay().meter.lock().record_bytes(bytes);

        let mut of_filters = self.filters.iter().zip(&mut self.matches);
        let Some((filter, matches)) = of_filters.find(|(filter, _)| filter.matches(event)) else {
            return;
        };
        self.connection.link().usage.lock().stored_bytes += bytes;

        // Such an event makes the next answers need a long probe, too. If probes renewed it, they would never end.
        if self.is_probe && bytes as f64 > MAX_EVIDENCE_BYTES {
            return;
        }

        let uses_markers = self.connection.uses_markers();
        let mut known = self.connection.known_events().lock();
        if matches.events == 0 && !known.markers.contains(filter) {
            known.latest.record(filter, event);
        }
        if uses_markers {
            known.markers.record(event);
        }

        // Otherwise another filter may have brought it, and this one alone would not.
        if !of_filters.any(|(other, _)| other.matches(event)) {
            matches.events += 1;
            matches.bytes += bytes;
        }
    }

    /// khatru reports a filter that it cannot serve by a NOTICE, and then ends the request like any other.
    fn read_eose(&mut self, is_exhaustive: bool, notice: Option<Notice>) -> Reply {
        self.stored_event_at = None;
        for (filter, matches) in self.filters.iter().zip(std::mem::take(&mut self.matches)) {
            self.connection.link().longest_answer.lock().record(filter, matches);
        }

        for (filter, is_matched) in self.filters.iter().zip(std::mem::take(&mut self.is_matched)) {
            if is_matched {
                self.connection
                    .relay()
                    .record_match(&self.connection.link().access.identity(), filter);
            } else {
                self.unmatched.push(filter.clone());
            }
        }
        match notice {
            Some(Notice { text, is_for_one_request }) if !self.unmatched.is_empty() => {
                self.has_shared_notice = !is_for_one_request;
                return Reply::Refused(notice_cause(text));
            }
            Some(Notice { text, is_for_one_request: true }) => self.own_notice = Some(text),
            Some(_) | None => {}
        }
        self.connection.link().usage.lock().accepted_filter = self.filters.first().cloned();
        Reply::Eose { is_exhaustive }
    }

    fn bytes(&self) -> usize {
        self.filters.iter().map(length).sum()
    }
}

fn notice_cause(text: String) -> RequestFailure {
    if is_rate_limit(&text) {
        RequestFailure::RateLimited(text)
    } else {
        RequestFailure::Notice(text)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let link = self.connection.link();
        let lost_bytes = (!self.has_answer && link.is_cut()).then(|| self.bytes());
        let mut usage = link.usage.lock();
        usage.subscriptions -= 1;
        usage.new_requests -= usize::from(!self.has_answer);
        usage.lost_request_bytes = usage.lost_request_bytes.max(lost_bytes);
    }
}
