//! Pool of connections to peers, reused between requests.
//!
//! Both sides may send requests over a connection, whichever side opened it. When a peer comes back at a new
//! address and connects to us, we can use that connection at once, while iroh still tries its old address.

use std::{collections::HashMap, sync::Arc, time::Duration};

use iroh::{
    EndpointId,
    endpoint::{
        ConnectError, ConnectingError, Connection, ConnectionError, TransportErrorCode,
        WeakConnectionHandle,
    },
};
use nostr_gateway_protocol::frame::SYNC_ALPN;
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::net::{dial::dial, stack::StackHandle};

/// Connections kept open for later requests.
const MAX_IDLE: usize = 64;
/// Peers whose inbound connections are tracked. Above this number, closed connections are removed; the server
/// accepts fewer.
const MAX_TRACKED_INBOUND: usize = 512;
/// Outbound connections waiting for the server. Beyond that, the peer's requests on them are not served.
const SERVE_QUEUE_LEN: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// While dialing, the time between two checks for a connection from the peer.
const INBOUND_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A peer that connects this long after we did has lost our connection, and did not just dial at the same time.
const REPLACED_AFTER: Duration = Duration::from_secs(3);
/// The TLS alert for an unknown ALPN (RFC 7301), which QUIC carries as an error code (RFC 9001 §4.8).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Why there is no connection to a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    #[error("the peer supports only gossip")]
    GossipOnly,
    #[error("timed out")]
    TimedOut,
    #[error("{0}")]
    Other(String),
}

impl From<ConnectError> for DialError {
    fn from(error: ConnectError) -> Self {
        let (ConnectError::Connection { source, .. }
        | ConnectError::Connecting {
            source: ConnectingError::ConnectionError { source, .. },
            ..
        }) = &error
        else {
            return Self::Other(error.to_string());
        };
        let alert = TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
        match source {
            ConnectionError::ConnectionClosed(remote) if remote.error_code == alert => {
                Self::GossipOnly
            }
            ConnectionError::TransportError(local) if local.code == alert => Self::GossipOnly,
            _ => Self::Other(error.to_string()),
        }
    }
}

/// Connections to peers, shared by all topics.
pub struct ConnectionPool {
    stack: Arc<StackHandle>,
    kept: Mutex<HashMap<EndpointId, PoolState>>,
    /// The newest connection that each peer opened, and when.
    inbound: Mutex<HashMap<EndpointId, (WeakConnectionHandle, Instant)>>,
    opened: mpsc::Sender<OutboundConnection>,
}

/// A connection that we opened. The peer may send requests over it too, until the token is cancelled.
pub struct OutboundConnection {
    pub connection: Connection,
    pub over: CancellationToken,
}

/// A connection in use. If we opened it, dropping the guard stops serving the peer's requests on it.
#[derive(Clone)]
struct PooledConnection {
    connection: Connection,
    since: Instant,
    _over: Option<Arc<DropGuard>>,
}

/// Locked while connecting, so that concurrent requests to a peer share one connection.
pub type SharedDial<C> = Arc<tokio::sync::Mutex<Dialled<C>>>;

pub struct Dialled<C> {
    pub open: Option<C>,
    /// Time and error of the last failed attempt.
    failed: Option<(Instant, DialError)>,
}

impl<C> Default for Dialled<C> {
    fn default() -> Self {
        Self { open: None, failed: None }
    }
}

struct PoolState {
    line: SharedDial<PooledConnection>,
    used: Instant,
}

impl ConnectionPool {
    /// The receiver gets every connection that we open, so that the server can serve the peer's requests.
    pub fn new(stack: Arc<StackHandle>) -> (Self, mpsc::Receiver<OutboundConnection>) {
        let (opened, queue) = mpsc::channel(SERVE_QUEUE_LEN);
        (Self { stack, kept: Mutex::default(), inbound: Mutex::default(), opened }, queue)
    }

    /// Records a connection that a peer opened.
    pub fn add_inbound(&self, connection: &Connection) {
        let mut inbound = self.inbound.lock();
        if inbound.len() >= MAX_TRACKED_INBOUND {
            inbound.retain(|_, (connection, _)| open(connection).is_some());
        }
        inbound.insert(connection.remote_id(), (connection.weak_handle(), Instant::now()));
    }

    /// Returns the gossip connection if the peer serves requests there, and otherwise one for requests alone.
    ///
    /// # Errors
    /// If the peer cannot be reached in time, or lacks the sync ALPN.
    pub async fn connect(&self, peer: EndpointId) -> Result<Connection, DialError> {
        match self.stack.gossip.shared_connection(&peer) {
            Some(connection) => Ok(connection),
            None => self.connect_separately(peer).await,
        }
    }

    pub fn serves_updates(&self, peer: &EndpointId) -> bool {
        self.stack.gossip.announced(peer).updates
    }

    /// Returns a connection that gossip does not use, for transfers that could delay it.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_separately(&self, peer: EndpointId) -> Result<Connection, DialError> {
        let line = self.line(peer);
        let dial = async {
            let (endpoint, tracker) = (self.stack.endpoint(), self.stack.connection_tracker());
            let connect = timeout(CONNECT_TIMEOUT, dial(&endpoint, tracker, peer, SYNC_ALPN));
            tokio::select! {
                biased;
                inbound = self.wait_for_inbound(&peer) => Ok(inbound),
                connected = connect => match connected {
                    Ok(Ok(connection)) => Ok(self.listen(connection)),
                    Ok(Err(error)) => Err(DialError::from(error)),
                    Err(_) => Err(DialError::TimedOut),
                },
            }
        };
        let is_open = |pooled: &PooledConnection| {
            pooled.connection.close_reason().is_none()
                && self.find_inbound(&peer).is_none_or(|(_, at)| at < pooled.since + REPLACED_AFTER)
        };
        connect_shared(&line, is_open, dial).await.map(|pooled| pooled.connection)
    }

    /// A peer that has moved connects to us while we still dial its old address.
    async fn wait_for_inbound(&self, peer: &EndpointId) -> PooledConnection {
        loop {
            if let Some((connection, since)) = self.find_inbound(peer) {
                return PooledConnection { connection, since, _over: None };
            }
            tokio::time::sleep(INBOUND_CHECK_INTERVAL).await;
        }
    }

    /// Returns the newest connection that the peer opened, if it is still open.
    fn find_inbound(&self, peer: &EndpointId) -> Option<(Connection, Instant)> {
        self.inbound.lock().get(peer).and_then(|(connection, at)| Some((open(connection)?, *at)))
    }

    fn listen(&self, connection: Connection) -> PooledConnection {
        let over = CancellationToken::new();
        let opened = OutboundConnection { connection: connection.clone(), over: over.clone() };
        let listened = self.opened.try_send(opened).is_ok();
        PooledConnection {
            connection,
            since: Instant::now(),
            _over: listened.then(|| Arc::new(over.drop_guard())),
        }
    }

    fn line(&self, peer: EndpointId) -> SharedDial<PooledConnection> {
        let mut kept = self.kept.lock();
        if kept.len() >= MAX_IDLE && !kept.contains_key(&peer) {
            // Requests in flight are not interrupted: a connection closes when its last user drops it.
            let oldest = kept.iter().min_by_key(|(_, kept)| kept.used).map(|(peer, _)| *peer);
            oldest.and_then(|peer| kept.remove(&peer));
        }
        let used = Instant::now();
        let kept =
            kept.entry(peer).or_insert_with(|| PoolState { line: SharedDial::default(), used });
        kept.used = used;
        kept.line.clone()
    }
}

fn open(connection: &WeakConnectionHandle) -> Option<Connection> {
    connection.upgrade().filter(|connection| connection.close_reason().is_none())
}

/// Returns the open connection, or dials. Callers that wait for the same attempt share its failure. Otherwise
/// each would wait for its own timeout, one after the other.
pub async fn connect_shared<C: Clone>(
    line: &SharedDial<C>,
    is_open: impl Fn(&C) -> bool,
    dial: impl Future<Output = Result<C, DialError>>,
) -> Result<C, DialError> {
    let started_at = Instant::now();
    let mut line = line.lock().await;
    if let Some(open) = line.open.as_ref().filter(|open| is_open(open)) {
        return Ok(open.clone());
    }
    if let Some((at, error)) = &line.failed
        && started_at < *at
    {
        return Err(error.clone());
    }
    match dial.await {
        Ok(open) => Ok(line.open.insert(open).clone()),
        Err(error) => {
            line.failed = Some((Instant::now(), error.clone()));
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_failed_attempt_and_later_ones_retry() {
        let (line, dialled) = (SharedDial::<u8>::default(), AtomicUsize::new(0));
        let dead = || async {
            dialled.fetch_add(1, Ordering::Relaxed);
            sleep(CONNECT_TIMEOUT).await;
            Err(DialError::TimedOut)
        };
        let late = async {
            sleep(CONNECT_TIMEOUT / 2).await;
            connect_shared(&line, |_| true, dead()).await
        };
        let begin = Instant::now();
        let all = tokio::join!(
            connect_shared(&line, |_| true, dead()),
            connect_shared(&line, |_| true, dead()),
            late
        );
        assert!(all.0.is_err() && all.0 == all.1 && all.1 == all.2);
        assert_eq!(dialled.load(Ordering::Relaxed), 1);
        assert!(begin.elapsed() < 2 * CONNECT_TIMEOUT);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(connect_shared(&line, |_| true, async { Ok(7) }).await, Ok(7));
        assert_eq!(connect_shared(&line, |_| true, dead()).await, Ok(7));
        assert_eq!(connect_shared(&line, |_| false, async { Ok(8) }).await, Ok(8));
    }
}
