//! Decides whether an unclear refusal is about an event or about the gateway, and when to try again.
//!
//! `blocked:` may mean "not this kind" or "not you, for now". It is about the event if the relay accepts another
//! and then refuses this one again, in words that have never turned out to be temporary. Until then the event
//! waits, and refused events are sent one at a time, as probes. New events pass, unless many in a row are refused.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::backoff::doubled;
use tokio::time::Instant;

use super::{PublishRefusal, refusal::wording};

/// The first delay between probes, and between the attempts for one event.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The first pause for new events.
const MIN_PAUSE: Duration = Duration::from_secs(30);
const MAX_DELAY: Duration = Duration::from_secs(600);
/// New events that are refused in a row before that pause.
const MAX_IN_A_ROW: u32 = 20;
/// The same for a relay that has accepted an event recently: it may refuse only some kinds.
const MAX_IN_A_ROW_AFTER_SUCCESS: u32 = 200;
const RECENT: Duration = Duration::from_secs(3_600);
/// An error or silence is often chance, so it must repeat this often between accepted events.
const MAX_FAILURES: u32 = 3;
const MAX_EVENTS: usize = 10_000;
const MAX_TEMPORARY_WORDINGS: usize = 8;

/// The events that a relay has refused to one identity without a clear reason.
pub(super) struct RefusedSends {
    events: HashMap<EventId, Refused>,
    accepted: u64,
    accepted_at: Option<Instant>,
    /// Since the last accepted event: probes, new events that were refused in this round, and pauses.
    probes: u32,
    in_a_row: u32,
    pauses: u32,
    next_probe_at: Option<Instant>,
    paused_until: Option<Instant>,
    /// The relay's words in the last refusal, unless it has accepted an event since.
    reason: Option<String>,
    /// In these words it has refused events that it accepted later.
    temporary_wordings: VecDeque<String>,
}

struct Refused {
    wording: String,
    at: Instant,
    /// How many events the relay had accepted by then.
    accepted: u64,
    /// How often it was refused again although others were accepted in between.
    strikes: u32,
}

impl RefusedSends {
    pub fn new() -> Self {
        Self {
            events: HashMap::new(),
            accepted: 0,
            accepted_at: None,
            probes: 0,
            in_a_row: 0,
            pauses: 0,
            next_probe_at: None,
            paused_until: None,
            reason: None,
            temporary_wordings: VecDeque::new(),
        }
    }

    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Whether new events wait, too.
    pub fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| until > now)
    }

    pub const fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    pub fn end_pause(&mut self) {
        self.paused_until = None;
        self.in_a_row = 0;
    }

    pub fn contains(&self, id: &EventId) -> bool {
        self.events.contains_key(id)
    }

    /// When the event may be sent; `None` or a time in the past if now.
    pub fn due(&self, id: &EventId) -> Option<Instant> {
        match self.events.get(id) {
            None => self.paused_until,
            Some(refused) if refused.accepted < self.accepted => {
                let own = refused.at + doubled(MIN_RETRY_DELAY, refused.strikes, MAX_DELAY);
                self.paused_until.max(Some(own))
            }
            Some(_) => self.next_probe_at,
        }
    }

    /// Records that an event is about to be sent. If it is a probe, the next one waits longer.
    pub fn record_attempt(&mut self, id: &EventId, now: Instant) {
        if self.events.get(id).is_some_and(|refused| refused.accepted == self.accepted) {
            self.probes = self.probes.saturating_add(1);
            self.next_probe_at = Some(now + doubled(MIN_RETRY_DELAY, self.probes, MAX_DELAY));
        }
    }

    /// Records an accepted event. Returns whether the relay had been refusing.
    pub fn record_accepted(&mut self, id: &EventId, now: Instant) -> bool {
        if let Some(Refused { wording, .. }) = self.events.remove(id)
            && !self.temporary_wordings.contains(&wording)
        {
            self.temporary_wordings.truncate(MAX_TEMPORARY_WORDINGS - 1);
            self.temporary_wordings.push_front(wording);
        }
        self.accepted += 1;
        self.accepted_at = Some(now);
        self.probes = 0;
        self.pauses = 0;
        self.next_probe_at = None;
        self.end_pause();
        self.reason.take().is_some()
    }

    /// Records an unclear refusal. Returns whether it is final.
    pub fn record_refusal(
        &mut self,
        id: EventId,
        refusal: PublishRefusal,
        text: &str,
        now: Instant,
    ) -> bool {
        let wording = wording(text);
        let previous = self.events.remove(&id);
        let is_probe = previous.as_ref().is_some_and(|refused| refused.accepted == self.accepted);
        let strikes = previous.map_or(0, |refused| refused.strikes + u32::from(!is_probe));
        let max_strikes = if refusal.is_failure() { MAX_FAILURES } else { 1 };
        if strikes >= max_strikes && !self.temporary_wordings.contains(&wording) {
            return true;
        }
        if self.events.len() >= MAX_EVENTS {
            // They count as new events again, which costs one more attempt for each.
            self.events.clear();
        }
        self.events.insert(id, Refused { wording, at: now, accepted: self.accepted, strikes });
        self.reason = Some(text.to_owned());
        self.next_probe_at.get_or_insert(now + MIN_RETRY_DELAY);
        if !is_probe {
            self.count_in_a_row(now);
        }
        false
    }

    fn count_in_a_row(&mut self, now: Instant) {
        // The event was in flight when the pause began.
        if self.is_paused(now) {
            return;
        }
        self.in_a_row += 1;
        let works = self.pauses == 0 && self.accepted_at.is_some_and(|at| now - at < RECENT);
        if self.in_a_row >= if works { MAX_IN_A_ROW_AFTER_SUCCESS } else { MAX_IN_A_ROW } {
            self.paused_until = Some(now + doubled(MIN_PAUSE, self.pauses, MAX_DELAY));
            self.pauses = self.pauses.saturating_add(1);
            self.in_a_row = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKED: PublishRefusal = PublishRefusal::Blocked;

    fn id(n: u8) -> EventId {
        EventId([n; 32])
    }

    #[test]
    fn a_refusal_is_final_only_after_another_event_was_accepted() {
        let (mut sends, mut now) = (RefusedSends::new(), Instant::now());
        assert!(!sends.record_refusal(id(1), BLOCKED, "blocked: no", now));
        for seconds in [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600] {
            assert_eq!(sends.due(&id(1)), Some(now + Duration::from_secs(seconds)));
            assert_eq!(sends.due(&id(2)), None, "new events pass");
            now += Duration::from_secs(seconds);
            sends.record_attempt(&id(1), now);
            assert!(!sends.record_refusal(id(1), BLOCKED, "blocked: no", now));
        }
        assert!(sends.record_accepted(&id(2), now));
        assert_eq!(sends.due(&id(1)), Some(now + MIN_RETRY_DELAY));
        assert!(sends.record_refusal(id(1), BLOCKED, "blocked: no", now));
    }

    #[test]
    fn words_that_were_temporary_once_are_never_final() {
        let (mut sends, now) = (RefusedSends::new(), Instant::now());
        for n in 0..10 {
            assert!(!sends.record_refusal(id(n), BLOCKED, "blocked: 5 events used", now));
        }
        for n in 0..9 {
            sends.record_accepted(&id(n), now);
            assert!(!sends.record_refusal(
                id(9),
                BLOCKED,
                &format!("blocked: {n} events used"),
                now
            ));
        }
    }

    #[test]
    fn an_error_is_final_the_third_time_between_accepted_events() {
        let (mut sends, now) = (RefusedSends::new(), Instant::now());
        let found = [1, 2, 3, 4].map(|other| {
            sends.record_accepted(&id(other), now);
            sends.record_refusal(id(0), PublishRefusal::Error, "error: cannot store it", now)
        });
        assert_eq!(found, [false, false, false, true]);
    }

    #[test]
    fn new_events_pause_after_many_refusals_and_later_if_the_relay_has_worked() {
        let now = Instant::now();
        for (has_worked, expected) in [(false, 20), (true, 200)] {
            let mut sends = RefusedSends::new();
            if has_worked {
                sends.record_accepted(&id(255), now);
            }
            let paused_after = (1..255).find(|n| {
                sends.record_refusal(id(*n), BLOCKED, "blocked: no", now);
                sends.is_paused(now)
            });
            assert_eq!((paused_after, sends.due(&id(0))), (Some(expected), Some(now + MIN_PAUSE)));
        }
    }
}
