//! Counts the events that leave the pipeline, and measures the delay of those from topics.

use std::time::SystemTime;

use nostr_gateway_protocol::{Event, Prefix, Reason, TopicName};

use crate::{
    Origin, Outcome,
    metrics::{ArrivalPath, EventLabels, Metrics},
};

/// What the metrics need to know about an event, which the pipeline consumes.
pub(crate) struct Arrival {
    origin: &'static str,
    topic: Option<(TopicName, ArrivalPath)>,
    created_at: u64,
}

impl Arrival {
    pub fn new(event: &Event, origin: &Origin) -> Self {
        let path = match origin {
            Origin::Sync { .. } => ArrivalPath::Sync,
            _ => ArrivalPath::Live,
        };
        let topic = origin.topic().map(|topic| (topic.clone(), path));
        Self { origin: origin.kind(), topic, created_at: event.created_at }
    }

    pub fn record(&self, outcome: &Outcome, metrics: &Metrics) {
        metrics.events.get_or_create(&labels(self.origin, outcome)).inc();
        if let Some((topic, path)) = &self.topic
            && matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_) | Outcome::Ephemeral)
        {
            metrics.topic_delays.record(topic.as_str(), *path, self.created_at, SystemTime::now());
        }
    }
}

fn labels(origin: &'static str, outcome: &Outcome) -> EventLabels {
    EventLabels { origin, outcome: outcome.label(), reason: outcome.reason_label() }
}

/// Creates the counters of all origins and outcomes.
pub(crate) fn add_series(metrics: &Metrics) {
    use Outcome::{AddedToTopic, Duplicate, Ephemeral, Refused, Shadowed, Stored};
    let refusals = Prefix::ALL
        .map(|prefix| Refused(crate::event::refusals::Cause::Error, Reason::new(prefix, "")));
    for outcome in
        [Stored(0), AddedToTopic(0), Duplicate, Ephemeral, Shadowed].iter().chain(&refusals)
    {
        for origin in Origin::KINDS {
            drop(metrics.events.get_or_create(&labels(origin, outcome)));
        }
    }
}
