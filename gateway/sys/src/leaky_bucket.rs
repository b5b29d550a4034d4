//! A leaky bucket, for rate limits: work raises its level, and time drains it.

use tokio::time::Instant;

pub struct LeakyBucket {
    pub level: f64,
    drained_at: Instant,
}

impl LeakyBucket {
    pub const fn new(now: Instant) -> Self {
        Self { level: 0.0, drained_at: now }
    }

    pub const fn drained_at(&self) -> Instant {
        self.drained_at
    }

    /// Drains it for the time since the last call, and returns the level.
    pub fn drain(&mut self, per_second: f64, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.drained_at).as_secs_f64();
        (self.level, self.drained_at) = ((self.level - elapsed * per_second).max(0.0), now);
        self.level
    }
}
