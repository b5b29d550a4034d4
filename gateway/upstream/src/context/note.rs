//! What is wanted for one event.

use nostr_gateway_protocol::{
    Event, PublicKey,
    context::{self, PROFILE_KINDS, Want},
    hints::{self, Hints},
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;

use super::LIVE_S;

/// Pins, bookmarks and bookmark sets (NIP-51).
const BOOKMARK_KINDS: [u16; 3] = [10_001, 10_003, 30_003];
/// The entries of one such list that are fetched. New ones are at its end.
const MAX_BOOKMARKS: usize = 2_000;

/// An event whose context is wanted.
#[derive(Clone)]
pub struct Note {
    pub(super) author: PublicKey,
    pub(super) created_at: u64,
    pub(super) wants: Vec<Want>,
    /// The events that it names. Empty unless the stream follows people.
    pub(super) leads: Vec<Lead>,
}

/// A named event, and where it may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lead {
    pub reference: Reference,
    pub hints: Hints,
    /// The author of the hints.
    pub named_by: PublicKey,
    /// The event with the hints is of the last day.
    pub is_fresh: bool,
}

/// The person whose profile or relay list this is.
pub(super) fn person_of(want: &Want) -> Option<PublicKey> {
    match want {
        Want::Event(Reference::Address(at)) if PROFILE_KINDS.contains(&at.kind) => Some(at.author),
        _ => None,
    }
}

impl Note {
    pub(super) fn of(event: &Event) -> Self {
        Self::wanting(event, Want::all_of(event))
    }

    pub(super) fn of_profile(author: PublicKey) -> Self {
        let wants = context::profile(author).map(Want::Event).into();
        Self { author, created_at: u64::MAX, wants, leads: Vec::new() }
    }

    /// A member's reply brings only its own answers.
    pub(super) fn of_reply(event: &Event) -> Self {
        Self::wanting(event, vec![Want::Answers(Reference::Id(event.id))])
    }

    /// An owner's event. A list of bookmarks brings its public entries.
    pub(super) fn of_owner(event: &Event) -> Self {
        if !BOOKMARK_KINDS.contains(&event.kind) {
            return Self::of(event);
        }
        let wants = context::listed(event).rev().take(MAX_BOOKMARKS).map(Want::Event);
        Self::wanting(event, wants.collect())
    }

    /// Whether it gets its context live.
    pub(super) fn is_recent(&self) -> bool {
        self.created_at.saturating_add(LIVE_S) >= unix_now()
    }

    fn wanting(event: &Event, wants: Vec<Want>) -> Self {
        Self { author: event.pubkey, created_at: event.created_at, wants, leads: Vec::new() }
    }

    /// Adds the hints of the event that this was made from.
    pub(super) fn with_leads(mut self, event: &Event) -> Self {
        let named = self.wants.iter().filter_map(|want| match want {
            Want::Event(reference) if person_of(want).is_none() => Some(reference),
            _ => None,
        });
        let named = Vec::from_iter(named);
        if !named.is_empty() {
            let mut all = hints::of(event);
            let is_fresh = event.created_at.saturating_add(86_400) >= unix_now();
            self.leads = Vec::from_iter(named.into_iter().filter_map(|reference| {
                let hints = all.remove(reference)?;
                Some(Lead { reference: reference.clone(), hints, named_by: event.pubkey, is_fresh })
            }));
        }
        self
    }
}
