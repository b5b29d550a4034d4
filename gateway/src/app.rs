//! Starts all parts of the gateway, connects them with each other, and stops them in order.

#[cfg(test)]
mod audience_tests;
mod banner;
mod gateway_core;
mod offline;
mod phone;
mod reload;
pub mod restore;
mod sites;

use std::{
    io::Write as _,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use anyhow::Context;
pub use gateway_core::GatewayCore;
pub(crate) use gateway_core::client_options;
pub use offline::Offline;
pub use phone::{Phone, PhoneState};
pub use reload::{Reload, ReloadState, Reloaded};
pub use sites::{SiteChange, SiteState, SiteStatus, Sites};

use crate::{
    admin::Admin,
    commands::{Gateway, Running},
    config::{Config, Sources},
    data_dir::DataDir,
    gossip::{self, Gossip, StartGossip, VisitRules},
    metrics::Metrics,
    owners::{OwnerService, OwnerSetup},
    page::{Page, RateHistory, Sessions},
    pipeline::{EventReader, EventWriter, RotationPolicy, UpstreamStore, VisitHandler},
    protocol::limits::Limits,
    relay::{self, Access, ClientConnections, Homepage, Listener, Management, RateLimits, Relay},
    secrets,
    service_manager::{self, Handover},
    store::NeighborQueries,
    subscriptions::Subscriptions,
    tasks::Tasks,
    upstream::{Intake, StartStreams, StreamSetup, Streams},
};
use banner::Banner;
use reload::Reloading;
use restore::{Prepared, RestoreReceiver, RestoreService};

/// Time limit for each step of the shutdown.
const STOP_STEP_TIMEOUT: Duration = Duration::from_secs(5);

fn warn_stop_timeout(what: &str) {
    tracing::warn!("{what} did not stop in time");
}

/// A running gateway.
pub struct App {
    local: GatewayCore,
    gossip: Arc<Gossip>,
    /// Listener and sessions; stopped first.
    clients: Tasks,
    /// Upstream streams, and the tasks that start and stop them.
    upstreams: Tasks,
    streams: Arc<Streams>,
    /// Tasks that other parts depend on; stopped last.
    background: Tasks,
    banner: Banner,
    /// Receives backups that will replace the data.
    restore_requests: RestoreReceiver,
    reload: Arc<Reload>,
    data_dir: DataDir,
}

impl App {
    /// Starts all parts. Only those that the gateway cannot run without cause an error; other failures are
    /// logged. `sources` is used to reload the configuration when it changes. `port` is the relay's port
    /// before the gateway restarted itself.
    ///
    /// # Errors
    /// With one line that names the setting or file, and what to do.
    pub async fn start(
        config: Config,
        sources: Sources,
        data_dir: DataDir,
        port: Option<u16>,
        handover: &mut Handover,
    ) -> anyhow::Result<Self> {
        let started = Instant::now();
        let running = config.clone();
        let metrics = Arc::new(Metrics::default());
        let limits = Limits::from(&config.limits);
        // Starts with what fails most often, to leave nothing half done.
        let mut listeners = relay::RelaySockets::plan(&config.relay.listen);
        listeners.push((config.admin.listen, false));
        listeners.extend(relay::TlsPort::plan(&config.tls));
        handover.retain(&listeners)?;
        let sockets =
            relay::RelaySockets::bind("relay.listen", &config.relay.listen, port, handover)?;
        let admin_socket = relay::bind("admin.listen", config.admin.listen, handover);
        let tls_health = relay::TlsHealth::default();
        let tls = relay::TlsPort::open(
            &config.tls,
            &config.relay,
            data_dir.path(),
            handover,
            &tls_health,
        )
        .await;
        let tls_addresses = tls.as_ref().map(|tls| tls.addresses().to_vec()).unwrap_or_default();
        let (phone, phone_sockets) = Phone::load(data_dir.path(), config.relay.phone_listen);
        let secrets = secrets::open(&config.secrets, data_dir.path()).await?;
        let listening = [sockets.addresses.as_slice(), tls_addresses.as_slice()].concat();
        let own_urls = relay::own_urls(&config.relay, &listening);
        let local =
            GatewayCore::start(&config, &data_dir, own_urls.clone(), metrics.clone()).await?;
        let GatewayCore { store, moderation, plugins, ingest, egress, joined, private, .. } =
            local.clone();
        let reader: Arc<dyn EventReader> = store.clone();
        let writer: Arc<dyn EventWriter> = store.clone();

        let (clients, upstreams, background) = (Tasks::new(), Tasks::new(), Tasks::new());
        let connections = ClientConnections::default();
        let moderator = local.moderator(&config, connections.clone(), Some(clients.clone()));
        let subscriptions = Subscriptions::new(reader.clone());
        background.spawn(
            "subscriptions",
            subscriptions.clone().run(ingest.subscribe_ephemeral(), background.token().clone()),
        );

        let gossip = Gossip::start(StartGossip {
            endpoint: &config.endpoint,
            discovery: &config.discovery,
            sync: &config.sync,
            secrets: secrets.clone(),
            data_dir: data_dir.path(),
            joined: joined.clone(),
            private: private.clone(),
            listed: &config.topics.listed,
            kept: Arc::new(store.joined_topics()),
            peers: Arc::new(store.saved_peers()),
            visits: VisitRules {
                max: config.topics.join_on_visit,
                idle: Duration::from_secs(config.topics.visit_idle_s),
            },
            visit_policy: plugins.clone(),
            limits: &limits,
            ingest: ingest.clone(),
            reader: reader.clone(),
            writer: writer.clone(),
            queries: Some(Arc::new(NeighborQueries::new(store.clone()))),
            rotation: Some((
                plugins.clone() as Arc<dyn RotationPolicy>,
                Duration::from_secs(config.plugins.rotation_check_s),
            )),
            metrics: metrics.clone(),
            tasks: &background,
        })
        .await?;
        let gossip = Arc::new(gossip);

        let upstream_store: Arc<dyn UpstreamStore> = Arc::new(store.upstream_tables());
        let streams = Streams::new(StartStreams {
            setup: Arc::new(StreamSetup {
                ingest: ingest.clone(),
                intake: Intake::new(ingest.clone(), metrics.clone()),
                options: local.client_options.clone(),
                reader: reader.clone(),
                store: upstream_store.clone(),
                follows: Arc::new(store.follow_groups()),
                own_urls: own_urls.clone(),
                egress: egress.clone(),
                secrets: secrets.clone(),
                key_turn: tokio::sync::Mutex::default(),
                private: private.clone(),
                metrics: metrics.clone(),
            }),
            store: upstream_store,
            egress,
            scopes: local.scopes.clone(),
            joined: joined.clone(),
            private: private.clone(),
            metrics: metrics.clone(),
            tasks: upstreams.clone(),
        });
        streams.apply(&config.upstream).await.context("cannot start the streams")?;
        upstreams.spawn("streams", streams.clone().run(upstreams.token().clone()));
        let discovery = &config.discovery;
        let owners = OwnerService::start(OwnerSetup {
            configured: config.relay.owners.clone(),
            from: config.topics.from,
            store_protected: config.relay.store_protected,
            inbox: config.inbox,
            outbox: config.outbox,
            endpoint: config.endpoint.clone(),
            discovers: discovery.dht || discovery.mdns || !discovery.peers.is_empty(),
            own_urls: own_urls.clone(),
            store: store.clone(),
            routing: local.routing.clone(),
            gossip: gossip.clone(),
            streams: streams.clone(),
            secrets: secrets.clone(),
            relays: local.sync_services(),
            tasks: upstreams.clone(),
        })
        .await
        .context("cannot load the state of the owners")?;
        let parts = Reloading {
            topics: gossip.membership().clone(),
            routing: local.routing.clone(),
            streams: streams.clone(),
        };
        let reload = Reload::new(sources, running, parts);
        upstreams.spawn("configuration", reload.clone().watch(upstreams.token().clone()));

        let health_problem = {
            let (store, gossip) = (store.clone(), gossip.clone());
            move || store.problem().or_else(|| gossip.problem())
        };
        let first_address = *sockets.addresses.first().context("relay.listen is empty")?;
        let banner = Banner {
            relay: first_address,
            page: config.relay.page.then(|| crate::page::url(first_address)),
            further: sockets.addresses.iter().skip(1).copied().collect(),
            tls: tls_addresses,
            admin: match &admin_socket {
                Ok(socket) => Some(socket.local_addr()?),
                Err(error) => {
                    tracing::error!("{error}; running without metrics and status");
                    None
                }
            },
            endpoint: gossip.endpoint_id().to_string(),
            addresses: gossip.addresses(),
            topics: joined.all().iter().map(ToString::to_string).collect(),
            private_topics: gossip
                .status()
                .iter()
                .filter(|topic| topic.private)
                .map(|topic| topic.name.to_string())
                .collect(),
            announced: gossip::announced(&config.endpoint, &config.discovery),
            plugins: plugins.summary().iter().map(ToString::to_string).collect(),
            upstreams: config.upstream.iter().map(|stream| stream.name.clone()).collect(),
            events: store.stored_at_start(),
            data_dir: data_dir.path().display().to_string(),
        };
        let (restores, restore_requests) = RestoreService::new();
        let sessions = Arc::new(Sessions::default());
        let sites = Sites::load(store.clone(), private.clone(), joined.clone()).await;
        let sites = sites.context("cannot load the web sites that may use private topics")?;
        let site_requests = sites.requests.clone();
        let running = Some(Running {
            started,
            relay: format!("ws://{}", banner.relay),
            relay_url: config.relay.urls().next().unwrap_or_default().to_owned(),
            tls_urls: banner.tls.iter().map(|address| format!("wss://{address}")).collect(),
            admin: banner.admin.map(|address| format!("http://{address}")),
            page: banner.page.clone().map(|url| (url, sessions.clone())),
            endpoint: config.endpoint,
            discovery: config.discovery,
            owners: owners.clone(),
            sites,
            phone,
            tls: (!config.tls.listen.is_empty()).then_some(tls_health),
            restores,
            gossip: gossip.clone(),
            streams: streams.clone(),
            reload: reload.clone(),
            health_problem: Box::new(health_problem.clone()),
            counted: Default::default(),
        });
        let gateway = Gateway::new(data_dir.path().to_owned(), local.clone(), moderator.clone());
        let gateway = Arc::new(Gateway { secrets: Some(secrets), running, ..gateway });
        let admin = Arc::new(Admin {
            hosts: config.admin.hosts,
            metrics: metrics.clone(),
            measure: Box::new({
                let (gossip, plugins, streams) = (gossip.clone(), plugins.clone(), streams.clone());
                let store = store.clone();
                move || {
                    store.measure();
                    gossip.measure();
                    plugins.measure();
                    streams.measure();
                }
            }),
            gateway: gateway.clone(),
            health_problem: Box::new(health_problem.clone()),
        });
        let page = config.relay.page.then(|| -> Box<dyn Homepage> {
            let rates = RateHistory::new(metrics.clone(), gateway.refusals.clone());
            background.spawn("rates", rates.clone().run(background.token().clone()));
            let pictures = config.relay.page_pictures;
            Box::new(Page { gateway, sessions, rates, pictures })
        });
        match crate::admin::socket::ControlSocket::bind(data_dir.path()) {
            Ok(socket) => {
                background.spawn("control", admin.clone().run_control(socket, background.clone()));
            }
            Err(error) => tracing::error!(
                "cannot create the control socket: {error}; commands like `nostr-gateway status` \
                 will not work"
            ),
        }
        if let Ok(socket) = admin_socket {
            background.spawn("admin", admin.run(socket, background.clone()));
        }
        let relay = Relay {
            root: owners,
            lookup: gossip.lookup(),
            owners: store.owners().clone(),
            access: Access::new(&config.access, moderation.clone()),
            rates: RateLimits::new(config.rates),
            connections,
            management: Management::new(moderator),
            page,
            moderation,
            search: config.storage.search,
            syncs: relay::ReconciliationLimits::new(config.relay.max_negentropy_events),
            silent_proxy: AtomicBool::default(),
            tls_warning: Default::default(),
            old_http_warning: Default::default(),
            config: config.relay,
            limits,
            ingest: ingest.clone(),
            reader,
            subscriptions,
            topics: joined,
            visit_handler: (config.topics.join_on_visit > 0)
                .then(|| gossip.membership().clone() as Arc<dyn VisitHandler>),
            private,
            site_requests,
            own_urls,
            metrics,
            health_problem: Box::new(health_problem.clone()),
        };
        let listener = Listener { sockets, tls, phone: phone_sockets, relay: Arc::new(relay) };
        clients.spawn("listener", listener.run(clients.clone()));
        let serving = format!("listening on ws://{}", banner.relay);
        clients.spawn(
            "service",
            service_manager::report(serving, health_problem, clients.token().clone()),
        );

        Ok(Self {
            local,
            gossip,
            clients,
            upstreams,
            streams,
            background,
            banner,
            restore_requests,
            reload,
            data_dir,
        })
    }

    /// Prints the addresses and state of all parts to stdout. The last line is `ready`.
    pub fn announce(&self) {
        let banner = self.banner.to_string();
        // A closed stdout must not stop the gateway.
        let _ = std::io::stdout().lock().write_all(crate::terminal::escape(&banner).as_bytes());
    }

    /// The port of the relay.
    pub fn port(&self) -> u16 {
        self.banner.relay.port()
    }

    /// Starts to reload the configuration. The result is logged.
    pub fn reload(&self) {
        let reload = self.reload.clone();
        self.upstreams.spawn("reload", async move {
            if reload.reload().await.is_ok() {
                tracing::info!("configuration reloaded");
            }
        });
    }

    /// Waits for a backup that will replace the data. The gateway must then stop and start again.
    pub async fn restore_requested(&mut self) -> Prepared {
        self.restore_requests.backup().await
    }

    /// Stops all parts, starting with those that receive events: clients, upstream relays, topics, the
    /// pipeline, the store. Acknowledged events are then on disk, and those in flight have been answered.
    /// The data directory stays locked until the result is dropped.
    pub async fn stop(self) -> DataDir {
        // Must come first: clients must not wait for slow plugin programs until their time limit ends.
        self.local.plugins.close();
        if !self.clients.stop(STOP_STEP_TIMEOUT).await {
            warn_stop_timeout("client connections");
        }
        let (tasks_stopped, streams_stopped) =
            tokio::join!(self.upstreams.stop(STOP_STEP_TIMEOUT), self.streams.stop());
        if !tasks_stopped || !streams_stopped {
            warn_stop_timeout("upstream streams");
        }
        self.gossip.shutdown().await;
        self.local.stop_pipeline().await;
        if !self.background.stop(STOP_STEP_TIMEOUT).await {
            warn_stop_timeout("background tasks");
        }
        self.local.stop_store().await;
        self.data_dir
    }
}
