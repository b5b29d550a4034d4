//! Decides when a message may be sent to a relay. All connections to it share this.
//!
//! Nothing waits until the relay objects. Then there is a pause, and after it a least interval between messages,
//! which shrinks with each answer. Secondary work also keeps to an [`Allowance`] from the start.
//!
//! The owners' events go first, then requests for live events, then requests for history.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_sys::backoff::doubled;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::allowance::{Allowance, FORGET_LIMIT_AFTER};

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Relays limit events by the minute or longer, and some ban for repeated attempts.
const MAX_EVENT_PAUSE: Duration = Duration::from_secs(300);
/// If a relay objects again after fewer events, the pause that has helped is repeated, up to 32 seconds. nostream
/// counts refused events, too, so shorter pauses would use up its limit.
const FEW_EVENTS: u32 = 10;
const MAX_KEPT_DOUBLINGS: u32 = 5;
/// Requests wait this long at most for a refused event, in case both have the same limit.
const MAX_WAIT_FOR_EVENT: Duration = Duration::from_secs(8);
/// The interval after the first objection. Each further one doubles it, unless it follows at once.
const FIRST_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(3);
/// Each answer multiplies the interval by this, until it is too short to matter.
const INTERVAL_DECAY: f64 = 0.98;
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// From this objection to requests on, they stay further apart than they were at the time, by this factor.
const REPEATED_OBJECTIONS: u32 = 3;
const INTERVAL_MARGIN: f64 = 1.25;
/// An objection is forgotten this long after its pause.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// History that has waited this long goes before live reading, so that it cannot starve.
const HISTORY_HANDICAP: Duration = Duration::from_secs(60);
/// Time for a message of a higher rank to take its turn.
const YIELD_DELAY: Duration = Duration::from_millis(10);

/// Which messages go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Shows that the answers before it were whole, which it does only if it follows at once.
    Probe,
    /// An owner's events, and the lookups that they wait for.
    Owner,
    Live,
    History,
}

/// The messages that an objection is about. Most relays limit events and requests separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Events,
    Requests,
    /// A NOTICE does not say.
    All,
}

/// A message that waits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    pub lane: Lane,
    pub priority: Priority,
    /// How much of the allowance of secondary work it takes.
    pub secondary_filters: usize,
}

/// The order of waiting messages: the owners' first, then by time, then by arrival.
type Rank = (bool, Instant, u64);

pub(super) struct Pacing(Mutex<State>);

struct State {
    pending: BTreeMap<Rank, Ticket>,
    arrivals: u64,
    pauses: [Option<Pause>; 3],
    interval: Duration,
    sent_at: Instant,
    allowance: Allowance,
    request_limit: Option<RequestLimit>,
}

/// What the objections to requests have shown.
#[derive(Clone, Copy)]
struct RequestLimit {
    objections: u32,
    objected_at: Instant,
    min_interval: Duration,
}

#[derive(Clone, Copy)]
struct Pause {
    since: Instant,
    until: Instant,
    /// How often the first pause was doubled for this one.
    doublings: u32,
    /// Messages that the relay has answered after it.
    answers: u32,
}

/// Takes a ticket out of the queue when its wait ends, or is cancelled.
struct PendingGuard<'p>(&'p Pacing, Rank);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().pending.remove(&self.1);
    }
}

impl Pacing {
    pub fn new() -> Self {
        Self(Mutex::new(State {
            pending: BTreeMap::new(),
            arrivals: 0,
            pauses: [None; 3],
            interval: Duration::ZERO,
            sent_at: Instant::now(),
            allowance: Allowance::new(),
            request_limit: None,
        }))
    }

    /// Chooses the allowance of secondary work by the program that the relay announces.
    pub fn set_software(&self, software: Option<&str>, has_path: bool) {
        self.0.lock().allowance.set_software(software.unwrap_or_default(), has_path);
    }

    /// The filters per minute of secondary work, if the relay's objections have lowered them.
    pub fn narrowed_allowance(&self) -> Option<usize> {
        self.0.lock().allowance.narrowed_rate(Instant::now())
    }

    /// Waits until the message may be sent, and counts it as sent. Safe to cancel.
    pub async fn wait(&self, ticket: Ticket) {
        let guard = PendingGuard(self, self.0.lock().enqueue(ticket));
        let mut has_yielded = false;
        loop {
            let now = Instant::now();
            let due = {
                let mut state = self.0.lock();
                let due = state.due(ticket, now);
                if due <= now && (has_yielded || !state.is_any_due_before(guard.1, now)) {
                    state.sent_at = now;
                    state.allowance.record_request(ticket.secondary_filters, now);
                    return;
                }
                due
            };
            has_yielded = due <= now;
            if has_yielded {
                sleep(YIELD_DELAY).await;
            } else {
                sleep_until(due).await;
            }
        }
    }

    /// When the message could be sent, if no other waits.
    pub fn due(&self, ticket: Ticket) -> Instant {
        self.0.lock().due(ticket, Instant::now())
    }

    /// The end of the pause for events, if there is one.
    pub fn events_paused_until(&self) -> Option<Instant> {
        self.0.lock().paused_until(Lane::Events).filter(|until| *until > Instant::now())
    }

    /// Whether a NOTICE has objected to the rate since this time. It explains a missing answer.
    pub fn has_notice_since(&self, sent_at: Instant) -> bool {
        self.0.lock().pauses[Lane::All as usize].is_some_and(|pause| pause.until > sent_at)
    }

    /// Records that the relay has refused a message for its rate. Those that were in flight together count once.
    /// Returns the pause, if a new one begins.
    pub fn record_objection(&self, lane: Lane, sent_at: Instant) -> Option<Duration> {
        let mut state = self.0.lock();
        let now = Instant::now();
        state.forget_old_objections(now);
        let previous = state.pauses[lane as usize];
        if previous.is_some_and(|pause| sent_at < pause.until) {
            return None;
        }
        let doublings = match previous {
            Some(Pause { answers: 0, doublings, .. }) => doublings.saturating_add(1),
            Some(Pause { answers: ..FEW_EVENTS, doublings, .. }) if lane == Lane::Events => {
                doublings.min(MAX_KEPT_DOUBLINGS)
            }
            _ => 0,
        };
        if lane != Lane::Events {
            state.allowance.record_objection(now);
        }
        if previous.is_none_or(|pause| pause.answers > 0) {
            if lane != Lane::Events {
                state.raise_min_interval(now);
            }
            state.interval = (state.interval * 2).clamp(FIRST_INTERVAL, MAX_INTERVAL);
        }
        let max = if lane == Lane::Events { MAX_EVENT_PAUSE } else { MAX_PAUSE };
        let until = now + doubled(MIN_PAUSE, doublings, max);
        state.pauses[lane as usize] = Some(Pause { since: now, until, doublings, answers: 0 });
        Some(until - now)
    }

    /// Records that the relay has answered a message without objecting.
    pub fn record_answer(&self, lane: Lane, sent_at: Instant) {
        let mut state = self.0.lock();
        for lane in [lane, Lane::All] {
            if let Some(pause) = &mut state.pauses[lane as usize]
                && sent_at >= pause.until
            {
                pause.answers = pause.answers.saturating_add(1);
            }
        }
        if lane == Lane::Requests {
            state.allowance.record_answer(Instant::now());
        }
        state.interval = state.interval.mul_f64(INTERVAL_DECAY);
        if state.interval < MIN_INTERVAL {
            state.interval = Duration::ZERO;
        }
    }
}

impl State {
    fn enqueue(&mut self, ticket: Ticket) -> Rank {
        let now = Instant::now();
        self.forget_old_objections(now);
        self.arrivals += 1;
        let rank = match ticket.priority {
            Priority::Probe | Priority::Owner => (false, now, self.arrivals),
            Priority::Live => (true, now, self.arrivals),
            Priority::History => (true, now + HISTORY_HANDICAP, self.arrivals),
        };
        self.pending.insert(rank, ticket);
        rank
    }

    /// Keeps requests below a limit that they have hit repeatedly.
    fn raise_min_interval(&mut self, now: Instant) {
        let first = RequestLimit { objections: 0, objected_at: now, min_interval: Duration::ZERO };
        let limit = self.request_limit.get_or_insert(first);
        limit.objections += 1;
        limit.objected_at = now;
        if limit.objections >= REPEATED_OBJECTIONS {
            let too_short = self.interval.max(limit.min_interval);
            limit.min_interval = too_short.mul_f64(INTERVAL_MARGIN).min(MAX_INTERVAL);
        }
    }

    fn forget_old_objections(&mut self, now: Instant) {
        self.request_limit.take_if(|limit| limit.objected_at + FORGET_LIMIT_AFTER <= now);
        if self.pauses.iter().flatten().all(|pause| pause.until + FORGET_AFTER <= now) {
            self.pauses = [None; 3];
            self.interval = Duration::ZERO;
        }
    }

    fn paused_until(&self, lane: Lane) -> Option<Instant> {
        let until = |lane: Lane| self.pauses[lane as usize].map(|pause| pause.until);
        let for_event = self.pauses[Lane::Events as usize]
            .map(|pause| pause.until.min(pause.since + MAX_WAIT_FOR_EVENT));
        until(lane).max(until(Lane::All)).max(for_event)
    }

    fn due(&mut self, ticket: Ticket, now: Instant) -> Instant {
        let mut due = self.sent_at + self.interval;
        if let Some(until) = self.paused_until(ticket.lane) {
            due = due.max(until);
        }
        if let Some(limit) = self.request_limit.filter(|_| ticket.lane == Lane::Requests) {
            due = due.max(self.sent_at + limit.min_interval);
        }
        if ticket.secondary_filters > 0
            && matches!(ticket.priority, Priority::Live | Priority::History)
        {
            due = due.max(self.allowance.next(now));
        }
        due
    }

    fn is_any_due_before(&mut self, rank: Rank, now: Instant) -> bool {
        let before: Vec<Ticket> = self.pending.range(..rank).map(|(_, ticket)| *ticket).collect();
        before.into_iter().any(|ticket| self.due(ticket, now) <= now)
    }
}

#[cfg(test)]
mod tests;
