//! Limits the events that a relay has not answered yet. All connections to it share this.
//!
//! When a relay reaches its rate limit, it refuses all that are in flight, and some ban the address after ten refusals
//! in a row. So the window is narrow until the relay has shown that it takes many events quickly.

use std::time::Duration;

use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

use crate::relays::Priority;

/// This leaves five attempts for the pauses that follow, which add up to more than a minute by the sixth.
const NARROW: usize = 4;
/// So many events must be accepted within so much time for the window to widen.
const LONG_RUN: (u32, Duration) = (128, Duration::from_secs(60));
/// After a rate limit, the window does not widen for this long.
const CAUTION: Duration = Duration::from_secs(600);
/// After a rate limit, events go one at a time until so many are accepted.
const SINGLE_EVENTS: u32 = 16;

#[derive(Default)]
pub(in crate::relays) struct SendWindow {
    state: watch::Sender<State>,
    /// Events get their places in the order of these locks. The owners' do not queue behind a stream's backlog.
    owners_queue: Mutex<()>,
    others_queue: Mutex<()>,
}

#[derive(Default)]
struct State {
    in_flight: usize,
    /// Then only the limits of the callers apply.
    is_wide: bool,
    /// When the present run of accepted events began, and its length.
    run: Option<(Instant, u32)>,
    limited_at: Option<Instant>,
    single_events_left: u32,
}

impl State {
    const fn has_room(&self) -> bool {
        let size = if self.single_events_left > 0 { 1 } else { NARROW };
        self.is_wide || self.in_flight < size
    }
}

/// The place of one event, until it is dropped.
pub(in crate::relays) struct WindowPermit<'w>(&'w SendWindow);

impl Drop for WindowPermit<'_> {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.in_flight -= 1);
    }
}

impl SendWindow {
    /// Waits until one more event may be in flight. Safe to cancel.
    pub async fn acquire(&self, priority: Priority) -> WindowPermit<'_> {
        let _among_others = match priority {
            Priority::Probe | Priority::Owner => None,
            Priority::Live | Priority::History => Some(self.others_queue.lock().await),
        };
        let _first_in_line = self.owners_queue.lock().await;

        // Never fails: `self` holds the sender.
        drop(self.state.subscribe().wait_for(State::has_room).await);
        self.state.send_modify(|state| state.in_flight += 1);
        WindowPermit(self)
    }

    /// Records that the relay has accepted a new event. Some answer a duplicate before they check the rate.
    pub fn record_accepted(&self) {
        let (min_events, max_time) = LONG_RUN;
        self.state.send_modify(|state| {
            state.single_events_left = state.single_events_left.saturating_sub(1);
            state.run.take_if(|(began_at, _)| began_at.elapsed() > max_time);
            let (_, length) = state.run.get_or_insert((Instant::now(), 0));
            *length += 1;

            let is_cautious = state.limited_at.is_some_and(|at| at.elapsed() < CAUTION);
            state.is_wide |= *length >= min_events && !is_cautious;
        });
    }

    pub fn record_rate_limit(&self) {
        self.state.send_modify(|state| {
            state.is_wide = false;
            state.run = None;
            state.limited_at = Some(Instant::now());
            state.single_events_left = SINGLE_EVENTS;
        });
    }
}
