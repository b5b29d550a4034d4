//! Updates: short notices that events are obsolete, because of a newer version or a request to delete or to
//! vanish. A notice proves nothing. It only tells a gateway with such a copy to ask for the signed event.

use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName, context::MAX_IDENTIFIER_BYTES, kinds,
};

use crate::Seq;

/// The first eight bytes of an id or a key.
pub fn prefix(bytes: &[u8; 32]) -> u64 {
    bytes.first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Some events of one author. Ids and keys are given by their [`prefix`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    pub author: u64,
    pub events: Events,
}

/// Which events of the author are meant: one, all versions of an address, or all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Events {
    Id(u64),
    Address { kind: u16, identifier: String },
    All,
}

impl Events {
    /// `None` if the identifier is too long to be sent.
    fn address(kind: u16, identifier: &str) -> Option<Self> {
        if identifier.len() > MAX_IDENTIFIER_BYTES {
            return None;
        }
        Some(Self::Address { kind, identifier: identifier.to_owned() })
    }

    /// Parses the `KIND:AUTHOR:IDENTIFIER` of an `a` tag. `None` if it names another author.
    fn in_tag(value: &str, author: &PublicKey) -> Option<Self> {
        let mut parts = value.splitn(3, ':');
        let kind = parts.next()?.parse().ok()?;
        if PublicKey::parse(parts.next()?)? != *author {
            return None;
        }
        Self::address(kind, parts.next().unwrap_or_default())
    }
}

/// Orders versions as NIP-01 does: the newer one wins, and within a second the one with the lower id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub created_at: u64,
    /// The complement of the id's prefix, so that a lower id has a higher rank.
    pub inverted_id: u64,
}

/// The events of the subject that have a lower rank are obsolete.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Update {
    pub subject: Subject,
    pub rank: Rank,
}

impl Update {
    /// What an event makes obsolete.
    pub fn all_of(event: &Event) -> Vec<Self> {
        let author = prefix(&event.pubkey.0);
        let created_at = event.created_at;
        // Makes these events obsolete up to and including a second.
        let until = |created_at, events| Self {
            subject: Subject { author, events },
            rank: Rank { created_at, inverted_id: u64::MAX },
        };
        match event.kind {
            kinds::VANISH => vec![until(created_at, Events::All)],
            kinds::DELETION => {
                let ids = event.tag_values("e").filter_map(EventId::parse);
                let by_id = ids.map(|id| until(u64::MAX, Events::Id(prefix(&id.0))));
                let addresses =
                    event.tag_values("a").filter_map(|value| Events::in_tag(value, &event.pubkey));
                let by_address = addresses.map(|address| until(created_at, address));
                by_id.chain(by_address).collect()
            }
            kind => {
                let identifier = event.identifier().map(str::to_owned);
                let header =
                    Header { id: prefix(&event.id.0), author, kind, created_at, identifier };
                Vec::from_iter(header.as_version())
            }
        }
    }
}

/// The fields of an event that updates refer to.
#[derive(Debug)]
pub struct Header {
    pub id: u64,
    pub author: u64,
    pub kind: u16,
    pub created_at: u64,
    pub identifier: Option<String>,
}

impl Header {
    pub const fn rank(&self) -> Rank {
        Rank { created_at: self.created_at, inverted_id: !self.id }
    }

    /// The subjects that include this event.
    pub fn subjects(&self) -> impl Iterator<Item = Subject> {
        let events = match self.kind {
            // A request to vanish never becomes obsolete, because it must outlive the events that it removes.
            kinds::VANISH => [None, None, None],
            // A deletion request cannot be deleted (NIP-09).
            kinds::DELETION => [None, None, Some(Events::All)],
            _ => [Some(Events::Id(self.id)), self.address(), Some(Events::All)],
        };
        events.into_iter().flatten().map(|events| Subject { author: self.author, events })
    }

    pub fn is_obsolete_by(&self, update: &Update) -> bool {
        self.rank() < update.rank && self.subjects().any(|subject| subject == update.subject)
    }

    /// The update for the older versions of this event.
    pub fn as_version(&self) -> Option<Update> {
        let subject = Subject { author: self.author, events: self.address()? };
        Some(Update { subject, rank: self.rank() })
    }

    fn address(&self) -> Option<Events> {
        Events::address(self.kind, self.identifier.as_deref()?)
    }
}

/// The events whose updates a neighbor gets: the public ones in `topics`, except those that reconciliation brings it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpdateScope {
    /// The public topics of this gateway.
    pub topics: Vec<TopicName>,
    /// The topics that the neighbor reconciles with this gateway.
    pub shared: Vec<TopicName>,
    /// The neighbor reconciles the events in `shared` that have this `created_at` or a later one.
    pub since: u64,
}

/// How far the updates have been listed for a neighbor. It stays with the responder, because positions would
/// reveal events that are not public.
#[derive(Debug, Clone, Default)]
pub struct UpdateFeed {
    pub scope: UpdateScope,
    /// The last stored event that was read.
    pub position: FeedPosition,
    /// The event log is listed up to here; `None` before the first page.
    pub cursor: Option<Seq>,
    /// A further page would continue this one.
    pub has_more: bool,
}

/// A place in the store's index of events by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedPosition {
    pub kind: i64,
    pub created_at: i64,
    pub row: i64,
}

impl FeedPosition {
    pub const fn before_kind(kind: i64) -> Self {
        Self { kind, created_at: 0, row: 0 }
    }
}

impl UpdateFeed {
    /// Lists the stored events again if the new scope includes more of them.
    pub fn set_scope(&mut self, scope: UpdateScope) {
        let has_new_topic = scope.topics.iter().any(|topic| !self.scope.topics.contains(topic));
        let reconciles_less = scope.since > self.scope.since
            || self.scope.shared.iter().any(|topic| !scope.shared.contains(topic));
        if has_new_topic || reconciles_less {
            self.position = FeedPosition::default();
        }
        self.scope = scope;
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn obsoletes(newer: &Event, copy: &Event) -> bool {
        let copy = Header {
            id: prefix(&copy.id.0),
            author: prefix(&copy.pubkey.0),
            kind: copy.kind,
            created_at: copy.created_at,
            identifier: copy.identifier().map(str::to_owned),
        };
        Update::all_of(newer).iter().any(|update| copy.is_obsolete_by(update))
    }

    #[test]
    fn only_the_author_makes_older_events_obsolete() {
        let (author, other) = (Author::new(1), Author::new(2));
        let article = author.verified(10, 30_023, &[&["d", "a:b"]], "");
        let (id, address) = (article.id.to_string(), format!("30023:{}:a:b", article.pubkey));
        for (at, kind, tag, expected) in [
            (5, 5, ["e", &id], true),
            (10, 5, ["a", &address], true),
            (9, 5, ["a", &address], false),
            (11, 30_023, ["d", "a:b"], true),
            (11, 30_023, ["d", "a"], false),
            (9, 30_023, ["d", "a:b"], false),
            (10, 62, ["relay", "ALL_RELAYS"], true),
            (9, 62, ["relay", "ALL_RELAYS"], false),
        ] {
            let event = author.verified(at, kind, &[&tag], "");
            assert_eq!(obsoletes(&event, &article), expected, "{at} {kind} {tag:?}");
            assert!(!obsoletes(&other.verified(at, kind, &[&tag], ""), &article));
            assert!(!obsoletes(&event, &event));
        }
        let twin = author.verified(10, 30_023, &[&["d", "a:b"]], "of the same second");
        assert_eq!(obsoletes(&twin, &article), twin.id < article.id);
        assert_eq!(obsoletes(&article, &twin), article.id < twin.id);
    }

    fn scope(topics: &[&str], shared: &[&str], since: u64) -> UpdateScope {
        let parse =
            |names: &[&str]| names.iter().map(|&name| TopicName::new(name).unwrap()).collect();
        UpdateScope { topics: parse(topics), shared: parse(shared), since }
    }

    #[test]
    fn a_feed_restarts_only_if_its_scope_includes_more_events() {
        let start = FeedPosition::default();
        let position = FeedPosition::before_kind(5);
        for (next, expected) in [
            (scope(&["a", "b"], &["a"], 10), position),
            (scope(&["a"], &["a"], 10), position),
            (scope(&["a", "b"], &["a", "b"], 10), position),
            (scope(&["a", "b"], &["a"], 9), position),
            (scope(&["a", "c"], &["a"], 10), start),
            (scope(&["a", "b"], &["b"], 10), start),
            (scope(&["a", "b"], &["a"], 11), start),
        ] {
            let scope = scope(&["a", "b"], &["a"], 10);
            let mut feed = UpdateFeed { scope, position, ..UpdateFeed::default() };
            feed.set_scope(next.clone());
            assert_eq!(feed.position, expected, "{next:?}");
            assert_eq!(feed.scope, next);
        }
    }
}
