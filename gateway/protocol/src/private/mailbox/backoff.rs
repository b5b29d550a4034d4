//! Delays the next request after a relay has failed.

use super::has_passed;

const MIN_DELAY_S: u64 = 5;
const MAX_DELAY_S: u64 = 900;
/// Longer than an attempt to connect.
const RETRY_TIMEOUT_S: u64 = 60;

/// Why a request has failed. The texts are for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    /// There is no connection. The caller limits its own attempts to connect.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
    /// The relay has asked for a pause of so many seconds.
    #[error("{0}")]
    RateLimited(String, u64),
    #[error("it says that it has stored the mail, but does not return it")]
    NotStored,
}

/// The last failure, until the work has succeeded.
#[derive(Default)]
pub(super) struct Backoff {
    pub error: Option<RelayError>,
    failed_at: u64,
    delay_s: u64,
}

impl Backoff {
    pub fn fail(&mut self, error: RelayError, now: u64) {
        self.delay_s = match error {
            RelayError::Unreachable(_) => MIN_DELAY_S,
            RelayError::RateLimited(_, pause_s) => pause_s.clamp(1, MAX_DELAY_S),
            _ => (self.delay_s * 2).clamp(MIN_DELAY_S, MAX_DELAY_S),
        };
        self.failed_at = now;
        self.error = Some(error);
    }

    pub fn is_waiting(&self, now: u64) -> bool {
        !has_passed(self.delay_s, self.failed_at, now)
    }

    /// Whether the relay is known to fail, so that nothing need wait for its answer.
    pub fn is_failing(&self, now: u64) -> bool {
        self.delay_s > 0 && !has_passed(self.delay_s + RETRY_TIMEOUT_S, self.failed_at, now)
    }

    /// Whether the relay has asked for the present pause.
    pub fn is_rate_limited(&self, now: u64) -> bool {
        matches!(self.error, Some(RelayError::RateLimited(..))) && self.is_waiting(now)
    }

    pub fn retry_now(&mut self) {
        self.delay_s = 0;
    }
}
