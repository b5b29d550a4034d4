//! Timeouts of a connection. Nearly all of them pause while a slow reader keeps us from reading: the answers
//! wait in our buffers, and a relay that cannot write may not read either.

use std::time::Duration;

use nostr_gateway_protocol::relay_message;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::{Bytes, Message};

use super::{ClientActor, Item, Kind, NegAnswer, Open, RelayClientError, Step, Timeouts};
use crate::relays::client::{CountAnswer, subscription_id};

/// For the answer to a ping when there is a reason to doubt the connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl ClientActor {
    pub(super) fn next_deadline(&self) -> Instant {
        let Timeouts { answer, silence, .. } = self.timeouts;
        let far = Instant::now() + silence;
        if self.stalled.is_some() {
            return self.writing.map_or(far, |since| far.min(since + silence + answer));
        }
        let reading = self.pong_due.unwrap_or(self.last_read + silence);
        let notice = self.open.values().filter_map(|open| open.notice_due).min();
        let writing = self.writing.map(|since| since + answer);
        let deadlines = [Some(reading), notice, writing, self.auth.next_deadline()];
        deadlines.into_iter().flatten().min().unwrap_or(far)
    }

    pub(super) fn check_timeouts(&mut self) -> Step {
        let now = Instant::now();
        let Timeouts { answer, silence, .. } = self.timeouts;
        if self.stalled.is_some() {
            // Our reader may wait for this write, and the relay for us to read.
            let longest = silence + answer;
            return if self.writing.is_some_and(|since| since + longest <= now) {
                Err(RelayClientError::Slow { what: "completed write", after: longest })
            } else {
                Ok(())
            };
        }
        if self.writing.is_some_and(|since| since + answer <= now) {
            return Err(RelayClientError::Slow { what: "completed write", after: answer });
        }
        let overdue = self.auth.overdue(now);
        self.refuse(overdue, "the relay sent no challenge")?;
        if self.auth.assume_accepted(now) {
            self.after_authentication()?;
        }
        self.treat_notices_as_answers(now)?;
        match self.pong_due {
            Some(due) if due <= now => {
                Err(RelayClientError::Slow { what: "sign of life", after: now - self.last_read })
            }
            None if self.last_read + silence <= now => self.ping(now + answer),
            _ => Ok(()),
        }
    }

    /// Tests the connection, with little patience.
    pub(super) fn ping_now(&mut self) -> Step {
        self.ping(Instant::now() + CHECK_TIMEOUT)
    }

    fn ping(&mut self, due: Instant) -> Step {
        self.pong_due = Some(self.pong_due.map_or(due, |earlier| earlier.min(due)));
        self.queue_message(Message::Ping(Bytes::new()))
    }

    fn treat_notices_as_answers(&mut self, now: Instant) -> Step {
        for open in self.open.values_mut() {
            open.notice_due.take_if(|_| open.answered);
        }
        let due = |open: &Open| open.notice_due.is_some_and(|due| due <= now);
        let due: Vec<u64> =
            self.open.iter().filter(|(_, open)| due(open)).map(|(key, _)| *key).collect();
        for key in due {
            let Some(open) = self.open.remove(&key) else { continue };
            let text = open.notice.map(|notice| notice.text).unwrap_or_default();
            // The relay may have accepted it all the same.
            let id = subscription_id(key);
            match open.opening.kind {
                Kind::Request { queue, .. } => {
                    self.queue_message(Message::text(relay_message::close(&id)))?;
                    self.deliver(queue, Item::Notice(text), 0);
                }
                Kind::Count { answer } => drop(answer.send(CountAnswer::Notice(text))),
                Kind::Negentropy { answer } => drop(answer.try_send(NegAnswer::Notice(text))),
            }
        }
        Ok(())
    }
}
