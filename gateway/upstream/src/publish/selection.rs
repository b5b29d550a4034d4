//! Selects the events of the log that are sent to a relay.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    EphemeralEvent, LogEntry, Origin, Previous, PrivateTopics, PublishCursor, Reach, WayOut,
    origin::is_from_relay,
};
use nostr_gateway_protocol::{Event, Filter, TopicName, stream_filter};

use super::queue::QueuedEvent;
use crate::UpstreamConfig;

/// Which events a stream sends to one of its relays.
pub struct PublishSelection {
    pub stream: Arc<str>,
    pub url: Arc<str>,
    pub filter: Filter,
    /// Only events of these topics are sent; if empty, all public events.
    pub topics: Vec<TopicName>,
    pub private: PrivateTopics,
}

impl PublishSelection {
    pub fn new(config: &UpstreamConfig, url: Arc<str>, private: PrivateTopics) -> Self {
        let (filter, topics) = (config.filter.clone(), config.topics.clone());
        Self { stream: config.name.as_str().into(), url, filter, topics, private }
    }

    pub fn is_from_relay(&self, origin: &str) -> bool {
        is_from_relay(origin, &self.stream, &self.url)
    }

    /// Gives the entry of an event that is shown again a topic of this stream that shows it, if there is one.
    /// It then counts like the entry with which the event has entered that topic.
    pub fn add_topic(&self, entry: &mut LogEntry) {
        if let Previous::Hidden { shown_in, .. } = &entry.reach.previous {
            let is_read = |topic: &&TopicName| {
                (self.topics.is_empty() || self.topics.contains(topic))
                    && !self.private.contains(topic)
            };
            entry.topic = shown_in.iter().find(is_read).cloned();
            entry.reach.hidden.in_topic = entry.topic.is_none();
        }
    }

    /// Whether this log entry is a reason to send its event. An event in several topics may have several such
    /// entries. `now` is in Unix seconds.
    pub fn wants(&self, entry: &LogEntry, from: &PublishCursor, now: u64) -> bool {
        self.may_send(entry, from, now) && stream_filter::belongs_to(&self.filter, &entry.event)
    }

    /// The same, whatever the filter says.
    pub fn may_send(&self, entry: &LogEntry, from: &PublishCursor, now: u64) -> bool {
        let stored_at = match entry.reach.previous {
            Previous::Hidden { first, .. } => first,
            _ => entry.seq,
        };
        // Events stored before the stream started are selected by their creation time.
        (stored_at > from.started_at || entry.event.created_at >= from.since)
            && !self.is_from_relay(&entry.origin)
            && self.selects(&entry.event, &entry.reach, entry.topic.as_slice(), now)
    }

    /// The same for an ephemeral event.
    pub fn wants_ephemeral(&self, ephemeral: &EphemeralEvent, now: u64) -> bool {
        let is_theirs =
            matches!(&ephemeral.origin, Origin::Upstream { url, .. } if *url == self.url);
        !is_theirs
            && self.selects(&ephemeral.event, &ephemeral.reach, &ephemeral.topics, now)
            && self.filter.matches(&ephemeral.event)
    }

    /// Whether the topic of a selected event has become private.
    pub fn is_private_now(&self, queued_event: &QueuedEvent) -> bool {
        // Events without a log position were selected a moment ago.
        queued_event.seq > 0
            && queued_event.topic.as_ref().is_some_and(|topic| self.private.contains(topic))
    }

    /// Whether the event has just become public, is shown again, or has entered a topic of this stream.
    fn selects(&self, event: &Event, reach: &Reach, joined: &[TopicName], now: u64) -> bool {
        // A topic may have become private since the stream was configured.
        let is_sent = |topic| self.topics.contains(topic) && !self.private.contains(topic);
        let is_new = if self.topics.is_empty() {
            reach.previous != Previous::Same
        } else {
            joined.iter().any(is_sent)
        };
        is_new
            && !reach.hidden.applies(!self.topics.is_empty())
            && reach.audience.barred_from(WayOut::Relay, event, now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::Audience;
    use nostr_gateway_protocol::{VerifiedEvent, test_events::Author};

    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    fn choice(filter: &str, topics: &[&str]) -> PublishSelection {
        PublishSelection {
            stream: "s".into(),
            url: "wss://a".into(),
            filter: Filter::parse(filter).unwrap(),
            topics: topics.iter().copied().map(topic).collect(),
            private: PrivateTopics::new([(topic("family"), Vec::new())]),
        }
    }

    fn entry(event: Event, topic: Option<TopicName>, reach: Reach, origin: &str) -> LogEntry {
        let event = Arc::new(event);
        LogEntry { seq: 10, event, topic, reach, origin: origin.into() }
    }

    fn public() -> Reach {
        Reach::first(Audience::Public)
    }

    fn joined() -> Reach {
        Reach::after(Previous::Same, Audience::Public)
    }

    const FROM: PublishCursor = PublishCursor { seq: 0, started_at: 0, since: 0, saved_at: 0 };
    const NOW: u64 = 1_700_000_000;

    fn note() -> Event {
        Author::new(1).sign(1_600_000_000, 1, &[], "note")
    }

    #[test]
    fn without_topics_public_events_are_sent_once() {
        let all = choice("{}", &[]);
        assert!(all.wants(&entry(note(), None, public(), "client"), &FROM, NOW));
        let in_topic = |audience| entry(note(), Some(topic("x")), audience, "topic/x");
        assert!(all.wants(&in_topic(public()), &FROM, NOW));
        assert!(!all.wants(&in_topic(joined()), &FROM, NOW), "it joined one more topic");
        let shared = Reach::after(Previous::Private(vec![topic("family")]), Audience::Public);
        assert!(all.wants(&entry(note(), None, shared, "client"), &FROM, NOW), "it became public");
    }

    #[test]
    fn events_of_private_topics_are_not_sent() {
        let private = Reach::first(Audience::Private);
        let entry = entry(note(), Some(topic("family")), private, "topic/family");
        for topics in [&[][..], &["family"], &["family", "x"]] {
            assert!(!choice("{}", topics).wants(&entry, &FROM, NOW), "{topics:?}");
        }
    }

    #[test]
    fn with_topics_only_their_events_are_sent() {
        let cats = choice("{}", &["cats"]);
        let step = |name, audience| entry(note(), name, audience, "client");
        assert!(cats.wants(&step(Some(topic("cats")), public()), &FROM, NOW));
        assert!(cats.wants(&step(Some(topic("cats")), joined()), &FROM, NOW), "it joined");
        assert!(!cats.wants(&step(Some(topic("dogs")), public()), &FROM, NOW));
        assert!(!cats.wants(&step(None, public()), &FROM, NOW));
    }

    #[test]
    fn an_event_that_is_shown_again_is_selected_like_a_new_one() {
        let wants = |topics: &[&str], shown_in: &[&str], origin: &str, from: &PublishCursor| {
            let shown_in = shown_in.iter().copied().map(topic).collect();
            let reach = Reach::after(Previous::Hidden { first: 5, shown_in }, Audience::Public);
            let mut shown = entry(note(), None, reach, origin);
            let choice = choice("{}", topics);
            choice.add_topic(&mut shown);
            choice.wants(&shown, from, NOW)
        };
        assert!(wants(&[], &[], "client", &FROM));
        assert!(wants(&["cats"], &["dogs", "cats"], "client", &FROM));
        assert!(!wants(&["cats"], &["dogs"], "client", &FROM));
        assert!(!wants(&["cats"], &["cats"], "upstream/s/wss://a", &FROM));
        let began_later = PublishCursor { started_at: 7, since: NOW, ..FROM };
        assert!(!wants(&["cats"], &["cats"], "client", &began_later));
    }

    #[test]
    fn events_are_not_sent_back_to_their_source() {
        let all = choice("{}", &[]);
        let from = |origin: &str| entry(note(), None, public(), origin);
        for own in ["upstream/s/wss://a", "upstream/t/wss://a", "upstream/s"] {
            assert!(!all.wants(&from(own), &FROM, NOW), "{own}");
        }
        assert!(all.wants(&from("upstream/s/wss://b"), &FROM, NOW), "to the other relays it does");
        let ephemerals = |url: &str| EphemeralEvent {
            event: VerifiedEvent::verify(Author::new(1).sign(NOW, 20_001, &[], "")).unwrap(),
            topics: Vec::new().into(),
            reach: public(),
            origin: Origin::Upstream { stream: "s".into(), url: url.into() },
        };
        assert!(!all.wants_ephemeral(&ephemerals("wss://a"), NOW));
        assert!(all.wants_ephemeral(&ephemerals("wss://b"), NOW));
    }

    #[test]
    fn confidential_and_expired_events_are_not_sent() {
        let all = choice("{}", &[]);
        let author = Author::new(1);
        let relay = ["relay", "wss://relay.example.org"];
        for (kind, tags, why) in [
            (4, &[][..], "a direct message"),
            (13, &[], "a seal"),
            (1_059, &[], "a gift wrap"),
            (21_059, &[], "a gift wrap in passing"),
            (24_133, &[], "remote signing"),
            (22_242, &[], "authentication"),
            (27_235, &[], "authentication over HTTP"),
            (1, &[&["-"][..]], "a protected event"),
            (1, &[&["expiration", "1600000001"]], "an expired event"),
            (62, &[&relay], "a request to vanish from another relay"),
        ] {
            let event = author.sign(1_600_000_000, kind, tags, "");
            assert!(!all.wants(&entry(event, None, public(), "client"), &FROM, NOW), "{why}");
        }
        for (kind, tags) in [(5, &["k", "1"][..]), (62, &["relay", "ALL_RELAYS"])] {
            let event = author.sign(1_600_000_000, kind, &[tags], "");
            assert!(all.wants(&entry(event, None, public(), "client"), &FROM, NOW), "{kind}");
        }
    }

    #[test]
    fn a_selected_event_stays_if_its_topic_has_become_private() {
        let all = choice("{}", &[]);
        let queued_event = |event: Event, name: Option<&str>| {
            let entry = entry(event, name.map(topic), public(), "client");
            QueuedEvent::of(&entry, tokio::time::Instant::now())
        };
        assert!(!all.is_private_now(&queued_event(note(), None)));
        assert!(!all.is_private_now(&queued_event(note(), Some("x"))));
        assert!(all.is_private_now(&queued_event(note(), Some("family"))));
    }

    #[test]
    fn the_filter_and_history_are_applied() {
        let notes = choice(r#"{"kinds":[1]}"#, &[]);
        let reaction = Author::new(1).sign(1_600_000_000, 7, &[], "+");
        assert!(!notes.wants(&entry(reaction, None, public(), "client"), &FROM, NOW));
        let old = entry(note(), None, public(), "client");
        let from = |started_at, since| PublishCursor { started_at, since, ..FROM };
        assert!(!notes.wants(&old, &from(10, 1_600_000_001), NOW));
        assert!(notes.wants(&old, &from(10, 1_600_000_000), NOW));
        assert!(
            notes.wants(&old, &from(9, 1_700_000_000), NOW),
            "it was stored after the beginning"
        );
    }
}
