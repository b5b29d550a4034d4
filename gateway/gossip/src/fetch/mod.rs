//! Fetches events that gossip announced by id, and serves the sync ALPN, which `sync` uses as well.
//!
//! `docs/spec/protocol.md` describes the wire format.

pub(super) mod claims;
pub mod connection_pool;
mod fetcher;
pub mod reputation;
pub mod request;
pub mod response_writer;
pub mod schedule;
mod server;
pub mod transfer;
pub mod wire;

pub use connection_pool::{ConnectionPool, DialError, OutboundConnection};
pub use fetcher::{Announcement, AnnouncementFetcher};
pub use server::{SyncServer, UNKNOWN};
