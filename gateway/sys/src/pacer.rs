//! Delays or refuses work so that it keeps to a rate.

use std::time::Duration;

use tokio::time::Instant;

use crate::leaky_bucket::LeakyBucket;

pub struct Pacer {
    done: LeakyBucket,
    per_second: f64,
    burst: f64,
}

impl Pacer {
    /// Allows `burst` units at once, and then the rate. A rate of 0 is unlimited.
    pub const fn new(per_second: f64, burst: f64, now: Instant) -> Self {
        Self { done: LeakyBucket::new(now), per_second, burst }
    }

    /// The same with a burst of one second's worth.
    pub fn with_rate(per_second: u32) -> Self {
        Self::new(per_second.into(), per_second.into(), Instant::now())
    }

    /// Changes the rate and the burst of [`Self::with_rate`]. Earlier work takes as long as before.
    pub fn set_rate(&mut self, per_second: u32) {
        self.done.level *= f64::from(per_second) / self.per_second.max(1.0);
        (self.per_second, self.burst) = (per_second.into(), per_second.into());
    }

    /// When the next unit of work may be done; `now` if at once.
    pub fn next(&mut self, now: Instant) -> Instant {
        if self.per_second == 0.0 {
            return now;
        }
        let over = (self.done.drain(self.per_second, now) + 1.0 - self.burst).max(0.0);
        now + Duration::from_secs_f64(over / self.per_second)
    }

    /// Counts work that was done or is scheduled.
    pub fn record(&mut self, units: f64, now: Instant) {
        if self.per_second != 0.0 {
            self.done.level = self.done.drain(self.per_second, now) + units;
        }
    }

    /// Counts work if all of it may be done now, and returns whether it may. More than a burst never may.
    pub fn try_record(&mut self, units: f64, now: Instant) -> bool {
        let fits =
            self.per_second == 0.0 || self.done.drain(self.per_second, now) + units <= self.burst;
        if fits {
            self.record(units, now);
        }
        fits
    }

    /// Schedules one unit of work, and returns when it may be done.
    pub fn reserve(&mut self, now: Instant) -> Instant {
        let due = self.next(now);
        self.record(1.0, now);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_applies_after_a_burst() {
        let start = Instant::now();
        let mut pacer = Pacer::new(500.0, 4.0, start);
        let mut now = start;
        for _ in 0..504 {
            now = pacer.next(now);
            pacer.record(1.0, now);
        }
        assert!((now - start).abs_diff(Duration::from_secs(1)) < Duration::from_millis(1));
    }

    #[test]
    fn refused_work_is_not_counted() {
        let now = Instant::now();
        let mut pacer = Pacer::new(2.0, 10.0, now);
        let fits = [11.0, 7.0, 4.0, 3.0, 1.0].map(|units| pacer.try_record(units, now));
        assert_eq!(fits, [false, true, false, true, false]);
        let later = now + Duration::from_secs(1);
        assert_eq!([3.0, 2.0].map(|units| pacer.try_record(units, later)), [false, true]);
        assert!(Pacer::with_rate(0).try_record(1e9, now));
    }

    #[test]
    fn an_idle_time_saves_only_one_burst() {
        let mut pacer = Pacer::with_rate(10);
        let now = Instant::now() + Duration::from_secs(5);
        let turns: Vec<_> = (0..30).map(|_| pacer.reserve(now)).collect();
        assert_eq!(turns.iter().filter(|&&due| due == now).count(), 10);
        assert_eq!(turns.last(), Some(&(now + Duration::from_secs(2))));
        pacer.set_rate(0);
        assert_eq!(pacer.reserve(now), now);
    }

    #[test]
    fn a_lower_rate_does_not_stall_after_a_burst() {
        let mut pacer = Pacer::with_rate(1_024);
        let now = Instant::now();
        pacer.record(1_024.0, now);
        pacer.set_rate(1);
        assert_eq!(pacer.reserve(now), now + Duration::from_secs(1));
    }

    #[test]
    fn unlimited_work_does_not_count_against_a_later_limit() {
        let mut pacer = Pacer::with_rate(0);
        let now = Instant::now();
        assert!((0..1_000).all(|_| pacer.reserve(now) == now));
        pacer.set_rate(1);
        assert_eq!([pacer.reserve(now), pacer.reserve(now)], [now, now + Duration::from_secs(1)]);
    }
}
