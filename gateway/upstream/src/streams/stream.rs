//! A running stream: its relays, each with a connection that receives events, sends them, or both.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    EventReader, FollowStore, Ingest, PrivateTopics, SecretError, SecretStore, StreamRelay,
    UpstreamStore,
    metrics::{Metrics, StreamOutcomeLabels},
    sending::{Moment, SendStore},
    traits::store::upstream::EarlierReading,
};
use nostr_gateway_protocol::{OwnUrls, normal_url};
use nostr_gateway_sys::tasks::Tasks;
use nostr_sdk::{Keys, ToBech32};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};

use super::{progress::Stage, quota::DailyQuota, relay_status::RelayStatus};
use crate::{
    FetchProgress, SavedStreams,
    config::{Direction, UpstreamConfig},
    context::StreamContext,
    follow::{AddressRules, Follow, FollowStatus, StartFollow, Trust},
    publish::{PublishStatus, RelayPublisherConfig, SharedUpStatus},
    receive::{
        StartRelay, UpstreamRelay,
        intake::Intake,
        refused_events::RefusedEvents,
        relay_query::{QueryPart, RelayQuery, reading},
    },
    relays::{Access, RelayClientOptions, Relays, key},
};

/// How often to retry when the database or the secret store fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What all streams share.
pub struct StreamSetup {
    pub ingest: Ingest,
    pub intake: Intake,
    pub options: RelayClientOptions,
    pub relays: Relays,
    pub reader: Arc<dyn EventReader>,
    pub store: Arc<dyn UpstreamStore>,
    pub sending: Arc<dyn SendStore>,
    pub follows: Arc<dyn FollowStore>,
    pub own_urls: OwnUrls,
    pub secrets: Arc<dyn SecretStore>,
    /// Held while the gateway's key is loaded, so that only one stream creates it.
    pub key_turn: tokio::sync::Mutex<()>,
    pub private: PrivateTopics,
    pub metrics: Arc<Metrics>,
}

impl StreamSetup {
    pub fn saved(&self) -> SavedStreams<'_> {
        SavedStreams { reader: &*self.reader, store: &*self.sending, private: &self.private }
    }
}

/// A running stream, shared by its tasks and status requests.
pub struct Stream {
    config: Arc<UpstreamConfig>,
    setup: Arc<StreamSetup>,
    started: Moment,
    /// Chooses the relays of a stream that follows public keys.
    follow: Option<Arc<Follow>>,
    /// Events of its relays that the current rules refuse.
    refusals: Arc<RefusedEvents>,
    look_back_quota: Arc<DailyQuota>,
    context: Option<Arc<StreamContext>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    relays: Vec<ConfiguredRelay>,
    problem: Option<String>,
    /// Public key used to authenticate, as npub.
    key: Option<String>,
    /// Counts that are already in the metrics.
    reported: BTreeMap<&'static str, u64>,
}

/// A relay listed in the configuration.
struct ConfiguredRelay {
    relay: Arc<UpstreamRelay>,
    demand: watch::Sender<RelayQuery>,
    up: Option<SharedUpStatus>,
}

/// Status of a stream.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StreamStatus {
    pub direction: Direction,
    /// The problem that keeps the whole stream from working.
    pub trouble: Option<String>,
    /// Public key used to authenticate to relays, as npub.
    pub key: Option<String>,
    /// Events received from all relays, and their outcomes.
    pub received: u64,
    pub new: u64,
    pub known: u64,
    pub refused: BTreeMap<String, u64>,
    /// Events that relays accepted; pending log entries of the relay that is furthest behind; and how long
    /// the oldest has been pending, in seconds.
    pub sent: u64,
    pub waiting: u64,
    pub lag_s: u64,
    pub relays: Vec<ConfiguredRelayStatus>,
    /// Late events may be missing, because `rates.look_back_bytes_per_day` is reached.
    pub look_back_limited: bool,
    /// `None` while nothing that was missed is being fetched.
    pub fetching: Option<FetchProgress>,
    /// `None` if the relays are configured.
    pub follow: Option<FollowStatus>,
}

/// Status of one relay of a stream.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ConfiguredRelayStatus {
    #[serde(flatten)]
    pub down: RelayStatus,
    /// `None` for a stream that only receives events.
    pub up: Option<PublishStatus>,
}

impl StreamStatus {
    /// Status of a stream that is not running.
    pub fn idle(config: &UpstreamConfig) -> Self {
        Self::of(config, &State::default(), None)
    }

    /// Number of connected relays.
    pub fn connected(&self) -> u64 {
        self.relays.iter().filter(|relay| relay.down.connected_since.is_some()).count() as u64
    }

    /// Whether relays are still being chosen or visited, or one has neither sent everything nor shown a problem.
    pub fn is_fetching(&self) -> bool {
        let is_planning =
            self.follow.as_ref().is_some_and(|follow| follow.planning || follow.visits.pending > 0);
        let is_busy = |relay: &RelayStatus| !relay.is_complete() && relay.obstacle().is_none();
        is_planning
            || self.relays.is_empty()
            || self.relays.iter().any(|relay| is_busy(&relay.down))
    }

    /// Relays with a problem do not count, because no one knows when that ends.
    fn estimate(&self) -> FetchProgress {
        let relays = self.relays.iter().map(|relay| &relay.down);
        let working = relays.filter(|relay| relay.is_complete() || relay.obstacle().is_none());
        let mut stages = Vec::from_iter(working.flat_map(RelayStatus::open_stages));

        let visits = self.follow.as_ref().map(|follow| follow.visits).unwrap_or_default();
        stages.extend((0..visits.relays).map(|n| (n < visits.pending).then(Stage::default)));

        let open = Vec::from_iter(stages.iter().copied().flatten());
        FetchProgress::of(&open, stages.len() - open.len())
    }

    fn of(config: &UpstreamConfig, state: &State, follow: Option<&Follow>) -> Self {
        let mut relays: Vec<ConfiguredRelayStatus> =
            state.relays.iter().map(ConfiguredRelay::status).collect();
        let (chosen, closed) = follow.map(Follow::relays).unwrap_or_default();
        relays.extend(
            chosen.iter().map(|relay| ConfiguredRelayStatus { down: relay.status(), up: None }),
        );
        let sum = |figure: fn(&RelayStatus) -> u64| -> u64 {
            relays.iter().map(|relay| figure(&relay.down)).sum()
        };
        let max = |figure: fn(&PublishStatus) -> u64| {
            relays.iter().filter_map(|relay| relay.up.as_ref()).map(figure).max().unwrap_or(0)
        };
        let mut refused = closed.refused;
        for (reason, times) in relays.iter().flat_map(|relay| &relay.down.refused) {
            *refused.entry(reason.to_string()).or_default() += times;
        }
        Self {
            direction: config.direction,
            trouble: state.problem.clone(),
            key: state.key.clone(),
            received: closed.received + sum(|relay| relay.received),
            new: closed.new + sum(|relay| relay.new),
            known: closed.known + sum(|relay| relay.known),
            refused,
            sent: relays.iter().filter_map(|relay| relay.up.as_ref()).map(|up| up.sent).sum(),
            waiting: max(|up| up.waiting),
            lag_s: max(|up| up.lag_s),
            relays,
            look_back_limited: false,
            fetching: None,
            follow: follow.map(Follow::status),
        }
    }
}

impl Stream {
    pub fn new(config: Arc<UpstreamConfig>, setup: &Arc<StreamSetup>) -> Arc<Self> {
        let follow = (!config.follow.is_empty()).then(Follow::new);
        let look_back_quota = Arc::new(DailyQuota::of_look_back(&config, setup.store.clone()));
        let context = (config.context && config.direction.is_down())
            .then(|| StreamContext::new(&config, setup));
        Arc::new(Self {
            config,
            setup: setup.clone(),
            started: setup.saved().now(),
            follow,
            refusals: Arc::new(RefusedEvents::new()),
            look_back_quota,
            context,
            state: Mutex::default(),
        })
    }

    pub fn name(&self) -> &str {
        &self.config.name
    }

    pub fn status(&self) -> StreamStatus {
        let status = StreamStatus::of(&self.config, &self.state(), self.follow.as_deref());
        let is_fetching = self.config.direction.is_down() && status.is_fetching();
        StreamStatus {
            look_back_limited: self.look_back_quota.is_used_up(),
            fetching: is_fetching.then(|| status.estimate()),
            ..status
        }
    }

    /// Records that a `sync` has fetched everything the relay has since this time.
    pub fn synced(&self, url: &str, since: u64) {
        let (chosen, _) = self.follow.as_deref().map(Follow::relays).unwrap_or_default();
        let state = self.state();
        let named = state.relays.iter().map(|named| &named.relay);
        let all = named.chain(&chosen);
        all.filter(|relay| **relay.url() == *url).for_each(|relay| relay.synced(since));
    }

    /// Adds the increase since the last call to the metrics.
    pub fn measure(&self) {
        let status = self.status();
        let refused = status.refused.values().sum();
        let mut state = self.state();
        for (outcome, now) in [("new", status.new), ("known", status.known), ("refused", refused)] {
            let before = state.reported.insert(outcome, now).unwrap_or_default();
            let labels = StreamOutcomeLabels { stream: self.config.name.clone(), outcome };
            let received = self.setup.metrics.upstream_received.get_or_create(&labels);
            received.inc_by(now.saturating_sub(before));
        }
    }

    /// Starts the stream's tasks in this group. The stream ends with the group.
    pub async fn run(self: Arc<Self>, tasks: Tasks) {
        if self.config.direction.is_up()
            && tasks.token().run_until_cancelled(self.record_start()).await.is_none()
        {
            return;
        }

        // A copy, because each stream decides itself whether to authenticate.
        let mut options = self.setup.options.clone();
        if self.config.auth {
            let key = tasks.token().run_until_cancelled(self.key()).await;
            let Some(key) = key else { return };
            self.state().key = key.public_key().to_bech32().ok();
            options.auth = Some(key);
        }

        // Everything below has the normal form of these URLs.
        for written in
            self.config.urls.iter().chain(&self.config.discover).chain(&self.config.fallback)
        {
            self.setup.relays.get(written);
        }

        // The status lists the configured relays at once, but nothing may read saved progress yet.
        if self.follow.is_none() {
            let urls = self.config.urls.iter();
            let relays = urls.filter_map(|url| self.prepare(url, &options, &tasks)).collect();
            self.state().relays = relays;
        }
        if self.config.direction.is_down() {
            self.record_reading().await;
        }
        if let Some(context) = self.context.clone() {
            let token = tasks.token().clone();
            tasks.spawn("upstream context", async move {
                token.run_until_cancelled(context.follow_log()).await;
            });
        }
        if let Some(follow) = &self.follow {
            let keys = self.config.follow.len();
            tracing::info!(stream = self.config.name, keys, "stream started; following authors");
            let following =
                follow.clone().run(self.follows(options, &tasks), tasks.token().clone());
            tasks.spawn("upstream follow", following);
            return;
        }
        let relays = Vec::from_iter(self.state().relays.iter().map(|named| named.relay.clone()));
        tracing::info!(stream = self.config.name, relays = relays.len(), "stream started");
        for relay in relays {
            tasks.spawn("upstream relay", relay.run(tasks.token().clone()));
        }
    }

    /// Retries until the store has the start of a sending stream.
    async fn record_start(&self) {
        while let Err(error) = self.setup.saved().begin(&self.config, self.started).await {
            self.state().problem = Some(format!("cannot save its start: {error}"));
            sleep(RETRY_INTERVAL).await;
        }
        self.state().problem = None;
    }

    /// Fits the saved progress and the queries to what has changed since the stream's last run. After a failure, the
    /// next run does that.
    async fn record_reading(&self) {
        match self.setup.store.record_reading(self.name().into(), reading(&self.config)).await {
            Ok(earlier) => {
                for relay in &self.state().relays {
                    relay.demand.send_replace(demand(&self.config, Some(&earlier)));
                }
            }
            Err(error) => {
                tracing::warn!(stream = self.config.name, %error, "cannot save the stream's settings");
            }
        }
    }

    /// Loads the key to authenticate with; retries until there is one.
    async fn key(&self) -> Arc<Keys> {
        loop {
            let turn = self.setup.key_turn.lock().await;
            let key = key::load_or_create(&*self.setup.secrets).await;
            drop(turn);
            match key {
                Ok(key) => {
                    self.state().problem = None;
                    return key;
                }
                Err(SecretError { reason: error, .. }) => {
                    let problem = format!("cannot load the key for authentication (auth): {error}");
                    tracing::error!(stream = self.config.name, "{problem}");
                    self.state().problem = Some(problem);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn follows(self: &Arc<Self>, options: RelayClientOptions, tasks: &Tasks) -> StartFollow {
        let Self { config, setup, .. } = &**self;
        let rules = AddressRules {
            private: config.allow_private_relays,
            onion: config.allow_onion_relays,
            own: setup.own_urls.clone(),
        };
        let open = {
            let (stream, tasks) = (self.clone(), tasks.clone());
            move |url: &Arc<str>, demand, trust, has_context| {
                let mut options = options.clone();
                options.only_global = trust == Trust::Stranger;
                relay(&stream, url.clone(), demand, options, has_context, &tasks)
            }
        };
        StartFollow {
            config: config.clone(),
            rules,
            reader: setup.reader.clone(),
            follow_store: setup.follows.clone(),
            store: setup.store.clone(),
            moderation: setup.intake.moderation().clone(),
            lifted: setup.intake.refetch().lifted(),
            context: self.context.clone(),
            open: Box::new(open),
            tasks: tasks.clone(),
        }
    }

    /// Creates a configured relay, and starts its publisher, which waits for a connection. The caller runs the relay.
    fn prepare(
        &self,
        url: &str,
        options: &RelayClientOptions,
        tasks: &Tasks,
    ) -> Option<ConfiguredRelay> {
        let Self { config, setup, .. } = self;
        // Never `None`: the configuration was checked.
        let url: Arc<str> = normal_url(url)?.into();
        let (demand, demanded) = watch::channel(demand(config, None));
        let relay = relay(self, url.clone(), demanded, options.clone(), config.context, tasks);
        let up = config.direction.is_up().then(|| {
            let status = SharedUpStatus::default();
            let seen = relay.clone();
            let up = RelayPublisherConfig {
                context: config
                    .context
                    .then(|| DailyQuota::of_context(config, &url, setup.store.clone())),
                relay: StreamRelay { stream: config.name.as_str().into(), url },
                private: setup.private.clone(),
                owners: setup.ingest.owners().clone(),
                sending: setup.sending.clone(),
                per_second: config.rates.up_events_per_s,
                connection: relay.client(),
                seen: Box::new(move |id| seen.seen().contains(id)),
                reader: setup.reader.clone(),
                store: setup.store.clone(),
                ephemerals: setup.ingest.subscribe_ephemeral(),
                metrics: setup.metrics.clone(),
            };
            tasks.spawn("upstream outbox", up.run(status.clone(), tasks.token().clone()));
            status
        });
        Some(ConfiguredRelay { relay, demand, up })
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl ConfiguredRelay {
    fn status(&self) -> ConfiguredRelayStatus {
        let up = self.up.as_ref();
        let up = up.map(|up| up.lock().clone().with_current_lag());
        ConfiguredRelayStatus { down: self.relay.status(), up }
    }
}

/// Creates a relay of a stream. The caller runs it.
fn relay(
    Stream { config, setup, follow, refusals, look_back_quota, context, .. }: &Stream,
    url: Arc<str>,
    demand: watch::Receiver<RelayQuery>,
    options: RelayClientOptions,
    has_context: bool,
    tasks: &Tasks,
) -> Arc<UpstreamRelay> {
    let context = if has_context { context.as_ref() } else { None };
    let access = Access {
        options,
        is_private: config.topics.iter().any(|topic| setup.private.contains(topic)),
        is_secondary: !config.follow.is_empty(),
    };
    UpstreamRelay::new(StartRelay {
        remote: setup.relays.get(&url),
        access,
        stream: config.name.as_str().into(),
        context: context.map(|context| context.add_relay(url.clone(), demand.clone())),
        url,
        topics: config.topics.clone(),
        local: config.local,
        demand,
        up: config.direction.is_up(),
        refusals: refusals.clone(),
        look_back_quota: look_back_quota.clone(),
        latest_posts: follow.as_ref().map(|follow| follow.latest_posts.clone()),
        private: setup.private.clone(),
        intake: setup.intake.clone(),
        reader: setup.reader.clone(),
        store: setup.store.clone(),
        tasks: tasks.clone(),
        metrics: setup.metrics.clone(),
    })
}

/// The queries to the relays of a stream.
fn demand(config: &UpstreamConfig, earlier: Option<&EarlierReading>) -> RelayQuery {
    let wanted =
        if config.direction.is_down() { QueryPart::of_stream(config, earlier) } else { Vec::new() };
    RelayQuery { wanted, answered: Vec::new(), events_per_s: config.rates.down_events_per_s }
}
