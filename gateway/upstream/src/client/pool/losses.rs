//! Finds events on which a relay closes the connection, as it may on a message that is too long for it.

use std::{collections::HashMap, time::Duration};

use nostr_gateway_protocol::EventId;
use tokio::time::Instant;

use crate::losses::{LARGE_EVENT_BYTES, Losses};

const MAX_EVENTS: usize = 100;
/// Longer than the longest delay between two attempts.
const TTL: Duration = Duration::from_secs(2 * 3_600);

/// The events that were in flight when a connection to one relay ended, and have had no answer since.
#[derive(Default)]
pub(super) struct LostEvents {
    events: HashMap<EventId, Losses>,
    /// How many events the relay has answered.
    answers: u64,
    last_at: Option<Instant>,
}

impl LostEvents {
    pub fn contains(&self, id: EventId) -> bool {
        self.events.contains_key(&id)
    }

    /// Whether an event may still be sent again, so that this must be kept.
    pub fn is_relevant(&self) -> bool {
        !self.events.is_empty() && self.last_at.is_some_and(|at| at.elapsed() < TTL)
    }

    pub fn record_answer(&mut self, id: EventId) {
        self.answers += 1;
        self.events.remove(&id);
    }

    /// Records that the connection ended on this event. Returns whether it is given up.
    pub fn record_loss(&mut self, id: EventId, len: usize) -> bool {
        if !self.is_relevant() || self.events.len() >= MAX_EVENTS {
            self.events.clear();
        }
        self.last_at = Some(Instant::now());
        // A relay that answers nothing, or closes on various short events, is failing or limits the rate.
        let is_only = self.events.keys().all(|other| *other == id);
        let losses = self.events.entry(id).or_default();
        let has_answered = losses.update_answers(self.answers);
        let is_given_up = losses.record(len, len > LARGE_EVENT_BYTES || (is_only && has_answered));
        if is_given_up {
            self.events.remove(&id);
        }
        is_given_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_event_is_given_up_only_if_the_relay_answers_all_others() {
        let [first, second, answered] = [1, 2, 3].map(|n| EventId([n; 32]));
        let mut losses = LostEvents::default();
        assert!((0..10).all(|_| !losses.record_loss(first, 1)));
        let mut after_answer = |id: EventId| {
            losses.record_answer(answered);
            losses.record_loss(id, 1)
        };
        assert_eq!([first; 3].map(&mut after_answer), [false, false, true]);
        assert!([first, second].repeat(10).into_iter().all(|id| !after_answer(id)));
    }
}
