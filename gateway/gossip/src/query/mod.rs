//! Asks neighbors for events that no topic delivers: those of followed authors, and those that a local client
//! misses. A neighbor lists ids from all its public topics, and the requester fetches what it lacks.
//! Further [`members`] are asked for followed authors, too, and [`updates`] keep the fetched copies current.
//!
//! Queries use the gossip connection, and only with peers that serve requests there: version 0.1.0 does not,
//! and would count them as violations. `docs/spec/protocol.md` has the wire format.

pub mod batches;
mod context;
mod follows;
mod indirect;
mod lookups;
mod members;
mod requester;
mod responder;
mod rounds;
mod updates;
mod wanted;
mod wire;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::{
    PrivateTopics,
    traits::neighbor_queries::{MAX_LISTED, SharedLookup},
};
use nostr_gateway_protocol::{TopicName, references::Reference};
use nostr_gateway_sys::tasks::Tasks;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::DropGuard;

pub use members::{FollowCoverage, MEMBERS_ALPN, MemberServer, Members};
pub use requester::Requester;
pub use responder::Responder;

use crate::{net::stack::StackHandle, topics::registry::TopicRegistry};
use lookups::{LookupLimiter, LookupQueue, LookupRequest};
use requester::Neighbor;

/// Time between two checks for new neighbors.
const NEIGHBOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Entries of each set of recent references and events.
const MAX_RECENT: usize = 20_000;
/// REQs that wait for the check of the store.
const MAX_PENDING_REQUESTS: usize = 256;

/// The joined public topics, or those of them in which a peer is a neighbor.
fn public_topics(registry: &TopicRegistry, neighbor: Option<&EndpointId>) -> Vec<TopicName> {
    let states = registry.all().into_iter().map(|entry| entry.state);
    states
        .filter(|state| state.private_topic().is_none())
        .filter(|state| neighbor.is_none_or(|peer| state.neighbors().contains(peer)))
        .map(|state| state.name().clone())
        .collect()
}

/// Starts asking. Returns the handle for the lookups of clients.
pub fn start(
    members: Arc<Members>,
    stack: Arc<StackHandle>,
    private: PrivateTopics,
    tasks: &Tasks,
) -> SharedLookup {
    let (queue, requests) = mpsc::channel(MAX_PENDING_REQUESTS);
    let has_neighbors = Arc::new(AtomicBool::new(false));
    let supervisor = Supervisor {
        has_neighbors: has_neighbors.clone(),
        requester: members.requester.clone(),
        members: members.clone(),
        stack,
        limiter: LookupLimiter::new(private),
        neighbors: HashMap::new(),
        tasks: tasks.clone(),
    };
    let token = tasks.token().clone();
    tasks.spawn("queries", async move {
        token.run_until_cancelled(supervisor.run(requests)).await;
    });
    let token = tasks.token().clone();
    tasks.spawn("queries to members", async move {
        tokio::select! {
            () = token.cancelled() => {}
            () = wanted::run(&members.requester) => {}
            () = members.run() => {}
        }
    });
    Arc::new(LookupQueue { requests: queue, has_neighbors })
}

/// Runs one task for each neighbor, so that none can delay another, and passes lookups to these.
struct Supervisor {
    requester: Arc<Requester>,
    members: Arc<Members>,
    stack: Arc<StackHandle>,
    limiter: LookupLimiter,
    neighbors: HashMap<EndpointId, NeighborHandle>,
    has_neighbors: Arc<AtomicBool>,
    tasks: Tasks,
}

struct NeighborHandle {
    /// The stable id of the connection that the task uses.
    connection: usize,
    lookups: mpsc::Sender<Reference>,
    _stop: DropGuard,
}

impl Supervisor {
    async fn run(mut self, mut requests: mpsc::Receiver<LookupRequest>) {
        let mut checks = interval(NEIGHBOR_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let request = tokio::select! {
                Some(request) = requests.recv() => Some(request),
                _ = checks.tick() => None,
            };
            let Some(request) = request else {
                self.update_neighbors();
                self.has_neighbors.store(!self.neighbors.is_empty(), Ordering::Relaxed);
                continue;
            };
            for reference in self.limiter.admit(request, &*self.requester.store).await {
                for neighbor in self.neighbors.values() {
                    // A neighbor that lags this far misses the lookup.
                    let _ = neighbor.lookups.try_send(reference.clone());
                }
            }
        }
    }

    fn update_neighbors(&mut self) {
        let mut previous = std::mem::take(&mut self.neighbors);
        let topics = self.requester.registry.all();
        let public = topics.iter().filter(|entry| entry.state.private_topic().is_none());
        for peer in public.flat_map(|entry| entry.state.neighbors()) {
            let Some(connection) = self.stack.gossip.shared_connection(&peer) else { continue };
            let id = connection.stable_id();
            let running = previous.remove(&peer).filter(|handle| handle.connection == id);
            self.neighbors.entry(peer).or_insert_with(|| {
                running.unwrap_or_else(|| {
                    let neighbor = Neighbor::new(self.requester.clone(), peer, connection);
                    spawn(neighbor, self.members.clone(), &self.tasks)
                })
            });
        }
    }
}

fn spawn(neighbor: Neighbor, members: Arc<Members>, tasks: &Tasks) -> NeighborHandle {
    let (queue, wanted) = mpsc::channel(2 * MAX_LISTED);
    let (token, connection) = (tasks.token().child_token(), neighbor.connection.stable_id());
    let stop = token.clone().drop_guard();
    tasks.spawn("queries to a neighbor", async move {
        tokio::select! {
            () = token.cancelled() => {}
            () = rounds::run(&neighbor, &members) => {}
            () = updates::receiver::run(&neighbor) => {}
            () = context::receiver::run(&neighbor) => {}
            () = lookups::run(&neighbor, wanted) => {}
        }
    });
    NeighborHandle { connection, lookups: queue, _stop: stop }
}
