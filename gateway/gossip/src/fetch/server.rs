//! Serves the requests that other gateways send on the sync ALPN. All resources are limited, and peers get
//! only events that members of the topic may read.

use std::{collections::HashSet, fmt, io, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream, VarInt},
    protocol::{AcceptError, ProtocolHandler},
};
use nostr_gateway_pipeline::{
    EventReader, JoinedTopics, PrivateTopics, Seq,
    metrics::{CauseLabels, Metrics},
};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::{clock::unix_now, tasks::Tasks};
use tokio::{
    io::AsyncReadExt,
    sync::{Semaphore, mpsc, watch},
    time::{Instant, timeout, timeout_at},
};

use super::{
    OutboundConnection,
    reputation::{PeerReputation, TransferDirection},
    response_writer::ResponseWriter,
    wire::{self, ANSWER_BYTES, ResponseEnd, WireError},
};
use crate::{
    net::connection_limits::{CLOSE_TOO_MANY, ConnectionLimiter},
    private::{self, HandshakeError, PrivateTopicRegistry},
    sync::SyncContext,
};

const CONNECTIONS: usize = 256;
/// One in use, and one that the peer left open when it crashed.
const CONNECTIONS_PER_PEER: usize = 2;
const STREAMS_PER_CONNECTION: usize = 64;
/// Concurrent reads of the store for all peers. Each holds a few events in memory.
const REQUESTS: usize = 256;
/// Concurrent requests of each kind on one connection, so that a slow reader cannot occupy all slots.
const REQUESTS_PER_CONNECTION: usize = 4;
/// Bytes of the peer's quota that each requested id uses up.
const ID_COST: usize = 64;
/// A connection without traffic for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a request and its response together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Events read from the store at a time, for a fetch and for a take.
const CHUNK: usize = 32;
const CHUNK_TAKEN: usize = 64;
/// The longest delay for a peer over its quota. If more is needed, it gets an empty response, marked as cut.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// How long the response to a fetch waits for events that are not here yet. We forward announcements before
/// we have fetched the events ourselves.
const MISSING_EVENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks while waiting. They read the recent log in memory.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a waiting response may read the store, if the log in memory does not go back far enough.
const MAX_STORE_READS: u32 = 3;

const DONE: VarInt = VarInt::from_u32(0);
/// Resets streams with a malformed request.
const MALFORMED: VarInt = VarInt::from_u32(2);
/// Resets unanswered streams of private topics, whatever the reason.
const UNKNOWN: VarInt = VarInt::from_u32(3);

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
    places: ConnectionLimiter,
    requests: Semaphore,
}

/// Limits the concurrent requests of one connection.
struct RequestSlots {
    fetches: Semaphore,
    takes: Semaphore,
}

/// Counts the stream frames that the connection has sent and received.
fn streamed(connection: &Connection) -> u64 {
    let stats = connection.stats();
    stats.frame_rx.stream + stats.frame_tx.stream
}

impl Default for RequestSlots {
    fn default() -> Self {
        let places = || Semaphore::new(REQUESTS_PER_CONNECTION);
        Self { fetches: places(), takes: places() }
    }
}

impl SyncServer {
    pub fn new(
        joined: JoinedTopics,
        private: PrivateTopics,
        private_registry: PrivateTopicRegistry,
        reader: Arc<dyn EventReader>,
        sync_context: Arc<SyncContext>,
        trust: Arc<PeerReputation>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self(Arc::new(Shared {
            joined,
            private,
            private_registry,
            reader,
            sync_context,
            trust,
            metrics,
            places: ConnectionLimiter::new(CONNECTIONS, CONNECTIONS_PER_PEER),
            requests: Semaphore::new(REQUESTS),
        }))
    }
}

impl SyncServer {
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
                    () = server.0.serve_on(&connection) => {}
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
    /// Serves requests until the connection is closed or the peer is banned.
    async fn serve_on(&self, connection: &Connection) {
        while connection.close_reason().is_none() && !self.trust.is_banned(&connection.remote_id())
        {
            self.serve(connection).await;
        }
    }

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
                Ok(private_topic) => private_topic,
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
        if kind == wire::PRIVATE || topic != *name {
            return Err(WireError::Malformed("the topic is not that of the stream"));
        }
        if !private_topic.is_confirmed() {
            return Ok(Served::Unknown);
        }
        self.request((peer, turns), kind, name, true, send, receive).await?;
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

    /// Sends the events that a [`wire::FETCH`] or [`wire::TAKE`] asks for.
    async fn answer(
        &self,
        (peer, turns): (EndpointId, &Semaphore),
        kind: u8,
        topic: &TopicName,
        is_joined: bool,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let taken = kind == wire::TAKE;
        let longest = if taken { receive.read_u32().await? as usize } else { usize::MAX };
        let ids = wire::read_ids(receive, if taken { wire::MAX_TAKEN } else { wire::MAX_IDS });
        let ids = ids.await?;
        // Looking up missing events has a cost, too.
        self.trust.record_bytes(peer, TransferDirection::Out, ids.len() * ID_COST);
        let mut rest = ResponseEnd::default();
        if taken && !is_joined && self.sync_context.recently_left(topic) {
            // We offered these events before we left. An empty response would look like a violation.
            return Err(WireError::Io(io::ErrorKind::NotConnected.into()));
        }
        if is_joined {
            let pause = self.trust.throttle_delay(peer, TransferDirection::Out);
            tokio::time::sleep(pause.min(MAX_BACKOFF)).await;
            let room = if pause > MAX_BACKOFF { 0 } else { ANSWER_BYTES };
            let trust = Some((&*self.trust, peer));
            let mut answer = ResponseWriter { longest, trust, ..ResponseWriter::new(send, room) };
            let _turn = turns.acquire().await;
            // Subscribe before reading the store, so that later commits wake us.
            let mut head = self.reader.head();
            let seen = *head.borrow_and_update();
            let chunk = if taken { CHUNK_TAKEN } else { CHUNK };
            self.send_known(&mut answer, topic, &ids, chunk).await?;
            let missing = answer.missing(&ids);
            if answer.room > 0 && !missing.is_empty() {
                let gone = self.reader.discarded_ids(topic.clone(), missing.clone()).await;
                rest.gone = gone.unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot look up discarded events for a peer");
                    answer.room = 0;
                    Vec::new()
                });
                if !taken {
                    let gone = rest.gone.iter().chain(&answer.too_long);
                    let gone: HashSet<_> = gone.map(|(_, id)| *id).collect();
                    let late: Vec<_> =
                        missing.into_iter().filter(|id| !gone.contains(id)).collect();
                    self.send_when_stored(&mut answer, topic, &late, head, seen).await?;
                } else if let Some(topic_sync) = self.sync_context.topic(topic) {
                    // The peer discarded these events itself and told us so, but has forgotten it.
                    rest.gone.extend(topic_sync.gone_at(peer, &missing));
                }
                rest.gone.append(&mut answer.too_long);
                // Compare by id alone: the sources may have different times.
                rest.gone.sort_unstable_by_key(|(_, id)| *id);
                rest.gone.dedup_by_key(|(_, id)| *id);
            }
            self.sync_context.bytes("events out", answer.bytes);
            rest.cut = answer.room == 0 && answer.sent.len() < ids.len();
        }
        // The response for a topic that we are not in is the same as for missing events.
        wire::write_end(send, &rest).await?;
        self.count("served");
        Ok(())
    }

    /// Sends the events that are stored now.
    async fn send_known(
        &self,
        answer: &mut ResponseWriter<'_>,
        topic: &TopicName,
        ids: &[EventId],
        chunk: usize,
    ) -> Result<(), WireError> {
        let _permit = self.requests.acquire().await;
        for ids in ids.chunks(chunk) {
            if answer.room == 0 {
                break;
            }
            let found = match self.reader.fetch(topic.clone(), ids.to_vec()).await {
                Ok(found) => found,
                Err(error) => {
                    tracing::warn!(%error, "cannot read events for a peer");
                    // Cut the response short: an empty one would mean that the events are missing.
                    answer.room = 0;
                    break;
                }
            };
            let now = unix_now();
            for event in found {
                let json = event.json();
                if json.len() > answer.longest
                    || self.private.way_out(topic).bars(&event, now).is_some()
                {
                    answer.too_long.push((event.created_at, event.id));
                } else {
                    answer.event(event.id, json).await?;
                }
            }
        }
        answer.flush().await
    }

    /// Waits a short time for the missing events, and sends those that arrive. `seen` is the sequence number
    /// of the log from before the store was read.
    async fn send_when_stored(
        &self,
        answer: &mut ResponseWriter<'_>,
        topic: &TopicName,
        ids: &[EventId],
        mut head: watch::Receiver<Seq>,
        mut seen: Seq,
    ) -> Result<(), WireError> {
        let deadline = Instant::now() + MISSING_EVENTS_TIMEOUT;
        let mut reads_left = MAX_STORE_READS;
        loop {
            let missing: HashSet<_> =
                ids.iter().filter(|id| !answer.sent.contains(*id)).copied().collect();
            if missing.is_empty() || answer.room == 0 {
                return Ok(());
            }
            match timeout_at(deadline, head.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return Ok(()),
            }
            // Commits come in quick succession, so do not check after each.
            tokio::time::sleep(POLL_INTERVAL).await;
            let newest = *head.borrow_and_update();
            let Some(entries) = self.reader.recent_log_after(seen) else {
                // The log in memory does not go back far enough: read the store, but only a few times.
                if reads_left == 0 {
                    return Ok(());
                }
                reads_left -= 1;
                seen = newest;
                let missing: Vec<_> = missing.into_iter().collect();
                self.send_known(answer, topic, &missing, CHUNK).await?;
                continue;
            };
            seen = entries.last().map_or(newest, |entry| entry.seq.max(newest));
            let now = unix_now();
            for entry in entries.iter().filter(|entry| entry.topic.as_ref() == Some(topic)) {
                let event = &entry.event;
                if !missing.contains(&event.id) {
                    continue;
                }
                if entry
                    .reach
                    .audience
                    .barred_from(self.private.way_out(topic), event, now)
                    .is_some()
                {
                    answer.too_long.push((event.created_at, event.id));
                } else {
                    let _permit = self.requests.acquire().await;
                    answer.event(event.id, event.json()).await?;
                    answer.flush().await?;
                }
            }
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
