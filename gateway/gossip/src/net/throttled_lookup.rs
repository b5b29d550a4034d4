//! Address lookup that queries the DHT and the pkarr relay less often for lost neighbors: they are dialed
//! again and again, and are mostly at their old address.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use futures_util::stream::BoxStream;
use iroh::{
    EndpointId,
    address_lookup::{AddressLookup, EndpointData, Error, Item},
};
use parking_lot::Mutex;

use super::connection_tracker::ConnectionTracker;
use crate::discovery::rounds;

/// An address lookup, throttled for lost neighbors.
#[derive(Debug)]
pub struct ThrottledLookup<L> {
    lookup: L,
    connection_tracker: ConnectionTracker,
    history: Mutex<LookupHistory>,
}

impl<L> ThrottledLookup<L> {
    pub fn new(lookup: L, connection_tracker: ConnectionTracker) -> Self {
        Self { lookup, connection_tracker, history: Mutex::default() }
    }
}

impl<L: AddressLookup> AddressLookup for ThrottledLookup<L> {
    fn publish(&self, data: &EndpointData) {
        self.lookup.publish(data);
    }

    fn resolve(&self, peer: EndpointId) -> Option<BoxStream<'static, Result<Item, Error>>> {
        if self.connection_tracker.is_lost(&peer) {
            let mut history = self.history.lock();
            if !history.try_acquire(peer, Instant::now()) {
                return None;
            }
        }
        self.lookup.resolve(peer)
    }
}

/// When the lookup was last used for each lost neighbor.
#[derive(Debug, Default)]
struct LookupHistory(HashMap<EndpointId, Instant>);

impl LookupHistory {
    /// Whether the lookup may be used now: as often as discovery runs in a topic with few neighbors.
    fn try_acquire(&mut self, peer: EndpointId, now: Instant) -> bool {
        let pause = rounds::next_round_delay(1, Duration::ZERO);
        self.0.retain(|_, at| now.saturating_duration_since(*at) < pause);
        let may = !self.0.contains_key(&peer);
        if may {
            self.0.insert(peer, now);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    #[test]
    fn lookups_of_a_lost_neighbor_have_a_minimum_interval() {
        let [one, two] = [1, 2].map(|seed| SecretKey::from_bytes(&[seed; 32]).public());
        let (start, mut history) = (Instant::now(), LookupHistory::default());
        let pause = rounds::next_round_delay(1, Duration::ZERO);
        assert!(history.try_acquire(one, start));
        assert!(!history.try_acquire(one, start + pause / 2));
        assert!(history.try_acquire(two, start + pause / 2));
        assert!(history.try_acquire(one, start + pause));
        assert_eq!(history.0.len(), 2);
    }
}
