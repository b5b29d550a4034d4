//! Starts and stops the store, the pipeline and the plugins, and builds their rules from the configuration.
//! The running gateway uses them, and so do commands that work on a data directory directly.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use anyhow::Context;

use super::{STOP_STEP_TIMEOUT, warn_stop_timeout};
use crate::{
    audit::Audit,
    ca_certs,
    config::Config,
    data_dir::DataDir,
    metrics::Metrics,
    pipeline::{
        Budgets, EventWriter, Ingest, JoinedTopics, Moderation, Policy, PrivateTopics, Rights,
        Routes, Routing, StartIngest, StoreError, StreamScopes, TopicStore,
        event::refusals::Refusals,
        rights::{Right, RightsWriter},
        sending::Rejected,
    },
    plugins::{self, ChainConfig, HostServices, Kv, PluginChain},
    protocol::{OwnUrls, limits::Limits},
    relay::RuleEditor,
    store::{Store, StoreSetup, refusals::RefusalLog},
    tasks::{self, Tasks},
    upstream::{
        EgressPolicy, RelayClientOptions, Relays, UpstreamConfig, one_time_sync::SyncServices,
        relays::ProxyRules,
    },
};

/// Store, pipeline and plugins. Cheap to clone. To shut down, call [`Self::stop_pipeline`], then
/// [`Self::stop_store`].
#[derive(Clone)]
pub struct GatewayCore {
    pub store: Arc<Store>,
    pub rights: Arc<RightsWriter>,
    pub moderation: Arc<Moderation>,
    pub refusals: Arc<RefusalLog>,
    pub audit: Audit,
    kv: Arc<Kv>,
    pub plugins: Arc<PluginChain>,
    /// At first only the topics of the configuration; others are added when they are joined.
    pub joined: JoinedTopics,
    pub private: PrivateTopics,
    pub routing: Arc<Routing>,
    pub ingest: Ingest,
    /// The plugins that each stream uses.
    pub scopes: StreamScopes,
    /// Options for connections to relays, the relays themselves, and the check of what may be sent to them.
    pub client_options: RelayClientOptions,
    pub relays: Relays,
    pub egress: Arc<EgressPolicy>,
    /// `discovery.peers`, for commands without a running gateway.
    pub configured_peers: Arc<[String]>,
    /// The streams at the start, for the same commands.
    pub configured_streams: Arc<[UpstreamConfig]>,
}

/// What the parts do once they are started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Full,
    /// No plugin runs, and no limit removes anything. No event may be submitted.
    Idle,
}

impl GatewayCore {
    /// Starts all parts on a data directory.
    ///
    /// # Errors
    /// With one line that names the setting or file and the fix.
    pub async fn start(
        config: &Config,
        data_dir: &DataDir,
        own_urls: OwnUrls,
        metrics: Arc<Metrics>,
        activity: Activity,
    ) -> anyhow::Result<Self> {
        let client_options = client_options(config).await?;
        let private = private_topics(config);
        let setup = StoreSetup {
            budgets: Some((&config.budget, config.topic_budget.as_slice())),
            private: private.clone(),
        };
        let store = Store::open(data_dir.path(), &config.storage, setup, metrics.clone()).await?;
        let store = Arc::new(store);
        reserve_names(config, &store, &private, activity).await?;

        let rights =
            RightsWriter::load(private.rights().clone(), store.rights_tables(), store.budgets());
        let rights = Arc::new(rights.await.context("cannot read the owners and other rights")?);
        let moderation = Moderation::load(Box::new(store.moderation()), private.rights().clone());
        let moderation = Arc::new(moderation.await.context("cannot read the moderation rules")?);

        let kv = Kv::start(store.clone(), metrics.clone()).context("cannot start the plugins")?;
        let services = HostServices {
            metrics: metrics.clone(),
            kv: kv.clone(),
            lookup: store.clone(),
            budget: Duration::from_millis(config.plugins.budget_ms),
            owners: store.owners().clone(),
            budgets: store.budgets(),
            retries: store.retries(),
            private: private.clone(),
            scopes: StreamScopes::default(),
            http: Arc::new(client_options.clone()),
            http_rates: Arc::default(),
            downloads_dir: Some(data_dir.path().join(plugins::DOWNLOADS_DIR)),
        };
        let scopes = services.scopes.clone();
        let plugins = Arc::new(load_plugins(config, data_dir, services, activity).await?);
        let on_change = match activity {
            Activity::Full => Some(apply_rules(config, data_dir, &store, &plugins).await?),
            Activity::Idle => None,
        };

        let joined = JoinedTopics::new(config.topics.join.iter().cloned());
        let routing = Arc::new(Routing::new(routes(config), joined.clone(), private.clone()));
        let policy: Arc<dyn Policy> = plugins.clone();
        let refusals = RefusalLog::start(data_dir.path(), config.storage.max_refusals)
            .context("cannot start the refusal log")?;
        let ingest = Ingest::start(StartIngest {
            limits: Limits::from(&config.limits),
            moderation: moderation.clone(),
            routing: routing.clone(),
            own_urls,
            writer: store.clone(),
            policy,
            metrics,
            refusals: Refusals::new(refusals.clone()),
        })
        .context("cannot start the pipeline")?;
        let changed = ingest.policy_changes();
        if let Some(on_change) = on_change
            && let Err(error) = plugins.watch(move || on_change(&changed))
        {
            tracing::error!(
                "cannot start the thread that watches the plugins folder: {error}; restart the \
                 gateway after changes to plugins"
            );
        }

        // Weak, because the thread that asks the plugins may outlive the store.
        let writer = Arc::downgrade(&store);
        let egress = Arc::new(EgressPolicy::new(plugins.clone(), move |id, plugin| {
            if let Some(writer) = writer.upgrade() {
                writer.record_rejected(id, Rejected::ToRelay, plugin);
            }
        }));
        let relays = Relays::new(Arc::new(store.upstream_tables()), egress.clone());
        Ok(Self {
            configured_streams: config.upstream.as_slice().into(),
            configured_peers: config.discovery.peers.as_slice().into(),
            store,
            rights,
            moderation,
            refusals,
            audit: Audit::new(data_dir.path()),
            kv,
            plugins,
            joined,
            private,
            routing,
            ingest,
            scopes,
            client_options,
            relays,
            egress,
        })
    }

    /// Creates the part that changes bans. `tasks` are those of the relay, if it runs.
    pub fn rule_editor(&self, tasks: Option<Tasks>) -> Arc<RuleEditor> {
        Arc::new(RuleEditor {
            moderation: self.moderation.clone(),
            rights: self.rights.clone(),
            ingest: self.ingest.clone(),
            writer: self.store.clone(),
            reviews: self.store.clone(),
            audit: self.audit.clone(),
            decisions: self.store.clone(),
            turn: Default::default(),
            tasks,
        })
    }

    /// What a single synchronization with a relay needs.
    pub fn sync_services(&self) -> SyncServices {
        let Self { ingest, store, private, client_options, relays, .. } = self.clone();
        SyncServices {
            receipts: Arc::new(self.store.upstream_tables()),
            ingest,
            reader: store.clone(),
            sending: store,
            private,
            options: client_options,
            relays,
        }
    }

    /// Stops visits to relays, the pipeline, which answers the events in flight, and then the plugins.
    pub async fn stop_pipeline(&self) {
        self.relays.stop().await;
        if tokio::time::timeout(STOP_STEP_TIMEOUT, self.ingest.stop()).await.is_err() {
            warn_stop_timeout("the pipeline");
        }
        let plugins = self.plugins.clone();
        let ended = tasks::blocking(move || plugins.end());
        if !matches!(tokio::time::timeout(STOP_STEP_TIMEOUT, ended).await, Ok(Ok(()))) {
            warn_stop_timeout("a plugin's program");
        }
    }

    /// Closes the store. Call it when no other part uses the store any more.
    pub async fn stop_store(&self) {
        // Plugins have stopped changing their data, and the store still accepts writes.
        let kv = self.kv.clone();
        if !matches!(
            tokio::time::timeout(STOP_STEP_TIMEOUT, tasks::blocking(move || kv.stop())).await,
            Ok(Ok(()))
        ) {
            warn_stop_timeout("the plugins' storage");
        }
        if tokio::time::timeout(STOP_STEP_TIMEOUT, self.store.close()).await.is_err() {
            warn_stop_timeout("a query");
        }
        let refusals = self.refusals.clone();
        if tokio::time::timeout(STOP_STEP_TIMEOUT, tasks::blocking(move || refusals.close()))
            .await
            .is_err()
        {
            warn_stop_timeout("the refusal log");
        }
    }
}

/// The private topics and the rights of the configuration.
pub(super) fn private_topics(config: &Config) -> PrivateTopics {
    let mut rights = Vec::from_iter(config.relay.owners.iter().copied().map(Right::Owner));
    rights.extend(config.relay.admins.iter().copied().map(Right::Admin));
    rights.extend(config.relay.trusted_origins.iter().cloned().map(Right::TrustedSite));
    for topic in &config.private_topic {
        rights.extend(topic.readers.iter().map(|key| Right::Reader(topic.name.clone(), *key)));
    }

    let names = config.private_topic.iter().map(|topic| topic.name.clone());
    let replicas = config.private_topic.iter().filter(|topic| topic.replicas);
    PrivateTopics::with_rights(Rights::new(config.access.clone(), rights), names)
        .with_replicas(replicas.map(|topic| topic.name.clone()))
}

/// Keeps a topic private whose `[[private_topic]]` was removed or renamed, because clients and plugins still name it.
/// Only an entry in `topics.join` makes it public.
async fn reserve_names(
    config: &Config,
    store: &Store,
    private: &PrivateTopics,
    activity: Activity,
) -> anyhow::Result<()> {
    let saved = BTreeSet::from_iter(
        store.reserved_topics().await.context("cannot read the private topics")?,
    );
    let mut names =
        BTreeSet::from_iter(config.private_topic.iter().map(|topic| topic.name.clone()));
    for name in saved.iter().filter(|name| !config.topics.join.contains(name)) {
        if names.insert(name.clone()) {
            tracing::debug!(topic = %name, "its [[private_topic]] is gone, but it stays private");
            private.insert(name);
        }
    }

    // A gateway must start on a full disk, too.
    if activity == Activity::Full
        && names != saved
        && let Err(error) = store.save_reserved_topics(Vec::from_iter(names)).await
    {
        tracing::warn!(%error, "cannot save the names of the private topics");
    }
    Ok(())
}

/// The routes for events that clients publish on `/`.
pub(super) fn routes(config: &Config) -> Routes {
    let rules = config.route.iter().map(|route| (route.filter.clone(), route.topics.clone()));
    Routes {
        rules: rules.collect(),
        tagged_also_default: config.topics.tagged_also_default,
        default: config.topics.default.clone(),
        shares_groups: config.topics.from == crate::pipeline::config::SharedAuthors::All,
    }
}

/// Options for connections to other relays.
pub(crate) async fn client_options(config: &Config) -> anyhow::Result<RelayClientOptions> {
    let file = &config.upstream_tls.ca_file;
    let invalid = |why: String| anyhow::anyhow!("upstream_tls.ca_file: {why}");
    let authorities = ca_certs::read(file).await.map_err(invalid)?;
    let limits = Limits::from(&config.limits).for_owners();
    Ok(RelayClientOptions::new(limits.max_event_bytes)
        .with_proxy(ProxyRules::from_env(&config.upstream_proxy.url))
        .trusting(authorities))
}

/// Fingerprint of everything that decides whether events are accepted: limits, retention, plugins and their
/// grants. The database remembers which events of other gateways were refused, and forgets them when the
/// fingerprint changes.
#[derive(Clone)]
struct RulesFingerprint {
    settings: u64,
    plugins: PathBuf,
    grants: PathBuf,
    /// Weak, because the chain keeps this for its changes.
    chain: Weak<PluginChain>,
    store: Arc<Store>,
}

impl RulesFingerprint {
    fn new(
        config: &Config,
        data_dir: &DataDir,
        store: Arc<Store>,
        chain: &Arc<PluginChain>,
    ) -> Self {
        let mut hash = DefaultHasher::new();
        // A new version may decide differently.
        let version = env!("CARGO_PKG_VERSION");
        (version, limits_text(config)).hash(&mut hash);
        let (plugins, _) = plugins::dir(&config.plugins, data_dir.path());
        let grants = data_dir.path().join(plugins::package::grants::FILE_NAME);
        Self { settings: hash.finish(), plugins, grants, chain: Arc::downgrade(chain), store }
    }

    /// Adds the current plugins and grants to the fingerprint and saves it in the database. Blocks.
    fn save(&self) -> anyhow::Result<()> {
        let mut hash = DefaultHasher::new();
        self.settings.hash(&mut hash);
        plugins::fingerprint(&self.plugins).hash(&mut hash);
        // Not a live database: `grants.toml`.
        std::fs::read(&self.grants).unwrap_or_default().hash(&mut hash);

        let Some(chain) = self.chain.upgrade() else { return Ok(()) };
        let enforced = chain.enforced();
        enforced.hash(&mut hash);
        let saved = self.store.set_rules_fingerprint(hash.finish().cast_signed(), enforced);
        saved.context("cannot save the fingerprint of the rules")
    }
}

/// Returns a blocking function that tells the store which lists the plugins use.
pub(super) fn used_lists_updater(
    plugins_dir: PathBuf,
    data_dir: PathBuf,
    budgets: Budgets,
) -> impl Fn() + Clone {
    move || {
        budgets.authors().set_used_lists(plugins::used_lists::of_installed(&plugins_dir, &data_dir))
    }
}

/// The values of the settings by which events are refused or removed.
fn limits_text(config: &Config) -> String {
    let Config { limits, retention, storage, budget, topic_budget, .. } = config;
    serde_json::json!([limits, retention, storage.max_bytes, budget, topic_budget]).to_string()
}

/// Starts to apply plugins and limits to the stored events. Returns what to call when the plugins change; it gets
/// the function that tells the pipeline.
async fn apply_rules(
    config: &Config,
    data_dir: &DataDir,
    store: &Arc<Store>,
    plugins: &Arc<PluginChain>,
) -> anyhow::Result<impl Fn(&dyn Fn()) + Send + use<>> {
    let rules = RulesFingerprint::new(config, data_dir, store.clone(), plugins);
    let fingerprint = rules.clone();
    let keep_lists =
        used_lists_updater(plugins.dir().to_owned(), data_dir.path().to_owned(), store.budgets());
    tasks::blocking(keep_lists.clone()).await.context("cannot read the plugins' settings")?;
    let saved = tasks::blocking(move || fingerprint.save()).await;
    saved.context("cannot save the fingerprint of the rules")??;

    let chain = plugins.clone();
    let hidden = store.clone();
    let started = tasks::blocking(move || chain.start_hiding(hidden)).await;
    started.flatten().context("cannot start the plugins")?;
    store.set_limits(limits_text(config)).await.context("cannot save the limits")?;
    // Only now, because plugins name known authors, and a change of these costs a scan.
    store.start_maintenance(&config.retention)?;

    Ok(move |notify_pipeline: &dyn Fn()| {
        keep_lists();
        notify_pipeline();
        if let Err(error) = rules.save() {
            tracing::error!("{error:#}");
        }
    })
}

async fn load_plugins(
    config: &Config,
    data_dir: &DataDir,
    services: HostServices,
    activity: Activity,
) -> anyhow::Result<PluginChain> {
    let (dir, must_exist) = plugins::dir(&config.plugins, data_dir.path());
    let setup = ChainConfig {
        dir,
        must_exist,
        data_dir: Some(data_dir.path().to_owned()),
        quarantine_after: config.plugins.quarantine_after,
        // Starts exactly this program, even if the file at its path has been replaced since.
        launcher: cfg!(target_os = "linux").then(|| PathBuf::from("/proc/self/exe")),
    };
    if activity == Activity::Idle {
        return Ok(PluginChain::unloaded(setup, services));
    }
    let loaded = tasks::blocking(move || PluginChain::open(setup, services)).await;
    Ok(loaded.context("cannot load the plugins")??)
}

/// Adds the topics that were joined by command to those of the configuration. Events imported into them
/// reach other gateways when the gateway runs and synchronizes with its neighbors.
pub(super) async fn rejoin(core: &GatewayCore) -> Result<(), StoreError> {
    let saved = core.store.joined_topics();
    for topic in saved.private().await? {
        // This includes private topics that were left: their events stay private.
        core.private.set_joined(&topic.name, !topic.is_left);
        core.joined.remove(&topic.name);
    }
    for topic in saved.load().await? {
        if !topic.private && !core.private.contains(&topic.name) {
            core.joined.insert(topic.name);
        }
    }
    Ok(())
}
