//! Worker threads of the pipeline: check for duplicates, verify, consult the policy, and pass the event to
//! the store.
//!
//! While the policy waits for something outside this process, the event keeps its permits but occupies no
//! thread. Any worker can continue with it.

use std::{
    panic,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use tokio::sync::{Semaphore, broadcast, oneshot};

use super::{
    Affected, Context, Decision, Direction, DiscardReason, EphemeralEvent, EventWriter,
    ExternalAnswer, LocalReason, LocalWrite, Moderation, Origin, Outcome, PendingReview, Policy,
    PolicyStep, PolicyWorker, Presence, Routing, Viewer, Withheld, Write, WriteOutcome,
    in_flight::{IngestPermits, MAX_IN_FLIGHT},
    recent_ephemeral::RecentEphemeral,
};
use crate::{
    metrics::Metrics,
    protocol::{Event, Prefix, Reason, TopicName, VerifiedEvent, Verifier, kinds},
};

/// State shared by all worker threads.
pub(super) struct Shared {
    pub writer: Arc<dyn EventWriter>,
    pub moderation: Arc<Moderation>,
    pub jobs: Weak<Sender<Job>>,
    /// Number of events that wait for an answer from outside this process.
    pub aside: Arc<AtomicUsize>,
    pub routing: Arc<Routing>,
    pub ephemerals: broadcast::Sender<EphemeralEvent>,
    pub recent: RecentEphemeral,
    pub metrics: Arc<Metrics>,
    /// One permit per event that may be in flight.
    pub permits: Arc<Semaphore>,
}

/// A job for a worker thread.
pub(super) enum Job {
    Evaluate(Box<Evaluation>),
    /// An external query about an event was answered.
    Resume(Box<PendingDecision>, ExternalAnswer),
    Stop,
}

pub(super) struct Evaluation {
    pub event: Event,
    pub origin: Origin,
    pub topics: Vec<TopicName>,
    /// Chosen by routing.
    pub is_routed: bool,
    /// The policy has already accepted the event for these topics.
    pub is_released: bool,
    pub local: Option<LocalReason>,
    /// A client published the event to these topics explicitly.
    pub for_topics: bool,
    /// A request to vanish (NIP-62) that applies to this relay.
    pub vanish: bool,
    pub received_at: u64,
    pub reply: oneshot::Sender<Outcome>,
    pub held: IngestPermits,
}

/// Runs until the pipeline stops.
pub(super) fn run(
    jobs: &Receiver<Job>,
    woken: &Receiver<()>,
    shared: &Shared,
    policy: &dyn Policy,
) {
    let mut worker = policy.worker();
    let mut verifier = Verifier::default();
    while let Some(job) = next(jobs, woken, &mut *worker) {
        // If an event causes a panic, only its reply is lost; the thread continues.
        let run = panic::AssertUnwindSafe(|| match job {
            Job::Evaluate(job) => evaluate(*job, shared, &mut verifier, &mut *worker),
            Job::Resume(deciding, answer) => {
                if let Some(deciding) = recheck_after_wait(*deciding, shared) {
                    let evaluated =
                        worker.resume(&deciding.event, &deciding.context(Direction::In), answer);
                    continue_policy(deciding, evaluated, shared, &mut *worker);
                }
            }
            Job::Stop => {}
        });
        if panic::catch_unwind(run).is_err() {
            tracing::error!("processing an event panicked; please report this bug");
            worker = policy.worker();
        }
    }
}

/// Waits for the next job; `None` at shutdown.
fn next(jobs: &Receiver<Job>, woken: &Receiver<()>, worker: &mut dyn PolicyWorker) -> Option<Job> {
    loop {
        let job = match jobs.try_recv() {
            Err(TryRecvError::Empty) => crossbeam_channel::select! {
                recv(jobs) -> job => job.ok()?,
                recv(woken) -> told => {
                    // A closed channel means that no handle is left that could send jobs.
                    told.ok()?;
                    worker.refresh();
                    continue;
                }
            },
            job => job.ok()?,
        };
        return (!matches!(job, Job::Stop)).then_some(job);
    }
}

/// A verified event that awaits the policy's decision.
pub(super) struct PendingDecision {
    event: VerifiedEvent,
    origin: Origin,
    topics: Vec<TopicName>,
    /// A client published it to these topics explicitly.
    for_topics: bool,
    /// It was published without a topic, for everyone.
    for_all: bool,
    /// It was stored or delivered before.
    is_repeated: bool,
    /// The same, in all of its topics.
    is_duplicate: bool,
    is_released: bool,
    local: Option<LocalReason>,
    affected: Affected,
    /// A deletion request that may enter only the affected topics.
    confined: bool,
    /// The client that sent it may not learn whether it is stored, deleted or banned.
    is_hidden: bool,
    obstacle: Option<Obstacle>,
    vanish: bool,
    received_at: u64,
    reply: oneshot::Sender<Outcome>,
    held: IngestPermits,
}

impl PendingDecision {
    fn context<'a>(&'a self, direction: Direction<'a>) -> Context<'a> {
        let (origin, topics) = (&self.origin, &self.topics);
        Context { direction, origin, topics, received_at: self.received_at }
    }

    fn is_ephemeral(&self) -> bool {
        self.event.class() == kinds::Class::Ephemeral
    }

    fn answer(self, outcome: Outcome) {
        answer(self.reply, outcome);
    }
}

/// Why an event will not be stored. It is still processed when its sender may not learn the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Deleted,
    Banned,
}

fn evaluate(
    job: Evaluation,
    shared: &Shared,
    verifier: &mut Verifier,
    policy: &mut dyn PolicyWorker,
) {
    let Evaluation {
        event,
        origin,
        mut topics,
        is_routed,
        is_released,
        local,
        for_topics,
        vanish,
        received_at,
        reply,
        held,
    } = job;
    // Skip verification for known ids: most gossip traffic ends here.
    let presence = if event.class() == kinds::Class::Ephemeral {
        let private = shared.routing.private.are_all_private(&topics);
        Ok(shared.recent.presence(&event.id, &topics, private))
    } else {
        shared.writer.presence(&event, &topics)
    };
    let presence = match presence {
        Ok(presence) => presence,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    if presence == Presence::Known && is_public(&event, &topics, shared) {
        return answer(reply, Outcome::Duplicate);
    }
    let refusal = match presence {
        Presence::Vanished => return answer(reply, Outcome::Refused(vanished())),
        Presence::PastRetention => {
            let reason = Reason::restricted("too old for the retention policy");
            return answer(reply, Outcome::Refused(reason));
        }
        Presence::Removed if !origin.is_explicit() => {
            return answer(reply, Outcome::Refused(removed()));
        }
        Presence::Deleted => Some((Obstacle::Deleted, deleted())),
        // For other origins this was checked before.
        _ => client(&origin)
            .and_then(|_| shared.moderation.refusal(&event))
            .map(|reason| (Obstacle::Banned, reason)),
    };
    // A client that may not read the event must get the same answer as for a new event, so all checks of a
    // new event come first.
    let is_hidden = match client(&origin) {
        Some(viewer) if !viewer.may_read(&event) => Ok(true),
        Some(viewer) if presence != Presence::Unknown || refusal.is_some() => {
            shared.writer.hides(&event, viewer)
        }
        _ => Ok(false),
    };
    let is_hidden = match is_hidden {
        Ok(is_hidden) => is_hidden,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    let obstacle = match refusal {
        Some((_, reason)) if !is_hidden => return answer(reply, Outcome::Refused(reason)),
        refusal => refusal.map(|(obstacle, _)| obstacle),
    };

    let event = match verifier.verify(event) {
        Ok(event) => event,
        Err(error) => return answer(reply, Outcome::Forged(Reason::invalid(error.to_string()))),
    };

    // An event that affects others also enters every topic that contains them, and the policy sees these
    // topics. A request to vanish from this relay only is not shared.
    let affected = match shared.writer.affected(&event) {
        Ok(affected) => affected,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    // A deletion request reveals what it deletes (`store/deletion_audience.rs`). If a public topic delivered
    // it, it is known there already, and members would notice if it were missing here.
    let own = own_topic(&event, &origin);
    let is_known = own.is_some_and(|own| !shared.routing.private.contains(own));
    let confined = affected.confined && !is_known;
    if confined {
        topics.retain(|topic| affected.topics.contains(topic) || Some(topic) == own);
    } else if is_routed && affected.resolved {
        topics.clear();
    }
    let for_all = topics.is_empty();
    // A new version that was published only to private topics stays in them.
    let stays = shared.routing.private.are_all_private(&topics)
        && !matches!(event.kind, kinds::DELETION | kinds::VANISH);
    for topic in shared.routing.ours(affected.topics.iter().filter(|_| !is_released)) {
        let barred = !shared.routing.private.contains(&topic)
            && (stays || kinds::barred_from_public_topics(&event, received_at).is_some());
        if !barred && !topics.contains(&topic) {
            topics.push(topic);
        }
    }

    let deciding = PendingDecision {
        event,
        origin,
        topics,
        for_topics,
        for_all,
        is_duplicate: presence == Presence::Known,
        is_repeated: matches!(presence, Presence::Known | Presence::KnownElsewhere),
        is_released,
        local,
        affected,
        confined,
        is_hidden,
        obstacle,
        vanish,
        received_at,
        reply,
        held,
    };
    if is_released {
        return conclude(deciding, Decision::Accept, shared, policy);
    }
    let evaluated = policy.begin_evaluation(&deciding.event, &deciding.context(Direction::In));
    continue_policy(deciding, evaluated, shared, policy);
}

/// Sends the policy's external query, or applies its decision.
fn continue_policy(
    deciding: PendingDecision,
    evaluated: PolicyStep,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    let question = match evaluated {
        PolicyStep::Decided(decision) => return conclude(deciding, decision, shared, policy),
        PolicyStep::Asks(question) => question,
    };
    // During shutdown no worker can continue with the event.
    let Some(jobs) = shared.jobs.upgrade() else { return };
    let aside = AwaitingPlugin::new(&shared.aside);
    question.put(Box::new(move |answer| {
        drop(aside);
        // Never blocks: the queue has capacity for every event in flight.
        let _ = jobs.send(Job::Resume(Box::new(deciding), answer));
    }));
}

/// Counts an event as waiting for an external answer until dropped.
struct AwaitingPlugin(Arc<AtomicUsize>);

impl AwaitingPlugin {
    fn new(aside: &Arc<AtomicUsize>) -> Self {
        aside.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(aside))
    }
}

impl Drop for AwaitingPlugin {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Rechecks an event that may have waited for seconds. Refuses it if the operator has banned it, or if one of
/// its topics was left: without that topic it might reach others than intended. The store rechecks its own
/// conditions.
fn recheck_after_wait(mut deciding: PendingDecision, shared: &Shared) -> Option<PendingDecision> {
    if let Some(reason) = shared.moderation.refusal(&deciding.event) {
        if !deciding.is_hidden {
            deciding.answer(Outcome::Refused(reason));
            return None;
        }
        deciding.obstacle = Some(Obstacle::Banned);
    }
    let ours = shared.routing.ours(&deciding.topics);
    if !deciding.topics.iter().all(|topic| ours.contains(topic)) {
        let reason = Reason::error("this gateway has left the topic");
        deciding.answer(Outcome::Refused(reason));
        return None;
    }
    Some(deciding)
}

/// Applies the policy's decision.
fn conclude(
    mut deciding: PendingDecision,
    decision: Decision,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    // Requests to delete and to vanish must not wait.
    let review = match &decision {
        Decision::Hold { reason, .. }
            if !matches!(deciding.event.kind, kinds::DELETION | kinds::VANISH) =>
        {
            Some(reason.clone())
        }
        _ => None,
    };
    match decision {
        Decision::Accept | Decision::Hold { route: None, .. } => {}
        Decision::Reject(reason) => {
            let refused = Outcome::Refused(reason);
            if refused.is_settled() {
                record_refusal(&deciding.event, &deciding.origin, shared);
            }
            return deciding.answer(refused);
        }
        Decision::ShadowReject => {
            record_refusal(&deciding.event, &deciding.origin, shared);
            return deciding.answer(Outcome::Shadowed);
        }
        Decision::Route(chosen) | Decision::Hold { route: Some(chosen), .. } => {
            let mut topics = shared.routing.ours(&chosen);
            deciding.for_all = false;
            if kinds::barred_from_public_topics(&deciding.event, deciding.received_at).is_some() {
                topics.retain(|topic| shared.routing.private.contains(topic));
            }
            if deciding.confined {
                topics.retain(|topic| deciding.affected.topics.contains(topic));
            }
            // An event from a swarm stays in the topic that delivered it.
            if let Some(own) = own_topic(&deciding.event, &deciding.origin)
                && !topics.contains(own)
            {
                topics.push(own.clone());
            }
            deciding.topics = topics;
        }
    }

    // An event published for everyone does not become private by affecting events in a private topic.
    let stays_public = deciding.for_all && deciding.affected.public;
    let confined = deciding.confined;
    let is_private = |topics: &[TopicName]| {
        confined || shared.routing.private.are_all_private(topics) && !stays_public
    };
    let was_private = is_private(&deciding.topics);
    if let Err(stays) = filter_outbound_topics(&mut deciding, policy) {
        // Without its private topics the event would be public. A client that published it to topics did not
        // want that either.
        if was_private || deciding.for_topics {
            return deciding.answer(match stays {
                Withheld::Because(reason) => Outcome::Refused(reason),
                Withheld::Silently => Outcome::Shadowed,
            });
        }
    }
    let private = is_private(&deciding.topics);
    if let Some(reason) = review
        && (deciding.is_hidden || !deciding.is_duplicate)
    {
        return hold_for_review(deciding, reason, private, shared);
    }
    let is_copy = deciding.is_repeated
        && matches!(deciding.local, Some(LocalReason::Localhost | LocalReason::CachingClient));
    if is_copy && deciding.is_ephemeral() {
        return deciding.answer(Outcome::Shadowed);
    }
    // Without its private topics a new event would be public, so it keeps them.
    let local = deciding
        .local
        .filter(|_| !private || is_copy)
        .map(|reason| keep_local(&mut deciding, reason));
    let is_ephemeral = deciding.is_ephemeral();
    let hides_newer = client(&deciding.origin).is_some_and(|viewer| {
        let Affected { topics, public, .. } = &deciding.affected;
        !public && !topics.is_empty() && !topics.iter().any(|t| viewer.may_read_topic(t))
    });
    let PendingDecision {
        event, origin, mut topics, is_hidden, obstacle, vanish, reply, held, ..
    } = deciding;
    match obstacle {
        None => {}
        Some(Obstacle::Banned) => return answer(reply, Outcome::Shadowed),
        // The store refuses it, and must not record it as discarded in these topics.
        Some(Obstacle::Deleted) => topics.clear(),
    }
    if is_ephemeral {
        let Some((topics, audience)) = shared.recent.record(&event.id, topics, private) else {
            let known = if is_hidden { Outcome::Shadowed } else { Outcome::Duplicate };
            return answer(reply, known);
        };
        // Sending fails only when there are no subscribers.
        let _ = shared.ephemerals.send(EphemeralEvent {
            event,
            topics: topics.into(),
            is_local: local.is_some(),
            audience,
            origin,
        });
        return answer(reply, Outcome::Passed);
    }

    if event.kind == kinds::DELETION && origin.topic().is_some_and(|own| !topics.contains(own)) {
        // The event is stored, but not in this topic, whose members would offer it again and again.
        record_refusal(&event, &origin, shared);
    }
    let done = Box::new(move |result: Result<WriteOutcome, super::StoreError>| {
        let outcome = match result {
            Ok(WriteOutcome::New(seq)) => Outcome::Stored(seq),
            Ok(WriteOutcome::Joined(seq)) if is_hidden => Outcome::Stored(seq),
            Ok(WriteOutcome::Duplicate | WriteOutcome::Deleted) if is_hidden => Outcome::Shadowed,
            Ok(WriteOutcome::Superseded) if hides_newer => Outcome::Shadowed,
            Ok(WriteOutcome::Joined(seq)) => Outcome::Joined(seq),
            Ok(WriteOutcome::Duplicate) => Outcome::Duplicate,
            Ok(WriteOutcome::Superseded) => Outcome::Refused(Reason::new(
                Prefix::Replaced,
                "a newer version of this event is stored",
            )),
            Ok(WriteOutcome::Deleted) => Outcome::Refused(deleted()),
            Ok(WriteOutcome::Vanished) => Outcome::Refused(vanished()),
            Ok(WriteOutcome::Removed) => Outcome::Refused(removed()),
            Err(error) => not_stored(&error),
        };
        answer(reply, outcome);
        // Release the permits here: the submitter may be stalled while other copies wait.
        drop(held);
    });
    // Events that wait for external answers will not reach the store soon.
    let in_flight = (MAX_IN_FLIGHT - shared.permits.available_permits())
        .saturating_sub(shared.aside.load(Ordering::Relaxed));
    let write = Write { event, topics, private, local, vanish, in_flight, origin, done };
    if let Err(error) = shared.writer.write(write) {
        // The write took the reply with it, so the submitter sees a closed channel.
        tracing::error!(%error, "the store no longer accepts events");
        shared.metrics.store_failures.inc();
    }
}

/// Puts an event into the review queue instead of the store.
fn hold_for_review(deciding: PendingDecision, reason: String, private: bool, shared: &Shared) {
    let refused = |text: &'static str| Outcome::Refused(Reason::blocked(text));
    if deciding.is_ephemeral() {
        return deciding.answer(refused("rejected by the policy of this relay"));
    }
    let PendingDecision { event, origin, topics, local, received_at, reply, held, .. } = deciding;
    let (writer, from) = (shared.writer.clone(), origin.topic().cloned());
    // The approval replaces the wait of a new author's first events.
    let local = local.filter(|reason| !matches!(reason, LocalReason::Held { .. }));
    let origin = local.map_or_else(|| origin.log_name(), LocalReason::log_name);
    let review =
        PendingReview { event: Event::clone(&event), reason, origin, topics, private, received_at };
    let done = move |queued| {
        let outcome = match queued {
            Ok(true) => {
                if let Some(topic) = from {
                    writer.record_discarded(&event, &[topic], DiscardReason::Refused);
                }
                refused("held for review; it is published if the operator approves it")
            }
            Ok(false) => Outcome::Refused(Reason::new(
                Prefix::RateLimited,
                "too many events are waiting for review",
            )),
            Err(error) => not_stored(&error),
        };
        answer(reply, outcome);
        drop(held);
    };
    shared.writer.hold_for_review(review, Box::new(done));
}

/// Takes an event out of its topics. Requests to delete and to vanish stay in those of their targets.
fn keep_local(deciding: &mut PendingDecision, reason: LocalReason) -> LocalWrite {
    let topics = deciding.topics.clone();
    let is_request = matches!(deciding.event.kind, kinds::DELETION | kinds::VANISH);
    deciding.topics.retain(|topic| is_request && deciding.affected.topics.contains(topic));
    LocalWrite { reason, topics }
}

/// Asks the policy which topics the event may enter, and removes the others. This happens before the event is
/// stored in them, because other members can fetch it from then on. The topic that delivered the event is not
/// checked.
///
/// # Errors
/// When no topic is left.
fn filter_outbound_topics(
    deciding: &mut PendingDecision,
    policy: &mut dyn PolicyWorker,
) -> Result<(), Withheld> {
    if deciding.is_released
        || deciding.topics.is_empty()
        || !policy.has_plugins_for(Direction::ToTopics)
    {
        return Ok(());
    }
    let PendingDecision { event, origin, topics, received_at, .. } = deciding;
    let own = origin.topic();
    let out: Vec<_> = topics.iter().filter(|topic| Some(*topic) != own).cloned().collect();
    if out.is_empty() {
        return Ok(());
    }
    let received_at = *received_at;
    let context = Context { direction: Direction::ToTopics, origin, topics: &out, received_at };
    let left = policy.check_outbound(event, &context);
    let may = left.as_deref().unwrap_or_default();
    topics.retain(|topic| Some(topic) == own || may.contains(topic));
    match left {
        Err(stays) if topics.is_empty() => Err(stays),
        _ => Ok(()),
    }
}

/// Records an event that a topic delivered and the policy refused, so that it is not fetched from other
/// members.
fn record_refusal(event: &VerifiedEvent, origin: &Origin, shared: &Shared) {
    if let Some(topic) = origin.topic()
        && event.class() != kinds::Class::Ephemeral
    {
        shared.writer.record_discarded(event, std::slice::from_ref(topic), DiscardReason::Refused);
    }
}

/// Logs only at debug level, because the store logs the cause once for all events.
fn not_stored(error: &super::StoreError) -> Outcome {
    tracing::debug!(%error, "an event was not stored");
    let disk_full = super::StoreError::DISK_FULL;
    let is_disk_full = error.0 == disk_full;
    let why = if is_disk_full { disk_full } else { "the event could not be stored" };
    Outcome::Refused(Reason::error(why))
}

fn store_failure(error: &super::StoreError) -> Outcome {
    tracing::error!(%error, "the store failed");
    Outcome::Refused(Reason::error("the event could not be stored"))
}

/// The read access of the client that published the event.
fn client(origin: &Origin) -> Option<&Viewer> {
    match origin {
        Origin::Client { viewer, .. } => Some(viewer),
        _ => None,
    }
}

/// The topic that delivered an event, if the event stays in it. A request to delete direct messages does not.
fn own_topic<'o>(event: &Event, origin: &'o Origin) -> Option<&'o TopicName> {
    origin.topic().filter(|_| !kinds::deletes_confidential(event))
}

/// Whether everyone may know that the event is stored.
fn is_public(event: &Event, topics: &[TopicName], shared: &Shared) -> bool {
    !kinds::is_for_parties_only(event.kind)
        && topics.iter().any(|topic| !shared.routing.private.contains(topic))
}

fn removed() -> Reason {
    Reason::new(Prefix::Blocked, "deleted by the relay operator")
}

fn deleted() -> Reason {
    Reason::new(Prefix::Blocked, "the event was deleted by its author (NIP-09)")
}

fn vanished() -> Reason {
    Reason::new(Prefix::Blocked, "the author requested to vanish (NIP-62)")
}

/// Sends the reply. A submitter that is gone does not need it.
fn answer(reply: oneshot::Sender<Outcome>, outcome: Outcome) {
    let _ = reply.send(outcome);
}
