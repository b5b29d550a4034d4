//! Brings deletions and newer versions to the copies that no reconciliation reaches: those in other topics or in
//! none, and those that are older than the window.
//!
//! Each neighbor streams short [`Update`](nostr_gateway_pipeline::traits::store::updates::Update)s for its public events: first
//! for the stored ones, then for new ones. A gateway asks for the signed event only if it has such a copy.

pub(super) mod received;
pub(super) mod receiver;
pub(super) mod sender;
pub(super) mod wire;

use std::time::Duration;

/// The shortest time between two reads of the event log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Peers whose positions are kept. Beyond that, former neighbors start again.
const MAX_PEERS: usize = 256;
