//! Measures how long slow readers kept us from reading a connection. This time does not count towards
//! timeouts, because the relay's answers wait in our buffers.

use std::{future::Future, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// How often a timeout is checked while its clock is stopped.
const CLOCK_GRANULARITY: Duration = Duration::from_millis(50);

/// The stalls of one connection.
#[derive(Debug, Default)]
pub(super) struct Stalls(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    ended: Duration,
    since: Option<Instant>,
}

impl Stalls {
    /// Starts a stall: nothing is read from now on.
    pub fn begin(&self) {
        self.state().since.get_or_insert_with(Instant::now);
    }

    /// Ends the stall, and returns how long it lasted.
    pub fn end(&self) -> Duration {
        let mut state = self.state();
        let lasted = state.since.take().map_or(Duration::ZERO, |since| since.elapsed());
        state.ended += lasted;
        lasted
    }

    /// Duration of all stalls so far, including the current one.
    pub fn total(&self) -> Duration {
        let state = self.state();
        state.ended + state.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits up to `after`, not counting stalls. `None` on a timeout.
    pub async fn timeout<T>(&self, after: Duration, what: impl Future<Output = T>) -> Option<T> {
        let (started_at, before) = (Instant::now(), self.total());
        tokio::pin!(what);
        loop {
            let waited = started_at.elapsed().saturating_sub(self.total().saturating_sub(before));
            let left = after.saturating_sub(waited);
            if left.is_zero() {
                return None;
            }
            tokio::select! {
                biased;
                value = &mut what => return Some(value),
                () = sleep(left.max(CLOCK_GRANULARITY)) => {}
            }
        }
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalls_do_not_count_towards_a_timeout() {
        let stalls = Stalls::default();
        let answer = Duration::from_secs(10);
        assert_eq!(stalls.timeout(answer, std::future::pending::<()>()).await, None);
        let started_at = Instant::now();
        let stalled = async {
            sleep(Duration::from_secs(5)).await;
            stalls.begin();
            sleep(Duration::from_secs(60)).await;
            assert_eq!(stalls.end(), Duration::from_secs(60));
            sleep(Duration::from_secs(4)).await;
            7
        };
        assert_eq!(stalls.timeout(answer, stalled).await, Some(7));
        assert_eq!(stalls.total(), Duration::from_secs(60));
        assert_eq!(started_at.elapsed(), Duration::from_secs(69));
    }
}
