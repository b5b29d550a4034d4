//! Time limit for all plugins together per event.

use std::time::{Duration, Instant};

use crate::wasm::deadline::{MAX_WALL_FACTOR, thread_time};

/// The time that the chain may spend on one event. The first half is wall-clock time, the second half CPU
/// time of the thread, as in `wasm/deadline.rs`: on a busy machine a thread may hardly run.
#[derive(Debug)]
pub struct Budget {
    whole: Duration,
    started_at: Instant,
    /// What was left at `started_at`.
    left: Duration,
    /// Start of the second half: CPU time of the thread, and wall-clock time.
    late: Option<(Option<Duration>, Instant)>,
}

impl Budget {
    pub fn new(whole: Duration) -> Self {
        Self::resume(whole, whole)
    }

    /// Continues with what an earlier part of the evaluation has left.
    pub fn resume(whole: Duration, left: Duration) -> Self {
        Self { whole, started_at: Instant::now(), left, late: None }
    }

    /// Returns the remaining time, or `None` when it is used up.
    pub fn left(&mut self) -> Option<Duration> {
        self.left_at(Instant::now())
    }

    /// Like [`Self::left`], for callers that have just read the clock.
    pub fn left_at(&mut self, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.started_at);
        let half = self.left / 2;
        if passed < half {
            return Some(self.left - passed);
        }
        if passed >= self.left * MAX_WALL_FACTOR {
            return None;
        }
        let (then, since) = *self.late.get_or_insert_with(|| (thread_time(), Instant::now()));
        let ran = match (then, thread_time()) {
            (Some(then), Some(now)) => now.saturating_sub(then),
            _ => since.elapsed(),
        };
        half.checked_sub(ran).filter(|left| !left.is_zero())
    }

    /// Runs a call with a budget of its own, which takes nothing from this one.
    pub fn apart<T>(&mut self, call: impl FnOnce(&mut Self) -> T) -> T {
        let left = self.left().unwrap_or_default();
        let result = call(&mut Self::new(self.whole));
        *self = Self::resume(self.whole, left);
        result
    }

    /// Returns the whole budget in milliseconds.
    pub fn whole_ms(&self) -> u64 {
        u64::try_from(self.whole.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn it_ends_after_enough_cpu_time() {
        let mut budget = Budget::new(Duration::from_millis(40));
        let started_at = budget.started_at;
        assert_eq!(budget.left_at(started_at), Some(Duration::from_millis(40)));
        while budget.left().is_some() {
            black_box(());
            assert!(started_at.elapsed() < Duration::from_secs(10));
        }
        assert!(started_at.elapsed() >= Duration::from_millis(39), "{:?}", started_at.elapsed());
        assert_eq!(budget.whole_ms(), 40);
    }
}
