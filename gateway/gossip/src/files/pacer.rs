//! Slows the sending of files when the round-trip time grows, as LEDBAT does (RFC 6817).
//!
//! QUIC alone fills the queue of a slow uplink until it overflows, and notes would wait in that queue.

use std::time::Duration;

use iroh::{TransportAddr, endpoint::Connection};
use tokio::time::Instant;

/// What is sent at once.
pub const BURST_BYTES: usize = 8 << 10;
/// How much the queue may add to the round-trip time.
const TARGET_DELAY: Duration = Duration::from_millis(15);
/// Bytes for each round trip. The minimum keeps a transfer going when other traffic fills the queue.
const MIN_WINDOW: f64 = 24_000.0;
const MAX_WINDOW: f64 = 4_000_000.0;
/// The largest share by which the window changes in one round trip.
const GAIN: f64 = 0.1;
/// Timers are coarse, so a sender may catch up by this much.
const MAX_LAG: Duration = Duration::from_millis(4);

/// One for each connection, because a later transfer would take the queue of an earlier one for distance.
pub struct Pacer {
    path: Option<TransportAddr>,
    min_rtt: Duration,
    window: f64,
    next_at: Instant,
}

impl Pacer {
    pub fn new() -> Self {
        Self { path: None, min_rtt: Duration::MAX, window: MIN_WINDOW, next_at: Instant::now() }
    }

    /// Returns how long to wait before sending these bytes.
    pub fn delay(&mut self, connection: &Connection, bytes: usize) -> Duration {
        let paths = connection.paths();
        let Some(path) = paths.iter().find(|path| path.is_selected()) else {
            return Duration::ZERO;
        };
        if self.path.as_ref() != Some(path.remote_addr()) {
            *self = Self { path: Some(path.remote_addr().clone()), ..Self::new() };
        }
        self.delay_at(Instant::now(), path.rtt(), bytes)
    }

    fn delay_at(&mut self, now: Instant, rtt: Duration, bytes: usize) -> Duration {
        self.min_rtt = self.min_rtt.min(rtt);
        let queued = rtt - self.min_rtt;
        let below_target = 1.0 - queued.div_duration_f64(TARGET_DELAY);
        self.window += GAIN * below_target.max(-1.0) * bytes as f64;
        self.window = self.window.clamp(MIN_WINDOW, MAX_WINDOW);
        let send_at = self.next_at.max(now - MAX_LAG);
        // On a short path, the first window would otherwise leave before any queue shows.
        let round_trip = self.min_rtt.max(TARGET_DELAY) + queued;
        self.next_at = send_at + round_trip.mul_f64(bytes as f64 / self.window);
        send_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_uses_the_link_and_keeps_its_queue_short() {
        for (megabits, distance_ms) in [(10, 30), (20, 1), (20, 100), (100, 20)] {
            let burst = Duration::from_micros(8 * BURST_BYTES as u64 / megabits);
            let distance = Duration::from_millis(distance_ms);
            let mut pacer = Pacer::new();
            let started_at = Instant::now();
            let mut now = started_at;
            let mut link_free_at = now;
            // When each acknowledgement arrives, and the round-trip time that it shows.
            let mut acks = vec![(now, distance)];
            for _ in 0..6_000 {
                let (_, rtt) = acks.iter().rfind(|(at, _)| *at <= now).unwrap();
                now += pacer.delay_at(now, *rtt, BURST_BYTES);
                let queued = link_free_at - now;
                link_free_at = now + queued + burst;
                acks.push((now + queued + distance, queued + distance));
            }
            let late =
                acks.iter().filter(|(_, rtt)| *rtt > distance + Duration::from_millis(50)).count();
            assert!(late < acks.len() / 100, "{late} late at {megabits} Mbit/s");
            let used = (burst * 6_000).div_duration_f64(now - started_at);
            assert!(used > 0.85, "{used} of {megabits} Mbit/s at {distance:?}");
        }
    }
}
