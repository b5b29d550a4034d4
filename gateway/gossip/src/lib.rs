//! Peer-to-peer networking: the iroh endpoint, peer discovery, gossip topics, and synchronization of events.
//!
//! [`Gossip::start`] opens the endpoint. [`Membership`] joins and leaves topics, and [`TopicLauncher`] starts the
//! tasks of each, among them the [`discovery`] of peers. A note in a public topic reaches a neighbor like this:
//!
//! 1. The [`LogPublisher`] reads it from the store's log, and passes it to the topic's
//!    [`TopicSender`](broadcast::sender::TopicSender).
//! 2. The [`SendQueue`](broadcast::send_queue::SendQueue) decides when it is sent, and how: in full, or as an id
//!    if it is large or the topic is busy.
//! 3. [`Swarms`](swarm::Swarms), which drives iroh-gossip's state machines, selects the neighbors.
//!    [`GossipIo`](net::gossip_io::GossipIo) sends the message over their connections.
//! 4. At the neighbor, the [`TopicActor`](topics::actor::TopicActor) gets an
//!    [`Unchecked`](net::gossip_io::Unchecked) message, and submits a full note to [`Ingest`]. The swarm forwards
//!    the message only after its [`ValidationGuard`](net::gossip_io::ValidationGuard) accepts it.
//! 5. An id goes to the [`AnnouncementFetcher`](fetch::AnnouncementFetcher) instead. Its
//!    [`Schedule`](fetch::schedule::Schedule) selects a peer, and a [`Claim`](fetch::claims::Claim) keeps
//!    reconciliations from fetching the same note.
//! 6. A [`Transfer`](fetch::transfer::Transfer) requests the note from that peer's [`SyncServer`], charges the
//!    bytes in [`PeerReputation`], and submits it. The id is forwarded once the note is stored.
//! 7. If gossip loses the message, [`TopicSync`](sync::TopicSync) finds the note in a later reconciliation
//!    ([`SyncContext::initiate`]), which fetches it with a `Transfer`, too.
//!
//! A [`private`] topic encrypts its messages, and has a swarm and a discovery for each epoch that it reads.
//! [`query`] asks neighbors for events that no topic delivers, and [`inbox`] delivers an event to one gateway.
//! `docs/spec/protocol.md` has the wire formats.
//!
//! [`TopicLauncher`]: topics::launcher::TopicLauncher
//! [`LogPublisher`]: broadcast::publisher::LogPublisher
//! [`Ingest`]: nostr_gateway_pipeline::Ingest
//! [`SyncServer`]: fetch::SyncServer
//! [`PeerReputation`]: fetch::reputation::PeerReputation
//! [`SyncContext::initiate`]: sync::SyncContext::initiate

mod accept;
mod broadcast;
pub mod config;
mod directory;
mod discovery;
pub mod doctor;
mod error;
mod fetch;
mod files;
#[cfg(any(test, fuzz_checks))]
mod fuzz;
pub mod inbox;
mod net;
mod private;
mod probe;
mod problems;
mod query;
mod replicas;
#[cfg(test)]
mod simulator;
mod start;
mod swarm;
mod sync;
#[cfg(test)]
mod tests;
mod topics;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join_all;
use iroh::{EndpointId, Watcher as _};
use nostr_gateway_pipeline::{
    PeerId,
    metrics::{Metrics, PhaseLabels},
    traits::neighbor_queries::SharedLookup,
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::tasks::Tasks;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

pub use directory::Directory;
pub use discovery::method::{DiscoveryMethod, FoundBy, MethodStatus};
pub use error::GossipError;
pub use net::{connection_tracker::Path as PeerPath, log_filter::DroppedEndpointFilter};
pub use private::{
    Confirmation, MailReach, MailboxError, MailboxStatus, MemberList, MemberStatus, OpenInvite,
    PreviousTopics, PrivateStatus, Readers, TopicMailbox, after_restore, identity_of,
    keep_left_topics, saved_members,
};
pub use query::FollowCoverage;
pub use replicas::ReplicaServices;
pub use start::StartGossip;
pub use sync::SyncProgress;
pub use topics::{
    membership::{Joining, Membership, TopicError, VisitRules},
    phase::TopicPhase,
    state::{NeighborStatus, TopicStatus},
};

use config::{DiscoveryConfig, EndpointConfig};
use discovery::dht_client::DhtHandle;
use net::{address_filter::Published, connection_tracker::ConnectionTracker, stack::StackHandle};
use topics::registry::TopicEntry;

/// Shutdown deadlines: for our tasks, and for closing the endpoint.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The running peer-to-peer network.
pub struct Gossip {
    id: EndpointId,
    stack: Arc<StackHandle>,
    membership: Arc<Membership>,
    connection_tracker: ConnectionTracker,
    dht: Option<DhtHandle>,
    lookup: Option<SharedLookup>,
    members: Option<Arc<query::Members>>,
    files: Arc<files::FileTransfers>,
    metrics: Arc<Metrics>,
    tasks: Tasks,
    /// The connections, which outlive the topics.
    network: Tasks,
}

/// A peer that is a neighbor in at least one topic.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PeerStatus {
    /// Its endpoint id, hexadecimal.
    pub id: String,
    /// The topics in which it is a neighbor, and how it was found in each.
    pub topics: BTreeMap<TopicName, FoundBy>,
    /// The network path to it; `null` for a moment while a connection is opened or lost.
    #[serde(flatten)]
    pub path: Option<PeerPath>,
}

impl Gossip {
    /// Joins and leaves topics.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Asks neighbors for events that clients miss; `None` if `sync.ask_neighbors` is off.
    pub fn lookup(&self) -> Option<SharedLookup> {
        self.lookup.clone()
    }

    /// How many members have sent the events of followed authors; `None` unless the topic is public and an
    /// author is followed.
    pub fn follow_coverage(&self, topic: &TopicName) -> Option<FollowCoverage> {
        let state = self.membership.registry.get(topic)?.state;
        let follows = self.membership.launcher.ingest.budgets().authors().follows();
        if state.private_topic().is_some() || follows.borrow().direct.is_empty() {
            return None;
        }
        match &self.members {
            Some(members) => members.coverage(topic),
            None => Some(FollowCoverage { is_off: true, ..FollowCoverage::default() }),
        }
    }

    /// Asks the neighbors and further members for followed authors now. They are pending when this returns.
    pub fn ask_members_now(&self, topic: &TopicName) {
        if let Some(members) = &self.members {
            members.ask_now(topic);
        }
    }

    /// Changes when the machine has slept, or its network has changed.
    pub fn network_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.stack.network_changes()
    }

    /// Our endpoint id.
    pub fn endpoint_id(&self) -> PeerId {
        peer_id(&self.id)
    }

    /// The known addresses of this gateway: of local interfaces, as seen from outside, and configured ones.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.stack.endpoint().addr().ip_addrs().copied().collect()
    }

    /// The iroh relays that we are connected to.
    pub fn iroh_relays(&self) -> Vec<String> {
        let mut relays = self.stack.endpoint().home_relay_status();
        let relays = relays.get();
        let connected = relays.iter().filter(|relay| relay.is_connected());
        connected.map(|relay| relay.url().to_string()).collect()
    }

    /// The status of all topics, in alphabetical order, including those that could not be rejoined.
    pub fn status(&self) -> Vec<TopicStatus> {
        let mut topics: Vec<_> =
            self.membership.registry.all().iter().map(TopicEntry::status).collect();
        topics.extend(self.membership.failed.all());
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// The status of a joined topic.
    pub fn topic(&self, name: &TopicName) -> Option<TopicStatus> {
        self.membership.registry.get(name).map(|swarm| swarm.status())
    }

    /// The status of a topic that could not be rejoined.
    pub fn failed_topic(&self, name: &TopicName) -> Option<TopicStatus> {
        self.membership.failed.get(name)
    }

    /// The neighbors in all topics, ordered by id.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let mut peers: BTreeMap<EndpointId, BTreeMap<TopicName, FoundBy>> = BTreeMap::new();
        for swarm in self.membership.registry.all() {
            for (id, found_by) in swarm.state.sources() {
                peers.entry(id).or_default().insert(swarm.state.name().clone(), found_by);
            }
        }
        let status = |(id, topics): (EndpointId, _)| PeerStatus {
            id: id.to_string(),
            topics,
            path: self.connection_tracker.path(&id),
        };
        peers.into_iter().map(status).collect()
    }

    /// Closes the connections of a peer that has just been banned. Returns their number.
    pub fn disconnect(&self, peer: PeerId) -> usize {
        EndpointId::from_bytes(&peer.0).map_or(0, |id| self.connection_tracker.disconnect(&id))
    }

    /// Whether a peer is banned, or dropped for a while.
    pub fn is_blocked(&self, peer: PeerId) -> bool {
        self.connection_tracker.blocked.contains(peer, tokio::time::Instant::now())
    }

    /// Ends the drop of a peer early. Returns whether it was dropped.
    pub fn end_drop(&self, peer: PeerId) -> bool {
        self.connection_tracker.blocked.end_drop(peer, tokio::time::Instant::now())
    }

    /// Asks the neighbors which topics they list.
    pub async fn discover(&self) -> Directory {
        directory::discover(&self.stack.endpoint(), &self.membership.registry).await
    }

    /// Updates the metrics that are not updated with each change.
    pub fn measure(&self) {
        // Under the lock of the list, because a topic that is left removes its metrics afterwards.
        self.membership.registry.each(|swarm| {
            self.metrics.add_topic(swarm.state.name().as_str(), &[]);
            let now = swarm.state.phase();
            let labels = nostr_gateway_pipeline::metrics::TopicLabels {
                topic: swarm.state.name().to_string(),
            };
            self.metrics
                .topic_paused
                .get_or_create(&labels)
                .set(swarm.state.pause().is_some().into());
            for phase in TopicPhase::ALL {
                let labels =
                    PhaseLabels { topic: swarm.state.name().to_string(), state: phase.name() };
                let gauge = self.metrics.topic_state.get_or_create_owned(&labels);
                gauge.set(i64::from(phase == now));
            }
        });
        self.membership.failed.measure();
    }

    fn has_duplicate_identity(&self) -> bool {
        self.stack.gossip.duplicate_identity.is_found(tokio::time::Instant::now())
    }

    /// Leaves the topics, notifies the neighbors, and closes the endpoint. Takes at most about seven seconds.
    pub async fn shutdown(&self) {
        // First cancel the parent token, so that all topics stop at the same time.
        let ended = self.tasks.stop(STOP_TIMEOUT).await;
        let topics = self.membership.registry.all();
        let topics = join_all(topics.iter().map(|swarm| swarm.tasks.stop(STOP_TIMEOUT))).await;
        if !ended || topics.contains(&false) {
            tracing::warn!("some tasks of the topics did not stop in time");
        }
        self.stack.gossip.flush().await;
        tracing::info!("left all topics");
        self.network.stop(STOP_TIMEOUT).await;
        if timeout(CLOSE_TIMEOUT, self.stack.endpoint().close()).await.is_err() {
            tracing::debug!("some peers did not confirm that their connections are closed");
        }
    }
}

/// Where this gateway makes itself known, for the operator.
pub fn announced(endpoint: &EndpointConfig, discovery: &DiscoveryConfig) -> String {
    let dht = match Published::of(endpoint, discovery) {
        Published::None => "in the Mainline DHT, with its iroh relay",
        _ => "in the Mainline DHT, with its IP addresses",
    };
    match (discovery.dht, discovery.mdns) {
        (true, true) => format!("{dht}, and on the local network"),
        (true, false) => dht.to_owned(),
        (false, true) => "on the local network".to_owned(),
        (false, false) => "neither in the DHT nor on the local network".to_owned(),
    }
}

/// Converts an endpoint id to the pipeline's type.
fn peer_id(id: &EndpointId) -> PeerId {
    PeerId(*id.as_bytes())
}

#[cfg(any(test, fuzz_checks))]
nostr_gateway_protocol::parsers! {
    fetch: crate::fuzz::fetch,
    record: crate::fuzz::record,
    sync: crate::fuzz::sync,
}
