//! Sends one event to a relay, after the last checks, and reads the answer.

pub(crate) mod egress_policy;
pub(super) mod losses;
pub(super) mod ok_message;
pub(super) mod refused_sends;
pub(super) mod send_window;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use nostr_gateway_pipeline::{StoreError, WayOut, Withheld};
use nostr_gateway_protocol::{Event, EventId, Prefix, Reason, TopicName, kinds::Class, pow};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{
    Connection, Priority, PublishRefusal, Purpose, RelayClientError, RemoteLimits,
    client::Ack,
    link::{Client, Link},
    pacing::{Lane, Ticket},
};
use losses::{ENDS_CONNECTION, LARGE_EVENT_BYTES};
use ok_message::OkMeaning;
use refused_sends::Attempt;

/// What a message contains besides the event.
const FRAME_BYTES: usize = "[\"EVENT\",]".len();
/// After a failure of a plugin or the store.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);
const SLOW_DOWN: &str = "the relay has asked us to slow down";

/// An event to be sent, with what plugins are told about it.
pub struct Outgoing {
    pub event: Arc<Event>,
    pub stream: Arc<str>,
    pub topics: Vec<TopicName>,
    /// As in the event log.
    pub origin: Arc<str>,
    pub priority: Priority,
    /// It is offered even if a limit that the relay announces seems to forbid it.
    pub is_of_owner: bool,
}

/// What became of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SendResult {
    /// The relay has it. It is not new if the relay had it before, or a newer version.
    Accepted { is_new: bool },
    /// The relay keeps a newer version instead. That is no failure, and no delivery either.
    Superseded,
    /// The gateway has not sent it, and never will.
    Withheld(Withholding),
    /// It should be sent again after this time, or when the relay is [reached](super::Reached) again.
    Later { cause: Delay, text: String, retry_after: Duration },
    /// The relay does not take this event.
    Refused { refusal: PublishRefusal, text: String },
}

/// Why the gateway keeps an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Withholding {
    /// It was deleted, replaced, evicted or hidden.
    Removed,
    /// It has expired, or is not public.
    Barred(&'static str),
    /// With the plugin's reason, unless that is to stay unknown.
    Plugin(Option<Reason>),
}

/// Why an event waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delay {
    /// The relay limits the rate.
    RateLimited,
    /// It was not sent, because the relay has refused it a short time ago.
    RefusedBefore,
    /// It was not sent, because the relay has refused many others in a row.
    RefusesAll,
    /// The relay has refused it, but perhaps refuses everything for now.
    Unclear(PublishRefusal),
    /// The connection has ended, now or at earlier attempts.
    ConnectionLost,
    /// A plugin for outgoing events has failed, or is missing.
    PluginFailed,
    StoreFailed,
}

impl Connection {
    /// Sends an event in its turn. `look_up` is awaited right before that, and tells from the store why the event
    /// may no longer be sent, if there is a reason.
    pub async fn send(
        &self,
        outgoing: &Outgoing,
        look_up: impl Future<Output = Result<Option<Withholding>, StoreError>>,
    ) -> SendResult {
        let Outgoing { event, stream, topics, origin, priority, .. } = outgoing;
        if let Some((refusal, text)) = self.why_ruled_out(outgoing) {
            return SendResult::Refused { refusal, text };
        }
        if let Some(later) = self.admit(&event.id) {
            return later;
        }
        match self.relay().services.egress.check(event, stream, topics.clone(), origin).await {
            Ok(()) => {}
            Err(Withheld::Because(reason)) if reason.prefix == Prefix::Error => {
                return later(Delay::PluginFailed, &reason, LOCAL_RETRY_DELAY);
            }
            Err(Withheld::Because(reason)) => {
                return SendResult::Withheld(Withholding::Plugin(Some(reason)));
            }
            Err(Withheld::Silently) => return SendResult::Withheld(Withholding::Plugin(None)),
        }
        let last_check = async {
            let barred = || WayOut::Relay.bars(event, unix_now()).map(Withholding::Barred);
            Ok(look_up.await?.or_else(barred))
        };
        self.send_in_turn(event, *priority, last_check).await
    }

    /// Sends a slot of a mailbox. Plugins do not see it, because it has only ciphertext. It also goes to relays
    /// without NIP-40, because it is blanked when it is no longer needed.
    pub async fn send_mail(
        &self,
        event: &Arc<Event>,
        is_wanted: impl Future<Output = Result<bool, StoreError>>,
    ) -> SendResult {
        let limits = RemoteLimits { expiration: true, ..self.announced().clone() };
        if let Some((refusal, text)) = ruled_out(&limits, event) {
            return SendResult::Refused { refusal, text };
        }
        if let Some(later) = self.admit(&event.id) {
            return later;
        }
        let last_check = async { Ok((!is_wanted.await?).then_some(Withholding::Removed)) };
        self.send_in_turn(event, Priority::Owner, last_check).await
    }

    async fn send_in_turn(
        &self,
        event: &Arc<Event>,
        priority: Priority,
        last_check: impl Future<Output = Result<Option<Withholding>, StoreError>>,
    ) -> SendResult {
        let _place = self.relay().send_window.acquire(priority).await;
        if self.is_rate_limited() {
            return self.rate_limited(&SLOW_DOWN);
        }

        let ticket = Ticket { lane: Lane::Events, priority, secondary_filters: 0 };
        if let Err(why) = self.wait_for_turn(ticket).await {
            return later(Delay::ConnectionLost, &why, Duration::ZERO);
        }
        let is_suspect = self.relay().lost_events.lock().is_suspect(&event.id, event.json().len());
        let _guards = if is_suspect {
            (Some(self.link().sending.write().await), None)
        } else {
            (None, Some(self.link().sending.read().await))
        };

        // The checks run side by side, and a later one may end first. The lock is fair.
        let (turn, checked) = tokio::join!(self.link().send_order.lock(), last_check);
        drop(turn);

        match checked {
            Ok(None) => self.publish(event).await,
            Ok(Some(withholding)) => SendResult::Withheld(withholding),
            Err(error) => later(Delay::StoreFailed, &error, LOCAL_RETRY_DELAY),
        }
    }

    /// Whether the relay's NIP-11 document shows that it would refuse the event, which is then not sent.
    pub fn rules_out(&self, outgoing: &Outgoing) -> bool {
        self.why_ruled_out(outgoing).is_some()
    }

    fn why_ruled_out(
        &self,
        Outgoing { event, is_of_owner, .. }: &Outgoing,
    ) -> Option<(PublishRefusal, String)> {
        if !is_of_owner {
            return ruled_out(self.announced(), event);
        }
        // Relays often take more than they announce. But one without NIP-40 would keep an event beyond its expiry.
        ruled_out(
            &RemoteLimits { min_pow: 0, max_message_length: None, ..self.announced().clone() },
            event,
        )
    }

    /// When the relay may get this event, or any new one, if that is not now.
    pub fn send_due(&self, id: Option<&EventId>) -> Option<Instant> {
        let treatment = self.treatment().lock();
        let sends = &treatment.refused_sends;
        let refused = id.map_or(sends.paused_until(), |id| sends.due(id));
        refused.max(self.relay().pacing.events_paused_until()).filter(|due| *due > Instant::now())
    }

    /// Whether events wait because the relay has objected to the rate.
    pub fn is_rate_limited(&self) -> bool {
        self.relay().pacing.events_paused_until().is_some()
    }

    /// The relay's words, if it has refused so many events in a row that new ones wait.
    pub fn refuses_all(&self) -> Option<String> {
        let treatment = self.treatment().lock();
        let sends = &treatment.refused_sends;
        if sends.is_paused(Instant::now()) { sends.reason().map(str::to_owned) } else { None }
    }

    /// Returns why the event must wait, or counts its attempt.
    fn admit(&self, id: &EventId) -> Option<SendResult> {
        let now = Instant::now();
        if let Some(until) = self.relay().pacing.events_paused_until() {
            return Some(later(Delay::RateLimited, &SLOW_DOWN, until - now));
        }
        // A person is waiting, and the command ends by itself.
        let skips_backoff = self.purpose() == Purpose::Command;
        let after_loss = self.relay().lost_events.lock().due(id);
        if let Some(due) = after_loss.filter(|due| *due > now && !skips_backoff) {
            return Some(later(Delay::ConnectionLost, &ENDS_CONNECTION, due - now));
        }
        let mut treatment = self.treatment().lock();
        let sends = &mut treatment.refused_sends;
        if skips_backoff && sends.contains(id) {
            return None;
        }
        if let Some(due) = sends.due(id).filter(|due| *due > now) {
            let text = sends.reason().unwrap_or("the relay has refused it");
            let cause = if sends.contains(id) { Delay::RefusedBefore } else { Delay::RefusesAll };
            return Some(later(cause, &text, due - now));
        }
        sends.record_admitted(id, now);
        None
    }

    async fn publish(&self, event: &Arc<Event>) -> SendResult {
        if let Some(why) = self.link().end_reason() {
            return later(Delay::ConnectionLost, &why, Duration::ZERO);
        }
        let in_flight = InFlight::on(self.link());
        let sent_at = Instant::now();
        let attempt = self.treatment().lock().refused_sends.record_sent(event.id, self.link().id);
        let answer = match &self.link().client {
            Client::Own(client) => client.publish(event).await,
            Client::Pooled(relay) => relay.publish(event).await,
        };
        match answer {
            Ok(ack) => self.read_ok(event, attempt, ack, sent_at),
            Err(RelayClientError::Unanswered(_))
                if self.relay().pacing.has_notice_since(sent_at) =>
            {
                self.rate_limited(&SLOW_DOWN)
            }
            Err(error @ RelayClientError::Unanswered(_)) => {
                self.link().check_alive();
                self.unclear(event, attempt, PublishRefusal::Silent, error.to_string())
            }
            Err(error @ RelayClientError::Ended(_)) => {
                self.lost(event, &error, in_flight.is_alone())
            }
            Err(error) => later(Delay::ConnectionLost, &error, Duration::ZERO),
        }
    }

    fn read_ok(&self, event: &Event, attempt: Attempt, ack: Ack, sent_at: Instant) -> SendResult {
        self.relay().lost_events.lock().record_answer(&event.id, event.json().len());
        let meaning = ok_message::read(ack.accepted, &ack.message);
        if meaning != OkMeaning::RateLimited {
            self.record_answer(Lane::Events, sent_at);
        }
        if meaning == OkMeaning::Unclear(PublishRefusal::AuthRequired) {
            self.relay().demands_auth.store(true, Ordering::Relaxed);
        }

        let text = |refusal: PublishRefusal| match ack.message.as_str() {
            "" => refusal.name().to_owned(),
            message => message.to_owned(),
        };
        match meaning {
            OkMeaning::Accepted | OkMeaning::Duplicate | OkMeaning::Superseded => {
                let is_new = meaning == OkMeaning::Accepted;
                let was_refusing = {
                    let sends = &mut self.treatment().lock().refused_sends;
                    if is_new {
                        sends.record_accepted(attempt, Instant::now())
                    } else {
                        sends.record_duplicate(attempt, Instant::now())
                    }
                };
                if is_new {
                    self.relay().send_window.record_accepted();
                }
                if was_refusing {
                    self.relay().report_reached();
                }
                if meaning == OkMeaning::Superseded {
                    SendResult::Superseded
                } else {
                    SendResult::Accepted { is_new }
                }
            }
            OkMeaning::RateLimited => {
                self.relay().record_objection(Lane::Events, sent_at);
                self.relay().send_window.record_rate_limit();
                self.rate_limited(&ack.message)
            }
            OkMeaning::Unclear(refusal) => self.unclear(event, attempt, refusal, text(refusal)),
            OkMeaning::Refused(refusal) => SendResult::Refused { refusal, text: text(refusal) },
        }
    }

    fn rate_limited(&self, text: &dyn ToString) -> SendResult {
        let until = self.relay().pacing.events_paused_until();
        later(Delay::RateLimited, text, time_until(until))
    }

    fn unclear(
        &self,
        event: &Event,
        attempt: Attempt,
        refusal: PublishRefusal,
        text: String,
    ) -> SendResult {
        // It will not be sent again, so it is no probe.
        if event.class() == Class::Ephemeral {
            return SendResult::Refused { refusal, text };
        }
        let mut treatment = self.treatment().lock();
        let sends = &mut treatment.refused_sends;
        if sends.record_refusal(attempt, refusal, &text, Instant::now()) {
            return SendResult::Refused { refusal, text };
        }
        later(Delay::Unclear(refusal), &text, time_until(sends.due(&event.id)))
    }

    fn lost(&self, event: &Event, error: &RelayClientError, was_alone: bool) -> SendResult {
        let len = event.json().len();
        let mut lost_events = self.relay().lost_events.lock();
        if !lost_events.record_loss(event.id, len, was_alone) {
            return later(Delay::ConnectionLost, error, time_until(lost_events.due(&event.id)));
        }
        let is_large = len > LARGE_EVENT_BYTES;
        SendResult::Refused {
            refusal: if is_large { PublishRefusal::TooLong } else { PublishRefusal::Other },
            text: format!("{ENDS_CONNECTION} ({len} bytes)"),
        }
    }
}

fn later(cause: Delay, text: &dyn ToString, retry_after: Duration) -> SendResult {
    SendResult::Later { cause, text: text.to_string(), retry_after }
}

fn time_until(due: Option<Instant>) -> Duration {
    due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()))
}

/// Counts an event as in flight until it is dropped.
struct InFlight<'l> {
    link: &'l Link,
    was_first: bool,
}

impl<'l> InFlight<'l> {
    fn on(link: &'l Link) -> Self {
        let mut usage = link.usage.lock();
        usage.events_in_flight += 1;
        Self { link, was_first: usage.events_in_flight == 1 }
    }

    /// Whether nothing else that was sent can have ended the connection.
    fn is_alone(&self) -> bool {
        let usage = self.link.usage.lock();
        self.was_first
            && usage.events_in_flight == 1
            && usage.new_requests == 0
            && usage.lost_request_bytes.is_none()
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.link.usage.lock().events_in_flight -= 1;
    }
}

/// Why the relay would refuse the event, according to its NIP-11 document.
fn ruled_out(limits: &RemoteLimits, event: &Event) -> Option<(PublishRefusal, String)> {
    if let Some(reason) = pow::refusal(event, limits.min_pow) {
        return Some((PublishRefusal::Pow, reason.to_string()));
    }
    if !limits.expiration && event.expires_at().is_some() && event.class() != Class::Ephemeral {
        let why = "not sent: the event expires, and the relay does not announce NIP-40";
        return Some((PublishRefusal::Expiring, Reason::blocked(why).to_string()));
    }
    let bytes = event.json().len() + FRAME_BYTES;
    let max = limits.max_message_length.filter(|max| bytes > *max)?;
    let why = RelayClientError::TooLong { bytes, max }.to_string();
    Some((PublishRefusal::TooLong, Reason::invalid(why).to_string()))
}
