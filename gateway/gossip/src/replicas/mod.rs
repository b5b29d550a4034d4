//! Keeps a gateway in step with the other replicas of its relay (`docs/spec/replicas.md`).
//!
//! Events travel as in any private topic. Beside that, a replica follows each neighbor on one stream:
//!
//! - `feed.rs` sends the operator's decisions, how new events are placed, and the sender's own state.
//! - `follower.rs` reads that. Reconciliation waits until it has the decisions, so that no removed event returns.
//! - `progress.rs` concludes whether this replica has caught up, and `problems.rs` reports it.

mod feed;
mod follower;
mod problems;
mod progress;
mod wire;

use std::{sync::Arc, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::replicas::{ReplicaReader, ReplicaRules};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

pub use feed::serve;
pub use follower::follow_neighbors;
pub use problems::problems;
use progress::{Link, Neighbor, Progress};

/// How long a reconciliation waits for a neighbor's decisions before it is put off.
const DECISIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// What a replica needs from the store and the operator's rules.
#[derive(Clone)]
pub struct ReplicaServices {
    pub reader: Arc<dyn ReplicaReader>,
    pub rules: Arc<dyn ReplicaRules>,
}

/// The other replicas in one topic.
pub struct Replicas(watch::Sender<Progress>);

/// Counts events as missing until it is dropped.
pub struct FetchGuard<'a> {
    replicas: &'a Replicas,
    peer: EndpointId,
    events: usize,
}

impl Drop for FetchGuard<'_> {
    fn drop(&mut self) {
        self.replicas.change(self.peer, |neighbor| neighbor.end_fetch(self.events, Instant::now()));
    }
}

impl Replicas {
    pub fn new() -> Self {
        Self(watch::Sender::new(Progress::new(Instant::now())))
    }

    /// Whether the neighbor is known to be a replica that reads the field of a copy.
    pub fn is_replica(&self, peer: &EndpointId) -> bool {
        self.0.borrow().neighbors.get(peer).is_some_and(|neighbor| neighbor.is_replica)
    }

    /// Waits until this gateway has the neighbor's decisions, or knows that it sends none. Returns whether it has.
    pub async fn wait_for_decisions(&self, peer: &EndpointId) -> bool {
        let mut progress = self.0.subscribe();
        let is_settled = |progress: &Progress| {
            progress.neighbors.get(peer).is_some_and(|neighbor| neighbor.link != Link::Pending)
        };
        timeout(DECISIONS_TIMEOUT, progress.wait_for(is_settled)).await.is_ok()
    }

    /// Records that a reconciliation has found events that this gateway lacks.
    pub fn fetching(&self, peer: EndpointId, events: usize) -> FetchGuard<'_> {
        self.change(peer, |neighbor| neighbor.missing += events);
        FetchGuard { replicas: self, peer, events }
    }

    /// Records the end of a reconciliation, and whether it has covered all time.
    pub fn record_reconciled(&self, peer: EndpointId, is_whole: bool) {
        self.change(peer, |neighbor| {
            neighbor.reconciled = Some(is_whole || neighbor.reconciled == Some(true));
            neighbor.loss = neighbor.loss.filter(|was_whole| *was_whole && !is_whole);
        });
    }

    /// Records that the neighbor has events that this gateway could not store.
    pub fn record_loss(&self, peer: EndpointId, is_whole: bool) {
        self.change(peer, |neighbor| neighbor.loss = neighbor.loss.max(Some(is_whole)));
    }

    /// The neighbors whose loss no reconciliation has ended yet.
    pub fn with_losses(&self) -> Vec<EndpointId> {
        let progress = self.0.borrow();
        let losing = progress.neighbors.iter().filter(|(_, neighbor)| neighbor.loss.is_some());
        losing.map(|(peer, _)| *peer).collect()
    }

    fn change(&self, peer: EndpointId, change: impl FnOnce(&mut Neighbor)) {
        self.0.send_if_modified(|progress| progress.neighbors.get_mut(&peer).map(change).is_some());
    }
}
