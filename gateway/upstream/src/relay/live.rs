//! Receives live events while a connection lasts.
//!
//! The subscriptions have no `since`, so that events that arrive late are received, too, and `limit` 1, so
//! that hardly any stored ones are. If the relay allows only one subscription, it is shared with the
//! backfill, and requests the events from the time in between when it opens again.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    future::poll_fn,
    task::Poll,
    time::Duration,
};

use nostr_gateway_pipeline::{Span, upstream_store::QueryPartId};
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{backoff::doubled, clock::unix_now};
use tokio::time::{Instant, sleep_until};

use super::{
    Signals, UpstreamRelay,
    backfill::{changed, has_sole_subscription},
};
use crate::{
    backfill::Pending,
    client::{Item, RelayClient, RelayClientError, Request},
    config::History,
    intake::IntakeBatch,
    relay_query::{self, RelayQuery, grouped},
};

/// Subscriptions, for a relay that does not announce a limit; the backfill uses one more.
const SUBSCRIPTIONS: usize = 6;
/// How often the progress of live events is saved on a lasting connection.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(240);
/// The first delay after the relay closed a subscription; doubled after each further time.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// A sole subscription also requests events from this long before the backfill started, in seconds.
const OVERLAP: u64 = 60;
/// A subscription that was open this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// One live subscription.
struct Open {
    request: Request,
    /// Without `limit`.
    filters: Vec<(QueryPartId, Filter)>,
    opened: Instant,
    /// For how long our readers had blocked the relay by then.
    stalled: Duration,
    /// Since when no events were missed, in Unix seconds.
    since: u64,
    /// Events created since then are new, even if they come as stored ones.
    new_from: u64,
    answered: bool,
    /// EOSE was received.
    is_live: bool,
}

#[allow(
    clippy::large_enum_variant,
    reason = "there is only one on the stack, and mostly the large variant"
)]
enum LiveEvent {
    Item(usize, Option<Item>),
    Demand,
    /// The sole subscription is needed for the backfill.
    Needed,
    Clock,
}

/// The live subscriptions of one connection.
struct LiveSubscriptions<'a> {
    relay: &'a UpstreamRelay,
    client: &'a RelayClient,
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
}

impl UpstreamRelay {
    /// Runs until the connection ends.
    pub(super) async fn live(&self, client: &RelayClient, signals: &Signals) -> RelayClientError {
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
        };
        live.run().await
    }
}

impl LiveSubscriptions<'_> {
    async fn run(mut self) -> RelayClientError {
        let mut demand = self.relay.demand.clone();
        loop {
            if has_sole_subscription(self.client) && self.open.is_empty() {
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
            if self.again.is_none()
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
                    LiveEvent::Item(_, None) => return self.client.closed().await,
                    LiveEvent::Item(at, Some(item)) => self.take(at, item, &wanted).await,
                    LiveEvent::Clock => {}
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

    async fn next_event(
        &mut self,
        demand: &mut tokio::sync::watch::Receiver<RelayQuery>,
    ) -> LiveEvent {
        let max_wait = self.client.timeouts().answer;
        let unanswered = self.open.iter().filter(|open| !open.answered);
        let stalled = self.client.stalled();
        let answer = unanswered
            .map(|open| open.opened + max_wait + stalled.saturating_sub(open.stalled))
            .min();
        let deadline = [answer, self.again].into_iter().flatten().min();
        let deadline = deadline.map_or(self.checkpoint, |at| at.min(self.checkpoint));
        let is_shared = has_sole_subscription(self.client) && !self.open.is_empty();
        let signals = self.signals;
        let (open, caught_up_at) = (&mut self.open, &mut self.caught_up_at);
        let next = poll_fn(|cx| {
            for (at, open) in open.iter_mut().enumerate() {
                if let Poll::Ready(item) = open.request.poll_next(cx) {
                    return Poll::Ready((at, item));
                }
            }
            *caught_up_at = unix_now();
            Poll::Pending
        });
        self.intake_batch
            .drain_while(async {
                tokio::select! {
                    biased;
                    () = changed(demand) => LiveEvent::Demand,
                    (at, item) = next => LiveEvent::Item(at, item),
                    () = signals.busy(), if is_shared => LiveEvent::Needed,
                    () = sleep_until(deadline) => LiveEvent::Clock,
                }
            })
            .await
    }

    async fn take(&mut self, at: usize, item: Item, wanted: &RelayQuery) {
        if !std::mem::replace(&mut self.open[at].answered, true) && !matches!(item, Item::Closed(_))
        {
            self.answered();
        }
        match item {
            Item::Event(event) => {
                self.relay.status_tracker.record_event();
                let open = &self.open[at];
                // Some relays never send an EOSE.
                let is_new = open.is_live
                    || event.created_at >= open.new_from
                    || open.opened.elapsed() >= self.client.timeouts().answer;
                let mut takers = wanted.wanted.iter().filter(|wanted| wanted.accepts(&event));
                // Queries without history get no stored events.
                if takers.any(|wanted| is_new || wanted.history != History::None) {
                    self.pending.sent(self.mark);
                    self.intake_batch.send(event, self.mark).await;
                }
            }
            Item::Eose { .. } => {
                self.open[at].is_live = true;
                self.answered();
            }
            Item::Closed(reason) => self.closed(at, &reason),
        }
    }

    /// Called when the relay answers. Once all subscriptions are answered, the backfill starts.
    fn answered(&mut self) {
        if self.again.is_none() && self.open.iter().all(|open| open.answered) {
            self.relay.status_tracker.serves();
            self.signals.set_ready();
        } else if self.again.is_some() && self.has_live() {
            self.relay.status_tracker.serves_in_part(None);
        }
    }

    /// Whether any subscription returns live events.
    fn has_live(&self) -> bool {
        self.open.iter().any(|open| open.is_live)
    }

    /// Reports something that is unavailable. The planner must keep a relay that serves the rest.
    fn report_partial(&self, why: String) {
        if self.has_live() {
            self.relay.status_tracker.serves_in_part(Some(why))
        } else {
            self.relay.status_tracker.refuses(why)
        }
    }

    fn closed(&mut self, at: usize, reason: &str) {
        let open = self.open.swap_remove(at);
        if open.opened.elapsed() >= STABLE_AFTER {
            self.ends = 0;
        }
        // It may take long until it is open again; events that are missed until then are fetched afterwards.
        self.signals.missed(open.filters.iter().map(|(part, _)| *part));
        self.refused(format!("the relay closed the subscription: {reason}"));
    }

    /// Schedules another attempt to subscribe.
    fn refused(&mut self, why: String) {
        let pause = doubled(MIN_BACKOFF, self.ends, MAX_BACKOFF);
        self.ends = self.ends.saturating_add(1);
        let again = Instant::now() + pause;
        self.again = Some(self.again.map_or(again, |at| at.max(again)));
        let (stream, url) = (&*self.relay.source.stream, &*self.relay.source.url);
        tracing::warn!(
            stream,
            url,
            why,
            pause_s = pause.as_secs(),
            "no live events from the relay; resubscribing"
        );
        self.report_partial(why);
        self.signals.set_ready();
    }

    /// Opens missing subscriptions, and closes those that are no longer wanted.
    async fn subscribe(&mut self, demand: &RelayQuery) -> Result<(), RelayClientError> {
        let limits = self.client.limits();
        let bytes = limits.filter_bytes();
        let mut filters = Vec::new();
        for wanted in &demand.wanted {
            let pieces = relay_query::split_to_fit(&wanted.filter, bytes);
            let too_long = || RelayClientError::TooLong {
                bytes: relay_query::length(&wanted.filter),
                max: bytes,
            };
            filters
                .extend(pieces.ok_or_else(too_long)?.into_iter().map(|piece| (wanted.part, piece)));
        }
        self.wanted.clone_from(&filters);
        self.open.retain(|open| open.filters.iter().any(|filter| filters.contains(filter)));
        let missing = filters
            .iter()
            .filter(|filter| !self.open.iter().any(|open| open.filters.contains(filter)))
            .cloned()
            .collect();
        let allowed = match limits.max_subscriptions {
            // One is for the backfill.
            Some(max) => (max - 1).clamp(1, SUBSCRIPTIONS),
            None => SUBSCRIPTIONS,
        };
        // A relay may refuse the requests of all authors, and would close the other filters with them.
        let grouped = |all: Vec<(QueryPartId, Filter)>| {
            let (own, broad) =
                all.into_iter().partition(|(part, _)| *part != relay_query::OF_REQUESTS);
            [own, broad].map(|all| grouped(all, |(_, filter)| filter, limits)).concat()
        };
        let mut groups = grouped(missing);
        if self.open.len() + groups.len() > allowed && !self.open.is_empty() {
            // Regrouped, they may need fewer subscriptions. Events that are missed meanwhile are fetched.
            let open = std::mem::take(&mut self.open);
            self.signals.missed(open.iter().flat_map(|open| &open.filters).map(|(part, _)| *part));
            drop(open);
            groups = grouped(filters);
        }
        let left_out: HashSet<QueryPartId> = groups
            .iter()
            .skip(allowed - self.open.len())
            .flatten()
            .map(|(part, _)| *part)
            .collect();
        self.signals.set_not_live(left_out);
        let is_sole = has_sole_subscription(self.client);
        for group in groups.into_iter().take(allowed - self.open.len()) {
            let from = self.signals.fetched_at().saturating_sub(OVERLAP);
            let asked: Vec<Filter> = group
                .iter()
                .map(|(_, filter)| {
                    if is_sole {
                        // Events that came during the backfill are stored ones now.
                        Filter {
                            since: Some(from.max(filter.since.unwrap_or(0))),
                            ..filter.clone()
                        }
                    } else {
                        Filter { limit: Some(1), ..filter.clone() }
                    }
                })
                .collect();
            let request = self.intake_batch.drain_while(self.client.request(&asked)).await?;
            if self.signals.is_ready() && !is_sole {
                // Events may have been missed since it was last open, or since it has been wanted.
                self.signals.missed(group.iter().map(|(part, _)| *part));
            }
            // A sole subscription returns only a limited number of the events that came meanwhile. The others
            // are missing; a time that is not recorded as complete is requested again.
            let since = unix_now();
            let open = Open {
                request,
                filters: group,
                opened: Instant::now(),
                stalled: self.client.stalled(),
                since,
                new_from: if is_sole { from } else { since },
                answered: false,
                is_live: false,
            };
            self.open.push(open);
        }
        Ok(())
    }

    fn check_timeouts(&mut self) {
        let max_wait = self.client.timeouts().answer;
        let stalled = self.client.stalled();
        let is_late = |open: &Open| {
            !open.answered
                && open.opened.elapsed() >= max_wait + stalled.saturating_sub(open.stalled)
        };
        if self.open.iter().any(is_late) {
            // It may still send events later: the connection is alive, because pings are answered.
            self.open.iter_mut().for_each(|open| open.answered = true);
            let seconds = max_wait.as_secs();
            let why = format!("the relay did not answer the subscription within {seconds} s");
            self.report_partial(why);
            self.signals.set_ready();
        }
        if self.checkpoint <= Instant::now() {
            self.checkpoint = Instant::now() + CHECKPOINT_INTERVAL;
            self.pending.ended(self.mark, Some(Span { from: 0, until: self.caught_up_at }));
            self.mark = self.pending.open();
        }
    }

    /// Records how far live events are complete, once all of them are committed.
    async fn settle(&mut self) {
        let settled = self.intake_batch.take_settled();
        if self.pending.settled(&settled) > 0 {
            // Events that could not be stored must be fetched again, so no span that contains them is
            // complete. The subscription that returned them may have ended.
            let parts: HashSet<QueryPartId> = self.wanted.iter().map(|(part, _)| *part).collect();
            // They may be older than the overlap of the backfill.
            let failed: BTreeSet<u64> =
                settled.iter().filter_map(|(_, how)| how.failed()).collect();
            let backfill = &self.relay.backfill;
            for part in &parts {
                // A coverage that cannot be loaded is not extended either.
                let Ok(coverage) = backfill.coverage(*part).await else { continue };
                let mut coverage = coverage.lock().await;
                coverage.cut(&failed);
                coverage.save(&*backfill.store).await;
            }
            self.signals.missed(parts);
            let now = unix_now();
            self.open.iter_mut().for_each(|open| open.since = now);
        }
        let backfill = &self.relay.backfill;
        for Span { until, .. } in self.pending.complete() {
            let live = self.open.iter().filter(|open| open.is_live);
            let live = live.map(|open| (&open.filters[..], open.since));
            for (part, from) in all_live(&self.wanted, live) {
                // The next checkpoint covers the same time.
                let Ok(coverage) = backfill.coverage(part).await else { continue };
                let mut coverage = coverage.lock().await;
                coverage.add(Span { from, until });
                coverage.save_if_due(&*backfill.store).await;
            }
        }
    }
}

/// The queries whose filters are all in live subscriptions, and since when.
fn all_live<'a>(
    wanted: &[(QueryPartId, Filter)],
    live: impl Iterator<Item = (&'a [(QueryPartId, Filter)], u64)>,
) -> HashMap<QueryPartId, u64> {
    let live: Vec<_> = live.collect();
    let mut parts: HashMap<QueryPartId, Option<u64>> = HashMap::new();
    for filter in wanted {
        let open = live.iter().find(|(filters, _)| filters.contains(filter));
        let since = parts.entry(filter.0).or_insert(Some(0));
        *since = since.zip(open).map(|(since, (_, from))| since.max(*from));
    }
    parts.into_iter().filter_map(|(part, since)| Some((part, since?))).collect()
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::PublicKey;

    use super::*;

    #[test]
    fn a_part_is_live_when_all_its_filters_are() {
        let filter = |kind: u16| Filter { kinds: Some(vec![kind]), ..Filter::default() };
        let wanted: Vec<(QueryPartId, Filter)> =
            [(1, 0), (1, 1), (2, 2)].map(|(part, kind)| (part, filter(kind))).to_vec();
        let of = |live: &[(&[(QueryPartId, Filter)], u64)]| all_live(&wanted, live.iter().copied());
        assert_eq!(of(&[]), HashMap::new());
        let first = (&wanted[..1], 10);
        assert_eq!(of(&[first]), HashMap::new());
        assert_eq!(of(&[first, (&wanted[1..], 20)]), HashMap::from([(1, 20), (2, 20)]));
        assert_eq!(of(&[first, (&wanted[2..], 20)]), HashMap::from([(2, 20)]));
        // This filter no longer belongs to the query.
        let former = [(1, filter(9))];
        assert_eq!(of(&[first, (&former[..], 20)]), HashMap::new());
    }

    #[test]
    fn filters_share_subscriptions_within_the_limits() {
        let filter = |n: u8, authors: u8| {
            let authors = Some((0..authors).map(|author| PublicKey([author; 32])).collect());
            (u64::from(n), Filter { authors, kinds: Some(vec![n.into()]), ..Filter::default() })
        };
        let grouped = |all: Vec<(QueryPartId, Filter)>, filters, bytes| {
            let (max_filters, max_message_length) = (Some(filters), Some(bytes));
            let limits = crate::client::RemoteLimits {
                max_filters,
                max_message_length,
                ..Default::default()
            };
            grouped(all, |(_, filter)| filter, &limits)
        };
        let small: Vec<_> = (0..25).map(|n| filter(n, 1)).collect();
        let sizes =
            |groups: &[Vec<(QueryPartId, Filter)>]| groups.iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(&grouped(small.clone(), 10, 100_000)), [10, 10, 5]);
        assert_eq!(sizes(&grouped(small.clone(), 1, 100_000)), [1; 25]);
        let large: Vec<_> = (0..4).map(|n| filter(n, 100)).collect();
        assert_eq!(sizes(&grouped(large, 10, 15_000)), [2, 2]);
        assert_eq!(grouped(small.clone(), 10, 100_000).concat(), small);
        assert!(grouped(Vec::new(), 10, 100).is_empty());
    }
}
