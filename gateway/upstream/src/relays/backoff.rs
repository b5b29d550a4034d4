//! Backoff before reconnecting to a relay.

use std::time::Duration;

use nostr_gateway_sys::backoff::doubled;

/// The first delay after a failure; each further one is twice as long.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// A connection that worked and lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The longest delay after connections that worked but did not last, as when a relay restarts...
const MAX_RESTART_DELAY: Duration = Duration::from_secs(3);
/// ... but after this many in a row, the delay grows as for an unreachable relay.
const RESTARTS: u32 = 60;
/// After this many, reconnects are no longer logged.
const FLAPPING_AFTER: u32 = 5;
/// Delay after a relay was disconnected for sending too much that is useless.
const MISBEHAVED_DELAY: Duration = Duration::from_secs(60);

/// How a connection attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// No connection, or none that answered anything. The relay may have said how long to wait.
    Failed { retry_after: Option<Duration> },
    /// The relay answered, and the connection lasted this long.
    Worked(Duration),
    /// We closed the connection because of what the relay sent.
    Misbehaved,
}

/// The results of previous attempts.
#[derive(Debug, Default)]
pub(super) struct ReconnectBackoff {
    /// Failed attempts since the last one that worked.
    failures: u32,
    /// Connections that we closed since then. Such a relay may well answer at first.
    misbehaved: u32,
    /// Connections in a row that worked but did not last.
    restarts: u32,
}

impl ReconnectBackoff {
    /// Failed attempts since the last one that worked.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// The relay has answered, or the network is another one.
    pub fn reset_failures(&mut self) {
        self.failures = 0;
    }

    /// Whether the connection is so unstable that further reconnects are not logged.
    pub fn is_flapping(&self) -> bool {
        self.restarts > FLAPPING_AFTER
    }

    /// The delay after an attempt. `jitter` is a random number from 0 to 1, so that relays that went away
    /// together are not all contacted at once.
    pub fn after(&mut self, ending: AttemptOutcome, jitter: f64) -> Duration {
        let pause = match ending {
            AttemptOutcome::Failed { .. } => {
                self.failures = self.failures.saturating_add(1);
                doubled(MIN_BACKOFF, self.failures - 1, MAX_BACKOFF)
            }
            AttemptOutcome::Worked(lasted) => {
                self.failures = 0;
                self.misbehaved = 0;
                self.restarts =
                    if lasted >= STABLE_AFTER { 0 } else { self.restarts.saturating_add(1) };
                match self.restarts.checked_sub(RESTARTS) {
                    None => {
                        doubled(MIN_BACKOFF, self.restarts.saturating_sub(1), MAX_RESTART_DELAY)
                    }
                    Some(beyond) => doubled(MAX_RESTART_DELAY, beyond, MAX_BACKOFF),
                }
            }
            AttemptOutcome::Misbehaved => {
                self.failures = self.failures.saturating_add(1);
                self.misbehaved = self.misbehaved.saturating_add(1);
                doubled(MISBEHAVED_DELAY, self.misbehaved - 1, MAX_BACKOFF)
            }
        };
        let pause = pause.mul_f64(0.75 + 0.5 * jitter.clamp(0.0, 1.0));
        match ending {
            // Jitter must not shorten what the relay has asked for.
            AttemptOutcome::Failed { retry_after: Some(delay) } => pause.max(delay),
            _ => pause,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIDDLE: f64 = 0.5;
    const FAILED: AttemptOutcome = AttemptOutcome::Failed { retry_after: None };

    fn seconds(pauses: &mut ReconnectBackoff, endings: &[AttemptOutcome]) -> Vec<u64> {
        endings.iter().map(|ending| pauses.after(*ending, MIDDLE).as_secs()).collect()
    }

    #[test]
    fn delays_grow_to_five_minutes_and_are_reset_by_a_lasting_connection() {
        let mut pauses = ReconnectBackoff::default();
        let many = seconds(&mut pauses, &[FAILED; 12]);
        assert_eq!(many, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300]);
        assert_eq!(
            seconds(&mut pauses, &[AttemptOutcome::Worked(STABLE_AFTER), FAILED, FAILED]),
            [1, 1, 2]
        );
        assert_eq!(
            seconds(&mut ReconnectBackoff::default(), &[AttemptOutcome::Misbehaved; 2]),
            [60, 120]
        );
        let mut pauses = ReconnectBackoff::default();
        assert_eq!(pauses.after(FAILED, 0.0), Duration::from_millis(750));
        assert_eq!(ReconnectBackoff::default().after(FAILED, 1.0), Duration::from_millis(1_250));
    }

    #[test]
    fn delays_after_restarts_are_short_until_there_are_too_many() {
        let mut pauses = ReconnectBackoff::default();
        let short = AttemptOutcome::Worked(Duration::from_secs(1));
        let of = seconds(&mut pauses, &[short; 50]);
        assert_eq!(of[..4], [1, 2, 3, 3]);
        assert_eq!(of[49], 3);
        assert!(pauses.is_flapping());
        let of = seconds(&mut pauses, &[short; 30]);
        assert_eq!(*of.last().unwrap(), 300);
    }

    #[test]
    fn a_relay_may_ask_for_a_longer_delay() {
        let busy = AttemptOutcome::Failed { retry_after: Some(Duration::from_secs(90)) };
        assert_eq!(seconds(&mut ReconnectBackoff::default(), &[busy, FAILED]), [90, 2]);
    }
}
