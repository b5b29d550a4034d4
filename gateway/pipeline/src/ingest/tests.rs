//! Tests of submitters that stall, wait or are dropped.

use std::time::Duration;

use futures_util::FutureExt;
use nostr_gateway_protocol::{EventId, TopicName, VerifiedEvent, test_events::Author};
use tokio::time::timeout;

use super::*;
use crate::{
    Context, Decision, Direction, JoinedTopics, Placement, PolicyWorker, Presence, Related,
    Removal, Routes, StoreError, Tombstone, Viewer, Withheld, Write, WriteOutcome,
    config::LimitsConfig,
    event::{
        origin::PeerId,
        refusals::{Refusal, RefusalSink},
    },
    metrics::EventLabels,
};

/// A writer that commits when the test tells it to.
#[derive(Default)]
struct Slow {
    writes: Mutex<Vec<Write>>,
    known: Mutex<Vec<nostr_gateway_protocol::EventId>>,
}

impl Slow {
    async fn next_write(&self) -> Write {
        loop {
            if let Some(write) = self.writes.lock().pop() {
                return write;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn commit(&self) {
        let write = self.next_write().await;
        self.known.lock().push(write.event.id);
        (write.done)(Ok(WriteOutcome::New(1)));
    }
}

impl EventWriter for Slow {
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

    fn presence(&self, event: &Event, _topics: &[TopicName]) -> Result<Presence, StoreError> {
        let is_known = self.known.lock().contains(&event.id);
        Ok(if is_known { Presence::Known } else { Presence::Unknown })
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.writes.lock().push(write);
        Ok(())
    }

    fn remove(&self, _removal: Removal) -> Result<u64, StoreError> {
        unreachable!("nothing is removed")
    }

    fn record_discarded(&self, _event: &VerifiedEvent, _: crate::refetch::retry::Discard) {}
}

struct Open;

impl Policy for Open {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(Self)
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }
}

impl PolicyWorker for Open {
    fn evaluate(&mut self, _event: &VerifiedEvent, _context: &Context<'_>) -> Decision {
        Decision::Accept
    }

    fn has_plugins_for(&self, _direction: Direction<'_>) -> bool {
        false
    }

    fn check_outbound(
        &mut self,
        _event: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        Ok(context.topics.to_vec())
    }
}

/// The causes of the recorded refusals.
#[derive(Default)]
struct Causes(Mutex<Vec<Cause>>);

impl RefusalSink for Causes {
    fn push(&self, refusal: Refusal) {
        self.0.lock().push(refusal.grounds.cause);
    }
}

fn pipeline() -> (Ingest, Arc<Slow>) {
    pipeline_with(Refusals::default())
}

fn pipeline_with(refusals: Refusals) -> (Ingest, Arc<Slow>) {
    let writer = Arc::<Slow>::default();
    let topic = TopicName::new("test").unwrap();
    let routes = Routes { default: vec![topic.clone()], ..Routes::default() };
    let routing = Routing::new(routes, JoinedTopics::new([topic]), Default::default());
    let ingest = Ingest::start(StartIngest {
        refusals,
        limits: Limits::from(&LimitsConfig::default()),
        moderation: Default::default(),
        routing: Arc::new(routing),
        own_urls: Default::default(),
        writer: writer.clone(),
        policy: Arc::new(Open),
        metrics: Arc::default(),
    });
    (ingest.unwrap(), writer)
}

fn candidate(content: &str) -> Candidate {
    let event = Author::new(1).sign(unix_now(), 1, &[], content);
    let origin =
        Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer: Arc::default() };
    Candidate { event, origin, target: Target::ROUTED }
}

fn fetched(content: &str) -> Candidate {
    let topic = TopicName::new("test").unwrap();
    let origin = Origin::Fetch { topic: topic.clone(), peer: PeerId([1; 32]) };
    Candidate { origin, target: Target::Topics(vec![topic]), ..candidate(content) }
}

fn counted(
    ingest: &Ingest,
    origin: &'static str,
    outcome: &'static str,
    reason: &'static str,
) -> u64 {
    ingest.metrics.events.get_or_create(&EventLabels { origin, outcome, reason }).get()
}

fn again(candidate: &Candidate) -> Candidate {
    let Candidate { event, origin, target } = candidate;
    Candidate { event: event.clone(), origin: origin.clone(), target: target.clone() }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), future).await.expect("timed out")
}

/// A session does not poll its submissions while its client does not read.
#[tokio::test]
async fn a_copy_does_not_wait_for_a_stalled_submitter() {
    let (ingest, writer) = pipeline();
    let first = candidate("once");
    let mut second = Box::pin(ingest.submit(again(&first)));
    let mut frozen = Box::pin(ingest.submit(first));
    assert!((&mut frozen).now_or_never().is_none());
    assert!((&mut second).now_or_never().is_none());
    soon(writer.commit()).await;
    assert_eq!(soon(second).await, Outcome::Duplicate);
    assert_eq!(frozen.now_or_never(), Some(Outcome::Stored(1)));
}

#[tokio::test]
async fn a_stalled_submitter_does_not_block_others() {
    let (ingest, writer) = pipeline();
    ingest.permits.forget_permits(MAX_IN_FLIGHT - 1);
    let all = ingest.permits.clone().acquire_owned().await.unwrap();
    let mut frozen = Box::pin(ingest.submit(candidate("waits")));
    assert!((&mut frozen).now_or_never().is_none());
    // It queues for the permit in its own task.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let mut other = Box::pin(ingest.submit(candidate("waits too")));
    assert!((&mut other).now_or_never().is_none());
    drop(all);
    soon(writer.commit()).await;
    soon(writer.commit()).await;
    assert_eq!(soon(other).await, Outcome::Stored(1));
    assert_eq!(frozen.now_or_never(), Some(Outcome::Stored(1)));
}

#[tokio::test]
async fn a_dropped_submission_releases_everything() {
    let (ingest, writer) = pipeline();
    let all = ingest.permits.clone().acquire_many_owned(MAX_IN_FLIGHT as u32).await.unwrap();
    let given_up = candidate("given up");
    let copy = again(&given_up);
    let mut waiting = Box::pin(ingest.submit(given_up));
    assert!((&mut waiting).now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(waiting);
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(all);
    assert_eq!(ingest.memory.available_permits(), MAX_KIB_IN_FLIGHT as usize);
    let (outcome, ()) = soon(async { tokio::join!(ingest.submit(copy), writer.commit()) }).await;
    assert_eq!(outcome, Outcome::Stored(1));
    assert_eq!(counted(&ingest, "client", "stored", ""), 1);
    assert_eq!(counted(&ingest, "client", "refused", "error"), 0, "giving up is no failure");
}

/// A fetch is dropped when its connection is lost.
#[tokio::test]
async fn outcomes_are_recorded_after_their_submitter_is_dropped() {
    let causes = Arc::<Causes>::default();
    let (ingest, writer) = pipeline_with(Refusals::new(causes.clone()));
    for (content, outcome) in
        [("new", WriteOutcome::New(1)), ("deleted", WriteOutcome::Tombstoned(Tombstone::Deleted))]
    {
        assert!(ingest.submit(fetched(content)).now_or_never().is_none());
        let write = soon(writer.next_write()).await;
        (write.done)(Ok(outcome));
    }
    assert_eq!(counted(&ingest, "fetch", "stored", ""), 1);
    assert_eq!(*causes.0.lock(), [Cause::Deleted]);
    let delivered = ingest.budgets().deliveries().into_values().next().unwrap();
    assert_eq!((delivered.events, delivered.refused), (2, 1));
}

#[tokio::test]
async fn a_stream_counts_the_events_that_it_no_longer_waits_for() {
    #[derive(Default)]
    struct Outcomes(Mutex<Vec<Outcome>>);

    impl OutcomeCounter for Outcomes {
        fn count(&self, outcome: &Outcome) {
            self.0.lock().push(outcome.clone());
        }
    }

    let ((ingest, writer), outcomes) = (pipeline(), Arc::<Outcomes>::default());
    let submitted = ingest.submit_from_relay(candidate("dropped"), false, outcomes.clone());
    assert!(submitted.now_or_never().is_none());
    soon(writer.commit()).await;
    assert_eq!(*outcomes.0.lock(), [Outcome::Stored(1)]);
}

#[tokio::test]
async fn an_outcome_is_recorded_although_its_submitter_never_reads_it() {
    let (ingest, writer) = pipeline();
    let mut stalled = Box::pin(ingest.submit(candidate("unread")));
    assert!((&mut stalled).now_or_never().is_none());
    soon(writer.commit()).await;
    drop(stalled);
    assert_eq!(counted(&ingest, "client", "stored", ""), 1);
}

#[tokio::test]
async fn a_write_that_the_store_drops_is_refused_and_recorded() {
    let causes = Arc::<Causes>::default();
    let (ingest, writer) = pipeline_with(Refusals::new(causes.clone()));
    let mut submitted = Box::pin(ingest.submit(candidate("dropped")));
    assert!((&mut submitted).now_or_never().is_none());
    drop(soon(writer.next_write()).await);
    assert!(matches!(soon(submitted).await, Outcome::Refused(Cause::Error, _)));
    assert_eq!(counted(&ingest, "client", "refused", "error"), 1);
    assert_eq!(*causes.0.lock(), [Cause::Error]);
}

#[tokio::test]
async fn imports_do_not_block_other_events() {
    let (ingest, writer) = pipeline();
    ingest.imports.forget_permits(MAX_IMPORTS_IN_FLIGHT - 1);
    let imported = |content| Candidate { origin: Origin::Import, ..candidate(content) };
    let mut first = Box::pin(ingest.submit(imported("first")));
    let mut second = Box::pin(ingest.submit(imported("second")));
    let mut other = Box::pin(ingest.submit(candidate("other")));
    assert!((&mut first).now_or_never().is_none());
    assert!((&mut second).now_or_never().is_none());
    assert!((&mut other).now_or_never().is_none());
    let in_flight = || writer.writes.lock().len();
    let both = async {
        while in_flight() < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    soon(both).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(in_flight(), 2, "the second of the import waits for the first");
    for _ in 0..3 {
        soon(writer.commit()).await;
    }
    for submitted in [first, second, other] {
        assert_eq!(soon(submitted).await, Outcome::Stored(1));
    }
}
