//! What peers have reported as discarded in one topic. `peer_discards.rs` has the rules for keeping it.

use std::collections::{BTreeSet, HashMap};

use iroh::EndpointId;
use nostr_gateway_protocol::{EventId, kinds::TopicPart};
use tokio::time::Instant;

#[derive(Default)]
pub struct AllDiscards {
    pub gone: HashMap<EndpointId, PeerDiscards>,
    /// The generation of each peer, which is the first half of the state that it sends. The peer changes its
    /// generation when it may store discarded events after all. Its earlier reports are then dropped.
    pub generations: HashMap<EndpointId, [u8; 8]>,
}

pub struct PeerDiscards {
    /// The time of the first report.
    pub since: Instant,
    /// Each id follows its part and its `created_at`, so that a span of time is a range of this set.
    pub ids: BTreeSet<(TopicPart, u64, EventId)>,
}
