//! CPU time limit of a plugin call.
//!
//! wasmtime's epochs measure wall-clock time, but on a busy machine a thread may not run for a while. So when
//! the epoch deadline is reached, [`Deadline::reached`] checks the CPU time of the thread, and extends the
//! deadline if the call has time left.

use std::time::{Duration, Instant};

use wasmtime::UpdateDeadline;

use super::engine;

/// A call ends after this many times its limit in wall-clock time, however little its thread ran.
pub const MAX_WALL_FACTOR: u32 = 40;

/// Time limit of the current call.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    limit: Duration,
    started_at: Instant,
    /// Set when the first half of the limit has passed: CPU time of the thread, and wall-clock time.
    late: Option<(Option<Duration>, Instant)>,
}

impl Deadline {
    /// Starts the limit of a call. Does not read the CPU time, because
    /// nearly all calls end before the first check.
    pub fn new(limit_ms: u64) -> Self {
        Self { limit: Duration::from_millis(limit_ms), started_at: Instant::now(), late: None }
    }

    /// Returns how long the call may still sleep or wait.
    pub fn left(&self) -> Duration {
        self.limit.saturating_sub(self.started_at.elapsed())
    }

    /// Returns the whole limit.
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the number of epochs until the first check, after half the limit.
    pub fn first_epochs(&self) -> u64 {
        engine::epochs(half(self.limit))
    }

    /// Ends the call or extends its deadline. Called on the thread of the call when the epoch deadline is
    /// reached.
    pub fn reached(&mut self) -> UpdateDeadline {
        let half_limit = Duration::from_millis(half(self.limit));
        let now = thread_time();
        let Some((then, since)) = self.late else {
            self.late = Some((now, Instant::now()));
            return UpdateDeadline::Continue(engine::epochs(half(self.limit)));
        };
        let ran = match (now, then) {
            (Some(now), Some(then)) => now.saturating_sub(then),
            _ => since.elapsed(),
        };
        if ran >= half_limit || since.elapsed() >= self.limit * MAX_WALL_FACTOR {
            return UpdateDeadline::Interrupt;
        }
        let left = u64::try_from((half_limit - ran).as_millis()).unwrap_or(u64::MAX);
        UpdateDeadline::Continue(engine::epochs(left))
    }
}

/// Measures what the host does for a plugin, by the same rule as [`Deadline`].
pub struct Stopwatch {
    started_at: Instant,
    cpu_time_at_start: Option<Duration>,
}

impl Stopwatch {
    pub fn start() -> Self {
        Self { started_at: Instant::now(), cpu_time_at_start: thread_time() }
    }

    /// Returns when this much time is used up, however little the thread runs.
    pub fn latest_end(&self, limit: Duration) -> Instant {
        let factor = if self.cpu_time_at_start.is_some() { MAX_WALL_FACTOR } else { 1 };
        self.started_at + limit * factor
    }

    /// Returns the time that counts towards a limit.
    pub fn used(&self) -> Duration {
        let elapsed = self.started_at.elapsed();
        match (self.cpu_time_at_start, thread_time()) {
            (Some(then), Some(now)) => now.saturating_sub(then).max(elapsed / MAX_WALL_FACTOR),
            _ => elapsed,
        }
    }
}

fn half(limit: Duration) -> u64 {
    u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).div_ceil(2)
}

/// Returns the CPU time of this thread, if the system reports it.
#[cfg(unix)]
pub fn thread_time() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Some(Duration::new(u64::try_from(time.tv_sec).ok()?, u32::try_from(time.tv_nsec).ok()?))
}

#[cfg(not(unix))]
pub fn thread_time() -> Option<Duration> {
    None
}
