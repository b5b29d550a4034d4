//! Limits and services that the reconciliations of all topics share.

use std::{collections::HashMap, sync::Arc, thread, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::{
    EventReader, Ingest, Span, StoreError,
    metrics::{CauseLabels, Metrics},
};
use nostr_gateway_protocol::{TopicName, id_set::IdSet, kinds::TopicPart};
use nostr_gateway_sys::{clock::unix_now, tasks};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::{Instant, timeout},
};

use super::{
    peer_limiter::PeerLimiter,
    schedule::IN_FLIGHT_S,
    topic_state::{SyncProgress, SyncTrigger, TopicSyncState},
    wire::MAX_MESSAGE,
};
use crate::{
    broadcast::rebroadcast::Rebroadcaster,
    fetch::{
        ConnectionPool,
        reputation::{PeerReputation, TransferDirection},
        request::STALL_TIMEOUT,
        wire::{self, WireError},
    },
    replicas::{ReplicaServices, Replicas},
    topics::state::TopicState,
};

/// Ids in one range; larger ranges are split. The tests use few, so that splits occur.
pub const RANGE: usize = if cfg!(test) { 400 } else { 50_000 };
/// The most differences that a correct peer can report for one range. A single second is never split, so it
/// may hold more than [`RANGE`] ids.
pub const MAX_DIFFERENCES: usize = 500_000;
/// Concurrent reconciliations that we initiate, over all topics.
const MAX_INITIATED: usize = 16;
/// Concurrent reconciliations that peers initiate. They wait for us more than we wait for them.
const MAX_RESPONDING: usize = 16;
/// Of these, the ones with peers that are not neighbors.
const MAX_FROM_NON_NEIGHBORS: usize = 4;
/// Concurrent reconciliations with one peer, separately for those that we and the peer initiate. Their
/// requests share the streams of one connection.
const MAX_PER_PEER: usize = 4;
/// Concurrent requests to one peer, over all topics. It serves no more at once.
const TAKES_FROM_ONE_PEER: usize = 4;
/// After we leave a topic, peers may request the events that we offered for this long.
const RECENTLY_LEFT_FOR: Duration = Duration::from_secs(120);
/// Bytes of the peer's quota for reading one id in a comparison, which may open any range again.
const COMPARED_ID_COST: usize = 8;
/// Pending triggers of one topic. Others are dropped, and occur again later.
const TRIGGER_QUEUE_LEN: usize = 32;

/// Why a topic cannot be reconciled on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SyncUnavailable {
    #[error("the topic is not synchronized now: it is being left, or the gateway is stopping")]
    NoSyncState,
    #[error("too many clients already watch this synchronization; wait until one of them ends")]
    TooManyWatch,
}

/// Which ids a set has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ids {
    Stored,
    /// Also those that are not wanted here, and those that the peer has discarded.
    Settled,
    /// For replicas: an item for each public event and its topics.
    Placements,
}

/// Configuration and services for [`SyncContext::new`].
pub struct SyncContextConfig {
    /// Our own endpoint id.
    pub me: EndpointId,
    pub reader: Arc<dyn EventReader>,
    pub ingest: Ingest,
    pub connections: Arc<ConnectionPool>,
    pub trust: Arc<PeerReputation>,
    /// The largest accepted event, in bytes.
    pub max_event_bytes: usize,
    /// The same from a replica, which also sends the larger events of owners.
    pub max_copy_bytes: usize,
    pub replicas: Option<ReplicaServices>,
    /// How far `created_at` may lie in the future and, unless 0, in the past. Seconds.
    pub max_future_s: u64,
    pub max_past_s: u64,
    pub interval: Duration,
    pub metrics: Arc<Metrics>,
}

/// Shared by the reconciliations of all topics.
pub struct SyncContext {
    pub start: SyncContextConfig,
    /// Distinguishes our states from those of earlier runs.
    instance: u64,
    topic_syncs: Mutex<HashMap<TopicName, Arc<TopicSyncState>>>,
    left: Mutex<HashMap<TopicName, Instant>>,
    pub leading: Semaphore,
    pub following: Semaphore,
    pub strangers: Semaphore,
    pub leading_to: PeerLimiter,
    pub followed_by: PeerLimiter,
    pub takes: PeerLimiter,
    /// Permits for computations on id sets: half of the cores.
    pub turns: Arc<Semaphore>,
    /// Ids read from the store.
    #[cfg(test)]
    pub ids_read: Mutex<usize>,
}

/// Why a reconciliation ended early.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("busy at the moment")]
    NotNow,
    /// Our pipeline rejected many of the received events and stored none.
    #[error("the received events cannot be stored at the moment")]
    NotTaken,
    #[error("this neighbor has used up its budget, or the disk is nearly full")]
    OverBudget,
    #[error("the peer takes no events at the moment")]
    PeerOverBudget,
    #[error("the peer supports only gossip")]
    GossipOnly,
    #[error("protocol violation: {0}")]
    Violation(WireError),
    #[error("{0}")]
    Broken(String),
    #[error("timed out")]
    Slow,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<WireError> for SyncError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Io(error) if error.kind() == std::io::ErrorKind::TimedOut => Self::Slow,
            WireError::Io(error) => Self::Broken(error.to_string()),
            error if error.is_violation() => Self::Violation(error),
            error => Self::Broken(error.to_string()),
        }
    }
}

impl From<std::io::Error> for SyncError {
    fn from(error: std::io::Error) -> Self {
        WireError::Io(error).into()
    }
}

impl From<negentropy::Error> for SyncError {
    /// Our own ids are valid, so the peer's message must be wrong.
    fn from(error: negentropy::Error) -> Self {
        Self::Violation(WireError::Compared(error.to_string()))
    }
}

impl SyncError {
    /// The metric label.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::NotNow => "not now",
            Self::NotTaken => "not taken",
            Self::OverBudget | Self::PeerOverBudget => "over budget",
            Self::GossipOnly => "does not speak",
            Self::Violation(_) => "lie",
            Self::Broken(_) => "broken off",
            Self::Slow => "too slow",
            Self::Store(_) => "store failed",
        }
    }
}

impl SyncContext {
    pub fn new(start: SyncContextConfig) -> Arc<Self> {
        let turns = thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        Arc::new(Self {
            start,
            instance: rand::random(),
            topic_syncs: Mutex::default(),
            left: Mutex::default(),
            leading: Semaphore::new(MAX_INITIATED),
            following: Semaphore::new(MAX_RESPONDING),
            strangers: Semaphore::new(MAX_FROM_NON_NEIGHBORS),
            leading_to: PeerLimiter::new(MAX_PER_PEER),
            followed_by: PeerLimiter::new(MAX_PER_PEER),
            takes: PeerLimiter::new(TAKES_FROM_ONE_PEER),
            turns: Arc::new(Semaphore::new(turns)),
            #[cfg(test)]
            ids_read: Mutex::default(),
        })
    }

    /// Registers a topic. Its triggers go into the returned queue.
    pub fn open(
        &self,
        state: Arc<TopicState>,
        rebroadcaster: Rebroadcaster,
    ) -> (Arc<TopicSyncState>, mpsc::Receiver<SyncTrigger>) {
        let (calls, queue) = mpsc::channel(TRIGGER_QUEUE_LEN);
        let mut topic_sync = TopicSyncState::new(state, rebroadcaster, calls);
        if self.replica_services(topic_sync.topic()).is_some() {
            topic_sync.replicas = Some(Arc::new(Replicas::new()));
        }

        let topic_sync = Arc::new(topic_sync);
        let mut topic_syncs = self.topic_syncs.lock();
        topic_syncs.insert(topic_sync.topic().clone(), topic_sync.clone());
        (topic_sync, queue)
    }

    /// `None` unless this is a topic of replicas.
    pub fn replica_services(&self, topic: &TopicName) -> Option<&ReplicaServices> {
        let is_marked = self.start.ingest.private_topics().is_for_replicas(topic);
        self.start.replicas.as_ref().filter(|_| is_marked)
    }

    /// The largest event that is fetched in a topic, in bytes.
    pub fn max_event_bytes(&self, topic: &TopicName) -> usize {
        let SyncContextConfig { max_event_bytes, max_copy_bytes, .. } = self.start;
        if self.replica_services(topic).is_some() { max_copy_bytes } else { max_event_bytes }
    }

    /// Removes a topic, unless it was registered again meanwhile.
    pub fn close(&self, topic_sync: &Arc<TopicSyncState>) {
        topic_sync.close();
        let mut topic_syncs = self.topic_syncs.lock();
        if topic_syncs.get(topic_sync.topic()).is_some_and(|open| Arc::ptr_eq(open, topic_sync)) {
            topic_syncs.remove(topic_sync.topic());
            if topic_sync.state.private_topic().is_some() {
                // Peers that know only the name of a private topic must not learn that we were in it.
                return;
            }
            let mut left = self.left.lock();
            left.retain(|_, at| at.elapsed() < RECENTLY_LEFT_FOR);
            left.insert(topic_sync.topic().clone(), Instant::now());
        }
    }

    /// Whether we left the topic so recently that peers may not know it yet.
    pub fn recently_left(&self, topic: &TopicName) -> bool {
        let left = self.left.lock();
        left.get(topic).is_some_and(|at| at.elapsed() < RECENTLY_LEFT_FOR)
    }

    pub fn topic(&self, topic: &TopicName) -> Option<Arc<TopicSyncState>> {
        self.topic_syncs.lock().get(topic).cloned()
    }

    /// Handles a peer's hint that it has new events. Only hints of neighbors count.
    pub fn hinted(&self, peer: EndpointId, topic: &TopicName) {
        // Other hints must not fill the short queue.
        if let Some(topic_sync) = self.topic(topic)
            && topic_sync.state.neighbors().contains(&peer)
        {
            let _ = topic_sync.calls.try_send(SyncTrigger::Hint(peer));
        }
    }

    /// Passes an event on to the other neighbors that a query has brought into a topic, if they fetch its time.
    pub fn found(&self, peer: EndpointId, topic: &TopicName, created_at: u64) {
        if let Some(topic_sync) = self.topic(topic)
            && created_at >= self.window(&topic_sync).since(TopicPart::Requests)
            // Leaves room for other triggers.
            && topic_sync.calls.capacity() > TRIGGER_QUEUE_LEN / 2
        {
            let age_s = unix_now().saturating_sub(created_at).max(IN_FLIGHT_S);
            let _ = topic_sync.calls.try_send(SyncTrigger::Gained(peer, age_s));
        }
    }

    /// Reconciles a topic with all neighbors now.
    ///
    /// # Errors
    /// If the topic is not registered, or too many clients watch it.
    pub fn sync_now(
        &self,
        topic: &TopicName,
    ) -> Result<watch::Receiver<SyncProgress>, SyncUnavailable> {
        let topic_sync = self.topic(topic).ok_or(SyncUnavailable::NoSyncState)?;
        topic_sync.forget_peer_discards();
        let progress =
            topic_sync.watch(topic_sync.state.neighbors()).ok_or(SyncUnavailable::TooManyWatch)?;
        let _ = topic_sync.calls.try_send(SyncTrigger::All);
        Ok(progress)
    }

    /// Tells a peer that we have new events.
    pub async fn hint(&self, peer: EndpointId, topic: &TopicName) {
        let Some(topic_sync) = self.topic(topic) else { return };
        if self.start.trust.is_banned(&peer) {
            return;
        }
        let bytes = wire::encode_opening(wire::HINT, topic_sync.state.wire_name());
        let sending = async {
            let connection = self.start.connections.connect(peer).await.ok()?;
            let (mut send, _receive) = topic_sync.state.open(&connection).await.ok()?;
            send.write_all(&bytes).await.ok()?;
            send.finish().ok()?;
            // Dropping the stream earlier would reset it.
            send.stopped().await.ok()
        };
        if timeout(STALL_TIMEOUT, sending).await.ok().flatten().is_none() {
            tracing::debug!(peer = %peer.fmt_short(), "could not deliver a hint");
        }
    }

    /// Returns an opaque value that changes with the stored and discarded events of the topic. Its first half
    /// changes only when events may be stored that were reported as discarded.
    pub fn state(&self, topic: &TopicName) -> [u8; 16] {
        let mut state = [0; 16];
        let generation = self.start.ingest.retries().generation();
        state[..8].copy_from_slice(&self.instance.wrapping_add(generation).to_be_bytes());
        state[8..].copy_from_slice(&self.start.reader.version(topic).to_be_bytes());
        state
    }

    /// Returns the span of `created_at` that we keep of each part of a topic.
    pub fn spans(&self, topic: &TopicName) -> [Span; 3] {
        let until = unix_now().saturating_add(self.start.max_future_s);
        TopicPart::ALL.map(|part| match part {
            TopicPart::Requests | TopicPart::Profiles => Span { from: 0, until },
            TopicPart::Rest => Span { from: self.start.reader.kept_since(topic), until },
        })
    }

    /// Whether the topic has events that are dated later than one of the two sides accepts. The sides then
    /// become different as time passes, although their states stay the same.
    pub async fn has_early_events(
        &self,
        topic: &TopicName,
        local: [Span; 3],
        remote: [Span; 3],
    ) -> Result<bool, SyncError> {
        for ((part, local), remote) in TopicPart::ALL.into_iter().zip(local).zip(remote) {
            let from = local.until.min(remote.until).saturating_add(1);
            let later = Span { from, until: u64::MAX };
            if !self.start.reader.topic_ids(topic.clone(), part, later, 1).await?.ids.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the ids to reconcile with a peer, and the time from which on they are complete.
    pub async fn set(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        part: TopicPart,
        span: Span,
        which: Ids,
    ) -> Result<(Arc<IdSet>, u64), SyncError> {
        let (reader, topic) = (&self.start.reader, topic_sync.topic().clone());
        let found = match which {
            Ids::Stored => reader.stored_ids(topic, part, span, RANGE).await?,
            Ids::Settled => reader.topic_ids(topic, part, span, RANGE).await?,
            Ids::Placements => {
                let services = self.replica_services(&topic).ok_or(SyncError::NotNow)?;
                services.reader.placement_items(topic, span, RANGE).await?
            }
        };
        let (mut ids, from) = (found.ids, found.from);
        #[cfg(test)]
        {
            *self.ids_read.lock() += ids.len();
        }
        if which == Ids::Settled {
            ids.extend(topic_sync.peer_discards(peer, part, Span { from, until: span.until }));
        } else {
            self.start.trust.record_bytes(
                peer,
                TransferDirection::Out,
                ids.len() * COMPARED_ID_COST,
            );
        }
        let sorting =
            tasks::blocking_with_permit(&self.turns, move || IdSet::new(&ids, MAX_MESSAGE));
        Ok((Arc::new(sorting.await??), from))
    }

    pub fn bytes(&self, cause: &'static str, bytes: usize) {
        self.start.metrics.sync_bytes.get_or_create(&CauseLabels { cause }).inc_by(bytes as u64);
    }

    pub fn events(&self, cause: &'static str, events: usize) {
        self.start.metrics.sync_events.get_or_create(&CauseLabels { cause }).inc_by(events as u64);
    }

    pub fn ended(&self, cause: &'static str) {
        self.start.metrics.syncs.get_or_create(&CauseLabels { cause }).inc();
    }
}
