//! Prometheus metrics of the gateway. `app` creates them, and passes them to all parts.

mod budgets;
mod delay;
mod series;
mod system;

use std::time::Duration;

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

/// A histogram for plugin calls. Its buckets are finest at the usual few microseconds, and reach up to the
/// time limits. A function, because the type of the family must have a name.
fn call_times() -> Histogram {
    let micro = [1.0, 1.5, 2.0, 3.0, 4.0, 6.0, 10.0, 20.0, 50.0, 100.0, 1e3, 1e4, 5e4, 1e5, 1e6];
    Histogram::new(micro.into_iter().map(|bound| bound / 1e6))
}

/// All metrics. The fields are public, and each part updates its own.
pub struct Metrics {
    registry: Registry,
    pub system: SystemMetrics,
    pub budgets: BudgetMetrics,
    pub healthy: Gauge,
    pub last_event: Family<OriginLabels, Gauge>,
    pub topic_delays: TopicDelays,
    pub events: Family<EventLabels, Counter>,
    pub store_failures: Counter,
    pub store_commits: Counter,
    pub events_held: Gauge,
    pub events_gone: Gauge,
    pub evicted: Family<CauseLabels, Counter>,
    pub database_bytes: Gauge,
    pub database_free_bytes: Gauge,
    pub wal_bytes: Gauge,
    pub search_bytes: Gauge,
    pub search_indexed: Counter,
    pub search_lag_entries: Gauge,
    pub search_lag_seconds: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub connections: Gauge,
    pub subscriptions: Gauge,
    pub client_messages_malformed: Family<CauseLabels, Counter>,
    pub clients_limited: Family<CauseLabels, Counter>,
    pub neighbors: Family<TopicLabels, Gauge>,
    pub topic_state: Family<PhaseLabels, Gauge>,
    pub frames_sent: Family<TopicLabels, Counter>,
    pub frames_received: Family<TopicLabels, Counter>,
    pub frames_dropped: Family<CauseLabels, Counter>,
    pub rebuilds: Family<CauseLabels, Counter>,
    pub blocking_peers: Counter,
    pub dropped_peers: Counter,
    pub records_published: Counter,
    pub records_dropped: Family<CauseLabels, Counter>,
    pub lookups: Counter,
    pub discovery_steps: Family<MethodResultLabels, Counter>,
    pub discovery_step_seconds: Family<MethodLabels, Counter<f64, std::sync::atomic::AtomicU64>>,
    pub discovery_step_last: Family<MethodLabels, Gauge>,
    pub neighbors_found: Family<FoundByLabels, Counter>,
    pub fetches: Family<CauseLabels, Counter>,
    pub syncs: Family<CauseLabels, Counter>,
    pub sync_rounds: Counter,
    pub sync_bytes: Family<CauseLabels, Counter>,
    pub sync_events: Family<CauseLabels, Counter>,
    pub violations: Family<CauseLabels, Counter>,
    pub upstream_events: Counter,
    pub upstream_connects: Counter,
    pub upstream_received: Family<StreamOutcomeLabels, Counter>,
    pub upstream_sent: Family<StreamOutcomeLabels, Counter>,
    pub upstream_waiting: Family<StreamLabels, Gauge>,
    pub upstream_lag_seconds: Family<StreamLabels, Gauge>,
    pub upstream_connected: Family<StreamLabels, Gauge>,
    pub plugin_calls: Family<PluginLabels, Counter>,
    pub plugin_traps: Family<PluginIdLabels, Counter>,
    pub plugin_seconds: Family<PluginIdLabels, Histogram, fn() -> Histogram>,
    pub plugin_memory: Family<PluginIdLabels, Gauge>,
    pub plugin_state: Family<PluginStateLabels, Gauge>,
    pub plugin_swaps: Family<SwapLabels, Counter>,
    pub plugin_kv_bytes: Family<PluginIdLabels, Gauge>,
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
        let plugin_seconds: Family<_, _, fn() -> Histogram> =
            Family::new_with_constructor(call_times);
        registry.register_with_unit(
            "plugin_call",
            "Duration of plugin calls",
            Unit::Seconds,
            plugin_seconds.clone(),
        );
        let metrics = Self {
            system: SystemMetrics::register(&mut registry),
            budgets: BudgetMetrics::register(&mut registry),
            healthy: register(&mut registry, "healthy", "1 if /health reports no problem"),
            last_event: register(
                &mut registry,
                "last_event_timestamp_seconds",
                "When the last event was stored, other than direct messages and in private topics; 0 for \
                 never. Survives restarts and crashes",
            ),
            topic_delays: TopicDelays::register(&mut registry),
            events: register(
                &mut registry,
                "events",
                "Events from all sources. Outcomes: joined is a stored event that entered another topic, passed is \
                 ephemeral, shadowed is dropped but reported as accepted. The reason is empty unless they were \
                 refused",
            ),
            store_failures: register(&mut registry, "store_failures", "Failed writes to the store"),
            store_commits: register(&mut registry, "store_commits", "Group commits"),
            events_held: register(
                &mut registry,
                "events_held",
                "Stored events, updated once a minute. The name does not refer to events held for review",
            ),
            events_gone: register(
                &mut registry,
                "events_gone",
                "Remembered ids of discarded events, updated once a minute",
            ),
            evicted: register(
                &mut registry,
                "evicted",
                "Events removed by a budget, their expiration, a retention rule or storage.max_bytes",
            ),
            database_bytes: register(&mut registry, "database_bytes", "Size of the database file"),
            database_free_bytes: register(
                &mut registry,
                "database_free_bytes",
                "Unused part of the database file",
            ),
            wal_bytes: register(&mut registry, "wal_bytes", "Size of the write-ahead log"),
            search_bytes: register(&mut registry, "search_bytes", "Size of the search index"),
            search_indexed: register(
                &mut registry,
                "search_indexed",
                "Log entries processed by the search index",
            ),
            search_lag_entries: register(
                &mut registry,
                "search_lag_entries",
                "Log entries not yet processed by the search index",
            ),
            search_lag_seconds: register(
                &mut registry,
                "search_lag_seconds",
                "Age of the oldest log entry not yet processed by the search index",
            ),
            connections: register(&mut registry, "connections", "Open client connections"),
            subscriptions: register(&mut registry, "subscriptions", "Open subscriptions"),
            client_messages_malformed: register(
                &mut registry,
                "client_messages_malformed",
                "Malformed messages of clients",
            ),
            clients_limited: register(
                &mut registry,
                "clients_limited",
                "Client connections, requests and messages rejected by limits or blocks",
            ),
            neighbors: register(&mut registry, "neighbors", "Gossip neighbors by topic"),
            topic_state: register(
                &mut registry,
                "topic_state",
                "1 for the state that a topic is in, 0 for the others",
            ),
            frames_sent: register(&mut registry, "frames_sent", "Gossip frames broadcast by topic"),
            frames_received: register(
                &mut registry,
                "frames_received",
                "Gossip frames received by topic",
            ),
            frames_dropped: register(
                &mut registry,
                "frames_dropped",
                "Gossip frames dropped as malformed or unwanted",
            ),
            blocking_peers: register(
                &mut registry,
                "gossip_blocking_peers",
                "Gossip connections closed because the peer did not read",
            ),
            dropped_peers: register(
                &mut registry,
                "gossip_dropped_peers",
                "Peers dropped for ten minutes because they kept pushing while throttled",
            ),
            rebuilds: register(
                &mut registry,
                "gossip_rebuilds",
                "Always 0; kept for existing queries",
            ),
            records_published: register(
                &mut registry,
                "dht_records_published",
                "Discovery records put into the DHT",
            ),
            records_dropped: register(
                &mut registry,
                "dht_records_dropped",
                "Discovery records that were malformed or forged",
            ),
            lookups: register(&mut registry, "dht_lookups", "Discovery lookups in the DHT"),
            discovery_steps: register(
                &mut registry,
                "discovery_steps",
                "Attempts of each discovery method, over all topics, by result",
            ),
            discovery_step_seconds: register(
                &mut registry,
                "discovery_step_seconds",
                "Time spent on attempts of each discovery method",
            ),
            discovery_step_last: register(
                &mut registry,
                "discovery_step_last_timestamp_seconds",
                "When each discovery method last finished, since the Unix epoch",
            ),
            neighbors_found: register(
                &mut registry,
                "neighbors_found",
                "New neighbors, by how they were found",
            ),
            fetches: register(&mut registry, "fetches", "Fetches of announced events from peers"),
            syncs: register(
                &mut registry,
                "syncs",
                "Synchronizations with peers by result. Completed ones are led if this gateway started them, and \
                 followed if the peer did",
            ),
            sync_rounds: register(
                &mut registry,
                "sync_rounds",
                "Synchronization messages exchanged with peers",
            ),
            sync_bytes: register(
                &mut registry,
                "sync_bytes",
                "Bytes of synchronization messages (ids), and of events fetched and served",
            ),
            sync_events: register(
                &mut registry,
                "sync_events",
                "Events fetched after synchronization, offered to peers, and discarded there",
            ),
            violations: register(
                &mut registry,
                "lies",
                "Protocol violations on direct streams. Peers that repeat them are banned for ten minutes",
            ),
            upstream_events: register(
                &mut registry,
                "upstream_events",
                "Events received from upstream relays",
            ),
            upstream_connects: register(
                &mut registry,
                "upstream_connects",
                "Connections made to upstream relays",
            ),
            upstream_received: register(
                &mut registry,
                "upstream_received",
                "Events that the relays of a stream sent, by outcome",
            ),
            upstream_sent: register(
                &mut registry,
                "upstream_sent",
                "Events to be sent to the relays of a stream: taken, known there, or the reason for dropping them",
            ),
            upstream_waiting: register(
                &mut registry,
                "upstream_waiting",
                "Log entries not yet processed for the slowest relay of a stream",
            ),
            upstream_lag_seconds: register(
                &mut registry,
                "upstream_lag_seconds",
                "How long the oldest event pending for a relay of a stream has waited",
            ),
            upstream_connected: register(
                &mut registry,
                "upstream_connected",
                "Connected relays of a stream",
            ),
            plugin_calls: register(
                &mut registry,
                "plugin_calls",
                "Plugin calls by verdict. Only plugins that are programs can be busy",
            ),
            plugin_traps: register(
                &mut registry,
                "plugin_traps",
                "Plugin calls that trapped or exceeded a limit",
            ),
            plugin_seconds,
            plugin_memory: register(
                &mut registry,
                "plugin_memory_bytes",
                "Memory used by all instances of a plugin",
            ),
            plugin_state: register(
                &mut registry,
                "plugin_state",
                "1 for the state that a plugin is in, 0 for the others",
            ),
            plugin_swaps: register(
                &mut registry,
                "plugin_swaps",
                "Changes in a plugin's folder that were taken or refused",
            ),
            plugin_kv_bytes: register(
                &mut registry,
                "plugin_kv_bytes",
                "Key-value data of plugins, as counted for their quota",
            ),
            registry,
        };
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

    /// Formats all metrics for Prometheus (OpenMetrics).
    pub fn render(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}
