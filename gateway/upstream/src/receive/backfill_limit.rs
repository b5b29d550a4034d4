//! Limits the rate of backfills from a relay that closes every connection at once. It would otherwise get all
//! queries and their checks every few seconds.

use std::time::Duration;

use nostr_gateway_sys::pacer::Pacer;
use tokio::time::Instant;

/// The limit applies after a connection that was shorter than this.
const SHORT_CONNECTION: Duration = Duration::from_millis(500);
/// How often a backfill may then start without a delay.
const INTERVAL: Duration = Duration::from_secs(20);

/// Each stream has its own for a relay, so that one stream cannot starve another.
pub(super) struct BackfillLimit {
    rate_limit: Pacer,
    /// The duration of the last connection.
    lasted: Duration,
}

impl BackfillLimit {
    pub fn new(now: Instant) -> Self {
        let rate_limit = Pacer::new(1.0 / INTERVAL.as_secs_f64(), 1.0, now);
        Self { rate_limit, lasted: Duration::ZERO }
    }

    /// Records a new connection. Returns how long it must last before its backfill starts.
    pub fn connected(&mut self, now: Instant) -> Duration {
        let is_within_limit = self.rate_limit.try_record(1.0, now);
        if is_within_limit || self.lasted >= SHORT_CONNECTION {
            Duration::ZERO
        } else {
            2 * self.lasted
        }
    }

    pub const fn disconnected(&mut self, lasted: Duration) {
        self.lasted = lasted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays in milliseconds of five connections of this duration, at this interval.
    fn delays(lasted_ms: u64, interval_s: u64) -> [u128; 5] {
        let start = Instant::now();
        let mut limit = BackfillLimit::new(start);
        [0, 1, 2, 3, 4].map(|n| {
            let delay = limit.connected(start + Duration::from_secs(n * interval_s));
            limit.disconnected(Duration::from_millis(lasted_ms));
            delay.as_millis()
        })
    }

    #[test]
    fn connections_that_end_at_once_get_a_backfill_every_20_seconds() {
        assert_eq!(delays(200, 7), [0, 400, 400, 0, 400]);
        assert_eq!(delays(200, 21), [0; 5]);
        assert_eq!(delays(500, 1), [0; 5]);
    }
}
