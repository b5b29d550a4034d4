//! The state of one topic: its neighbors, how they were found, and the results of each discovery method.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    JoinSource,
    metrics::{CauseLabels, FoundByLabels, Metrics, TopicLabels},
};
use nostr_gateway_protocol::{TopicName, private::MemberId};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::{lost_neighbors::LostNeighbors, phase::TopicPhase, search::Search};
use crate::{
    discovery::method::{DiscoveryMethod, FoundBy, MethodStatus},
    fetch::claims::Claims,
    private::{self, Pause, PrivateTopic},
};

/// How many peers are tracked with the method that found them.
const MAX_SOURCES: usize = 1_024;
/// New neighbors that wait for reconciliation; there are never that many.
const MAX_ARRIVED: usize = 64;
/// Seen members that wait for the queries. Beyond this, the oldest is dropped.
const MAX_SEEN: usize = 16;

/// Maximum time in the discovering phase, however long the first lookup takes.
const MAX_DISCOVERING_TIME: Duration = Duration::from_secs(5);

/// How long a topic that lost its last neighbor counts as disconnected. After that it counts as alone,
/// because no other gateway may be left in it.
const MAX_DISCONNECTED_TIME: Duration = Duration::from_secs(300);

/// A temporary activity of a topic, shown in `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Sync,
    Rotation,
}

/// The activity lasts until this is dropped.
pub struct ActivityGuard {
    state: Arc<TopicState>,
    work: Activity,
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        self.state.known().busy(self.work, |count| count.saturating_sub(1));
    }
}

/// The status of one topic.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicStatus {
    pub name: TopicName,
    pub private: bool,
    pub how: JoinSource,
    /// Unix seconds.
    pub joined_at: u64,
    pub state: TopicPhase,
    /// Why it failed.
    pub reason: Option<String>,
    /// Why a private topic sends nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Why this gateway is probably no longer a member of a private topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_accepted: Option<String>,
    pub neighbors: Vec<NeighborStatus>,
    /// From joining to the first neighbor, in milliseconds.
    pub first_neighbor_ms: Option<u64>,
    pub steps: BTreeMap<DiscoveryMethod, MethodStatus>,
}

/// The status of one neighbor.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NeighborStatus {
    /// Its endpoint id, hexadecimal.
    pub id: String,
    pub found_by: FoundBy,
}

/// The state that the tasks of one topic share.
pub struct TopicState {
    name: TopicName,
    /// Members and secrets, if the topic is private.
    private_topic: Option<Arc<PrivateTopic>>,
    joining_since: Instant,
    known: Mutex<TopicStateInner>,
    /// The number of neighbors. Wakes tasks that wait for the first one, or for the loss of the last.
    count: watch::Sender<usize>,
    /// Wakes the task that reconciles with neighbors.
    sync_trigger: Notify,
    /// The events that any task of the topic is fetching.
    pub claims: Claims,
    pub search: Search,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct TopicStateInner {
    subscribed: bool,
    /// The swarms of a private topic's epochs, each with its neighbors.
    epoch_neighbors: BTreeMap<u64, BTreeSet<EndpointId>>,
    syncs: usize,
    rotations: usize,
    neighbors: BTreeSet<EndpointId>,
    sources: HashMap<EndpointId, FoundBy>,
    first_neighbor: Option<Duration>,
    /// When the last neighbor was lost.
    left_alone: Option<Instant>,
    /// Former neighbors.
    lost: LostNeighbors,
    seen_members: VecDeque<EndpointId>,
    /// Discovery methods that have started. Some may not have finished an attempt yet.
    started_methods: BTreeSet<DiscoveryMethod>,
    steps: BTreeMap<DiscoveryMethod, MethodStatus>,
    /// How many neighbors each method found.
    found_counts: BTreeMap<FoundBy, u64>,
    /// New neighbors since [`TopicState::wait_for_sync_trigger`] last returned.
    arrived: Vec<EndpointId>,
    /// Gossip messages were missed since then.
    lagged: bool,
    /// Whether a peer supports the sync protocol, as far as tried.
    supports_sync: HashMap<EndpointId, bool>,
    /// The topic was left, and must not appear in metrics any more.
    is_over: bool,
}

impl TopicState {
    pub fn new(name: TopicName, metrics: Arc<Metrics>) -> Self {
        Self {
            name,
            private_topic: None,
            joining_since: Instant::now(),
            known: Mutex::default(),
            count: watch::Sender::new(0),
            sync_trigger: Notify::new(),
            claims: Claims::default(),
            search: Search::default(),
            metrics,
        }
    }

    /// Counts a frame that is not sent.
    pub fn frame_dropped(&self, cause: &'static str) {
        self.metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc();
    }

    pub fn private(private_topic: Arc<PrivateTopic>, metrics: Arc<Metrics>) -> Self {
        let name = private_topic.name().clone();
        Self { private_topic: Some(private_topic), ..Self::new(name, metrics) }
    }

    /// The members of a private topic.
    pub fn private_topic(&self) -> Option<&Arc<PrivateTopic>> {
        self.private_topic.as_ref()
    }

    /// The name in requests. A private topic may have another one here.
    pub fn wire_name(&self) -> &TopicName {
        self.private_topic.as_ref().map_or(&self.name, |private| &private.topic().name)
    }

    /// Why no events are sent.
    pub fn pause(&self) -> Option<Pause> {
        self.private_topic.as_ref()?.pause()
    }

    /// See [`PrivateTopic::not_accepted`].
    pub fn not_accepted(&self) -> Option<String> {
        self.private_topic.as_ref()?.not_accepted()
    }

    /// Whether events may be requested from this peer by id.
    pub fn may_fetch(&self, budgets: &nostr_gateway_pipeline::Budgets, peer: &EndpointId) -> bool {
        budgets.may_fetch(self.name(), crate::peer_id(peer), self.private_topic.is_none())
    }

    /// Opens a stream for a request about this topic. In a private topic, only members answer.
    ///
    /// # Errors
    /// When the connection fails, or the peer is not a member. The text is for debug logs.
    pub async fn open(&self, connection: &Connection) -> Result<(SendStream, RecvStream), String> {
        match &self.private_topic {
            None => connection.open_bi().await.map_err(|error| error.to_string()),
            Some(private_topic) => match private::initiate(private_topic, connection).await {
                Ok(_) if !private_topic.may_request() => Err("the roster is too old".to_owned()),
                result => result.map_err(|error| error.to_string()),
            },
        }
    }

    /// Copies the present neighbors of one epoch's swarm, or removes them if the swarm was left (`None`). The
    /// phase and the discovery results are those of the newest swarm. Swarms are numbered in the order in
    /// which they start.
    pub fn mirror(&self, number: u64, swarm: Option<&Self>) {
        let seen = swarm.map(|swarm| {
            let seen = swarm.known();
            (
                seen.neighbors.clone(),
                seen.sources.clone(),
                seen.subscribed,
                seen.started_methods.clone(),
                seen.steps.clone(),
            )
        });
        let mut known = self.known();
        match seen {
            Some((neighbors, sources, subscribed, started_methods, steps)) => {
                for id in &neighbors {
                    let source = sources.get(id).copied().unwrap_or(FoundBy::Incoming);
                    known.sources.entry(*id).or_insert(source);
                }
                if known.sources.len() > MAX_SOURCES {
                    known.sources = sources;
                }
                known.epoch_neighbors.insert(number, neighbors);
                if known.epoch_neighbors.keys().next_back() == Some(&number) {
                    known.subscribed = subscribed;
                    known.started_methods.extend(started_methods);
                    known.steps.extend(steps);
                }
            }
            None => drop(known.epoch_neighbors.remove(&number)),
        }
        let all: BTreeSet<_> = known.epoch_neighbors.values().flatten().copied().collect();
        if known.first_neighbor.is_none() && !all.is_empty() {
            known.first_neighbor = Some(self.joining_since.elapsed());
        }
        let before = std::mem::replace(&mut known.neighbors, all);
        known.miss(&before);
        let new: Vec<_> = known.neighbors.difference(&before).copied().collect();
        for peer in new {
            self.count_found(&mut known, &peer);
            known.arrive(peer);
        }
        self.publish(known);
    }

    /// Records new neighbors in one epoch's swarm, even if they are already neighbors in another.
    pub fn arrived(&self, peers: impl IntoIterator<Item = EndpointId>) {
        let mut known = self.known();
        peers.into_iter().for_each(|peer| known.arrive(peer));
        self.publish(known);
    }

    pub fn name(&self) -> &TopicName {
        &self.name
    }

    /// Watches the number of neighbors.
    pub fn count(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    pub fn neighbors(&self) -> Vec<EndpointId> {
        self.known().neighbors.iter().copied().collect()
    }

    /// Records a member that gossip has named, or that has sent a query.
    pub fn saw_member(&self, peer: EndpointId) {
        let seen = &mut self.known().seen_members;
        seen.retain(|other| *other != peer);
        seen.push_front(peer);
        seen.truncate(MAX_SEEN);
    }

    pub fn take_seen_members(&self) -> VecDeque<EndpointId> {
        std::mem::take(&mut self.known().seen_members)
    }

    /// The neighbors, and how each was found.
    pub fn sources(&self) -> Vec<(EndpointId, FoundBy)> {
        let known = self.known();
        known.neighbors.iter().map(|id| (*id, known.source(id))).collect()
    }

    /// How a peer was found, if known.
    pub fn found_by(&self, peer: &EndpointId) -> Option<FoundBy> {
        self.known().sources.get(peer).copied()
    }

    /// The neighbors that count for discovery: none while all are silent.
    pub fn live_neighbors(&self) -> Vec<EndpointId> {
        if self.search.are_all_silent() { Vec::new() } else { self.neighbors() }
    }

    /// Records how a peer was found. The first method counts.
    pub fn found(&self, peer: EndpointId, by: FoundBy) {
        let mut known = self.known();
        if known.sources.len() < MAX_SOURCES || known.sources.contains_key(&peer) {
            known.sources.entry(peer).or_insert(by);
        }
    }

    pub fn up(&self, peer: EndpointId) {
        let mut known = self.known();
        known.arrive(peer);
        if !known.neighbors.insert(peer) {
            return self.publish(known);
        }
        let found_by = self.count_found(&mut known, &peer).name();
        if known.first_neighbor.is_none() {
            let took = self.joining_since.elapsed();
            known.first_neighbor = Some(took);
            let took_ms = millis(took);
            tracing::info!(peer = %peer.fmt_short(), %found_by, took_ms, "first neighbor");
        } else if known.neighbors.len() == 1 {
            tracing::info!(peer = %peer.fmt_short(), %found_by, "connected to a neighbor again");
            // The peer may not have noticed the loss, and would not reconcile.
            known.lagged = true;
        } else {
            tracing::debug!(peer = %peer.fmt_short(), %found_by, "neighbor up");
        }
        self.publish(known);
    }

    /// Counts a new neighbor for the method that found it.
    fn count_found(&self, known: &mut TopicStateInner, peer: &EndpointId) -> FoundBy {
        let found_by = known.source(peer);
        *known.found_counts.entry(found_by).or_default() += 1;
        self.metrics.neighbors_found.get_or_create(&FoundByLabels { by: found_by.name() }).inc();
        found_by
    }

    pub fn down(&self, peer: EndpointId) {
        let mut known = self.known();
        if !known.neighbors.remove(&peer) {
            return;
        }
        known.lost.add(peer, Instant::now());
        if known.neighbors.is_empty() {
            tracing::info!(peer = %peer.fmt_short(), "lost the last neighbor; searching for peers");
        } else {
            tracing::debug!(peer = %peer.fmt_short(), "neighbor down");
        }
        self.publish(known);
    }

    /// Selects lost neighbors to dial now. `is_silent` tells whether a peer was lost, and did not leave on
    /// purpose. Excluded members of a private topic are not selected.
    pub fn lost(&self, is_silent: impl Fn(&EndpointId) -> bool) -> Vec<EndpointId> {
        let mut known = self.known();
        let TopicStateInner { lost, neighbors, .. } = &mut *known;
        if let Some(private_topic) = &self.private_topic {
            lost.keep(|peer| private_topic.is_member(MemberId(*peer.as_bytes())));
        }
        lost.due(neighbors, Instant::now(), is_silent, &mut rand::rng())
    }

    /// Starts measuring how long events take. Only for public topics.
    pub fn measure_delays(&self) {
        self.metrics.topic_delays.add(self.name.as_str());
    }

    /// Removes the metrics of a topic that was left. Tasks of the topic that end later do not recreate them.
    pub fn remove_metrics(&self) {
        let mut known = self.known();
        known.is_over = true;
        let states = TopicPhase::ALL.map(TopicPhase::name);
        self.metrics.forget_topic(self.name.as_str(), &states);
    }

    /// Records that gossip messages were missed.
    pub fn lagged(&self) {
        self.known().lagged = true;
        self.sync_trigger.notify_one();
    }

    /// Waits until there are new neighbors or missed messages. Returns the new neighbors, and whether
    /// messages were missed. For a single caller; cancel safe.
    pub async fn wait_for_sync_trigger(&self) -> (Vec<EndpointId>, bool) {
        loop {
            let notified = self.sync_trigger.notified();
            {
                let mut known = self.known();
                let arrived = std::mem::take(&mut known.arrived);
                let lagged = std::mem::take(&mut known.lagged);
                if lagged || !arrived.is_empty() {
                    return (arrived, lagged);
                }
            }
            notified.await;
        }
    }

    /// Records whether a peer supports the sync protocol.
    pub fn set_supports_sync(&self, peer: EndpointId, yes: bool) {
        let mut known = self.known();
        if known.supports_sync.len() >= MAX_SOURCES && !known.supports_sync.contains_key(&peer) {
            known.supports_sync.clear();
        }
        known.supports_sync.insert(peer, yes);
    }

    /// Whether a peer supports the sync protocol; `None` while it was not tried. A peer without it is
    /// gossip-only, and cannot fetch events.
    pub fn supports_sync(&self, peer: &EndpointId) -> Option<bool> {
        self.known().supports_sync.get(peer).copied()
    }

    /// Whether there is a gossip-only neighbor, or one that was not tried yet and may be gossip-only.
    pub fn has_gossip_only_neighbor(&self) -> bool {
        let known = self.known();
        known.neighbors.iter().any(|peer| known.supports_sync.get(peer) != Some(&true))
    }

    pub fn subscribed(&self) {
        self.known().subscribed = true;
    }

    /// Starts an activity, which lasts until the returned guard is dropped.
    pub fn busy(self: &Arc<Self>, work: Activity) -> ActivityGuard {
        self.known().busy(work, |count| count + 1);
        ActivityGuard { state: self.clone(), work }
    }

    /// Records that a discovery method has started. [`Self::step`] records its results.
    pub fn begin(&self, step: DiscoveryMethod) {
        self.known().started_methods.insert(step);
    }

    /// Records the result of an attempt of a discovery method.
    pub fn step(&self, step: DiscoveryMethod, started_at: Instant, result: Result<String, String>) {
        let took_ms = millis(started_at.elapsed());
        let (ok, result) = match result {
            Ok(text) => (true, text),
            Err(text) => (false, text),
        };
        tracing::debug!(?step, ok, took_ms, result, "discovery");
        let at = unix_now();
        self.metrics.discovery_step(step.name(), ok, started_at.elapsed(), at);
        let mut known = self.known();
        let before = known.steps.get(&step);
        let (attempts, failures) = before.map_or((0, 0), |b| (b.attempts, b.failures));
        let error = if ok { before.and_then(|b| b.error.clone()) } else { Some(result.clone()) };
        let result = MethodStatus {
            at,
            took_ms,
            ok,
            result,
            attempts: attempts + 1,
            failures: failures + u64::from(!ok),
            neighbors: 0,
            error,
        };
        known.steps.insert(step, result);
    }

    pub fn phase(&self) -> TopicPhase {
        self.known().phase(self.joining_since)
    }

    /// The status of the topic. `how` and `joined_at` (Unix seconds) tell how it was joined.
    pub fn status(&self, how: JoinSource, joined_at: u64) -> TopicStatus {
        let known = self.known();
        let neighbors = known
            .neighbors
            .iter()
            .map(|id| NeighborStatus { id: id.to_string(), found_by: known.source(id) })
            .collect();
        TopicStatus {
            name: self.name.clone(),
            private: self.private_topic.is_some(),
            how,
            joined_at,
            state: known.phase(self.joining_since),
            reason: None,
            paused: self.pause().map(|pause| pause.text().to_owned()),
            not_accepted: self.not_accepted(),
            neighbors,
            first_neighbor_ms: known.first_neighbor.map(millis),
            steps: known.steps(),
        }
    }

    /// Publishes the number of neighbors. Takes the lock, which keeps the updates in order.
    fn publish(&self, mut known: MutexGuard<'_, TopicStateInner>) {
        // Only a topic that had a neighbor can have lost it.
        if known.neighbors.is_empty() && *self.count.borrow() > 0 {
            known.left_alone = Some(Instant::now());
        }
        if !known.arrived.is_empty() {
            self.sync_trigger.notify_one();
        }
        let count = known.neighbors.len();
        if self.count.send_if_modified(|old| std::mem::replace(old, count) != count) {
            self.search.neighbors_changed();
        }
        if known.is_over {
            return;
        }
        let labels = TopicLabels { topic: self.name.to_string() };
        self.metrics.neighbors.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    fn known(&self) -> MutexGuard<'_, TopicStateInner> {
        self.known.lock()
    }
}

impl TopicStateInner {
    fn phase(&self, joining_since: Instant) -> TopicPhase {
        let cut_off = self.left_alone.is_some_and(|at| at.elapsed() < MAX_DISCONNECTED_TIME);
        let has_searched = !self.steps.is_empty()
            && self.started_methods.iter().all(|step| self.steps.contains_key(step));
        match () {
            () if !self.subscribed => TopicPhase::Starting,
            () if self.rotations > 0 => TopicPhase::Rotating,
            () if !self.neighbors.is_empty() && self.syncs > 0 => TopicPhase::Syncing,
            () if !self.neighbors.is_empty() => TopicPhase::Joined,
            () if cut_off => TopicPhase::Disconnected,
            () if !has_searched && joining_since.elapsed() < MAX_DISCOVERING_TIME => {
                TopicPhase::Discovering
            }
            () => TopicPhase::Alone,
        }
    }

    fn steps(&self) -> BTreeMap<DiscoveryMethod, MethodStatus> {
        let mut steps = self.steps.clone();
        for (step, result) in &mut steps {
            let count = step.finds().and_then(|by| self.found_counts.get(&by));
            result.neighbors = count.copied().unwrap_or(0);
        }
        steps
    }

    fn busy(&mut self, work: Activity, change: impl Fn(usize) -> usize) {
        let count = match work {
            Activity::Sync => &mut self.syncs,
            Activity::Rotation => &mut self.rotations,
        };
        *count = change(*count);
    }

    /// Records the peers that were neighbors before and are not any more.
    fn miss(&mut self, before: &BTreeSet<EndpointId>) {
        for peer in before.difference(&self.neighbors) {
            self.lost.add(*peer, Instant::now());
        }
    }

    fn arrive(&mut self, peer: EndpointId) {
        if self.arrived.len() < MAX_ARRIVED && !self.arrived.contains(&peer) {
            self.arrived.push(peer);
        }
    }

    fn source(&self, peer: &EndpointId) -> FoundBy {
        self.sources.get(peer).copied().unwrap_or(FoundBy::Incoming)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
