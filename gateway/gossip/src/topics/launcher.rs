//! Starts the tasks of a topic.

use std::sync::Arc;

use ed25519_dalek::SigningKey;
use iroh::{EndpointId, address_lookup::memory::MemoryLookup};
use nostr_gateway_pipeline::{EventReader, Ingest, JoinSource, PeerStore, metrics::Metrics};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::tasks::Tasks;
use tokio::sync::mpsc;
use tracing::Instrument;

use super::{
    actor::{JOIN_QUEUE, TopicActor},
    registry::TopicEntry,
    state::TopicState,
};
use crate::{
    broadcast::{
        rebroadcast::Rebroadcaster,
        receive_limits::ReceiveLimiter,
        send_queue::{self, Outgoing},
        sender::TopicSender,
    },
    config::DiscoveryConfig,
    discovery::{
        Discovery, dht_client::DhtHandle, dht_record::RecordKeys, mdns::LocalPeers,
        saved_peer_method::SavedPeerMethod, saved_peers::SavedPeers,
    },
    fetch::{AnnouncementFetcher, ConnectionPool, reputation::PeerReputation},
    net::{connection_tracker::ConnectionTracker, stack::StackHandle},
    private::{
        InviteRecords, MailServices, PrivateTopic, PrivateTopicActor, SwarmContext, TopicMailbox,
    },
    replicas,
    sync::{SyncContext, TopicSync},
};

/// Announcements that wait to be fetched. Further ones are dropped and counted.
const ANNOUNCED_QUEUE: usize = 256;

/// The services that all topics use.
pub struct TopicLauncher {
    pub stack: Arc<StackHandle>,
    pub connections: Arc<ConnectionPool>,
    pub trust: Arc<PeerReputation>,
    pub sync_context: Arc<SyncContext>,
    pub me: SigningKey,
    pub id: EndpointId,
    pub config: Arc<DiscoveryConfig>,
    pub configured: Arc<[EndpointId]>,
    pub dht: Option<DhtHandle>,
    pub local: Option<LocalPeers>,
    pub peers: Arc<dyn PeerStore>,
    pub connection_tracker: ConnectionTracker,
    /// Addresses of saved peers, for iroh's address lookup.
    pub hints: MemoryLookup,
    pub max_event_bytes: usize,
    pub max_roster_age_s: u64,
    pub is_roster_age_set: bool,
    pub ingest: Ingest,
    pub reader: Arc<dyn EventReader>,
    pub metrics: Arc<Metrics>,
    pub receive_limits: Arc<ReceiveLimiter>,
    pub mail: Arc<MailServices>,
    pub tasks: Tasks,
}

impl TopicLauncher {
    /// Starts the tasks of a public topic. Also returns the queue of events to send.
    pub fn join(
        &self,
        name: &TopicName,
        how: JoinSource,
        joined_at: u64,
    ) -> (TopicEntry, mpsc::Sender<Outgoing>) {
        self.connection_tracker.backoff.reset();
        let keys = RecordKeys::public(name);
        let state = Arc::new(TopicState::new(name.clone(), self.metrics.clone()));
        let (queue, outgoing) = mpsc::channel(send_queue::QUEUE);
        let (join, found) = mpsc::channel(JOIN_QUEUE);
        let (announced, announcements) = mpsc::channel(ANNOUNCED_QUEUE);
        let (rebroadcaster, rebroadcasts) = Rebroadcaster::new(state.clone());
        let mut sender = TopicSender::new(
            outgoing,
            rebroadcasts,
            state.clone(),
            self.reader.clone(),
            self.metrics.clone(),
        );
        let (gossip, id) = (self.stack.gossip.clone(), keys.gossip_id());
        let broadcast = move |frame| {
            gossip.broadcast(id, frame);
            true
        };
        let topic = TopicActor {
            id,
            stack: self.stack.clone(),
            state: state.clone(),
            ingest: self.ingest.clone(),
            reader: self.reader.clone(),
            seal: None,
            announced,
            receive_limits: self.receive_limits.clone(),
            metrics: self.metrics.clone(),
        };
        let fetcher = self.fetcher(&state, &rebroadcaster);
        let discovery = Discovery {
            keys,
            me: self.me.clone(),
            id: self.id,
            config: self.config.clone(),
            dht: self.dht.clone(),
            configured: self.configured.clone(),
            local: self.local.clone(),
            state: state.clone(),
            join: join.clone(),
            metrics: self.metrics.clone(),
        };
        let earlier = self.saved_peer_method(&state, &join);
        let (topic_sync, calls) = self.sync_context.open(state.clone(), rebroadcaster);
        let sync = TopicSync { sync_context: self.sync_context.clone(), topic_sync };
        let tasks = self.tasks.child();
        let token = || tasks.token().clone();
        let span = tracing::info_span!("topic", %name);
        let stopped = token();
        tasks.spawn("send", async move {
            stopped.run_until_cancelled(sender.run(broadcast)).await.unwrap_or(())
        });
        tasks.spawn("topic", topic.run(found, token()).instrument(span.clone()));
        tasks.spawn("fetch", fetcher.run(announcements, token()).instrument(span.clone()));
        tasks.spawn("sync", sync.run(calls, token()).instrument(span.clone()));
        tasks.spawn("discovery", discovery.run(token()).instrument(span.clone()));
        tasks.spawn("remembered", earlier.run(token()).instrument(span));
        (TopicEntry { state, join, how, joined_at, tasks }, queue)
    }

    /// Creates the task that fetches announced events.
    fn fetcher(
        &self,
        state: &Arc<TopicState>,
        rebroadcaster: &Rebroadcaster,
    ) -> AnnouncementFetcher {
        AnnouncementFetcher {
            state: state.clone(),
            reader: self.reader.clone(),
            ingest: self.ingest.clone(),
            connections: self.connections.clone(),
            trust: self.trust.clone(),
            rebroadcaster: rebroadcaster.clone(),
            max_event_bytes: self.sync_context.max_event_bytes(state.name()),
            metrics: self.metrics.clone(),
        }
    }

    /// Creates the task that joins neighbors of earlier runs and saves the present ones.
    fn saved_peer_method(
        &self,
        state: &Arc<TopicState>,
        join: &mpsc::Sender<Vec<EndpointId>>,
    ) -> SavedPeerMethod {
        let (peers, connection_tracker, hints) =
            (self.peers.clone(), self.connection_tracker.clone(), self.hints.clone());
        SavedPeerMethod {
            id: self.id,
            config: self.config.clone(),
            remembered: SavedPeers::new(peers, state.clone(), connection_tracker, hints),
            state: state.clone(),
            join: join.clone(),
        }
    }

    /// Starts the tasks of a private topic. `first` are the peers named in the invite, if it was just joined.
    pub fn join_private(
        &self,
        private_topic: &Arc<PrivateTopic>,
        first: Vec<EndpointId>,
    ) -> (TopicEntry, mpsc::Sender<Outgoing>) {
        self.connection_tracker.backoff.reset();
        let state = Arc::new(TopicState::private(private_topic.clone(), self.metrics.clone()));
        let (queue, outgoing) = mpsc::channel(send_queue::QUEUE);
        let (meet, found) = mpsc::channel(JOIN_QUEUE);
        let (announced, announcements) = mpsc::channel(ANNOUNCED_QUEUE);
        let rebroadcaster = Rebroadcaster::off(state.clone());
        let tasks = self.tasks.child();
        let fetcher = self.fetcher(&state, &rebroadcaster);
        let parts = SwarmContext {
            me: self.me.clone(),
            id: self.id,
            stack: self.stack.clone(),
            config: self.config.clone(),
            dht: self.dht.clone(),
            ingest: self.ingest.clone(),
            reader: self.reader.clone(),
            announced,
            receive_limits: self.receive_limits.clone(),
            metrics: self.metrics.clone(),
            state: state.clone(),
            meet: meet.clone(),
            tasks: tasks.clone(),
        };
        let actor = PrivateTopicActor {
            private_topic: private_topic.clone(),
            parts,
            connections: self.connections.clone(),
            outbound: TopicSender::new(
                outgoing,
                mpsc::channel(1).1,
                state.clone(),
                self.reader.clone(),
                self.metrics.clone(),
            ),
            found,
            first,
        };
        let (topic_sync, calls) = self.sync_context.open(state.clone(), rebroadcaster);
        let (sync_context, tracker) = (self.sync_context.clone(), self.connection_tracker.clone());
        let following =
            replicas::follow_neighbors(sync_context.clone(), topic_sync.clone(), tracker);
        let sync = TopicSync { sync_context, topic_sync };
        let token = || tasks.token().clone();
        let following = token().run_until_cancelled_owned(following);
        tasks.spawn("replicas", async { following.await.unwrap_or_default() });
        let span = tracing::info_span!("topic", name = %state.name());
        if let Some(dht) = self.dht.clone() {
            let records = InviteRecords {
                dht,
                private_topic: private_topic.clone(),
                state: state.clone(),
                id: self.id,
                me: self.me.clone(),
                config: self.config.clone(),
                metrics: self.metrics.clone(),
                meet: meet.clone(),
            };
            tasks.spawn("invite records", records.run(token()).instrument(span.clone()));
        }
        let mailbox = TopicMailbox::new(&state, private_topic, self.me.clone(), &self.mail, &tasks);
        tasks.spawn("mailbox", mailbox.run().instrument(span.clone()));
        tasks.spawn("private topic", actor.run(token()).instrument(span.clone()));
        tasks.spawn("fetch", fetcher.run(announcements, token()).instrument(span.clone()));
        tasks.spawn("sync", sync.run(calls, token()).instrument(span.clone()));
        let earlier = self.saved_peer_method(&state, &meet);
        tasks.spawn("remembered", earlier.run(token()).instrument(span));
        let (how, joined_at) = (JoinSource::Command, private_topic.keep().joined_at());
        (TopicEntry { state, join: meet, how, joined_at, tasks }, queue)
    }
}
