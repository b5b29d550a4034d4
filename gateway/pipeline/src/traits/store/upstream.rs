//! Saved state of streams from and to other relays.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, PublicKey};

use crate::{
    Span, StoreError,
    refetch::{Entry, Source},
};

/// Limit on saved cursors of backfills, over all streams. A timeline has eight or more for each relay.
pub const MAX_CURSORS: usize = 131_072;
/// Limit on the saved spans of one query; beyond it, the oldest are deleted.
pub const MAX_SPANS: usize = 16;

/// One relay of one stream. The URL is normalized with [`nostr_gateway_protocol::normal_url`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamRelay {
    pub stream: Arc<str>,
    pub url: Arc<str>,
}

/// Identifies a query of a stream, or a part of it: a fingerprint of the filter or the authors. When it
/// changes, the backfill starts over.
pub type QueryPartId = u64;

/// A relay's answer to an event that a client published here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    pub id: EventId,
    pub response: Response,
}

/// A relay's final word on an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Accepted,
    /// See [`SUPERSEDED`].
    Superseded,
    /// With the relay's text.
    Refused(String),
}

/// Why an event is not at a relay, although nothing has failed.
pub const SUPERSEDED: &str = "the relay keeps a newer version";

/// A limit that a relay has shown without announcing it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedLimit {
    /// The key with which the gateway had authenticated, in hexadecimal; empty if it had not.
    pub identity: String,
    pub name: String,
    pub max: u64,
    /// Unix seconds.
    pub expires_at: u64,
}

/// The settings of a stream on which its saved progress depends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// Fingerprints of its filter, and of where it stores its events.
    pub filter: u64,
    pub destination: u64,
    /// `None` if the filter names none.
    pub authors: Option<Vec<PublicKey>>,
    pub drops_hidden: bool,
}

/// What a stream has read with all its filters so far. It still fetches the deletions of those events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EarlierReading {
    /// Sorted; `None` for all authors.
    pub authors: Option<Vec<PublicKey>>,
    /// When it last saved progress with its previous filter, in Unix seconds.
    pub read_at: Option<u64>,
}

/// By the URL of the relay.
pub type AuthorsByRelay = HashMap<String, BTreeSet<PublicKey>>;

/// Persists the state of streams. Every change is a separate commit, so do not call it for each event.
pub trait UpstreamStore: Send + Sync + 'static {
    /// Loads the spans of `created_at` for which all matching events of the relay are stored, oldest first. A
    /// span may be empty (`until` before `from`); it is saved like the others.
    fn covered_spans(
        &self,
        of: StreamRelay,
        part: QueryPartId,
    ) -> BoxFuture<'_, Result<Vec<Span>, StoreError>>;

    fn save_covered_spans(
        &self,
        of: StreamRelay,
        part: QueryPartId,
        complete: Vec<Span>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Records the settings of a stream that starts. If its destination has changed, its covered spans are deleted.
    fn record_reading(
        &self,
        stream: Arc<str>,
        reading: Reading,
    ) -> BoxFuture<'_, Result<EarlierReading, StoreError>>;

    /// Records answers of a relay, for `nostr-gateway where`.
    fn save_receipts(
        &self,
        url: Arc<str>,
        receipts: Vec<Receipt>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Loads the limits of a relay. Some may have expired.
    fn relay_limits(&self, url: Arc<str>) -> BoxFuture<'_, Result<Vec<SavedLimit>, StoreError>>;

    /// Adds or replaces limits of a relay, and deletes the expired ones of all relays.
    fn save_relay_limits(
        &self,
        url: Arc<str>,
        limits: Vec<SavedLimit>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Adds bytes to what a quota has used on this day, and returns the sum. Other days are deleted.
    fn add_to_quota(
        &self,
        name: String,
        day: u64,
        bytes: u64,
    ) -> BoxFuture<'_, Result<u64, StoreError>>;

    /// Loads the entries of the journal for a source after this number, oldest first.
    fn refetch_entries(
        &self,
        source: Source,
        after: u64,
    ) -> BoxFuture<'_, Result<Vec<Entry>, StoreError>>;

    /// Loads for each relay of a stream the authors of the stored events that it was the first to deliver, other than
    /// profiles, the lists that index relays have, and requests. It reads all events.
    fn authors_by_relay(
        &self,
        stream: Arc<str>,
    ) -> BoxFuture<'_, Result<AuthorsByRelay, StoreError>>;

    /// Loads the events of a relay that wait for jobs.
    fn waiting_events(&self, of: StreamRelay) -> BoxFuture<'_, Result<Vec<Event>, StoreError>>;

    /// Loads only their ids.
    fn waiting_ids(&self, of: StreamRelay) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// Loads at most `max` events that jobs have refused, and that became due before this Unix time.
    fn due_retries(
        &self,
        of: StreamRelay,
        before: u64,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// Records that these were fetched again. One that has become due since `before` stays due.
    fn end_retries(
        &self,
        of: StreamRelay,
        ids: Vec<EventId>,
        before: u64,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Loads the streams that the operator paused, with the start of the pause in Unix seconds.
    fn paused(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>>;

    /// Marks a stream as paused since a time, or as resumed.
    fn pause(&self, stream: Arc<str>, since: Option<u64>) -> BoxFuture<'_, Result<(), StoreError>>;
}
