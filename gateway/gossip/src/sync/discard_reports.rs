//! What peers have reported as discarded in one topic. `peer_discards.rs` has the rules for keeping it.

use std::collections::{BTreeSet, HashMap};

use iroh::EndpointId;
use nostr_gateway_protocol::{EventId, kinds::TopicPart};
use tokio::time::Instant;

#[derive(Default)]
pub struct AllDiscards {
    pub gone: HashMap<EndpointId, PeerDiscards>,
    /// The first half of each peer's last state. Its reports hold only while that stays the same.
    pub generations: HashMap<EndpointId, [u8; 8]>,
}

pub struct PeerDiscards {
    pub since: Instant,
    pub ids: BTreeSet<(TopicPart, u64, EventId)>,
}
