//! Finds the event on which a relay closes the connection, and gives it up.

use tokio::time::Instant;

use super::{PublishQueue, PublishRefusal, QueuedEvent, RETRY_DELAYS};
use crate::losses::{ENDS_CONNECTION, LARGE_EVENT_BYTES};

impl QueuedEvent {
    fn is_large(&self) -> bool {
        self.event.json().len() > LARGE_EVENT_BYTES
    }
}

impl PublishQueue {
    /// Whether the first pending event may join those in flight.
    pub(super) fn may_send(&self) -> bool {
        // A suspect in flight is the only event there.
        let mut firsts = self.in_flight.values().take(1).chain(self.waiting.values().take(1));
        self.in_flight.len() < self.window
            && (self.in_flight.is_empty() || !firsts.any(|event| self.is_suspect(event)))
    }

    /// Whether the event may end the connection. It is sent alone to find out.
    fn is_suspect(&self, queued_event: &QueuedEvent) -> bool {
        let len = queued_event.event.json().len();
        queued_event.losses.is_suspect(len) || len >= self.fatal_len
    }

    /// The connection has ended: events in flight are sent again over the next one, except one that has ended
    /// it repeatedly.
    pub fn disconnected(&mut self, at: (Instant, u64)) {
        let is_alone = self.in_flight.len() == 1;
        for (seq, mut queued_event) in std::mem::take(&mut self.in_flight) {
            let is_suspect = is_alone && self.is_suspect(&queued_event);
            let (is_large, len) = (queued_event.is_large(), queued_event.event.json().len());
            let losses = &mut queued_event.losses;
            let has_answered = losses.update_answers(self.answers);
            // A relay that answers no shorter events either is failing, whatever it is sent.
            let is_only_cause = is_alone
                && (has_answered || (is_large && self.waiting.values().all(QueuedEvent::is_large)));
            if losses.record(len, is_only_cause) || (is_only_cause && len >= self.fatal_len) {
                let refusal = if is_large {
                    self.fatal_len = self.fatal_len.min(len);
                    PublishRefusal::TooLong
                } else {
                    PublishRefusal::Other
                };
                self.in_flight.insert(seq, queued_event);
                self.ruled_out(seq, refusal, format!("{ENDS_CONNECTION} ({len} bytes)"), at);
                continue;
            }
            // Other events are sent during the delay.
            let delay = RETRY_DELAYS[losses.count().saturating_sub(2).min(RETRY_DELAYS.len() - 1)];
            self.waiting.insert((if is_suspect { at.0 + delay } else { at.0 }, seq), queued_event);
        }
    }
}
