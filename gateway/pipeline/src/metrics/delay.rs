//! How long events take across a public topic: from their `created_at` until they are stored here.
//!
//! Gateways send each other no times, so `created_at` is the only trace of the moment of publishing. It has
//! whole seconds and comes from the author's clock. The arrival keeps its fraction of a second: the mean is
//! then too high by half a second, whatever the real delay.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::{Registry, Unit},
};

use super::register;

/// Older events are history that was published again, or fetched after an absence. They would hide the delay
/// of new ones.
const MAX_DELAY: Duration = Duration::from_secs(600);
/// In seconds. Smaller buckets would only measure the rounding of `created_at`.
const BUCKETS: [f64; 8] = [1.0, 2.0, 3.0, 5.0, 10.0, 30.0, 120.0, MAX_DELAY.as_secs_f64()];

/// How an event came from a topic.
#[derive(Clone, Copy, Debug)]
pub enum ArrivalPath {
    /// By gossip, in full or announced.
    Live,
    /// By reconciliation.
    Sync,
}

impl ArrivalPath {
    fn labels(self, topic: &str) -> PathLabels {
        let path = match self {
            Self::Live => "live",
            Self::Sync => "sync",
        };
        PathLabels { topic: topic.to_owned(), path }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PathLabels {
    topic: String,
    path: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SkippedLabels {
    topic: String,
    cause: &'static str,
}

const PATHS: [ArrivalPath; 2] = [ArrivalPath::Live, ArrivalPath::Sync];
const OLD: &str = "old";
const FUTURE: &str = "future";

/// The delays of the topics that were added.
pub struct TopicDelays {
    delays: Family<PathLabels, Histogram, fn() -> Histogram>,
    skipped: Family<SkippedLabels, Counter>,
}

impl TopicDelays {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let delays: Family<_, _, fn() -> Histogram> =
            Family::new_with_constructor(|| Histogram::new(BUCKETS));
        registry.register_with_unit(
            "topic_delay",
            "Time from created_at until an event of a public topic is stored here. The path is `live` for gossip, \
            and `sync` for what gossip missed. The time includes the error of the author's clock, and any wait in a \
            signer or behind a bridge. created_at has whole seconds, so subtract 0.5 from the mean",
            Unit::Seconds,
            delays.clone(),
        );
        let help = "Events of a public topic whose delay was not measured, because they were over ten minutes \
        old (`old`) or dated in the future (`future`). A high count of `future` suggests that this \
        machine's clock is behind";
        Self { delays, skipped: register(registry, "topic_delay_skipped", help) }
    }

    /// Starts measuring a topic. It must be public, because delays tell when events were written.
    pub fn add(&self, topic: &str) {
        for path in PATHS {
            drop(self.delays.get_or_create(&path.labels(topic)));
        }
        for cause in [OLD, FUTURE] {
            drop(self.skipped.get_or_create(&SkippedLabels { topic: topic.to_owned(), cause }));
        }
    }

    pub(super) fn forget(&self, topic: &str) {
        for path in PATHS {
            self.delays.remove(&path.labels(topic));
        }
        for cause in [OLD, FUTURE] {
            self.skipped.remove(&SkippedLabels { topic: topic.to_owned(), cause });
        }
    }

    /// Records an event that is new in a topic. Ignores topics that were not added.
    pub fn record(&self, topic: &str, path: ArrivalPath, created_at: u64, now: SystemTime) {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let cause = match now.checked_sub(Duration::from_secs(created_at)) {
            Some(delay) if delay <= MAX_DELAY => {
                if let Some(delays) = self.delays.get(&path.labels(topic)) {
                    delays.observe(delay.as_secs_f64());
                }
                return;
            }
            Some(_) => OLD,
            None => FUTURE,
        };
        if let Some(skipped) = self.skipped.get(&SkippedLabels { topic: topic.to_owned(), cause }) {
            skipped.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn only_recent_events_of_added_topics_have_a_delay() {
        let metrics = Metrics::default();
        metrics.topic_delays.add("cats");
        let now = UNIX_EPOCH + Duration::from_millis(1_000_250);
        for created_at in [1_000, 998, 400, 0, 1_001, u64::MAX] {
            metrics.topic_delays.record("cats", ArrivalPath::Live, created_at, now);
            metrics.topic_delays.record("den", ArrivalPath::Live, created_at, now);
        }
        let text = metrics.render();
        for line in [
            r#"delay_seconds_sum{topic="cats",path="live"} 2.5"#,
            r#"delay_seconds_count{topic="cats",path="live"} 2"#,
            r#"delay_seconds_count{topic="cats",path="sync"} 0"#,
            r#"delay_skipped_total{topic="cats",cause="old"} 2"#,
            r#"delay_skipped_total{topic="cats",cause="future"} 2"#,
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line}: {text}");
        }
        assert!(!text.contains("\"den\""), "{text}");
        metrics.forget_topic("cats", &[]);
        metrics.topic_delays.record("cats", ArrivalPath::Live, 1_000, now);
        assert!(!metrics.render().contains("cats"));
    }
}
