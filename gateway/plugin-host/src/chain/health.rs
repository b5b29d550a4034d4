//! Health of one plugin, shared by all threads: failures, circuit breaker and call times.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::circuit_breaker::{CircuitBreaker, FailureAction, MAX_WASTED, Permit};
use crate::wasm::{
    bindings::nostr_gateway::plugin::log::Level, call_error::CallError, capabilities::PluginLog,
};

/// Work of a plugin that does not delay the evaluation of events.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackgroundWork {
    Timer,
    /// All together, because some always fail for the dead servers of strangers.
    Jobs,
    /// With the number of the URL.
    Download(u32),
}

pub struct PluginHealth {
    /// The plugin's id.
    id: String,
    /// What its quarantine means for users.
    consequence: &'static str,
    pub breaker: CircuitBreaker,
    /// A quarantine has ended, and its events were not requested again yet.
    has_recovered: AtomicBool,
    /// Failed calls since it was loaded.
    pub failures: AtomicU64,
    /// Why and when the last run has failed, unless it has succeeded.
    pub background_failures: Mutex<BTreeMap<BackgroundWork, (String, Instant)>>,
    /// Number of calls since it was loaded, and their total duration.
    times: AtomicU64,
    busy_ns: AtomicU64,
}

impl PluginHealth {
    pub fn new(id: &str, consequence: &'static str, quarantine_after: u32) -> Arc<Self> {
        Arc::new(Self {
            id: id.to_owned(),
            consequence,
            breaker: CircuitBreaker::new(quarantine_after),
            has_recovered: false.into(),
            failures: 0.into(),
            background_failures: Mutex::default(),
            times: 0.into(),
            busy_ns: 0.into(),
        })
    }

    /// Records the duration of a call.
    pub fn record_duration(&self, time: Duration) {
        self.times.fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.busy_ns.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Returns the number of calls, and their total duration in nanoseconds.
    pub fn busy(&self) -> (u64, u64) {
        (self.times.load(Ordering::Relaxed), self.busy_ns.load(Ordering::Relaxed))
    }

    /// Records a successful call, and logs it if it ended a quarantine.
    pub fn succeeded(&self) {
        if self.breaker.succeeded() {
            tracing::info!(plugin = %self.id, "plugin recovered");
            self.mark_recovered();
        }
    }

    pub fn mark_recovered(&self) {
        self.has_recovered.store(true, Ordering::Relaxed);
    }

    pub fn take_recovered(&self) -> bool {
        self.has_recovered.swap(false, Ordering::Relaxed)
    }

    /// Records that background work has succeeded.
    pub fn clear_failure(&self, work: &BackgroundWork) {
        self.background_failures.lock().remove(work);
    }

    /// Logs and records a failed call.
    pub fn failed(&self, log: &PluginLog, failure: &CallError, permit: Permit) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let cause = failure.to_string();
        log.print(Level::Error, &format!("the plugin failed: {cause}"));
        // Causes no pause, because the earlier plugins used up the time.
        if matches!(failure, CallError::Budget(_)) {
            return self.breaker.release_trial(permit);
        }
        let took = if matches!(failure, CallError::Time(_)) {
            MAX_WASTED
        } else {
            permit.issued_at.elapsed()
        };
        let action = self.breaker.failed(&cause, took, Instant::now());
        if action == FailureAction::Paused {
            self.breaker.release_trial(permit);
        }
        if let FailureAction::Quarantined(pause) = action {
            let consequence = self.consequence;
            tracing::error!(
                plugin = %self.id,
                "plugin quarantined after repeated failures; {consequence}. \
                 Next attempt in {} s, or run `nostr-gateway plugin enable {}`",
                pause.as_secs(),
                self.id
            );
        }
    }
}
