//! The queue of handshakes in a private topic. Repeats a handshake if there was a change in the meantime.

use std::collections::{HashMap, VecDeque};

use iroh::EndpointId;
use nostr_gateway_protocol::private::MAX_MEMBERS;

/// The most pending handshakes. Further peers are dropped; a later search round finds them again.
const MAX_PENDING: usize = MAX_MEMBERS + 64;

/// Peers with a pending or running handshake, each at most once.
pub struct HandshakeQueue {
    me: EndpointId,
    pending: VecDeque<EndpointId>,
    stages: HashMap<EndpointId, Stage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Pending,
    Meeting,
    /// In a handshake that began before the newest change, so another one follows.
    MeetingAndOnceMore,
}

impl HandshakeQueue {
    pub fn new(me: EndpointId) -> Self {
        Self { me, pending: VecDeque::new(), stages: HashMap::new() }
    }

    /// Queues handshakes, except with peers that have a pending or running one.
    pub fn push(&mut self, peers: impl IntoIterator<Item = EndpointId>) {
        for peer in peers {
            if !self.stages.contains_key(&peer) {
                self.enqueue(peer);
            }
        }
    }

    /// Queues handshakes to pass on a change. In a running handshake, both sides may have sent their state
    /// already, so another one follows it.
    pub fn push_update(&mut self, peers: impl IntoIterator<Item = EndpointId>) {
        for peer in peers {
            match self.stages.get_mut(&peer) {
                None => self.enqueue(peer),
                Some(Stage::Pending) => {}
                Some(stage) => *stage = Stage::MeetingAndOnceMore,
            }
        }
    }

    /// Returns the next peer for a handshake.
    pub fn next(&mut self) -> Option<EndpointId> {
        let peer = self.pending.pop_front()?;
        self.stages.insert(peer, Stage::Meeting);
        Some(peer)
    }

    /// Records the end of a handshake, successful or not.
    pub fn finish(&mut self, peer: EndpointId) {
        if self.stages.remove(&peer) == Some(Stage::MeetingAndOnceMore) {
            self.enqueue(peer);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    fn enqueue(&mut self, peer: EndpointId) {
        if peer != self.me && self.pending.len() < MAX_PENDING {
            self.stages.insert(peer, Stage::Pending);
            self.pending.push_back(peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    #[test]
    fn a_change_during_a_handshake_causes_another_one() {
        let [me, a, b] = [1, 2, 3].map(|seed| SecretKey::from_bytes(&[seed; 32]).public());
        let mut inbound = HandshakeQueue::new(me);
        inbound.push([me, a, b, a]);
        assert_eq!(inbound.next(), Some(a));
        // `a` is in a handshake, `b` is pending.
        inbound.push([a, b]);
        inbound.push_update([me, a, b]);
        inbound.push_update([a]);
        assert_eq!((inbound.next(), inbound.next()), (Some(b), None));
        inbound.finish(b);
        assert!(inbound.is_empty(), "its handshake began after the change");
        inbound.finish(a);
        assert_eq!((inbound.next(), inbound.next()), (Some(a), None));
        inbound.finish(a);
        assert!(inbound.is_empty(), "only one more");
        inbound.push_update([b]);
        assert_eq!(inbound.next(), Some(b));
    }

    #[test]
    fn the_queue_is_bounded() {
        let me = SecretKey::from_bytes(&[1; 32]).public();
        let mut inbound = HandshakeQueue::new(me);
        let many = (0..MAX_PENDING as u32 + 10).map(|n| {
            let mut seed = [2; 32];
            seed[..4].copy_from_slice(&n.to_be_bytes());
            SecretKey::from_bytes(&seed).public()
        });
        inbound.push_update(many);
        assert_eq!((inbound.pending.len(), inbound.stages.len()), (MAX_PENDING, MAX_PENDING));
    }
}
