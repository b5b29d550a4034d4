//! Tests of submitters that stall, wait or are dropped.

use std::time::Duration;

use futures_util::FutureExt;
use nostr_gateway_protocol::{TopicName, VerifiedEvent, test_events::Author};
use tokio::time::timeout;

use super::*;
use crate::{
    Context, Decision, Direction, JoinedTopics, PolicyWorker, Presence, Removal, Routes,
    StoreError, Withheld, Write, WriteOutcome, config::LimitsConfig,
};

/// A writer that commits when the test tells it to.
#[derive(Default)]
struct Slow {
    writes: Mutex<Vec<Write>>,
    known: Mutex<Vec<nostr_gateway_protocol::EventId>>,
}

impl Slow {
    async fn commit(&self) {
        let write = loop {
            if let Some(write) = self.writes.lock().pop() {
                break write;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        self.known.lock().push(write.event.id);
        (write.done)(Ok(WriteOutcome::New(1)));
    }
}

impl EventWriter for Slow {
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

    fn record_discarded(&self, _event: &VerifiedEvent, _: crate::retry::Discard) {}
}

struct Open;

impl Policy for Open {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(Self)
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

fn pipeline() -> (Ingest, Arc<Slow>) {
    let writer = Arc::<Slow>::default();
    let topic = TopicName::new("test").unwrap();
    let routes = Routes { default: vec![topic.clone()], ..Routes::default() };
    let routing = Routing::new(routes, JoinedTopics::new([topic]), Default::default());
    let ingest = Ingest::start(StartIngest {
        refusals: Default::default(),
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
