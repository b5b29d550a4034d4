//! Saved state of streams that follow public keys.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::PublicKey;

use super::StoreError;

/// Limit on saved groups over all streams.
pub const MAX_GROUPS: usize = 16_384;

/// Authors that are queried at one relay together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedGroup {
    /// The relay, normalized with [`nostr_gateway_protocol::normal_url`].
    pub url: Arc<str>,
    /// The group reads relay lists and follow lists, not events of the stream's filter.
    pub lists: bool,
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
}
