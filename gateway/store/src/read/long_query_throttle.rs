//! Throttles long queries. Each one holds a snapshot, and SQLite cannot restart its write-ahead log while any
//! snapshot is open. Without pauses, consecutive long queries would let the log grow without limit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// Maximum pause after the last long query: time for a checkpoint of what accumulated. The pause ends when it
/// is no longer requested.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time that a query waits for running ones, which share its thread. Most take milliseconds.
const MAX_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Shared by the threads for long queries and the checkpoint thread that requests pauses.
#[derive(Clone, Default)]
pub(crate) struct LongQueryThrottle(Arc<State>);

#[derive(Default)]
struct State {
    wanted: AtomicBool,
    at_work: AtomicUsize,
}

/// A running long query.
pub(crate) struct LongQueryGuard(Arc<State>);

impl Drop for LongQueryGuard {
    fn drop(&mut self) {
        self.0.at_work.fetch_sub(1, Ordering::AcqRel);
    }
}

impl LongQueryThrottle {
    /// Blocks until the pause is no longer requested, or has lasted long enough. Call it before each long
    /// query.
    pub fn pause(&self) {
        let since = Instant::now();
        let mut quiet_since = None;
        while self.is_wanted() && since.elapsed() < MAX_WAIT {
            if !self.is_quiet() {
                quiet_since = None;
            } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= MAX_PAUSE {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Registers a long query; it ends when the result is dropped.
    pub fn begin(&self) -> LongQueryGuard {
        self.0.at_work.fetch_add(1, Ordering::AcqRel);
        LongQueryGuard(self.0.clone())
    }

    /// Requests or ends a pause.
    pub fn set_paused(&self, wanted: bool) {
        self.0.wanted.store(wanted, Ordering::Release);
    }

    pub fn is_wanted(&self) -> bool {
        self.0.wanted.load(Ordering::Acquire)
    }

    /// Whether no long query is running.
    pub fn is_quiet(&self) -> bool {
        self.0.at_work.load(Ordering::Acquire) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_pause_on_request_and_wait_for_running_ones() {
        let query_throttle = LongQueryThrottle::default();
        let paused = || {
            let started = Instant::now();
            query_throttle.pause();
            started.elapsed()
        };
        assert!(paused() < MAX_PAUSE);
        query_throttle.set_paused(true);
        assert!(paused() >= MAX_PAUSE);
        let other = query_throttle.begin();
        assert!(!query_throttle.is_quiet());
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(MAX_PAUSE);
                drop(other);
            });
            assert!(paused() >= 2 * MAX_PAUSE);
        });
        assert!(query_throttle.is_quiet());
        query_throttle.set_paused(false);
        assert!(paused() < MAX_PAUSE);
    }
}
