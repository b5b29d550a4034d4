//! The notes and people whose context a session subscribes to.

use std::collections::{BTreeSet, HashSet, VecDeque};

use nostr_gateway_protocol::{PublicKey, context::Want, references::Reference};
use nostr_gateway_sys::clock::unix_now;

use super::{Note, note::person_of};
use crate::backfill::LOOK_BACK_S;

/// Wants of one relay: in all, in the subscription for new notes, and named in filters. A stream that follows
/// people names fewer, because it has many relays.
const MAX_WATCHED: usize = 1_000_000;
pub(super) const MAX_FRESH: usize = 100;
pub(super) const MAX_NAMED: usize = 8_000;
const MAX_NAMED_IF_FOLLOWING: usize = 500;
/// Limit on `people`, the latest authors of context. When the filters name authors instead of notes, the session also
/// subscribes to the profile changes and deletions of these people.
const MAX_PEOPLE: usize = 700;

/// The wants of the recent notes.
#[derive(Default)]
pub(super) struct Watched {
    pub keys: HashSet<u64>,
    /// Emptied when there are too many.
    pub named: Vec<Want>,
    /// Those that the large subscriptions lack, until there are too many.
    pub fresh: Vec<Want>,
    pub authors: BTreeSet<PublicKey>,
    /// Oldest first.
    pub people: VecDeque<PublicKey>,
    /// With `follow`: the `since` of the filters for profiles. Without it, each new subscription would bring old
    /// profiles again, from each of many relays.
    pub people_since: Option<u64>,
    pub is_following: bool,
    /// The relay has answered the filter for all answers and profiles with nothing.
    pub are_broad_filters_ignored: bool,
    /// With `follow`: the authors that the large subscriptions name. Answers to their new notes need no further
    /// subscription.
    pub subscribed_authors: BTreeSet<PublicKey>,
    /// Counts the changes that need another subscription.
    pub version: u64,
}

impl Watched {
    pub fn new(is_following: bool) -> Self {
        let people_since =
            if is_following { Some(unix_now().saturating_sub(LOOK_BACK_S)) } else { None };
        Self { is_following, people_since, ..Self::default() }
    }

    pub fn contains(&self, want: &Want) -> bool {
        self.keys.contains(&want.key())
    }

    pub fn add(&mut self, Note { author, wants, .. }: Note) {
        let max_named = if self.is_following { MAX_NAMED_IF_FOLLOWING } else { MAX_NAMED };
        let has_author = self.subscribed_authors.contains(&author);
        for want in wants {
            if matches!(want, Want::Event(Reference::Id(_)))
                || self.keys.len() == MAX_WATCHED
                || !self.keys.insert(want.key())
            {
                continue;
            }
            if matches!(want, Want::Answers(_)) && self.authors.len() < MAX_NAMED {
                self.authors.insert(author);
            }
            if let Some(person) = person_of(&want)
                && self.people.back() != Some(&person)
            {
                if self.people.len() == MAX_PEOPLE {
                    self.people.pop_front();
                }
                self.people.push_back(person);
            }
            if !(has_author && matches!(want, Want::Answers(_))) {
                self.version += 1;
                if self.fresh.len() <= MAX_FRESH {
                    self.fresh.push(want.clone());
                }
            }
            if self.keys.len() <= max_named {
                self.named.push(want)
            } else {
                self.named = Vec::new()
            }
        }
    }
}
