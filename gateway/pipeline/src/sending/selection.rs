//! Decides which entries of the event log a stream sends to a relay.

use std::fmt;

use nostr_gateway_protocol::{Event, TopicName, context::PROFILE_KINDS, kinds, stream_filter};

use super::{KeptBack, KeptBackCause, Moment, Period, PublishCursor, SendSettings, SharedProgress};
use crate::{
    EphemeralEvent, LogEntry, Origin, Previous, PrivateTopics, Seq, StreamRelay, WayOut,
    event::origin::{is_fetched, is_from_relay, is_from_replica},
};

const NARROWED: &str = "the stream was changed while it waited, and no longer selects it";
/// The reason of a dropped event that may have been banned or hidden.
pub const IN_DOUBT: &str = "a restore or a repair has lost whether it was banned or hidden";

/// Which events a stream sends to one of its relays.
#[derive(Clone)]
pub struct PublishSelection {
    pub relay: StreamRelay,
    /// Those with which the stream sends now, or has last sent.
    pub settings: SendSettings,
    /// As it was saved.
    pub cursor: PublishCursor,
    /// That of the running sender, which is ahead of the cursor.
    pub progress: Option<SharedProgress>,
    pub(super) periods: Vec<Period>,
    pub(super) sends_old_fetched: bool,
    pub(super) doubt_until: Option<Moment>,
    pub(super) private: PrivateTopics,
}

/// A log entry that is meant for the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chosen {
    /// The topic for which it is sent.
    pub topic: Option<TopicName>,
    /// It does not match the filter, and is meant only if it is the context of an event that does.
    pub only_as_context: bool,
    /// Why it is not sent before the operator says so.
    pub objection: Option<&'static str>,
}

impl Chosen {
    /// Whether it may have been banned or hidden before a restore or a repair.
    pub fn is_in_doubt(&self) -> bool {
        self.objection == Some(IN_DOUBT)
    }
}

/// Why a log entry is not meant for the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exclusion {
    FromRelay,
    Barred(&'static str),
    OnlyReceives,
    OnlyReceivedThen,
    BeforeStart,
    BeforeChange,
    ArrivedDuringChange,
    OtherTopic,
    Hidden,
    KeptBack(KeptBackCause),
    Unmatched,
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FromRelay => "it came from this relay",
            Self::Barred(why) => why,
            Self::OnlyReceives => "the stream only receives; sending needs --direction both",
            Self::OnlyReceivedThen => "it was written while the stream only received",
            Self::BeforeStart => "it was written before the stream began (--history)",
            Self::BeforeChange => {
                "it was written before the stream had its present filter and topics"
            }
            Self::ArrivedDuringChange => {
                "it arrived while the stream had another filter or other topics"
            }
            Self::OtherTopic => "it is in none of the stream's topics",
            Self::Hidden => "it is hidden",
            Self::Unmatched => "it does not match the filter",
            Self::KeptBack(cause) => {
                return write!(
                    f,
                    "it is kept back, because it was {}; `{}` sends it",
                    cause.text(),
                    cause.command()
                );
            }
        })
    }
}

impl PublishSelection {
    /// Whether this log entry is a reason to send its event. An event in several topics may have several such
    /// entries. `now` is in Unix seconds.
    pub fn choose(&self, entry: &LogEntry, now: u64) -> Result<Chosen, Exclusion> {
        if self.is_from_relay(&entry.origin) {
            return Err(Exclusion::FromRelay);
        }

        // Where both have a reason against it, the operator is helped more by the present one.
        let at_present = self.apply(&self.settings, entry, now);
        let when_written = self.settings_when_written(entry, now).and_then(|candidates| {
            let chosen = candidates
                .into_iter()
                .flatten()
                .filter_map(|settings| self.apply(settings, entry, now).ok());
            chosen.min_by_key(|chosen| chosen.only_as_context).ok_or(Exclusion::BeforeChange)
        });
        let chosen = match when_written {
            Ok(chosen) => chosen,
            Err(exclusion) => return at_present.and(Err(exclusion)),
        };

        // A request to delete must reach what was sent, whatever has changed since.
        if kinds::is_request(entry.event.kind) {
            return Ok(chosen);
        }

        // The sender has passed over such an entry, so it must not count as sent once the change is undone.
        if self.is_excluded_on_arrival(entry, &chosen, now) {
            return at_present.and(Err(Exclusion::ArrivedDuringChange));
        }

        // Narrower settings stop an event at once. If it was waiting then, the operator is told.
        let was_waiting = self.periods.last().is_some_and(|last| entry.seq <= last.start.seq);
        let objection = match self.narrowing(entry, &chosen, at_present) {
            Some(_) if was_waiting => Some(NARROWED),
            Some(exclusion) => return Err(exclusion),
            None => self.is_in_doubt(entry).then_some(IN_DOUBT),
        };
        Ok(Chosen { objection, ..chosen })
    }

    /// The settings that the stream had when the event was written, and those for which it is history.
    fn settings_when_written(
        &self,
        entry: &LogEntry,
        now: u64,
    ) -> Result<[Option<&SendSettings>; 2], Exclusion> {
        if entry.seq > self.last_position() {
            return Err(Exclusion::OnlyReceives);
        }
        let created_at = entry.event.created_at;
        if self.is_before_start(entry) && created_at < self.cursor.since {
            return Err(Exclusion::BeforeStart);
        }

        // A period from the future has begun while the clock was ahead, so only its log position counts.
        let stored_in = self
            .periods
            .iter()
            .rposition(|period| period.start.seq < stored_at(entry))
            .unwrap_or(0);
        let has_begun = |period: &Period| {
            !goes_by_date(entry) || period.start.time <= created_at || period.start.time > now
        };
        let written_in = self.periods[..=stored_in].iter().rposition(has_begun).unwrap_or(0);
        let Some(settings) = self.settings_in(written_in) else {
            let is_request = kinds::is_request(entry.event.kind);
            return if is_request {
                Ok([Some(&self.settings), None])
            } else {
                Err(Exclusion::OnlyReceivedThen)
            };
        };

        // History is selected by the settings with which the stream gets to it.
        let reached_in = stored_in.max(self.cursor.first_period);
        let is_history = |later: &&SendSettings| {
            self.sends_old_fetched || later.history_s > 0 && created_at >= self.cursor.since
        };
        match self.settings_in(reached_in).filter(is_history) {
            Some(later) if self.is_before_start(entry) => Ok([None, Some(later)]),
            None if stored_at(entry) <= self.cursor.start.seq => Err(Exclusion::BeforeStart),
            later => Ok([Some(settings), later]),
        }
    }

    /// Whether the entry was made under earlier settings that were narrower than those by which it is chosen.
    fn is_excluded_on_arrival(&self, entry: &LogEntry, chosen: &Chosen, now: u64) -> bool {
        let arrived_in = self.periods.iter().rposition(|period| period.start.seq < entry.seq);
        let Some(period) = arrived_in
            .filter(|period| (self.cursor.first_period..self.periods.len() - 1).contains(period))
        else {
            return false;
        };

        self.settings_in(period).is_some_and(|settings| match self.apply(settings, entry, now) {
            Ok(then) => then.only_as_context && !chosen.only_as_context,
            Err(_) => true,
        })
    }

    fn settings_in(&self, period: usize) -> Option<&SendSettings> {
        self.periods.get(period)?.settings.as_ref()
    }

    /// Whether the event was written before the stream began to send to this relay.
    fn is_before_start(&self, entry: &LogEntry) -> bool {
        let start = self.cursor.start;
        stored_at(entry) <= start.seq
            || goes_by_date(entry) && !self.sends_old_fetched && entry.event.created_at < start.time
    }

    /// Why the present settings would not select an entry that earlier ones did.
    fn narrowing(
        &self,
        entry: &LogEntry,
        chosen: &Chosen,
        at_present: Result<Chosen, Exclusion>,
    ) -> Option<Exclusion> {
        let since = self.cursor.start.time.saturating_sub(self.settings.history_s);
        match at_present {
            Err(exclusion) => Some(exclusion),
            Ok(present) if present.only_as_context && !chosen.only_as_context => {
                Some(Exclusion::Unmatched)
            }
            Ok(_) if self.is_before_start(entry) && entry.event.created_at < since => {
                Some(Exclusion::BeforeStart)
            }
            Ok(_) => None,
        }
    }

    fn is_in_doubt(&self, entry: &LogEntry) -> bool {
        let Some(until) = self.doubt_until else { return false };
        let is_from_then = entry.seq <= until.seq
            || is_fetched(&entry.origin) && entry.event.created_at < until.time;

        // A relay that was added later gets its history by the operator's word. A new address keeps the time.
        let start = self.cursor.start;
        is_from_then && (start.seq <= until.seq || start.time <= until.time)
    }

    /// Applies settings to an entry, whatever its time.
    fn apply(
        &self,
        settings: &SendSettings,
        entry: &LogEntry,
        now: u64,
    ) -> Result<Chosen, Exclusion> {
        let topic = self.topic_for(&settings.topics, entry, now)?;
        let only_as_context = !stream_filter::belongs_to(&settings.filter, &entry.event)
            && !self.may_delete_sent(&entry.event);
        if only_as_context && !settings.context {
            return Err(Exclusion::Unmatched);
        }
        Ok(Chosen { topic, only_as_context, objection: None })
    }

    /// Whether it is a request that may concern what the stream has sent with any of its filters.
    fn may_delete_sent(&self, event: &Event) -> bool {
        let mut settings = self.periods.iter().filter_map(|period| period.settings.as_ref());
        kinds::is_request(event.kind)
            && settings.any(|settings| stream_filter::belongs_to(&settings.filter, event))
    }

    /// Checks that an event may leave, whatever its time and the filter, and returns the topic for which it does.
    pub fn may_leave(&self, entry: &LogEntry, now: u64) -> Result<Option<TopicName>, Exclusion> {
        let settings = self.periods.iter().rev().filter_map(|period| period.settings.as_ref());
        let mut results = settings.map(|settings| self.topic_for(&settings.topics, entry, now));
        results
            .find(|result| *result != Err(Exclusion::OtherTopic))
            .unwrap_or(Err(Exclusion::OtherTopic))
    }

    /// Checks that the event has just become public, is shown again, or has entered one of these topics.
    fn topic_for(
        &self,
        topics: &[TopicName],
        entry: &LogEntry,
        now: u64,
    ) -> Result<Option<TopicName>, Exclusion> {
        let LogEntry { event, reach, .. } = entry;
        if let Some(why) = reach.audience.barred_from(WayOut::Relay, event, now) {
            return Err(Exclusion::Barred(why));
        }

        // The entry of an event that is shown again counts for each topic that shows it.
        let entered = match &reach.previous {
            Previous::Hidden { shown_in, .. } => shown_in,
            _ => entry.topic.as_slice(),
        };
        let topic = entered.iter().find(|topic| self.is_sent_topic(topics, topic));
        let is_new =
            if topics.is_empty() { reach.previous != Previous::Same } else { topic.is_some() };
        if !is_new {
            return Err(Exclusion::OtherTopic);
        }

        if reach.hidden.applies(!topics.is_empty()) {
            return Err(Exclusion::Hidden);
        }
        let applies = |kept: &&KeptBack| {
            let place = kept.topic.as_ref();
            (topics.is_empty() || place.is_none() || place == topic)
                && kept.except_urls.iter().all(|url| **url != *self.relay.url)
        };
        match reach.kept_back.iter().find(applies) {
            Some(kept) => Err(Exclusion::KeptBack(kept.cause.clone())),
            None => Ok(topic.cloned()),
        }
    }

    /// A topic may have become private since the stream was configured.
    fn is_sent_topic(&self, topics: &[TopicName], topic: &TopicName) -> bool {
        (topics.is_empty() || topics.contains(topic)) && !self.is_private(topic)
    }

    pub fn is_private(&self, topic: &TopicName) -> bool {
        self.private.contains(topic)
    }

    /// Whether an ephemeral event is sent.
    pub fn wants_ephemeral(&self, ephemeral: &EphemeralEvent, now: u64) -> bool {
        let EphemeralEvent { event, topics, reach, origin } = ephemeral;
        let is_theirs = matches!(origin, Origin::Upstream { url, .. } if *url == self.relay.url);
        let may_leave = |topic: Option<TopicName>| {
            let entry = LogEntry {
                seq: 0,
                event: event.shared().clone(),
                topic,
                reach: reach.clone(),
                origin: "".into(),
            };
            self.topic_for(&self.settings.topics, &entry, now).is_ok()
        };
        !is_theirs
            && self.settings.filter.matches(event)
            && topics.iter().cloned().map(Some).chain([None]).any(may_leave)
    }

    pub fn is_from_relay(&self, origin: &str) -> bool {
        is_from_relay(origin, &self.relay.stream, &self.relay.url)
    }

    /// The log position up to which everything is done.
    pub fn position(&self) -> Seq {
        self.progress.as_ref().map_or(self.cursor.seq, |live| live.lock().watermark.position())
    }

    /// No later entry is chosen while the stream only receives.
    pub fn last_position(&self) -> Seq {
        match self.periods.last() {
            Some(Period { start, settings: None }) => start.seq,
            _ => Seq::MAX,
        }
    }

    /// Whether the sender has yet to read this entry, or to get its answer.
    pub fn is_open(&self, seq: Seq) -> bool {
        self.progress
            .as_ref()
            .map_or(seq > self.cursor.seq, |live| live.lock().watermark.is_open(seq))
    }
}

/// An event that is shown again counts from its first entry.
const fn stored_at(entry: &LogEntry) -> Seq {
    match entry.reach.previous {
        Previous::Hidden { first, .. } => first,
        _ => entry.seq,
    }
}

/// Whether the event counts as written at its `created_at`, and not when it was stored. Peers and relays deliver
/// events at any later time. But an old profile or request is still the current one. A new replica gets those of
/// the relay's whole past, which is no news.
fn goes_by_date(entry: &LogEntry) -> bool {
    let kind = entry.event.kind;
    let is_current = PROFILE_KINDS.contains(&kind) || kinds::is_request(kind);
    is_from_replica(&entry.origin) || is_fetched(&entry.origin) && !is_current
}
