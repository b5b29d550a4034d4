//! The handle through which a part of the gateway uses a connection.

use std::{sync::Arc, time::Duration};

use nostr_gateway_protocol::Filter;
use parking_lot::Mutex;
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep_until},
};

use super::{
    Access, NegError, NegSession, Priority, Purpose, RelayClientError, RelayClientStats,
    RemoteLimits, RemoteRelay, RequestLimits, Unavailable, is_rate_limit,
    limits::{Fitted, GUESS_TTL, LIMIT_TTL, Limit},
    link::{Client, Link},
    pacing::{Lane, Ticket},
    read::known_events::KnownEvents,
    remote::Treatment,
};

/// A part's use of a connection, which others may share. Cheap to clone. If this part has opened the connection
/// for itself, that ends with the last clone.
#[derive(Clone)]
pub struct Connection(Arc<Lease>);

struct Lease {
    relay: Arc<RemoteRelay>,
    link: Arc<Link>,
    treatment: Arc<Mutex<Treatment>>,
    known_events: Arc<Mutex<KnownEvents>>,
    purpose: Purpose,
    is_secondary: bool,
    is_owner: bool,
}

impl Drop for Lease {
    fn drop(&mut self) {
        {
            let mut usage = self.link.usage.lock();
            usage.users -= 1;
            usage.brief_users -= usize::from(self.purpose.is_brief());
            usage.released_at = Instant::now();
        }
        if self.is_owner {
            self.relay.release(&self.link);
        }
    }
}

impl Lease {
    fn new(relay: Arc<RemoteRelay>, link: Arc<Link>, access: &Access, purpose: Purpose) -> Self {
        {
            let mut usage = link.usage.lock();
            usage.users += 1;
            usage.brief_users += usize::from(purpose.is_brief());
        }
        let treatment = relay.treatment(&access.identity());
        if purpose == Purpose::Stream && link.usage.lock().lasting_users() > 1 {
            relay.report_limits_changed();
        }
        if purpose == Purpose::Command {
            treatment.lock().refused_sends.end_pause();
        }

        // A probe must not tie private work to other work.
        let known_events =
            if access.is_private { Arc::default() } else { treatment.lock().known_events.clone() };
        Self {
            relay,
            link,
            treatment,
            known_events,
            purpose,
            is_secondary: access.is_secondary,
            is_owner: false,
        }
    }
}

impl Connection {
    pub(super) fn owned(relay: Arc<RemoteRelay>, link: Arc<Link>) -> Self {
        let mut lease = Lease::new(relay, link.clone(), &link.access, link.purpose);
        lease.is_owner = true;
        Self(Arc::new(lease))
    }

    pub(super) fn shared(
        relay: Arc<RemoteRelay>,
        link: Arc<Link>,
        access: &Access,
        purpose: Purpose,
    ) -> Self {
        Self(Arc::new(Lease::new(relay, link, access, purpose)))
    }

    pub fn relay(&self) -> &RemoteRelay {
        &self.0.relay
    }

    /// What the relay's NIP-11 document says.
    pub fn announced(&self) -> &RemoteLimits {
        &self.0.link.announced
    }

    /// What fits into requests. It shrinks when the relay shows a limit.
    pub fn limits(&self) -> RequestLimits {
        self.treatment().lock().limits.with_announced(self.announced())
    }

    /// How many subscriptions this part may keep open; at least 1. Streams that share a connection get equal parts.
    pub fn live_subscriptions(&self) -> usize {
        let streams = self.link().usage.lock().lasting_users().max(1);
        (self.limits().lasting_subscriptions() / streams).max(1)
    }

    /// Cuts a filter into those that fit the relay's limits. Values that it refuses are left out.
    pub fn fit(&self, filter: &Filter) -> Vec<Filter> {
        self.fitted(filter).pieces
    }

    /// How many values of the filter the relay refuses.
    pub fn refused_values(&self, filter: &Filter) -> usize {
        self.fitted(filter).left_out
    }

    fn fitted(&self, filter: &Filter) -> Fitted {
        let limits = self.limits();
        self.treatment().lock().limits.fit(filter, &limits)
    }

    /// Whether its requests come out of a small allowance, and should be few.
    pub fn is_secondary(&self) -> bool {
        self.0.is_secondary
    }

    /// The most events that the relay has returned for one page on this connection.
    pub fn longest_page(&self) -> u64 {
        self.link().usage.lock().longest_page
    }

    pub fn record_page(&self, events: u64) {
        let mut usage = self.link().usage.lock();
        usage.longest_page = usage.longest_page.max(events);
    }

    /// When a request could be sent, if no other waits.
    pub fn next_request_at(&self) -> Instant {
        let in_turn = self.relay().pacing.due(self.request_ticket(Priority::Live, 1));
        in_turn.max(self.relay().reading_due(Priority::Live))
    }

    /// How long the relay may take for an answer.
    pub fn answer_timeout(&self) -> Duration {
        self.link().access.options.timeouts.answer
    }

    /// Total time in which slow readers have kept this connection from being read.
    pub fn stalled(&self) -> Duration {
        self.own_client().map_or(Duration::ZERO, |client| client.stalled())
    }

    /// Prepares a reconciliation (NIP-77). Use it with [`Self::reconcile`].
    ///
    /// # Errors
    /// When too many are open for too long, or the connection has ended, or is only for a visit.
    pub async fn negentropy(&self, filter: &Filter) -> Result<NegSession, RelayClientError> {
        self.own_client().ok_or(RelayClientError::ClosedHere)?.negentropy(filter).await
    }

    /// Sends one message of a reconciliation in its turn, and returns the answer with the time that it took.
    ///
    /// # Errors
    /// When the relay refuses, does not answer in time, or does not know NIP-77; the session is over then.
    pub async fn reconcile(
        &self,
        session: &mut NegSession,
        message: &[u8],
    ) -> Result<(Vec<u8>, Duration), NegError> {
        let filters = usize::from(!session.is_open());
        self.wait_for_turn(self.request_ticket(Priority::History, filters)).await?;
        let sent_at = Instant::now();
        let stalled = self.stalled();
        match session.exchange(message).await {
            Ok(answer) => {
                self.record_answer(Lane::Requests, sent_at);
                Ok((answer, sent_at.elapsed().saturating_sub(self.stalled() - stalled)))
            }
            Err(NegError::Refused(why) | NegError::Notice(why)) if is_rate_limit(&why) => {
                self.relay().record_objection(Lane::Requests, sent_at);
                Err(NegError::RateLimited(why))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until the gateway has authenticated (NIP-42), which may never happen.
    pub async fn authenticated(&self) {
        match self.own_client() {
            Some(client) => client.authenticated().await,
            None => std::future::pending().await,
        }
    }

    pub fn is_authenticated(&self) -> bool {
        self.own_client().is_some_and(|client| client.is_authenticated())
    }

    /// The relay's last NOTICE, shortened and printable.
    pub fn last_notice(&self) -> Option<Arc<str>> {
        self.own_client()?.last_notice()
    }

    pub fn stats(&self) -> RelayClientStats {
        self.own_client().map(|client| client.stats()).unwrap_or_default()
    }

    /// Waits until the connection has ended, and returns why.
    pub async fn closed(&self) -> RelayClientError {
        self.link().closed().await
    }

    pub fn is_closed(&self) -> bool {
        self.link().end_reason().is_some()
    }

    /// Ends the connection of a stream for this reason, and starts the relay's backoff.
    pub fn end(&self, why: RelayClientError) -> Unavailable {
        let why = match self.link().end_reason() {
            Some(reason) if why == RelayClientError::ClosedHere => reason,
            _ => why,
        };
        self.link().close();
        self.relay().stream_lost(self.link(), why)
    }

    pub(super) fn link(&self) -> &Link {
        &self.0.link
    }

    pub(super) fn treatment(&self) -> &Mutex<Treatment> {
        &self.0.treatment
    }

    pub(super) fn known_events(&self) -> &Mutex<KnownEvents> {
        &self.0.known_events
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.0.purpose
    }

    pub(super) fn request_ticket(&self, priority: Priority, filters: usize) -> Ticket {
        let secondary_filters = if self.is_secondary() { filters } else { 0 };
        Ticket { lane: Lane::Requests, priority, secondary_filters }
    }

    /// Waits until the relay's limits allow a message. Fails if the connection ends first.
    pub(super) async fn wait_for_turn(&self, ticket: Ticket) -> Result<(), RelayClientError> {
        let relay = self.relay();
        let waiting = async {
            while ticket.lane == Lane::Requests
                && let due = relay.reading_due(ticket.priority)
                && due > Instant::now()
            {
                sleep_until(due).await;
            }
            relay.pacing.wait(ticket).await;
        };
        tokio::select! {
            biased;
            why = self.closed() => Err(why),
            () = waiting => Ok(()),
        }
    }

    /// The bytes of the stored events on this connection, and how often the relay has cut an answer on any.
    pub(super) fn stored_bytes_and_cuts(&self) -> (u64, u64) {
        let stored_bytes = self.link().usage.lock().stored_bytes;
        (stored_bytes, self.relay().meter.lock().cuts())
    }

    /// Waits until a relay with a read budget has room for a request, and answers no other. Otherwise no one would know
    /// how much of the budget an answer has had. Hold the result until the answer has ended.
    pub(super) async fn wait_for_budget(&self, priority: Priority) -> Option<MutexGuard<'_, ()>> {
        let relay = self.relay();
        while priority != Priority::Probe && relay.read_budget().is_some() {
            let reading = relay.reading.lock().await;
            let due = relay.reading_due(priority);
            if due <= Instant::now() {
                return Some(reading);
            }

            // More urgent requests may be due sooner.
            drop(reading);
            sleep_until(due).await;
        }
        None
    }

    /// Records that the relay has cut an answer. It may have named its read budget.
    pub(super) fn record_cut(&self, named: Option<usize>) {
        let relay = self.relay();
        tracing::debug!(url = &*relay.url, "the relay has cut an answer");

        let learned = relay.meter.lock().record_cut(named);
        if let Some(bytes) = learned.filter(|bytes| relay.read_budget() != Some(*bytes)) {
            let ttl = if named.is_some() { LIMIT_TTL } else { GUESS_TTL };
            relay.learn("", Limit::ReadBytes, bytes, ttl);
        }
    }

    /// Waits for an answer, without counting time in which slow readers keep the connection from being read.
    pub(super) async fn in_time<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        match self.own_client() {
            Some(client) => client.in_time(self.answer_timeout(), answer).await,
            None => tokio::time::timeout(self.answer_timeout(), answer).await.ok(),
        }
    }

    /// Records that the relay has answered a message that was sent at this time.
    pub(super) fn record_answer(&self, lane: Lane, sent_at: Instant) {
        self.relay().pacing.record_answer(lane, sent_at);
        let had_answered = std::mem::replace(&mut self.link().usage.lock().has_answered, true);
        if !had_answered {
            self.relay().connections.record_answer();
        }
    }

    pub(super) fn own_client(&self) -> Option<&super::client::RelayClient> {
        match &self.link().client {
            Client::Own(client) => Some(client),
            Client::Pooled(_) => None,
        }
    }
}
