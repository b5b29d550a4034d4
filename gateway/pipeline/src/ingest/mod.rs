//! The event pipeline: budgets, limits, duplicate check, signature, policy, store, in this order for every origin.

pub(crate) mod answer;
mod discards;
mod event_metrics;
mod held;
pub(crate) mod in_flight;
mod precheck;
mod recent_ephemeral;
mod reply;
mod worker;

use std::{
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};

use nostr_gateway_protocol::{Event, OwnUrls, Reason, TopicName, limits::Limits};
use nostr_gateway_sys::{
    clock::unix_now,
    tasks::{self, OwnedTask},
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast};

use super::{
    Budgets, EphemeralEvent, EventWriter, Moderation, Outcome, Policy, PrivateTopics, Remark,
    Routing, Target,
    budget::{Account, Admission, Pool},
    placement::WayIn,
};
use crate::{
    Owners,
    event::{
        origin::Origin,
        refusals::{Cause, Refusals, Subject},
    },
    metrics::Metrics,
    refetch::retry::Retries,
};
use answer::{Answer, Successor};
use event_metrics::Arrival;
use in_flight::{InFlightEvents, IngestPermits, MAX_IMPORTS_IN_FLIGHT, MAX_IN_FLIGHT};
use precheck::Prechecked;
use recent_ephemeral::RecentEphemeral;
pub use reply::OutcomeCounter;
use reply::{Recorder, Reply};
use worker::{Evaluation, Forward, Job, Shared, Signatures};

/// A received event, and the topics it is for.
#[derive(Debug)]
pub struct Candidate {
    pub event: Event,
    pub origin: Origin,
    pub target: Target,
}

/// Limit for the JSON text of all events in flight, in KiB. The parsed events take about as much again.
const MAX_KIB_IN_FLIGHT: u32 = 64 * 1024;

/// Ephemeral events that are buffered for a slow consumer before it loses the oldest.
const EPHEMERAL_QUEUE: usize = 1_024;

/// Configuration and services of the pipeline.
pub struct StartIngest {
    pub limits: Limits,
    /// The operator's bans, which apply to every origin (NIP-86).
    pub moderation: Arc<Moderation>,
    pub routing: Arc<Routing>,
    /// The URLs of this relay, for requests to vanish (NIP-62).
    pub own_urls: OwnUrls,
    pub writer: Arc<dyn EventWriter>,
    pub policy: Arc<dyn Policy>,
    pub metrics: Arc<Metrics>,
    pub refusals: Refusals,
}

/// The only way into the store. The [crate's introduction](crate) follows an event through it.
///
/// Cheap to clone: all clones share the worker threads, and the permits that bound the events in flight. When
/// these are used up, [`Self::submit`] waits, which slows the sender down instead of losing its event.
#[derive(Clone)]
pub struct Ingest {
    limits: Arc<Limits>,
    budgets: Budgets,
    retries: Arc<Retries>,
    writer: Arc<dyn EventWriter>,
    moderation: Arc<Moderation>,
    own_urls: Arc<OwnUrls>,
    routing: Arc<Routing>,
    inflight: InFlightEvents,
    permits: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    imports: Arc<Semaphore>,
    /// The workers hold it weakly, so that they stop when the last handle is dropped.
    queue: Arc<crossbeam_channel::Sender<Job>>,
    /// One per worker: tells it to drop state of the previous policy.
    wakes: Arc<[crossbeam_channel::Sender<()>]>,
    ephemerals: broadcast::Sender<EphemeralEvent>,
    /// Number of policy changes.
    changes: Arc<AtomicU64>,
    metrics: Arc<Metrics>,
    refusals: Refusals,
    workers: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Ingest {
    pub const fn moderation(&self) -> &Arc<Moderation> {
        &self.moderation
    }

    /// Whether the operator's rules currently refuse an event.
    pub fn is_banned(&self, event: &Event) -> bool {
        self.moderation.refusal(event).is_some()
    }

    /// Whether the event stays local unless its sender names a topic, because it is personal or for a group.
    pub fn keeps_local(&self, event: &Event) -> bool {
        self.routing.local_reason(event).is_some()
    }

    /// The handle for recording events that are refused before they are submitted.
    pub const fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// See [`EventWriter::record_confirmed`].
    pub fn record_confirmed(&self, topic: &TopicName, seq: crate::Seq, since: u64) {
        self.writer.record_confirmed(topic.clone(), seq, since);
    }

    pub fn private_topics(&self) -> &PrivateTopics {
        &self.routing.private
    }

    pub const fn budgets(&self) -> &Budgets {
        &self.budgets
    }

    pub fn retries(&self) -> &Retries {
        &self.retries
    }

    pub fn owners(&self) -> &Owners {
        self.budgets.owners()
    }

    /// The oldest `created_at` that the limits currently accept; Unix seconds.
    pub fn oldest_accepted(&self) -> u64 {
        self.limits.earliest(unix_now())
    }

    /// The newest `created_at` that the limits currently accept; Unix seconds.
    pub fn newest_accepted(&self) -> u64 {
        unix_now().saturating_add(self.limits.max_future_s)
    }

    /// A counter that increases with every change of the policy or the operator's rules. Events that were
    /// refused before may then be accepted.
    pub fn rules_version(&self) -> u64 {
        let lifted = self.retries.refetch.lifted_count();
        self.changes.load(Ordering::Acquire) + self.moderation.changes() + lifted
    }

    /// Starts the worker threads, one per core.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn start(start: StartIngest) -> std::io::Result<Self> {
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self::start_workers(start, threads, Signatures::Required)
    }

    /// Starts the pipeline of `plugin test`, which has one thread, and takes events without a signature.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn start_for_plugin_test(start: StartIngest) -> std::io::Result<Self> {
        Self::start_workers(start, 1, Signatures::Optional)
    }

    fn start_workers(
        start: StartIngest,
        threads: usize,
        signatures: Signatures,
    ) -> std::io::Result<Self> {
        let StartIngest {
            limits,
            moderation,
            routing,
            own_urls,
            writer,
            policy,
            metrics,
            refusals,
        } = start;
        event_metrics::add_series(&metrics);
        // The semaphore limits the queue; the channel has extra capacity for the stop jobs.
        let (queue, jobs) = crossbeam_channel::bounded(MAX_IN_FLIGHT + threads);
        let (ephemerals, _) = broadcast::channel(EPHEMERAL_QUEUE);
        let queue = Arc::new(queue);
        let permits = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        let budgets = writer.budgets();
        let shared = Arc::new(Shared {
            budgets: budgets.clone(),
            writer: writer.clone(),
            moderation: moderation.clone(),
            jobs: Arc::downgrade(&queue),
            awaiting_plugin: Arc::default(),
            routing: routing.clone(),
            ephemerals: ephemerals.clone(),
            recent: RecentEphemeral::default(),
            metrics: metrics.clone(),
            permits: permits.clone(),
            signatures,
        });
        let (wakes, woken): (Vec<_>, Vec<_>) =
            (0..threads).map(|_| crossbeam_channel::bounded(1)).unzip();
        let workers = woken
            .into_iter()
            .enumerate()
            .map(|(n, woken)| {
                let (jobs, shared, policy) = (jobs.clone(), shared.clone(), policy.clone());
                tasks::thread(format!("ingest-{n}"), move || {
                    worker::run(&jobs, &woken, &shared, &*policy);
                })
            })
            .collect::<std::io::Result<Vec<_>>>()?;
        Ok(Self {
            limits: Arc::new(limits),
            budgets,
            retries: writer.retries(),
            writer,
            moderation,
            own_urls: Arc::new(own_urls),
            routing,
            inflight: InFlightEvents::default(),
            permits,
            memory: Arc::new(Semaphore::new(MAX_KIB_IN_FLIGHT as usize)),
            imports: Arc::new(Semaphore::new(MAX_IMPORTS_IN_FLIGHT)),
            queue,
            wakes: wakes.into(),
            ephemerals,
            changes: Arc::default(),
            metrics,
            refusals,
            workers: Arc::new(Mutex::new(workers)),
        })
    }

    /// Subscribes to ephemeral events. A slow consumer loses the oldest ones.
    pub fn subscribe_ephemeral(&self) -> broadcast::Receiver<EphemeralEvent> {
        self.ephemerals.subscribe()
    }

    /// Returns a function that reports a policy change: idle workers then drop state of the previous policy.
    pub fn policy_changes(&self) -> impl Fn() + Send + 'static {
        let (wakes, changes) = (self.wakes.clone(), self.changes.clone());
        move || {
            changes.fetch_add(1, Ordering::AcqRel);
            for wake in &*wakes {
                // A full channel already holds a wake-up.
                let _ = wake.try_send(());
            }
        }
    }

    /// Processes one event. Returns after the commit; waits while the pipeline is full.
    ///
    /// Dropping the future withdraws only an event that still waits for permits. Any other goes on, and its
    /// outcome is recorded.
    pub async fn submit(&self, candidate: Candidate) -> Outcome {
        self.submit_explained(candidate).await.0
    }

    /// Like [`Self::submit`], with a remark if the event was accepted but did not go the usual way.
    pub async fn submit_explained(&self, candidate: Candidate) -> (Outcome, Option<Remark>) {
        self.submit_with(candidate, None, None, None).await
    }

    /// Like [`Self::submit`] for an event of a topic. Calls `forward` before the commit, if this very copy has
    /// a valid signature, has passed all checks, and belongs in that topic. Otherwise drops it.
    pub async fn submit_and_forward(&self, candidate: Candidate, forward: Forward) -> Outcome {
        self.submit_with(candidate, Some(forward), None, None).await.0
    }

    /// Like [`Self::submit`] for `import --budget`: a new event gets an account without being metered, and a
    /// stored one keeps what it has. `former` is the pool that the file names.
    pub async fn submit_under_budget(&self, candidate: Candidate, former: Option<Pool>) -> Outcome {
        let account = Account::of_import(&candidate, former, &self.routing, unix_now())
            .and_then(|account| self.budgets.account_for(&candidate.event.pubkey, account));
        let admitted = Admission { account: Ok(account), delivery: None };
        self.submit_with(candidate, None, Some(admitted), None).await.0
    }

    /// Like [`Self::submit_explained`]. `is_copy` means that the stream does not keep the event: context, a timeline,
    /// or a request that its filter does not select. The budget of the author's class applies, in every topic.
    pub async fn submit_from_relay(
        &self,
        candidate: Candidate,
        is_copy: bool,
        counter: Arc<dyn OutcomeCounter>,
    ) -> (Outcome, Option<Remark>) {
        let admitted = is_copy.then(|| self.budgets.admit_copy(&candidate, &self.routing.private));
        self.submit_with(candidate, None, admitted, Some(counter)).await
    }

    async fn submit_with(
        &self,
        candidate: Candidate,
        forward: Option<Forward>,
        admitted: Option<Admission>,
        counter: Option<Arc<dyn OutcomeCounter>>,
    ) -> (Outcome, Option<Remark>) {
        let keeps_account = admitted.is_some();
        let Admission { account, delivery } =
            admitted.unwrap_or_else(|| self.budgets.admit(&candidate, &self.routing.private));
        let recorder = Recorder {
            delivery,
            subject: Subject::of(&candidate.event, &candidate.origin),
            arrival: Arrival::new(&candidate.event, &candidate.origin),
            budgets: self.budgets.clone(),
            refusals: self.refusals.clone(),
            metrics: self.metrics.clone(),
            counter,
        };
        let (reply, answer) = Reply::channel(Some(recorder));
        let _pending = match account {
            Ok(account) => self.enqueue(candidate, account, keeps_account, forward, reply),
            Err((cause, reason)) => {
                reply.send(Answer::refuse_unverified(cause, reason));
                None
            }
        };
        let Answer { outcome, remark, successor, .. } = answer.await;
        if let Some(successor) = successor {
            Box::pin(self.submit_successor(*successor)).await;
        }
        (outcome, remark)
    }

    async fn submit_successor(&self, Successor { event, topic, on_settled }: Successor) {
        // Not the origin of the obsolete event, because a topic does not broadcast what it has delivered.
        let candidate =
            Candidate { event, origin: Origin::Import, target: Target::Successor(topic) };
        // Not recorded, because it comes from the store.
        let (reply, answer) = Reply::channel(None);
        let _pending = self.enqueue(candidate, None, true, None, reply);
        if answer.await.outcome.is_settled() {
            on_settled();
        }
    }

    /// Passes an event to the workers, or refuses it. If it must wait for permits, returns the task that waits.
    /// Dropping that task withdraws the event.
    fn enqueue(
        &self,
        mut candidate: Candidate,
        account: Option<Account>,
        keeps_account: bool,
        forward: Option<Forward>,
        reply: Reply,
    ) -> Option<OwnedTask<()>> {
        let now = unix_now();
        let Prechecked { topics, vanish, is_redirected } = match self.precheck(&mut candidate, now)
        {
            Ok(prechecked) => prechecked,
            Err(refusal) => {
                reply.send(refusal);
                return None;
            }
        };
        let Candidate { event, origin, target } = candidate;
        let is_imported = matches!(origin, Origin::Import);
        let evaluation = move |event, reply, permits| {
            let way =
                WayIn { origin, target, topics, received_at: now, keeps_account, is_redirected };
            Job::Evaluate(Box::new(Evaluation {
                event,
                way,
                account,
                vanish,
                forward,
                reply,
                permits,
            }))
        };
        // A pipeline that has stopped drops the job, and with it the reply.
        match self.try_acquire(&event, is_imported) {
            Some(permits) => {
                drop(self.queue.send(evaluation(event, reply, permits)));
                None
            }
            None => {
                let ingest = self.clone();
                Some(tasks::spawn_owned("submission", async move {
                    match ingest.acquire(&event, is_imported).await {
                        Some(permits) => drop(ingest.queue.send(evaluation(event, reply, permits))),
                        None => reply.send(stopping()),
                    }
                }))
            }
        }
    }

    /// Acquires all permits for an event if they are available now.
    fn try_acquire(&self, event: &Event, is_imported: bool) -> Option<IngestPermits> {
        let imported =
            if is_imported { Some(self.imports.clone().try_acquire_owned().ok()?) } else { None };
        let turn = self.inflight.try_acquire(event)?;
        let memory = self.memory.clone().try_acquire_many_owned(kib(event)).ok()?;
        let permit = self.permits.clone().try_acquire_owned().ok()?;
        Some(IngestPermits { _permits: [memory, permit], _imported: imported, _turn: turn })
    }

    /// Waits for the permits; `None` when the pipeline stops. Must be polled continuously: a permit that is
    /// assigned to a future that is not polled stays unavailable to the others.
    async fn acquire(&self, event: &Event, is_imported: bool) -> Option<IngestPermits> {
        // First, because a submission that waits for this permit must not hold any that others need.
        let imported =
            if is_imported { Some(self.imports.clone().acquire_owned().await.ok()?) } else { None };
        let turn = self.inflight.acquire(event).await;
        let memory = self.memory.clone().acquire_many_owned(kib(event)).await.ok()?;
        let permit = self.permits.clone().acquire_owned().await.ok()?;
        Some(IngestPermits { _permits: [memory, permit], _imported: imported, _turn: turn })
    }

    /// Refuses new events, waits for those in flight, and stops the worker threads.
    pub async fn stop(&self) {
        // Having all permits means that nothing is in flight.
        let all = u32::try_from(MAX_IN_FLIGHT).unwrap_or(u32::MAX);
        let _all = self.permits.acquire_many(all).await;
        self.permits.close();
        let workers = std::mem::take(&mut *self.workers.lock());
        for _ in &workers {
            let _ = self.queue.send(Job::Stop);
        }
        let _ = tasks::blocking(move || {
            workers.into_iter().for_each(|worker| drop(worker.join()));
        })
        .await;
    }
}

/// The size that an event counts for in the memory limit, in KiB.
fn kib(event: &Event) -> u32 {
    let kib = u32::try_from(event.json().len() / 1_024 + 1).unwrap_or(u32::MAX);
    kib.min(MAX_KIB_IN_FLIGHT)
}

fn stopping() -> Answer {
    Answer::refuse_unverified(Cause::Error, Reason::error("the gateway is shutting down"))
}

#[cfg(test)]
mod tests;
