//! Limits the concurrent operations with each peer.

use std::{collections::HashMap, sync::Arc};

use iroh::EndpointId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Tracked peers before idle ones are removed.
const MAX_TRACKED_PEERS: usize = 64;

/// One semaphore for each peer.
pub struct PeerLimiter {
    max: usize,
    peers: Mutex<HashMap<EndpointId, Arc<Semaphore>>>,
}

impl PeerLimiter {
    pub fn new(max: usize) -> Self {
        Self { max, peers: Mutex::default() }
    }

    /// Waits for a permit, which is released when dropped.
    pub async fn acquire(&self, peer: EndpointId) -> Option<OwnedSemaphorePermit> {
        self.of(peer).acquire_owned().await.ok()
    }

    /// Returns a permit, if one is free.
    pub fn try_acquire(&self, peer: EndpointId) -> Option<OwnedSemaphorePermit> {
        self.of(peer).try_acquire_owned().ok()
    }

    fn of(&self, peer: EndpointId) -> Arc<Semaphore> {
        let mut peers = self.peers.lock();
        if peers.len() >= MAX_TRACKED_PEERS {
            // Permits and waiting callers hold references to the semaphore.
            peers.retain(|_, places| Arc::strong_count(places) > 1);
        }
        peers.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(self.max))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_has_its_own_permits_and_dropping_releases_them() {
        let places = PeerLimiter::new(2);
        let peers: Vec<_> = (0..100).map(|_| iroh::SecretKey::generate().public()).collect();
        let permits = [places.try_acquire(peers[0]), places.try_acquire(peers[0])];
        assert!(permits.iter().all(Option::is_some));
        // Many other peers do not displace one that holds permits.
        peers[1..].iter().for_each(|peer| assert!(places.try_acquire(*peer).is_some()));
        assert!(places.try_acquire(peers[0]).is_none());
        assert!(places.peers.lock().len() <= MAX_TRACKED_PEERS);
        drop(permits);
        assert!(places.try_acquire(peers[0]).is_some());
    }
}
