//! Creates series before their first use, and removes those of topics, streams and plugins that are gone.
//!
//! Prometheus cannot see the increase from a missing series to its first value, and a comparison with 0 never
//! matches a missing series. So every label value that the gateway uses must be listed here, or be passed in
//! by the part that defines it.

use super::{
    CauseLabels, FoundByLabels, MethodLabels, MethodResultLabels, Metrics, PhaseLabels,
    PluginIdLabels, PluginLabels, PluginStateLabels, RequestLabels, StreamLabels,
    StreamOutcomeLabels, SwapLabels, TopicLabels,
};

const FRAME_DROPS: &[&str] = &[
    "broadcast timed out",
    "budget for strangers",
    "empty",
    "ephemeral lagged",
    "ephemeral too long",
    "ephemeral, queue full",
    "lagged",
    "malformed announcement",
    "no event",
    "not UTF-8",
    "not sealed for this epoch",
    "over budget",
    "retold, queue full",
    "too long",
    "too long to seal",
    "too many announcements",
    "unknown type",
];
const FETCH_RESULTS: &[&str] = &[
    "broken off",
    "failed",
    "fetched",
    "given up",
    "malformed",
    "not there",
    "refused",
    "served",
    "served too slowly",
    "too many retries",
    "too many under way",
    "unknown private topic",
];
const PEER_REQUESTS: &[&str] = &[
    "compare",
    "context",
    "fetch",
    "hint",
    "neighbors",
    "query",
    "reconcile",
    "session",
    "take",
    "updates",
    "wants",
];
const SYNC_RESULTS: &[&str] = &[
    "broken off",
    "does not speak",
    "followed",
    "led",
    "lie",
    "not now",
    "not taken",
    "over budget",
    "store failed",
    "too slow",
    "unchanged",
];
const REBUILD_CAUSES: &[&str] = &[
    "gossip has ended or does not answer",
    "gossip takes no messages",
    "the endpoint is not at endpoint.bind",
    "the endpoint takes no more connections",
];
const MALFORMED_MESSAGES: &[&str] =
    &["binary", "endless", "message", "not UTF-8", "too long", "websocket"];
const DISCOVERY_METHODS: &[&str] =
    &["configured", "dht_lookup", "dht_publish", "invite", "mdns", "members", "remembered"];
const FOUND_BY: &[&str] =
    &["configured", "dht", "incoming", "invite", "mdns", "member", "remembered"];
const VERDICTS: &[&str] =
    &["accept", "busy", "failed", "hold", "keep", "reject", "rotate", "route", "shadow-reject"];
const RECEIVED_OUTCOMES: &[&str] = &["known", "new", "refused"];

impl Metrics {
    /// Creates the series whose labels do not depend on the configuration.
    pub(super) fn add_fixed_series(&self) {
        let by_cause: [(_, &[&'static str]); 11] = [
            (&self.evicted, &["budget", "expired", "rule", "size"]),
            (&self.client_messages_malformed, MALFORMED_MESSAGES),
            (&self.clients_limited, &["blocked", "connections", "messages", "requests"]),
            (&self.frames_dropped, FRAME_DROPS),
            (&self.rebuilds, REBUILD_CAUSES),
            (&self.records_dropped, &["forged", "malformed", "sealed"]),
            (&self.fetches, FETCH_RESULTS),
            (&self.syncs, SYNC_RESULTS),
            (&self.sync_bytes, &["events in", "events out", "ids in", "ids out"]),
            (&self.sync_events, &["fetched", "gone there", "offered"]),
            (&self.violations, &["answer", "comparison", "file", "forged", "promise", "request"]),
        ];
        for (family, causes) in by_cause {
            for cause in causes {
                drop(family.get_or_create(&CauseLabels { cause }));
            }
        }
        for request in PEER_REQUESTS {
            drop(self.peer_requests.get_or_create(&RequestLabels { request }));
        }
        self.set_problems(&[]);
        for step in DISCOVERY_METHODS {
            drop(self.discovery_step_seconds.get_or_create(&MethodLabels { step }));
            drop(self.discovery_step_last.get_or_create(&MethodLabels { step }));
            for result in ["ok", "failed"] {
                drop(self.discovery_steps.get_or_create(&MethodResultLabels { step, result }));
            }
        }
        for by in FOUND_BY {
            drop(self.neighbors_found.get_or_create(&FoundByLabels { by }));
        }
    }

    /// Creates the missing series that public and private topics have.
    pub fn add_topic(&self, topic: &str, states: &[&'static str]) {
        let labels = TopicLabels { topic: topic.to_owned() };
        drop(self.neighbors.get_or_create(&labels));
        drop(self.topic_paused.get_or_create(&labels));
        drop(self.frames_sent.get_or_create(&labels));
        drop(self.frames_received.get_or_create(&labels));
        for state in states {
            drop(self.topic_state.get_or_create(&PhaseLabels { topic: topic.to_owned(), state }));
        }
    }

    /// Removes the metrics of a topic that was left.
    pub fn forget_topic(&self, topic: &str, states: &[&'static str]) {
        let labels = TopicLabels { topic: topic.to_owned() };
        self.neighbors.remove(&labels);
        self.topic_paused.remove(&labels);
        self.frames_sent.remove(&labels);
        self.frames_received.remove(&labels);
        for state in states {
            self.topic_state.remove(&PhaseLabels { topic: topic.to_owned(), state });
        }
        self.topic_delays.forget(topic);
    }

    /// Creates the missing series of a plugin, except those of its state.
    pub fn add_plugin(&self, plugin: &str) {
        let labels = PluginIdLabels { plugin: plugin.to_owned() };
        drop(self.plugin_traps.get_or_create(&labels));
        drop(self.plugin_seconds.get_or_create(&labels));
        drop(self.plugin_memory.get_or_create(&labels));
        drop(self.plugin_kv_bytes.get_or_create(&labels));
        for verdict in VERDICTS {
            let labels = PluginLabels { plugin: plugin.to_owned(), verdict };
            drop(self.plugin_calls.get_or_create(&labels));
        }
        for result in ["taken", "refused"] {
            let labels = SwapLabels { plugin: plugin.to_owned(), result };
            drop(self.plugin_swaps.get_or_create(&labels));
        }
    }

    /// Removes the metrics for the current state of a plugin that was removed.
    pub fn forget_plugin(&self, plugin: &str, states: &[&'static str]) {
        self.plugin_memory.remove(&PluginIdLabels { plugin: plugin.to_owned() });
        for state in states {
            self.plugin_state.remove(&PluginStateLabels { plugin: plugin.to_owned(), state });
        }
    }

    /// Creates the missing counters of a stream. `sent` are the outcomes of sending an event.
    pub fn add_stream(&self, stream: &str, sent: &[&'static str]) {
        for (family, outcomes) in
            [(&self.upstream_received, RECEIVED_OUTCOMES), (&self.upstream_sent, sent)]
        {
            for outcome in outcomes {
                let labels = StreamOutcomeLabels { stream: stream.to_owned(), outcome };
                drop(family.get_or_create(&labels));
            }
        }
    }

    /// Removes the metrics of a stream that was removed.
    pub fn forget_stream(&self, stream: &str, sent: &[&'static str]) {
        let labels = StreamLabels { stream: stream.to_owned() };
        self.upstream_waiting.remove(&labels);
        self.upstream_lag_seconds.remove(&labels);
        self.upstream_connected.remove(&labels);
        self.upstream_refusing.remove(&labels);
        for outcome in sent.iter().chain(RECEIVED_OUTCOMES) {
            let labels = StreamOutcomeLabels { stream: stream.to_owned(), outcome };
            self.upstream_received.remove(&labels);
            self.upstream_sent.remove(&labels);
        }
    }
}
