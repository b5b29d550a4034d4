//! Serves the requests that other gateways send on the sync ALPN. All resources are limited, and peers get
//! only events that members of the topic may read.

mod response;

use std::{fmt, io, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream, VarInt},
    protocol::{AcceptError, ProtocolHandler},
};
use nostr_gateway_pipeline::{
    EventReader, JoinedTopics, PrivateTopics,
    metrics::{CauseLabels, Metrics},
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::tasks::Tasks;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};

use super::{
    OutboundConnection,
    reputation::PeerReputation,
    wire::{self, WireError},
};
use crate::{
    net::connection_limits::{CLOSE_TOO_MANY, ConnectionLimiter},
    private::{self, HandshakeError, Opened, PrivateTopicRegistry},
    query::{MemberServer, Responder},
    replicas,
    sync::{Ids, SyncContext},
};

const CONNECTIONS: usize = 256;
/// One in use, and one that the peer left open when it crashed.
const CONNECTIONS_PER_PEER: usize = 2;
const STREAMS_PER_CONNECTION: usize = 64;
/// Concurrent reads of the store for all peers. Each holds a few events in memory.
const REQUESTS: usize = 256;
/// Concurrent requests of each kind on one connection, so that a slow reader cannot occupy all slots.
const REQUESTS_PER_CONNECTION: usize = 4;
/// A connection without traffic for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a request and its response together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const DONE: VarInt = VarInt::from_u32(0);
/// Resets streams with a malformed request.
const MALFORMED: VarInt = VarInt::from_u32(2);
/// Resets unanswered streams of private topics, whatever the reason.
pub const UNKNOWN: VarInt = VarInt::from_u32(3);

/// The protocol handler of the sync ALPN. Cheap to clone.
#[derive(Clone)]
pub struct SyncServer(Arc<Shared>);

struct Shared {
    joined: JoinedTopics,
    private: PrivateTopics,
    private_registry: PrivateTopicRegistry,
    reader: Arc<dyn EventReader>,
    sync_context: Arc<SyncContext>,
    trust: Arc<PeerReputation>,
    metrics: Arc<Metrics>,
    /// `None` if queries are refused.
    responder: Option<Responder>,
    members: Option<Arc<MemberServer>>,
    places: ConnectionLimiter,
    requests: Semaphore,
}

/// Limits the concurrent requests of one connection.
struct RequestSlots {
    fetches: Semaphore,
    takes: Semaphore,
    queries: Semaphore,
    context: Semaphore,
}

/// Counts the stream frames that the connection has sent and received.
fn streamed(connection: &Connection) -> u64 {
    let stats = connection.stats();
    stats.frame_rx.stream + stats.frame_tx.stream
}

impl Default for RequestSlots {
    fn default() -> Self {
        let places = || Semaphore::new(REQUESTS_PER_CONNECTION);
        Self { fetches: places(), takes: places(), queries: places(), context: Semaphore::new(1) }
    }
}

impl SyncServer {
    #[allow(clippy::too_many_arguments, reason = "one for each service that it calls")]
    pub fn new(
        joined: JoinedTopics,
        private: PrivateTopics,
        private_registry: PrivateTopicRegistry,
        reader: Arc<dyn EventReader>,
        sync_context: Arc<SyncContext>,
        trust: Arc<PeerReputation>,
        metrics: Arc<Metrics>,
        responder: Option<Responder>,
        members: Option<Arc<MemberServer>>,
    ) -> Self {
        Self(Arc::new(Shared {
            joined,
            private,
            private_registry,
            reader,
            sync_context,
            trust,
            metrics,
            responder,
            members,
            places: ConnectionLimiter::new(CONNECTIONS, CONNECTIONS_PER_PEER),
            requests: Semaphore::new(REQUESTS),
        }))
    }
}

impl SyncServer {
    /// Serves requests until the connection is closed. A ban also applies to an open connection.
    pub async fn serve_on(&self, connection: &Connection) {
        while connection.close_reason().is_none() {
            self.0.serve(connection).await;
        }
    }

    /// Serves requests on the connections that we opened, until shutdown.
    pub async fn listen(self, mut opened: mpsc::Receiver<OutboundConnection>, tasks: Tasks) {
        let token = tasks.token().clone();
        while let Some(Some(OutboundConnection { connection, over })) =
            token.run_until_cancelled(opened.recv()).await
        {
            let (server, token) = (self.clone(), token.clone());
            tasks.spawn("answers", async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = over.cancelled() => {}
                    () = server.serve_on(&connection) => {}
                }
            });
        }
    }
}

impl fmt::Debug for SyncServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SyncServer")
    }
}

impl ProtocolHandler for SyncServer {
    async fn accept(&self, connection: Connection) -> Result<(), AcceptError> {
        let shared = &*self.0;
        let peer = connection.remote_id();
        let place = if shared.trust.is_banned(&peer) { None } else { shared.places.take(peer) };
        let Some(_place) = place else {
            shared.count("refused");
            connection.close(CLOSE_TOO_MANY, b"busy");
            return Ok(());
        };
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(STREAMS_PER_CONNECTION as u32));
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(0));
        shared.sync_context.start.connections.add_inbound(&connection);
        shared.serve(&connection).await;
        connection.close(DONE, b"done");
        Ok(())
    }
}

impl Shared {
    /// Serves requests until the connection has been idle for a while.
    async fn serve(&self, connection: &Connection) {
        let peer = connection.remote_id();
        let turns = RequestSlots::default();
        let mut moved = streamed(connection);
        let mut answers = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(()) = answers.next(), if !answers.is_empty() => {}
                stream = timeout(IDLE_TIMEOUT, connection.accept_bi()),
                    if answers.len() < STREAMS_PER_CONNECTION =>
                {
                    match stream {
                        Ok(Ok(_)) if self.trust.is_banned(&peer) => return,
                        Ok(Ok((send, receive))) => {
                            answers.push(self.stream(connection, &turns, send, receive));
                        }
                        Ok(Err(_)) => return,
                        Err(_) => {
                            // Our own requests on this connection count as traffic, too.
                            let before = std::mem::replace(&mut moved, streamed(connection));
                            if answers.is_empty() && moved == before {
                                return;
                            }
                        }
                    }
                }
            }
        }
    }

    async fn stream(
        &self,
        connection: &Connection,
        turns: &RequestSlots,
        mut send: SendStream,
        mut receive: RecvStream,
    ) {
        let peer = connection.remote_id();
        let from = (peer, turns);
        let result = match timeout(REQUEST_TIMEOUT, wire::read_type(&mut receive)).await {
            Ok(Ok(wire::PRIVATE)) => self.private(connection, turns, &mut send, &mut receive).await,
            Ok(Ok(kind)) => self.public(from, kind, &mut send, &mut receive).await,
            Ok(Err(error)) => Err(error),
            Err(_) => Err(timeout_error()),
        };
        match result {
            Ok(Served::Yes) => {
                let _ = send.finish();
            }
            Ok(Served::Unknown) => {
                self.count("unknown private topic");
                let _ = send.reset(UNKNOWN);
                let _ = receive.stop(UNKNOWN);
            }
            Err(WireError::Io(error)) if error.kind() == io::ErrorKind::TimedOut => {
                self.count("served too slowly");
                let _ = send.reset(DONE);
            }
            Err(WireError::Io(_)) => self.count("broken off"),
            Err(error) => {
                self.count("malformed");
                self.trust.report_violation(peer, "request");
                tracing::debug!(%error, "a request was malformed");
                let _ = send.reset(MALFORMED);
                let _ = receive.stop(MALFORMED);
            }
        }
    }

    /// Serves a request for a public topic. Private topics count as unknown here.
    async fn public(
        &self,
        from: (EndpointId, &RequestSlots),
        kind: u8,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<Served, WireError> {
        let topic = timeout(REQUEST_TIMEOUT, wire::read_topic(receive))
            .await
            .map_err(|_| timeout_error())??;
        self.count_request(kind);
        if kind == wire::QUERY {
            let answer = async {
                let _permit = from.1.queries.acquire().await;
                Responder::answer(self.responder.as_ref(), from.0, send, receive).await
            };
            timeout(REQUEST_TIMEOUT, answer).await.map_err(|_| timeout_error())??;
            return Ok(Served::Yes);
        }
        if kind == wire::NEIGHBORS {
            if let Some(members) = &self.members {
                let answer = async {
                    let _permit = from.1.queries.acquire().await;
                    members.name_neighbors(from.0, send, receive).await
                };
                timeout(REQUEST_TIMEOUT, answer).await.map_err(|_| timeout_error())??;
            }
            return Ok(Served::Yes);
        }
        if kind == wire::UPDATES {
            if let Some(responder) = &self.responder {
                responder.send_updates(from.0, send, receive).await?;
            }
            return Ok(Served::Yes);
        }
        if kind == wire::CONTEXT {
            if let (Some(responder), Ok(_permit)) = (&self.responder, from.1.context.try_acquire())
            {
                responder.send_context(from.0, &*self.reader, send, receive).await?;
            }
            return Ok(Served::Yes);
        }
        let is_joined = self.joined.contains(topic.as_str());
        self.request(from, kind, &topic, is_joined, send, receive).await?;
        Ok(Served::Yes)
    }

    /// Serves a stream of a private topic: a handshake, and then possibly a request.
    async fn private(
        &self,
        connection: &Connection,
        turns: &RequestSlots,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<Served, WireError> {
        let peer = connection.remote_id();
        let private_topic =
            match private::respond(&self.private_registry, connection, send, receive).await {
                Ok(Opened::Request(private_topic)) => private_topic,
                Ok(Opened::Replica(topic)) => {
                    let is_served =
                        replicas::serve(&self.sync_context, &topic, peer, send, receive);
                    return Ok(if is_served.await? { Served::Yes } else { Served::Unknown });
                }
                Ok(Opened::Done) => return Ok(Served::Yes),
                Err(HandshakeError::Malformed) => {
                    return Err(WireError::Malformed("a private stream"));
                }
                Err(error) => {
                    tracing::debug!(%error, peer = %peer.fmt_short(), "refused a private stream");
                    return Ok(Served::Unknown);
                }
            };
        let name = &private_topic.topic().name;
        let mut kind = [0];
        match timeout(REQUEST_TIMEOUT, receive.read(&mut kind))
            .await
            .map_err(|_| timeout_error())?
        {
            Ok(Some(1)) => {}
            // The peer wanted only the handshake.
            Ok(_) => return Ok(Served::Yes),
            Err(error) => return Err(WireError::Io(io::Error::other(error))),
        }
        let kind = wire::read_type(&mut &kind[..]).await?;
        let topic = timeout(REQUEST_TIMEOUT, wire::read_topic(receive))
            .await
            .map_err(|_| timeout_error())??;
        if matches!(
            kind,
            wire::PRIVATE | wire::QUERY | wire::UPDATES | wire::CONTEXT | wire::NEIGHBORS
        ) || topic != *name
        {
            return Err(WireError::Malformed("the topic is not that of the stream"));
        }
        if !private_topic.is_confirmed() {
            return Ok(Served::Unknown);
        }
        self.count_request(kind);
        self.request((peer, turns), kind, private_topic.name(), true, send, receive).await?;
        Ok(Served::Yes)
    }

    /// Serves a request whose type and topic are known.
    async fn request(
        &self,
        (peer, turns): (EndpointId, &RequestSlots),
        kind: u8,
        topic: &TopicName,
        is_joined: bool,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        match kind {
            // Reconciliation has its own timeouts.
            wire::RECONCILE => {
                self.sync_context.respond(peer, topic, is_joined, send, receive).await
            }
            wire::COMPARE | wire::PLACEMENTS => {
                let topic = is_joined.then_some(topic);
                let ids = if kind == wire::COMPARE { Ids::Stored } else { Ids::Placements };
                self.sync_context.respond_to_comparison(peer, topic, ids, send, receive).await
            }
            wire::HINT => {
                if is_joined {
                    self.sync_context.hinted(peer, topic);
                }
                Ok(())
            }
            kind => {
                let turns = if kind == wire::TAKE { &turns.takes } else { &turns.fetches };
                let answer = self.answer((peer, turns), kind, topic, is_joined, send, receive);
                timeout(REQUEST_TIMEOUT, answer).await.unwrap_or_else(|_| Err(timeout_error()))
            }
        }
    }

    fn count_request(&self, kind: u8) {
        if let Some(name) = wire::request_name(kind) {
            self.metrics.count_peer_request(name);
        }
    }

    fn count(&self, cause: &'static str) {
        self.metrics.fetches.get_or_create(&CauseLabels { cause }).inc();
    }
}

/// The result of serving a stream.
enum Served {
    Yes,
    /// The stream belongs to no private topic that we share with the peer.
    Unknown,
}

fn timeout_error() -> WireError {
    WireError::Io(io::ErrorKind::TimedOut.into())
}
