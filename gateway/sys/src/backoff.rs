//! Exponential backoff.

use std::time::Duration;

/// The first delay, doubled so many times, but at most `max`.
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

/// A pause that is up to a quarter shorter, so that what has failed together is not retried together.
pub fn with_jitter(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.75..=1.0))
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
