//! Event kinds, and their rules for storage, sharing and read access.

use super::Event;

/// How relays store events of a kind (NIP-01).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// All events are stored.
    Regular,
    /// Only the newest per author and kind is stored.
    Replaceable,
    /// Delivered, but never stored.
    Ephemeral,
    /// Only the newest per author, kind and `d` tag is stored.
    Addressable,
}

/// The class of a kind (NIP-01, "Kinds").
pub const fn class(kind: u16) -> Class {
    match kind {
        0 | 3 | 10_000..=19_999 => Class::Replaceable,
        20_000..=29_999 => Class::Ephemeral,
        30_000..=39_999 => Class::Addressable,
        _ => Class::Regular,
    }
}

/// A direct message (NIP-04).
pub const DIRECT_MESSAGE: u16 = 4;
/// A deletion request (NIP-09).
pub const DELETION: u16 = 5;
/// A request to vanish (NIP-62).
pub const VANISH: u16 = 62;
/// A gift wrap (NIP-59).
pub const GIFT_WRAP: u16 = 1_059;
/// Client authentication (NIP-42), valid only for one relay.
pub const AUTH: u16 = 22_242;
/// HTTP authentication (NIP-98), valid only for one request.
pub const HTTP_AUTH: u16 = 27_235;

/// A part of a topic's events. Gateways reconcile the parts one by one, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TopicPart {
    /// Requests to delete and to vanish. They come first, so that events they delete are not transferred.
    Requests,
    /// Profiles, contact lists and relay lists: one per author, and kept even if too old for other kinds.
    Profiles,
    Rest,
}

impl TopicPart {
    pub const ALL: [Self; 3] = [Self::Requests, Self::Profiles, Self::Rest];

    /// The part that events of this kind belong to.
    pub const fn of(kind: u16) -> Self {
        match kind {
            DELETION | VANISH => Self::Requests,
            0 | 3 | 10_002 => Self::Profiles,
            _ => Self::Rest,
        }
    }

    /// Its number in the protocol and in the database.
    pub const fn number(self) -> u8 {
        match self {
            Self::Requests => 0,
            Self::Profiles => 1,
            Self::Rest => 2,
        }
    }

    pub fn numbered(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.number() == number)
    }
}

/// Whether events of this kind authenticate to a single server. They must never be stored or shared.
pub const fn is_authentication(kind: u16) -> bool {
    matches!(kind, AUTH | HTTP_AUTH)
}

/// Kinds that are not allowed in public topics: direct messages (4), seals (13), gift wraps (1059, 21059),
/// remote signing (24133) and HTTP authentication (27235).
pub const fn is_confidential(kind: u16) -> bool {
    matches!(kind, 4 | 13 | 1059 | 21_059 | 24_133 | HTTP_AUTH)
}

/// Kinds that clients store for their own user: drafts (NIP-37, NIP-23, NIP-99), wallet messages and state
/// (NIP-47, NIP-60), and app data (NIP-78).
pub const fn is_personal(kind: u16) -> bool {
    matches!(kind, 1_234 | 31_234 | 30_024 | 30_403 | 23_194..=23_197 | 7_374..=7_376 | 17_375 | 30_078)
}

/// The personal kind of an event, or of all targets that a deletion request names by kind.
pub fn personal_kind(event: &Event) -> Option<u16> {
    if event.kind != DELETION {
        return is_personal(event.kind).then_some(event.kind);
    }
    let addresses = event.tag_values("a").filter_map(|address| address.split(':').next());
    let mut kinds = event.tag_values("k").chain(addresses).filter_map(|kind| kind.parse().ok());
    kinds.next().filter(|first| is_personal(*first) && kinds.all(is_personal))
}

/// Kinds that only the sender and recipients may read, after authenticating (NIP-04, NIP-59).
pub const fn is_for_parties_only(kind: u16) -> bool {
    matches!(kind, 4 | 1059 | 21_059)
}

/// Whether a deletion request names a confidential kind in its `k` tags (NIP-09). Sharing it would reveal
/// the ids of the deleted events.
pub fn deletes_confidential(event: &Event) -> bool {
    event.kind == DELETION
        && event.tag_values("k").any(|kind| kind.parse().is_ok_and(is_confidential))
}

/// Why an event is not allowed in public topics, or `None`.
///
/// Everything that adds events to a topic or sends them from there must use this function. `now` is in Unix
/// seconds. Only the store knows what a deletion request deletes, and also checks that here.
pub fn barred_from_public_topics(event: &Event, now: u64) -> Option<&'static str> {
    barred_for_good(event)
        .or_else(|| event.is_expired(now).then_some("the event has expired (NIP-40)"))
}

/// Whether an event of a topic is kept from its other gateways. Replicas of one relay get direct messages and
/// protected events, too.
pub fn is_withheld_from_peers(event: &Event, now: u64, are_replicas: bool) -> bool {
    match are_replicas {
        true => is_authentication(event.kind) || event.is_expired(now),
        false => barred_from_public_topics(event, now).is_some(),
    }
}

/// Like [`barred_from_public_topics`], without conditions that depend on the time: why an event can never
/// have been in a public topic.
pub fn barred_for_good(event: &Event) -> Option<&'static str> {
    if is_authentication(event.kind) {
        Some("authentication events are not shared")
    } else if is_confidential(event.kind) {
        Some("this kind is not allowed in public topics")
    } else if event.is_protected() {
        Some("protected events are not allowed in topics (NIP-70)")
    } else if event.kind == VANISH && !event.asks_all_relays_to_vanish() {
        Some("a request to vanish from a single relay is not shared (NIP-62)")
    } else if deletes_confidential(event) {
        Some("a request to delete such events is not allowed in public topics")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_follow_nip_01() {
        use Class::*;
        for (kind, expected) in [
            (0, Replaceable),
            (1, Regular),
            (2, Regular),
            (3, Replaceable),
            (9_999, Regular),
            (10_000, Replaceable),
            (19_999, Replaceable),
            (20_000, Ephemeral),
            (29_999, Ephemeral),
            (30_000, Addressable),
            (39_999, Addressable),
            (40_000, Regular),
            (65_535, Regular),
        ] {
            assert_eq!(class(kind), expected, "kind {kind}");
        }
    }

    #[test]
    fn a_deletion_is_barred_like_the_kinds_that_it_names() {
        let author = super::super::test_events::Author::new(1);
        let barred = |tags: &[&[&str]]| {
            let deletion = author.sign(1, DELETION, tags, "");
            barred_from_public_topics(&deletion, 1).is_some()
        };
        for kind in ["4", "1059", "21059"] {
            assert!(barred(&[&["k", kind]]) && barred(&[&["k", "1"], &["k", kind]]), "{kind}");
        }
        assert!(!barred(&[]) && !barred(&[&["k", "1"]]) && !barred(&[&["k", "wrong"], &["k"]]));
        // Other kinds use this tag for different purposes.
        let comment = author.sign(1, 1_111, &[&["k", "4"]], "");
        assert_eq!(barred_from_public_topics(&comment, 1), None);
    }
}
