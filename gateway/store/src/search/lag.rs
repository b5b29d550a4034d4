//! Measures the lag of the search index, and throttles the writer to keep it below one second.
//!
//! Events can arrive faster than they are indexed. The writer then waits briefly before its next group, which
//! gives the index time and a CPU core.
//!
//! Few events are indexed with a delay, which does not count as lag. A search ends the delay and waits.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::Seq;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::indexer::FAR;

/// The writer waits when the oldest unindexed entry is this old. The rest of the second is for entries that
/// were committed before.
const MAX_LAG: Duration = Duration::from_millis(400);
/// The writer does not wait for fewer entries than this, because then their number is not the cause of the
/// lag.
const MIN_ENTRIES_BEHIND: Seq = 2_048;
/// Maximum wait before each group, so that a stalled index cannot stop the writer.
const MAX_WAIT: Duration = Duration::from_millis(250);
/// A search waits for entries of this age. Frequent searches keep the index fresher than that, and never wait.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// Limit on that wait, because it occupies a reader thread.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(750);
/// Limit on marks, and their minimum distance in time.
const MARKS: usize = 64;
const MIN_MARK_INTERVAL: Duration = Duration::from_millis(20);

/// Shared by the writer, the indexing thread and searches.
#[derive(Default)]
pub(crate) struct Lag {
    state: Mutex<State>,
    moved: Condvar,
}

impl Lag {
    /// Records that the writer has committed everything up to this position.
    pub fn committed(&self, head: Seq) {
        self.lock().mark(head, Instant::now());
    }

    /// Records that everything up to `cursor` is indexed, and that the log ends at `head`.
    pub fn reached(&self, cursor: Seq, head: Seq) {
        self.lock().reach(cursor, head, Instant::now());
        self.moved.notify_all();
    }

    /// Stops throttling after indexing has failed, until it catches up again.
    pub fn stop_throttling(&self) {
        self.lock().follows = false;
        self.moved.notify_all();
    }

    /// Blocks the writer while the index is too far behind.
    pub fn throttle_writer(&self) {
        let mut state = self.lock();
        let started_at = Instant::now();
        if !state.is_too_long(started_at) {
            return;
        }
        let is_too_long = |state: &mut State| state.is_too_long(Instant::now());
        self.moved.wait_while_for(&mut state, is_too_long, MAX_WAIT);
        tracing::debug!(waited = ?started_at.elapsed(), "the writer waited for the search index");
    }

    /// Blocks a search while entries up to `until` are missing because their indexing was delayed.
    pub fn wait_for_delayed(&self, until: Seq) {
        let (mut state, now) = (self.lock(), Instant::now());
        let is_stale = |state: &mut State| state.cursor < until && state.is_stale(now);
        self.moved.wait_while_for(&mut state, is_stale, SEARCH_TIMEOUT);
    }

    /// Runs `wait`, in which the indexing thread delays entries on purpose. Their lag starts afterwards.
    pub fn excluding<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.lock().is_idle = true;
        let result = wait();
        let mut state = self.lock();
        state.is_idle = false;
        state.resumed_at = Some(Instant::now());
        result
    }

    /// Everything up to this position is indexed.
    pub fn cursor(&self) -> Seq {
        self.lock().cursor
    }

    /// The number of entries that are due to be indexed, and for how long the oldest has been.
    pub fn now(&self) -> (Seq, Duration) {
        let state = self.lock();
        (if state.is_idle { 0 } else { state.entries() }, state.age(Instant::now()))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[derive(Default)]
struct State {
    /// Log positions that are not indexed yet, with their commit times, oldest first. Positions committed
    /// shortly after a mark extend it.
    marks: VecDeque<(Seq, Instant)>,
    cursor: Seq,
    /// Whether the index has caught up once. An index that is being built does not throttle the writer.
    follows: bool,
    /// Whether the indexing thread waits until entries are due, and when it last stopped waiting.
    is_idle: bool,
    resumed_at: Option<Instant>,
}

impl State {
    fn mark(&mut self, head: Seq, now: Instant) {
        if head <= self.cursor {
            return;
        }
        let is_full = self.marks.len() >= MARKS;
        match self.marks.back_mut() {
            Some((seq, at)) if is_full || now.duration_since(*at) < MIN_MARK_INTERVAL => {
                *seq = head.max(*seq)
            }
            _ => self.marks.push_back((head, now)),
        }
    }

    fn reach(&mut self, cursor: Seq, head: Seq, now: Instant) {
        self.cursor = cursor;
        while self.marks.pop_front_if(|(seq, _)| *seq <= cursor).is_some() {}
        if self.marks.is_empty() {
            // Committed before this process started, or before the index was lost.
            self.mark(head, now);
        }
        self.follows |= head.saturating_sub(cursor) < FAR;
    }

    fn entries(&self) -> Seq {
        self.marks.back().map_or(0, |(head, _)| head.saturating_sub(self.cursor))
    }

    fn age(&self, now: Instant) -> Duration {
        match self.marks.front() {
            Some(&(_, at)) if !self.is_idle => {
                now.duration_since(at.max(self.resumed_at.unwrap_or(at)))
            }
            _ => Duration::ZERO,
        }
    }

    /// Whether a few old entries are missing. Many indicate a flood, in which searches do not wait.
    fn is_stale(&self, now: Instant) -> bool {
        self.follows
            && self.entries() < MIN_ENTRIES_BEHIND
            && self.marks.front().is_some_and(|(_, at)| now.duration_since(*at) >= STALE_AFTER)
    }

    fn is_too_long(&self, now: Instant) -> bool {
        self.follows && self.entries() >= MIN_ENTRIES_BEHIND && self.age(now) >= MAX_LAG
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_entry() {
        let start = Instant::now();
        let mut state = State::default();
        // Every entry is indexed 100 ms after its commit, and the index is never up to date.
        for ms in 0..100_000 {
            let now = start + Duration::from_millis(ms);
            state.mark(ms + 1, now);
            state.reach(ms.saturating_sub(100), ms + 1, now);
            let behind = state.age(now).as_millis();
            assert!(ms < 200 || (100..=120).contains(&behind), "{behind} ms behind after {ms} ms");
        }
        // A stalled index: few marks are kept, and the oldest one determines the lag.
        for ms in 100_000..200_000 {
            state.mark(ms + 1, start + Duration::from_millis(ms));
        }
        assert_eq!((state.marks.len(), state.entries()), (MARKS, 100_101));
        let end = start + Duration::from_millis(200_000);
        assert!(state.age(end) >= Duration::from_secs(100), "{:?}", state.age(end));
        state.reach(200_000, 200_000, end);
        assert_eq!((state.entries(), state.age(end)), (0, Duration::ZERO));
    }

    #[test]
    fn the_delay_is_no_lag_but_a_search_waits_for_it() {
        let lag = Lag::default();
        lag.reached(0, 0);
        let long_ago = Instant::now().checked_sub(2 * MAX_LAG).unwrap();
        lag.lock().mark(1, long_ago);
        assert_eq!(lag.excluding(|| lag.now()), (0, Duration::ZERO));
        let state = lag.lock();
        let resumed_at = state.resumed_at.unwrap();
        assert_eq!(state.age(resumed_at + MAX_LAG), MAX_LAG);
        assert!(state.is_stale(resumed_at) && !state.is_stale(long_ago));
    }

    /// The index processes 17 entries per millisecond, and the writer could commit 28.
    #[test]
    fn the_writer_is_throttled_just_enough_for_a_slow_index() {
        const MS: u64 = 10_000;
        let start = Instant::now();
        let mut state = State::default();
        state.reach(0, 0, start);
        let (mut head, mut longest) = (0, Duration::ZERO);
        // The current transaction of the index: its last position and its end time.
        let (mut until, mut ends) = (0, 150);
        for ms in 0..MS {
            let now = start + Duration::from_millis(ms);
            if !state.is_too_long(now) {
                head += 28;
                state.mark(head, now);
            }
            if ms >= ends {
                longest = longest.max(state.age(now));
                state.reach(until, head, now);
                until = head.min(until + 4_096);
                ends = ms + 1 + (until - state.cursor + 100) / 17;
            }
        }
        assert!(longest < Duration::from_secs(1), "{longest:?}");
        assert!(head > MS * 17 * 9 / 10, "{head}");
    }

    #[test]
    fn the_writer_waits_only_for_an_active_index_and_not_forever() {
        let lag = Lag::default();
        let long_ago = Instant::now().checked_sub(2 * MAX_LAG).unwrap();
        lag.lock().mark(2 * FAR, long_ago);
        let would_hold = || lag.lock().is_too_long(Instant::now());
        // The index is being built.
        lag.reached(1, 2 * FAR);
        assert!(!would_hold());
        // It has caught up, and then stalls.
        lag.reached(2 * FAR - MIN_ENTRIES_BEHIND, 2 * FAR);
        assert!(would_hold());
        let started_at = Instant::now();
        lag.throttle_writer();
        assert!(started_at.elapsed() >= MAX_WAIT);
        // Too few entries.
        lag.reached(2 * FAR - MIN_ENTRIES_BEHIND + 1, 2 * FAR);
        assert!(!would_hold());
        lag.reached(2 * FAR - MIN_ENTRIES_BEHIND, 2 * FAR);
        lag.stop_throttling();
        assert!(!would_hold());
    }
}
