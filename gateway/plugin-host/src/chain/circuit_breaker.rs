//! Circuit breaker for failing plugins: short pauses after consecutive slow failures, and quarantine after many.
//!
//! All threads share it. After a pause, one thread makes a trial call. The others do not call the plugin
//! until the result is known, because a plugin that hangs must not block all threads at once.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use nostr_gateway_sys::backoff::doubled;
use parking_lot::Mutex;

/// Pause after the second consecutive slow failure; it doubles with each further one. A single failure causes no
/// pause: creating an instance takes microseconds, and the event that caused the failure is gone.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The same pauses in quarantine.
const MIN_QUARANTINE: Duration = Duration::from_secs(10);
const MAX_QUARANTINE: Duration = Duration::from_secs(600);

/// How long the other threads wait for a trial call. It normally ends earlier; otherwise its thread is gone.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Consecutive failures are slow once they have taken `MAX_WASTED` beyond `CHEAP_FAILURE` each. For example, failures
/// of 30 ms become slow after about 250 in a row. A timeout counts as `MAX_WASTED`, so it is always slow.
const CHEAP_FAILURE: Duration = Duration::from_millis(10);
pub const MAX_WASTED: Duration = Duration::from_secs(5);
const DEFAULT_SLOW_FAILURES: u32 = 10;

/// Circuit breaker of one plugin.
pub struct CircuitBreaker {
    started_at: Instant,
    /// Consecutive failures that lead to quarantine; 0 disables it.
    limit: u32,
    /// Consecutive failures.
    in_row: AtomicU32,
    /// The slow ones among them.
    slow: AtomicU32,
    wasted_ms: AtomicU64,
    /// End of the pause, in milliseconds since `started_at`; 0 if there is none.
    until: AtomicU64,
    /// The latest failure.
    cause: Mutex<String>,
}

/// Permission for one call of the plugin.
#[derive(Clone, Copy)]
pub struct Permit {
    /// The value of `until` during the trial call; 0 for other calls.
    trial: u64,
    pub issued_at: Instant,
}

/// The consequence of a failure.
#[derive(Debug, PartialEq, Eq)]
pub enum FailureAction {
    /// Nothing, or a short pause.
    Paused,
    /// Quarantine has started.
    Quarantined(Duration),
    /// The trial call failed, and quarantine continues.
    Stays(Duration),
}

/// Cause of a quarantine, and the time until the next attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quarantine {
    pub cause: String,
    pub retry_in: Duration,
}

impl CircuitBreaker {
    /// `limit` consecutive failures lead to quarantine; 0 disables it.
    pub fn new(limit: u32) -> Self {
        Self {
            started_at: Instant::now(),
            limit,
            in_row: AtomicU32::new(0),
            slow: AtomicU32::new(0),
            wasted_ms: AtomicU64::new(0),
            until: AtomicU64::new(0),
            cause: Mutex::default(),
        }
    }

    /// Returns a permit if the plugin may be called. After a pause, only one caller gets it, until
    /// [`Self::succeeded`] or [`Self::failed`] is called.
    pub fn may_run(&self, now: Instant) -> Option<Permit> {
        let until = self.until.load(Ordering::Relaxed);
        if until == 0 {
            return Some(Permit { trial: 0, issued_at: now });
        }
        let (issued_at, now) = (now, self.at(now));
        let trial = now.saturating_add(ms(TRIAL_TIMEOUT));
        let is_first = now >= until && self.replace(until, trial);
        is_first.then_some(Permit { trial, issued_at })
    }

    /// Returns whether the plugin is paused, without claiming the trial call like [`Self::may_run`].
    pub fn is_open(&self, now: Instant) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        until != 0 && self.at(now) < until
    }

    /// Records a successful call. Returns whether it ended a quarantine.
    pub fn succeeded(&self) -> bool {
        // There is usually nothing to write, and the cache line stays shared.
        if self.in_row.load(Ordering::Relaxed) == 0 {
            return false;
        }
        self.lift()
    }

    /// Records a failed call, and how long it took.
    pub fn failed(&self, cause: &str, took: Duration, now: Instant) -> FailureAction {
        *self.cause.lock() = cause.to_owned();
        self.in_row.fetch_add(1, Ordering::Relaxed);
        let wasted = ms(took.saturating_sub(CHEAP_FAILURE));
        let total = self.wasted_ms.fetch_add(wasted, Ordering::Relaxed) + ms(took);
        let is_slow = u32::from(wasted > 0 && total >= ms(MAX_WASTED));
        let slow = self.slow.fetch_add(is_slow, Ordering::Relaxed).saturating_add(is_slow);
        let over = self.over_limit();
        let (pause, step) = match over {
            Some(over) => {
                let pause = doubled(MIN_QUARANTINE, over, MAX_QUARANTINE);
                (
                    pause,
                    if over == 0 {
                        FailureAction::Quarantined(pause)
                    } else {
                        FailureAction::Stays(pause)
                    },
                )
            }
            None => match slow.checked_sub(2).filter(|_| is_slow > 0) {
                Some(doublings) => {
                    (doubled(MIN_BACKOFF, doublings, MAX_BACKOFF), FailureAction::Paused)
                }
                None => return FailureAction::Paused,
            },
        };
        self.until.store(self.at(now).saturating_add(ms(pause)).max(1), Ordering::Relaxed);
        step
    }

    /// Records that the plugin was not called after all. If this was the trial call, the next caller makes
    /// it. A pause that has started meanwhile continues.
    pub fn release_trial(&self, permit: Permit) {
        if permit.trial != 0 {
            self.replace(permit.trial, 1);
        }
    }

    /// Changes `until` if it still has the expected value, and returns whether it had.
    fn replace(&self, expected: u64, until: u64) -> bool {
        let order = Ordering::Relaxed;
        self.until.compare_exchange(expected, until, order, order).is_ok()
    }

    /// Ends the pause. Returns whether the plugin was in quarantine.
    pub fn lift(&self) -> bool {
        let was_quarantined = self.over_limit().is_some();
        self.in_row.store(0, Ordering::Relaxed);
        self.slow.store(0, Ordering::Relaxed);
        self.wasted_ms.store(0, Ordering::Relaxed);
        self.until.store(0, Ordering::Relaxed);
        was_quarantined
    }

    /// Returns the current quarantine, if any.
    pub fn quarantine(&self, now: Instant) -> Option<Quarantine> {
        self.over_limit()?;
        let cause = self.cause.lock().clone();
        let left = self.until.load(Ordering::Relaxed).saturating_sub(self.at(now));
        Some(Quarantine { cause, retry_in: Duration::from_millis(left) })
    }

    /// Returns how many calls have failed since the last success, and the latest cause; `None` if none has.
    pub fn failures_in_row(&self) -> Option<(u32, String)> {
        let failures = self.in_row.load(Ordering::Relaxed);
        (failures > 0).then(|| (failures, self.cause.lock().clone()))
    }

    /// The failures since the quarantine began.
    fn over_limit(&self) -> Option<u32> {
        match self.limit {
            0 => None,
            crate::config::ONLY_WHEN_SLOW => {
                self.slow.load(Ordering::Relaxed).checked_sub(DEFAULT_SLOW_FAILURES)
            }
            limit => self.in_row.load(Ordering::Relaxed).checked_sub(limit),
        }
    }

    fn at(&self, time: Instant) -> u64 {
        ms(time.saturating_duration_since(self.started_at))
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_run(rest: &CircuitBreaker, now: Instant) -> bool {
        rest.may_run(now).is_some()
    }

    #[test]
    fn cheap_failures_count_only_for_an_explicit_limit() {
        for (limit, took_ms, expected) in
            [(1_000_000, 10, None), (1_000_000, 110, Some(51)), (10, 1, Some(10))]
        {
            let (breaker, now) = (CircuitBreaker::new(limit), Instant::now());
            let first_pause = (1..10_000).find(|_| {
                breaker.failed("x", Duration::from_millis(took_ms), now);
                breaker.is_open(now)
            });
            assert_eq!(first_pause, expected);
        }
    }

    #[test]
    fn only_consecutive_failures_cause_a_pause() {
        let (rest, now) = (CircuitBreaker::new(0), Instant::now());
        rest.failed("x", MAX_WASTED, now);
        assert!(may_run(&rest, now));
        rest.failed("x", MAX_WASTED, now);
        assert!(!may_run(&rest, now) && may_run(&rest, now + MIN_BACKOFF));
        rest.failed("x", MAX_WASTED, now);
        assert!(!may_run(&rest, now + MIN_BACKOFF) && may_run(&rest, now + 2 * MIN_BACKOFF));
        for _ in 0..1_000 {
            assert_eq!(rest.failed("x", MAX_WASTED, now), FailureAction::Paused);
        }
        assert!(may_run(&rest, now + MAX_BACKOFF));
        assert!(!rest.succeeded());
        assert!(may_run(&rest, now) && rest.quarantine(now).is_none());
    }

    #[test]
    fn one_caller_tries_after_a_pause() {
        let (rest, now) = (CircuitBreaker::new(0), Instant::now());
        rest.failed("x", MAX_WASTED, now);
        rest.failed("x", MAX_WASTED, now);
        let later = now + 2 * MIN_BACKOFF;
        assert!(may_run(&rest, later));
        assert!(!may_run(&rest, later));
        // A caller that never reports does not block the others for ever.
        let trial = rest.may_run(later + TRIAL_TIMEOUT).unwrap();
        rest.release_trial(trial);
        assert!(may_run(&rest, later) && !may_run(&rest, later));
        rest.succeeded();
        rest.release_trial(trial);
        assert!(may_run(&rest, later) && may_run(&rest, later));
    }

    #[test]
    fn a_late_caller_does_not_end_a_new_pause() {
        let (rest, now) = (CircuitBreaker::new(2), Instant::now());
        // Late enough for a trial call, if the pause had ended.
        let soon = now + MIN_BACKOFF;
        let late = rest.may_run(now).unwrap();
        rest.failed("x", MAX_WASTED, now);
        rest.failed("x", MAX_WASTED, now);
        rest.release_trial(late);
        assert!(!may_run(&rest, soon));
        let late = rest.may_run(now + 2 * MIN_QUARANTINE).unwrap();
        rest.failed("x", MAX_WASTED, now);
        rest.release_trial(late);
        assert!(!may_run(&rest, soon));
    }

    #[test]
    fn quarantine_starts_grows_and_ends() {
        let (rest, now) = (CircuitBreaker::new(3), Instant::now());
        assert_eq!(rest.failed("a", MAX_WASTED, now), FailureAction::Paused);
        assert_eq!(rest.failed("b", MAX_WASTED, now), FailureAction::Paused);
        assert!(rest.quarantine(now).is_none());
        assert_eq!(rest.failed("c", MAX_WASTED, now), FailureAction::Quarantined(MIN_QUARANTINE));
        let quarantine = rest.quarantine(now).unwrap();
        assert_eq!(quarantine.cause, "c");
        assert!(quarantine.retry_in > MIN_QUARANTINE / 2, "{quarantine:?}");
        assert!(!may_run(&rest, now + MIN_QUARANTINE / 2));
        assert!(may_run(&rest, now + 2 * MIN_QUARANTINE));
        assert_eq!(rest.failed("d", MAX_WASTED, now), FailureAction::Stays(2 * MIN_QUARANTINE));
        for _ in 0..100 {
            rest.failed("d", MAX_WASTED, now);
        }
        assert!(may_run(&rest, now + 2 * MAX_QUARANTINE));
        assert!(rest.succeeded(), "that ends it");
        assert!(may_run(&rest, now) && rest.quarantine(now).is_none());
        assert!(!rest.succeeded());

        for _ in 0..3 {
            rest.failed("e", MAX_WASTED, now);
        }
        assert!(rest.lift() && !rest.lift());
        assert!(may_run(&rest, now));
    }
}
