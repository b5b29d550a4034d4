//! The current time. Tests can freeze it, or let it follow tokio's paused time.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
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

/// The time of all threads that follow the system's clock, in Unix seconds, unless it is [`NOT_SIMULATED`].
static SIMULATED: AtomicU64 = AtomicU64::new(NOT_SIMULATED);
const NOT_SIMULATED: u64 = u64::MAX;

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
        Clock::System => match SIMULATED.load(Ordering::Relaxed) {
            NOT_SIMULATED => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            seconds => Duration::from_secs(seconds),
        },
        Clock::Frozen(seconds) => Duration::from_secs(seconds),
        Clock::Tokio(seconds, at) => Duration::from_secs(seconds) + at.elapsed(),
    }
}

/// Stops the clock of the whole process at this time. Only the command `plugin test` may do that.
pub fn simulate(seconds: u64) {
    SIMULATED.store(seconds.min(NOT_SIMULATED - 1), Ordering::Relaxed);
}

/// Freezes this thread's clock, for unit tests.
pub fn freeze_at(seconds: u64) {
    CLOCK.set(Clock::Frozen(seconds));
}

/// Lets this thread's clock advance with tokio's from now on, for tests in paused time.
pub fn follow_tokio() {
    CLOCK.set(Clock::Tokio(unix_now(), Instant::now()));
}
