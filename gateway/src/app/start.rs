//! Starts all parts of the gateway, and connects them with each other.

mod problems;
mod servers;

use std::{
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::Context;
use nostr_gateway_files::{FileServices, Files};

use super::{
    Activity, App, GatewayCore, Reload, Sites,
    banner::Banner,
    ports::{Ports, wait_for_endpoint_address},
    reload::Reloading,
    restore::RestoreService,
};
use crate::{
    commands::{Gateway, Running, backup::DailyBackups},
    config::{Config, SetBy, Sources},
    data_dir::DataDir,
    deliveries::{Deliveries, DeliverySetup},
    gossip::{self, Gossip, ReplicaServices, StartGossip, VisitRules},
    metrics::Metrics,
    owners::{Inboxes, OwnerService, OwnerSetup, load_inboxes},
    page::Sessions,
    pipeline::{RotationPolicy, SecretStore, UpstreamStore, rights::RightsChange},
    problems::SecretsMonitor,
    protocol::{OwnUrls, limits::Limits},
    relay::{self, Listener, RuleEditor},
    replicas::{self, Obedience},
    secrets,
    service_manager::{self, Handover},
    store::NeighborQueries,
    subscriptions::Subscriptions,
    tasks::Tasks,
    upstream::{Intake, MailConnector, StartStreams, StreamSetup, Streams},
    ways::Ways,
};
use servers::RelayServices;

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
        let metrics = Arc::new(Metrics::default());
        wait_for_endpoint_address(config.endpoint.bind).await;

        // Starts with what fails most often, to leave nothing half done.
        let ports = Ports::bind(&config, data_dir.path(), port, handover).await?;
        let listening =
            [ports.relay.addresses.as_slice(), &ports.tls_addresses, &ports.proxy.addresses]
                .concat();
        let own_urls = relay::own_urls(&config.relay, &listening);
        super::restore::carry_over(&config, &data_dir).await?;
        let startup = Startup::open(&config, &data_dir, own_urls, metrics).await?;
        let subscriptions = startup.start_subscriptions();
        let gossip = startup.start_gossip(&sources).await?;
        startup.start_rights().await;
        let files = startup.start_files(&gossip).await?;
        let streams = startup.start_streams().await?;
        let inboxes = startup.load_inboxes().await?;
        let deliveries = startup.start_deliveries(&gossip, &inboxes);
        let ways = Ways {
            store: startup.local.store.clone(),
            routing: startup.local.routing.clone(),
            gossip: gossip.clone(),
            files: files.clone(),
            streams: streams.clone(),
            deliveries: deliveries.clone(),
        };
        let owners = startup.start_owners(&ways, inboxes).await?;
        startup.start_mail(&gossip, &deliveries);
        let reload = startup.watch_config(sources, &gossip, &streams, &deliveries);
        let banner = startup.banner(&ports, &gossip)?;

        let (restores, restore_requests) = RestoreService::new();
        let sessions = Arc::new(Sessions::load(data_dir.path()));
        let sites = Sites::new(&startup.local);
        let site_requests = sites.requests.clone();
        let secrets =
            SecretsMonitor::new(data_dir.path().into(), startup.secrets.location(), reload.clone());
        let daily_backups = Arc::new(DailyBackups::default());
        let phone = Arc::new(ports.phone);
        let problems = startup.watch_problems(
            &gossip,
            [
                streams.clone(),
                deliveries.clone(),
                owners.clone(),
                reload.clone(),
                files.clone(),
                daily_backups.clone(),
                Arc::new(secrets.clone()),
                Arc::new(ports.missing_addresses),
                Arc::new(ports.tls_health),
                phone.clone(),
            ],
        );
        let gateway = startup.gateway(Running {
            started,
            comparisons: Default::default(),
            files: files.clone(),
            relay: format!("ws://{}", banner.relay),
            relay_url: config.relay.urls().next().unwrap_or_default().to_owned(),
            tls_urls: banner.tls.iter().map(|address| format!("wss://{address}")).collect(),
            admin: banner.admin.map(|address| format!("http://{address}")),
            page: banner.page.clone().map(|url| (url, sessions.clone())),
            endpoint: config.endpoint.clone(),
            discovery: config.discovery.clone(),
            owners: owners.clone(),
            deliveries,
            ways,
            sites,
            secrets,
            phone,
            proxy_listen: banner.proxy.clone(),
            has_tls: !config.tls.listen.is_empty(),
            restores,
            gossip: gossip.clone(),
            streams: streams.clone(),
            reload: reload.clone(),
            problems: problems.clone(),
            counted: Default::default(),
        });
        let backing_up = daily_backups.run(gateway.clone(), reload.subscribe());
        startup.spawn_until_stop("daily backups", backing_up);
        let page = if config.relay.page {
            Some(startup.start_page(gateway.clone(), sessions, reload.clone()))
        } else {
            None
        };
        startup.start_admin(ports.admin.ok(), gateway, problems.clone(), &gossip, &streams);

        let services = RelayServices {
            owners,
            subscriptions,
            page,
            site_requests,
            files,
            problems: problems.clone(),
            reload: reload.clone(),
        };
        let relay = Arc::new(startup.relay(&gossip, services));
        let listener = Listener {
            sockets: ports.relay,
            proxy_sockets: ports.proxy,
            tls: ports.tls,
            phone: ports.phone_sockets,
            relay,
        };
        let health_problem = move || problems.outage().map(|outage| outage.to_string());
        startup.clients.spawn("listener", listener.run(startup.clients.clone()));
        let GatewayCore { plugins, ingest, store, .. } = &startup.local;
        startup.spawn_until_stop("plugins", plugins.run_background(ingest.clone(), store.clone()));
        let Startup { local, clients, upstreams, background, .. } = startup;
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
}

/// What the steps of the start share.
struct Startup<'a> {
    config: &'a Config,
    data_dir: &'a Path,
    metrics: Arc<Metrics>,
    secrets: Arc<dyn SecretStore>,
    own_urls: OwnUrls,
    local: GatewayCore,
    rule_editor: Arc<RuleEditor>,
    obedience: Arc<Obedience>,
    tunnel_warning: Arc<OnceLock<&'static str>>,
    /// Three groups of tasks, which the shutdown stops one after another.
    clients: Tasks,
    upstreams: Tasks,
    background: Tasks,
}

impl<'a> Startup<'a> {
    /// Opens the secrets, and starts the store, the plugins and the pipeline.
    async fn open(
        config: &'a Config,
        data_dir: &'a DataDir,
        own_urls: OwnUrls,
        metrics: Arc<Metrics>,
    ) -> anyhow::Result<Self> {
        let secrets = secrets::open_to_run(&config.secrets, data_dir.path()).await?;
        let local =
            GatewayCore::start(config, data_dir, own_urls.clone(), metrics.clone(), Activity::Full)
                .await?;
        let marked = local.store.set_replica_topics(local.private.replica_topics()).await;
        marked.context("cannot prepare the stored events for replicas")?;

        let clients = Tasks::new();
        let upstreams = Tasks::new();
        let background = Tasks::new();
        let rule_editor = local.rule_editor(Some(clients.clone()));
        let obedience = Arc::new(Obedience {
            store: local.store.clone(),
            rule_editor: rule_editor.clone(),
            settings: replicas::Settings::new(
                config,
                local.plugins.clone(),
                local.joined.clone(),
                local.private.clone(),
            ),
        });
        Ok(Self {
            obedience,
            config,
            data_dir: data_dir.path(),
            metrics,
            secrets,
            own_urls,
            local,
            rule_editor,
            tunnel_warning: Arc::default(),
            clients,
            upstreams,
            background,
        })
    }

    fn start_subscriptions(&self) -> Arc<Subscriptions> {
        let Self { local: GatewayCore { store, ingest, .. }, background, .. } = self;
        let subscriptions = Subscriptions::new(store.clone());
        background.spawn(
            "subscriptions",
            subscriptions.clone().run(ingest.subscribe_ephemeral(), background.token().clone()),
        );
        subscriptions
    }

    async fn start_gossip(&self, sources: &Sources) -> anyhow::Result<Arc<Gossip>> {
        let Self { config, metrics, secrets, .. } = self;
        let GatewayCore { store, plugins, ingest, joined, private, .. } = &self.local;
        let limits = Limits::from(&config.limits);
        let gossip = Gossip::start(StartGossip {
            is_roster_age_set: is_roster_age_set(config, sources),
            endpoint: &config.endpoint,
            discovery: &config.discovery,
            sync: &config.sync,
            secrets: secrets.clone(),
            data_dir: self.data_dir,
            joined: joined.clone(),
            private: private.clone(),
            listed: &config.topics.listed,
            topic_store: Arc::new(store.joined_topics()),
            peers: Arc::new(store.saved_peers()),
            visits: VisitRules {
                max: config.topics.join_on_visit,
                idle: Duration::from_secs(config.topics.visit_idle_s),
            },
            visit_policy: plugins.clone(),
            limits: &limits,
            ingest: ingest.clone(),
            reader: store.clone(),
            queries: Some(Arc::new(NeighborQueries::new(store.clone()))),
            replicas: Some(ReplicaServices {
                reader: store.clone(),
                rules: self.obedience.clone(),
            }),
            rotation: Some((
                plugins.clone() as Arc<dyn RotationPolicy>,
                Duration::from_secs(config.plugins.rotation_check_s),
            )),
            metrics: metrics.clone(),
            tasks: &self.background,
        })
        .await?;
        Ok(Arc::new(gossip))
    }

    async fn start_files(&self, gossip: &Arc<Gossip>) -> anyhow::Result<Arc<Files>> {
        let GatewayCore { store, private, .. } = self.local.clone();
        let services =
            FileServices { owners: store.owners().clone(), store, peers: gossip.clone(), private };
        let files = Files::load(self.data_dir, self.config.files.clone(), services).await;
        let files = files.context("cannot read the files of private topics")?;
        gossip.serve_files(Arc::<Files>::downgrade(&files));
        self.spawn_until_stop("files", files.clone().run());
        Ok(files)
    }

    async fn start_streams(&self) -> anyhow::Result<Arc<Streams>> {
        let Self { config, metrics, secrets, own_urls, local, upstreams, .. } = self;
        let GatewayCore { store, ingest, egress, joined, private, .. } = local;
        let upstream_store: Arc<dyn UpstreamStore> = Arc::new(store.upstream_tables());
        let streams = Streams::new(StartStreams {
            setup: Arc::new(StreamSetup {
                ingest: ingest.clone(),
                intake: Intake::new(ingest.clone(), metrics.clone()),
                options: local.client_options.clone(),
                reader: store.clone(),
                store: upstream_store.clone(),
                sending: store.clone(),
                follows: Arc::new(store.follow_groups()),
                own_urls: own_urls.clone(),
                relays: local.relays.clone(),
                secrets: secrets.clone(),
                key_turn: tokio::sync::Mutex::default(),
                private: private.clone(),
                metrics: metrics.clone(),
            }),
            store: upstream_store,
            egress: egress.clone(),
            scopes: local.scopes.clone(),
            joined: joined.clone(),
            private: private.clone(),
            metrics: metrics.clone(),
            tasks: upstreams.clone(),
        });
        streams.apply(&config.upstream).await.context("cannot start the streams")?;
        upstreams.spawn("streams", streams.clone().run(upstreams.token().clone()));
        Ok(streams)
    }

    async fn load_inboxes(&self) -> anyhow::Result<Arc<Inboxes>> {
        let inboxes = load_inboxes(self.local.store.owners(), &*self.secrets).await;
        Ok(Arc::new(inboxes.context("cannot load the state of the owners")?))
    }

    fn start_deliveries(&self, gossip: &Gossip, inboxes: &Arc<Inboxes>) -> Arc<Deliveries> {
        let Self { config, own_urls, local, upstreams, .. } = self;
        let watching = local.relays.clone().follow_network(gossip.network_changes());
        self.spawn_until_stop("network changes", watching);

        let setup = DeliverySetup {
            endpoint: config.endpoint.clone(),
            connects_directly: config.inbox.direct,
            own_inboxes: inboxes.clone(),
            own_urls: own_urls.clone(),
            store: local.store.clone(),
            relays: local.sync_services(),
            tasks: upstreams.clone(),
        };
        Deliveries::start(setup, config.outbox.clone())
    }

    async fn start_owners(
        &self,
        ways: &Ways,
        inboxes: Arc<Inboxes>,
    ) -> anyhow::Result<Arc<OwnerService>> {
        let Self { config, secrets, local, upstreams, .. } = self;
        let discovery = &config.discovery;
        let setup = OwnerSetup {
            rights: local.rights.clone(),
            from: config.topics.from,
            store_protected: config.relay.store_protected,
            inbox: config.inbox.clone(),
            endpoint: config.endpoint.clone(),
            discovers: discovery.dht || discovery.mdns || !discovery.peers.is_empty(),
            inboxes,
            deliveries: ways.deliveries.clone(),
            ways: ways.clone(),
            store: local.store.clone(),
            routing: local.routing.clone(),
            gossip: ways.gossip.clone(),
            streams: ways.streams.clone(),
            secrets: secrets.clone(),
            relays: local.sync_services(),
            tasks: upstreams.clone(),
        };
        OwnerService::start(setup).await.context("cannot load the state of the owners")
    }

    fn start_mail(&self, gossip: &Gossip, deliveries: &Deliveries) {
        gossip.use_mail_relays(Arc::new(MailConnector {
            relays: self.local.relays.clone(),
            options: self.local.client_options.clone(),
            address_rules: deliveries.address_rules(),
            tasks: self.background.clone(),
        }));
    }

    fn watch_config(
        &self,
        sources: Sources,
        gossip: &Gossip,
        streams: &Arc<Streams>,
        deliveries: &Arc<Deliveries>,
    ) -> Arc<Reload> {
        let Self { local, upstreams, .. } = self;
        let parts = Reloading {
            deliveries: deliveries.clone(),
            topics: gossip.membership().clone(),
            routing: local.routing.clone(),
            streams: streams.clone(),
        };
        let reload = Reload::new(sources, self.config.clone(), parts);
        upstreams.spawn("configuration", reload.clone().watch(upstreams.token().clone()));
        reload
    }

    fn banner(&self, ports: &Ports, gossip: &Gossip) -> anyhow::Result<Banner> {
        let Self { config, local: GatewayCore { store, plugins, joined, .. }, .. } = self;
        let first_address = *ports.relay.addresses.first().context("relay.listen is empty")?;
        Ok(Banner {
            relay: first_address,
            page: if config.relay.page { Some(crate::page::url(first_address)) } else { None },
            further: ports.relay.addresses.iter().skip(1).copied().collect(),
            tls: ports.tls_addresses.clone(),
            proxy: ports.proxy.addresses.clone(),
            admin: match &ports.admin {
                Ok(sockets) => sockets.addresses.first().copied(),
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
            is_first_start: store.stored_at_start() == 0
                && store.owners().all().is_empty()
                && config.upstream.is_empty(),
            data_dir: self.data_dir.display().to_string(),
        })
    }

    /// The private topics must be known by now.
    async fn start_rights(&self) {
        let rights = &self.local.rights;
        if let Err(error) = rights.change(RightsChange::Start).await {
            tracing::warn!("cannot update the saved rights: {error}");
        }
        self.spawn_until_stop("unsaved rights", rights.clone().retry_unsaved());
    }

    /// Runs work that needs no orderly end, and stops it together with the streams.
    fn spawn_until_stop(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.upstreams.token().clone().run_until_cancelled_owned(work);
        self.upstreams.spawn(name, async { work.await.unwrap_or_default() });
    }

    /// Collects the parts that commands use.
    fn gateway(&self, running: Running) -> Arc<Gateway> {
        let gateway = Gateway::new(
            self.data_dir.to_owned(),
            self.config,
            self.local.clone(),
            self.rule_editor.clone(),
        );
        Arc::new(Gateway { secrets: Some(self.secrets.clone()), running: Some(running), ..gateway })
    }
}

/// Whether the operator has set `sync.max_roster_age_s`, even if to its default value.
fn is_roster_age_set(config: &Config, sources: &Sources) -> bool {
    if config.sync.max_roster_age_s != Config::default().sync.max_roster_age_s {
        return true;
    }
    let Ok(loaded) = crate::config::load(sources) else { return false };
    *loaded.provenance.of("sync.max_roster_age_s") != SetBy::Default
}
