//! The gossip swarm of one epoch, with its own discovery records in the DHT.

use std::{sync::Arc, time::Duration};

use ed25519_dalek::SigningKey;
use iroh::EndpointId;
use nostr_gateway_pipeline::{EventReader, Ingest, metrics::Metrics};
use nostr_gateway_protocol::private::{self, derive::EpochKeys, epochs::EpochId, seal::Sealer};
use nostr_gateway_sys::tasks::Tasks;
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::epoch_sender::PublishTarget;
use crate::{
    broadcast::receive_limits::ReceiveLimiter,
    config::DiscoveryConfig,
    discovery::{Discovery, dht_client::DhtHandle, dht_record::RecordKeys},
    fetch::Announcement,
    net::stack::StackHandle,
    topics::{
        actor::{JOIN_QUEUE, TopicActor},
        state::TopicState,
    },
};

/// How long the tasks of an epoch may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks of a swarm's state, in addition to notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What all swarms of one topic share.
pub struct SwarmContext {
    pub me: SigningKey,
    pub id: EndpointId,
    pub stack: Arc<StackHandle>,
    pub config: Arc<DiscoveryConfig>,
    pub dht: Option<DhtHandle>,
    pub ingest: Ingest,
    pub reader: Arc<dyn EventReader>,
    pub announced: mpsc::Sender<Announcement>,
    pub receive_limits: Arc<ReceiveLimiter>,
    pub metrics: Arc<Metrics>,
    /// The topic as the rest of the gateway sees it.
    pub state: Arc<TopicState>,
    /// To the topic's own task, which does handshakes before peers are joined.
    pub meet: mpsc::Sender<Vec<EndpointId>>,
    pub tasks: Tasks,
}

/// The running swarm of one epoch.
pub struct EpochSwarm {
    pub epoch: EpochId,
    pub state: Arc<TopicState>,
    join: mpsc::Sender<Vec<EndpointId>>,
    has_sent_join: bool,
    place: PublishTarget,
    tasks: Tasks,
}

impl SwarmContext {
    /// Joins the swarm of an epoch. `number` counts the swarms in the order in which they are joined.
    pub fn join_epoch(
        &self,
        topic: &private::Topic,
        epoch: EpochId,
        keys: &EpochKeys,
        number: u64,
    ) -> EpochSwarm {
        // The metrics of this state are unused: the topic counts the neighbors of all epochs together.
        let mut state = TopicState::new(self.state.name().clone(), Arc::default());
        state.search = self.state.search.clone();
        let state = Arc::new(state);
        let (join, found) = mpsc::channel(JOIN_QUEUE);
        let records = RecordKeys::private(keys);
        let (id, seal) = (records.gossip_id(), Sealer::new(topic, epoch.number, keys));
        let swarm = TopicActor {
            id,
            stack: self.stack.clone(),
            state: state.clone(),
            ingest: self.ingest.clone(),
            reader: self.reader.clone(),
            seal: Some(seal.clone()),
            announced: self.announced.clone(),
            receive_limits: self.receive_limits.clone(),
            metrics: self.metrics.clone(),
        };
        // Peers are joined only after a handshake, because a join reveals the id of the swarm. Configured
        // peers and those on the local network may not belong to the topic.
        let discovery = Discovery {
            keys: records,
            me: self.me.clone(),
            id: self.id,
            config: self.config.clone(),
            dht: self.dht.clone(),
            configured: Arc::new([]),
            local: None,
            state: state.clone(),
            join: self.meet.clone(),
            metrics: self.metrics.clone(),
        };
        let tasks = self.tasks.child();
        let token = || tasks.token().clone();
        let span = tracing::info_span!("epoch", number = epoch.number);
        tasks.spawn("epoch", swarm.run(found, token()).instrument(span.clone()));
        tasks.spawn("discovery", discovery.run(token()).instrument(span));
        tasks.spawn("neighbors", mirror(state.clone(), self.state.clone(), number, token()));
        let place = PublishTarget {
            epoch,
            gossip: self.stack.gossip.clone(),
            id,
            state: state.clone(),
            seal,
        };
        EpochSwarm { epoch, state, join, has_sent_join: false, place, tasks }
    }
}

impl EpochSwarm {
    pub fn place(&self) -> PublishTarget {
        self.place.clone()
    }

    /// Joins a peer after its handshake. If the queue is full, a later handshake tries again.
    pub fn join(&mut self, peer: EndpointId) {
        if !self.state.neighbors().contains(&peer) {
            self.send_join(peer);
        }
    }

    /// Sends a join to a neighbor, if all neighbors have joined us and we have joined none.
    ///
    /// Gossip tells the swarm only of the sender of a join, and the roster has no addresses. So without DHT
    /// and mDNS, a gateway that never sends one is cut off when its first neighbor stops.
    pub fn announce_once(&mut self) {
        if !self.has_sent_join
            && let Some(neighbor) = self.state.neighbors().first()
        {
            self.send_join(*neighbor);
        }
    }

    fn send_join(&mut self, peer: EndpointId) {
        if self.join.try_send(vec![peer]).is_ok() {
            self.has_sent_join = true;
        }
    }

    /// Leaves the swarm and notifies its neighbors.
    pub async fn leave(self) {
        if !self.tasks.stop(STOP_TIMEOUT).await {
            tracing::warn!(epoch = self.epoch.number, "tasks of an epoch did not stop in time");
        }
    }
}

/// Shows the neighbors of one epoch as neighbors of the topic, until the epoch is left.
async fn mirror(
    swarm: Arc<TopicState>,
    topic: Arc<TopicState>,
    number: u64,
    token: CancellationToken,
) {
    let mut count = swarm.count();
    loop {
        topic.mirror(number, Some(&swarm));
        tokio::select! {
            () = token.cancelled() => break,
            (arrived, lagged) = swarm.wait_for_sync_trigger() => {
                topic.mirror(number, Some(&swarm));
                // This includes peers that are neighbors in another epoch: a reconciliation finds the events
                // published while the two swarms were separate.
                topic.arrived(arrived);
                if lagged {
                    topic.lagged();
                }
            }
            _ = count.changed() => {}
            () = sleep(POLL_INTERVAL) => {}
        }
    }
    topic.mirror(number, None);
}
