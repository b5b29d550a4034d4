//! Decides when to publish our record in the DHT. The simulator uses the same code.
//!
//! All members of a topic share the slot of a minute, and the last writer wins. Gateways that start together
//! overwrite each other before any has read the slot, and the last writer never reads the records of the
//! others. If they cannot reach it, it has to find them, so they publish again.

use std::time::Duration;

use rand::Rng;
use tokio::time::Instant;

use super::rounds::LOW_NEIGHBORS;

/// A gateway without neighbors whose record was overwritten publishes again after this time, or up to three
/// times as long, at random.
const REWRITE_DELAY: Duration = Duration::from_secs(1);

/// What we know about our last published record.
#[derive(Debug, Default)]
pub struct PublishedRecord(Option<Left>);

#[derive(Debug)]
struct Left {
    /// The slot: minutes since the Unix epoch.
    minute: u64,
    at: Instant,
    /// How long to wait before it is published again, if it was overwritten.
    max_wait: Duration,
    /// At the last lookup, its slot held only records of others.
    is_overwritten: bool,
}

impl PublishedRecord {
    /// Records that it was published in this slot.
    pub fn published(&mut self, minute: u64, now: Instant, random: &mut impl Rng) {
        let max_wait = REWRITE_DELAY.mul_f64(1.0 + 2.0 * random.random::<f64>());
        self.0 = Some(Left { minute, at: now, max_wait, is_overwritten: false });
    }

    /// Records whether a lookup in this slot, which began at `started_at`, found only records of others.
    pub fn observed(&mut self, minute: u64, started_at: Instant, others_alone: bool) {
        if let Some(left) = &mut self.0
            && left.minute == minute
            && left.at <= started_at
        {
            left.is_overwritten = others_alone;
        }
    }

    /// Whether to publish a record in the slot of this minute. `republish` is the interval while there are
    /// enough neighbors.
    pub fn is_due(&self, neighbors: usize, minute: u64, republish: Duration, now: Instant) -> bool {
        let Some(left) = &self.0 else { return true };
        let ago = now.saturating_duration_since(left.at);
        if left.minute == minute {
            return neighbors == 0 && left.is_overwritten && ago >= left.max_wait;
        }
        // A record is in the slot of one minute only, so we publish in each of them while we need neighbors.
        neighbors < LOW_NEIGHBORS || ago >= republish
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::config::DiscoveryConfig;

    fn published(now: Instant) -> PublishedRecord {
        let mut record = PublishedRecord::default();
        record.published(7, now, &mut rand::rng());
        record
    }

    #[test]
    fn records_are_published_every_minute_while_neighbors_are_few() {
        let defaults = DiscoveryConfig::default();
        assert_eq!((defaults.records_per_minute, defaults.retries), (10, 3));
        assert_eq!((defaults.jitter_ms, defaults.timeout_ms), (500, 5_000));
        let republish = Duration::from_secs(defaults.republish_s);
        assert_eq!(republish, Duration::from_secs(300));
        let start = Instant::now();
        assert!(
            PublishedRecord::default().is_due(LOW_NEIGHBORS, 7, republish, start),
            "nothing was published yet"
        );
        let record = published(start);
        let is_due = |neighbors, minutes: u64| {
            let now = start + Duration::from_secs(60 * minutes);
            record.is_due(neighbors, 7 + minutes, republish, now)
        };
        for neighbors in 0..LOW_NEIGHBORS {
            assert!(!is_due(neighbors, 0), "it is in this slot already");
            assert!(is_due(neighbors, 1));
        }
        assert!(!is_due(LOW_NEIGHBORS, 4));
        assert!(is_due(LOW_NEIGHBORS, 5));
    }

    #[test]
    fn overwritten_records_are_republished_while_there_are_no_neighbors() {
        let start = Instant::now();
        let seconds = |seconds| start + Duration::from_secs(seconds);
        let is_due = |record: &PublishedRecord, neighbors, now| {
            record.is_due(neighbors, 7, Duration::from_secs(300), seconds(now))
        };
        let mut record = published(seconds(1));
        record.observed(7, start, true);
        assert!(!is_due(&record, 0, 9), "that lookup was earlier");
        record.observed(6, seconds(2), true);
        assert!(!is_due(&record, 0, 9), "that was another slot");
        record.observed(7, seconds(2), true);
        assert!(!is_due(&record, 0, 1), "all would publish at once");
        assert!(is_due(&record, 0, 4));
        assert!(!is_due(&record, 1, 4), "there is a neighbor");
        record.observed(7, seconds(3), false);
        assert!(!is_due(&record, 0, 9), "it is there again");
    }
}
