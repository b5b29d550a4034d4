//! Limits inbound connections, in total and per peer. [`ConnectionLimiter`] refuses those beyond its limits;
//! [`InboundConnections`], for gossip, first closes unused ones.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use iroh::{
    EndpointId,
    endpoint::{Connection, VarInt, WeakConnectionHandle},
    protocol::{AcceptError, ProtocolHandler},
};
use iroh_gossip::net::Gossip;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use crate::topics::{overlay::ACTIVE_VIEW_CAPACITY, registry::TopicRegistry};

/// Close code for connections beyond the limits.
pub const CLOSE_TOO_MANY: VarInt = VarInt::from_u32(1);

/// Gossip connections opened by peers: enough for a hundred topics with all their neighbors.
const MAX_INBOUND: usize = 100 * ACTIVE_VIEW_CAPACITY;
/// Per peer: the one in use, and its predecessor, which may still hold unread messages.
const MAX_INBOUND_PER_PEER: usize = 2;
/// After this time, a connection with a peer that is not a neighbor counts as unused.
const UNUSED_AFTER: Duration = Duration::from_secs(60);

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

/// The gossip connections that peers opened.
///
/// iroh-gossip 0.101 never closes a connection, neither when it has opened another one to the same peer, nor
/// when the peer is no longer a neighbor. Keep-alives from both sides would hold each open until one gateway
/// stops. So we close those that are not used. This type only decides, and returns what to close.
#[derive(Default)]
pub struct InboundConnections {
    open: BTreeMap<u64, InboundConnection>,
    number: u64,
}

struct InboundConnection {
    peer: EndpointId,
    since: Instant,
}

/// An accepted connection.
pub struct AcceptedInbound {
    pub number: u64,
    /// The connections to close once the new one is in use.
    pub close: Vec<u64>,
}

impl InboundConnections {
    /// Adds a connection that a peer opened. `None` when the limit is reached and all others are in use.
    pub fn add(
        &mut self,
        peer: EndpointId,
        now: Instant,
        is_neighbor: impl Fn(&EndpointId) -> bool,
    ) -> Option<AcceptedInbound> {
        // A peer sends over the connection that it opened last.
        let of_peer = |guest: &&u64| self.open[*guest].peer == peer;
        let before = self.open.keys().rev().filter(of_peer).skip(MAX_INBOUND_PER_PEER - 1);
        let unused = self.open.iter().filter(|(_, guest)| {
            now.saturating_duration_since(guest.since) >= UNUSED_AFTER && !is_neighbor(&guest.peer)
        });
        let mut close: BTreeSet<u64> =
            before.chain(unused.map(|(number, _)| number)).copied().collect();
        if self.open.len() >= MAX_INBOUND + close.len() {
            let others = self.open.iter().filter(|(_, guest)| !is_neighbor(&guest.peer));
            close.insert(others.map(|(number, _)| *number).find(|number| !close.contains(number))?);
        }
        close.iter().for_each(|number| self.remove(*number));
        self.number += 1;
        self.open.insert(self.number, InboundConnection { peer, since: now });
        Some(AcceptedInbound { number: self.number, close: close.into_iter().collect() })
    }

    /// Removes a connection that has ended.
    pub fn remove(&mut self, number: u64) {
        self.open.remove(&number);
    }
}

/// Limits the connections that iroh-gossip's own handler gets, which accepts all of them.
pub struct GossipAcceptor {
    gossip: Gossip,
    registry: Arc<TopicRegistry>,
    inbound: Mutex<(InboundConnections, HashMap<u64, WeakConnectionHandle>)>,
}

impl GossipAcceptor {
    pub fn new(gossip: Gossip, registry: Arc<TopicRegistry>) -> Self {
        Self { gossip, registry, inbound: Mutex::default() }
    }

    /// Returns the number of the connection, and the connections that it replaces.
    fn add(&self, connection: &Connection) -> Option<(u64, Vec<Connection>)> {
        let neighbors: HashSet<_> =
            self.registry.handles().iter().flat_map(|(state, _)| state.neighbors()).collect();
        let mut inbound = self.inbound.lock();
        let (inbound, handles) = &mut *inbound;
        let is_neighbor = |peer: &EndpointId| neighbors.contains(peer);
        let entered = inbound.add(connection.remote_id(), Instant::now(), is_neighbor)?;
        let close = entered.close.iter().filter_map(|number| handles.remove(number)?.upgrade());
        let close = close.collect();
        handles.insert(entered.number, connection.weak_handle());
        Some((entered.number, close))
    }

    fn remove(&self, number: u64) {
        let mut inbound = self.inbound.lock();
        inbound.0.remove(number);
        inbound.1.remove(&number);
    }
}

impl fmt::Debug for GossipAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipAcceptor")
    }
}

impl ProtocolHandler for GossipAcceptor {
    async fn accept(&self, connection: Connection) -> Result<(), AcceptError> {
        let peer = connection.remote_id();
        let Some((number, replaced)) = self.add(&connection) else {
            tracing::debug!(peer = %peer.fmt_short(), "too many gossip connections");
            connection.close(CLOSE_TOO_MANY, b"busy");
            return Ok(());
        };
        // A weak handle, because only gossip decides how long a used connection stays open.
        let closed = connection.weak_handle().closed();
        let accepted = self.gossip.accept(connection).await;
        // Gossip uses the new connection by now, so it does not take the end of these for the loss of the
        // peer.
        replaced.iter().for_each(|connection| connection.close(0u32.into(), b"not used"));
        if accepted.is_ok() {
            closed.await;
        }
        self.remove(number);
        accepted
    }

    async fn shutdown(&self) {
        // On an orderly shutdown, the topics were left and gossip has already stopped.
        if let Err(error) = self.gossip.shutdown().await {
            tracing::debug!(%error, "gossip has ended already");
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

    #[test]
    fn unused_connections_are_replaced_and_used_ones_stay() {
        let peer = |n: u64| {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&n.to_be_bytes());
            SecretKey::from_bytes(&key).public()
        };
        let start = Instant::now();
        let (friend, mut inbound) = (peer(0), InboundConnections::default());
        let mut enter = |n: u64, at: Duration| {
            inbound.add(peer(n), start + at, |peer| *peer == friend).map(|entered| entered.close)
        };
        assert_eq!(enter(0, Duration::ZERO), Some(vec![]));
        assert_eq!(enter(1, Duration::ZERO), Some(vec![]));
        assert_eq!(enter(0, Duration::ZERO), Some(vec![]));
        assert_eq!(enter(0, Duration::ZERO), Some(vec![1]), "two per peer");
        assert_eq!(enter(3, UNUSED_AFTER), Some(vec![2]), "unused");
        // Now the neighbor's two connections and the last one are left.
        for n in 4..MAX_INBOUND as u64 + 1 {
            assert_eq!(enter(n, UNUSED_AFTER), Some(vec![]), "{n}");
        }
        assert_eq!(
            enter(1_000, UNUSED_AFTER),
            Some(vec![5]),
            "the oldest one whose peer is not a neighbor"
        );
        let mut full = InboundConnections::default();
        for n in 0..MAX_INBOUND as u64 {
            full.add(peer(n), start, |_| true).unwrap();
        }
        assert!(full.add(peer(1_000), start, |_| true).is_none(), "all are in use");
        full.remove(7);
        assert!(full.add(peer(1_000), start, |_| true).is_some());
    }
}
