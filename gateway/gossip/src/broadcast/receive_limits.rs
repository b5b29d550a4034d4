//! Limits the gossip frames and bytes that each neighbor may deliver per second, over all topics. Frames
//! beyond that are dropped before they are parsed, and a reconciliation fetches the events that were lost.
//!
//! No peer is banned for this: 0.1.0 gateways forward messages unchecked, so the neighbor that
//! delivers a bad message may be honest.

use std::collections::HashMap;

use iroh::EndpointId;
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Several times what honest gateways send: each at most 500 frames a second, and under load one frame
/// announces a hundred events.
const FRAMES_PER_S: f64 = 4_000.0;
const BYTES_PER_S: f64 = 8_388_608.0;
/// Burst size, in seconds of the rates.
const BURST_S: f64 = 2.0;
/// Neighbors tracked at a time. The one that was quiet longest is replaced.
const NEIGHBORS: usize = 256;

/// The rate limiter, shared by all topics.
#[derive(Default)]
pub struct ReceiveLimiter(Mutex<HashMap<EndpointId, Spent>>);

struct Spent {
    frames: LeakyBucket,
    bytes: LeakyBucket,
}

impl ReceiveLimiter {
    /// Whether a frame of this length is within the limits of the neighbor that delivered it.
    pub fn allow(&self, peer: EndpointId, length: usize, now: Instant) -> bool {
        let mut neighbors = self.0.lock();
        if neighbors.len() >= NEIGHBORS && !neighbors.contains_key(&peer) {
            let quiet = neighbors
                .iter()
                .min_by_key(|(_, spent)| spent.frames.drained_at())
                .map(|(peer, _)| *peer);
            quiet.and_then(|quiet| neighbors.remove(&quiet));
        }
        let new = || Spent { frames: LeakyBucket::new(now), bytes: LeakyBucket::new(now) };
        let spent = neighbors.entry(peer).or_insert_with(new);
        let frames = spent.frames.drain(FRAMES_PER_S, now) + 1.0;
        let bytes = spent.bytes.drain(BYTES_PER_S, now) + length as f64;
        if frames > BURST_S * FRAMES_PER_S || bytes > BURST_S * BYTES_PER_S {
            return false;
        }
        (spent.frames.level, spent.bytes.level) = (frames, bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use iroh::SecretKey;

    use super::*;

    fn peer(n: u16) -> EndpointId {
        let mut seed = [3; 32];
        seed[..2].copy_from_slice(&n.to_be_bytes());
        SecretKey::from_bytes(&seed).public()
    }

    #[test]
    fn a_flood_is_limited_and_other_neighbors_are_not() {
        let (budgets, start) = (ReceiveLimiter::default(), Instant::now());
        let passed = |peer, length, at| {
            (0..20_000).filter(|_| budgets.allow(peer, length, at)).count() as f64
        };
        let burst = passed(peer(1), 100, start);
        assert!((burst - BURST_S * FRAMES_PER_S).abs() <= 1.0, "{burst}");
        assert!(budgets.allow(peer(2), 4_000, start));
        let later = passed(peer(1), 100, start + Duration::from_secs(1));
        assert!((later - FRAMES_PER_S).abs() <= 1.0, "{later}");
        // Large frames are limited by their bytes.
        let large = passed(peer(3), 4_096, start) * 4_096.0;
        assert!((large - BURST_S * BYTES_PER_S).abs() <= 4_096.0, "{large}");
    }

    #[test]
    fn the_quietest_neighbor_is_replaced_when_full() {
        let (budgets, start) = (ReceiveLimiter::default(), Instant::now());
        for n in 0..NEIGHBORS as u16 + 50 {
            budgets.allow(peer(n), 100, start + Duration::from_millis(n.into()));
        }
        let kept = budgets.0.lock();
        assert_eq!(kept.len(), NEIGHBORS);
        assert!(!kept.contains_key(&peer(0)) && kept.contains_key(&peer(NEIGHBORS as u16)));
    }
}
