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

use crate::relays::{PublishRefusal, read::refusal::wording};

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
pub(in crate::relays) struct RefusedSends {
    events: HashMap<EventId, Refused>,
    /// How many events were sent.
    sent: u64,
    /// Among the accepted events, the one that was sent last.
    last_accepted: Option<Attempt>,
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

/// The sending of one event.
#[derive(Clone, Copy)]
pub(in crate::relays) struct Attempt {
    id: EventId,
    link: u64,
    /// Its place among the events that were sent.
    number: u64,
    /// The relay has refused the event, and has accepted none since.
    is_probe: bool,
}

struct Refused {
    wording: String,
    at: Instant,
    attempt: Attempt,
    /// How many events had been sent when the refusal came.
    sent_by_then: u64,
    /// How often it was refused again although others were accepted in between.
    strikes: u32,
}

impl RefusedSends {
    pub fn new() -> Self {
        Self {
            events: HashMap::new(),
            sent: 0,
            last_accepted: None,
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

    pub fn allow_probe(&mut self, now: Instant) {
        self.next_probe_at = self.next_probe_at.min(Some(now));
    }

    pub fn contains(&self, id: &EventId) -> bool {
        self.events.contains_key(id)
    }

    /// When the event may be sent; `None` or a time in the past if now.
    pub fn due(&self, id: &EventId) -> Option<Instant> {
        match self.events.get(id) {
            None => self.paused_until,
            Some(refused) if self.has_accepted_after(refused) => {
                let own = refused.at + doubled(MIN_RETRY_DELAY, refused.strikes, MAX_DELAY);
                self.paused_until.max(Some(own))
            }
            Some(_) => self.next_probe_at,
        }
    }

    /// Whether the relay has accepted an event that it got after this one. An OK that is merely read later may
    /// be from before a ban. Only within a connection is the order of sending also that of arrival.
    fn has_accepted_after(&self, refused: &Refused) -> bool {
        self.last_accepted.is_some_and(|accepted| {
            accepted.number > refused.sent_by_then
                || accepted.link == refused.attempt.link && accepted.number > refused.attempt.number
        })
    }

    fn is_probe(&self, id: &EventId) -> bool {
        self.events.get(id).is_some_and(|refused| !self.has_accepted_after(refused))
    }

    /// Records that an event waits for its turn. If it is a probe, the next one waits longer.
    pub fn record_admitted(&mut self, id: &EventId, now: Instant) {
        if self.is_probe(id) {
            self.probes = self.probes.saturating_add(1);
            self.next_probe_at = Some(now + doubled(MIN_RETRY_DELAY, self.probes, MAX_DELAY));
        }
    }

    /// Records that an event is sent now, on the link with this id.
    pub fn record_sent(&mut self, id: EventId, link: u64) -> Attempt {
        self.sent += 1;
        Attempt { id, link, number: self.sent, is_probe: self.is_probe(&id) }
    }

    /// Records an accepted event. Returns whether the relay had been refusing.
    pub fn record_accepted(&mut self, attempt: Attempt, now: Instant) -> bool {
        if let Some(Refused { wording, .. }) = self.events.remove(&attempt.id)
            && !self.temporary_wordings.contains(&wording)
        {
            self.temporary_wordings.truncate(MAX_TEMPORARY_WORDINGS - 1);
            self.temporary_wordings.push_front(wording);
        }
        if self.last_accepted.is_none_or(|last| last.number < attempt.number) {
            self.last_accepted = Some(attempt);
        }
        self.accepted_at = Some(now);
        self.probes = 0;
        self.pauses = 0;
        self.next_probe_at = None;
        self.end_pause();
        self.reason.take().is_some()
    }

    /// Records that the relay already has an event. Some say so before they check a ban, so this counts as
    /// accepted only if they had refused the event. Returns whether the relay had been refusing.
    pub fn record_duplicate(&mut self, attempt: Attempt, now: Instant) -> bool {
        self.in_a_row = 0;
        self.contains(&attempt.id) && self.record_accepted(attempt, now)
    }

    /// Records an unclear refusal. Returns whether it is final.
    pub fn record_refusal(
        &mut self,
        attempt: Attempt,
        refusal: PublishRefusal,
        text: &str,
        now: Instant,
    ) -> bool {
        let wording = wording(text);
        let Attempt { id, is_probe, .. } = attempt;
        let previous = self.events.remove(&id);
        let strikes = previous.map_or(0, |refused| refused.strikes + u32::from(!is_probe));
        let max_strikes = if refusal.is_failure() { MAX_FAILURES } else { 1 };
        if strikes >= max_strikes && !self.temporary_wordings.contains(&wording) {
            return true;
        }
        if self.events.len() >= MAX_EVENTS {
            // They count as new events again, which costs one more attempt for each.
            self.events.clear();
        }
        self.events
            .insert(id, Refused { wording, at: now, attempt, sent_by_then: self.sent, strikes });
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
mod tests;
