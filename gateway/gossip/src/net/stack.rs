//! The iroh stack that all topics share: endpoint, gossip and router. It is replaced as a whole when a part
//! has stopped or is stuck.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use iroh::{Endpoint, SecretKey, address_lookup::memory::MemoryLookup, protocol::Router};
use iroh_gossip::net::Gossip;
use nostr_gateway_pipeline::metrics::{CauseLabels, Metrics};
use nostr_gateway_protocol::frame::SYNC_ALPN;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    connection_limits::GossipAcceptor, connection_tracker::ConnectionTracker, endpoint,
    health::StackHealth, join_requests::JoinRequests,
};
use crate::{
    GOSSIP_MESSAGE, GossipError,
    config::{DiscoveryConfig, EndpointConfig},
    directory::{DIRECTORY_ALPN, DirectoryServer},
    fetch::SyncServer,
    topics::{overlay, registry::TopicRegistry},
};

/// The problem of an endpoint that could not get its configured port back. Also a label value of the metric.
const WRONG_PORT: &str = "the endpoint is not at endpoint.bind";

/// Backoff between two replacements. It doubles each time, and is reset after
/// [`BACKOFF_RESET_AFTER`] without a problem.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);
/// Time for the old endpoint to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// The parts that are replaced together.
#[derive(Clone)]
pub struct IrohStack {
    pub endpoint: Endpoint,
    pub gossip: Gossip,
    /// The address that it was bound to; a closed endpoint does not know it any more.
    at: Option<SocketAddr>,
}

/// The current stack, for all tasks that open connections or join topics.
pub struct StackHandle {
    stack: watch::Sender<IrohStack>,
    connection_tracker: ConnectionTracker,
    join_requests: JoinRequests,
    network_changes: watch::Sender<()>,
    ticks: watch::Sender<()>,
}

impl StackHandle {
    pub fn new(stack: IrohStack, connection_tracker: ConnectionTracker) -> Arc<Self> {
        let (join_requests, network_changes, ticks) = Default::default();
        Arc::new(Self {
            stack: watch::Sender::new(stack),
            connection_tracker,
            join_requests,
            network_changes,
            ticks,
        })
    }

    pub const fn connection_tracker(&self) -> &ConnectionTracker {
        &self.connection_tracker
    }

    pub const fn join_requests(&self) -> &JoinRequests {
        &self.join_requests
    }

    pub fn network_changed(&self) {
        self.network_changes.send_replace(());
    }

    /// Notifies when the machine has changed its network, or has slept.
    pub fn network_changes(&self) -> watch::Receiver<()> {
        self.network_changes.subscribe()
    }

    pub fn tick(&self) {
        self.ticks.send_replace(());
    }

    /// Waits for the network monitor's next check, which is once a second. Periodic tasks share its timer,
    /// because each further timer would wake an idle process two or three times.
    pub async fn next_tick(&self) {
        // The channel stays open, because `self` has its sender.
        drop(self.ticks.subscribe().changed().await);
    }

    pub fn endpoint(&self) -> Endpoint {
        self.stack.borrow().endpoint.clone()
    }

    pub fn gossip(&self) -> Gossip {
        self.stack.borrow().gossip.clone()
    }

    /// Notifies when the stack is replaced.
    pub fn subscribe(&self) -> watch::Receiver<IrohStack> {
        self.stack.subscribe()
    }
}

/// Configuration and services to build a stack.
pub struct StackBuilder {
    pub endpoint: EndpointConfig,
    pub discovery: DiscoveryConfig,
    pub key: SecretKey,
    pub configured: MemoryLookup,
    /// Addresses of saved peers, which change at run time.
    pub remembered: MemoryLookup,
    pub connection_tracker: ConnectionTracker,
}

impl StackBuilder {
    /// Opens an endpoint on `at` if possible, otherwise on any port.
    ///
    /// # Errors
    /// As [`endpoint::bind`].
    async fn build_again(&self, at: Option<SocketAddr>) -> Result<IrohStack, GossipError> {
        if let Some(bind) = at
            && let Ok(stack) = self.build_on(bind).await
        {
            return Ok(stack);
        }
        let ip = self.endpoint.bind.ip();
        self.build_on(SocketAddr::new(ip, 0)).await
    }

    /// Opens the endpoint as configured.
    ///
    /// # Errors
    /// As [`endpoint::bind`].
    pub async fn build(&self) -> Result<IrohStack, GossipError> {
        self.build_on(self.endpoint.bind).await
    }

    async fn build_on(&self, bind: SocketAddr) -> Result<IrohStack, GossipError> {
        let config = EndpointConfig { bind, ..self.endpoint.clone() };
        let endpoint = self.open(&config).await?;
        let gossip = Gossip::builder()
            .max_message_size(GOSSIP_MESSAGE)
            .membership_config(overlay::membership())
            .broadcast_config(overlay::broadcast())
            .spawn(endpoint.clone());
        let at = endpoint.bound_sockets().first().copied();
        Ok(IrohStack { endpoint, gossip, at })
    }

    async fn open(&self, config: &EndpointConfig) -> Result<Endpoint, GossipError> {
        let (key, configured) = (self.key.clone(), self.configured.clone());
        let endpoint = endpoint::bind(
            config,
            &self.discovery,
            key,
            configured,
            self.connection_tracker.clone(),
        )
        .await?;
        endpoint::add_hints(&endpoint, self.remembered.clone());
        Ok(endpoint)
    }
}

/// Monitors the stack, and replaces it after a failure.
pub struct StackSupervisor {
    pub plan: StackBuilder,
    pub handle: Arc<StackHandle>,
    pub servers: (SyncServer, DirectoryServer),
    /// Tells which peers are neighbors, because their connections are kept.
    pub registry: Arc<TopicRegistry>,
    pub health: Arc<StackHealth>,
    pub metrics: Arc<Metrics>,
    router: Mutex<Router>,
}

impl StackSupervisor {
    /// Starts the router, so that peers can connect.
    pub fn new(
        plan: StackBuilder,
        handle: Arc<StackHandle>,
        servers: (SyncServer, DirectoryServer),
        registry: Arc<TopicRegistry>,
        health: Arc<StackHealth>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let stack = handle.stack.borrow().clone();
        let router = Mutex::new(route(&stack, &servers, &registry));
        Arc::new(Self { plan, handle, servers, registry, health, metrics, router })
    }

    /// The current router.
    pub fn router(&self) -> Router {
        self.lock().clone()
    }

    /// Monitors the stack until shutdown.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        token.run_until_cancelled(self.watch()).await;
    }

    async fn watch(&self) {
        let mut pause = MIN_BACKOFF;
        let mut tried: Option<Instant> = None;
        loop {
            self.handle.next_tick().await;
            if self.router().is_shutdown() || self.handle.endpoint().is_closed() {
                self.health.router_ended();
            }
            let Some(problem) = self.health.problem().or_else(|| self.displaced()) else {
                if tried.is_some_and(|at| at.elapsed() > BACKOFF_RESET_AFTER) {
                    (pause, tried) = (MIN_BACKOFF, None);
                }
                continue;
            };
            if let Some(at) = tried {
                if at.elapsed() < pause {
                    continue;
                }
                pause = (pause * 2).min(MAX_BACKOFF);
            }
            tried = Some(Instant::now());
            tracing::error!("{problem}; recreating the endpoint");
            self.metrics.rebuilds.get_or_create(&CauseLabels { cause: problem }).inc();
            match self.rebuild().await {
                Ok(()) => tracing::info!("endpoint recreated; rejoining all topics"),
                Err(error) => tracing::error!(%error, "cannot recreate the endpoint yet; retrying"),
            }
        }
    }

    /// Whether the endpoint has another port than configured. The old socket closes with its last user, so
    /// the port may still have been in use when the stack was replaced.
    fn displaced(&self) -> Option<&'static str> {
        let wanted = self.plan.endpoint.bind.port();
        let at = self.handle.stack.borrow().at.map(|at| at.port());
        (wanted != 0 && at.is_some_and(|at| at != wanted)).then_some(WRONG_PORT)
    }

    async fn rebuild(&self) -> Result<(), GossipError> {
        let old = self.handle.stack.borrow().clone();
        // Closes the endpoint directly, because the router would first ask gossip to stop, which may not
        // respond. Without the endpoint, the router stops by itself.
        let _ = timeout(STOP_TIMEOUT, old.endpoint.close()).await;
        let fixed = Some(self.plan.endpoint.bind).filter(|bind| bind.port() != 0);
        let at = fixed.or(old.at);
        drop(old);
        let stack = self.plan.build_again(at).await?;
        *self.lock() = route(&stack, &self.servers, &self.registry);
        self.health.rebuilt();
        self.handle.stack.send_replace(stack);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Router> {
        self.router.lock()
    }
}

fn route(
    stack: &IrohStack,
    (sync, directory): &(SyncServer, DirectoryServer),
    registry: &Arc<TopicRegistry>,
) -> Router {
    Router::builder(stack.endpoint.clone())
        .accept(iroh_gossip::ALPN, GossipAcceptor::new(stack.gossip.clone(), registry.clone()))
        .accept(SYNC_ALPN, sync.clone())
        .accept(DIRECTORY_ALPN, directory.clone())
        .spawn()
}
