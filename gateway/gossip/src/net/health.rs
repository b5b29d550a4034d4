//! Detects when a part that all topics share has stopped or is stuck: iroh's router or the gossip actor.
//! `StackSupervisor` then replaces them.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Consecutive failed subscriptions, over all topics, after which gossip counts as dead. It answers calls
/// from memory, so a single failure is already unusual.
const FAILURES: u64 = 5;
/// Send timeouts within [`SEND_TIMEOUT_WINDOW`] after which gossip counts as stuck. A single one may be
/// caused by a frozen neighbor, until the watchdog disconnects it.
const MAX_SEND_TIMEOUTS: usize = 3;
const SEND_TIMEOUT_WINDOW: Duration = Duration::from_secs(60);

/// For the log and health checks. Also label values of a metric, so they must not change.
const ROUTER: &str = "the endpoint takes no more connections";
const GOSSIP: &str = "gossip has ended or does not answer";
const WEDGED: &str = "gossip takes no messages";

/// The health of the parts that all topics share.
#[derive(Default)]
pub struct StackHealth {
    /// Failed subscriptions since the last successful one.
    failures: AtomicU64,
    router_ended: AtomicBool,
    is_blocked: AtomicBool,
    /// When sending a message timed out.
    wedges: Mutex<VecDeque<Instant>>,
}

impl StackHealth {
    pub fn subscribed(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    pub fn subscribe_failed(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that sending a message timed out.
    pub fn send_timed_out(&self) {
        let mut wedges = self.wedges.lock();
        wedges.truncate(MAX_SEND_TIMEOUTS - 1);
        wedges.push_front(Instant::now());
    }

    /// Records that the gossip actor does not run, although connections were closed.
    pub fn blocked(&self) {
        self.is_blocked.store(true, Ordering::Relaxed);
    }

    pub fn router_ended(&self) {
        self.router_ended.store(true, Ordering::Relaxed);
    }

    /// Resets the state, because all parts were replaced.
    pub fn rebuilt(&self) {
        self.failures.store(0, Ordering::Relaxed);
        self.router_ended.store(false, Ordering::Relaxed);
        self.is_blocked.store(false, Ordering::Relaxed);
        self.wedges.lock().clear();
    }

    /// The current problem, if any.
    pub fn problem(&self) -> Option<&'static str> {
        if self.router_ended.load(Ordering::Relaxed) {
            Some(ROUTER)
        } else if self.failures.load(Ordering::Relaxed) >= FAILURES {
            Some(GOSSIP)
        } else if self.is_blocked.load(Ordering::Relaxed) || self.is_stuck() {
            Some(WEDGED)
        } else {
            None
        }
    }

    fn is_stuck(&self) -> bool {
        let wedges = self.wedges.lock();
        wedges.len() >= MAX_SEND_TIMEOUTS
            && wedges.iter().all(|at| at.elapsed() < SEND_TIMEOUT_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_failures_are_a_problem() {
        let health = StackHealth::default();
        for _ in 1..FAILURES {
            health.subscribe_failed();
        }
        assert_eq!(health.problem(), None);
        health.subscribed();
        health.subscribe_failed();
        assert_eq!(health.problem(), None);
        for _ in 1..FAILURES {
            health.subscribe_failed();
        }
        assert_eq!(health.problem(), Some(GOSSIP));
        health.router_ended();
        assert_eq!(health.problem(), Some(ROUTER));
        health.rebuilt();
        assert_eq!(health.problem(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_send_timeouts_are_a_problem() {
        let health = StackHealth::default();
        for _ in 0..2 * MAX_SEND_TIMEOUTS {
            health.send_timed_out();
            tokio::time::advance(SEND_TIMEOUT_WINDOW / 2).await;
        }
        tokio::time::advance(SEND_TIMEOUT_WINDOW).await;
        for _ in 0..MAX_SEND_TIMEOUTS {
            assert_eq!(health.problem(), None);
            health.send_timed_out();
        }
        assert_eq!(health.problem(), Some(WEDGED));
        health.rebuilt();
        assert_eq!(health.problem(), None);
    }
}
