//! The current time. Tests can freeze it, or let it follow tokio's paused time.

use std::{
    cell::Cell,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::Instant;

#[derive(Clone, Copy)]
enum Clock {
    System,
    Frozen(u64),
    /// The Unix seconds at an instant of tokio's clock.
    Tokio(u64, Instant),
}

thread_local! {
    static CLOCK: Cell<Clock> = const { Cell::new(Clock::System) };
}

/// Seconds since the Unix epoch; 0 if the clock is before that.
pub fn unix_now() -> u64 {
    since_epoch().as_secs()
}

/// Like [`unix_now`], with fractions of a second.
pub fn since_epoch() -> Duration {
    match CLOCK.get() {
        Clock::System => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        Clock::Frozen(seconds) => Duration::from_secs(seconds),
        Clock::Tokio(seconds, at) => Duration::from_secs(seconds) + at.elapsed(),
    }
}

/// Freezes this thread's clock. Tests of plugins use this to always get the same result for old events.
pub fn freeze_at(seconds: u64) {
    CLOCK.set(Clock::Frozen(seconds));
}

/// Lets this thread's clock advance with tokio's from now on, for tests in paused time.
pub fn follow_tokio() {
    CLOCK.set(Clock::Tokio(unix_now(), Instant::now()));
}
