//! Worker threads of the pipeline: check for duplicates, verify, consult the policy, and pass the event to
//! the store.
//!
//! While the policy waits for something outside this process, the event keeps its permits but occupies no
//! thread. Any worker can continue with it.

mod acceptance;
mod checked;
mod checks;
mod conclusion;
mod obsolete;
mod store_answers;
#[cfg(test)]
mod tests;

use std::{
    panic,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use nostr_gateway_protocol::{Event, Reason, TopicName, VerifiedEvent, Verifier, kinds};
use tokio::sync::{Semaphore, broadcast};

use super::{
    answer::Answer, in_flight::IngestPermits, recent_ephemeral::RecentEphemeral, reply::Reply,
};
use crate::{
    Audience, Budgets, Context, Decision, Direction, DiscardReason, EphemeralEvent, EventWriter,
    ExternalAnswer, Moderation, Policy, PolicyStep, PolicyWorker, Presence, Related, Routing,
    Target,
    budget::Account,
    event::{hiding::Effects, refusals::Cause},
    metrics::Metrics,
    placement::{self, Placed, PluginChoice, WayIn},
    refetch::retry::Discard,
};
use checked::{Checked, Obstacle};
use conclusion::conclude;

/// State shared by all worker threads.
pub(crate) struct Shared {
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
    pub signatures: Signatures,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signatures {
    Required,
    /// Only for `plugin test`, whose store is temporary: a signature of zeros stands for none.
    Optional,
}

impl Shared {
    /// Records why a peer's event is not stored, so that it is not fetched from others while that holds.
    fn discard(
        &self,
        event: &VerifiedEvent,
        way: &WayIn,
        reason: DiscardReason,
        plugin: Option<String>,
    ) {
        if event.class() == kinds::Class::Ephemeral {
            return;
        }

        if let Some(discard) = discard_of(way, reason, plugin) {
            self.writer.record_discarded(event, discard);
        }
    }
}

/// `None` unless a peer has delivered the event.
fn discard_of(way: &WayIn, reason: DiscardReason, plugin: Option<String>) -> Option<Discard> {
    let (topic, is_queried) = (way.source_topic().cloned(), matches!(way.target, Target::Found(_)));
    way.origin.topic().map(|_| Discard { topic, reason, plugin, is_queried })
}

/// Passes an event on to the neighbors in its topic. Must not block.
pub type Forward = Box<dyn FnOnce() + Send + Sync>;

/// A job for a worker thread.
pub(crate) enum Job {
    Evaluate(Box<Evaluation>),
    /// An external query about an event was answered.
    Resume(Box<PendingDecision>, ExternalAnswer),
    Stop,
}

pub(crate) struct Evaluation {
    pub event: Event,
    pub way: WayIn,
    pub account: Option<Account>,
    /// A request to vanish (NIP-62) that applies to this relay.
    pub vanish: bool,
    pub forward: Option<Forward>,
    pub reply: Reply,
    pub permits: IngestPermits,
}

/// Runs until the pipeline stops.
pub(crate) fn run(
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
pub(crate) struct PendingDecision {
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
    reply: Reply,
    permits: IngestPermits,
}

impl PendingDecision {
    fn context<'a>(&'a self, direction: Direction<'a>) -> Context<'a> {
        // Plugins hide a copy as those of the first replica did.
        let WayIn { origin, target, received_at, .. } = &self.way;
        let origin = target.copy().map_or(origin, |copy| &copy.origin);
        Context { direction, origin, topics: self.topics_for_plugins(), received_at: *received_at }
    }

    /// Whether it copies a private event that is not stored, and so enters topics that its sender has not chosen.
    fn returns_to_private_topics(&self) -> bool {
        let Placed { placement, wanted, .. } = &self.placed;
        self.presence == Presence::Unknown
            && !self.way.target.is_resubmitted()
            && self.related.present.is_some()
            && placement.audience == Audience::Private
            && placement.topics.iter().any(|topic| !wanted.topics.contains(topic))
    }

    /// The topics whose plugins decide. For a client that may not learn them, see [`Placed::wanted`].
    fn topics_for_plugins(&self) -> &[TopicName] {
        let Placed { placement, wanted, .. } = &self.placed;
        if self.returns_to_private_topics() && !self.conceal_presence {
            &placement.topics
        } else {
            &wanted.topics
        }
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

    fn is_expired_version(&self) -> bool {
        self.event.is_expired_version(self.way.received_at)
    }

    fn answer(self, result: Answer) {
        self.reply.send(result.remarking(self.placed.remark));
    }
}

/// Checks an event, and passes it to the policy.
fn evaluate(
    job: Evaluation,
    shared: &Shared,
    verifier: &mut Verifier,
    policy: &mut dyn PolicyWorker,
) {
    let Evaluation { event, way, account, vanish, mut forward, reply, permits } = job;
    let Checked { event, related, placed, presence, conceal_presence, obstacle } =
        match checks::check(event, &way, account.as_ref(), &mut forward, shared, verifier) {
            Ok(checked) => checked,
            Err(result) => return reply.send(result),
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
    // It only removes its author's older versions. Plugins would take it for a current event, such as a mute list.
    if deciding.is_expired_version() {
        return acceptance::accept(deciding, Effects::default(), shared);
    }
    if deciding.way.target.is_resubmitted() || deciding.way.target.copy().is_some() {
        policy.collect_effects(&deciding.event, &deciding.context(Direction::In));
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
