//! Parameters of the gossip overlay (HyParView and Plumtree), which the simulator uses, too.
//!
//! Measured in the simulator with 100 nodes that all publish: the median number of hops and the median time
//! until an event arrives, and the messages per event that only announce it.
//!
//! | neighbors | optimization threshold | hops | ms | announcements | |
//! |---|---|---|---|---|---|
//! | 5 | 7 (default of the library) | 6 | 171 | 310 | |
//! | 5 | 2 | 6 | 168 | 330 | |
//! | **6** | **2** | 5 | 143 | 390 | gaps are closed in 7 s instead of 12 |
//! | 8 | 2 | 5 | 146 | 550 | |
//! | 12 | 2 | 4 to 5 | 116 | 930 | |
//! | 15 | 2 | 4 | 105 | 1,230 | partitions take 40 s to merge: no node has few neighbors |
//!
//! Each announcement costs a packet and a wake-up at both ends, so four hops are not worth four times as
//! many. With a single publisher, the tree forms around it, and the median is 3 hops.
//!
//! Announcements are not batched for longer than the library's 5 ms. The tree only switches to a shorter path
//! whose announcement arrives before the event, and with 50 ms the median exceeds 5 hops.

use std::time::Duration;

use iroh_gossip::proto::{HyparviewConfig, PlumtreeConfig};

/// Neighbors that gossip keeps in one topic, if there are enough peers.
pub const ACTIVE_VIEW_CAPACITY: usize = 6;

/// How many hops shorter another path must be before the tree switches to it.
const OPTIMIZATION_THRESHOLD: u16 = 2;

/// The round-trip time of a link with 150 ms of latency, with some jitter.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(350);

/// HyParView: which peers are neighbors.
pub fn membership() -> HyparviewConfig {
    HyparviewConfig {
        active_view_capacity: ACTIVE_VIEW_CAPACITY,
        // Shuffles and their replies carry all addresses of each peer, and a message over the limit breaks its
        // connection. With the sender, these are four peers: about 50 IPv6 addresses each fit.
        shuffle_active_view_count: 1,
        shuffle_passive_view_count: 2,
        // Dialing and the request itself.
        neighbor_request_timeout: 4 * SLOW_ROUND_TRIP,
        ..HyparviewConfig::default()
    }
}

/// Plumtree: which connections carry events, and which only announce them.
pub fn broadcast() -> PlumtreeConfig {
    PlumtreeConfig {
        optimization_threshold: OPTIMIZATION_THRESHOLD.into(),
        // Otherwise a missing event is requested from all neighbors before the first can answer.
        graft_timeout_2: SLOW_ROUND_TRIP,
        // Each topic has its own timer, which also runs while the topic is idle.
        cache_evict_interval: Duration::from_secs(10),
        ..PlumtreeConfig::default()
    }
}
