//! Connects to peers, as often as [`DialBackoff`](super::dial_backoff::DialBackoff) allows.
//!
//! Gossip, reconciliation and file transfers dial here, so they share what is known about absent peers. Members
//! beyond the neighbors, inboxes and the directory are dialed directly, once for each task that their callers schedule.

use std::time::Duration;

use iroh::{
    Endpoint, EndpointId,
    endpoint::{ConnectError, ConnectOptions, Connection},
};
use tokio::time::{sleep, timeout, timeout_at};

use super::{connection_tracker::ConnectionTracker, dial_backoff::Turn};

/// Ends before QUIC repeats its packets for the second time.
const SHORT_DIAL: Duration = Duration::from_millis(2_800);
/// Waiting dials resume within this time, so that the first one that succeeds can cancel the others.
const RESUME_SPREAD: Duration = Duration::from_millis(300);

/// Connects to a peer. Waits for its turns if it is absent, so the caller must set a timeout.
pub async fn dial(
    endpoint: &Endpoint,
    tracker: &ConnectionTracker,
    peer: EndpointId,
    alpn: &[u8],
) -> Result<Connection, ConnectError> {
    loop {
        let resumed = tracker.backoff.resumed();
        match take_turn(tracker, peer) {
            Turn::Full => return endpoint.connect(peer, alpn).await,
            Turn::Short => {
                if let Some(connection) = dial_briefly(endpoint, peer, alpn).await? {
                    return Ok(connection);
                }
            }
            Turn::Later(at) => {
                if timeout_at(at, resumed).await.is_ok() {
                    sleep(RESUME_SPREAD.mul_f64(rand::random())).await;
                }
            }
        }
    }
}

/// Like [`dial`], but takes at most one turn, for callers that can ask another peer. `None` if the peer is absent.
pub async fn dial_without_waiting(
    endpoint: &Endpoint,
    tracker: &ConnectionTracker,
    peer: EndpointId,
    alpn: &[u8],
) -> Result<Option<Connection>, ConnectError> {
    match take_turn(tracker, peer) {
        Turn::Full => Ok(Some(endpoint.connect(peer, alpn).await?)),
        Turn::Short => dial_briefly(endpoint, peer, alpn).await,
        Turn::Later(_) => Ok(None),
    }
}

fn take_turn(tracker: &ConnectionTracker, peer: EndpointId) -> Turn {
    let is_connected = tracker.path(&peer).is_some();
    if is_connected { Turn::Full } else { tracker.backoff.take_turn(peer) }
}

async fn dial_briefly(
    endpoint: &Endpoint,
    peer: EndpointId,
    alpn: &[u8],
) -> Result<Option<Connection>, ConnectError> {
    let handshake = endpoint.connect_with_opts(peer, alpn, ConnectOptions::new()).await?;
    match timeout(SHORT_DIAL, handshake).await {
        Ok(connection) => Ok(Some(connection?)),
        Err(_elapsed) => Ok(None),
    }
}
