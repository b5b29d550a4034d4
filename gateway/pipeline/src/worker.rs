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
use nostr_gateway_protocol::{
    Event, Prefix, Reason, TopicName, VerifiedEvent, Verifier, event::compute_id, kinds,
};
use tokio::sync::{Semaphore, broadcast, oneshot};

use super::{
    Budgets, Context, Decision, Direction, EphemeralEvent, EventWriter, ExternalAnswer, Moderation,
    Outcome, Policy, PolicyStep, PolicyWorker, Presence, Related, Role, Routing, Target,
    answer::Answer,
    budget::Account,
    in_flight::IngestPermits,
    placement::{self, Placed, PluginChoice, WayIn},
    recent_ephemeral::RecentEphemeral,
    refusals::{Cause, Grounds},
};
use crate::metrics::Metrics;
use conclusion::conclude;

const NOT_STORED: &str = "the event could not be stored";

/// State shared by all worker threads.
pub(super) struct Shared {
    pub writer: Arc<dyn EventWriter>,
    pub budgets: Budgets,
    pub moderation: Arc<Moderation>,
    pub jobs: Weak<Sender<Job>>,
    /// Number of events that wait for an answer from outside this process.
    pub awaiting_plugin: Arc<AtomicUsize>,
    pub routing: Arc<Routing>,
    pub ephemerals: broadcast::Sender<EphemeralEvent>,
    pub recent: RecentEphemeral,
    pub metrics: Arc<Metrics>,
    /// One permit per event that may be in flight.
    pub permits: Arc<Semaphore>,
}

/// Passes an event on to the neighbors in its topic. Must not block.
pub type Forward = Box<dyn FnOnce() + Send + Sync>;

/// A job for a worker thread.
pub(super) enum Job {
    Evaluate(Box<Evaluation>),
    /// An external query about an event was answered.
    Resume(Box<PendingDecision>, ExternalAnswer),
    Stop,
}

pub(super) struct Evaluation {
    pub event: Event,
    pub way: WayIn,
    pub account: Option<Account>,
    /// A request to vanish (NIP-62) that applies to this relay.
    pub vanish: bool,
    pub forward: Option<Forward>,
    pub reply: oneshot::Sender<Answer>,
    pub permits: IngestPermits,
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
    way: WayIn,
    account: Option<Account>,
    related: Related,
    placed: Placed,
    presence: Presence,
    /// The client that sent it may not learn whether it is stored, deleted or banned.
    conceal_presence: bool,
    obstacle: Option<Obstacle>,
    vanish: bool,
    forward: Option<Forward>,
    reply: oneshot::Sender<Answer>,
    permits: IngestPermits,
}

impl PendingDecision {
    fn context<'a>(&'a self, direction: Direction<'a>) -> Context<'a> {
        let WayIn { origin, received_at, .. } = &self.way;
        Context { direction, origin, topics: &self.placed.wanted.topics, received_at: *received_at }
    }

    /// Places the event again, with what plugins have said.
    fn place(&mut self, plugins: &PluginChoice, shared: &Shared) -> Result<(), Reason> {
        let Self { event, way, related, conceal_presence, .. } = self;
        self.placed =
            placement::place(event, way, related, plugins, &shared.routing, *conceal_presence)?;
        Ok(())
    }

    fn is_ephemeral(&self) -> bool {
        self.event.class() == kinds::Class::Ephemeral
    }

    fn answer(self, result: Answer) {
        answer(self.reply, result.remarking(self.placed.remark));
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
    let Evaluation { event, way, account, vanish, forward, reply, permits } = job;
    let (origin, is_ephemeral) = (&way.origin, event.class() == kinds::Class::Ephemeral);
    // Skip verification for known ids: most gossip traffic ends here.
    let presence = if is_ephemeral {
        Ok(shared.recent.presence(&event.id, &way.topics))
    } else {
        stored_presence(&event, &way, account.as_ref(), shared)
    };
    let presence = match presence {
        Ok(presence) => presence,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    // The operator may share an event that is in a public topic since the time when that was private.
    if presence == Presence::Known
        && is_public(&event, &way.topics, shared)
        && !matches!(way.target, Target::Shared(_))
    {
        // A forged copy can have the id of a stored event.
        if let Some(forward) = forward.filter(|_| verifier.verify(event).is_ok()) {
            forward();
        }
        return answer(reply, Answer::accepted(Outcome::Duplicate));
    }
    let refusal = match presence {
        Presence::Vanished => {
            return answer(reply, Answer::refuse_unverified(Cause::Deleted, vanished()));
        }
        Presence::PastRetention => {
            let reason = Reason::restricted(
                "too old for the retention policy ([[retention]], [budget] or storage.max_bytes)",
            );
            return answer(reply, Answer::refuse_unverified(Cause::Retention, reason));
        }
        Presence::Removed if !origin.is_explicit() => {
            return answer(reply, Answer::refuse_unverified(Cause::Deleted, removed()));
        }
        Presence::Deleted => Some((Obstacle::Deleted, deleted())),
        // For other origins this was checked before.
        _ => origin
            .viewer()
            .and_then(|_| shared.moderation.refusal(&event))
            .map(|reason| (Obstacle::Banned, reason)),
    };
    // A client that may not read the event must get the same answer as for a new event, so all checks of a
    // new event come first.
    let recent = is_ephemeral.then(|| shared.recent.placement(&event.id)).flatten();
    let conceal_presence = match (origin.viewer(), &recent) {
        (None, _) => Ok(false),
        (Some(viewer), _) if kinds::is_for_parties_only(event.kind) => {
            Ok(viewer.role() != Role::Operator && !viewer.is_party(&event))
        }
        (Some(viewer), Some(recent)) => Ok(!viewer.may_read_placed(&event, recent)),
        (Some(viewer), None) if presence != Presence::Unknown || refusal.is_some() => {
            shared.writer.hides(&event, viewer)
        }
        (Some(_), None) => Ok(false),
    };
    let conceal_presence = match conceal_presence {
        Ok(conceal_presence) => conceal_presence,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    let obstacle = match refusal {
        Some((obstacle, reason)) if !conceal_presence => {
            return answer(reply, Answer::refuse_unverified(obstacle.cause(), reason));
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

    let mut related = match shared.writer.related(&event, origin) {
        Ok(related) => related,
        Err(error) => return answer(reply, store_failure(&error)),
    };
    related.present = related.present.or(recent);
    // A private event that is not stored may still be known, from its review or from before its removal.
    let conceal_presence = conceal_presence
        || presence == Presence::Unknown
            && origin
                .viewer()
                .zip(related.present.as_ref())
                .is_some_and(|(viewer, present)| !viewer.may_read_placed(&event, present));
    let plugins = PluginChoice::default();
    let placed =
        match placement::place(&event, &way, &related, &plugins, &shared.routing, conceal_presence)
        {
            Ok(placed) => placed,
            Err(reason) => return answer(reply, Answer::refuse_verified(Cause::Access, reason)),
        };
    let deciding = PendingDecision {
        event,
        way,
        account,
        related,
        placed,
        presence,
        conceal_presence,
        obstacle,
        vanish,
        forward,
        reply,
        permits,
    };
    if deciding.way.target.is_decided() {
        policy.collect_effects(&deciding.event, &deciding.context(Direction::In));
        return conclude(deciding, Decision::Accept, shared, policy);
    }
    let evaluated = policy.begin_evaluation(&deciding.event, &deciding.context(Direction::In));
    continue_policy(deciding, evaluated, shared, policy);
}

/// What the store knows about an event. A stored one leaves the budgets if this way in keeps it.
fn stored_presence(
    event: &Event,
    way: &WayIn,
    account: Option<&Account>,
    Shared { writer, .. }: &Shared,
) -> Result<Presence, super::StoreError> {
    let presence = writer.presence(event, &way.topics)?;
    match (presence, account) {
        // The signature is not checked yet, so the author may be forged unless the id is right.
        (Presence::Known | Presence::KnownElsewhere, None)
            if !way.target.is_decided() && compute_id(event) == event.id =>
        {
            writer.keep(&event.id)?;
        }
        (Presence::Unknown, Some(account))
            if !matches!(way.target, Target::Found(_))
                && writer.is_past_cutoff(event, &way.topics, account.pool) =>
        {
            return Ok(Presence::PastRetention);
        }
        _ => {}
    }
    Ok(presence)
}

/// Sends the policy's external query, or applies its decision.
fn continue_policy(
    deciding: PendingDecision,
    evaluated: PolicyStep,
    shared: &Shared,
    policy: &mut dyn PolicyWorker,
) {
    let query = match evaluated {
        PolicyStep::Decided(decision) => return conclude(deciding, decision, shared, policy),
        PolicyStep::Asks(query) => query,
    };
    // During shutdown no worker can continue with the event.
    let Some(jobs) = shared.jobs.upgrade() else { return };
    let awaiting_plugin = AwaitingPlugin::new(&shared.awaiting_plugin);
    query.put(Box::new(move |answer| {
        drop(awaiting_plugin);
        // Never blocks: the queue has capacity for every event in flight.
        let _ = jobs.send(Job::Resume(Box::new(deciding), answer));
    }));
}

/// Counts an event as waiting for an external answer until dropped.
struct AwaitingPlugin(Arc<AtomicUsize>);

impl AwaitingPlugin {
    fn new(awaiting_plugin: &Arc<AtomicUsize>) -> Self {
        awaiting_plugin.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(awaiting_plugin))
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
        if !deciding.conceal_presence {
            deciding.answer(Answer::refuse_verified(Cause::Ban, reason));
            return None;
        }
        deciding.obstacle = Some(Obstacle::Banned);
    }
    let topics = &deciding.placed.wanted.topics;
    let joined = shared.routing.joined_among(topics);
    if !topics.iter().all(|topic| joined.contains(topic)) {
        let reason = Reason::error("this gateway has left the topic");
        deciding.answer(Answer::refuse_verified(Cause::Routing, reason));
        return None;
    }
    Some(deciding)
}

fn store_failure(error: &super::StoreError) -> Answer {
    tracing::error!(%error, "the store failed");
    Answer::refuse_unverified(Cause::Store, Reason::error(NOT_STORED))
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
