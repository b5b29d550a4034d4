//! Finds events on which a relay closes the connection, as it may on a message that is too long for it.
//!
//! Connections also end by chance. So the first losses only make an event a suspect, which is sent alone.
//! After that, each loss that only this event explains is a strike.

use std::{collections::HashMap, time::Duration};

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::backoff::doubled;
use tokio::time::Instant;

/// Relays close the connection on messages that are too long for them, but not on shorter ones than this.
pub(in crate::relays) const LARGE_EVENT_BYTES: usize = 16 * 1_024;
/// Why the event was given up.
pub const ENDS_CONNECTION: &str = "the relay closes the connection on this event";
/// Before a suspect is sent again. It doubles with each loss, because each costs other work its connection.
const MIN_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(600);
const MAX_EVENTS: usize = 1_024;

/// The events that were in flight when a connection to one relay ended, and have had no answer since.
#[derive(Default)]
pub(in crate::relays) struct LostEvents {
    events: HashMap<EventId, Losses>,
    /// How many events the relay has answered.
    answers: u64,
    /// The length of the shortest large event that was given up.
    fatal_len: Option<usize>,
    /// Losses of suspects since the last answer, and until when no suspect is sent for that.
    in_a_row: u32,
    paused_until: Option<Instant>,
}

#[derive(Default)]
struct Losses {
    is_large: bool,
    count: u32,
    strikes: usize,
    /// The relay's answers at the last loss.
    answers: u64,
    not_before: Option<Instant>,
}

impl LostEvents {
    /// Whether the event, of `len` bytes, may be what ends the connections. A short one needs more evidence,
    /// because its length explains nothing.
    pub fn is_suspect(&self, id: &EventId, len: usize) -> bool {
        let min_losses = if len > LARGE_EVENT_BYTES { 1 } else { 2 };
        self.is_fatal(len) || self.events.get(id).is_some_and(|losses| losses.count >= min_losses)
    }

    /// When the event may be sent; `None` or a time in the past if now.
    pub fn due(&self, id: &EventId) -> Option<Instant> {
        self.events.get(id)?.not_before.map(|own| self.paused_until.map_or(own, |all| all.max(own)))
    }

    pub fn record_answer(&mut self, id: &EventId, len: usize) {
        self.in_a_row = 0;
        self.paused_until = None;
        self.answers += 1;
        self.events.remove(id);
        self.fatal_len.take_if(|fatal| *fatal <= len);
    }

    /// Records that the connection ended on this event; `was_alone` if no other event and no new request was in
    /// flight. Returns whether it is given up.
    pub fn record_loss(&mut self, id: EventId, len: usize, was_alone: bool) -> bool {
        if self.events.len() >= MAX_EVENTS {
            self.events.clear();
        }
        let is_large = len > LARGE_EVENT_BYTES;
        let was_suspect = self.is_suspect(&id, len);
        let is_fatal = self.is_fatal(len);
        let loses_only_large = is_large && self.events.values().all(|losses| losses.is_large);
        let losses = self.events.entry(id).or_default();
        // A relay that answers no shorter events either is failing, whatever it is sent.
        let has_answered = std::mem::replace(&mut losses.answers, self.answers) < self.answers;
        let is_strike = was_suspect && was_alone && (has_answered || loses_only_large);
        losses.is_large = is_large;
        losses.count += 1;
        losses.strikes += usize::from(is_strike);
        let max_strikes = if is_large { 2 } else { 3 };
        if losses.strikes >= max_strikes || is_strike && is_fatal {
            self.events.remove(&id);
            if is_large && !is_fatal {
                self.fatal_len = Some(len);
            }
            return true;
        }
        if was_suspect {
            let now = Instant::now();
            losses.not_before =
                Some(now + doubled(MIN_DELAY, losses.count.saturating_sub(2), MAX_DELAY));
            self.paused_until = Some(now + doubled(MIN_DELAY, self.in_a_row, MAX_DELAY));
            self.in_a_row = self.in_a_row.saturating_add(1);
        }
        false
    }

    fn is_fatal(&self, len: usize) -> bool {
        self.fatal_len.is_some_and(|fatal| len >= fatal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: EventId = EventId([1; 32]);
    const OTHER: EventId = EventId([2; 32]);

    #[test]
    fn only_losses_that_a_suspect_explains_give_it_up() {
        let (short, large) = (LARGE_EVENT_BYTES, LARGE_EVENT_BYTES + 1);
        // `x` is a loss that only the event explains, `-` any other.
        for (len, history, given_up_at) in [
            (large, "xxxxxxxx", Some(3)),
            (large, "-xxxxxxx", Some(3)),
            (large, "-x---xxx", Some(6)),
            (large, "xx------", None),
            (short, "xxxxxxxx", Some(5)),
            (short, "--xxxxxx", Some(5)),
            (short, "--x-x-xx", Some(7)),
            (short, "xxxx----", None),
        ] {
            let mut lost = LostEvents::default();
            let position = history.chars().position(|loss| {
                lost.record_answer(&OTHER, 1);
                lost.record_loss(EVENT, len, loss == 'x')
            });
            assert_eq!(position.map(|at| at + 1), given_up_at, "{len}: {history}");
        }
    }

    #[test]
    fn no_event_is_given_up_while_the_relay_answers_nothing() {
        let mut lost = LostEvents::default();
        for _ in 0..20 {
            assert!(!lost.record_loss(OTHER, 1, true));
            assert!(!lost.record_loss(EVENT, 2 * LARGE_EVENT_BYTES, true));
        }
        assert!(
            lost.due(&OTHER) > Some(Instant::now() + MAX_DELAY / 2),
            "suspects are rarely sent"
        );
    }
}
