//! Saved state of streams that follow public keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::PublicKey;

use crate::StoreError;

/// Limit on saved groups over all streams, and on the relays whose latest posts are saved.
pub const MAX_GROUPS: usize = 16_384;

/// For each author, the `created_at` of the latest post that a relay has delivered.
pub type PostTimes = BTreeMap<PublicKey, u64>;

/// The same for relays, by their URLs.
pub type RelayPostTimes = Vec<(Arc<str>, PostTimes)>;

/// What a relay is asked about a group of authors. The numbers are on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupPurpose {
    /// Their events that the stream's filter selects.
    Notes = 0,
    /// Their relay lists and profiles.
    Lists = 1,
    /// The answers to their notes, which are read elsewhere.
    Answers = 2,
    /// Their requests to delete or to vanish. The relay has delivered events of theirs, but is not read for them.
    Deletions = 3,
    /// Nothing: this group has no authors, and only records that other people's lists or notes have led to the relay.
    Suggested = 4,
}

impl GroupPurpose {
    pub const ALL: [Self; 5] =
        [Self::Notes, Self::Lists, Self::Answers, Self::Deletions, Self::Suggested];
}

/// Authors that are queried at one relay together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedGroup {
    /// The relay, normalized with [`nostr_gateway_protocol::normal_url`].
    pub url: Arc<str>,
    pub purpose: GroupPurpose,
    /// Whether the relay is currently connected.
    pub open: bool,
    pub id: u64,
    pub authors: BTreeSet<PublicKey>,
}

/// Persists which authors are read at which relay, so that this assignment and the backfill survive a
/// restart.
pub trait FollowStore: Send + Sync + 'static {
    /// Loads all groups of a stream.
    fn groups(&self, stream: Arc<str>) -> BoxFuture<'_, Result<Vec<SavedGroup>, StoreError>>;

    /// Replaces all groups of these relays, in one durable commit.
    fn regrouped(
        &self,
        stream: Arc<str>,
        relays: Vec<Arc<str>>,
        groups: Vec<SavedGroup>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Loads what each relay of a stream has delivered.
    fn latest_posts(&self, stream: Arc<str>) -> BoxFuture<'_, Result<RelayPostTimes, StoreError>>;

    /// Replaces that for these relays. A relay without posts is deleted.
    fn save_latest_posts(
        &self,
        stream: Arc<str>,
        relays: RelayPostTimes,
    ) -> BoxFuture<'_, Result<(), StoreError>>;
}
