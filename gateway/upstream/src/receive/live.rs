//! Receives live events while a connection lasts.
//!
//! The subscriptions have no `since`, so that events that arrive late are received, too, and `limit` 1, so
//! that hardly any stored ones are. If the relay allows only one subscription, it is shared with the
//! backfill, and requests the events from the time in between when it opens again.

mod opening;
mod progress;
mod quiet;
mod refusals;
mod tally;

use std::{collections::HashSet, future::poll_fn, task::Poll, time::Duration};

use futures_util::future::{BoxFuture, OptionFuture};
use nostr_gateway_pipeline::{Span, traits::store::upstream::QueryPartId};
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{
    Signals, UpstreamRelay,
    backfill::{changed, has_sole_subscription},
    intake::IntakeBatch,
    relay_query::RelayQuery,
};
use crate::{
    backfill::Pending,
    config::History,
    relays::{Connection, Diagnosis, RelayClientError, Reply, RequestLimits, Subscription},
};
use quiet::{Signs, Test};
use refusals::{Refusal, describe};
use tally::{Counted, Tally};

/// How often the progress of live events is saved on a lasting connection.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(240);
/// A sole subscription also requests events from this long before the backfill started, in seconds.
const OVERLAP: u64 = 60;

/// One live subscription.
struct Open {
    id: u64,
    subscription: Subscription,
    /// Without `limit`.
    filters: Vec<(QueryPartId, Filter)>,
    opened: Instant,
    /// Since when no events were missed, in Unix seconds.
    since: u64,
    /// Events created since then are new, even if they come as stored ones.
    new_from: u64,
    answered: bool,
    /// It had no answer in time, and is replaced at the next attempt unless one comes.
    is_silent: bool,
    /// EOSE was received.
    is_live: bool,
    signs: Signs,
    tally: Tally,
}

#[allow(
    clippy::large_enum_variant,
    reason = "there is only one on the stack, and mostly the large variant"
)]
enum LiveEvent {
    Reply(usize, Option<Reply>),
    Diagnosed(Refusal, Result<Diagnosis, RelayClientError>),
    Tested(Test),
    Counted(Counted),
    /// The queries have changed, or the limits of the relay.
    Demand,
    /// The sole subscription is needed for the backfill.
    Needed,
    /// An event must be fetched again.
    NotStored,
    Clock,
}

/// The live subscriptions of one connection.
struct LiveSubscriptions<'a> {
    relay: &'a UpstreamRelay,
    client: &'a Connection,
    signals: &'a Signals,
    intake_batch: IntakeBatch<'a>,
    open: Vec<Open>,
    /// All filters that should be open; those of a query are next to one another.
    wanted: Vec<(QueryPartId, Filter)>,
    pending: Pending,
    mark: u64,
    checkpoint: Instant,
    /// When everything received so far had been processed, in Unix seconds.
    caught_up_at: u64,
    /// Closed subscriptions in a row, and when they are opened again.
    ends: u32,
    again: Option<Instant>,
    quiet_retries: u32,
    /// Subscriptions in a row that were replaced because their EOSE did not come.
    renewals: u32,
    /// Runs beside the reading of the other subscriptions, whose events would otherwise block its answers.
    diagnosis: Option<BoxFuture<'a, LiveEvent>>,
    /// That of a quiet subscription, or the count of a busy one, which runs in the same way.
    test: Option<BoxFuture<'a, LiveEvent>>,
    tests: u32,
    /// Tests that have found a subscription lost since the last live event.
    losses: u32,
    /// Queries that get their own subscriptions, because a relay that refuses one closes the other filters, too.
    apart: HashSet<QueryPartId>,
    /// The limits that the open subscriptions were made for.
    limits: RequestLimits,
    limits_changed: watch::Receiver<()>,
}

impl UpstreamRelay {
    /// Runs until the connection ends.
    pub(super) async fn live(&self, client: &Connection, signals: &Signals) -> RelayClientError {
        let mut pending = Pending::default();
        let live = LiveSubscriptions {
            relay: self,
            client,
            signals,
            intake_batch: IntakeBatch::new(&self.source),
            open: Vec::new(),
            wanted: Vec::new(),
            mark: pending.open(),
            pending,
            checkpoint: Instant::now() + CHECKPOINT_INTERVAL,
            caught_up_at: unix_now(),
            ends: 0,
            again: None,
            quiet_retries: 0,
            renewals: 0,
            diagnosis: None,
            test: None,
            tests: 0,
            losses: 0,
            apart: HashSet::new(),
            limits: client.limits(),
            limits_changed: client.relay().limits_changed(),
        };
        live.run().await
    }
}

impl LiveSubscriptions<'_> {
    async fn run(mut self) -> RelayClientError {
        let mut demand = self.relay.demand.clone();
        loop {
            if has_sole_subscription(self.client)
                && self.open.is_empty()
                && self.diagnosis.is_none()
            {
                // The backfill uses the only subscription first.
                self.intake_batch.drain_while(self.signals.idle()).await;
                // A short second backfill, because the subscription may return too few of the new events.
                let elapsed = unix_now().saturating_sub(self.signals.fetched_at());
                if elapsed > OVERLAP {
                    let parts: Vec<QueryPartId> =
                        demand.borrow().wanted.iter().map(|wanted| wanted.part).collect();
                    self.signals.missed(parts);
                    self.intake_batch.drain_while(self.signals.idle()).await;
                }
            }
            let wanted = demand.borrow_and_update().clone();
            self.relay.source.rate_limit.lock().set_rate(wanted.events_per_s);
            if self.may_subscribe()
                && let Err(why) = self.subscribe(&wanted).await
            {
                if self.client.is_closed() {
                    return why;
                }
                self.refused(why.to_string());
            }
            if wanted.wanted.is_empty() {
                self.relay.status_tracker.serves();
                self.signals.set_ready();
            }
            loop {
                match self.next_event(&mut demand).await {
                    LiveEvent::Demand => break,
                    LiveEvent::Needed => {
                        self.open.clear();
                        break;
                    }
                    LiveEvent::Reply(_, None) => return self.client.closed().await,
                    LiveEvent::Reply(at, Some(reply)) => self.take(at, reply, &wanted).await,
                    LiveEvent::Diagnosed(_, Err(why)) if self.client.is_closed() => return why,
                    LiveEvent::Diagnosed(refusal, diagnosis) => {
                        self.diagnosed(refusal, diagnosis.unwrap_or(Diagnosis::Unknown));
                    }
                    LiveEvent::Tested(test) => self.tested(test).await,
                    LiveEvent::Counted(counted) => self.counted(counted),
                    // A learned limit may have ended.
                    LiveEvent::Clock
                        if self.limits != self.client.limits() && self.may_subscribe() =>
                    {
                        break;
                    }
                    LiveEvent::Clock | LiveEvent::NotStored => {}
                }
                self.check_timeouts();
                self.settle().await;
                if self.relay.source.taken.is_mostly_forged() {
                    let text = "nearly all events it sends are forged";
                    return RelayClientError::Misbehaved(text.to_owned());
                }
                if self.again.is_some_and(|at| at <= Instant::now()) {
                    self.again = None;
                    break;
                }
            }
        }
    }

    fn may_subscribe(&self) -> bool {
        self.again.is_none() && self.diagnosis.is_none()
    }

    async fn next_event(&mut self, demand: &mut watch::Receiver<RelayQuery>) -> LiveEvent {
        let unanswered = self.open.iter().filter(|open| !open.answered);
        let answer = unanswered.filter_map(|open| open.subscription.answer_deadline()).min();
        let renewal = self.open.iter().filter_map(|open| self.renewal_time(open)).min();
        let test = self.open.iter().filter_map(|open| self.test_time(open)).min();
        let count = self.open.iter().filter_map(|open| self.count_time(open)).min();
        let deadline = [answer, renewal, test, count, self.again].into_iter().flatten().min();
        let deadline = deadline.map_or(self.checkpoint, |at| at.min(self.checkpoint));
        let is_shared = has_sole_subscription(self.client) && !self.open.is_empty();
        let signals = self.signals;
        let (open, caught_up_at) = (&mut self.open, &mut self.caught_up_at);
        let next = poll_fn(|cx| {
            for (at, open) in open.iter_mut().enumerate() {
                if let Poll::Ready(item) = open.subscription.poll_next(cx) {
                    return Poll::Ready((at, item));
                }
            }
            *caught_up_at = unix_now();
            Poll::Pending
        });
        let (diagnosis, limits_changed) =
            (OptionFuture::from(self.diagnosis.as_mut()), &mut self.limits_changed);
        let test = OptionFuture::from(self.test.as_mut());
        self.intake_batch
            .drain_until_failure(async {
                tokio::select! {
                    biased;
                    () = changed(demand) => LiveEvent::Demand,
                    Some(diagnosed) = diagnosis => diagnosed,
                    Ok(()) = limits_changed.changed() => LiveEvent::Demand,
                    (at, reply) = next => LiveEvent::Reply(at, reply),
                    // After the replies, so that an event that has just come does not seem to be missed.
                    Some(tested) = test => tested,
                    () = signals.busy(), if is_shared => LiveEvent::Needed,
                    () = sleep_until(deadline) => LiveEvent::Clock,
                }
            })
            .await
            .unwrap_or(LiveEvent::NotStored)
    }

    async fn take(&mut self, at: usize, reply: Reply, wanted: &RelayQuery) {
        self.open[at].is_silent = false;
        let is_first = !std::mem::replace(&mut self.open[at].answered, true);
        if is_first && !matches!(reply, Reply::Refused(_)) {
            self.answered();
        }
        match reply {
            Reply::Event(event) => {
                self.relay.status_tracker.record_event();
                self.open[at].signs.record_event(&event);
                self.add_to_tally(at, &event);
                if self.open[at].is_live {
                    self.end_losses();
                }

                let open = &self.open[at];
                // Some relays never send an EOSE.
                let is_new = open.is_live
                    || event.created_at >= open.new_from
                    || open.opened.elapsed() >= self.client.answer_timeout();
                let mut takers = wanted.wanted.iter().filter(|wanted| wanted.takes(&event));
                // Queries without history get no stored events.
                if takers.any(|wanted| is_new || wanted.history != History::None) {
                    self.pending.sent(self.mark);
                    self.intake_batch.send(event, self.mark).await;
                }
            }
            Reply::Eose { .. } => {
                self.open[at].is_live = true;
                self.answered();
            }
            Reply::Refused(cause) => self.closed(at, cause),
        }
    }

    /// Called when the relay answers. Once all subscriptions are answered, the backfill starts.
    fn answered(&mut self) {
        if self.may_subscribe() && self.open.iter().all(|open| open.answered) {
            if self.open.iter().all(|open| open.is_live) {
                self.quiet_retries = 0;
                self.renewals = 0;
            }
            if self.open.iter().all(|open| !open.signs.is_ignored) {
                self.report_served();
            }
            self.signals.set_ready();
        } else if self.again.is_some() && self.has_live() {
            self.relay.status_tracker.serves_in_part(None);
        }
    }

    /// Whether any subscription returns live events, other than the requests to delete them.
    fn has_live(&self) -> bool {
        let demand = self.relay.demand.borrow();
        let is_of_events = |(part, _): &(QueryPartId, Filter)| {
            demand.wanted.iter().any(|query| query.part == *part && query.concerning.is_none())
        };
        let mut working = self.open.iter().filter(|open| open.is_live && !open.signs.is_ignored);
        working.any(|open| open.filters.iter().any(is_of_events))
    }

    /// Reports something that is unavailable. The planner must keep a relay that serves the rest.
    fn report_partial(&self, why: String) {
        if self.has_live() {
            self.relay.status_tracker.serves_in_part(Some(why))
        } else {
            self.relay.status_tracker.refuses(why)
        }
    }

    fn check_timeouts(&mut self) {
        let now = Instant::now();
        let mut silence = None;
        for open in self.open.iter_mut().filter(|open| !open.answered) {
            if open.subscription.answer_deadline().is_some_and(|deadline| deadline <= now) {
                // It stays open for now, because some relays send nothing before the first live event.
                open.answered = true;
                open.is_silent = true;
                silence = Some(open.subscription.silence());
            }
        }
        if let Some(cause) = silence {
            self.refused(describe(&cause));
        }
        self.renew_unfinished(now);
        self.start_due_test(now);
        self.start_due_count(now);
        if self.checkpoint <= Instant::now() {
            self.checkpoint = Instant::now() + CHECKPOINT_INTERVAL;
            self.pending.ended(self.mark, Some(Span { from: 0, until: self.caught_up_at }));
            self.mark = self.pending.open();
        }
    }
}

/// Restricts a filter to a span; `None` if it selects nothing in it.
fn within(filter: &Filter, span: Span) -> Option<Filter> {
    let since = span.from.max(filter.since.unwrap_or(0));
    let until = span.until.min(filter.until.unwrap_or(u64::MAX));
    (since <= until).then(|| Filter { since: Some(since), until: Some(until), ..filter.clone() })
}
