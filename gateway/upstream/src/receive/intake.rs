//! Submits the events of a relay to the pipeline and limits how many are in flight.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use nostr_gateway_pipeline::{
    Candidate, EventReader, Ingest, Origin, Outcome, OutcomeCounter, PrivateTopics, StreamRelay,
    Target,
    budget::{self, Class, Pool},
    event::{origin::relay_name, refusals::Cause},
    metrics::Metrics,
    refetch::{Refetch, Rule, Source},
    rights::moderation::Moderation,
};
use nostr_gateway_protocol::{
    Event, EventId, Filter, PublicKey, TopicName, compute_id, context::has_context, kinds,
    references,
};
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until},
};

use super::{
    refused_events::RefusedEvents,
    relay_query::{RelayQuery, asks_for},
    seen::SeenEvents,
    waiting_events::{WaitingEvent, WaitingEvents, person_behind},
};
use crate::{context::RelayContext, follow::LatestPosts};

/// Events of one request in flight.
const MAX_IN_FLIGHT: usize = 512;
/// Event text of all streams in flight, in KiB. Parsed events take about twice as much memory.
const MAX_KIB_IN_FLIGHT: usize = 16 * 1_024;

/// Concurrent reconciliations over all streams. Each keeps its ids in memory.
const MAX_RECONCILIATIONS: usize = 4;

/// Shared access of all streams to the pipeline. Cheap to clone.
#[derive(Clone)]
pub struct Intake {
    ingest: Ingest,
    /// Event text that may be in flight, in KiB.
    room: Arc<Semaphore>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) comparing: Arc<Semaphore>,
    /// Limits sorting and comparing of ids to half of the cores.
    pub(crate) turns: Arc<Semaphore>,
}

impl Intake {
    pub fn new(ingest: Ingest, metrics: Arc<Metrics>) -> Self {
        let turns = thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        Self {
            ingest,
            room: Arc::new(Semaphore::new(MAX_KIB_IN_FLIGHT)),
            metrics,
            comparing: Arc::new(Semaphore::new(MAX_RECONCILIATIONS)),
            turns: Arc::new(Semaphore::new(turns)),
        }
    }

    pub(crate) fn moderation(&self) -> &Arc<Moderation> {
        self.ingest.moderation()
    }

    pub(crate) fn refetch(&self) -> &Refetch {
        &self.ingest.retries().refetch
    }
}

/// Counts the outcomes of the events of one relay.
#[derive(Debug, Default)]
pub(crate) struct IntakeStats {
    pub received: AtomicU64,
    pub new: AtomicU64,
    pub known: AtomicU64,
    /// By prefix of the reason.
    refused: Mutex<BTreeMap<&'static str, u64>>,
    junk: ForgedEventCounter,
}

impl IntakeStats {
    pub fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.refused.lock().clone()
    }

    /// Whether nearly all events are forged.
    pub fn is_mostly_forged(&self) -> bool {
        self.junk.is_too_much()
    }

    /// Resets the count of forged events, for a new connection.
    pub fn reset(&self) {
        self.junk.0.store(0, Ordering::Relaxed);
    }

    /// Counts an event that a job has released. It was counted as refused when it arrived.
    pub fn count_release(&self) {
        self.new.fetch_add(1, Ordering::Relaxed);
    }
}

impl OutcomeCounter for IntakeStats {
    fn count(&self, outcome: &Outcome) {
        let reason = match outcome {
            Outcome::Stored(_) | Outcome::Ephemeral => {
                self.new.fetch_add(1, Ordering::Relaxed);
                None
            }
            Outcome::AddedToTopic(_) | Outcome::Duplicate => {
                self.known.fetch_add(1, Ordering::Relaxed);
                None
            }
            Outcome::Shadowed => Some("shadowed"),
            Outcome::Refused(_, reason) | Outcome::Forged(reason) => Some(reason.prefix.as_str()),
        };
        if let Some(reason) = reason {
            let mut refused = self.refused.lock();
            *refused.entry(reason).or_default() += 1;
        }
        self.junk.count(outcome);
    }
}

/// Weighs forged events against others. Events refused by local limits, bans and plugins count as valid.
#[derive(Debug, Default)]
struct ForgedEventCounter(AtomicU64);

/// Above this weight of forged events, the relay is given up.
const MAX_FORGED: u64 = 1_000;
/// One valid event outweighs this many forged ones.
const VALID_EVENT_WEIGHT: u64 = 10;

impl ForgedEventCounter {
    pub fn count(&self, outcome: &Outcome) {
        let next = |junk: u64| match outcome {
            Outcome::Forged(_) => junk.saturating_add(1),
            _ => junk.saturating_sub(VALID_EVENT_WEIGHT),
        };
        // Never fails: the closure always returns a value.
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |junk| Some(next(junk)));
    }

    pub fn is_too_much(&self) -> bool {
        self.0.load(Ordering::Relaxed) > MAX_FORGED
    }
}

/// A relay as a source of events, and where they go.
pub(crate) struct IntakeSource {
    pub intake: Intake,
    pub reader: Arc<dyn EventReader>,
    pub stream: Arc<str>,
    pub url: Arc<str>,
    pub topics: Vec<TopicName>,
    /// Where its events go: to these topics, or as routing decides.
    pub target: Target,
    /// The queries of a stream; `None` for a one-time sync.
    pub demand: Option<watch::Receiver<RelayQuery>>,
    /// The filter of a one-time sync.
    pub sync_filter: Option<Filter>,
    pub context: Option<Arc<RelayContext>>,
    pub seen: SeenEvents,
    pub taken: Arc<IntakeStats>,
    /// Called with the outcome of each event.
    pub observer: Box<dyn Fn(&Outcome) + Send + Sync>,
    /// Events of the stream's relays that were refused, so that each is decided about only once.
    pub refusals: Arc<RefusedEvents>,
    /// Whose posts each relay has delivered; `None` if the relays are configured.
    pub latest_posts: Option<Arc<LatestPosts>>,
    /// Private topics: relays must not learn what they contain.
    pub private: PrivateTopics,
    /// Limits live and backfilled events together.
    pub rate_limit: Mutex<Pacer>,
    /// The lowest `created_at` of the events that were dated too far in the future.
    pub too_early: watch::Sender<Option<u64>>,
    /// Stays empty for a one-time sync, which ends before the jobs do.
    pub waiting: WaitingEvents,
}

/// Result of a submitted event, for updating cursors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntakeResult {
    /// Stored, or refused for good.
    Done,
    /// Undecided, because the store or a plugin failed, or a plugin is rate-limiting. The event must be
    /// fetched again; this is its `created_at`.
    Failed(u64),
}

impl IntakeResult {
    /// `created_at` of an event that must be fetched again.
    pub fn failed(self) -> Option<u64> {
        match self {
            Self::Done => None,
            Self::Failed(created_at) => Some(created_at),
        }
    }
}

/// Events of one request in flight, each with a mark chosen by the caller.
pub(crate) struct IntakeBatch<'s> {
    source: &'s IntakeSource,
    in_flight: FuturesUnordered<BoxFuture<'s, (u64, IntakeResult)>>,
    /// Results that were not collected yet.
    settled: Vec<(u64, IntakeResult)>,
    is_context: bool,
}

impl<'s> IntakeBatch<'s> {
    pub fn new(source: &'s IntakeSource) -> Self {
        Self { source, in_flight: FuturesUnordered::new(), settled: Vec::new(), is_context: false }
    }

    /// For events that were requested as context.
    pub fn of_context(source: &'s IntakeSource) -> Self {
        Self { is_context: true, ..Self::new(source) }
    }

    /// Waits while too many events of the relay wait for jobs. Call it between requests, because a reader that
    /// stops within one blocks the connection, over which the jobs get their profiles.
    pub async fn make_room(&mut self) {
        if self.source.waiting.count() > 0 {
            // The events in flight may have to wait, too.
            self.drain().await;
            self.source.waiting.room().await;
        }
    }

    /// Submits an event, unless the present rules have refused it; waits while too many are in flight.
    pub async fn send(&mut self, event: Event, mark: u64) {
        if self.source.is_refused(&event.id) {
            self.settled.push((mark, IntakeResult::Done));
        } else {
            self.send_again(event, mark).await;
        }
    }

    /// Like [`Self::send`], also for a refused event.
    pub async fn send_again(&mut self, event: Event, mark: u64) {
        let Self { source, is_context, .. } = *self;
        source.taken.received.fetch_add(1, Ordering::Relaxed);
        source.intake.metrics.upstream_events.inc();
        source.seen.insert(&event.id);
        let now = Instant::now();
        let due = source.rate_limit.lock().reserve(now);
        if due > now {
            self.drain_while(sleep_until(due)).await;
        }
        while self.in_flight.len() >= MAX_IN_FLIGHT {
            self.settle_one().await;
        }
        let kib = (event.json().len() / 1_024 + 1).min(MAX_KIB_IN_FLIGHT);
        let kib = u32::try_from(kib).unwrap_or(u32::MAX);
        let room = source.intake.room.clone();
        let permit = match room.clone().try_acquire_many_owned(kib) {
            Ok(permit) => Some(permit),
            Err(_) => self.drain_while(room.acquire_many_owned(kib)).await.ok(),
        };
        self.in_flight.push(Box::pin(async move {
            let _permit = permit;
            (mark, source.submit(event, is_context).await)
        }));
        // The submission starts when it is first polled.
        if let Some(Some(settled)) = self.in_flight.next().now_or_never() {
            self.settled.push(settled);
        }
    }

    /// Waits for another future while the events in flight make progress.
    pub async fn drain_while<T>(&mut self, other: impl Future<Output = T>) -> T {
        tokio::pin!(other);
        loop {
            tokio::select! {
                biased;
                value = &mut other => return value,
                Some(settled) = self.in_flight.next() => self.settled.push(settled),
            }
        }
    }

    /// Like [`Self::drain_while`], but returns `None` as soon as an event could not be stored.
    pub async fn drain_until_failure<T>(&mut self, other: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(other);
        while self.settled.last().is_none_or(|(_, result)| result.failed().is_none()) {
            tokio::select! {
                biased;
                value = &mut other => return Some(value),
                Some(settled) = self.in_flight.next() => self.settled.push(settled),
            }
        }
        None
    }

    async fn settle_one(&mut self) {
        if let Some(settled) = self.in_flight.next().await {
            self.settled.push(settled);
        }
    }

    /// Waits until no event is in flight.
    pub async fn drain(&mut self) {
        while !self.in_flight.is_empty() {
            self.settle_one().await;
        }
    }

    /// Results since the last call.
    pub fn take_settled(&mut self) -> Vec<(u64, IntakeResult)> {
        std::mem::take(&mut self.settled)
    }
}

impl IntakeSource {
    /// Whether this relay sent the event before, and the current rules refuse it.
    pub fn is_refused(&self, id: &EventId) -> bool {
        self.refusals.contains(self.rules_version(), &self.url, id)
    }

    pub fn rules_version(&self) -> u64 {
        self.intake.ingest.rules_version()
    }

    /// Changes when refused events may have become due.
    pub fn retries(&self) -> watch::Receiver<()> {
        self.intake.ingest.retries().for_streams()
    }

    /// Records that the profiles are fetched for all events that have waited since before this Unix time.
    pub fn set_profiles_fetched(&self, until: u64) {
        let origin = relay_name(&self.stream, &self.url);
        self.intake.ingest.retries().set_profiles_fetched(origin, until);
    }

    /// The earliest `created_at` that is accepted now, in Unix seconds.
    pub fn takes_since(&self) -> u64 {
        self.intake.ingest.oldest_accepted()
    }

    /// The latest `created_at` that is accepted now, in Unix seconds.
    pub fn takes_until(&self) -> u64 {
        self.intake.ingest.newest_accepted()
    }

    /// Whether all topics are public, so that a relay may learn what they contain.
    pub fn is_public(&self) -> bool {
        !self.topics.iter().any(|topic| self.private.contains(topic))
    }

    /// The disk budgets of known authors and strangers together. Up to 0.4.0, the progress of context was saved by it.
    pub fn budget_bytes(&self) -> u64 {
        let limits = self.intake.ingest.budgets().limits();
        [Pool::Known, Pool::Strangers]
            .into_iter()
            .filter_map(|pool| limits.max_bytes(pool, self.topics.first()))
            .fold(0, u64::wrapping_add)
    }

    pub fn class_of(&self, author: &PublicKey) -> Class {
        self.intake.ingest.budgets().class_of(author)
    }

    /// Whether a deletion request names a stored event of its author. If the store fails, it counts as doing so.
    async fn has_target(&self, request: &Event) -> bool {
        let targets = self.reader.referenced(references::of(request)).await;
        targets.map_or(true, |targets| targets.all().any(|event| event.author == request.pubkey))
    }

    /// Notes the time of an event that a rule has refused, so that it is fetched again when the rule is lifted.
    fn record_refusal(&self, rule: Rule, created_at: u64, is_context: bool) {
        let relay = StreamRelay { stream: self.stream.clone(), url: self.url.clone() };
        let source = if is_context { Source::Context(relay) } else { Source::Events(relay) };
        self.intake.refetch().record_refusal(source, rule, created_at);
    }

    /// A relay may have drafts, wallets and groups' events that were never meant for everyone. These enter a public
    /// topic only if the filter asks for them.
    fn target_of(&self, event: &Event) -> Target {
        let is_asked_for = || {
            self.demand.as_ref().is_some_and(|demand| demand.borrow().asks_for(event))
                || self.sync_filter.as_ref().is_some_and(|filter| asks_for(filter, event))
        };
        let has_public_topic = self.topics.iter().any(|topic| !self.private.contains(topic));
        if !has_public_topic || !self.intake.ingest.keeps_local(event) || is_asked_for() {
            return self.target.clone();
        }

        let mut topics = self.topics.clone();
        topics.retain(|topic| self.private.contains(topic));
        if topics.is_empty() { Target::FETCHED } else { Target::Topics(topics) }
    }

    async fn submit(&self, event: Event, is_context: bool) -> IntakeResult {
        let demands = |test: fn(&RelayQuery, &Event) -> bool| {
            self.demand.as_ref().is_none_or(|demand| test(&demand.borrow(), &event))
        };
        if event.kind == kinds::DELETION
            && !demands(RelayQuery::accepts)
            && !self.has_target(&event).await
        {
            return IntakeResult::Done;
        }
        let is_request = kinds::is_request(event.kind) && !self.topics.is_empty();
        let is_own = !(is_context || is_request) || demands(RelayQuery::selects);
        let is_copy = !is_own || self.demand.is_some() && self.target == Target::FETCHED;
        // The pipeline does not verify a duplicate.
        let has_true_id = (self.context.is_some() || self.latest_posts.is_some())
            && compute_id(&event) == event.id;
        let note = match &self.context {
            Some(context) if is_own && has_true_id => Some(context.note_of(&event)),
            _ => None,
        };
        let is_followed_post = has_true_id
            && has_context(event.kind)
            && demands(|query, event| query.names_author(&event.pubkey));
        let cost = (is_context && !is_own).then(|| budget::cost(&event));

        let origin = Origin::Upstream { stream: self.stream.clone(), url: self.url.clone() };
        let target = self.target_of(&event);
        let Event { id, pubkey, created_at, .. } = event;
        // Reconciliations leave these out. A deletion request may name private events.
        let is_hidden = kinds::is_for_parties_only(event.kind)
            || event.kind == kinds::DELETION
            || target != self.target;
        let is_early = created_at > unix_now();
        if is_early && created_at > self.takes_until() {
            self.too_early
                .send_modify(|at| *at = Some(at.map_or(created_at, |at| at.min(created_at))));
        }
        let person = person_behind(&event);
        let rules = self.rules_version();
        let candidate = Candidate { event, origin, target };
        let submitted =
            self.intake.ingest.submit_from_relay(candidate, is_copy, self.taken.clone());
        #[cfg(test)]
        let submitted = crate::tests::in_no_time(Box::pin(submitted));
        let (outcome, remark) = submitted.await;
        let is_stored =
            matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_) | Outcome::Duplicate);
        let is_held = matches!(outcome, Outcome::Refused(Cause::Review, _)) && outcome.is_settled();
        match (&self.context, &outcome, note, cost) {
            (_, _, note, _) if is_held && self.demand.is_some() => {
                self.waiting.add(WaitingEvent { id, person, note })
            }
            (Some(context), Outcome::Stored(_) | Outcome::AddedToTopic(_), _, Some(cost)) => {
                context.record_stored(cost)
            }
            (Some(context), _, Some(note), _) if is_stored => context.add_note(note),
            _ => {}
        }
        if let Some(latest_posts) = &self.latest_posts
            && is_followed_post
            && (is_stored || Rule::of_outcome(&outcome) == Some(Rule::Plugin))
        {
            latest_posts.record(&self.url, pubkey, created_at.min(unix_now()));
        }
        (self.observer)(&outcome);

        if let Some(rule) = Rule::of_outcome(&outcome).filter(|_| self.demand.is_some()) {
            self.record_refusal(rule, created_at, is_context && !is_own);
            // The rule may have been lifted before this was recorded.
            if rules != self.rules_version() {
                return IntakeResult::Failed(created_at);
            }
        }
        if can_skip_repeat(&outcome, is_hidden || remark.is_some() && !is_copy, is_early) {
            self.refusals.insert(rules, &self.url, &id);
        }
        settled(&outcome, created_at)
    }
}

fn settled(outcome: &Outcome, created_at: u64) -> IntakeResult {
    if outcome.is_settled() { IntakeResult::Done } else { IntakeResult::Failed(created_at) }
}

/// Whether the event can be skipped when the same relay offers it again.
fn can_skip_repeat(outcome: &Outcome, is_private: bool, is_early: bool) -> bool {
    match outcome {
        // The relay may get the genuine event later.
        Outcome::Forged(_) => false,
        // Dated in the future: it may be accepted later.
        Outcome::Refused(..) if is_early => false,
        Outcome::Refused(..) | Outcome::Shadowed => outcome.is_settled(),
        // What is not public is left out of reconciliations, so the relay would offer them again.
        Outcome::Stored(_) | Outcome::AddedToTopic(_) | Outcome::Duplicate => is_private,
        Outcome::Ephemeral => false,
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::{Prefix, Reason};

    use super::*;

    /// A plugin that fails or is rate-limiting has not decided.
    #[test]
    fn undecided_events_are_fetched_again() {
        let refused = |prefix| Outcome::Refused(Cause::Limit, Reason::new(prefix, "why"));
        for prefix in [Prefix::Error, Prefix::RateLimited] {
            assert_eq!(settled(&refused(prefix), 7), IntakeResult::Failed(7));
            assert!(!can_skip_repeat(&refused(prefix), false, false));
        }
        for outcome in [refused(Prefix::Blocked), refused(Prefix::Invalid), Outcome::Shadowed] {
            assert_eq!(settled(&outcome, 7), IntakeResult::Done);
            assert!(can_skip_repeat(&outcome, false, false));
        }
        let forged = Outcome::Forged(Reason::invalid("the signature is wrong"));
        assert_eq!(settled(&forged, 7), IntakeResult::Done);
        assert!(!can_skip_repeat(&forged, false, false));
        assert!(!can_skip_repeat(&refused(Prefix::Invalid), false, true), "too early");
        assert!(can_skip_repeat(&Outcome::Duplicate, true, false));
        assert!(!can_skip_repeat(&Outcome::Stored(1), false, false));
    }

    #[test]
    fn one_valid_event_does_not_outweigh_a_thousand_forged_ones() {
        let junk = ForgedEventCounter::default();
        let count = |times: u64, outcome: &Outcome| (0..times).for_each(|_| junk.count(outcome));
        let forged = Outcome::Forged(Reason::invalid("the signature is wrong"));
        count(900, &forged);
        count(1, &Outcome::Duplicate);
        count(110, &forged);
        assert!(!junk.is_too_much());
        count(1, &forged);
        assert!(junk.is_too_much());
        count(101, &Outcome::Duplicate);
        count(1_000, &forged);
        assert!(!junk.is_too_much());
        count(
            5_000,
            &Outcome::Refused(Cause::Limit, Reason::invalid("the event has expired (NIP-40)")),
        );
        assert!(!junk.is_too_much(), "refused by local limits");
    }
}
