//! Repairs half-open neighbors: a gateway whose join stays unanswered asks the peer to join it instead.
//!
//! iroh-gossip does not answer a peer that it still lists as a neighbor, for example after that peer's restart.
//! The request is a QUIC datagram on the gossip connection, which iroh-gossip itself ignores.

use std::{collections::HashSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{EndpointId, endpoint::Connection};
use iroh_gossip::TopicId;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use super::connection_tracker::ConnectionTracker;

/// The first byte of the datagram. The gossip topic id follows.
const JOIN_REQUEST: u8 = 0x01;
/// Enough for one peer in all topics. Older requests are dropped; peers repeat them.
const QUEUE: usize = 256;
/// Time between two requests of one connection, because each wakes all topics.
const MIN_INTERVAL: Duration = Duration::from_millis(5);

/// A neighbor to join again.
#[derive(Clone, Copy)]
pub struct JoinRequest {
    pub peer: EndpointId,
    /// `None` for all topics.
    pub topic: Option<TopicId>,
}

/// Passes the requests to all topics. Cheap to clone.
#[derive(Clone)]
pub struct JoinRequests(Arc<broadcast::Sender<JoinRequest>>);

impl Default for JoinRequests {
    fn default() -> Self {
        Self(Arc::new(broadcast::Sender::new(QUEUE)))
    }
}

impl JoinRequests {
    pub fn subscribe(&self) -> broadcast::Receiver<JoinRequest> {
        self.0.subscribe()
    }

    pub fn deliver(&self, request: JoinRequest) {
        let _ = self.0.send(request);
    }

    /// Reads the requests on all gossip connections, until shutdown.
    pub async fn listen(self, tracker: ConnectionTracker, token: CancellationToken) {
        let (mut known, mut readers) = (HashSet::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                Some(id) = readers.next(), if !readers.is_empty() => drop(known.remove(&id)),
                () = tracker.opened() => {
                    let mut new = tracker.connections();
                    new.retain(|new| new.alpn() == iroh_gossip::ALPN && known.insert(new.stable_id()));
                    readers.extend(new.into_iter().map(|connection| self.read(connection)));
                }
            }
        }
    }

    /// Reads until the connection ends. Returns its id.
    async fn read(&self, connection: Connection) -> usize {
        while let Ok(datagram) = connection.read_datagram().await {
            if let [JOIN_REQUEST, id @ ..] = &*datagram
                && let Ok(id) = id.try_into()
            {
                let topic = Some(TopicId::from_bytes(id));
                self.deliver(JoinRequest { peer: connection.remote_id(), topic });
            }
            tokio::time::sleep(MIN_INTERVAL).await;
        }
        connection.stable_id()
    }
}

/// Asks the peer of a gossip connection to join us in this topic, if it lists us as a neighbor.
pub fn send(connection: &Connection, topic: TopicId) {
    let datagram = [&[JOIN_REQUEST][..], topic.as_bytes()].concat();
    let _ = connection.send_datagram(Bytes::from(datagram));
}
