//! Slows new events down while they arrive faster than old ones can be removed. Without this, a long import
//! would exceed the retention limits without bound.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::{Condvar, Mutex};

/// This many new events start a round of maintenance early.
const EVENTS_PER_ROUND: u64 = 8_192;
/// New events that do not wait after a removal has begun.
const BURST: u64 = 2_048;
/// After the burst, one new event is admitted for this many removed rows.
const ROWS_PER_EVENT: u64 = 4;
/// If nothing is removed for this long, some events are admitted anyway.
const MAX_WAIT: Duration = Duration::from_secs(1);
const EVENTS_AFTER_TIMEOUT: u64 = 128;

/// Shared by the pipeline workers and the maintenance thread.
pub(crate) struct Backpressure {
    state: Mutex<State>,
    changed: Condvar,
    due: (Sender<()>, Receiver<()>),
}

#[derive(Default)]
struct State {
    /// New events since the current or last round began.
    admitted: u64,
    /// How many more may follow; no limit unless rows are being removed.
    allowance: Option<u64>,
    /// Events had to wait, and many have arrived in each round since.
    is_flood: bool,
}

impl Backpressure {
    pub fn new() -> Self {
        Self { state: Mutex::default(), changed: Condvar::new(), due: bounded(1) }
    }

    /// Counts a new event. Blocks while removal is behind.
    pub fn admit(&self) {
        let mut state = self.state.lock();
        if state.allowance == Some(0) {
            if !state.is_flood {
                tracing::debug!(
                    "events arrive faster than old ones are removed; slowing them down"
                );
            }
            state.is_flood = true;
            self.changed.wait_while_for(&mut state, |state| state.allowance == Some(0), MAX_WAIT);
        }
        state.allowance =
            state.allowance.map(|left| left.checked_sub(1).unwrap_or(EVENTS_AFTER_TIMEOUT));
        state.admitted += 1;
        if state.admitted == EVENTS_PER_ROUND {
            let _ = self.due.0.try_send(());
        }
    }

    /// Gets a message when enough new events have arrived for another round.
    pub fn due(&self) -> Receiver<()> {
        self.due.1.clone()
    }

    pub fn begin_round(&self) {
        let mut state = self.state.lock();
        let _ = self.due.1.try_recv();
        *state = State {
            is_flood: state.is_flood && state.admitted >= EVENTS_PER_ROUND,
            ..State::default()
        };
    }

    /// Limits new events in proportion to the rows that are about to be removed.
    pub fn removing(&self, rows: usize) {
        let mut state = self.state.lock();
        state.allowance = Some(state.allowance.unwrap_or(BURST) + rows as u64 / ROWS_PER_EVENT);
        self.changed.notify_all();
    }

    /// Ends the limit.
    pub fn release(&self) {
        self.state.lock().allowance = None;
        self.changed.notify_all();
    }

    /// Whether so many events arrive that removal must not pause.
    pub fn is_flood(&self) -> bool {
        self.state.lock().is_flood
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn events_wait_for_removal_but_not_forever() {
        let pressure = Backpressure::new();
        pressure.removing(400);
        (0..BURST + 100).for_each(|_| pressure.admit());
        assert!(!pressure.is_flood());
        let started = Instant::now();
        pressure.admit();
        assert!(pressure.is_flood() && started.elapsed() >= MAX_WAIT);
    }

    #[test]
    fn many_events_start_a_round_and_do_not_wait_without_removal() {
        let pressure = Backpressure::new();
        pressure.removing(0);
        pressure.release();
        (1..EVENTS_PER_ROUND).for_each(|_| pressure.admit());
        assert!(!pressure.is_flood() && pressure.due().is_empty());
        pressure.admit();
        assert_eq!(pressure.due().len(), 1);
    }
}
