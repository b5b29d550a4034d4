//! Opens the endpoint, starts the tasks that all topics share, and connects them with each other.

use std::{path::Path, sync::Arc, time::Duration};

use ed25519_dalek::SigningKey;
use iroh::{SecretKey, address_lookup::memory::MemoryLookup};
use nostr_gateway_pipeline::{
    EventReader, Ingest, JoinedTopics, PeerStore, PrivateTopics, RotationPolicy, SecretStore,
    TopicStore, VisitPolicy, audit::Audit, metrics::Metrics, traits::neighbor_queries::QueryStore,
};
use nostr_gateway_protocol::{TopicName, limits::Limits, private::MemberId};
use nostr_gateway_sys::tasks::Tasks;
use zeroize::Zeroizing;

use crate::{
    Gossip, GossipError, Membership, ReplicaServices, VisitRules,
    accept::{ALPNS, Servers},
    broadcast::publisher::LogPublisher,
    config::{DiscoveryConfig, EndpointConfig, SyncConfig},
    directory::DirectoryServer,
    discovery,
    discovery::{dht_client::DhtHandle, reconnect::Reconnector},
    fetch::{ConnectionPool, SyncServer, reputation::PeerReputation},
    files, net,
    net::{
        address_filter::Published, blocked_peers::BlockedPeers,
        connection_tracker::ConnectionTracker, monitor::NetworkMonitor, port_mapping::PortMapping,
        stack::StackHandle,
    },
    private,
    private::{MailServices, PrivateTopicRegistry},
    query,
    sync::{SyncContext, SyncContextConfig},
    topics::{
        failed::FailedTopics, launcher::TopicLauncher, left::LeftTopics, registry::TopicRegistry,
    },
};

/// How much longer a fetched event may be than `limits.max_event_bytes`: a peer's JSON may have fields that
/// our canonical form drops.
const MAX_EXTRA_BYTES: usize = 1_024;
/// The same for a replica's copy, whose field names all topics of the event.
const MAX_COPY_EXTRA_BYTES: usize = 64 * 1_024;

/// Configuration and services for [`Gossip::start`].
pub struct StartGossip<'a> {
    /// Whether the operator has set `sync.max_roster_age_s`. If so, it also applies to the topics of earlier releases.
    pub is_roster_age_set: bool,
    pub endpoint: &'a EndpointConfig,
    pub discovery: &'a DiscoveryConfig,
    pub sync: &'a SyncConfig,
    /// Holds the endpoint's key.
    pub secrets: Arc<dyn SecretStore>,
    /// Where an earlier version may have left `endpoint.key`.
    pub data_dir: &'a Path,
    /// The configured topics. Updated as topics are joined and left.
    pub joined: JoinedTopics,
    pub private: PrivateTopics,
    /// The topics to show in the directory.
    pub listed: &'a [TopicName],
    /// Stores which topics were joined by command or visit.
    pub topic_store: Arc<dyn TopicStore>,
    /// Stores the neighbors of earlier runs.
    pub peers: Arc<dyn PeerStore>,
    pub visits: VisitRules,
    /// Decides which topics a visit may join.
    pub visit_policy: Arc<dyn VisitPolicy>,
    pub limits: &'a Limits,
    pub ingest: Ingest,
    pub reader: Arc<dyn EventReader>,
    /// Without it, neighbors are neither asked for events nor answered.
    pub queries: Option<Arc<dyn QueryStore>>,
    /// Without them, no topic is one of replicas.
    pub replicas: Option<ReplicaServices>,
    /// Decides when private topics rotate their secret, and the time between two decisions.
    pub rotation: Option<(Arc<dyn RotationPolicy>, Duration)>,
    pub metrics: Arc<Metrics>,
    /// Parent of the task group that is created here.
    pub tasks: &'a Tasks,
}

impl Gossip {
    /// Opens the endpoint and joins all topics, including those of the last run. Returns once the sockets are
    /// open. Names are resolved and neighbors are found in the background, even if there is no network yet.
    ///
    /// # Errors
    /// When the endpoint's key cannot be loaded, the UDP address cannot be bound, a setting is malformed, or
    /// the topics of the last run cannot be read.
    pub async fn start(start: StartGossip<'_>) -> Result<Self, GossipError> {
        let key = net::identity::load_or_create(&*start.secrets, start.data_dir).await?;
        let (configured, addresses) =
            discovery::configured_peers::parse_all(&start.discovery.peers)?;
        let private_registry = PrivateTopicRegistry::new(MemberId(*key.public().as_bytes()));
        let known = addresses.clone();
        let connection_tracker =
            ConnectionTracker::new(BlockedPeers::new(start.ingest.moderation().clone()));
        let hints = MemoryLookup::with_provenance("remembered");
        let tracker = connection_tracker.clone();
        let endpoint =
            net::endpoint::bind(start.endpoint, start.discovery, key.clone(), addresses, tracker)
                .await?;
        net::endpoint::add_hints(&endpoint, hints.clone());
        endpoint.set_alpns(ALPNS.map(Vec::from).into());
        let stack = StackHandle::new(endpoint, connection_tracker.clone(), start.metrics.clone());
        let id = stack.endpoint().id();
        let tasks = start.tasks.child();
        let trust =
            Arc::new(PeerReputation::new(start.sync.max_bytes_per_minute, start.metrics.clone()));
        let (connections, opened) = ConnectionPool::new(stack.clone());
        let connections = Arc::new(connections);
        let max_event_bytes = start.limits.max_event_bytes + MAX_EXTRA_BYTES;
        let sync_context = SyncContext::new(SyncContextConfig {
            me: id,
            reader: start.reader.clone(),
            ingest: start.ingest.clone(),
            connections: connections.clone(),
            trust: trust.clone(),
            max_event_bytes,
            max_copy_bytes: start.limits.for_owners().max_event_bytes + MAX_COPY_EXTRA_BYTES,
            replicas: start.replicas,
            max_future_s: start.limits.max_future_s,
            max_past_s: start.limits.max_past_s,
            interval: Duration::from_secs(start.sync.interval_s),
            metrics: start.metrics.clone(),
        });
        let registry: Arc<TopicRegistry> = Arc::default();
        let responder = if start.sync.answer_neighbors { start.queries.clone() } else { None };
        let batches = query::batches::start(start.reader.clone(), &tasks);
        let new_responder = |store| {
            let metrics = start.metrics.clone();
            query::Responder::new(store, registry.clone(), trust.clone(), batches.clone(), metrics)
        };
        let new_server = |store| query::MemberServer::new(new_responder(store), stack.clone());
        let member_server = responder.clone().map(new_server);
        let responder = responder.map(new_responder);
        let store = if start.sync.ask_neighbors { start.queries.clone() } else { None };
        let members = store.map(|store| {
            let requester =
                query::Requester::new(store, registry.clone(), sync_context.clone(), batches);
            query::Members::new(requester, stack.clone())
        });
        let lookup = members
            .clone()
            .map(|members| query::start(members, stack.clone(), start.private.clone(), &tasks));
        let server = SyncServer::new(
            start.joined.clone(),
            start.private.clone(),
            private_registry.clone(),
            start.reader.clone(),
            sync_context.clone(),
            trust.clone(),
            start.metrics.clone(),
            responder,
            member_server.clone(),
        );
        tasks.spawn("connections", server.clone().listen(opened, tasks.clone()));
        let network = Tasks::new();
        network.spawn("gossip", stack.gossip.clone().run(server.clone(), network.clone()));
        let directory = DirectoryServer::new(start.listed, registry.clone(), start.reader.clone());
        let files =
            files::FileTransfers::new(stack.clone(), private_registry.clone(), trust.clone());
        let servers = Servers {
            stack: stack.clone(),
            sync: server,
            directory,
            members: member_server,
            files: files.clone(),
        };
        tasks.spawn("accept", servers.accept(tasks.clone()));
        tracing::info!(%id, addresses = ?stack.endpoint().bound_sockets(), "endpoint open");

        let token = || tasks.token().clone();
        let monitor = NetworkMonitor::new(stack.clone(), registry.clone());
        tasks.spawn("network monitor", monitor.run(start.endpoint.clone(), token()));
        let published = Published::of(start.endpoint, start.discovery);
        let dht = (start.discovery.dht)
            .then(|| DhtHandle::start(start.discovery, stack.clone(), published, &tasks));
        // Other machines cannot reach a loopback address, so it needs no port mapping.
        if !start.endpoint.bind.ip().is_loopback() {
            let configured = start.endpoint.external_addresses.clone();
            let mapping = PortMapping { stack: stack.clone(), configured, dht: dht.clone() };
            tasks.spawn("port mapping", mapping.run(tasks.token().clone()));
        }
        let local = (start.discovery.mdns)
            .then(|| discovery::mdns::start(stack.clone(), &start.discovery.mdns_service, &tasks));
        let mail = Arc::new(MailServices::new(sync_context.clone(), stack.clone()));
        let launcher = TopicLauncher {
            mail,
            stack: stack.clone(),
            connections,
            trust,
            sync_context: sync_context.clone(),
            me: signing_key(&key),
            id,
            config: Arc::new(start.discovery.clone()),
            configured: configured.into(),
            dht: dht.clone(),
            local,
            peers: start.peers,
            connection_tracker: connection_tracker.clone(),
            hints,
            max_event_bytes,
            max_roster_age_s: start.sync.max_roster_age_s,
            is_roster_age_set: start.is_roster_age_set,
            ingest: start.ingest.clone(),
            reader: start.reader.clone(),
            metrics: start.metrics.clone(),
            receive_limits: Arc::default(),
            tasks: tasks.clone(),
        };
        let (publisher, queues) = LogPublisher::new(
            start.reader,
            start.ingest.subscribe_ephemeral(),
            start.private.clone(),
            start.metrics.clone(),
        );
        tasks.spawn("publisher", publisher.run(tasks.token().clone()));
        let reconnector = Reconnector {
            stack: stack.clone(),
            registry: registry.clone(),
            connection_tracker: connection_tracker.clone(),
        };
        tasks.spawn("lost neighbors", reconnector.run(tasks.token().clone()));
        let membership = Arc::new(Membership {
            launcher,
            private_registry,
            known,
            stack: stack.clone(),
            connection_tracker: connection_tracker.clone(),
            secrets: start.secrets,
            registry,
            joined: start.joined,
            private: start.private,
            store: start.topic_store,
            queues,
            visits: start.visits,
            visit_policy: start.visit_policy,
            asking: tokio::sync::Mutex::default(),
            left: LeftTopics::default(),
            failed: FailedTopics::new(start.metrics.clone()),
            changing: Arc::default(),
        });
        membership.start().await?;
        let restoring = membership.clone().restore_later(tasks.token().clone());
        tasks.spawn("private topics", restoring);
        tasks.spawn("idle topics", membership.clone().leave_idle(tasks.token().clone()));
        if let Some((policy, pause)) = start.rotation {
            let (registry, token) = (membership.registry.clone(), tasks.token().clone());
            let counting =
                private::count_absences(registry.clone(), stack.clone(), pause, token.clone());
            tasks.spawn("absences", counting);

            let (stack, audit) = (stack.clone(), Audit::new(start.data_dir));
            let rotations = private::Rotations { registry, stack, policy, audit };
            tasks.spawn("rotation policy", rotations.run(pause, token));
        }
        let metrics = start.metrics;
        Ok(Self {
            id,
            stack,
            membership,
            connection_tracker,
            dht,
            lookup,
            members,
            files,
            metrics,
            tasks,
            network,
        })
    }
}

/// The key that signs discovery records. It is the endpoint's own, which proves who published a record.
fn signing_key(key: &SecretKey) -> SigningKey {
    SigningKey::from_bytes(&Zeroizing::new(key.to_bytes()))
}
