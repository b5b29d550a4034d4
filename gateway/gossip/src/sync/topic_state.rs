//! The reconciliation state of one joined topic.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_protocol::TopicName;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{discard_reports::AllDiscards, fetch::FetchTotals, session_lock::SessionLocks};
use crate::{broadcast::rebroadcast::Rebroadcaster, replicas::Replicas, topics::state::TopicState};

/// After this time, two unchanged sides reconcile nevertheless, because the span to compare moves on.
const IN_SYNC_TTL: Duration = Duration::from_secs(600);
/// A peer is offered the events that are older than the window once in this time, and when there are new ones.
const HISTORY_INTERVAL: Duration = Duration::from_secs(86_400);
/// The most clients that may watch the progress at the same time.
const WATCHERS: usize = 16;
/// Tracked peers.
pub const PEERS: usize = 64;

/// Progress of a reconciliation that a client requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SyncProgress {
    /// The neighbor of the last change, hexadecimal.
    pub neighbor: Option<String>,
    /// Neighbors that are pending or in progress.
    pub neighbors_left: usize,
    /// Neighbors with which the reconciliation succeeded, and those with which it failed.
    pub compared: usize,
    pub failed: usize,
    /// Neighbors that support only gossip and cannot reconcile.
    pub gossip_only: usize,
    pub ranges_done: usize,
    /// Events that this side lacked, and those of them that were fetched.
    pub needed: usize,
    pub fetched: usize,
    /// Fetched events on which a plugin or the store failed.
    pub failed_events: usize,
    /// Events that the neighbors lacked.
    pub offered: usize,
    /// Neighbors with which events were left out, because of the budget or the disk of either side.
    pub over_budget: usize,
    /// Events of strangers before this Unix time were not fetched (`budget.history_days`, or eviction).
    pub since: Option<u64>,
    pub finished: bool,
}

/// How a watched reconciliation with a neighbor ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchedOutcome {
    Compared,
    Failed,
    GossipOnly,
    OverBudget,
}

/// A reason to reconcile, or the result of a reconciliation.
#[derive(Debug)]
pub enum SyncTrigger {
    /// A neighbor has new events.
    Hint(EndpointId),
    /// A neighbor reconciled with us, and whether that covered the whole topic.
    Followed(EndpointId, bool),
    /// New events came from this peer, or from us. The oldest has this age in seconds.
    Gained(EndpointId, u64),
    /// A client requested a reconciliation with all neighbors.
    All,
}

/// The reconciliation state of one topic, and the queue to its actor.
pub struct TopicSyncState {
    pub state: Arc<TopicState>,
    pub calls: mpsc::Sender<SyncTrigger>,
    pub rebroadcaster: Rebroadcaster,
    /// Cancelled when the topic is left.
    pub closed: CancellationToken,
    pub(super) discards: Mutex<AllDiscards>,
    /// A peer was told that events are discarded here which only that peer had discarded.
    pub has_echoed: AtomicBool,
    /// Set in a topic of replicas.
    pub replicas: Option<Arc<Replicas>>,
    kept: Mutex<SyncStateInner>,
}

#[derive(Default)]
struct SyncStateInner {
    turns: SessionLocks,
    equal: HashMap<EndpointId, InSyncMark>,
    /// When each peer was offered the events that are older than the window.
    history: HashMap<EndpointId, Instant>,
    watchers: Vec<Watcher>,
}

/// The states of both sides when they last had the same events.
struct InSyncMark {
    at: Instant,
    states: ([u8; 16], [u8; 16]),
    /// This holds for the whole topic, not only for its recent events.
    deep: bool,
}

struct Watcher {
    left: HashSet<EndpointId>,
    progress: watch::Sender<SyncProgress>,
}

/// The session lock for one peer. Released when dropped.
pub struct SessionGuard<'a> {
    topic_sync: &'a TopicSyncState,
    peer: EndpointId,
    leads: bool,
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.topic_sync.kept().turns.release(&self.peer, self.leads);
    }
}

/// Counts the new events of a reconciliation. Dropping this reports them, so that they are passed on however
/// it ends.
pub struct ReceivedCounter<'a> {
    topic_sync: &'a TopicSyncState,
    peer: EndpointId,
    totals: Mutex<FetchTotals>,
}

impl<'a> ReceivedCounter<'a> {
    pub fn new(topic_sync: &'a TopicSyncState, peer: EndpointId) -> Self {
        Self { topic_sync, peer, totals: Mutex::default() }
    }

    pub fn add(&self, pulled: &FetchTotals) {
        self.totals.lock().merge(pulled);
    }
}

impl Drop for ReceivedCounter<'_> {
    fn drop(&mut self) {
        let FetchTotals { gained, max_age_s, .. } = *self.totals.get_mut();
        if gained > 0 {
            let _ = self.topic_sync.calls.try_send(SyncTrigger::Gained(self.peer, max_age_s));
        }
    }
}

impl TopicSyncState {
    pub fn new(
        state: Arc<TopicState>,
        rebroadcaster: Rebroadcaster,
        calls: mpsc::Sender<SyncTrigger>,
    ) -> Self {
        let closed = CancellationToken::new();
        Self {
            state,
            calls,
            rebroadcaster,
            closed,
            discards: Mutex::default(),
            has_echoed: false.into(),
            replicas: None,
            kept: Mutex::default(),
        }
    }

    pub fn topic(&self) -> &TopicName {
        self.state.name()
    }

    /// Whether a reconciliation with this peer may begin. A replica first needs its decisions: otherwise it would
    /// offer events that were removed, and refuse those that are allowed again.
    pub async fn wait_until_ready_for(&self, peer: &EndpointId) -> bool {
        match &self.replicas {
            Some(replicas) => replicas.wait_for_decisions(peer).await,
            None => true,
        }
    }

    pub fn is_reconciling(&self) -> bool {
        self.kept().turns.has_any()
    }

    /// Locks a session that we initiate, unless one with this peer is running.
    pub fn lead(&self, peer: EndpointId) -> Option<SessionGuard<'_>> {
        let takes = self.kept().turns.try_initiate(peer);
        // Not `then_some`: on refusal it would create and drop a `SessionGuard`, and so release the
        // running session.
        takes.then(|| SessionGuard { topic_sync: self, peer, leads: true })
    }

    /// Locks a session that the peer initiates. The peer must wait for `pause` between two sessions.
    pub fn follow(
        &self,
        me: EndpointId,
        peer: EndpointId,
        pause: Duration,
    ) -> Option<SessionGuard<'_>> {
        let takes = self.kept().turns.try_respond(me, peer, pause, Instant::now());
        takes.then(|| SessionGuard { topic_sync: self, peer, leads: false })
    }

    /// Records that both sides have the same events in these states: all if `deep`, else the recent ones.
    pub fn mark_in_sync(&self, peer: EndpointId, local: [u8; 16], remote: [u8; 16], deep: bool) {
        let mut kept = self.kept();
        if kept.equal.len() >= PEERS {
            kept.equal.clear();
        }
        kept.equal.insert(peer, InSyncMark { at: Instant::now(), states: (local, remote), deep });
    }

    /// Whether neither side has changed since both had the same events.
    pub fn is_unchanged(
        &self,
        peer: EndpointId,
        local: [u8; 16],
        remote: [u8; 16],
        deep: bool,
    ) -> bool {
        self.kept().equal.get(&peer).is_some_and(|equal| {
            equal.states == (local, remote)
                && (equal.deep || !deep)
                && equal.at.elapsed() < IN_SYNC_TTL
        })
    }

    pub fn has_shared_history(&self, peer: EndpointId) -> bool {
        self.kept().history.get(&peer).is_some_and(|at| at.elapsed() < HISTORY_INTERVAL)
    }

    pub fn mark_history_shared(&self, peer: EndpointId) {
        let mut kept = self.kept();
        if kept.history.len() >= PEERS {
            kept.history.clear();
        }
        kept.history.insert(peer, Instant::now());
    }

    /// Offers the older events again: to a peer that may have lost them, or to all because there are new ones.
    pub fn forget_shared_history(&self, peer: Option<EndpointId>) {
        self.kept().history.retain(|other, _| peer.is_some_and(|peer| peer != *other));
    }

    /// Watches the next reconciliation with each of these neighbors. `None` if too many clients watch.
    pub fn watch(&self, neighbors: Vec<EndpointId>) -> Option<watch::Receiver<SyncProgress>> {
        let mut kept = self.kept();
        kept.watchers.retain(|watcher| !watcher.progress.is_closed());
        if kept.watchers.len() >= WATCHERS {
            return None;
        }
        let left: HashSet<_> = neighbors.into_iter().collect();
        let finished = left.is_empty();
        let start =
            SyncProgress { neighbors_left: left.len(), finished, ..SyncProgress::default() };
        let (progress, receiver) = watch::channel(start);
        if !finished {
            kept.watchers.push(Watcher { left, progress });
        }
        Some(receiver)
    }

    /// Updates the clients that watch the reconciliation with this peer.
    pub fn update_watchers(&self, peer: EndpointId, change: impl Fn(&mut SyncProgress)) {
        for watcher in self.kept().watchers.iter().filter(|watcher| watcher.left.contains(&peer)) {
            watcher.progress.send_modify(|progress| {
                progress.neighbor = Some(peer.to_string());
                change(progress);
            });
        }
    }

    /// Tells watching clients that the reconciliation with this peer has ended, or will not take place.
    pub fn finish_watched(&self, peer: EndpointId, ending: WatchedOutcome) {
        let mut kept = self.kept();
        for watcher in &mut kept.watchers {
            if watcher.left.remove(&peer) {
                let left = watcher.left.len();
                watcher.progress.send_modify(|progress| {
                    progress.neighbor = Some(peer.to_string());
                    *match ending {
                        WatchedOutcome::Compared => &mut progress.compared,
                        WatchedOutcome::Failed => &mut progress.failed,
                        WatchedOutcome::OverBudget => &mut progress.over_budget,
                        WatchedOutcome::GossipOnly => &mut progress.gossip_only,
                    } += 1;
                    progress.neighbors_left = left;
                    progress.finished = left == 0;
                });
            }
        }
        kept.watchers.retain(|watcher| !watcher.left.is_empty());
    }

    /// Returns the peers whose reconciliations are watched.
    pub fn watched(&self) -> HashSet<EndpointId> {
        self.kept().watchers.iter().flat_map(|watcher| watcher.left.iter().copied()).collect()
    }

    fn kept(&self) -> MutexGuard<'_, SyncStateInner> {
        self.kept.lock()
    }

    /// Ends the sessions that peers initiated, and the watching, because the topic was left.
    pub fn close(&self) {
        self.closed.cancel();
        for watcher in self.kept().watchers.drain(..) {
            watcher.progress.send_modify(|progress| {
                progress.failed += watcher.left.len();
                progress.neighbors_left = 0;
                progress.finished = true;
            });
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use nostr_gateway_pipeline::metrics::Metrics;

    use super::*;

    /// Returns a topic's state and two peers, the one with the lower id first.
    pub fn topic_sync() -> (TopicSyncState, [EndpointId; 2]) {
        let topic = TopicName::new("x").unwrap();
        let state = Arc::new(TopicState::new(topic, Arc::new(Metrics::default())));
        let mut peers = [0; 2].map(|_| iroh::SecretKey::generate().public());
        peers.sort();
        (TopicSyncState::new(state.clone(), Rebroadcaster::off(state), mpsc::channel(1).0), peers)
    }

    #[test]
    fn a_refused_session_lock_keeps_the_running_session() {
        let (topic_sync, [me, peer]) = topic_sync();
        let leading = topic_sync.lead(peer).expect("no session is running");
        assert!(topic_sync.lead(peer).is_none());
        assert!(topic_sync.lead(peer).is_none(), "the first is still running");
        assert!(topic_sync.follow(me, peer, Duration::ZERO).is_none(), "the lower id leads");
        drop(leading);
        let following = topic_sync.follow(me, peer, Duration::ZERO).expect("it was released");
        assert!(topic_sync.follow(me, peer, Duration::ZERO).is_none());
        assert!(
            topic_sync.follow(me, peer, Duration::ZERO).is_none(),
            "the first is still running"
        );
        assert!(topic_sync.lead(peer).is_none());
        drop(following);
        assert!(topic_sync.lead(peer).is_some());
    }

    #[test]
    fn new_events_are_reported_even_if_a_reconciliation_is_cancelled() {
        let (_, [_, peer]) = topic_sync();
        let state =
            Arc::new(TopicState::new(TopicName::new("x").unwrap(), Arc::new(Metrics::default())));
        let (calls, mut called) = mpsc::channel(4);
        let topic_sync = TopicSyncState::new(state.clone(), Rebroadcaster::off(state), calls);
        drop(ReceivedCounter::new(&topic_sync, peer));
        assert!(called.try_recv().is_err());
        let gained = ReceivedCounter::new(&topic_sync, peer);
        let following = async {
            for max_age_s in [5, 3] {
                gained.add(&FetchTotals { gained: 1, max_age_s, ..FetchTotals::default() });
            }
            std::future::pending::<()>().await;
            drop(gained);
        };
        assert!(futures_util::FutureExt::now_or_never(following).is_none());
        assert!(matches!(called.try_recv(), Ok(SyncTrigger::Gained(from, 5)) if from == peer));
    }
}
