//! Throttles the peers of one topic that keep sending what this gateway cannot use, with leaky buckets.
//!
//! A throttled peer is asked to stop pushing (Plumtree's `Prune`), and its messages are ignored. An honest one
//! then sends only ids. One that sends much more is dropped.

use std::{collections::BTreeMap, time::Duration};

use iroh::EndpointId;
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use tokio::time::Instant;

use super::wire;

/// Bytes over budget after which a peer is throttled.
const MAX_EXCESS: f64 = 64_000.0;
const EXCESS_PER_S: f64 = 4_000.0;
/// Bytes that were dropped unchecked count much less, because honest neighbors cause some under load.
const UNCHECKED_WEIGHT: f64 = 1.0 / 256.0;
const MIN_THROTTLE_TIME: Duration = Duration::from_secs(60);
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);
/// What a throttled peer may send: the messages in flight, and the ids of a gateway's 500 frames a second.
const MAX_THROTTLED: f64 = 3_000_000.0;
const THROTTLED_PER_S: f64 = 20_000.0;
/// Membership messages with the addresses of other peers, which the library keeps.
const MAX_INTRODUCTIONS: f64 = 200.0;
const INTRODUCTIONS_PER_S: f64 = 2.0;
const MAX_PEERS: usize = 256;

/// What to do with a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Handle,
    Ignore,
    /// Ignore it, and send a `Prune`.
    Prune,
    /// Ignore it, and drop the peer.
    DropPeer,
}

#[derive(Default)]
pub struct Throttle {
    peers: BTreeMap<EndpointId, Peer>,
}

struct Peer {
    excess: LeakyBucket,
    introductions: LeakyBucket,
    throttled: Option<Throttled>,
}

struct Throttled {
    until: Instant,
    received: LeakyBucket,
    pruned_at: Option<Instant>,
}

impl Peer {
    /// The throttle lasts until its bucket has drained, so that repeated ones do not add up to a drop.
    fn throttled(&mut self, now: Instant) -> Option<&mut Throttled> {
        self.throttled.take_if(|throttled| {
            throttled.received.drain(THROTTLED_PER_S, now) < MAX_EXCESS && now >= throttled.until
        });
        self.throttled.as_mut()
    }

    fn is_idle(&mut self, now: Instant) -> bool {
        self.throttled(now).is_none()
            && self.excess.drain(EXCESS_PER_S, now) <= 0.0
            && self.introductions.drain(INTRODUCTIONS_PER_S, now) <= 0.0
    }
}

impl Throttle {
    /// Counts a message of a throttled peer. Reads only its type.
    pub fn receive(&mut self, from: &EndpointId, message: &[u8], now: Instant) -> Action {
        let Some(throttled) = self.peers.get_mut(from).and_then(|peer| peer.throttled(now)) else {
            return Action::Handle;
        };
        // With the length of the frame, so that empty ones count, too.
        throttled.received.level += (message.len() + size_of::<u32>()) as f64;
        if throttled.received.level > MAX_THROTTLED {
            throttled.received.level = 0.0;
            return Action::DropPeer;
        }
        let is_pushed = message.starts_with(&wire::GOSSIP);
        if is_pushed && throttled.pruned_at.is_none_or(|at| now >= at + PRUNE_INTERVAL) {
            throttled.pruned_at = Some(now);
            Action::Prune
        } else if is_pushed || message.starts_with(&wire::I_HAVE) {
            Action::Ignore
        } else {
            Action::Handle
        }
    }

    pub fn is_throttled(&mut self, peer: &EndpointId, now: Instant) -> bool {
        self.peers.get_mut(peer).is_some_and(|peer| peer.throttled(now).is_some())
    }

    /// Counts a message that the peer's budget did not admit.
    pub fn over_budget(&mut self, from: EndpointId, bytes: usize, now: Instant) {
        self.add_excess(from, bytes as f64, now);
    }

    /// Counts a message that no budget was charged for, because it was malformed or came too fast.
    pub fn unchecked(&mut self, from: EndpointId, bytes: usize, now: Instant) {
        self.add_excess(from, bytes as f64 * UNCHECKED_WEIGHT, now);
    }

    /// Counts a membership message that introduces other peers. Returns whether it is within the rate limit.
    pub fn allow_introduction(&mut self, from: EndpointId, now: Instant) -> bool {
        let bucket = &mut self.peer(from, now).introductions;
        let is_allowed = bucket.drain(INTRODUCTIONS_PER_S, now) + 1.0 <= MAX_INTRODUCTIONS;
        bucket.level += f64::from(u8::from(is_allowed));
        is_allowed
    }

    fn add_excess(&mut self, from: EndpointId, bytes: f64, now: Instant) {
        let peer = self.peer(from, now);
        if peer.throttled(now).is_some() {
            return;
        }
        peer.excess.level = peer.excess.drain(EXCESS_PER_S, now) + bytes;
        if peer.excess.level > MAX_EXCESS {
            let (until, received) = (now + MIN_THROTTLE_TIME, LeakyBucket::new(now));
            peer.throttled = Some(Throttled { until, received, pruned_at: None });
        }
    }

    /// When the table is full, a new peer replaces the one with the least excess, throttled ones last.
    fn peer(&mut self, id: EndpointId, now: Instant) -> &mut Peer {
        if !self.peers.contains_key(&id) {
            self.peers.retain(|_, peer| !peer.is_idle(now));
            if self.peers.len() >= MAX_PEERS {
                let rank = |peer: &Peer| (peer.throttled.is_some(), peer.excess.level as u64);
                let least = self.peers.iter().min_by_key(|(_, peer)| rank(peer)).map(|(id, _)| *id);
                if let Some(least) = least {
                    self.peers.remove(&least);
                }
            }
        }
        self.peers.entry(id).or_insert_with(|| Peer {
            excess: LeakyBucket::new(now),
            introductions: LeakyBucket::new(now),
            throttled: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::wire::{Broadcast, Message, Scope};

    fn peer(n: usize) -> EndpointId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(n as u64).to_be_bytes());
        iroh::SecretKey::from_bytes(&key).public()
    }

    fn encode(message: Broadcast<'_>) -> Vec<u8> {
        postcard::to_vec(&Message::Broadcast(message)).unwrap()
    }

    fn gossip() -> Vec<u8> {
        encode(Broadcast::Gossip { id: [1; 32], content: &[0; 3_000], scope: Scope::Swarm(0) })
    }

    fn throttled(flooder: EndpointId, now: Instant) -> Throttle {
        let mut throttle = Throttle::default();
        throttle.over_budget(flooder, 64_000, now);
        assert_eq!(throttle.receive(&flooder, &gossip(), now), Action::Handle);
        throttle.over_budget(flooder, 1, now);
        throttle
    }

    #[test]
    fn a_throttled_peer_is_pruned_once_a_second_and_ignored_for_a_minute() {
        assert_eq!(encode(Broadcast::Prune), wire::PRUNE);
        assert_eq!(encode(Broadcast::Graft), wire::GRAFT);
        let (flooder, now) = (peer(1), Instant::now());
        let mut throttle = throttled(flooder, now);
        let ids = encode(Broadcast::IHave(vec![([1; 32], 1)]));
        assert_eq!(throttle.receive(&flooder, &gossip(), now), Action::Prune);
        assert_eq!(throttle.receive(&flooder, &gossip(), now), Action::Ignore);
        assert_eq!(throttle.receive(&flooder, &ids, now), Action::Ignore);
        assert_eq!(throttle.receive(&flooder, &wire::GRAFT, now), Action::Handle);
        assert_eq!(throttle.receive(&peer(2), &gossip(), now), Action::Handle);
        assert_eq!(throttle.receive(&flooder, &gossip(), now + PRUNE_INTERVAL), Action::Prune);
        assert_eq!(throttle.receive(&flooder, &gossip(), now + MIN_THROTTLE_TIME), Action::Handle);
    }

    #[test]
    fn a_peer_that_keeps_pushing_is_dropped() {
        let (flooder, now, message) = (peer(1), Instant::now(), gossip());
        let mut throttle = throttled(flooder, now);
        let count =
            (0..2_000).position(|_| throttle.receive(&flooder, &message, now) == Action::DropPeer);
        assert!((2_900_000..=3_000_000).contains(&(count.unwrap() * message.len())));
    }

    #[test]
    fn a_peer_that_obeys_is_not_dropped_in_an_hour_of_flood() {
        let (flooder, start, message) = (peer(1), Instant::now(), gossip());
        let (mut throttle, ids) =
            (Throttle::default(), encode(Broadcast::IHave(vec![([1; 32], 1); 100])));
        for step in 0..5 * 3_600 {
            let now = start + Duration::from_millis(200) * step;
            if !throttle.is_throttled(&flooder, now) {
                throttle.over_budget(flooder, 100_000, now);
                // Two megabytes are in flight.
                for _ in 0..660 {
                    assert_ne!(throttle.receive(&flooder, &message, now), Action::DropPeer);
                }
            }
            assert_ne!(throttle.receive(&flooder, &ids, now), Action::DropPeer);
        }
    }

    #[test]
    fn introductions_are_limited_and_new_peers_do_not_displace_a_throttled_one() {
        let (flooder, now) = (peer(0), Instant::now());
        let mut throttle = throttled(flooder, now);
        let allowed = (0..1_000).filter(|_| throttle.allow_introduction(flooder, now)).count();
        assert_eq!(allowed, MAX_INTRODUCTIONS as usize);
        for n in 1..2 * MAX_PEERS {
            throttle.over_budget(peer(n), 1_000, now);
        }
        assert_eq!(throttle.peers.len(), MAX_PEERS);
        assert!(throttle.is_throttled(&flooder, now));
    }
}
