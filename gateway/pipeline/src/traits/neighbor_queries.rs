//! Types and traits for asking neighbors for events (`gossip/query/`): what the store provides, and what the
//! relay calls.

use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{
    Event, EventId, Filter, PublicKey, TopicName,
    context::MAX_IDENTIFIER_BYTES,
    kinds::{self, Class},
    nip19::Address,
    references::Reference,
};

use super::store::updates::{Header, Subject, Update, UpdateFeed};
use crate::{QueryClient, Seq, StoreError};

/// The most events in one listing, and the most references in one lookup.
pub const MAX_LISTED: usize = 500;

/// The most references that are taken from one REQ.
const MAX_REFERENCES: usize = 2_000;

/// A public event, and some of its topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub id: EventId,
    pub topics: Vec<TopicName>,
}

/// The authors that a neighbor follows, and how far their events have been listed. The positions stay with the
/// responder, because they would reveal events that are not public.
#[derive(Debug, Default)]
pub struct AuthorFeed {
    /// Their new events are listed.
    pub authors: HashSet<PublicKey>,
    /// Authors whose stored events are still to be listed, each with the `created_at` before which.
    pub history: VecDeque<(PublicKey, u64)>,
    /// Kind, `created_at` and row of the last event read of the first author in `history`.
    pub position: Option<[i64; 3]>,
    /// The event log is listed up to here; `None` before the first page.
    pub cursor: Option<Seq>,
    /// A further page would continue this one.
    pub has_more: bool,
}

/// The result of [`QueryStore::askable`].
#[derive(Debug, Default)]
pub struct Askable {
    pub references: Vec<Reference>,
    /// How many references were checked to find these.
    pub examined: usize,
}

pub type Queried<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// The store's part. Methods with `topics` return only events that are public and in one of these, and
/// requests to delete or to vanish that were found at a neighbor.
pub trait QueryStore: Send + Sync + 'static {
    /// Lists up to [`MAX_LISTED`] events with bounded work, and advances the feed.
    fn next_page(
        &self,
        feed: AuthorFeed,
        topics: Vec<TopicName>,
    ) -> Queried<'_, (AuthorFeed, Vec<Listed>)>;

    fn find(&self, wanted: Vec<Reference>, topics: Vec<TopicName>) -> Queried<'_, Vec<Listed>>;

    fn events(&self, ids: Vec<EventId>, topics: Vec<TopicName>) -> Queried<'_, Vec<Event>>;

    /// The listed events that are not stored, or not in all their topics, unless the operator deleted them from
    /// a public topic. Private and local events count as lacking, except fetched ones.
    fn lacking(&self, listed: Vec<Listed>, skips_evicted: bool) -> Queried<'_, Vec<Listed>>;

    /// Up to `max` references that are not stored, without ids and keys that are seen only in private events.
    /// A client that is not trusted gets those that public events name, so that it cannot test for private ones.
    fn askable(&self, wanted: Vec<Reference>, is_trusted: bool, max: usize)
    -> Queried<'_, Askable>;

    /// See [`crate::EventReader::strangers_since`].
    fn strangers_since(&self, topic: &TopicName) -> u64;

    /// Lists updates with bounded work, and advances the feed.
    fn next_updates(&self, feed: UpdateFeed) -> Queried<'_, (UpdateFeed, Vec<Update>)>;

    /// For each subject, the newest request or version that concerns it.
    fn sources(&self, subjects: Vec<Subject>, topics: Vec<TopicName>) -> Queried<'_, Vec<Listed>>;

    /// The updates that make a stored event obsolete. Only public and fetched events count.
    fn with_copies(&self, updates: Vec<Update>) -> Queried<'_, Vec<Update>>;

    /// Such events in the next part of the log, and where that part ends.
    fn copies_after(&self, cursor: Seq) -> Queried<'_, (Seq, Vec<Header>)>;

    /// The given authors that have a public event.
    fn public_authors(&self, authors: Vec<PublicKey>) -> Queried<'_, Vec<PublicKey>>;
}

/// Asks the neighbors for events that a client misses. The results pass the pipeline like any other event.
pub trait NeighborLookup: Send + Sync + 'static {
    /// Whether any neighbor can be asked. It is cheap enough for every REQ.
    fn has_neighbors(&self) -> bool;

    /// Never waits. Lookups beyond the limits are dropped.
    fn look_up(&self, client: QueryClient, wanted: Vec<Reference>);
}

pub type SharedLookup = Arc<dyn NeighborLookup>;

/// The single events that the filters of a REQ name. Empty if its `found` stored events must be all of them.
pub fn missed_references(filters: &[Filter], found: usize) -> Vec<Reference> {
    if let [filter] = filters
        && max_matches(filter).is_some_and(|max| max <= found)
    {
        return Vec::new();
    }
    let named = filters.iter().filter(|filter| filter.limit != Some(0) && filter.search.is_none());
    let mut wanted = BTreeSet::new();
    for filter in named {
        let room = MAX_REFERENCES - wanted.len();
        match &filter.ids {
            Some(ids) => wanted.extend(ids.iter().take(room).copied().map(Reference::Id)),
            None => wanted.extend(addresses(filter, room)),
        }
    }
    let is_complete = matches!(filters, [filter] if wanted.len() <= found
        && filter.kinds.iter().flatten().all(|kind| kinds::class(*kind) == Class::Replaceable));
    if is_complete { Vec::new() } else { wanted.into_iter().collect() }
}

/// The most events that can match a filter by ids, or by authors and replaceable kinds.
fn max_matches(filter: &Filter) -> Option<usize> {
    if let Some(ids) = &filter.ids {
        return Some(ids.len());
    }
    let (authors, named) = (filter.authors.as_ref()?, filter.kinds.as_ref()?);
    let are_replaceable = named.iter().all(|kind| kinds::class(*kind) == Class::Replaceable);
    are_replaceable.then_some(authors.len().saturating_mul(named.len()))
}

/// Up to `max` replaceable and addressable events that a filter names.
fn addresses(filter: &Filter, max: usize) -> Vec<Reference> {
    let (Some(authors), Some(named)) = (&filter.authors, &filter.kinds) else { return Vec::new() };
    let unnamed = [String::new()];
    let (class, identifiers) = match filter.tags.as_slice() {
        [] => (Class::Replaceable, unnamed.as_slice()),
        [(b'd', values)] => (Class::Addressable, values.as_slice()),
        _ => return Vec::new(),
    };
    let is_shared = |kind: u16| !kinds::is_personal(kind) && !kinds::is_confidential(kind);
    let mut found = Vec::new();
    for &kind in named.iter().filter(|kind| kinds::class(**kind) == class && is_shared(**kind)) {
        for identifier in identifiers.iter().filter(|value| value.len() <= MAX_IDENTIFIER_BYTES) {
            for &author in authors {
                if found.len() == max {
                    return found;
                }
                let identifier = identifier.as_str().into();
                found.push(Reference::Address(Address { kind, author, identifier }));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(filter: &str, found: usize) -> usize {
        let keys = format!(r#"["{}","{}"]"#, "1".repeat(64), "2".repeat(64));
        missed_references(&[Filter::parse(&filter.replace("TWO", &keys)).unwrap()], found).len()
    }

    #[test]
    fn only_single_events_are_looked_up() {
        assert_eq!(count(r#"{"ids":TWO}"#, 1), 2);
        assert_eq!(count(r#"{"authors":TWO,"kinds":[0,1,3]}"#, 9), 4);
        assert_eq!(count(r##"{"authors":TWO,"kinds":[30023],"#d":["a"]}"##, 0), 2);
        assert_eq!(count(r#"{"authors":TWO,"kinds":[1,30023]}"#, 0), 0);
        assert_eq!(count(r#"{"kinds":[0]}"#, 0), 0);
        assert_eq!(count(r#"{"ids":TWO,"limit":0}"#, 0), 0);
    }

    #[test]
    fn a_complete_answer_causes_no_lookup() {
        assert_eq!(count(r#"{"ids":TWO}"#, 2), 0);
        assert_eq!(count(r#"{"authors":TWO,"kinds":[0]}"#, 2), 0);
    }
}
