//! Exponential backoff.

use std::time::Duration;

/// The first delay, doubled so many times, but at most `max`.
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

#[test]
fn delays_double_up_to_the_maximum() {
    let delay = |times| doubled(Duration::from_secs(3), times, Duration::from_secs(20)).as_secs();
    assert_eq!([0, 1, 2, 3, u32::MAX].map(delay), [3, 6, 12, 20, 20]);
}
