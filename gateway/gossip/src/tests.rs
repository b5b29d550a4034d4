//! Tests of the complete peer-to-peer network over loopback, with real endpoints, gossip, pipeline and DHT.
//! Only the store is a list in memory.

mod batches;
mod leaving;
mod library;
mod quota;
mod reconciling;
mod strangers;

use std::collections::BTreeSet;

use futures_util::{FutureExt, future::BoxFuture};
use iroh::{Endpoint, SecretKey, address_lookup::memory::MemoryLookup};
use nostr_gateway_pipeline::{
    Audience, Candidate, Context, Count, Decision, Direction, EventReader, EventWriter, IdSet,
    Ingest, JoinSource, JoinedTopics, LogEntry, MemorySecrets, Origin, Outcome, PeerId, PeerStore,
    Placement, Policy, PolicyWorker, Presence, PrivateTopics, Reach, Related, Removal, Routes,
    Routing, SavedPeer, SavedPrivateTopic, SavedTopic, Scan, Scope, SecretStore, Seq, Span,
    StartIngest, StoreError, Target, TopicIds, TopicStore, Viewer, Visit, VisitHandler,
    VisitPolicy, Withheld, Write, WriteOutcome,
    refetch::retry::Discard,
    traits::{neighbor_queries::QueryStore, store::context::ByReference},
};
use nostr_gateway_protocol::{
    Event, EventId, Filter, VerifiedEvent,
    event::compute_id,
    frame::{MAX_EPHEMERAL_BYTES, MAX_GOSSIP_BYTES, SYNC_ALPN},
    hex,
    kinds::TopicPart,
    limits::Limits,
    private::mailbox::LoggedEvent,
    references::Reference,
};
use parking_lot::{Mutex, MutexGuard};
use secp256k1::{Keypair, schnorr};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};

use iroh::EndpointAddr;

use super::{
    broadcast::{rebroadcast::Rebroadcaster, send_queue::Outgoing},
    config::IrohRelays,
    discovery::dht_record::RecordKeys,
    topics::state::TopicState,
    *,
};
use crate::{
    broadcast::publisher::LogPublisher,
    config::SyncConfig,
    fetch::{ConnectionPool, reputation::PeerReputation},
    topics::launcher::TopicLauncher,
};
use nostr_gateway_pipeline::problems::{ProblemCode, ProblemSource};

/// An event log in memory, as far as topics need a store.
pub(crate) struct MemoryLog {
    entries: Mutex<Vec<LogEntry>>,
    gone: Mutex<Vec<(TopicName, TopicPart, u64, EventId)>>,
    head: watch::Sender<Seq>,
}

impl MemoryLog {
    pub(crate) fn new() -> Arc<Self> {
        let (entries, gone) = (Mutex::default(), Mutex::default());
        Arc::new(Self { entries, gone, head: watch::Sender::new(0) })
    }

    fn entries(&self) -> MutexGuard<'_, Vec<LogEntry>> {
        self.entries.lock()
    }

    fn has(&self, id: &EventId, topic: &TopicName) -> bool {
        self.entries().iter().any(|e| e.event.id == *id && e.topic.as_ref() == Some(topic))
    }

    async fn waits_for(&self, ids: &[EventId], topic: &TopicName) {
        let mut head = self.head.subscribe();
        let all = async {
            while !ids.iter().all(|id| self.has(id, topic)) {
                head.changed().await.unwrap();
            }
        };
        timeout(Duration::from_secs(30), all).await.expect("the events arrive");
    }

    /// Stores an event that does not pass through the pipeline.
    pub(crate) fn commit(&self, event: &Event, topics: Vec<TopicName>, origin: Origin) {
        let event = VerifiedEvent::from_store(event.json()).unwrap();
        let done = Box::new(|_: Result<WriteOutcome, StoreError>| {});
        self.write(Write::direct(event, Placement::new(Audience::Public, topics), origin, done))
            .unwrap();
    }

    fn origin(&self, id: &EventId) -> String {
        self.entries().iter().find(|e| e.event.id == *id).unwrap().origin.to_string()
    }
}

impl EventWriter for MemoryLog {
    fn record_rejected(
        &self,
        _: nostr_gateway_protocol::EventId,
        _: nostr_gateway_pipeline::sending::Rejected,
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
        _: nostr_gateway_pipeline::Placement,
        done: nostr_gateway_pipeline::Committed,
    ) {
        done(Ok(()));
    }

    fn record_unconfirmed(&self, _: EventId, _: TopicName, _: PeerId) {}

    fn presence(&self, event: &Event, topics: &[TopicName]) -> Result<Presence, StoreError> {
        let id = &event.id;
        let known = self.entries().iter().any(|entry| entry.event.id == *id);
        Ok(match known {
            false => Presence::Unknown,
            true if topics.iter().all(|topic| self.has(id, topic)) => Presence::Known,
            true => Presence::KnownElsewhere,
        })
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        // One writer at a time, as in the store: sequence numbers rise, and the head never runs ahead.
        let mut entries = self.entries();
        for topic in write.placement.topics {
            let seq = entries.len() as Seq + 1;
            entries.push(LogEntry {
                seq,
                event: write.event.shared().clone(),
                topic: Some(topic),
                reach: Reach::first(write.placement.audience),
                origin: write.origin.log_name().into(),
            });
        }
        let seq = entries.len() as Seq;
        self.head.send_replace(seq);
        drop(entries);
        (write.done)(Ok(WriteOutcome::New(seq)));
        Ok(())
    }

    fn remove(&self, _removal: Removal) -> Result<u64, StoreError> {
        unreachable!("topics do not remove")
    }

    fn record_discarded(&self, event: &VerifiedEvent, discard: Discard) {
        let gone = |topic| (topic, TopicPart::of(event.kind), event.created_at, event.id);
        self.gone.lock().extend(discard.topic.map(gone));
    }
}

impl EventReader for MemoryLog {
    fn head(&self) -> watch::Receiver<Seq> {
        self.head.subscribe()
    }

    fn log_after(&self, seq: Seq, max: usize) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>> {
        let after = self.entries().iter().filter(|e| e.seq > seq).take(max).cloned().collect();
        async { Ok(after) }.boxed()
    }

    fn topic_log(
        &self,
        _: TopicName,
        _: usize,
    ) -> BoxFuture<'_, Result<Vec<LoggedEvent>, StoreError>> {
        unreachable!("these tests turn no mailbox on")
    }

    fn recent_log_after(&self, seq: Seq) -> Option<Vec<LogEntry>> {
        Some(self.entries().iter().filter(|entry| entry.seq > seq).cloned().collect())
    }

    fn scan(&self, _filters: Vec<Filter>, _scope: Scope, _viewer: Arc<Viewer>) -> Scan {
        unreachable!("topics do not scan")
    }

    fn count(
        &self,
        _filters: Vec<Filter>,
        _scope: Scope,
        _viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<Count, StoreError>> {
        unreachable!("topics do not count")
    }

    fn ids(
        &self,
        _filter: Filter,
        _scope: Scope,
        _viewer: Arc<Viewer>,
        _max: usize,
    ) -> BoxFuture<'_, Result<IdSet, StoreError>> {
        unreachable!("topics do not reconcile with clients")
    }

    fn fetch(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Arc<Event>>, StoreError>> {
        let entries = self.entries().clone();
        let found = entries
            .into_iter()
            .filter(|e| e.topic.as_ref() == Some(&topic) && ids.contains(&e.event.id))
            .map(|e| e.event)
            .collect();
        async { Ok(found) }.boxed()
    }

    fn missing(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        let missing = ids.into_iter().filter(|id| !self.has(id, &topic)).collect();
        async { Ok(missing) }.boxed()
    }

    fn referenced(&self, _: BTreeSet<Reference>) -> BoxFuture<'_, Result<ByReference, StoreError>> {
        async { Ok(ByReference::default()) }.boxed()
    }

    fn answers(&self, _: BTreeSet<Reference>) -> BoxFuture<'_, Result<ByReference, StoreError>> {
        async { Ok(ByReference::default()) }.boxed()
    }

    fn operator_deleted_ids(
        &self,
        _: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        unreachable!("only streams ask for these")
    }

    fn origins(
        &self,
        _: Vec<EventId>,
    ) -> BoxFuture<'_, Result<std::collections::HashMap<EventId, Arc<str>>, StoreError>> {
        unreachable!("only streams and clients ask for these")
    }

    fn withholds_personal(
        &self,
        _: Vec<Filter>,
        _: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<bool, StoreError>> {
        unreachable!("topics have no clients")
    }

    fn restricted(
        &self,
        _: Vec<EventId>,
    ) -> BoxFuture<'_, Result<std::collections::HashMap<EventId, Placement>, StoreError>> {
        unreachable!("topics do not export")
    }

    fn topic_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        let held = self.entries().clone().into_iter().filter(|e| e.topic.as_ref() == Some(&topic));
        let mut ids: Vec<_> = held
            .filter(|entry| TopicPart::of(entry.event.kind) == part)
            .map(|entry| (entry.event.created_at, entry.event.id))
            .collect();
        let gone = self.gone.lock().clone().into_iter();
        ids.extend(gone.filter(|g| g.0 == topic && g.1 == part).map(|(_, _, at, id)| (at, id)));
        ids.retain(|(at, _)| (span.from..=span.until).contains(at));
        ids.sort_unstable();
        ids.dedup();
        let mut from = span.from;
        if let Some(cut) = ids.len().checked_sub(max + 1).map(|at| ids[at].0) {
            from = cut + 1;
            ids.retain(|(at, _)| *at >= from);
        }
        async move { Ok(TopicIds { ids, from }) }.boxed()
    }

    fn stored_ids(
        &self,
        _: TopicName,
        _: TopicPart,
        _: Span,
        _: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        unreachable!("only `topic sync` compares")
    }

    fn expired_versions(
        &self,
        _: TopicName,
        _: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Event>, StoreError>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn discarded_ids(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<(u64, EventId)>, StoreError>> {
        let gone = self.gone.lock().clone().into_iter();
        let found = gone.filter(|g| g.0 == topic && ids.contains(&g.3)).map(|g| (g.2, g.3));
        let found = found.collect();
        async { Ok(found) }.boxed()
    }

    fn kept_since(&self, _topic: &TopicName) -> u64 {
        0
    }

    fn oldest_owed(&self, _: TopicName) -> BoxFuture<'_, Result<Option<u64>, StoreError>> {
        async { Ok(None) }.boxed()
    }

    fn version(&self, topic: &TopicName) -> u64 {
        let held = self.entries().iter().filter(|e| e.topic.as_ref() == Some(topic)).count();
        let gone = self.gone.lock().iter().filter(|gone| gone.0 == *topic).count();
        (held + gone) as u64
    }
}

/// Stores the joined topics in memory.
#[derive(Default)]
pub(super) struct MemoryTopics(Mutex<Vec<SavedTopic>>, Mutex<Vec<SavedPrivateTopic>>);

impl TopicStore for MemoryTopics {
    fn private(&self) -> BoxFuture<'_, Result<Vec<SavedPrivateTopic>, StoreError>> {
        let topics = self.1.lock().clone();
        async { Ok(topics) }.boxed()
    }

    fn save_private(&self, topic: SavedPrivateTopic) -> BoxFuture<'_, Result<(), StoreError>> {
        let mut topics = self.1.lock();
        topics.retain(|saved| saved.name != topic.name);
        topics.push(topic);
        async { Ok(()) }.boxed()
    }

    fn last_refetch(&self, _: TopicName) -> BoxFuture<'_, Result<u64, StoreError>> {
        async { Ok(0) }.boxed()
    }

    fn withdraw_events(
        &self,
        _: TopicName,
        _: Vec<(nostr_gateway_pipeline::PeerId, u64)>,
    ) -> BoxFuture<'_, Result<u64, StoreError>> {
        async { Ok(0) }.boxed()
    }

    fn load(&self) -> BoxFuture<'_, Result<Vec<SavedTopic>, StoreError>> {
        let topics = self.0.lock().clone();
        async { Ok(topics) }.boxed()
    }

    fn save(&self, topic: SavedTopic) -> BoxFuture<'_, Result<(), StoreError>> {
        let mut topics = self.0.lock();
        topics.retain(|saved| saved.name != topic.name);
        topics.push(topic);
        async { Ok(()) }.boxed()
    }

    fn forget(&self, name: TopicName) -> BoxFuture<'_, Result<bool, StoreError>> {
        let mut topics = self.0.lock();
        let before = topics.len();
        topics.retain(|saved| saved.name != name);
        let was_there = topics.len() < before;
        async move { Ok(was_there) }.boxed()
    }
}

/// Stores earlier neighbors in memory.
#[derive(Default)]
struct MemoryPeers(Mutex<Vec<SavedPeer>>);

impl PeerStore for MemoryPeers {
    fn load(&self, topic: TopicName) -> BoxFuture<'_, Result<Vec<SavedPeer>, StoreError>> {
        let mut peers = self.0.lock().clone();
        peers.retain(|peer| peer.topic == topic);
        async { Ok(peers) }.boxed()
    }

    fn save_peer(&self, peer: SavedPeer) -> BoxFuture<'_, Result<(), StoreError>> {
        let mut peers = self.0.lock();
        peers.retain(|known| (&known.topic, known.peer) != (&peer.topic, peer.peer));
        peers.push(peer);
        async { Ok(()) }.boxed()
    }

    fn record_failures(
        &self,
        _topic: TopicName,
        _peers: Vec<PeerId>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        async { Ok(()) }.boxed()
    }
}

/// Accepts all events, unless they say "unwanted".
struct Open;

impl Policy for Open {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(Open)
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }
}

impl PolicyWorker for Open {
    fn evaluate(&mut self, event: &VerifiedEvent, _context: &Context<'_>) -> Decision {
        if event.json().contains("unwanted") { Decision::ShadowReject } else { Decision::Accept }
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

impl VisitPolicy for Open {
    fn may_visit(&self, topic: &TopicName) -> bool {
        topic.as_str() != "closed"
    }
}

struct Gateway {
    gossip: Gossip,
    log: Arc<MemoryLog>,
    ingest: Ingest,
    metrics: Arc<Metrics>,
    joined: JoinedTopics,
    topic_store: Arc<MemoryTopics>,
    secrets: Arc<MemorySecrets>,
    _data: TempDir,
}

impl Gateway {
    /// Starts a gateway that reconciles only with new neighbors.
    async fn start(discovery: DiscoveryConfig, topics: &[TopicName]) -> Self {
        Self::with(discovery, topics, Arc::default(), 0).await
    }

    async fn start_with(
        discovery: DiscoveryConfig,
        topics: &[TopicName],
        sync: SyncConfig,
    ) -> Self {
        Self::start_all(discovery, topics, Arc::default(), 0, sync).await
    }

    async fn with(
        discovery: DiscoveryConfig,
        topics: &[TopicName],
        topic_store: Arc<MemoryTopics>,
        visits: usize,
    ) -> Self {
        let rarely = SyncConfig { interval_s: 3_600, ..SyncConfig::default() };
        Self::start_all(discovery, topics, topic_store, visits, rarely).await
    }

    async fn start_all(
        discovery: DiscoveryConfig,
        topics: &[TopicName],
        topic_store: Arc<MemoryTopics>,
        visits: usize,
        sync: SyncConfig,
    ) -> Self {
        let secrets = Arc::<MemorySecrets>::default();
        Self::start_on(discovery, topics, topic_store, visits, sync, secrets.clone(), secrets).await
    }

    /// `store` is the secret store that saves to `secrets`.
    async fn start_on(
        discovery: DiscoveryConfig,
        topics: &[TopicName],
        topic_store: Arc<MemoryTopics>,
        visits: usize,
        sync: SyncConfig,
        secrets: Arc<MemorySecrets>,
        store: Arc<dyn SecretStore>,
    ) -> Self {
        let data = tempfile::tempdir().unwrap();
        let log = MemoryLog::new();
        let metrics = Arc::new(Metrics::default());
        let joined = JoinedTopics::new(topics.iter().cloned());
        let routes = Routes { default: topics.to_vec(), ..Routes::default() };
        let routing = Routing::new(routes, joined.clone(), Default::default());
        let limits = Limits::from(&nostr_gateway_pipeline::config::LimitsConfig::default());
        let ingest = Ingest::start(StartIngest {
            refusals: Default::default(),
            limits: limits.clone(),
            moderation: Default::default(),
            routing: Arc::new(routing),
            own_urls: Default::default(),
            writer: log.clone(),
            policy: Arc::new(Open),
            metrics: metrics.clone(),
        })
        .unwrap();
        let endpoint = EndpointConfig {
            bind: "127.0.0.1:0".parse().unwrap(),
            iroh_relays: IrohRelays::Disabled,
            ..EndpointConfig::default()
        };
        let gossip = Gossip::start(StartGossip {
            is_roster_age_set: false,
            queries: Some(log.clone()),
            endpoint: &endpoint,
            discovery: &discovery,
            sync: &sync,
            secrets: store,
            data_dir: data.path(),
            joined: joined.clone(),
            private: PrivateTopics::new([(name("hidden"), [])]),
            listed: &[],
            topic_store: topic_store.clone(),
            peers: Arc::<MemoryPeers>::default(),
            visits: VisitRules { max: visits, idle: Duration::from_secs(1) },
            visit_policy: Arc::new(Open),
            limits: &limits,
            ingest: ingest.clone(),
            reader: log.clone(),
            replicas: None,
            rotation: None,
            metrics: metrics.clone(),
            tasks: &Tasks::new(),
        })
        .await
        .unwrap();
        Self { gossip, log, ingest, metrics, joined, topic_store, secrets, _data: data }
    }

    /// Its entry in `discovery.peers` of other gateways.
    fn address(&self) -> String {
        let address = self.gossip.stack.endpoint().bound_sockets()[0];
        format!("{}@{address}", self.gossip.id)
    }

    async fn publish(&self, event: &Event) -> Outcome {
        let origin = Origin::Client {
            connection: 1,
            address: [127, 0, 0, 1].into(),
            viewer: Arc::default(),
        };
        let candidate = Candidate { event: event.clone(), origin, target: Target::ROUTED };
        self.ingest.submit(candidate).await
    }

    /// Visits a topic, and stays in it. The topic may be left again before the visit counts, so this retries.
    async fn visited(&self, topic: &str) -> Visit {
        loop {
            self.gossip.membership().clone().visit(name(topic)).await.unwrap();
            if let Some(visitor) = self.joined.enter(&name(topic)) {
                return visitor;
            }
        }
    }

    async fn waits_for_neighbors(&self) {
        let joined = async {
            while !self.gossip.status().iter().all(|t| t.state == TopicPhase::Joined) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(30), joined).await.expect("the gateways find one another");
    }

    async fn stop(self) {
        self.gossip.shutdown().await;
        self.ingest.stop().await;
    }
}

/// Checks a condition `times` times, with short pauses. Not limited by time, because the machine may stand
/// still.
async fn looks(times: u32, is: impl Fn() -> bool) -> bool {
    for _ in 0..times {
        if is() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    is()
}

fn alone() -> DiscoveryConfig {
    DiscoveryConfig { dht: false, mdns: false, jitter_ms: 10, ..DiscoveryConfig::default() }
}

fn name(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

fn event(kind: u16, content: &str) -> Event {
    event_at(nostr_gateway_sys::clock::unix_now(), kind, content)
}

fn event_at(now: u64, kind: u16, content: &str) -> Event {
    let key = Keypair::from_secret_bytes([7; 32]).unwrap();
    let author = hex::encode(&key.x_only_public_key().0.to_byte_array());
    let json = |id: &str, sig: &str| {
        format!(
            r#"{{"id":"{id}","pubkey":"{author}","created_at":{now},"kind":{kind},"tags":[],"content":"{content}","sig":"{sig}"}}"#
        )
    };
    let draft = Event::parse(&json(&"0".repeat(64), &"0".repeat(128))).unwrap();
    let id = compute_id(&draft);
    let sig = schnorr::sign_no_aux_rand(&id.0, &key);
    Event::parse(&json(&id.to_string(), &hex::encode(&sig.to_byte_array()))).unwrap()
}

/// Only the series that have counted something. Most exist from the start, with 0.
fn nonzero(metrics: &Metrics) -> String {
    let text = metrics.render();
    text.split_inclusive('\n')
        .filter(|line| !line.starts_with('#') && !line.ends_with(" 0\n"))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_gateways_with_one_identity_both_report_it() {
    let topics = [name("test")];
    let neighbor = Gateway::start(alone(), &topics).await;
    let discovery = DiscoveryConfig { peers: vec![neighbor.address()], ..alone() };
    // Unlike secrets in memory, a keyring keeps the identity.
    let keyring = Arc::new(leaving::Locked::default());
    let start = || {
        let (sync, keyring) = (SyncConfig::default(), keyring.clone());
        Gateway::start_on(
            discovery.clone(),
            &topics,
            Arc::default(),
            0,
            sync,
            Arc::default(),
            keyring,
        )
    };
    let first = start().await;
    first.waits_for_neighbors().await;
    assert_eq!(first.gossip.outage(), None);
    let second = start().await;
    let is_reported = |gossip: &Gossip| {
        gossip.outage().is_some_and(|problem| problem.code == ProblemCode::DuplicateIdentity)
    };
    assert!(looks(1_500, || is_reported(&first.gossip) && is_reported(&second.gossip)).await);
    assert_eq!(neighbor.gossip.outage(), None);
    for gateway in [first, second, neighbor] {
        gateway.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_of_every_size_and_in_any_number_arrive() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    // Published without neighbors: the log keeps the event for the first one.
    let early = event(1, "early");
    assert!(matches!(a.publish(&early).await, Outcome::Stored(_)));
    let peers = vec![a.address()];
    let b =
        Gateway::start(DiscoveryConfig { peers, ..alone() }, std::slice::from_ref(&topic)).await;
    b.waits_for_neighbors().await;
    b.log.waits_for(&[early.id], &topic).await;

    let small = event(1, "small");
    a.publish(&small).await;
    b.log.waits_for(&[small.id], &topic).await;
    assert_eq!(b.log.origin(&small.id), "topic/test");

    let large = event(1, &"x".repeat(MAX_GOSSIP_BYTES));
    a.publish(&large).await;
    b.log.waits_for(&[large.id], &topic).await;

    let back = event(1, "back");
    b.publish(&back).await;
    a.log.waits_for(&[back.id], &topic).await;

    let many: Vec<_> = (0..600).map(|n| event(1, &format!("number {n}"))).collect();
    futures_util::future::join_all(many.iter().map(|event| a.publish(event))).await;
    let ids: Vec<_> = many.iter().map(|event| event.id).collect();
    b.log.waits_for(&ids, &topic).await;

    let mut ephemerals = b.ingest.subscribe_ephemeral();
    let ephemeral = event(20_001, "now");
    assert_eq!(a.publish(&ephemeral).await, Outcome::Ephemeral);
    let passed = timeout(Duration::from_secs(30), ephemerals.recv()).await.unwrap().unwrap();
    assert_eq!(passed.event.id, ephemeral.id);

    // Events from a topic are not sent back into it: B sent only its own event.
    let sent = |gateway: &Gateway| {
        let labels = nostr_gateway_pipeline::metrics::TopicLabels { topic: "test".to_owned() };
        gateway.metrics.frames_sent.get_or_create(&labels).get()
    };
    assert_eq!(sent(&b), 1);
    assert!(sent(&a) < 300, "under load ids go out, not events: {} frames", sent(&a));

    let overhead = event(20_001, "").json().len();
    let longest = event(20_001, &"x".repeat(MAX_EPHEMERAL_BYTES - overhead));
    assert_eq!(longest.json().len(), 100_000, "the size that the manual promises");
    assert_eq!(a.publish(&longest).await, Outcome::Ephemeral);
    let passed = timeout(Duration::from_secs(30), ephemerals.recv()).await.unwrap().unwrap();
    assert_eq!(passed.event.id, longest.id);

    let status = &b.gossip.status()[0];
    assert_eq!(status.neighbors[0].found_by, FoundBy::Configured);
    assert_eq!(status.neighbors[0].id, a.gossip.id.to_string());
    b.stop().await;
    // Without a message, the loss would be noticed only after six seconds.
    let is_gone = || a.gossip.status()[0].state != TopicPhase::Joined;
    assert!(looks(200, is_gone).await, "a neighbor that leaves notifies the others");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateways_find_one_another_in_the_dht() {
    let dht = mainline::Testnet::builder(5).build().unwrap();
    let discovery = DiscoveryConfig {
        dht: true,
        dht_bootstrap: dht.bootstrap.clone(),
        dht_private_addresses: true,
        ..alone()
    };
    let topics = [name("one"), name("two")];
    let a = Gateway::start(discovery.clone(), &topics).await;
    let b = Gateway::start(discovery, &topics).await;
    a.waits_for_neighbors().await;
    b.waits_for_neighbors().await;
    let found: Vec<_> = [&a, &b]
        .into_iter()
        .flat_map(|gateway| gateway.gossip.status())
        .map(|topic| topic.neighbors[0].found_by)
        .collect();
    assert!(found.contains(&FoundBy::Dht), "{found:?}");
    a.stop().await;
    b.stop().await;
}

/// The clock is paused, so that no topic counts as alone too early on a slow machine.
#[tokio::test(start_paused = true)]
async fn a_stuck_topic_does_not_delay_others_and_loses_no_events() {
    let (slow, fast) = (name("slow"), name("fast"));
    let log = MemoryLog::new();
    let (slow_queue, mut slow_end) = mpsc::channel(64);
    let (fast_queue, mut fast_end) = mpsc::channel(1_000);
    let (_passing, ephemerals) = tokio::sync::broadcast::channel(1);
    let (publisher, queues) =
        LogPublisher::new(log.clone(), ephemerals, Default::default(), Default::default());
    let tasks = Tasks::new();
    tasks.spawn("publisher", publisher.run(tasks.token().clone()));
    let neighbors = watch::Sender::new(1);
    queues.open(slow.clone(), slow_queue, neighbors.subscribe()).await;
    queues.open(fast.clone(), fast_queue, neighbors.subscribe()).await;

    let commit = |event: &Event, origin: Origin| {
        log.commit(event, vec![slow.clone(), fast.clone()], origin);
    };
    let client =
        || Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer: Arc::default() };
    commit(&event(4, "private"), client());
    commit(
        &event(1, "from the swarm"),
        Origin::Gossip { topic: fast.clone(), peer: PeerId([1; 32]) },
    );
    let many: Vec<_> = (0..1_200).map(|n| event(1, &format!("number {n}"))).collect();
    many.iter().take(600).for_each(|event| commit(event, client()));

    let next = async |end: &mut mpsc::Receiver<Outgoing>| {
        timeout(Duration::from_secs(30), end.recv()).await.unwrap().unwrap().event.id
    };
    for event in &many[..600] {
        assert_eq!(next(&mut fast_end).await, event.id, "barred and own events are left out");
    }
    many.iter().skip(600).for_each(|event| commit(event, client()));
    // Events from the swarm of one topic are sent to the other topics.
    let _ = next(&mut slow_end).await;
    for event in &many {
        assert_eq!(next(&mut slow_end).await, event.id);
    }
    for event in &many[600..] {
        assert_eq!(next(&mut fast_end).await, event.id);
    }
    assert!(slow_end.try_recv().is_err() && fast_end.try_recv().is_err(), "each was sent once");

    // A short time without neighbors does not count as alone.
    neighbors.send_replace(0);
    let between: Vec<_> = (0..200).map(|n| event(1, &format!("between {n}"))).collect();
    between.iter().for_each(|event| commit(event, client()));
    for event in &between {
        assert_eq!(next(&mut fast_end).await, event.id);
    }
    neighbors.send_replace(1);
    for event in &between {
        assert_eq!(next(&mut slow_end).await, event.id);
    }

    // Without neighbors for long, events that do not fit are left to the reconciliation with the next one.
    neighbors.send_replace(0);
    let unheard: Vec<_> = (0..600).map(|n| event(1, &format!("unheard {n}"))).collect();
    unheard.iter().for_each(|event| commit(event, client()));
    for event in &unheard {
        assert_eq!(next(&mut fast_end).await, event.id, "this queue had room");
    }
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    neighbors.send_replace(1);
    for event in &unheard[..64] {
        assert_eq!(next(&mut slow_end).await, event.id);
    }
    let news = event(1, "for the new neighbor");
    commit(&news, client());
    assert_eq!(next(&mut slow_end).await, news.id);
    tasks.stop(Duration::from_secs(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_starts_without_a_network() {
    let discovery = DiscoveryConfig {
        dht: true,
        dht_bootstrap: vec!["nowhere.invalid:6881".to_owned()],
        mdns: true,
        mdns_service: "nostr-gateway-test".to_owned(),
        ..alone()
    };
    let topic = name("test");
    let starting = Gateway::start(discovery, std::slice::from_ref(&topic));
    let a = timeout(Duration::from_secs(5), starting).await.expect("it does not wait");
    let has_begun = || a.gossip.status()[0].state != TopicPhase::Starting;
    assert!(looks(500, has_begun).await, "the topic starts");
    assert!(!a.gossip.addresses().is_empty());
    timeout(Duration::from_secs(8), a.stop()).await.expect("shutdown has a deadline");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_joined_and_left_at_run_time() {
    let (first, late) = (name("first"), name("late"));
    let a = Gateway::start(alone(), std::slice::from_ref(&first)).await;
    let peers = vec![a.address()];
    let b =
        Gateway::start(DiscoveryConfig { peers, ..alone() }, std::slice::from_ref(&first)).await;
    b.waits_for_neighbors().await;
    for gateway in [&a, &b] {
        let membership = gateway.gossip.membership();
        let join = || membership.join(late.clone(), JoinSource::Command);
        assert_eq!(join().await.unwrap(), Joining::Joined);
        assert_eq!(join().await.unwrap(), Joining::Already);
        assert!(gateway.joined.contains("late"));
        // Topics that cannot be joined or left stay unchanged.
        let error = membership.join(name("hidden"), JoinSource::Command).await.unwrap_err();
        assert!(matches!(error, TopicError::Private(_)), "{error}");
        let error = membership.join(name("NGW1qqqq"), JoinSource::Command).await.unwrap_err();
        assert!(matches!(error, TopicError::Invite), "{error}");
        let error = membership.leave(&first, false).await.unwrap_err();
        assert!(matches!(error, TopicError::Configured(_)), "{error}");
        let error = membership.leave(&name("never"), false).await.unwrap_err();
        assert!(matches!(error, TopicError::NotJoined(_)), "{error}");
    }
    b.waits_for_neighbors().await;
    let target = Target::Topics(vec![late.clone()]);
    let origin =
        Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer: Arc::default() };
    let in_late = event(1, "in a topic that was joined late");
    let candidate = Candidate { event: in_late.clone(), origin: origin.clone(), target };
    assert!(matches!(a.ingest.submit(candidate).await, Outcome::Stored(_)));
    b.log.waits_for(&[in_late.id], &late).await;

    // B leaves. A notices at once, in this topic only, and nothing of the topic remains at B.
    b.gossip.membership().leave(&late, false).await.unwrap();
    assert!(!b.joined.contains("late") && b.topic_store.0.lock().is_empty());
    assert_eq!(b.gossip.status().len(), 1);
    let belated = Candidate {
        event: event(2, "on its way when the topic was left"),
        origin: Origin::Gossip { topic: late.clone(), peer: PeerId([1; 32]) },
        target: Target::Topics(vec![late.clone()]),
    };
    assert!(matches!(b.ingest.submit(belated).await, Outcome::Refused(..)));
    assert!(!b.metrics.render().contains(r#""late""#), "{}", b.metrics.render());
    let there = [TopicPhase::Joined, TopicPhase::Syncing];
    let is_gone = || !there.contains(&a.gossip.topic(&late).unwrap().state);
    assert!(looks(200, is_gone).await, "a gateway that leaves notifies the others");
    assert_eq!(a.gossip.topic(&late).unwrap().state, TopicPhase::Disconnected);
    let state = a.gossip.topic(&first).unwrap().state;
    assert!(matches!(state, TopicPhase::Joined | TopicPhase::Syncing), "{state:?}");
    a.gossip.measure();
    let stats = a.metrics.render();
    let gauge =
        |state: &str, value: u8| format!("topic_state{{topic=\"late\",state=\"{state}\"}} {value}");
    assert!(stats.contains(&gauge("disconnected", 1)), "{stats}");
    assert!(stats.contains(&gauge("joined", 0)), "{stats}");

    // A change runs to completion even if its caller is cancelled.
    for _ in 0..3 {
        let join = b.gossip.membership().join(name("brief"), JoinSource::Command).now_or_never();
        assert!(join.is_none_or(|joined| joined.is_ok()));
        let is_in = || b.gossip.topic(&name("brief")).is_some() && b.joined.contains("brief");
        assert!(looks(500, is_in).await, "it is joined anyway");
        let leave = b.gossip.membership().leave(&name("brief"), false).now_or_never();
        assert!(leave.is_none_or(|left| left.is_ok()));
        // The next change waits for the end of this one.
        let again = b.gossip.membership().leave(&name("brief"), false).await;
        assert!(matches!(again, Err(TopicError::NotJoined(_))), "{again:?}");
        assert!(!b.joined.contains("brief") && b.topic_store.0.lock().is_empty());
        assert!(!b.metrics.render().contains(r#""brief""#));
    }

    // B joins again.
    b.gossip.membership().join(late.clone(), JoinSource::Command).await.unwrap();
    b.waits_for_neighbors().await;
    let peers = b.gossip.peers();
    assert_eq!(peers.len(), 1, "one gateway in two topics: {peers:?}");
    assert_eq!(peers[0].topics.len(), 2, "{peers:?}");
    let path = peers[0].path.as_ref().expect("there is a connection");
    assert_eq!(path.path, "direct");
    assert!(path.address.starts_with("127.0.0.1:") && path.rtt_ms > 0.0, "{path:?}");
    let topic_store = b.topic_store.clone();
    b.stop().await;
    a.stop().await;

    // The topic is joined again after a restart.
    let b = Gateway::with(alone(), std::slice::from_ref(&first), topic_store, 0).await;
    let names: Vec<_> =
        b.gossip.status().into_iter().map(|topic| (topic.name, topic.how)).collect();
    assert_eq!(names, [(first, JoinSource::Config), (late, JoinSource::Command)]);
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visited_topics_are_limited_and_left_without_visitors() {
    let a = Gateway::with(alone(), &[name("first")], Arc::default(), 2).await;
    let membership = a.gossip.membership();
    let visit = |topic: &str| membership.clone().visit(name(topic));
    // Both topics have a visitor from the beginning, because they might otherwise be left during the test.
    let visitor = a.visited("one").await;
    let another = a.visited("two").await;
    visit("two").await.unwrap();
    let refused = visit("three").await.unwrap_err();
    assert!(refused.contains("topics.join_on_visit"), "{refused}");
    assert!(!a.joined.contains("three"));
    let refused = visit("closed").await.unwrap_err();
    assert!(refused.contains("topics.join_on_visit"), "the limit is checked first: {refused}");
    // One topic keeps its visitor, and the other is joined by command.
    let again = membership.join(name("two"), JoinSource::Command).await;
    assert_eq!(again.unwrap(), Joining::Already);
    drop(another);
    let refused = visit("closed").await.unwrap_err();
    assert!(refused.contains("a plugin"), "{refused}");
    visit("three").await.unwrap();
    let left = async {
        while a.joined.contains("three") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), left).await.expect("it has no visitors");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(a.joined.contains("one") && a.joined.contains("two"));
    drop(visitor);
    let left = async {
        while a.joined.contains("one") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), left).await.expect("its visitor has left");
    assert_eq!(a.gossip.topic(&name("two")).unwrap().how, JoinSource::Command);

    // Topics that were joined by visits are not rejoined once visits are disabled.
    visit("four").await.unwrap();
    let topic_store = a.topic_store.clone();
    a.stop().await;
    let a = Gateway::with(alone(), &[name("first")], topic_store, 0).await;
    assert!(a.joined.contains("two") && !a.joined.contains("four"));
    let refused = a.gossip.membership().clone().visit(name("four")).await.unwrap_err();
    assert!(refused.contains("not in the topic"), "{refused}");
    a.stop().await;
}

/// A connection that ends before the peer becomes a neighbor must not be used again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateways_with_ended_connections_to_each_other_become_neighbors() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let b = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let address = EndpointAddr::new(to.gossip.stack.endpoint().id())
            .with_ip_addr(to.gossip.stack.endpoint().bound_sockets()[0]);
        let lookup = MemoryLookup::from_endpoint_info([address.clone()]);
        from.gossip.stack.endpoint().address_lookup().unwrap().add(lookup);
        let connection =
            from.gossip.stack.endpoint().connect(address, iroh_gossip::ALPN).await.unwrap();
        connection.close(0u32.into(), b"gone");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let swarm = from.gossip.membership().registry.get(&topic).unwrap();
        swarm.join.send(vec![to.gossip.stack.endpoint().id()]).await.unwrap();
    }
    a.waits_for_neighbors().await;
    b.waits_for_neighbors().await;
    a.stop().await;
    b.stop().await;
}
