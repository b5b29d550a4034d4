//! The times in which the gateway was off or its machine asleep. They count against no waiting event.

use std::{ops::Range, sync::Arc, time::Duration};

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};
use tokio::sync::OnceCell;

use crate::Store;

/// A crash counts as this much too early at most, which favors the waiting events.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
/// A longer gap between two looks at the clock means that the machine has slept, or that the clock was set.
const MAX_GAP_S: u64 = 3 * HEARTBEAT_INTERVAL.as_secs();
/// Enough for the longest wait, a week, on a laptop that sleeps often.
const MAX_DOWNTIMES: usize = 500;

/// Past downtimes in Unix seconds, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Downtimes {
    spans: Vec<Range<u64>>,
    /// When the gateway was last seen running.
    now: u64,
}

impl Downtimes {
    /// For how many seconds the gateway was off since this time.
    pub fn off_since(&self, since: u64) -> u64 {
        self.spans.iter().map(|span| span.end.saturating_sub(span.start.max(since))).sum()
    }

    /// For how many seconds the gateway has run since this time.
    pub fn running_since(&self, since: u64) -> u64 {
        self.now.saturating_sub(since).saturating_sub(self.off_since(since))
    }

    /// Records that the gateway runs now. A longer gap since the last time was a downtime.
    fn observe(&mut self, now: u64, max_gap_s: u64) {
        if now > self.now.saturating_add(max_gap_s) {
            self.spans.push(self.now..now);
            let excess = self.spans.len().saturating_sub(MAX_DOWNTIMES);
            self.spans.drain(..excess);
        }
        // After a clock that was ahead, a downtime in the future would stop all waits from aging.
        self.spans.retain(|span| span.start < now);
        if let Some(last) = self.spans.last_mut() {
            last.end = last.end.min(now);
        }
        self.now = now;
    }

    fn load(connection: &Connection) -> rusqlite::Result<Self> {
        let seconds = |value: i64| value.cast_unsigned();
        let mut select = connection.prepare("SELECT * FROM downtimes ORDER BY began_at")?;
        let spans = select.query_map([], |row| Ok(seconds(row.get(0)?)..seconds(row.get(1)?)))?;
        let running_at = connection
            .query_row("SELECT value FROM state WHERE name = 'running_at'", [], |row| row.get(0))
            .optional()?;
        let mut downtimes = Self {
            spans: spans.collect::<Result<_, _>>()?,
            now: running_at.map_or_else(unix_now, seconds),
        };
        downtimes.observe(unix_now(), 0);
        Ok(downtimes)
    }

    fn save_spans(&self, connection: &Connection) -> rusqlite::Result<()> {
        connection.execute("DELETE FROM downtimes", [])?;
        let mut insert = connection.prepare("INSERT INTO downtimes VALUES (?1, ?2)")?;
        for span in &self.spans {
            insert.execute([span.start.cast_signed(), span.end.cast_signed()])?;
        }
        Ok(())
    }
}

/// The downtimes of an open store, loaded on first use.
#[derive(Default)]
pub(crate) struct RunningTime(OnceCell<Mutex<Downtimes>>);

impl Store {
    /// The downtimes up to now, including a sleep that has only just ended.
    pub async fn downtimes(&self) -> Result<Downtimes, StoreError> {
        let load = || self.query(|connection| Ok(Mutex::new(Downtimes::load(connection)?)));
        let mut downtimes = self.running_time.0.get_or_try_init(load).await?.lock();
        downtimes.observe(unix_now(), MAX_GAP_S);
        Ok(downtimes.clone())
    }

    /// Records that the gateway is running, until this is dropped.
    pub async fn record_running_time(self: Arc<Self>) {
        let mut saved = Vec::new();
        loop {
            if let Err(error) = self.save_running_time(&mut saved).await {
                tracing::debug!(%error, "cannot save that the gateway is running");
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Writes only while an event waits, so that an idle gateway leaves the disk alone.
    async fn save_running_time(&self, saved: &mut Vec<Range<u64>>) -> Result<(), StoreError> {
        let downtimes = self.downtimes().await?;
        if !self.query(|connection| Ok(super::any(connection)?)).await? {
            return Ok(());
        }
        let spans = downtimes.spans.clone();
        let has_changed = spans != *saved;
        self.change(move |connection| {
            if has_changed {
                downtimes.save_spans(connection)?;
            }
            let sql = "REPLACE INTO state (name, value) VALUES ('running_at', ?1)";
            connection.execute(sql, [downtimes.now.cast_signed()])
        })
        .await?;
        *saved = spans;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn seen_at(times: &[u64]) -> Downtimes {
        let mut downtimes = Downtimes { spans: Vec::new(), now: times[0] };
        for time in times {
            downtimes.observe(*time, MAX_GAP_S);
        }
        downtimes
    }

    #[test]
    fn only_running_time_counts() {
        let downtimes = seen_at(&[1_000, 1_060, 7 * DAY, 7 * DAY + 60, 8 * DAY, 8 * DAY + 5]);
        assert_eq!(downtimes.running_since(1_000), 125);
        assert_eq!(downtimes.running_since(3 * DAY), 65);
        assert_eq!(downtimes.running_since(8 * DAY + 1), 4);
        assert_eq!(downtimes.running_since(9 * DAY), 0);
    }

    #[test]
    fn events_age_again_after_a_clock_that_was_ahead() {
        let downtimes = seen_at(&[1_000, 365 * DAY, 400 * DAY, 1_100, 1_160, 1_220]);
        assert_eq!(downtimes.running_since(1_100), 120);
    }

    #[test]
    fn the_oldest_downtimes_are_dropped() {
        let downtimes = seen_at(&Vec::from_iter((0..1_000).map(|day| day * DAY)));
        assert_eq!(downtimes.spans.len(), MAX_DOWNTIMES);
        assert_eq!(downtimes.running_since(900 * DAY), 0);
    }
}
