//! The iroh endpoint, its connections and their limits.

pub(super) mod address_filter;
pub(super) mod blocked_peers;
pub(super) mod connection_limits;
pub(super) mod connection_tracker;
mod dht_lookup;
pub(super) mod dial;
pub(super) mod dial_backoff;
pub(super) mod dns;
pub(super) mod duplicate_identity;
pub(super) mod endpoint;
mod gossip_connection;
pub(super) mod gossip_io;
pub(super) mod identity;
pub(super) mod log_filter;
pub(super) mod monitor;
mod pkarr_publisher;
pub(super) mod port_mapping;
pub(super) mod shared_dht;
pub(super) mod stack;
pub(super) mod throttled_lookup;
