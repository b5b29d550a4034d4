//! Subscribes to the context of recent notes, with the narrowest filters that the relay has room for: by
//! note, by the notes' authors, or by kind. Only wanted events are submitted.
//!
//! New notes have a small subscription of their own, so that the large ones are rarely sent again.

use std::{
    collections::{BTreeSet, HashSet},
    future::poll_fn,
    task::Poll,
    time::Duration,
};

use nostr_gateway_protocol::{
    Filter, PublicKey,
    context::{self, ANSWER_KINDS, PROFILE_KINDS, Want},
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::sleep;

use super::{LIVE_S, Note, session::Session};
use crate::{
    backfill::{BackfillError, is_rate_limit},
    client::{Item, Request},
    relay_query::{grouped, split_to_fit},
};

/// Wants of one relay: in all, in the subscription for new notes, and named in filters. A stream that follows
/// people names fewer, because it has many relays.
const MAX_WATCHED: usize = 1_000_000;
const MAX_FRESH: usize = 100;
const MAX_NAMED: usize = 8_000;
const MAX_NAMED_IF_FOLLOWING: usize = 500;
/// Stored events for each filter. They cover the moment in which a subscription is replaced.
const OVERLAP_EVENTS: u64 = 20;
/// How long before a refusal the missed events may be dated.
const GAP_MARGIN_S: u64 = 300;
const MAX_BATCH: usize = 256;
const MAX_RETRIES: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_secs(1);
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

    /// Returns only with an error.
    pub async fn listen(&self) -> Result<(), BackfillError> {
        let (mut open, mut large) = (Vec::<(Vec<Filter>, Request)>::new(), Vec::new());
        let (mut retries, mut gap_since) = (0, None);
        self.context.status.lock().polling = false;
        loop {
            let ready = poll_fn(|cx| {
                let mut items = Vec::new();
                for (filters, request) in &mut open {
                    while items.len() < MAX_BATCH
                        && let Poll::Ready(Some(item)) = request.poll_next(cx)
                    {
                        if matches!(item, Item::Closed(_)) {
                            filters.clear();
                        }
                        items.push(item);
                    }
                }
                if items.is_empty() { Poll::Pending } else { Poll::Ready(items) }
            });
            let items = tokio::select! {
                // Received events first, because those of a replaced subscription would be lost.
                biased;
                items = ready => items,
                () = self.watched_changed.notified() => Vec::new(),
            };
            if items.is_empty() {
                let mut wanted = self.subscriptions(&mut large);
                open.retain(|(filters, _)| wanted.contains(filters));
                wanted.retain(|filters| open.iter().all(|(other, _)| other != filters));
                for filters in wanted {
                    open.push((filters.clone(), self.client.request(&filters).await?));
                }
            }
            let mut events = Vec::new();
            for item in items {
                match item {
                    Item::Event(event) => events.push(event),
                    Item::Eose { .. } => retries = 0,
                    Item::Closed(why) if is_rate_limit(&why) && retries < MAX_RETRIES => {
                        retries += 1;
                        gap_since.get_or_insert(unix_now().saturating_sub(GAP_MARGIN_S));
                        sleep(RETRY_DELAY * retries).await;
                        self.watched_changed.notify_one();
                    }
                    Item::Closed(why) => return Err(BackfillError::Refused(why)),
                }
            }
            if open.iter().all(|(filters, _)| !filters.is_empty())
                && let Some(since) = gap_since.take_if(|_| retries == 0)
            {
                for filters in Vec::from_iter(open.iter().map(|(filters, _)| filters.clone())) {
                    events.extend(self.missed(filters, since).await?);
                }
            }
            let is_watched = |want: &Want| self.watched.lock().contains(want);
            for note in self.admit(events, is_watched).await?.into_iter().map(Note::of_profile) {
                if !note.wants.iter().all(is_watched) {
                    self.context.add_note(note);
                }
            }
        }
    }

    /// The filters of each subscription. Updates the `large` ones when the new notes no longer fit into one.
    fn subscriptions(&self, large: &mut Vec<Vec<Filter>>) -> Vec<Vec<Filter>> {
        let mut watched = self.watched.lock();
        let by_note = |wants: &[Want]| {
            Vec::from_iter(wants.chunks(self.max_values).flat_map(context::filters))
        };
        let room = self.max_subscriptions.saturating_sub(1).max(1).min(self.max_subscriptions);
        if watched.fresh.len() <= MAX_FRESH
            && let Some(fresh) =
                self.fit(by_note(&watched.fresh), self.max_subscriptions - large.len())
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
                .chunks(self.max_values)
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
        let (limits, mut pieces) = (self.client.limits(), Vec::new());
        for filter in filters {
            let filter = Filter { limit: Some(OVERLAP_EVENTS), ..filter };
            pieces.extend(split_to_fit(&filter, limits.filter_bytes())?);
        }
        Some(grouped(pieces, |filter| filter, limits)).filter(|groups| groups.len() <= max)
    }
}
