//! Tracks all open connections by peer, whatever their protocol, and refuses those of blocked peers.

use std::{borrow::Cow, collections::HashMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use iroh::{
    EndpointAddr, EndpointId, TransportAddr,
    endpoint::{
        AfterHandshakeOutcome, BeforeConnectOutcome, Connection, ConnectionError, EndpointHooks,
        WeakConnectionHandle,
    },
};
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{blocked_peers::BlockedPeers, dial_backoff::DialBackoff};
use crate::peer_id;

/// Limits on tracked peers, beyond which newer ones are not shown, and on the connections of each.
const MAX_PEERS: usize = 1_024;
const CONNECTIONS: usize = 8;
/// The reason with which the connections of a blocked peer are closed.
const BLOCKED: &[u8] = b"blocked";

/// The network path to a peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Path {
    /// `"direct"`, or `"relay"` over an iroh relay.
    pub path: Cow<'static, str>,
    /// An address with a port, or the URL of the iroh relay.
    pub address: String,
    /// Round-trip time in milliseconds.
    pub rtt_ms: f64,
}

/// The open connections, recorded after their handshake. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ConnectionTracker {
    tracked: Arc<Mutex<TrackedConnections>>,
    pub blocked: Arc<BlockedPeers>,
    pub backoff: Arc<DialBackoff>,
}

#[derive(Debug, Default)]
struct TrackedConnections {
    peers: HashMap<EndpointId, Peer>,
    /// Resolve when a connection ends, and tell whether it was lost.
    ends: FuturesUnordered<BoxFuture<'static, (EndpointId, Option<bool>)>>,
}

#[derive(Debug, Default)]
struct Peer {
    handles: Vec<WeakConnectionHandle>,
    /// Its last connection was lost, and there has been none since.
    went_silent: bool,
    /// When we first dialed it after its newest connection had opened.
    dialed_at: Option<Instant>,
}

impl ConnectionTracker {
    /// The reason with which a connection that does not work is closed.
    pub const LOST: &[u8] = b"not responding";

    pub fn new(blocked: BlockedPeers) -> Self {
        Self { blocked: Arc::new(blocked), ..Self::default() }
    }

    /// Closes all connections of a peer that has just been blocked. Returns their number.
    pub fn disconnect(&self, peer: &EndpointId) -> usize {
        let connections = Vec::from_iter(self.of(peer).iter().filter_map(open));
        for connection in &connections {
            connection.close(0_u32.into(), BLOCKED);
        }
        connections.len()
    }

    /// Blocks a peer for a while, and disconnects it. Returns whether it was not blocked before.
    pub fn drop_peer(&self, peer: &EndpointId) -> bool {
        let is_new = self.blocked.start_drop(peer_id(peer), Instant::now());
        self.disconnect(peer);
        is_new
    }

    fn is_blocked(&self, peer: &EndpointId) -> bool {
        self.blocked.contains(peer_id(peer), Instant::now())
    }

    /// Whether a peer was lost: it is not connected, and did not close its last connection.
    pub fn is_lost(&self, peer: &EndpointId) -> bool {
        // A blocked peer is not dialed again.
        if self.is_blocked(peer) {
            return false;
        }
        let mut noted = self.lock();
        noted.prune_closed();
        noted.peers.get(peer).is_some_and(|peer| peer.went_silent && !peer.is_connected())
    }

    /// Marks a peer as lost.
    #[cfg(test)]
    pub fn mark_lost(&self, peer: EndpointId) {
        self.lock().peers.entry(peer).or_default().went_silent = true;
    }

    /// Closes a connection that does not work. The peer is dialed again, like one that timed out.
    pub fn close_as_lost(&self, connection: &Connection) {
        connection.close(0_u32.into(), Self::LOST);
        if let Some(peer) = self.lock().peers.get_mut(&connection.remote_id()) {
            peer.went_silent = true;
        }
    }

    /// The connected peers that have not answered a dial for `timeout`, at an address that no connection uses.
    ///
    /// iroh sends dials only to the path that it has selected for a peer, and does not select again when the connection
    /// with that path ends. So if a peer has crashed and returned at another address, it cannot be dialed until all of
    /// its connections are closed.
    pub fn dialed_at_old_address(&self, timeout: Duration) -> Vec<EndpointId> {
        let is_affected = |peer: &Peer| {
            let is_unanswered = peer.dialed_at.is_some_and(|at| at.elapsed() >= timeout);
            is_unanswered && peer.is_connected() && !peer.uses_selected_path()
        };
        self.lock().peers.iter().filter(|(_, peer)| is_affected(peer)).map(|(id, _)| *id).collect()
    }

    /// All open connections.
    pub fn connections(&self) -> Vec<Connection> {
        self.lock().peers.values().flat_map(|peer| &peer.handles).filter_map(open).collect()
    }

    /// The other open connections with the same peer and protocol.
    pub fn siblings(&self, connection: &Connection) -> Vec<Connection> {
        let is_sibling = |other: &Connection| {
            other.stable_id() != connection.stable_id() && other.alpn() == connection.alpn()
        };
        self.of(&connection.remote_id()).iter().filter_map(open).filter(is_sibling).collect()
    }

    /// The path of the newest open connection; `None` if there is none.
    pub fn path(&self, peer: &EndpointId) -> Option<Path> {
        let handles = self.of(peer);
        handles.iter().rev().filter_map(open).find_map(|connection| {
            let paths = connection.paths();
            let path = paths.iter().find(|path| path.is_selected()).or_else(|| paths.iter().next());
            let path = path?;
            let rtt_ms = (path.rtt().as_secs_f64() * 100_000.0).round() / 100.0;
            let (path, address) = match path.remote_addr() {
                TransportAddr::Ip(address) => ("direct", address.to_string()),
                TransportAddr::Relay(url) => ("relay", url.to_string()),
                other => ("other", format!("{other:?}")),
            };
            Some(Path { path: path.into(), address, rtt_ms })
        })
    }

    /// The peer's addresses over all open connections, without duplicates, direct ones first.
    pub fn addresses(&self, peer: &EndpointId) -> Vec<TransportAddr> {
        let handles = self.of(peer);
        let mut addresses: Vec<_> = handles
            .iter()
            .filter_map(open)
            .flat_map(|connection| {
                connection.paths().iter().map(|path| path.remote_addr().clone()).collect::<Vec<_>>()
            })
            .collect();
        addresses.sort_by_key(|address| (!address.is_ip(), format!("{address:?}")));
        addresses.dedup();
        addresses
    }

    fn track(&self, connection: &Connection) {
        let mut noted = self.lock();
        noted.prune_closed();
        let TrackedConnections { peers, ends, .. } = &mut *noted;
        if peers.len() >= MAX_PEERS {
            peers.retain(|_, peer| peer.is_connected());
        }
        let id = connection.remote_id();
        if peers.len() >= MAX_PEERS && !peers.contains_key(&id) {
            return;
        }
        let peer = peers.entry(id).or_default();
        peer.went_silent = false;
        peer.dialed_at = None;
        peer.handles.retain(|link| open(link).is_some());
        if peer.handles.len() >= CONNECTIONS {
            // The monitor would not notice when an untracked connection is dead.
            open(&peer.handles.remove(0)).inspect(|oldest| oldest.close(0_u32.into(), b"not used"));
        }
        let link = connection.weak_handle();
        ends.push(
            link.closed().map(move |end| (id, end.and_then(|end| was_lost(&end.reason)))).boxed(),
        );
        peer.handles.push(link);
    }

    fn of(&self, peer: &EndpointId) -> Vec<WeakConnectionHandle> {
        self.lock().peers.get(peer).map(|peer| peer.handles.clone()).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, TrackedConnections> {
        self.tracked.lock()
    }
}

impl Peer {
    fn is_connected(&self) -> bool {
        self.handles.iter().any(|link| open(link).is_some())
    }

    fn uses_selected_path(&self) -> bool {
        let mut connections = self.handles.iter().filter_map(open);
        connections.any(|connection| connection.paths().iter().any(|path| path.is_selected()))
    }
}

impl TrackedConnections {
    /// Processes the connections that have ended since the last call.
    fn prune_closed(&mut self) {
        while let Some((id, silent)) = self.ends.next().now_or_never().flatten() {
            if let (Some(peer), Some(silent)) = (self.peers.get_mut(&id), silent) {
                // An old connection may time out long after it was replaced.
                peer.went_silent = silent && !peer.is_connected();
            }
        }
    }
}

/// Whether the connection was lost, and not closed by the peer; `None` when we closed it ourselves.
const fn was_lost(reason: &ConnectionError) -> Option<bool> {
    match reason {
        ConnectionError::LocallyClosed => None,
        ConnectionError::ApplicationClosed(_) | ConnectionError::ConnectionClosed(_) => Some(false),
        _ => Some(true),
    }
}

fn open(link: &WeakConnectionHandle) -> Option<Connection> {
    link.upgrade().filter(|connection| connection.close_reason().is_none())
}

impl EndpointHooks for ConnectionTracker {
    async fn before_connect<'a>(
        &'a self,
        to: &'a EndpointAddr,
        _: &'a [u8],
    ) -> BeforeConnectOutcome {
        if self.is_blocked(&to.id) {
            return BeforeConnectOutcome::Reject;
        }
        if let Some(peer) = self.lock().peers.get_mut(&to.id) {
            peer.dialed_at.get_or_insert_with(Instant::now);
        }
        BeforeConnectOutcome::Accept
    }

    async fn after_handshake<'a>(&'a self, connection: &'a Connection) -> AfterHandshakeOutcome {
        // Tracked first, so that a ban at this moment either finds the connection or is found below.
        self.track(connection);
        if self.is_blocked(&connection.remote_id()) {
            return AfterHandshakeOutcome::Reject {
                error_code: 0_u32.into(),
                reason: BLOCKED.to_vec(),
            };
        }
        self.backoff.connected(&connection.remote_id());
        AfterHandshakeOutcome::Accept
    }
}

#[cfg(test)]
pub(super) mod tests {
    use iroh::{Endpoint, EndpointAddr, RelayMode, endpoint::presets};

    use super::*;

    pub const ALPN: &[u8] = b"test";

    pub async fn endpoint(tracker: ConnectionTracker) -> Endpoint {
        Endpoint::builder(presets::Minimal)
            .relay_mode(RelayMode::Disabled)
            .alpns(vec![ALPN.to_vec()])
            .hooks(tracker)
            .clear_ip_transports()
            .bind_addr("127.0.0.1:0")
            .unwrap()
            .bind()
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn a_dropped_peer_is_disconnected_not_dialed_and_not_accepted() {
        let tracker = ConnectionTracker::default();
        let (here, there) =
            (endpoint(tracker.clone()).await, endpoint(ConnectionTracker::default()).await);
        let address =
            |of: &Endpoint| EndpointAddr::new(of.id()).with_ip_addr(of.bound_sockets()[0]);
        let accept = || async { here.accept().await.unwrap().await };
        let (dialed, accepted) = tokio::join!(there.connect(address(&here), ALPN), accept());
        let (_dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
        assert!(tracker.drop_peer(&there.id()));
        assert!(accepted.close_reason().is_some());
        assert!(here.connect(address(&there), ALPN).await.is_err());
        let (_dialed, accepted) = tokio::join!(there.connect(address(&here), ALPN), accept());
        assert!(accepted.is_err());
    }

    #[tokio::test]
    async fn a_slow_answer_at_the_address_in_use_is_no_sign_of_an_old_address() {
        let tracker = ConnectionTracker::default();
        let (here, there) =
            (endpoint(tracker.clone()).await, endpoint(ConnectionTracker::default()).await);
        let address = EndpointAddr::new(there.id()).with_ip_addr(there.bound_sockets()[0]);
        let accept = async { there.accept().await.unwrap().await.unwrap() };
        let (connection, _accepted) = tokio::join!(here.connect(address, ALPN), accept);

        // The peer does not accept this one.
        let _dial = here.connect_with_opts(there.id(), ALPN, Default::default()).await.unwrap();
        assert!(tracker.lock().peers[&there.id()].dialed_at.is_some());
        assert_eq!(tracker.dialed_at_old_address(Duration::ZERO), []);

        connection.unwrap().close(0_u32.into(), b"");
        assert_eq!(tracker.dialed_at_old_address(Duration::ZERO), [], "nothing is left to close");
    }

    #[tokio::test]
    async fn a_late_timeout_of_an_old_connection_does_not_mean_a_lost_peer() {
        let tracker = ConnectionTracker::default();
        let (here, there) =
            (endpoint(tracker.clone()).await, endpoint(ConnectionTracker::default()).await);
        let peer = there.id();
        let address = EndpointAddr::new(peer).with_ip_addr(there.bound_sockets()[0]);
        let accept = async { there.accept().await.unwrap().await.unwrap() };
        let (connection, _accepted) = tokio::join!(here.connect(address, ALPN), accept);
        let times_out = || {
            let end = std::future::ready((peer, Some(true)));
            tracker.lock().ends.push(end.boxed());
        };
        times_out();
        assert!(!tracker.is_lost(&peer));
        connection.unwrap().close(0_u32.into(), b"");
        assert!(!tracker.is_lost(&peer), "we closed the other one ourselves");
        times_out();
        assert!(tracker.is_lost(&peer));
    }
}
