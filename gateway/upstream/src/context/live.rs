//! Chooses the subscriptions for the context of recent notes, with the narrowest filters that the relay has room
//! for: by note, by the notes' authors, or by kind.
//!
//! New notes have a small subscription of their own, so that the large ones are rarely sent again.

use std::{collections::BTreeSet, time::Duration};

use nostr_gateway_protocol::{
    Filter, PublicKey,
    context::{self, ANSWER_KINDS, PROFILE_KINDS, Want},
    kinds::VANISH,
};
use tokio::time::timeout;

use super::{
    Note,
    note::person_of,
    people::changes_of,
    session::Session,
    watched::{MAX_FRESH, MAX_NAMED},
};

/// The `limit` of each filter. These stored events cover the gap while a subscription is replaced.
pub(super) const OVERLAP_EVENTS: u64 = 20;
/// How long requests wait for the subscriptions of their notes.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest time between two passes when context is polled. Every `POLLED_PER_S` watched wants add a second.
const MIN_POLL_INTERVAL_S: usize = 15;
const POLLED_PER_S: usize = 20;

impl Session<'_> {
    /// Subscribes to the context of those notes that are recent. Returns when that is sent, so that a request
    /// afterwards leaves no gap.
    pub async fn watch(&self, notes: Vec<Note>) {
        let version = {
            let mut watched = self.watched.lock();
            let before = watched.version;
            notes.into_iter().filter(Note::is_recent).for_each(|note| watched.add(note));
            if watched.version == before {
                return;
            }
            watched.version
        };
        self.watched_changed.notify_one();
        if !self.is_shared {
            let mut subscribed = self.subscribed.subscribe();
            // After a timeout the caller continues without the subscriptions, and the listener reports the gap.
            let _ = timeout(SUBSCRIBE_TIMEOUT, subscribed.wait_for(|sent| *sent >= version)).await;
        }
    }

    /// `None` if the context is live.
    pub fn poll_interval(&self) -> Option<Duration> {
        let seconds = MIN_POLL_INTERVAL_S + self.watched.lock().keys.len() / POLLED_PER_S;
        self.context.status.lock().polling.then_some(Duration::from_secs(seconds as u64))
    }

    /// Returns the filters of each subscription. Rebuilds the `large` subscriptions when the new notes no longer fit
    /// beside them, and always with `is_rebuilt`.
    pub fn subscriptions(
        &self,
        large: &mut Vec<Vec<Filter>>,
        is_rebuilt: bool,
    ) -> Vec<Vec<Filter>> {
        let (max_values, max_tag_values) = (self.max_values(), self.max_tag_values());
        let max_subscriptions = self.max_subscriptions();
        let mut watched = self.watched.lock();
        let since = watched.people_since;
        let by_person = |people: &[PublicKey]| {
            Vec::from_iter(people.chunks(max_values).map(|people| changes_of(people, since)))
        };
        let by_note = |wants: &[Want]| {
            let people = Vec::from_iter(BTreeSet::from_iter(wants.iter().filter_map(person_of)));
            let wants =
                Vec::from_iter(wants.iter().filter(|want| person_of(want).is_none()).cloned());
            let filters = wants.chunks(max_tag_values).flat_map(context::filters);
            Vec::from_iter(filters.chain(by_person(&people)))
        };
        // One subscription stays free for new notes, unless there is only one.
        let room = if max_subscriptions > 1 { max_subscriptions - 1 } else { max_subscriptions };
        if !is_rebuilt
            && watched.fresh.len() <= MAX_FRESH
            && let Some(fresh) =
                self.fit(by_note(&watched.fresh), max_subscriptions.saturating_sub(large.len()))
        {
            return [large.clone(), fresh].concat();
        }
        watched.fresh.clear();
        let authors = Vec::from_iter(watched.authors.iter().map(ToString::to_string));
        let mut by_author = Vec::new();
        if (1..MAX_NAMED).contains(&authors.len()) {
            let answers = |keys: &[String]| context::answers_by(b'p', keys.into());
            by_author.extend(authors.chunks(max_tag_values).flat_map(answers));
        }
        let mut with_people = by_author.clone();
        if !with_people.is_empty() {
            with_people.extend(by_person(watched.people.make_contiguous()));
        }
        let kinds =
            BTreeSet::from_iter(ANSWER_KINDS.into_iter().chain(PROFILE_KINDS).chain([VANISH]));
        let by_kind = Filter { kinds: Some(Vec::from_iter(kinds)), ..Filter::default() };
        // With `follow`, there is no filter by kind: it would bring too many events from dozens of relays.
        let last_choice = if watched.is_following || watched.are_broad_filters_ignored {
            by_author
        } else {
            vec![by_kind]
        };
        let fit =
            |filters: Vec<Filter>| if filters.is_empty() { None } else { self.fit(filters, room) };
        let named = fit(by_note(&watched.named));
        watched.subscribed_authors = if watched.is_following && named.is_none() {
            watched.authors.clone()
        } else {
            BTreeSet::new()
        };
        *large =
            named.or_else(|| fit(with_people)).or_else(|| fit(last_choice)).unwrap_or_default();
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
        let groups = self.client.limits().group(pieces, |filter| filter);
        if groups.len() <= max { Some(groups) } else { None }
    }
}
