//! Queue of events for one relay: their order, how many are in flight, and when they are given up. Knows neither
//! a connection nor a clock.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{
    EphemeralEvent, LogEntry, Previous, Seq,
    event::origin::is_from_swarm,
    sending::{DropCause, DroppedEvent, LowWatermark, SharedProgress},
};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use nostr_gateway_sys::backoff::doubled;
use parking_lot::{MappedMutexGuard, MutexGuard};
use tokio::time::Instant;

use crate::relays::{Delay, PublishRefusal, SendResult, Withholding};

/// Events that are read ahead of the relay's answers.
const MAX_WAITING: usize = 2_048;
/// Their JSON text, in bytes. The parsed events take about as much again.
const MAX_BYTES: usize = 8 << 20;
/// Events in flight. The relay's own window is narrower at first.
const MAX_IN_FLIGHT: usize = 64;
/// Reading waits for the next save once so many dropped events are unsaved, because the store may be failing.
const MAX_UNSAVED_DROPPED: usize = 10_000;
/// More than a relay accepts between two saves.
const MAX_UNSAVED_ACCEPTED: usize = 200_000;
/// Delay for events from topics: another gateway of the topic may send them to the relay, which then sends
/// them to us. It is random, so that one gateway is first.
const TOPIC_EVENT_DELAY: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(2_300);
/// How long one choice of it is used. Two gateways may have chosen nearly the same.
const DELAY_INTERVAL: Duration = Duration::from_secs(1);
/// Delays before a plugin is asked again about an event on which it has failed.
const PLUGIN_RETRY_DELAYS: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(60)];
/// Backoff if a failing plugin blocks all events.
const MIN_PLUGIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PLUGIN_PAUSE: Duration = Duration::from_secs(60);
/// Plugin failures in a row before that.
const MAX_PLUGIN_FAILURES: u32 = 3;
/// An event is dropped if a plugin has failed on it so often, and for so long, while others were sent. A
/// plugin in quarantine is back sooner; meanwhile, events outside its scope are sent.
const MAX_DEFERRALS: usize = 8;
const STUCK_AFTER: Duration = Duration::from_secs(3_600);
/// Events in flight when the plugin is tried again.
const PROBE_EVENTS: usize = 4;
/// An event that the relay refuses without a clear reason is dropped after this time.
const GIVE_UP_AFTER: Duration = Duration::from_secs(7 * 86_400);

/// An event to be sent.
#[derive(Debug, Clone)]
pub struct QueuedEvent {
    pub seq: Seq,
    pub event: Arc<Event>,
    pub topic: Option<TopicName>,
    /// As in the event log.
    pub origin: Arc<str>,
    /// When it was read.
    pub since: Instant,
    /// The operator has asked to send it again.
    pub is_retry: bool,
    /// When the relay first refused it without a clear reason.
    refused_at: Option<Instant>,
    plugin_failure: Option<PluginFailure>,
}

/// An event on which a plugin of this gateway failed.
#[derive(Debug, Clone, Copy)]
struct PluginFailure {
    since: Instant,
    /// Events accepted here before the last failure, and how often it failed while others were accepted.
    passed: u64,
    stuck: usize,
}

impl QueuedEvent {
    pub fn of(entry: &LogEntry, since: Instant) -> Self {
        let LogEntry { seq, event, topic, origin, .. } = entry.clone();
        Self {
            seq,
            event,
            topic,
            origin,
            since,
            is_retry: false,
            refused_at: None,
            plugin_failure: None,
        }
    }

    /// For an event that has no position in the log.
    pub fn ephemeral(ephemeral: &EphemeralEvent) -> Self {
        let event = ephemeral.event.shared().clone();
        let (topic, origin) =
            (ephemeral.topics.first().cloned(), ephemeral.origin.log_name().into());
        let since = Instant::now();
        Self {
            seq: 0,
            event,
            topic,
            origin,
            since,
            is_retry: false,
            refused_at: None,
            plugin_failure: None,
        }
    }
}

/// What to do next.
#[derive(Debug)]
pub enum QueueAction {
    Send(QueuedEvent),
    /// Nothing before this time, unless something is answered or read.
    At(Instant),
    Nothing,
}

/// A plugin of this gateway fails or is missing, so nothing may be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginPause {
    pub until: Instant,
    pub reason: Arc<str>,
}

/// Outcomes of the events.
#[derive(Debug, Clone, Default)]
pub struct PublishCounts {
    pub taken: u64,
    pub known: u64,
    pub refused: BTreeMap<&'static str, u64>,
    /// The final refusals since the relay last accepted an event, and its words for the last one.
    pub refused_in_row: Option<(u64, Arc<str>)>,
}

pub struct PublishQueue {
    url: Arc<str>,
    progress: SharedProgress,
    /// By the time at which they are due.
    waiting: BTreeMap<(Instant, Seq), QueuedEvent>,
    bytes: usize,
    /// How many of the events were dropped before. The watermark does not count these.
    retries: usize,
    in_flight: BTreeMap<Seq, QueuedEvent>,
    /// Events that the relay has refused without a clear reason. They take turns as probes.
    refused: VecDeque<QueuedEvent>,
    /// Its words for the last of them.
    refusal_text: Arc<str>,
    /// How many events may be in flight.
    window: usize,
    pause: Option<PluginPause>,
    /// Events that plugins accepted, plugin failures in a row, and pauses in a row because of these.
    passed: u64,
    hindered: u32,
    hindered_rests: u32,
    recent: Recent,
    /// The delay for events from topics, and when it was chosen.
    delay: Option<(Duration, Instant)>,
    /// When the last of them is due. A shorter delay must not change their order.
    last_due: Option<Instant>,
    pub sent: PublishCounts,
}

/// The latest ids that were queued.
#[derive(Default)]
struct Recent {
    ids: HashSet<EventId>,
    order: VecDeque<EventId>,
}

impl Recent {
    /// Returns whether the id is new.
    fn add(&mut self, id: EventId) -> bool {
        if !self.ids.insert(id) {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > MAX_WAITING
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
        true
    }
}

impl PublishQueue {
    /// Starts after a position of the log.
    pub fn new(url: Arc<str>, after: Seq, progress: SharedProgress) -> Self {
        progress.lock().watermark = LowWatermark::at(after);
        Self {
            url,
            progress,
            waiting: BTreeMap::new(),
            bytes: 0,
            retries: 0,
            in_flight: BTreeMap::new(),
            refused: VecDeque::new(),
            refusal_text: "".into(),
            window: MAX_IN_FLIGHT,
            pause: None,
            passed: 0,
            hindered: 0,
            hindered_rests: 0,
            recent: Recent::default(),
            delay: None,
            last_due: None,
            sent: PublishCounts::default(),
        }
    }

    pub fn watermark(&self) -> MappedMutexGuard<'_, LowWatermark> {
        MutexGuard::map(self.progress.lock(), |progress| &mut progress.watermark)
    }

    /// The log position up to which everything is done.
    pub fn position(&self) -> Seq {
        self.watermark().position()
    }

    /// How many dropped events are queued again.
    pub const fn retries(&self) -> usize {
        self.retries
    }

    pub const fn plugin_pause(&self) -> Option<&PluginPause> {
        self.pause.as_ref()
    }

    /// The relay's words, if all pending events are among those that it has refused.
    pub fn stuck_on(&self) -> Option<Arc<str>> {
        let has_others = !self.waiting.is_empty()
            || self.in_flight.values().any(|event| event.refused_at.is_none());
        (self.has_events() && !has_others).then(|| self.refusal_text.clone())
    }

    /// Whether more of the log may be read.
    pub fn has_room(&self) -> bool {
        let progress = self.progress.lock();
        progress.watermark.open_count().max(self.waiting.len()) < MAX_WAITING
            && self.bytes < MAX_BYTES
            && progress.unsaved.dropped.len() < MAX_UNSAVED_DROPPED
    }

    pub const fn has_events(&self) -> bool {
        self.bytes > 0
    }

    /// Queues an event of the log, and returns whether it is new. One that was read before does not move the
    /// watermark back.
    pub fn take(&mut self, entry: &LogEntry, now: Instant) -> bool {
        // The event is in several topics and was queued before.
        let is_earlier = entry.seq <= self.watermark().read();
        let is_queued = is_earlier && self.contains(entry.seq);
        // It may have been queued, and then withheld because it was hidden.
        let is_shown_again = matches!(entry.reach.previous, Previous::Hidden { .. });
        if is_queued || !(self.recent.add(entry.event.id) || is_shown_again) {
            return false;
        }
        let mut due = now;
        if is_from_swarm(&entry.origin) {
            self.delay.take_if(|(_, chosen_at)| now >= *chosen_at + DELAY_INTERVAL);
            let (delay, _) =
                self.delay.get_or_insert_with(|| (rand::random_range(TOPIC_EVENT_DELAY), now));
            due = self.last_due.unwrap_or(now).max(now + *delay);
            self.last_due = Some(due);
        }
        if !is_earlier {
            self.watermark().open(entry.seq, now);
        }
        self.bytes += entry.event.json().len();
        self.waiting.insert((due, entry.seq), QueuedEvent::of(entry, now));
        true
    }

    fn contains(&self, seq: Seq) -> bool {
        self.in_flight.contains_key(&seq)
            || self.waiting.values().chain(&self.refused).any(|other| other.seq == seq)
    }

    /// Queues a dropped event again. The watermark does not wait for it.
    pub fn take_again(&mut self, entry: &LogEntry, now: Instant) {
        if !self.contains(entry.seq) {
            self.recent.add(entry.event.id);
            self.bytes += entry.event.json().len();
            self.retries += 1;
            self.waiting.insert(
                (now, entry.seq),
                QueuedEvent { is_retry: true, ..QueuedEvent::of(entry, now) },
            );
        }
    }

    /// Everything up to here was read, and queued if it is to be sent.
    pub fn read_to(&mut self, seq: Seq) {
        self.watermark().read_to(seq);
    }

    /// What to do now. `send_due` tells when the relay may get a refused event, or a new one, if not now.
    /// A returned event is in
    /// flight until [`Self::finish`] or [`Self::skip`].
    pub fn next(
        &mut self,
        now: Instant,
        send_due: impl Fn(Option<&EventId>) -> Option<Instant>,
    ) -> QueueAction {
        if let Some(pause) = &self.pause {
            if now < pause.until {
                return QueueAction::At(pause.until);
            }
            self.pause = None;
        }
        if self.in_flight.len() >= self.window {
            return QueueAction::Nothing;
        }
        let refused_due =
            self.refused.front().map(|first| send_due(Some(&first.event.id)).unwrap_or(now));
        let waiting_due = self
            .waiting
            .first_key_value()
            .map(|((due, _), _)| send_due(None).map_or(*due, |at| at.max(*due)));
        let next = if refused_due.is_some_and(|due| due <= now) {
            self.refused.pop_front()
        } else if waiting_due.is_some_and(|due| due <= now) {
            self.waiting.pop_first().map(|(_, first)| first)
        } else {
            None
        };
        let Some(queued_event) = next else {
            let due = refused_due.into_iter().chain(waiting_due).min();
            return due.map_or(QueueAction::Nothing, QueueAction::At);
        };
        // The copy shares the event.
        self.in_flight.insert(queued_event.seq, queued_event.clone());
        QueueAction::Send(queued_event)
    }

    /// The event need not be sent, because the relay has it.
    pub fn skip(&mut self, seq: Seq) {
        if let Some(queued_event) = self.in_flight.remove(&seq) {
            self.record_accepted(queued_event.event.id);
            self.close(&queued_event);
        }
    }

    /// Handles what became of an event. `at` is the time, also in Unix seconds.
    pub fn finish(&mut self, seq: Seq, result: SendResult, at: (Instant, u64)) {
        let Some(mut queued_event) = self.in_flight.remove(&seq) else { return };
        let (now, unix) = at;
        match result {
            SendResult::Accepted { .. } | SendResult::Superseded => {
                self.plugins_have_decided();
                self.record_accepted(queued_event.event.id);
                self.close(&queued_event);
                self.sent.refused_in_row = None;
                if matches!(result, SendResult::Accepted { is_new: true }) {
                    self.sent.taken += 1;
                } else {
                    self.sent.known += 1;
                }
            }
            SendResult::Withheld(Withholding::Plugin(reason)) => {
                self.plugins_have_decided();
                if reason.is_some() {
                    *self.sent.refused.entry(PublishRefusal::Plugin.name()).or_default() += 1;
                }
                let reason =
                    reason.map_or("a plugin withheld it".to_owned(), |reason| reason.to_string());
                self.record_dropped(queued_event.event.id, DropCause::Withheld, reason, unix);
                self.close(&queued_event);
            }
            SendResult::Withheld(_) => {
                if queued_event.is_retry {
                    self.end_retry(queued_event.event.id, unix);
                }
                self.close(&queued_event);
            }
            SendResult::Refused { refusal, text } => {
                let earlier = self.sent.refused_in_row.as_ref().map_or(0, |(count, _)| *count);
                self.sent.refused_in_row = Some((earlier + 1, text.as_str().into()));
                self.give_up(&queued_event, refusal, text, unix)
            }
            SendResult::Later { cause: Delay::PluginFailed, text, .. } => {
                self.defer(queued_event, text, at);
            }
            SendResult::Later { cause: Delay::Unclear(refusal), text, .. } => {
                self.plugins_have_decided();
                if now >= *queued_event.refused_at.get_or_insert(now) + GIVE_UP_AFTER {
                    return self.give_up(&queued_event, refusal, text, unix);
                }
                self.refusal_text = text.into();
                self.refused.push_back(queued_event);
            }
            SendResult::Later { cause: Delay::RefusedBefore, text, .. } => {
                queued_event.refused_at.get_or_insert(now);
                self.refusal_text = text.into();
                self.refused.push_back(queued_event);
            }
            // It keeps its place, and waits for the relay with all others.
            SendResult::Later { cause: Delay::RefusesAll | Delay::RateLimited, .. } => {
                self.waiting.insert((queued_event.since, seq), queued_event);
            }
            SendResult::Later {
                cause: Delay::ConnectionLost | Delay::StoreFailed,
                retry_after,
                ..
            } => {
                let due =
                    if retry_after.is_zero() { queued_event.since } else { now + retry_after };
                self.waiting.insert((due, seq), queued_event);
            }
        }
    }

    pub fn record_dropped(&self, id: EventId, cause: DropCause, reason: String, at: u64) {
        let dropped = DroppedEvent { url: self.url.clone(), id, at, reason, cause };
        self.progress.lock().unsaved.dropped.push(dropped);
    }

    fn record_accepted(&self, id: EventId) {
        let accepted = &mut self.progress.lock().unsaved.accepted;
        if accepted.len() < MAX_UNSAVED_ACCEPTED {
            accepted.push(id);
        }
    }

    /// Ends the retry of an event that may no longer be sent.
    pub fn end_retry(&self, id: EventId, at: u64) {
        self.record_dropped(
            id,
            DropCause::Withheld,
            "it was removed or hidden before its retry".to_owned(),
            at,
        );
    }

    /// A plugin failed on the event or is missing: it is asked again. That says nothing about the relay. The
    /// event is dropped only if this happens again and again while others are accepted.
    fn defer(&mut self, mut queued_event: QueuedEvent, reason: String, at: (Instant, u64)) {
        let passed = self.passed;
        let plugin_failure = queued_event.plugin_failure.get_or_insert(PluginFailure {
            since: at.0,
            passed,
            stuck: 0,
        });
        if std::mem::replace(&mut plugin_failure.passed, passed) < passed {
            plugin_failure.stuck += 1;
        }
        let PluginFailure { since, stuck, .. } = *plugin_failure;
        if stuck >= MAX_DEFERRALS && at.0 >= since + STUCK_AFTER {
            return self.give_up(&queued_event, PublishRefusal::Plugin, reason, at.1);
        }
        // Others may be sent meanwhile.
        let pause = PLUGIN_RETRY_DELAYS[stuck.min(PLUGIN_RETRY_DELAYS.len() - 1)];
        self.waiting.insert((at.0 + pause, queued_event.seq), queued_event);
        self.hindered = self.hindered.saturating_add(1);
        if self.hindered >= MAX_PLUGIN_FAILURES && self.pause.is_none() {
            let until = at.0 + doubled(MIN_PLUGIN_PAUSE, self.hindered_rests, MAX_PLUGIN_PAUSE);
            self.hindered_rests = self.hindered_rests.saturating_add(1);
            self.window = PROBE_EVENTS;
            self.pause = Some(PluginPause { until, reason: reason.into() });
        }
    }

    /// The plugins have decided about an event, so they do not block everything.
    fn plugins_have_decided(&mut self) {
        self.passed += 1;
        self.hindered = 0;
        self.hindered_rests = 0;
        self.pause = None;
        self.window = MAX_IN_FLIGHT;
    }

    fn close(&mut self, queued_event: &QueuedEvent) {
        self.watermark().close(queued_event.seq);
        self.bytes = self.bytes.saturating_sub(queued_event.event.json().len());
        self.retries -= usize::from(queued_event.is_retry);
    }

    fn give_up(
        &mut self,
        queued_event: &QueuedEvent,
        refusal: PublishRefusal,
        reason: String,
        at: u64,
    ) {
        self.record_dropped(queued_event.event.id, DropCause::Failed, reason, at);
        self.close(queued_event);
        *self.sent.refused.entry(refusal.name()).or_default() += 1;
    }
}

#[cfg(test)]
mod tests;
