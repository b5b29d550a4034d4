//! The signals and their points. Each of them also occurs in ordinary behavior, so none reaches the
//! default threshold alone.

use nostr_gateway_plugin::{Event, lookup, references};

use crate::{
    destination::DestinationKind,
    fingerprint::distinct,
    repetition::{Repetition, Variety},
};

/// Each step is a count, and the points from that count on.
type Steps = &'static [(u8, u32)];

const KEYS: Steps = &[(2, 10), (3, 20), (4, 30), (5, 40)];
const KEYS_WITH_LINK: Steps = &[(8, 40), (10, 60)];
const KEYS_WITH_MEDIA: Steps = &[(12, 40)];
const OWN_COPIES: Steps = &[(3, 20), (8, 40)];
/// Beside [`OWN_COPIES`] or [`KEYS`], for one or a few keys.
const COPIES_WITH_LINK: Steps = &[(12, 40), (16, 60)];
const ADDRESSEES: Steps = &[(10, 40), (16, 60)];
const OWN_COPIES_WITH_LINK: Steps = &[(8, 40)];
const MENTIONS: Steps = &[(10, 20), (20, 40), (50, 60)];
const HASHTAGS: Steps = &[(10, 20), (20, 40), (50, 80)];
const HIGH_VARIETY_POINTS: u32 = 40;
const VERY_HIGH_VARIETY_POINTS: u32 = 60;
const INSTANT_REPLY_POINTS: u32 = 40;
/// No person adds ten mentions in that time.
const INSTANT_MENTIONS_POINTS: u32 = 60;
const NEW_KEY_POINTS: u32 = 20;
/// For a link that is pushed at people: in an instant reply or by mass tags, and to many addressees.
const PUSHED_LINK_POINTS: u32 = 40;
const ADDRESSED_LINK_POINTS: u32 = 20;
/// Mentions and hashtags push a link if they have so many points together.
const MIN_PUSHING_TAG_POINTS: u32 = 40;

const INSTANT_REPLY_SECONDS: u64 = 2;
const NEW_KEY_SECONDS: u64 = 7 * 86_400;

/// What is known of a post without a query.
pub struct Evidence<'a> {
    pub event: &'a Event,
    pub repetition: Repetition,
    pub destination: Option<DestinationKind>,
}

/// What only the store knows.
struct Circumstances {
    /// The mentions that the author has added. Clients copy those of the answered event (NIP-10).
    own_mentions: usize,
    is_instant_reply: bool,
    /// The answered event mentions the author.
    is_solicited: bool,
    is_new_key: bool,
}

struct Signal {
    name: &'static str,
    points: u32,
}

impl Evidence<'_> {
    /// Returns the names of the signals, if their points reach the threshold.
    pub fn reason(&self, threshold: u32) -> Option<String> {
        let is_spam = |signals: &[Signal]| {
            signals.iter().map(|signal| signal.points).sum::<u32>() >= threshold
        };
        let is_reply = references::parent(self.event).is_some();
        let mut circumstances = Circumstances {
            own_mentions: mentions(self.event).len(),
            is_instant_reply: is_reply,
            is_solicited: false,
            is_new_key: true,
        };
        // The store is queried only if the worst case would be spam.
        if !is_spam(&self.signals(&circumstances)) {
            return None;
        }
        if is_reply {
            circumstances = self.circumstances_of_reply();
        }
        circumstances.is_new_key = is_new_key(self.event);
        let signals = self.signals(&circumstances);
        let names = signals.iter().filter(|signal| signal.points > 0).map(|signal| signal.name);
        is_spam(&signals).then(|| Vec::from_iter(names).join(", "))
    }

    fn circumstances_of_reply(&self) -> Circumstances {
        let event = self.event;
        let mut found = Circumstances {
            // In history, answers arrive before what they answer. All mentions may be inherited then.
            own_mentions: 0,
            is_instant_reply: false,
            is_solicited: false,
            is_new_key: false,
        };
        let parent = references::parent(event).and_then(|id| lookup::event(id).ok().flatten());
        if let Some(parent) = parent {
            let inherited = mentions(&parent);
            let is_own = |key: &&str| inherited.binary_search(key).is_err();
            found.own_mentions = mentions(event).into_iter().filter(is_own).count();
            found.is_solicited =
                parent.pubkey != event.pubkey && inherited.contains(&event.pubkey.as_str());
            found.is_instant_reply = parent.pubkey != event.pubkey
                && !found.is_solicited
                && event.created_at.abs_diff(parent.created_at) <= INSTANT_REPLY_SECONDS;
        }
        found
    }

    fn signals(&self, circumstances: &Circumstances) -> [Signal; 10] {
        let repetition = self.repetition;
        let has_link = self.destination.is_some_and(|kind| kind != DestinationKind::Media);

        // A bot that people ask gives each of them the same answer.
        let is_asked_bot = circumstances.is_solicited && repetition.keys == 1;
        let same_destination = if is_asked_bot { 0 } else { self.same_destination_points() };
        let variety = match repetition.variety {
            _ if is_asked_bot => 0,
            Variety::Usual => 0,
            Variety::High => HIGH_VARIETY_POINTS,
            Variety::VeryHigh => VERY_HIGH_VARIETY_POINTS,
        };
        // Both weigh where the copies lead, so only the higher one counts.
        let (same_destination, variety) =
            if variety > same_destination { (0, variety) } else { (same_destination, 0) };

        let addressees = if circumstances.is_solicited {
            0
        } else {
            points(ADDRESSEES, repetition.own_addressees)
        };
        let mentions = points(MENTIONS, circumstances.own_mentions);
        // Some clients add each hashtag in several cases.
        let hashtags = distinct(references::values(self.event, "t").map(str::to_lowercase));
        let hashtags = points(HASHTAGS, hashtags.len());

        let is_pushed =
            circumstances.is_instant_reply || mentions + hashtags >= MIN_PUSHING_TAG_POINTS;
        let link = if has_link && is_pushed {
            PUSHED_LINK_POINTS
        } else if has_link && addressees > 0 {
            ADDRESSED_LINK_POINTS
        } else {
            0
        };
        let instant_reply = match (circumstances.is_instant_reply, mentions) {
            (false, _) => 0,
            (true, 0) => INSTANT_REPLY_POINTS,
            (true, _) => INSTANT_MENTIONS_POINTS,
        };
        let new_key = if circumstances.is_new_key { NEW_KEY_POINTS } else { 0 };
        [
            Signal { name: "same text from several keys", points: points(KEYS, repetition.keys) },
            Signal { name: "repeated text", points: points(OWN_COPIES, repetition.own_copies) },
            Signal { name: "with the same link", points: same_destination },
            Signal { name: "with changing links", points: variety },
            Signal { name: "to many people", points: addressees },
            Signal { name: "mass mentions", points: mentions },
            Signal { name: "mass hashtags", points: hashtags },
            Signal { name: "instant reply", points: instant_reply },
            Signal { name: "with a link", points: link },
            Signal { name: "new key without a profile", points: new_key },
        ]
    }

    fn same_destination_points(&self) -> u32 {
        let Repetition {
            keys_with_destination: keys,
            copies_with_destination: copies,
            own_copies,
            ..
        } = self.repetition;

        match self.destination {
            Some(DestinationKind::Link | DestinationKind::Name) => points(KEYS_WITH_LINK, keys)
                .max(points(COPIES_WITH_LINK, copies))
                .max(points(OWN_COPIES_WITH_LINK, copies.min(own_copies))),
            Some(DestinationKind::Media) => points(KEYS_WITH_MEDIA, keys),
            None => 0,
        }
    }
}

fn points(steps: Steps, count: impl Into<usize>) -> u32 {
    let count = count.into();
    let reached = steps.iter().rfind(|(from, _)| count >= usize::from(*from));
    reached.map_or(0, |(_, points)| *points)
}

/// Returns the mentioned keys, sorted.
fn mentions(event: &Event) -> Vec<&str> {
    distinct(references::values(event, "p"))
}

/// Compares with `created_at`, so that a later evaluation has the same result.
fn is_new_key(event: &Event) -> bool {
    let is_recent = |seen: u64| event.created_at.saturating_sub(seen) < NEW_KEY_SECONDS;
    lookup::first_seen(&event.pubkey).is_ok_and(|seen| seen.is_none_or(is_recent))
        && lookup::author(&event.pubkey).is_ok_and(|author| !author.has_profile)
}
