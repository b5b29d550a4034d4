//! Remembers how many events were stored and refused over time, so that the page can draw it when it opens.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::unix_now,
    metrics::{EventLabels, Metrics},
    protocol::Prefix,
};

const SAMPLE_S: u64 = 10;
/// The origins in each of the first three counts: clients, neighbors, relays and files.
const ORIGINS: [&[&str]; 3] = [&["client"], &["gossip", "fetch", "sync"], &["upstream", "import"]];

/// New events by [`ORIGINS`], and refused ones.
type Counts = [u64; 4];

/// The last 15 minutes and the last day, since the start.
pub struct RateHistory(Mutex<[Series; 2]>);

impl Default for RateHistory {
    fn default() -> Self {
        Self(Mutex::new([Series::new(SAMPLE_S, 90), Series::new(900, 96)]))
    }
}

impl RateHistory {
    /// Samples the metrics until the token is cancelled.
    pub async fn run(self: Arc<Self>, metrics: Arc<Metrics>, token: CancellationToken) {
        let mut ticks = interval(Duration::from_secs(SAMPLE_S));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut before = Counts::default();
        while token.run_until_cancelled(ticks.tick()).await.is_some() {
            let now = totals(&metrics);
            let added = std::array::from_fn(|index| now[index].saturating_sub(before[index]));
            for series in self.0.lock().iter_mut() {
                series.add(unix_now(), added);
            }
            before = now;
        }
    }

    pub(super) fn json(&self) -> Value {
        let [recent, day] = &*self.0.lock();
        json!({ "recent": recent.json(), "day": day.json() })
    }
}

fn totals(metrics: &Metrics) -> Counts {
    let count = |origin, outcome, reason| {
        metrics.events.get(&EventLabels { origin, outcome, reason }).map_or(0, |count| count.get())
    };
    let mut totals = Counts::default();
    for (index, origins) in ORIGINS.iter().enumerate() {
        for origin in *origins {
            totals[index] += count(origin, "stored", "");
            totals[3] += count(origin, "shadowed", "");
            for prefix in Prefix::ALL {
                totals[3] += count(origin, "refused", prefix.as_str());
            }
        }
    }
    totals
}

/// Counts for consecutive intervals of equal length.
struct Series {
    step_s: u64,
    /// The number of the last interval, counted from the Unix epoch.
    last: u64,
    counts: VecDeque<Counts>,
}

impl Series {
    fn new(step_s: u64, length: usize) -> Self {
        Self { step_s, last: 0, counts: vec![Counts::default(); length].into() }
    }

    fn add(&mut self, now: u64, added: Counts) {
        let current = now / self.step_s;
        for _ in 0..current.saturating_sub(self.last).min(self.counts.len() as u64) {
            self.counts.pop_front();
            self.counts.push_back(Counts::default());
        }
        self.last = current;
        for (count, added) in self.counts.back_mut().into_iter().flatten().zip(added) {
            *count += added;
        }
    }

    fn json(&self) -> Value {
        json!({ "step_s": self.step_s, "start": self.last * self.step_s, "counts": self.counts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_follow_the_clock_through_sleep_and_corrections() {
        let mut series = Series::new(10, 3);
        let mut after = |now, count| {
            series.add(now, [count, 0, 0, 0]);
            Vec::from_iter(series.counts.iter().map(|counts| counts[0]))
        };
        assert_eq!(after(1000, 1), [0, 0, 1]);
        assert_eq!(after(1009, 2), [0, 0, 3]);
        assert_eq!(after(1020, 4), [3, 0, 4]);
        assert_eq!(after(500, 1), [3, 0, 5]);
        assert_eq!(after(510, 1), [0, 5, 1]);
        assert_eq!(after(u64::MAX, 7), [0, 0, 7]);
    }
}
