//! Saved addresses of peers from earlier runs, so that a topic can reconnect to them.

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::TopicName;

use crate::{PeerId, StoreError};

/// Limits per topic and in total. The peers that were not reached for the longest time are deleted first.
pub const MAX_PEERS_PER_TOPIC: usize = 64;
pub const MAX_SAVED_PEERS: usize = 4_096;

/// A peer that was a neighbor in a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPeer {
    pub topic: TopicName,
    pub peer: PeerId,
    /// Its last known addresses: `IP:PORT`, or the URL of an iroh relay.
    pub addresses: Vec<String>,
    /// The discovery method that found it, as named by `status`.
    pub found_by: String,
    /// It was reached only through an iroh relay.
    pub over_relay: bool,
    /// Unix seconds.
    pub reached_at: u64,
    /// Failed connection attempts since then.
    pub failures: u32,
}

/// Persists these peers.
pub trait PeerStore: Send + Sync + 'static {
    /// Loads the peers of a topic, the most recently reached first.
    fn load(&self, topic: TopicName) -> BoxFuture<'_, Result<Vec<SavedPeer>, StoreError>>;

    /// Saves a peer that was reached, replacing its earlier entry.
    fn save_peer(&self, peer: SavedPeer) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Counts a failed attempt for each of these peers. Deleted ones are ignored.
    fn record_failures(
        &self,
        topic: TopicName,
        peers: Vec<PeerId>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;
}
