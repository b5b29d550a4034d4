//! Tests of events that wait for external answers, and of idle workers.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use futures_util::FutureExt;
use nostr_gateway_protocol::{
    Event, EventId, Reason, TopicName, VerifiedEvent, limits::Limits, test_events::Author,
};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{
    Candidate, Context, Decision, Direction, EventWriter, ExternalAnswer, ExternalQuery, Ingest,
    JoinedTopics, Moderation, Origin, Outcome, PeerId, Placement, Policy, PolicyStep, PolicyWorker,
    Presence, Related, Removal, Routes, Routing, StartIngest, StoreError, Target, Viewer, Withheld,
    Write, WriteOutcome,
    config::LimitsConfig,
    event::refusals::Cause,
    rights::moderation::{Change, RuleList},
};

/// Commits every event at once, and records the reported number of events in flight.
#[derive(Default)]
struct Quick {
    in_flight: AtomicUsize,
}

impl EventWriter for Quick {
    fn record_rejected(
        &self,
        _: nostr_gateway_protocol::EventId,
        _: crate::sending::Rejected,
        _: String,
    ) {
    }

    fn related(&self, _: &Event, _: &Origin) -> Result<Related, StoreError> {
        Ok(Default::default())
    }

    fn conceals(&self, _: &Event, _: &Viewer) -> Result<bool, StoreError> {
        Ok(false)
    }

    fn delete_older_versions(&self, _: &VerifiedEvent, _: &Placement) -> Result<(), StoreError> {
        Ok(())
    }

    fn keep_private(
        &self,
        _: nostr_gateway_protocol::VerifiedEvent,
        _: crate::Placement,
        done: crate::Committed,
    ) {
        done(Ok(()));
    }

    fn record_unconfirmed(&self, _: EventId, _: TopicName, _: PeerId) {}

    fn presence(&self, _: &Event, _: &[TopicName]) -> Result<Presence, StoreError> {
        Ok(Presence::Unknown)
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.in_flight.store(write.in_flight, Ordering::Relaxed);
        (write.done)(Ok(WriteOutcome::New(1)));
        Ok(())
    }

    fn remove(&self, _: Removal) -> Result<u64, StoreError> {
        unreachable!("nothing is removed")
    }

    fn record_discarded(&self, _: &VerifiedEvent, _: crate::refetch::retry::Discard) {}
}

type Waiting = Arc<Mutex<Vec<Box<dyn FnOnce(ExternalAnswer) + Send>>>>;

/// A policy with an external query for every event of kind 7.
#[derive(Clone, Default)]
struct Asking {
    waiting: Waiting,
    refreshed: Arc<Mutex<HashSet<ThreadId>>>,
}

impl Asking {
    /// Waits for the next query.
    async fn query(&self) -> Box<dyn FnOnce(ExternalAnswer) + Send> {
        loop {
            if let Some(answered) = self.waiting.lock().pop() {
                return answered;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl ExternalQuery for Asking {
    fn put(self: Box<Self>, answered: Box<dyn FnOnce(ExternalAnswer) + Send>) {
        self.waiting.lock().push(answered);
    }
}

impl Policy for Asking {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(self.clone())
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }
}

impl PolicyWorker for Asking {
    fn evaluate(&mut self, _: &VerifiedEvent, _: &Context<'_>) -> Decision {
        Decision::Accept
    }

    fn begin_evaluation(&mut self, event: &VerifiedEvent, _: &Context<'_>) -> PolicyStep {
        match event.kind {
            7 => PolicyStep::Asks(Box::new(self.clone())),
            _ => PolicyStep::Decided(Decision::Accept),
        }
    }

    fn resume(&mut self, _: &VerifiedEvent, _: &Context<'_>, answer: ExternalAnswer) -> PolicyStep {
        PolicyStep::Decided(*answer.0.downcast().unwrap())
    }

    fn refresh(&mut self) {
        self.refreshed.lock().insert(thread::current().id());
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }

    fn check_outbound(
        &mut self,
        _: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        Ok(context.topics.to_vec())
    }
}

struct Pipeline {
    ingest: Ingest,
    writer: Arc<Quick>,
    policy: Asking,
    joined: JoinedTopics,
    moderation: Arc<Moderation>,
}

fn pipeline() -> Pipeline {
    let (writer, policy) = (Arc::<Quick>::default(), Asking::default());
    let topic = TopicName::new("test").unwrap();
    let joined = JoinedTopics::new([topic.clone()]);
    let routes = Routes { default: vec![topic], ..Routes::default() };
    let routing = Routing::new(routes, joined.clone(), Default::default());
    let moderation = Arc::<Moderation>::default();
    let ingest = Ingest::start(StartIngest {
        refusals: Default::default(),
        limits: Limits::from(&LimitsConfig::default()),
        moderation: moderation.clone(),
        routing: Arc::new(routing),
        own_urls: Default::default(),
        writer: writer.clone(),
        policy: Arc::new(policy.clone()),
        metrics: Arc::default(),
    })
    .unwrap();
    Pipeline { ingest, writer, policy, joined, moderation }
}

fn candidate(kind: u16, content: &str) -> Candidate {
    let event = Author::new(1).sign(unix_now(), kind, &[], content);
    let origin =
        Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer: Arc::default() };
    Candidate { event, origin, target: Target::ROUTED }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), future).await.expect("timed out")
}

fn decided(decision: Decision) -> ExternalAnswer {
    ExternalAnswer(Box::new(decision))
}

#[tokio::test]
async fn waiting_events_do_not_block_others() {
    let Pipeline { ingest, writer, policy, .. } = pipeline();
    let mut asked = Box::pin(ingest.submit(candidate(7, "asked")));
    assert!((&mut asked).now_or_never().is_none());
    let answered = soon(policy.query()).await;
    // More than there are threads.
    let mut more: Vec<_> =
        (0..20).map(|n| Box::pin(ingest.submit(candidate(7, &format!("asked {n}"))))).collect();
    let mut queries = Vec::new();
    for asked in &mut more {
        assert!(asked.now_or_never().is_none());
        queries.push(soon(policy.query()).await);
    }
    for n in 0..50 {
        let other = ingest.submit(candidate(1, &n.to_string()));
        assert_eq!(soon(other).await, Outcome::Stored(1));
        // Waiting events do not delay the store. The previous event may still be in flight.
        assert!(writer.in_flight.load(Ordering::Relaxed) <= 2);
    }
    assert!((&mut asked).now_or_never().is_none());
    answered(decided(Decision::Reject(Reason::blocked("no"))));
    assert_eq!(soon(asked).await, Outcome::Refused(Cause::Plugin, Reason::blocked("no")));

    for (asked, answered) in more.into_iter().zip(queries) {
        answered(decided(Decision::Accept));
        assert_eq!(soon(asked).await, Outcome::Stored(1));
    }

    let asked = ingest.submit(candidate(7, "asked again"));
    let answer = async { soon(policy.query()).await(decided(Decision::Accept)) };
    assert_eq!(tokio::join!(soon(asked), answer).0, Outcome::Stored(1));
    // An event is refused if its query is dropped without an answer.
    let (asked, query) = tokio::join!(soon(ingest.submit(candidate(7, "lost"))), async {
        drop(soon(policy.query()).await);
    });
    assert!(matches!(asked, Outcome::Refused(..)), "{query:?}");
    soon(ingest.stop()).await;
}

#[tokio::test]
async fn events_are_rechecked_after_waiting() {
    let Pipeline { ingest, policy, joined, moderation, .. } = pipeline();
    let banned = candidate(7, "banned");
    let id = banned.event.id;
    let mut asked = Box::pin(ingest.submit(banned));
    assert!((&mut asked).now_or_never().is_none());
    let answered = soon(policy.query()).await;
    let put = vec![(RuleList::BannedEvents, id.to_string(), String::new())];
    moderation.change(Change { put, ..Change::default() }).await.unwrap();
    answered(decided(Decision::Accept));
    assert!(matches!(soon(asked).await, Outcome::Refused(..)));

    let mut asked = Box::pin(ingest.submit(candidate(7, "left")));
    assert!((&mut asked).now_or_never().is_none());
    let answered = soon(policy.query()).await;
    joined.remove(&TopicName::new("test").unwrap());
    answered(decided(Decision::Accept));
    let left = Reason::error("this gateway has left the topic");
    assert_eq!(soon(asked).await, Outcome::Refused(Cause::Routing, left));
}

/// The message that an event is banned would reveal that it was here.
#[tokio::test]
async fn the_ban_of_an_unreadable_event_is_not_revealed() {
    let Pipeline { ingest, moderation, .. } = pipeline();
    let (note, message) = (candidate(1, "note"), candidate(4, "message"));
    let put = [&note, &message]
        .map(|banned| (RuleList::BannedEvents, banned.event.id.to_string(), String::new()));
    moderation.change(Change { put: put.into(), ..Change::default() }).await.unwrap();
    assert_eq!(soon(ingest.submit(message)).await, Outcome::Shadowed);
    assert!(matches!(soon(ingest.submit(note)).await, Outcome::Refused(..)));
    assert_eq!(soon(ingest.submit(candidate(4, "another"))).await, Outcome::Stored(1));
}

#[tokio::test]
async fn idle_workers_are_notified_of_policy_changes() {
    let Pipeline { ingest, policy, .. } = pipeline();
    let workers = thread::available_parallelism().map_or(1, usize::from);
    let changed = ingest.policy_changes();
    changed();
    soon(async {
        while policy.refreshed.lock().len() < workers {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    // The function does not keep the pipeline alive.
    drop(ingest);
    changed();
}
