//! Limits inbound connections, in total and per peer.

use std::{collections::HashMap, sync::Arc};

use iroh::{EndpointId, endpoint::VarInt};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Close code for connections beyond the limits.
pub const CLOSE_TOO_MANY: VarInt = VarInt::from_u32(1);

/// Permits for connections. Cheap to clone.
#[derive(Clone)]
pub struct ConnectionLimiter {
    total: Arc<Semaphore>,
    each: usize,
    peers: Arc<Mutex<HashMap<EndpointId, usize>>>,
}

impl ConnectionLimiter {
    pub fn new(total: usize, each: usize) -> Self {
        Self { total: Arc::new(Semaphore::new(total)), each, peers: Arc::default() }
    }

    /// Returns a permit for one more connection of this peer, if the limits allow it.
    pub fn take(&self, peer: EndpointId) -> Option<ConnectionPermit> {
        let permit = Arc::clone(&self.total).try_acquire_owned().ok()?;
        let mut peers = self.peers.lock();
        let count = peers.entry(peer).or_default();
        if *count >= self.each {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { peer, peers: Arc::clone(&self.peers), _permit: permit })
    }
}

/// A permit for one connection. Released when dropped.
pub struct ConnectionPermit {
    peer: EndpointId,
    peers: Arc<Mutex<HashMap<EndpointId, usize>>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut peers = self.peers.lock();
        if let Some(count) = peers.get_mut(&self.peer) {
            *count -= 1;
            if *count == 0 {
                peers.remove(&self.peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    #[test]
    fn connections_are_limited_in_total_and_per_peer() {
        let peer = |n: u8| SecretKey::from_bytes(&[n; 32]).public();
        let places = ConnectionLimiter::new(3, 2);
        let first = places.take(peer(1)).unwrap();
        let second = places.take(peer(1)).unwrap();
        assert!(places.take(peer(1)).is_none(), "two per peer");
        let third = places.take(peer(2)).unwrap();
        assert!(places.take(peer(3)).is_none(), "three in total");
        drop(first);
        let again = places.take(peer(1));
        assert!(again.is_some() && places.take(peer(2)).is_none());
        drop((again, second, third));
        assert!(places.peers.lock().is_empty());
    }
}
