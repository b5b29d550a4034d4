//! Chooses the subscriptions for the context of recent notes, with the narrowest filters that the relay has room
//! for: by note, by the notes' authors, or by kind.
//!
//! New notes have a small subscription of their own, so that the large ones are rarely sent again.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use nostr_gateway_protocol::{
    Filter, PublicKey,
    context::{self, ANSWER_KINDS, PROFILE_KINDS, Want},
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;

use super::{LIVE_S, Note, session::Session};

/// Wants of one relay: in all, in the subscription for new notes, and named in filters. A stream that follows
/// people names fewer, because it has many relays.
const MAX_WATCHED: usize = 1_000_000;
const MAX_FRESH: usize = 100;
const MAX_NAMED: usize = 8_000;
const MAX_NAMED_IF_FOLLOWING: usize = 500;
/// Stored events for each filter. They cover the moment in which a subscription is replaced.
const OVERLAP_EVENTS: u64 = 20;
/// Without subscriptions: the shortest time between two passes, and the wants for each further second.
const MIN_POLL_INTERVAL_S: usize = 15;
const POLLED_PER_S: usize = 20;

/// The wants of the recent notes.
#[derive(Default)]
pub(super) struct Watched {
    keys: HashSet<u64>,
    /// Emptied when there are too many.
    named: Vec<Want>,
    /// Those that the large subscriptions lack, until there are too many.
    fresh: Vec<Want>,
    authors: BTreeSet<PublicKey>,
    is_following: bool,
}

impl Watched {
    pub fn new(is_following: bool) -> Self {
        Self { is_following, ..Self::default() }
    }

    pub fn contains(&self, want: &Want) -> bool {
        self.keys.contains(&want.key())
    }

    fn add(&mut self, Note { author, wants, .. }: Note) {
        let max_named = if self.is_following { MAX_NAMED_IF_FOLLOWING } else { MAX_NAMED };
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
            self.fresh.extend((self.fresh.len() <= MAX_FRESH).then(|| want.clone()));
            if self.keys.len() <= max_named {
                self.named.push(want)
            } else {
                self.named = Vec::new()
            }
        }
    }
}

impl Session<'_> {
    /// Subscribes to the context of those notes that are recent. Returns whether there are any.
    pub fn watch(&self, mut notes: Vec<Note>) -> bool {
        notes.retain(|note| note.created_at.saturating_add(LIVE_S) >= unix_now());
        let (mut watched, has_recent) = (self.watched.lock(), !notes.is_empty());
        notes.into_iter().for_each(|note| watched.add(note));
        if has_recent {
            self.watched_changed.notify_one();
        }
        has_recent
    }

    /// `None` if the context is live.
    pub fn poll_interval(&self) -> Option<Duration> {
        let seconds = MIN_POLL_INTERVAL_S + self.watched.lock().keys.len() / POLLED_PER_S;
        self.context.status.lock().polling.then_some(Duration::from_secs(seconds as u64))
    }

    /// The filters of each subscription. Updates the `large` ones when the new notes no longer fit into one.
    /// With `is_rebuilt`, also those that would still do.
    pub fn subscriptions(
        &self,
        large: &mut Vec<Vec<Filter>>,
        is_rebuilt: bool,
    ) -> Vec<Vec<Filter>> {
        let (max_values, max_subscriptions) = (self.max_values(), self.max_subscriptions());
        let mut watched = self.watched.lock();
        let by_note =
            |wants: &[Want]| Vec::from_iter(wants.chunks(max_values).flat_map(context::filters));
        let room = max_subscriptions.saturating_sub(1).max(1).min(max_subscriptions);
        if !is_rebuilt
            && watched.fresh.len() <= MAX_FRESH
            && let Some(fresh) =
                self.fit(by_note(&watched.fresh), max_subscriptions.saturating_sub(large.len()))
        {
            return [large.clone(), fresh].concat();
        }
        watched.fresh.clear();
        let by_author = |authors: &[PublicKey]| {
            let profiles = Filter {
                kinds: Some(PROFILE_KINDS.into()),
                authors: Some(authors.into()),
                ..Filter::default()
            };
            let keys = authors.iter().map(ToString::to_string).collect();
            context::answers_by(b'p', keys).into_iter().chain([profiles])
        };
        let authors = Vec::from_iter(watched.authors.iter().copied());
        let kinds = BTreeSet::from_iter(ANSWER_KINDS.into_iter().chain(PROFILE_KINDS));
        let by_kind = Filter { kinds: Some(Vec::from_iter(kinds)), ..Filter::default() };
        let choices = [
            by_note(&watched.named),
            authors
                .chunks(max_values)
                .filter(|_| authors.len() < MAX_NAMED)
                .flat_map(by_author)
                .collect(),
            // All that is written on dozens of relays would be too much.
            Vec::from_iter((!watched.is_following).then_some(by_kind)),
        ];
        let mut choices = choices.into_iter().filter(|filters| !filters.is_empty());
        *large = choices.find_map(|filters| self.fit(filters, room)).unwrap_or_default();
        self.context.status.lock().polling = large.is_empty();
        self.context.wake.notify_one();
        large.clone()
    }

    /// Groups filters into at most `max` subscriptions.
    fn fit(&self, filters: Vec<Filter>, max: usize) -> Option<Vec<Vec<Filter>>> {
        let mut pieces = Vec::new();
        for filter in filters {
            pieces.extend(self.client.fit(&Filter { limit: Some(OVERLAP_EVENTS), ..filter }));
        }
        Some(self.client.limits().group(pieces, |filter| filter))
            .filter(|groups| groups.len() <= max)
    }
}
