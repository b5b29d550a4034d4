//! Handles the messages of a relay, including its requests to authenticate (NIP-42).

use std::{sync::atomic::Ordering, time::Duration};

use nostr_gateway_protocol::{
    Event, EventId,
    relay_message::{self, RelayMessage},
};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::{ClientActor, Kind, NegAnswer, Open, Step};
use crate::relays::client::{
    Ack, CountAnswer, Item, Notice, NoticeKind, RelayClientError,
    auth::{PendingResend, ResendTarget},
    key_of,
    sanitize::sanitize,
};

/// After a NOTICE, unanswered requests count as refused unless an answer comes within this time.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);
/// Challenges (NIP-42) on one connection; further ones count as useless messages.
const CHALLENGES: u64 = 4;

impl ClientActor {
    pub(super) fn handle_message(&mut self, text: &str) -> Step {
        let Some(message) = relay_message::parse(text) else {
            return self.count(|stats| &stats.malformed);
        };
        match message {
            RelayMessage::Event { subscription, event } => match event {
                Ok(event) => self.event(&subscription, *event, text.len()),
                Err(error) => {
                    tracing::debug!(%error, "an upstream relay sent a malformed event");
                    self.count(|stats| &stats.malformed)
                }
            },
            RelayMessage::Eose { subscription, complete } => self.eose(&subscription, complete),
            RelayMessage::Closed { subscription, reason } => self.closed(&subscription, &reason),
            RelayMessage::NegError { subscription, reason } => self.closed(&subscription, &reason),
            RelayMessage::NegMessage { subscription, message } => {
                self.neg_message(&subscription, message)
            }
            RelayMessage::Ok { id, accepted, message } => self.ok(id, accepted, &message),
            RelayMessage::Auth(challenge) => {
                self.challenges += 1;
                if self.challenges > CHALLENGES {
                    self.count(|stats| &stats.unasked)?;
                }
                self.auth.challenged(&challenge);
                self.authenticate()
            }
            RelayMessage::Notice(text) => self.notice(&text),
            RelayMessage::Other => match relay_message::parse_count(text) {
                Some(count) => self.event_count(&count.subscription, count.exact),
                None => self.count(|stats| &stats.unasked),
            },
        }
    }

    fn event(&mut self, subscription: &str, event: Event, bytes: usize) -> Step {
        let Some(open) = self.find(subscription)? else { return Ok(()) };
        let Kind::Request { filters, queue, dropped } = &open.opening.kind else {
            return self.count(|stats| &stats.unasked);
        };
        open.answered = true;
        if !filters.iter().any(|filter| filter.matches(&event)) {
            dropped.fetch_add(1, Ordering::Relaxed);
            return self.count(|stats| &stats.mismatched);
        }
        let queue = queue.clone();
        self.count_useful();
        self.deliver(queue, Item::Event(event), bytes);
        Ok(())
    }

    fn eose(&mut self, subscription: &str, complete: bool) -> Step {
        let Some(open) = self.find_final(subscription)? else { return Ok(()) };
        let Kind::Request { queue, .. } = &open.opening.kind else {
            return self.count(|stats| &stats.unasked);
        };
        if std::mem::replace(&mut open.eose, true) {
            // A second EOSE counts like an unknown id.
            return self.count(|stats| &stats.unasked);
        }
        let queue = queue.clone();
        open.answered = true;
        let item = Item::Eose { complete, notice: open.notice.take() };
        self.count_useful();
        self.deliver(queue, item, 0);
        Ok(())
    }

    fn event_count(&mut self, subscription: &str, exact: Option<u64>) -> Step {
        let Some(open) = self.find_final(subscription)? else { return Ok(()) };
        if !matches!(open.opening.kind, Kind::Count { .. }) {
            return self.count(|stats| &stats.unasked);
        }

        let key = open.opening.key;
        if let Some(Kind::Count { answer }) = self.open.remove(&key).map(|open| open.opening.kind) {
            // A caller that gave up does not need it.
            let _ = answer.send(exact.map_or(CountAnswer::Inexact, CountAnswer::Events));
        }
        self.count_useful();
        Ok(())
    }

    /// Handles CLOSED and NEG-ERR.
    fn closed(&mut self, subscription: &str, reason: &str) -> Step {
        let Some(open) = self.find_final(subscription)? else { return Ok(()) };
        let (key, is_repeated) = (open.opening.key, !open.may_repeat());
        open.answered = true;
        let again = ResendTarget::Subscription(key);
        if self.auth.is_demanded(again) {
            return self.count(|stats| &stats.unasked);
        }
        match self.auth.refused(again, sanitize(reason), is_repeated, self.timeouts.answer) {
            Some(reason) => self.end(key, reason),
            None => Ok(()),
        }
    }

    /// Tells the reader that its subscription, count or reconciliation has ended.
    fn end(&mut self, key: u64, reason: String) -> Step {
        let Some(open) = self.open.remove(&key) else { return Ok(()) };
        match open.opening.kind {
            Kind::Request { queue, .. } => {
                // Does not count as useful, because a relay may close subscriptions again and again.
                self.deliver(queue, Item::Closed(reason), 0);
            }
            Kind::Count { answer } => drop(answer.send(CountAnswer::Closed(reason))),
            Kind::Negentropy { answer } => drop(answer.try_send(NegAnswer::Refused(reason))),
        }
        Ok(())
    }

    fn neg_message(&mut self, subscription: &str, message: Vec<u8>) -> Step {
        let Some(open) = self.find_final(subscription)? else { return Ok(()) };
        (open.answered, open.has_progress) = (true, true);
        let taken = match &open.opening.kind {
            Kind::Negentropy { answer } => answer.try_send(NegAnswer::Message(message)).is_ok(),
            Kind::Request { .. } | Kind::Count { .. } => false,
        };
        if taken {
            self.count_useful();
            return Ok(());
        }
        self.count(|stats| &stats.unasked)
    }

    fn ok(&mut self, id: EventId, accepted: bool, message: &str) -> Step {
        if self.auth.answered(id, accepted, message) {
            return self.after_authentication();
        }
        // This includes late answers, whose callers have given up.
        let Some(is_repeated) = self.published.get(&id).map(|published| published.again) else {
            return self.count(|stats| &stats.late);
        };
        let mut message = sanitize(message);
        if !accepted {
            let again = ResendTarget::Event(id);
            if self.auth.is_in_flight() && !is_repeated {
                return self.count(|stats| &stats.late);
            }
            if self.auth.is_demanded(again) {
                return self.count(|stats| &stats.unasked);
            }
            match self.auth.refused(again, message, is_repeated, self.timeouts.answer) {
                Some(reason) => message = reason,
                None => return Ok(()),
            }
        }
        self.count_useful();
        self.reply(id, &Ack { accepted, message });
        Ok(())
    }

    fn reply(&mut self, id: EventId, ack: &Ack) {
        let Some(published) = self.published.remove(&id) else { return };
        self.published_bytes -= published.event.json().len();
        for reply in published.replies {
            // Callers that gave up do not need it.
            let _ = reply.send(ack.clone());
        }
    }

    fn authenticate(&mut self) -> Step {
        match self.auth.next_event() {
            Some(event) => self.queue_message(Message::text(relay_message::auth(&event))),
            None => Ok(()),
        }
    }

    /// Sends all open requests and events again, each at most once. After a refused authentication, too,
    /// because their answers were ignored meanwhile.
    pub(super) fn after_authentication(&mut self) -> Step {
        let mut texts = Vec::new();
        for open in self.open.values_mut().filter(|open| open.may_repeat()) {
            open.again = true;
            open.answered = false;
            open.eose = false;
            open.notice = None;
            open.notice_due = None;
            texts.push(open.opening.text.clone());
        }
        for published in self.published.values_mut().filter(|published| !published.again) {
            published.again = true;
            if published.replies.iter().any(|reply| !reply.is_closed()) {
                texts.push(relay_message::publish(&published.event).into());
            }
        }
        if self.auth.is_done() {
            self.shared.authenticated.send_replace(true);
        }
        texts.into_iter().try_for_each(|text| self.queue_message(Message::Text(text)))
    }

    /// Reports what stays refused.
    pub(super) fn refuse(&mut self, waiting: Vec<PendingResend>, why: &str) -> Step {
        for PendingResend { again, refusal, .. } in waiting {
            let reason = format!("{refusal} ({why})");
            match again {
                ResendTarget::Subscription(key) => self.end(key, reason)?,
                ResendTarget::Event(id) => {
                    self.reply(id, &Ack { accepted: false, message: reason })
                }
            }
        }
        Ok(())
    }

    /// Attaches a NOTICE to all requests that it may be about.
    fn notice(&mut self, text: &str) -> Step {
        let text = sanitize(text);
        let kind = (self.notices)(&text);
        if kind == NoticeKind::RateLimit {
            self.doubt_closes();
        }
        if kind != NoticeKind::Harmless {
            let due = Instant::now() + NOTICE_TIMEOUT.min(self.timeouts.answer);
            let is_for_one_request = self.open.values().filter(|open| !open.eose).count() == 1;
            for open in self.open.values_mut().filter(|open| !open.eose && open.notice.is_none()) {
                open.notice = Some(Notice { text: text.clone(), is_for_one_request });
                open.notice_due = Some(due);
            }
        }
        *self.shared.notice.lock() = Some(text.into());
        self.count(|stats| &stats.notices)
    }

    /// The same as [`Self::find`], but `None` for a request that is sent again after the authentication in flight.
    fn find_final(&mut self, subscription: &str) -> Result<Option<&mut Open>, RelayClientError> {
        let open = key_of(subscription).and_then(|key| self.open.get(&key));
        if self.auth.is_in_flight() && open.is_some_and(Open::may_repeat) {
            self.count(|stats| &stats.late)?;
            return Ok(None);
        }
        self.find(subscription)
    }

    /// The request for a subscription id. If there is none, counts the message and returns `None`.
    fn find(&mut self, subscription: &str) -> Result<Option<&mut Open>, RelayClientError> {
        let key = key_of(subscription);
        match key {
            Some(key) if self.open.contains_key(&key) => return Ok(self.open.get_mut(&key)),
            // Messages for closed subscriptions may still be in transit.
            Some(key) if key < self.shared.next.load(Ordering::Relaxed) => {
                self.count(|stats| &stats.late)?;
            }
            _ => self.count(|stats| &stats.unasked)?,
        }
        Ok(None)
    }
}
