//! Prometheus metrics of the gateway. `app` creates them, and passes them to all parts.

mod budgets;
mod delay;
mod series;
mod system;

use std::{sync::atomic::AtomicU64, time::Duration};

use prometheus_client::{
    encoding::{EncodeLabelSet, text::encode},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};

use budgets::BudgetMetrics;
pub use budgets::PoolLabels;
pub use delay::ArrivalPath;
use delay::TopicDelays;
use system::SystemMetrics;

use crate::problems::{Problem, ProblemCode, Severity};

/// Labels of [`Metrics::last_event`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OriginLabels {
    pub origin: &'static str,
}

/// Labels of [`Metrics::events`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct EventLabels {
    pub origin: &'static str,
    pub outcome: &'static str,
    /// The reason's prefix; empty unless refused.
    pub reason: &'static str,
}

/// Labels of metrics per topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TopicLabels {
    pub topic: String,
}

/// Labels of [`Metrics::topic_state`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PhaseLabels {
    pub topic: String,
    pub state: &'static str,
}

/// Labels of [`Metrics::discovery_steps`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct MethodResultLabels {
    pub step: &'static str,
    /// `"ok"` or `"failed"`.
    pub result: &'static str,
}

/// Labels of metrics per discovery method.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct MethodLabels {
    pub step: &'static str,
}

/// Labels of [`Metrics::neighbors_found`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct FoundByLabels {
    pub by: &'static str,
}

/// Label of metrics that count something by cause or type. `series.rs` lists its values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct CauseLabels {
    pub cause: &'static str,
}

/// Labels of metrics per stream, with its name in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StreamLabels {
    pub stream: String,
}

/// Labels of [`Metrics::upstream_received`] and [`Metrics::upstream_sent`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StreamOutcomeLabels {
    pub stream: String,
    /// `"new"`, `"taken"`, `"known"`, or the reason for a refusal.
    pub outcome: &'static str,
}

/// Labels of [`Metrics::plugin_calls`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PluginLabels {
    pub plugin: String,
    pub verdict: &'static str,
}

/// Labels of metrics per plugin.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PluginIdLabels {
    pub plugin: String,
}

/// Labels of [`Metrics::plugin_state`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PluginStateLabels {
    pub plugin: String,
    pub state: &'static str,
}

/// Labels of [`Metrics::plugin_swaps`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SwapLabels {
    pub plugin: String,
    /// `"taken"`, or `"refused"` if the previous version keeps running.
    pub result: &'static str,
}

/// Labels of [`Metrics::peer_requests`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestLabels {
    pub request: &'static str,
}

/// Labels of [`Metrics::problems`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ProblemLabels {
    pub code: &'static str,
    pub severity: &'static str,
}

type CallTimes = Family<PluginIdLabels, Histogram, fn() -> Histogram>;

/// The buckets are finest at the usual few microseconds, and reach up to the time limits.
fn register_call_times(registry: &mut Registry) -> CallTimes {
    let times = CallTimes::new_with_constructor(|| {
        let micro =
            [1.0, 1.5, 2.0, 3.0, 4.0, 6.0, 10.0, 20.0, 50.0, 100.0, 1e3, 1e4, 5e4, 1e5, 1e6];
        Histogram::new(micro.into_iter().map(|bound| bound / 1e6))
    });
    let help = "Duration of plugin calls";
    registry.register_with_unit("plugin_call", help, Unit::Seconds, times.clone());
    times
}

/// Declares [`Metrics`]. An entry has the help text, the field, its type, and the name for Prometheus.
macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $field:ident: $type:ty = $name:literal;)+) => {
        /// All metrics. The fields are public, and each part updates its own.
        pub struct Metrics {
            registry: Registry,
            pub plugin_seconds: CallTimes,
            pub system: SystemMetrics,
            pub budgets: BudgetMetrics,
            pub topic_delays: TopicDelays,
            $($(#[doc = $help])+ pub $field: $type,)+
        }

        impl Metrics {
            fn register(mut registry: Registry) -> Self {
                Self {
                    plugin_seconds: register_call_times(&mut registry),
                    system: SystemMetrics::register(&mut registry),
                    budgets: BudgetMetrics::register(&mut registry),
                    topic_delays: TopicDelays::register(&mut registry),
                    $($field: register(&mut registry, $name, concat!($($help),+).trim_start()),)+
                    registry,
                }
            }
        }
    };
}

metrics! {
    /// 1 if /health reports no problem
    healthy: Gauge = "healthy";
    /// Entries in the list of problems
    problems: Family<ProblemLabels, Gauge> = "problems";
    /// When the last event was stored, or 0 for never. Ignores direct messages and events of private topics.
    /// Survives restarts and crashes
    last_event: Family<OriginLabels, Gauge> = "last_event_timestamp_seconds";
    /// Events from all sources, by outcome. `joined`: an event that was already stored entered another topic.
    /// `passed`: an ephemeral event was accepted. `shadowed`: an event was dropped, but reported as accepted. The
    /// label `reason` is empty unless the outcome is `refused`
    events: Family<EventLabels, Counter> = "events";
    /// Failed writes to the store
    store_failures: Counter = "store_failures";
    /// Group commits
    store_commits: Counter = "store_commits";
    /// Stored events, updated once a minute. The name does not refer to events held for review
    events_held: Gauge = "events_held";
    /// Remembered ids of discarded events, updated once a minute
    events_gone: Gauge = "events_gone";
    /// Events removed by a budget, their expiration, a retention rule or storage.max_bytes
    evicted: Family<CauseLabels, Counter> = "evicted";
    /// Size of the database file
    database_bytes: Gauge = "database_bytes";
    /// Unused part of the database file
    database_free_bytes: Gauge = "database_free_bytes";
    /// Size of the write-ahead log
    wal_bytes: Gauge = "wal_bytes";
    /// Size of the search index
    search_bytes: Gauge = "search_bytes";
    /// Entries of the store's event log that the search index has processed
    search_indexed: Counter = "search_indexed";
    /// Entries of the store's event log that the search index has not processed yet
    search_lag_entries: Gauge = "search_lag_entries";
    /// Age of the oldest entry of the store's event log that the search index has not processed yet
    search_lag_seconds: Gauge<f64, AtomicU64> = "search_lag_seconds";
    /// Open client connections
    connections: Gauge = "connections";
    /// Open subscriptions
    subscriptions: Gauge = "subscriptions";
    /// Malformed messages of clients
    client_messages_malformed: Family<CauseLabels, Counter> = "client_messages_malformed";
    /// Client connections, requests and messages rejected by limits or blocks
    clients_limited: Family<CauseLabels, Counter> = "clients_limited";
    /// Gossip neighbors by topic
    neighbors: Family<TopicLabels, Gauge> = "neighbors";
    /// 1 for the state that a topic is in, 0 for the others
    topic_state: Family<PhaseLabels, Gauge> = "topic_state";
    /// 1 while a private topic sends nothing, because this gateway may have missed a member's removal. Check
    /// `topic members`, and run `topic confirm`
    topic_paused: Family<TopicLabels, Gauge> = "topic_paused";
    /// Gossip frames broadcast by topic
    frames_sent: Family<TopicLabels, Counter> = "frames_sent";
    /// Gossip frames received by topic
    frames_received: Family<TopicLabels, Counter> = "frames_received";
    /// Gossip frames dropped as malformed or unwanted
    frames_dropped: Family<CauseLabels, Counter> = "frames_dropped";
    /// Gossip connections closed because the peer did not read
    blocking_peers: Counter = "gossip_blocking_peers";
    /// Peers dropped for ten minutes because they kept pushing while throttled
    dropped_peers: Counter = "gossip_dropped_peers";
    /// Always 0; kept for existing queries
    rebuilds: Family<CauseLabels, Counter> = "gossip_rebuilds";
    /// Discovery records put into the DHT
    records_published: Counter = "dht_records_published";
    /// Discovery records that were malformed or forged
    records_dropped: Family<CauseLabels, Counter> = "dht_records_dropped";
    /// Discovery lookups in the DHT
    lookups: Counter = "dht_lookups";
    /// Attempts of each discovery method, over all topics, by result
    discovery_steps: Family<MethodResultLabels, Counter> = "discovery_steps";
    /// Time spent on attempts of each discovery method
    discovery_step_seconds: Family<MethodLabels, Counter<f64, AtomicU64>> = "discovery_step_seconds";
    /// When each discovery method last finished, since the Unix epoch
    discovery_step_last: Family<MethodLabels, Gauge> = "discovery_step_last_timestamp_seconds";
    /// New neighbors, by how they were found
    neighbors_found: Family<FoundByLabels, Counter> = "neighbors_found";
    /// Fetches of announced events from peers, and peers' requests to this gateway, by result
    fetches: Family<CauseLabels, Counter> = "fetches";
    /// Requests that peers have sent, by type. `context` and `updates` open a stream that lasts, and `wants` is a page
    /// of missing context on it. `session` is a connection of a member that asks for followed authors
    peer_requests: Family<RequestLabels, Counter> = "peer_requests";
    /// Synchronizations with peers by result. A completed one counts as `led` if this gateway started it, and
    /// as `followed` if the peer did
    syncs: Family<CauseLabels, Counter> = "syncs";
    /// Synchronization messages exchanged with peers
    sync_rounds: Counter = "sync_rounds";
    /// Bytes of synchronization messages (ids), and of events fetched and served
    sync_bytes: Family<CauseLabels, Counter> = "sync_bytes";
    /// Events in synchronizations: `fetched` from a peer, `offered` to a peer, or `gone there` if this gateway
    /// requested an event that the peer had discarded
    sync_events: Family<CauseLabels, Counter> = "sync_events";
    /// Protocol violations by peers, outside gossip. Peers that repeat them are banned for ten minutes
    violations: Family<CauseLabels, Counter> = "lies";
    /// Log lines that were dropped because the console was blocked
    log_lines_dropped: Counter = "log_lines_dropped";
    /// Events received from upstream relays
    upstream_events: Counter = "upstream_events";
    /// Connections made to upstream relays
    upstream_connects: Counter = "upstream_connects";
    /// Events that the relays of a stream sent, by outcome
    upstream_received: Family<StreamOutcomeLabels, Counter> = "upstream_received";
    /// Events to be sent to the relays of a stream, by outcome. `taken`: the relay accepted the event. `known`: the
    /// relay already had it, or a newer version. The other outcomes say why the event was dropped
    upstream_sent: Family<StreamOutcomeLabels, Counter> = "upstream_sent";
    /// Entries of the store's event log that a stream has not yet sent or skipped, for its slowest relay
    upstream_waiting: Family<StreamLabels, Gauge> = "upstream_waiting";
    /// How long the oldest event pending for a relay of a stream has waited
    upstream_lag_seconds: Family<StreamLabels, Gauge> = "upstream_lag_seconds";
    /// Connected relays of a stream
    upstream_connected: Family<StreamLabels, Gauge> = "upstream_connected";
    /// Connected relays of a stream that refuse its requests, or all its events
    upstream_refusing: Family<StreamLabels, Gauge> = "upstream_refusing";
    /// Plugin calls by verdict. `busy` occurs only for plugins that are programs
    plugin_calls: Family<PluginLabels, Counter> = "plugin_calls";
    /// Plugin calls that trapped or exceeded a limit
    plugin_traps: Family<PluginIdLabels, Counter> = "plugin_traps";
    /// Memory used by all instances of a plugin
    plugin_memory: Family<PluginIdLabels, Gauge> = "plugin_memory_bytes";
    /// 1 for the state that a plugin is in, 0 for the others
    plugin_state: Family<PluginStateLabels, Gauge> = "plugin_state";
    /// Changes in a plugin's folder that were taken or refused
    plugin_swaps: Family<SwapLabels, Counter> = "plugin_swaps";
    /// Key-value data of plugins, as counted for their quota
    plugin_kv_bytes: Family<PluginIdLabels, Gauge> = "plugin_kv_bytes";
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("nostr_gateway");
        let started = Gauge::<i64>::default();
        started.set(i64::try_from(nostr_gateway_sys::clock::unix_now()).unwrap_or(0));
        registry.register_with_unit(
            "started",
            "When this process started, since the Unix epoch",
            Unit::Seconds,
            started,
        );
        let metrics = Self::register(registry);
        metrics.add_fixed_series();
        metrics
    }
}

fn register<M>(registry: &mut Registry, name: &'static str, help: &'static str) -> M
where
    M: prometheus_client::registry::Metric + Default + Clone,
{
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl Metrics {
    /// Records an attempt of a discovery method that finished `at`, in Unix seconds.
    pub fn discovery_step(&self, step: &'static str, ok: bool, took: Duration, at: u64) {
        let result = if ok { "ok" } else { "failed" };
        self.discovery_steps.get_or_create(&MethodResultLabels { step, result }).inc();
        let labels = MethodLabels { step };
        self.discovery_step_seconds.get_or_create(&labels).inc_by(took.as_secs_f64());
        self.discovery_step_last.get_or_create(&labels).set(i64::try_from(at).unwrap_or(i64::MAX));
    }

    /// Counts a request that a peer has sent.
    pub fn count_peer_request(&self, request: &'static str) {
        self.peer_requests.get_or_create(&RequestLabels { request }).inc();
    }

    /// Sets the gauge of every code and severity.
    pub fn set_problems(&self, problems: &[Problem]) {
        for &code in ProblemCode::ALL {
            for severity in Severity::ALL {
                let is_counted = |one: &&Problem| one.code == code && one.severity == severity;
                let count = problems.iter().filter(is_counted).count();
                let labels = ProblemLabels { code: code.name(), severity: severity.name() };
                self.problems.get_or_create(&labels).set(count as i64);
            }
        }
    }

    /// Formats all metrics for Prometheus (OpenMetrics).
    pub fn render(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}
