//! Worker threads of the pipeline: check for duplicates, verify, consult the policy, and pass the event to
//! the store.
//!
//! While the policy waits for something outside this process, the event keeps its permits but occupies no
//! thread. Any worker can continue with it.

mod conclusion;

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
    Affected, Context, Decision, Direction, EphemeralEvent, EventWriter, ExternalAnswer,
    LocalReason, Moderation, Origin, Outcome, Policy, PolicyStep, PolicyWorker, Presence, Routing,
    Viewer,
    answer::Answer,
    in_flight::IngestPermits,
    recent_ephemeral::RecentEphemeral,
    refusals::{Cause, Grounds},
};
use crate::{
    metrics::Metrics,
    protocol::{Event, Prefix, Reason, TopicName, VerifiedEvent, Verifier, kinds},
};
use conclusion::conclude;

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
    pub reply: oneshot::Sender<Answer>,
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
                recv(woken) -> wakeup => {
                    // A closed channel means that no handle is left that could send jobs.
                    wakeup.ok()?;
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
    reply: oneshot::Sender<Answer>,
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

    fn answer(self, result: Answer) {
        answer(self.reply, result);
    }
}

/// Why an event will not be stored. It is still processed when its sender may not learn the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Deleted,
    Banned,
}

impl Obstacle {
    const fn cause(self) -> Cause {
        match self {
            Self::Deleted => Cause::Deleted,
            Self::Banned => Cause::Ban,
        }
    }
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
        return answer(reply, Answer::accepted(Outcome::Duplicate));
    }
    let refusal = match presence {
        Presence::Vanished => return answer(reply, Answer::unverified(Cause::Deleted, vanished())),
        Presence::PastRetention => {
            let reason = Reason::restricted("too old for the retention policy");
            return answer(reply, Answer::unverified(Cause::Retention, reason));
        }
        Presence::Removed if !origin.is_explicit() => {
            return answer(reply, Answer::unverified(Cause::Deleted, removed()));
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
        Some((obstacle, reason)) if !is_hidden => {
            return answer(reply, Answer::unverified(obstacle.cause(), reason));
        }
        refusal => refusal.map(|(obstacle, _)| obstacle),
    };

    let event = match verifier.verify(event) {
        Ok(event) => event,
        Err(error) => {
            let reason = Reason::invalid(error.to_string());
            let grounds = Grounds::unverified(Cause::Invalid, reason.clone());
            return answer(reply, Answer::with(Outcome::Forged(reason), grounds));
        }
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
            deciding.answer(Answer::verified(Cause::Ban, reason));
            return None;
        }
        deciding.obstacle = Some(Obstacle::Banned);
    }
    let ours = shared.routing.ours(&deciding.topics);
    if !deciding.topics.iter().all(|topic| ours.contains(topic)) {
        let reason = Reason::error("this gateway has left the topic");
        deciding.answer(Answer::verified(Cause::Routing, reason));
        return None;
    }
    Some(deciding)
}

fn store_failure(error: &super::StoreError) -> Answer {
    tracing::error!(%error, "the store failed");
    Answer::unverified(Cause::Error, Reason::error("the event could not be stored"))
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
fn answer(reply: oneshot::Sender<Answer>, result: Answer) {
    let _ = reply.send(result);
}
