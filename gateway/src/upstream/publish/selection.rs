//! Selects the events of the log that are sent to a relay.

use std::sync::Arc;

use crate::{
    pipeline::{
        Audience, EphemeralEvent, LocalReason, LogEntry, Origin, PrivateTopics, PublishCursor,
        local::RELEASED, origin::is_from_relay,
    },
    protocol::{Event, Filter, TopicName, kinds, stream_filter},
};

use super::queue::QueuedEvent;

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
    /// Whether this log entry is a reason to send its event. An event in several topics may have several such
    /// entries. `now` is in Unix seconds.
    pub fn wants(&self, entry: &LogEntry, from: &PublishCursor, now: u64) -> bool {
        let is_shared = match &entry.topic {
            None if entry.origin.starts_with(RELEASED) => self.topics.is_empty(),
            None if LocalReason::of_log_name(&entry.origin).is_some() => false,
            topic => self.is_in_scope(&entry.audience, topic.as_slice()),
        };
        // Events stored before the stream started are selected by their creation time.
        (entry.seq > from.started_at || entry.event.created_at >= from.since)
            && is_shared
            && !is_from_relay(&entry.origin, &self.stream, &self.url)
            && self.may_cross(&entry.event, now)
    }

    /// The same for an ephemeral event.
    pub fn wants_ephemeral(&self, ephemeral: &EphemeralEvent, now: u64) -> bool {
        let is_theirs =
            matches!(&ephemeral.origin, Origin::Upstream { url, .. } if *url == self.url);
        !is_theirs
            && !ephemeral.is_local
            && self.is_in_scope(&ephemeral.audience, &ephemeral.topics)
            && self.may_cross(&ephemeral.event, now)
    }

    /// Whether a selected event may no longer be sent.
    pub fn is_withdrawn(&self, queued_event: &QueuedEvent, now: u64) -> bool {
        // Events without a log position were selected a moment ago.
        let has_place = queued_event.seq > 0;
        kinds::barred_from_public_topics(&queued_event.event, now).is_some()
            || has_place
                && queued_event.topic.as_ref().is_some_and(|topic| self.private.contains(topic))
    }

    /// Whether the event is public and in the scope of this stream.
    fn is_in_scope(&self, audience: &Audience, joined: &[TopicName]) -> bool {
        if self.topics.is_empty() {
            return matches!(audience, Audience::Everybody { .. });
        }
        if matches!(audience, Audience::Readers { .. } | Audience::Parties(_)) {
            return false;
        }
        // A topic may have become private since the stream was configured.
        joined.iter().any(|topic| self.topics.contains(topic) && !self.private.contains(topic))
    }

    fn may_cross(&self, event: &Event, now: u64) -> bool {
        // Events that are barred from public topics are not sent to relays either.
        kinds::barred_from_public_topics(event, now).is_none()
            && stream_filter::belongs_to(&self.filter, event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{VerifiedEvent, test_events::Author};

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

    fn entry(event: Event, topic: Option<TopicName>, audience: Audience, origin: &str) -> LogEntry {
        let event = Arc::new(event);
        LogEntry { seq: 10, event, topic, first: true, audience, origin: origin.into() }
    }

    fn public() -> Audience {
        Audience::first(false)
    }

    const FROM: PublishCursor = PublishCursor { seq: 0, started_at: 0, since: 0 };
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
        assert!(!all.wants(&in_topic(Audience::Empty), &FROM, NOW), "it joined one more topic");
        let shared = Audience::Everybody { but: vec![topic("family")] };
        assert!(all.wants(&entry(note(), None, shared, "client"), &FROM, NOW), "it became public");
    }

    #[test]
    fn events_of_private_topics_are_not_sent() {
        let private = Audience::Readers { but: Vec::new() };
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
        assert!(cats.wants(&step(Some(topic("cats")), Audience::Empty), &FROM, NOW), "it joined");
        assert!(!cats.wants(&step(Some(topic("dogs")), public()), &FROM, NOW));
        assert!(!cats.wants(&step(None, public()), &FROM, NOW));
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
            is_local: false,
            event: VerifiedEvent::verify(Author::new(1).sign(NOW, 20_001, &[], "")).unwrap(),
            topics: Vec::new().into(),
            audience: public(),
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
    fn selected_events_can_be_withdrawn() {
        let all = choice("{}", &[]);
        let queued_event = |event: Event, name: Option<&str>| {
            let entry = entry(event, name.map(topic), public(), "client");
            QueuedEvent::of(&entry, tokio::time::Instant::now())
        };
        assert!(!all.is_withdrawn(&queued_event(note(), None), NOW));
        assert!(!all.is_withdrawn(&queued_event(note(), Some("x")), NOW));
        assert!(
            all.is_withdrawn(&queued_event(note(), Some("family")), NOW),
            "it has become private"
        );
        let tags: &[&[&str]] = &[&["expiration", "1700000001"]];
        let expiring = Author::new(1).sign(1_600_000_000, 1, tags, "");
        assert!(!all.is_withdrawn(&queued_event(expiring.clone(), None), NOW));
        assert!(all.is_withdrawn(&queued_event(expiring, None), NOW + 1), "it has expired");
    }

    #[test]
    fn the_filter_and_history_are_applied() {
        let notes = choice(r#"{"kinds":[1]}"#, &[]);
        let reaction = Author::new(1).sign(1_600_000_000, 7, &[], "+");
        assert!(!notes.wants(&entry(reaction, None, public(), "client"), &FROM, NOW));
        let old = entry(note(), None, public(), "client");
        let from = |started_at, since| PublishCursor { seq: 0, started_at, since };
        assert!(!notes.wants(&old, &from(10, 1_600_000_001), NOW));
        assert!(notes.wants(&old, &from(10, 1_600_000_000), NOW));
        assert!(
            notes.wants(&old, &from(9, 1_700_000_000), NOW),
            "it was stored after the beginning"
        );
    }
}
