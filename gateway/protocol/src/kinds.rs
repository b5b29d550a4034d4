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

/// The name and description of an author.
pub const PROFILE: u16 = 0;
/// The keys that an author follows (NIP-02).
pub const FOLLOW_LIST: u16 = 3;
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
/// A slot of a box with the mail of a private topic (`docs/spec/mailbox.md`).
pub const MAIL: u16 = 34_869;
/// Reports (NIP-56) and mute lists (NIP-51), by which moderators decide.
pub const MODERATION: [u16; 2] = [1_984, 10_000];
/// The unspent money of a wallet (NIP-60). Such events are regular ones, but current until they are deleted.
pub const WALLET_TOKEN: u16 = 7_375;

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

/// Requests to delete and to vanish.
pub const fn is_request(kind: u16) -> bool {
    matches!(kind, DELETION | VANISH)
}

/// Whether events of this kind authenticate to a single server. They must never be stored or shared.
pub const fn is_authentication(kind: u16) -> bool {
    matches!(kind, AUTH | HTTP_AUTH)
}

/// Bearer tokens and claims: authentication (NIP-42, NIP-98), Blossom, Nostr Web Tokens, requests to join a
/// relay and its invites (NIP-43), and Tidal logins.
const fn is_credential(kind: u16) -> bool {
    matches!(kind, AUTH | HTTP_AUTH | 24_242 | 27_519 | 28_934 | 28_935 | 9_467)
}

/// The inner layers of private messages, which belong into an envelope: seals and their content (NIP-59,
/// NIP-17), Marmot's welcomes and push tokens, private zaps, and Concord's messages.
const fn is_unwrapped(kind: u16) -> bool {
    matches!(kind, 13..=15 | 444 | 446..=449 | 9_733 | 3_302 | 3_303 | 3_308 | 3_313 | 23_313)
}

/// What a client stores for its own user: drafts (NIP-37, NIP-23, NIP-99), private relay lists (NIP-37),
/// wallets (NIP-60), app data (NIP-78), reading positions, medical records, Concord's key lists, and Buzz's
/// reminders and push leases.
const fn is_for_author(kind: u16) -> bool {
    matches!(
        kind,
        1_234 | 31_234 | 30_024 | 30_403 | 10_013 | 7_374
            ..=7_376 | 17_375 | 78 | 30_078 | 30_298 | 82 | 13_302 | 13_303 | 30_300 | 30_350
    )
}

/// Invites and join requests of groups, which carry the invite code (NIP-29).
const fn has_invite_code(kind: u16) -> bool {
    matches!(kind, 9_009 | 9_021)
}

/// Messages from one program of a user to another: Wallet Connect (NIP-47), CLINK and Lightning.Pub, call
/// signaling, and Buzz's pairing and agent data.
pub const fn is_for_recipient(kind: u16) -> bool {
    matches!(
        kind,
        23_194..=23_197 | 21_000..=21_003 | 25_050..=25_055 | 24_134 | 24_200 | 30_174 | 44_200
    )
}

/// Kinds that are not allowed in public topics: direct messages and their inner layers, remote signing
/// (24133), and credentials. [`AUTH`] is barred as [`is_authentication`].
pub const fn is_confidential(kind: u16) -> bool {
    is_for_parties_only(kind)
        || is_unwrapped(kind)
        || kind == 24_133
        || is_credential(kind) && kind != AUTH
}

/// Kinds that are not shared unless the user or the operator names a topic for them.
pub const fn is_personal(kind: u16) -> bool {
    is_for_author(kind) || is_for_recipient(kind) || has_invite_code(kind)
}

/// Kinds that one web page must not read if another client wrote them.
pub const fn is_hidden_from_pages(kind: u16) -> bool {
    is_for_author(kind) || has_invite_code(kind) || is_credential(kind) || is_unwrapped(kind)
}

/// Profiles, and lists and sets (NIP-51). They name other events without answering them.
pub const fn is_list_or_profile(kind: u16) -> bool {
    matches!(class(kind), Class::Replaceable)
        || matches!(
            kind,
            30_000..=30_008 | 30_015 | 30_030 | 30_063 | 30_267 | 31_924 | 39_089 | 39_092
        )
}

/// Whether the event is for a group of one relay (NIP-29), or of Marmot. The events that describe a group, such as
/// its list of members, name it in their `d` tag.
pub fn is_for_group(event: &Event) -> bool {
    matches!(event.kind, 39_000..=39_005) || event.tag_values("h").next().is_some()
}

/// The personal kind of an event, or of all targets that a deletion request names by kind.
pub fn personal_kind(event: &Event) -> Option<u16> {
    if event.kind != DELETION {
        // In a group, an invite goes where the group's other events go.
        let is_ordinary = has_invite_code(event.kind) && is_for_group(event);
        return (is_personal(event.kind) && !is_ordinary).then_some(event.kind);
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
    barred_for_good(event).or_else(|| expiry(event, now))
}

/// Why an event is not sent to the members of a private topic, or `None`. Unlike a public topic, it carries
/// protected events: it is the relay that their author means (NIP-70).
pub fn barred_from_private_topics(event: &Event, now: u64) -> Option<&'static str> {
    barred_by_kind(event).or_else(|| expiry(event, now))
}

/// Whether an event of a public topic is kept from its other gateways, or one of a topic of replicas from
/// these. Replicas of one relay get direct messages and protected events, too.
pub fn is_withheld_from_peers(event: &Event, now: u64, are_replicas: bool) -> bool {
    if are_replicas {
        is_authentication(event.kind) || event.is_expired(now)
    } else {
        barred_from_public_topics(event, now).is_some()
    }
}

/// Like [`barred_from_public_topics`], without conditions that depend on the time: why an event can never
/// have been in a public topic.
pub fn barred_for_good(event: &Event) -> Option<&'static str> {
    let why = "protected events are not allowed in public topics (NIP-70)";
    barred_by_kind(event).or_else(|| event.is_protected().then_some(why))
}

fn barred_by_kind(event: &Event) -> Option<&'static str> {
    if is_authentication(event.kind) {
        Some("authentication events are not shared")
    } else if is_confidential(event.kind) || event.kind == MAIL {
        Some("this kind is not sent to other gateways or relays")
    } else if event.kind == VANISH && !event.asks_all_relays_to_vanish() {
        Some("a request to vanish from a single relay is not shared (NIP-62)")
    } else if deletes_confidential(event) {
        Some("a request to delete such events is not shared")
    } else {
        None
    }
}

/// Why an expired event is refused.
pub const EXPIRED: &str = "the event has expired (NIP-40)";

fn expiry(event: &Event, now: u64) -> Option<&'static str> {
    event.is_expired(now).then_some(EXPIRED)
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
    fn personal_kinds_and_credentials_are_classified() {
        let author = super::super::test_events::Author::new(1);
        // Kinds; whether they stay local, are barred from topics, and are hidden from other pages.
        for (kinds, expected) in [
            (&[78, 1_234, 7_375, 9_009, 10_013, 17_375, 30_024, 30_298][..], (true, false, true)),
            (&[21_001, 23_194, 23_197], (true, false, false)),
            (&[13, 14, 15, 444, 22_242, 24_242, 27_235, 28_934], (false, true, true)),
            (&[4, 1_059, 24_133], (false, true, false)),
            (&[0, 1, 443, 4_455, 9_321, 10_000, 10_019, 10_044, 13_194], (false, false, false)),
        ] {
            for &kind in kinds {
                let event = author.sign(1, kind, &[], "");
                let is_barred = barred_from_private_topics(&event, 1).is_some();
                let is_local = personal_kind(&event).is_some();
                assert_eq!((is_local, is_barred, is_hidden_from_pages(kind)), expected, "{kind}");
            }
        }
        assert_eq!(personal_kind(&author.sign(1, 9_009, &[&["h", "group"]], "")), None);
        let protected = author.sign(1, 1, &[&["-"]], "");
        assert!(barred_from_public_topics(&protected, 1).is_some());
        assert_eq!(barred_from_private_topics(&protected, 1), None);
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
