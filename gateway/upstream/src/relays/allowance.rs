//! How many filters secondary work may send to a relay. Relays count them by address, so a gateway that reaches their limit
//! locks out the other devices of its home.
//!
//! The allowance is wide, unless the relay's program is known to be strict. It narrows when the relay reports a rate
//! limit, and widens again with each answer.

use std::time::Duration;

use tokio::time::Instant;

/// Filters at once, and per minute.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Rate {
    burst: f64,
    per_minute: f64,
}

const WIDE: Rate = Rate { burst: 300.0, per_minute: 600.0 };
/// khatru recommends 100, and 20 a minute, for all devices of an address.
const NARROW: Rate = Rate { burst: 60.0, per_minute: 12.0 };
/// It allows 30, and 5 a minute.
const WOT_RELAY: Rate = Rate { burst: 18.0, per_minute: 3.0 };
/// It allows 240 messages, and about 160 a minute. Each request takes two.
const NOSTREAM: Rate = Rate { burst: 100.0, per_minute: 60.0 };

/// Each answer multiplies a narrowed rate by this, while that keeps requests waiting.
const GROWTH: f64 = 1.02;
/// A rate that has hit the limit again is multiplied by this, and the result is never exceeded.
const CEILING_SHARE: f64 = 0.6;
/// A narrowed allowance saves up the filters of so many minutes.
const BURST_MINUTES: f64 = 5.0;
/// Relays count by the minute, so objections within this time are one.
const SAME_OBJECTION: Duration = Duration::from_secs(60);
pub(super) const FORGET_LIMIT_AFTER: Duration = Duration::from_secs(86_400);

pub(super) struct Allowance {
    /// What the relay's program allows.
    usual: Rate,
    narrowed: Option<Narrowed>,
    /// The filters that may be sent now. Negative after a request with more.
    left: f64,
    counted_at: Instant,
}

#[derive(Clone, Copy)]
struct Narrowed {
    per_minute: f64,
    ceiling: f64,
    since: Instant,
}

impl Allowance {
    pub fn new() -> Self {
        Self { usual: WIDE, narrowed: None, left: WIDE.burst, counted_at: Instant::now() }
    }

    /// Applies what is known of the program that the relay announces.
    pub fn set_software(&mut self, software: &str, has_path: bool) {
        self.usual = if software.contains("wot-relay") {
            WOT_RELAY
        } else if software.contains("nostream") {
            NOSTREAM
        } else if software.contains("pyramid") && has_path {
            NARROW
        } else {
            WIDE
        };
    }

    /// When the next request may be sent.
    pub fn next(&mut self, now: Instant) -> Instant {
        let rate = self.refill(now);
        let wait_s = (1.0 - self.left).max(0.0) * 60.0 / rate.per_minute;
        now + Duration::from_millis((wait_s * 1_000.0).round() as u64)
    }

    pub fn record_request(&mut self, filters: usize, now: Instant) {
        self.refill(now);
        self.left -= filters as f64;
    }

    pub fn record_answer(&mut self, now: Instant) {
        self.refill(now);
        if let Some(narrowed) = self.narrowed.as_mut().filter(|_| self.left < 1.0) {
            narrowed.per_minute = (narrowed.per_minute * GROWTH).min(narrowed.ceiling);
        }
    }

    pub fn record_objection(&mut self, now: Instant) {
        let rate = self.refill(now);
        self.left = self.left.min(0.0);

        // The first one may have been a busy moment, or another device.
        let ceiling = match self.narrowed {
            None => self.usual.per_minute,
            Some(narrowed) if now - narrowed.since < SAME_OBJECTION => return,
            Some(_) => (rate.per_minute * CEILING_SHARE).max(WOT_RELAY.per_minute),
        };
        let per_minute = ceiling.min(NARROW.per_minute);
        self.narrowed = Some(Narrowed { per_minute, ceiling, since: now });
    }

    /// The filters per minute, if the relay's objections have lowered them.
    pub fn narrowed_rate(&mut self, now: Instant) -> Option<usize> {
        let rate = self.refill(now);
        (rate.per_minute < self.usual.per_minute).then_some(rate.per_minute as usize)
    }

    /// Adds the filters of the time since the last call. Returns the present rate.
    fn refill(&mut self, now: Instant) -> Rate {
        self.narrowed.take_if(|narrowed| now - narrowed.since >= FORGET_LIMIT_AFTER);
        let rate = self.narrowed.map_or(self.usual, |Narrowed { per_minute, .. }| Rate {
            burst: self.usual.burst.min(BURST_MINUTES * per_minute),
            per_minute: self.usual.per_minute.min(per_minute),
        });

        let minutes = (now - self.counted_at).as_secs_f64() / 60.0;
        self.left = rate.burst.min(self.left + minutes * rate.per_minute);
        self.counted_at = now;
        rate
    }
}
