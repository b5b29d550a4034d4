//! Exponential backoff.
//!
//! A loop that retries keeps a [`Backoff`]. A schedule that has only a count of failures, as in a table, computes
//! the same delays with [`doubled`].

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// The delays of a loop that never gives up. Each is twice as long as the previous one, up to a maximum.
pub struct Backoff {
    builder: ExponentialBuilder,
    delays: ExponentialBackoff,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration) -> Self {
        let builder = ExponentialBuilder::new()
            .with_min_delay(first.min(max))
            .with_max_delay(max)
            .without_max_times();
        Self { builder, delays: builder.build() }
    }

    pub fn next_delay(&mut self) -> Duration {
        self.delays.next().expect("the number of delays has no limit")
    }

    /// Begins with the first delay again.
    pub fn reset(&mut self) {
        self.delays = self.builder.build();
    }
}

/// The first delay, doubled so many times, but at most `max`.
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

/// A pause that is up to a quarter shorter, so that what has failed together is not retried together. The jitter of
/// backon adds time instead, and would double the documented maximums.
pub fn with_jitter(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.75..=1.0))
}

#[test]
fn a_loop_gets_the_delays_of_a_schedule_until_it_is_reset() {
    let first = Duration::from_secs(3);
    let max = Duration::from_secs(3_600);
    let mut backoff = Backoff::new(first, max);
    for failures in 0..100 {
        assert_eq!(backoff.next_delay(), doubled(first, failures, max));
    }
    backoff.reset();
    assert_eq!(backoff.next_delay(), first);
}

#[test]
fn delays_double_up_to_the_maximum() {
    let delay = |times| doubled(Duration::from_secs(3), times, Duration::from_secs(20)).as_secs();
    assert_eq!([0, 1, 2, 3, u32::MAX].map(delay), [3, 6, 12, 20, 20]);
}

#[test]
fn jitter_varies_a_pause_by_up_to_a_quarter() {
    let pause = Duration::from_secs(100);
    let pauses: Vec<_> = (0..100).map(|_| with_jitter(pause)).collect();
    let allowed = Duration::from_secs(75)..=pause;
    assert!(pauses.iter().all(|pause| allowed.contains(pause)), "{pauses:?}");
    assert!(pauses.iter().any(|pause| *pause != pauses[0]), "{pauses:?}");
}
