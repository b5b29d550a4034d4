//! Queue of events for one relay: their order, how many are in flight, and what follows from the relay's
//! answers. Knows neither a connection nor a clock.

mod losses;

use std::{
    collections::{BTreeMap, HashSet, VecDeque, btree_map::Entry},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{DroppedEvent, EphemeralEvent, LogEntry, Seq, origin::is_from_swarm};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use nostr_gateway_sys::backoff::doubled;
use tokio::time::Instant;

use super::{
    low_watermark::LowWatermark,
    ok_message::{OkAction, PublishRefusal},
};
use crate::losses::Losses;

/// Events that are read ahead of the relay's answers.
const MAX_WAITING: usize = 2_048;
/// Their JSON text, in bytes. The parsed events take about as much again.
const MAX_BYTES: usize = 8 << 20;
/// Events in flight.
const MAX_UNDER_WAY: usize = 64;
/// Delay for events from topics: another gateway of the topic may send them to the relay, which then sends
/// them to us. It is random, so that one gateway is first.
const TOPIC_EVENT_DELAY: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(2_300);
/// How long one choice of it is used. Two gateways may have chosen nearly the same.
const DELAY_INTERVAL: Duration = Duration::from_secs(1);
/// Delays before an event is sent again after an error of the relay.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(60)];
/// Backoff if the relay answers no events: the first and the longest delay.
const NO_ANSWER_BACKOFF: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(600)];
/// Backoff if a failing plugin blocks all events: the first and the longest delay.
const PLUGIN_FAILURE_BACKOFF: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];
/// Plugin failures in a row before that.
const MAX_PLUGIN_FAILURES: u32 = 3;
/// An event is dropped if a plugin has failed on it so often, and for so long, while others were sent. A
/// plugin in quarantine is back sooner; meanwhile, events outside its scope are sent.
const MAX_DEFERRALS: usize = 8;
const STUCK_AFTER: Duration = Duration::from_secs(3_600);
/// Backoff if the relay is rate-limiting: the first and the longest delay.
const RATE_LIMIT_BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(300)];
/// Backoff if the relay refuses everything: the first and the longest delay.
const REFUSAL_BACKOFF: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(3_600)];
/// Events in flight when such a relay is tried again.
const PROBE_EVENTS: usize = 4;
/// After this time, a refusal that concerns the gateway is final. Until then, others may show that the relay
/// refuses everything.
const REFUSAL_CONFIRM_TIME: Duration = Duration::from_secs(10);
/// Refusals in a row after which a relay is paused. One that concerns the gateway counts twice.
const MAX_REFUSALS: u32 = 20;
/// The same for a relay that accepted an event recently: it does not refuse everything.
const MAX_REFUSALS_AFTER_SUCCESS: u32 = 200;
const RECENT_WINDOW: Duration = Duration::from_secs(3_600);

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
    tries: usize,
    /// How many answers the relay had given when the event was sent.
    answers: u64,
    held_back: Option<HeldBack>,
    losses: Losses,
}

/// An event on which a plugin of this gateway failed.
#[derive(Debug, Clone, Copy)]
struct HeldBack {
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
            tries: 0,
            answers: 0,
            held_back: None,
            losses: Losses::default(),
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
            tries: 0,
            answers: 0,
            held_back: None,
            losses: Losses::default(),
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

/// Why nothing is being sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishPause {
    /// The relay is rate-limiting.
    RateLimited { until: Instant },
    /// The relay refuses everything, or answers nothing.
    Paused { until: Instant, reason: Arc<str> },
    /// A plugin of this gateway fails or is missing, so nothing may be sent.
    Hindered { until: Instant, reason: Arc<str> },
}

impl PublishPause {
    const fn until(&self) -> Instant {
        match self {
            Self::RateLimited { until }
            | Self::Paused { until, .. }
            | Self::Hindered { until, .. } => *until,
        }
    }
}

/// Outcomes of the events.
#[derive(Debug, Clone, Default)]
pub struct PublishCounts {
    pub taken: u64,
    pub known: u64,
    pub refused: BTreeMap<&'static str, u64>,
}

/// An event that the relay refused.
struct Refused {
    since: Instant,
    queued_event: QueuedEvent,
    refusal: PublishRefusal,
    dropped: DroppedEvent,
}

pub struct PublishQueue {
    url: Arc<str>,
    watermark: LowWatermark,
    /// By the time at which they are due.
    waiting: BTreeMap<(Instant, Seq), QueuedEvent>,
    bytes: usize,
    in_flight: BTreeMap<Seq, QueuedEvent>,
    /// Refusals that concern the gateway and are not final yet.
    unsettled: Vec<Refused>,
    /// Finally refused events that were not reported yet.
    dropped: Vec<DroppedEvent>,
    /// How many events may be in flight.
    window: usize,
    pause: Option<PublishPause>,
    /// How often in a row the relay rate-limited us, and how often it was found to refuse everything.
    slowed: u32,
    paused: u32,
    /// Weight of the refusals in a row.
    row: u32,
    accepted_at: Option<Instant>,
    /// Answers of the relay, and pauses in a row because there were none.
    answers: u64,
    silent: u32,
    /// Events that plugins accepted, plugin failures in a row, and pauses in a row because of these.
    passed: u64,
    hindered: u32,
    hindered_rests: u32,
    /// The length of the shortest large event that was dropped for ending the connection.
    fatal_len: usize,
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
    pub fn new(url: Arc<str>, after: Seq) -> Self {
        Self {
            url,
            watermark: LowWatermark::at(after),
            waiting: BTreeMap::new(),
            bytes: 0,
            in_flight: BTreeMap::new(),
            unsettled: Vec::new(),
            dropped: Vec::new(),
            window: MAX_UNDER_WAY,
            pause: None,
            slowed: 0,
            paused: 0,
            row: 0,
            accepted_at: None,
            answers: 0,
            silent: 0,
            passed: 0,
            hindered: 0,
            hindered_rests: 0,
            fatal_len: usize::MAX,
            recent: Recent::default(),
            delay: None,
            last_due: None,
            sent: PublishCounts::default(),
        }
    }

    pub const fn watermark(&self) -> &LowWatermark {
        &self.watermark
    }

    pub const fn current_pause(&self) -> Option<&PublishPause> {
        self.pause.as_ref()
    }

    /// Whether more of the log may be read.
    pub fn has_room(&self) -> bool {
        self.watermark.len() < MAX_WAITING && self.bytes < MAX_BYTES
    }

    pub const fn has_events(&self) -> bool {
        self.bytes > 0
    }

    /// Queues an event of the log, and returns whether it is new. One that was read before does not move the
    /// watermark back.
    pub fn take(&mut self, entry: &LogEntry, now: Instant) -> bool {
        // The event is in several topics and was queued before.
        let is_earlier = entry.seq <= self.watermark.read();
        let is_queued = is_earlier
            && (self.in_flight.contains_key(&entry.seq)
                || self.waiting.values().any(|other| other.seq == entry.seq));
        if is_queued || !self.recent.add(entry.event.id) {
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
            self.watermark.open(entry.seq, now);
        }
        self.bytes += entry.event.json().len();
        self.waiting.insert((due, entry.seq), QueuedEvent::of(entry, now));
        true
    }

    /// Everything up to here was read, and queued if it is to be sent.
    pub fn read_to(&mut self, seq: Seq) {
        self.watermark.read_to(seq);
    }

    /// What to do now. A returned event is in flight until its outcome is reported.
    pub fn next(&mut self, now: Instant) -> QueueAction {
        self.settle(now);
        if let Some(pause) = &self.pause {
            if now < pause.until() {
                return QueueAction::At(pause.until());
            }
            self.pause = None;
        }
        let settling = self.unsettled.first().map(|refused| refused.since + REFUSAL_CONFIRM_TIME);
        let due = self.waiting.first_key_value().map(|((due, _), _)| *due);
        match due {
            Some(due) if due <= now && self.may_send() => {
                let (_, mut queued_event) =
                    self.waiting.pop_first().expect("the queue was not empty");
                queued_event.answers = self.answers;
                // The copy shares the event.
                self.in_flight.insert(queued_event.seq, queued_event.clone());
                QueueAction::Send(queued_event)
            }
            Some(due) if due > now => {
                QueueAction::At(settling.map_or(due, |settling| settling.min(due)))
            }
            _ => settling.map_or(QueueAction::Nothing, QueueAction::At),
        }
    }

    /// The event need not be sent, because the relay has it, or may no longer be sent.
    pub fn skip(&mut self, seq: Seq) {
        if let Some(queued_event) = self.in_flight.remove(&seq) {
            self.close(&queued_event);
        }
    }

    /// The event could not be sent. It is the first one when sending is possible again.
    pub fn not_sent(&mut self, seq: Seq, now: Instant) {
        if let Some(queued_event) = self.in_flight.remove(&seq) {
            self.waiting.insert((now, seq), queued_event);
        }
    }

    /// The event is dropped for a local reason, which says nothing about the relay.
    pub fn ruled_out(
        &mut self,
        seq: Seq,
        refusal: PublishRefusal,
        reason: String,
        at: (Instant, u64),
    ) {
        let Some(queued_event) = self.in_flight.remove(&seq) else { return };
        let dropped =
            DroppedEvent { url: self.url.clone(), id: queued_event.event.id, at: at.1, reason };
        self.give_up(Refused { since: at.0, queued_event, refusal, dropped });
    }

    /// A plugin failed on the event or is missing: it is asked again. That says nothing about the relay. The
    /// event is dropped only if this happens again and again while others are accepted.
    pub fn defer(&mut self, seq: Seq, reason: &str, at: (Instant, u64)) {
        let Some(mut queued_event) = self.in_flight.remove(&seq) else { return };
        let passed = self.passed;
        let held_back =
            queued_event.held_back.get_or_insert(HeldBack { since: at.0, passed, stuck: 0 });
        if std::mem::replace(&mut held_back.passed, passed) < passed {
            held_back.stuck += 1;
        }
        let HeldBack { since, stuck, .. } = *held_back;
        if stuck >= MAX_DEFERRALS && at.0 >= since + STUCK_AFTER {
            self.in_flight.insert(seq, queued_event);
            return self.ruled_out(seq, PublishRefusal::Plugin, reason.to_owned(), at);
        }
        // Others may be sent meanwhile.
        let pause = RETRY_DELAYS[stuck.min(RETRY_DELAYS.len() - 1)];
        self.waiting.insert((at.0 + pause, seq), queued_event);
        self.hindered = self.hindered.saturating_add(1);
        if self.hindered >= MAX_PLUGIN_FAILURES && self.pause.is_none() {
            let until = at.0 + backoff(PLUGIN_FAILURE_BACKOFF, self.hindered_rests);
            self.hindered_rests = self.hindered_rests.saturating_add(1);
            self.window = self.window.min(PROBE_EVENTS);
            self.pause = Some(PublishPause::Hindered { until, reason: reason.into() });
        }
    }

    /// An event was accepted here, so plugins do not block everything.
    pub fn plugin_accepted(&mut self) {
        self.passed += 1;
        (self.hindered, self.hindered_rests) = (0, 0);
        self.pause.take_if(|pause| matches!(pause, PublishPause::Hindered { .. }));
    }

    /// The relay did not answer in time. If it answers no events, it is paused, and nothing is lost. If it
    /// answers others, the event is retried, and finally dropped.
    pub fn unanswered(&mut self, seq: Seq, at: (Instant, u64)) {
        let Some(queued_event) = self.in_flight.get(&seq) else { return };
        if queued_event.answers < self.answers {
            return self.again(seq, PublishRefusal::Silent, "no answer", at);
        }
        if self.pause.is_none() {
            let until = at.0 + backoff(NO_ANSWER_BACKOFF, self.silent);
            self.silent = self.silent.saturating_add(1);
            self.window = PROBE_EVENTS;
            self.pause =
                Some(PublishPause::Paused { until, reason: "it answers no events".into() });
        }
        self.not_sent(seq, at.0);
    }

    /// Handles the relay's answer. `at` is the time, also in Unix seconds.
    pub fn answered(&mut self, seq: Seq, answer: OkAction, message: &str, at: (Instant, u64)) {
        self.answers += 1;
        self.silent = 0;
        match answer {
            OkAction::Accepted | OkAction::Duplicate => {
                let Some(queued_event) = self.in_flight.remove(&seq) else { return };
                self.close(&queued_event);
                if queued_event.event.json().len() >= self.fatal_len {
                    self.fatal_len = usize::MAX;
                }
                match answer {
                    OkAction::Accepted => self.sent.taken += 1,
                    _ => self.sent.known += 1,
                }
                self.accepted(at.0);
            }
            OkAction::RateLimited => self.rate_limited(seq, at.0),
            OkAction::Retry => self.again(seq, PublishRefusal::Error, message, at),
            OkAction::Refused(refusal) => self.refused(seq, refusal, message, at),
        }
    }

    /// Events that were dropped since the last call.
    pub fn dropped(&mut self) -> Vec<DroppedEvent> {
        std::mem::take(&mut self.dropped)
    }

    fn close(&mut self, queued_event: &QueuedEvent) {
        self.watermark.close(queued_event.seq);
        self.bytes = self.bytes.saturating_sub(queued_event.event.json().len());
    }

    /// The relay accepts events, so earlier refusals are final.
    fn accepted(&mut self, now: Instant) {
        (self.row, self.paused, self.slowed) = (0, 0, 0);
        self.accepted_at = Some(now);
        self.window = (self.window + 1).min(MAX_UNDER_WAY);
        for refused in std::mem::take(&mut self.unsettled) {
            self.give_up(refused);
        }
    }

    fn rate_limited(&mut self, seq: Seq, now: Instant) {
        // Several answers at the same moment count once.
        if self.pause.is_none() {
            let wait = backoff(RATE_LIMIT_BACKOFF, self.slowed);
            self.slowed += 1;
            // The events in flight were too many, even if the window allows more.
            self.window = (self.window.min(self.in_flight.len()) / 2).max(1);
            self.pause = Some(PublishPause::RateLimited { until: now + wait });
        }
        self.not_sent(seq, now);
    }

    fn again(&mut self, seq: Seq, refusal: PublishRefusal, message: &str, at: (Instant, u64)) {
        let Entry::Occupied(mut queued_event) = self.in_flight.entry(seq) else { return };
        let Some(pause) = RETRY_DELAYS.get(queued_event.get().tries) else {
            return self.refused(seq, refusal, message, at);
        };
        queued_event.get_mut().tries += 1;
        self.waiting.insert((at.0 + *pause, seq), queued_event.remove());
    }

    fn refused(&mut self, seq: Seq, refusal: PublishRefusal, message: &str, at: (Instant, u64)) {
        let Some(queued_event) = self.in_flight.remove(&seq) else { return };
        let (since, unix) = at;
        let reason = if message.is_empty() { refusal.name() } else { message };
        let dropped = DroppedEvent {
            url: self.url.clone(),
            id: queued_event.event.id,
            at: unix,
            reason: reason.to_owned(),
        };
        let refused = Refused { since, queued_event, refusal, dropped };
        if let Some(PublishPause::Paused { until, .. }) = self.pause {
            // The event was sent before the pause began, so its refusal is nothing new.
            if refusal.is_about_us() && self.paused <= 1 {
                self.waiting.insert((until, seq), refused.queued_event);
            } else {
                self.give_up(refused);
            }
            return;
        }
        // If the relay still refuses after a pause, that is final.
        if refusal.is_about_us() && self.paused == 0 {
            self.unsettled.push(refused);
        } else {
            self.give_up(refused);
        }
        self.row += if refusal.is_about_us() { 2 } else { 1 };
        let is_friend = self.accepted_at.is_some_and(|at| since.duration_since(at) < RECENT_WINDOW);
        if self.row >= if is_friend { MAX_REFUSALS_AFTER_SUCCESS } else { MAX_REFUSALS } {
            self.pause(since, reason.into());
        }
    }

    /// Pauses the relay. Events that it refused because of us are sent again afterwards.
    fn pause(&mut self, now: Instant, reason: Arc<str>) {
        let until = now + backoff(REFUSAL_BACKOFF, self.paused);
        self.paused += 1;
        self.row = 0;
        self.window = PROBE_EVENTS;
        for Refused { queued_event, .. } in std::mem::take(&mut self.unsettled) {
            self.waiting.insert((until, queued_event.seq), queued_event);
        }
        self.pause = Some(PublishPause::Paused { until, reason });
    }

    fn settle(&mut self, now: Instant) {
        while self
            .unsettled
            .first()
            .is_some_and(|refused| refused.since + REFUSAL_CONFIRM_TIME <= now)
        {
            let refused = self.unsettled.remove(0);
            self.give_up(refused);
        }
    }

    fn give_up(&mut self, refused: Refused) {
        let Refused { queued_event, refusal, dropped, .. } = refused;
        self.close(&queued_event);
        *self.sent.refused.entry(refusal.name()).or_default() += 1;
        self.dropped.push(dropped);
    }
}

/// Doubles each time, from the first delay to the longest.
fn backoff([first, longest]: [Duration; 2], times: u32) -> Duration {
    doubled(first, times, longest)
}

#[cfg(test)]
mod tests;
