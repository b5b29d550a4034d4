//! Transfers files between the members of a private topic ("Files" in `docs/spec/protocol.md`).
//!
//! They have their own ALPN, so events never queue behind them, and older versions count no violation.

mod holdings;
mod pacer;

use std::{
    collections::HashMap,
    io::{self, ErrorKind, SeekFrom},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    PeerId,
    files::{FileHash, FilePeers, FileResponse, FileSource, Holding, TopicFile},
};
use nostr_gateway_protocol::{TopicName, private::MemberId};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncSeekExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};
use tokio_util::io::StreamReader;

use crate::{
    Gossip,
    fetch::{
        DialError, UNKNOWN,
        connection_pool::{SharedDial, connect_shared},
        reputation::PeerReputation,
        wire,
    },
    net::{
        connection_limits::{CLOSE_TOO_MANY, ConnectionLimiter},
        dial::dial_without_waiting,
        stack::StackHandle,
    },
    peer_id,
    private::{self, PrivateTopic, PrivateTopicRegistry},
    sync::PeerLimiter,
};
use pacer::{BURST_BYTES, Pacer};

pub const FILES_ALPN: &[u8] = b"/nostr-gateway/files/1";

/// In each direction. A transfer buffers at most the window of its stream.
const MAX_TRANSFERS: usize = 4;
/// Of transfers in each direction, and of inbound connections.
const MAX_PER_PEER: usize = 2;
const MAX_CONNECTIONS: usize = 256;
const CHUNK_BYTES: u64 = 64 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// For each step before the first chunk.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub struct FileTransfers {
    stack: Arc<StackHandle>,
    topics: PrivateTopicRegistry,
    reputation: Arc<PeerReputation>,
    source: OnceLock<Weak<dyn FileSource>>,
    inbound: ConnectionLimiter,
    outbound: Mutex<HashMap<EndpointId, SharedDial<Connection>>>,
    sending: TransferLimiter,
    receiving: TransferLimiter,
}

struct TransferLimiter(PeerLimiter, Arc<Semaphore>);

impl TransferLimiter {
    fn new() -> Self {
        Self(PeerLimiter::new(MAX_PER_PEER), Arc::new(Semaphore::new(MAX_TRANSFERS)))
    }

    async fn acquire(&self, peer: EndpointId) -> io::Result<[Option<OwnedSemaphorePermit>; 2]> {
        let both =
            async { [self.0.acquire(peer).await, self.1.clone().acquire_owned().await.ok()] };
        Ok(timeout(STEP_TIMEOUT, both).await?)
    }
}

impl FileTransfers {
    pub fn new(
        stack: Arc<StackHandle>,
        topics: PrivateTopicRegistry,
        reputation: Arc<PeerReputation>,
    ) -> Arc<Self> {
        Arc::new(Self {
            stack,
            topics,
            reputation,
            source: OnceLock::new(),
            inbound: ConnectionLimiter::new(MAX_CONNECTIONS, MAX_PER_PEER),
            outbound: Mutex::default(),
            sending: TransferLimiter::new(),
            receiving: TransferLimiter::new(),
        })
    }

    /// Fails unless the topic is still joined and meets `condition`, and the peer is a member without a ban.
    fn check(
        &self,
        topic: &Arc<PrivateTopic>,
        peer: EndpointId,
        condition: fn(&PrivateTopic) -> bool,
    ) -> io::Result<()> {
        let is_allowed =
            self.topics.get(topic.name()).is_some_and(|joined| Arc::ptr_eq(&joined, topic))
                && condition(topic)
                && topic.is_member(MemberId(*peer.as_bytes()))
                && !self.reputation.is_banned(&peer);
        if is_allowed { Ok(()) } else { Err(ErrorKind::PermissionDenied.into()) }
    }

    /// Serves the requests on a connection until it is idle.
    pub async fn accept(&self, connection: &Connection) {
        let peer = connection.remote_id();
        let Some(_permit) = self.inbound.take(peer) else {
            connection.close(CLOSE_TOO_MANY, b"busy");
            return;
        };
        let pacer = Mutex::new(Pacer::new());
        let mut in_flight = FuturesUnordered::new();
        while !self.reputation.is_banned(&peer) {
            tokio::select! {
                Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
                () = sleep(IDLE_TIMEOUT), if in_flight.is_empty() => break,
                stream = connection.accept_bi() => {
                    let Ok((send, receive)) = stream else { break };
                    in_flight.push(self.serve(connection, &pacer, send, receive));
                }
            }
        }
        connection.close(0_u32.into(), b"done");
    }

    async fn serve(
        &self,
        connection: &Connection,
        pacer: &Mutex<Pacer>,
        mut send: SendStream,
        mut receive: RecvStream,
    ) {
        if let Err(error) = self.respond(connection, pacer, &mut send, &mut receive).await {
            tracing::debug!(%error, peer = %connection.remote_id().fmt_short(), "file not sent");
            let _ = send.reset(UNKNOWN);
        }
    }

    async fn respond(
        &self,
        connection: &Connection,
        pacer: &Mutex<Pacer>,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> io::Result<()> {
        if timeout(STEP_TIMEOUT, receive.read_u8()).await?? != wire::PRIVATE {
            return Err(ErrorKind::InvalidData.into());
        }
        let topic = private::respond(&self.topics, connection, send, receive).await;
        let Some(topic) = topic.map_err(io::Error::other)? else { return Ok(()) };
        let (peer, mut hash) = (connection.remote_id(), [0_u8; 32]);
        timeout(STEP_TIMEOUT, receive.read_exact(&mut hash)).await?.map_err(io::Error::other)?;
        let offset = timeout(STEP_TIMEOUT, receive.read_u64()).await??;
        if hash == holdings::QUERY {
            // A failure only ends the stream, because a reset is the answer of an older version.
            if let Err(error) = self.answer_query(&topic, peer, offset, send, receive).await {
                tracing::debug!(%error, peer = %peer.fmt_short(), "holdings not sent");
            }
            return send.finish().map_err(io::Error::other);
        }
        let _permits = self.sending.acquire(peer).await?;
        let wanted = TopicFile { topic: topic.name().clone(), hash };
        let mut file = self.source()?.open(&wanted, offset).await.ok_or(ErrorKind::NotFound)?;
        let size = file.metadata().await?.len();
        let mut remaining = size - file.seek(SeekFrom::Start(offset.min(size))).await?;
        let mut chunk = Bytes::copy_from_slice(&size.to_be_bytes());
        while !chunk.is_empty() {
            self.check(&topic, peer, PrivateTopic::is_confirmed)?;
            let paced = async {
                for burst in chunk.chunks(BURST_BYTES) {
                    let delay = pacer.lock().delay(connection, burst.len());
                    if !delay.is_zero() {
                        sleep(delay).await;
                    }
                    send.write_all(burst).await.map_err(io::Error::other)?;
                }
                Ok::<_, io::Error>(())
            };
            timeout(CHUNK_TIMEOUT, paced).await??;
            chunk = read_chunk(&mut file, &mut remaining).await?;
        }
        send.finish().map_err(io::Error::other)?;
        // The permits also cover the bytes that are not acknowledged yet.
        timeout(CHUNK_TIMEOUT, send.stopped()).await?.map(drop).map_err(io::Error::other)
    }

    /// Returns the open connection to a member, or dials it.
    async fn connect(&self, peer: EndpointId) -> io::Result<Connection> {
        let dial = async {
            let endpoint = self.stack.endpoint();
            let dial =
                dial_without_waiting(&endpoint, self.stack.connection_tracker(), peer, FILES_ALPN);
            match timeout(STEP_TIMEOUT, dial).await {
                Ok(Ok(Some(connection))) => Ok(connection),
                Ok(Err(error)) => Err(error.into()),
                Ok(Ok(None)) | Err(_) => Err(DialError::TimedOut),
            }
        };
        let connection = connect_shared(&self.shared_dial(peer), is_open, dial).await;
        connection
            .map_err(|_| io::Error::other("the member is unreachable, or its version has no files"))
    }

    /// Also removes the entries that have neither a request nor an open connection.
    fn shared_dial(&self, peer: EndpointId) -> SharedDial<Connection> {
        let mut outbound = self.outbound.lock();
        outbound.retain(|_, dial| match Arc::get_mut(dial) {
            Some(unused) => unused.get_mut().open.as_ref().is_some_and(is_open),
            None => true,
        });
        outbound.entry(peer).or_default().clone()
    }

    fn source(&self) -> io::Result<Arc<dyn FileSource>> {
        Ok(self.source.get().and_then(Weak::upgrade).ok_or(ErrorKind::NotFound)?)
    }

    /// Fails unless this gateway may send requests to the peer in this topic.
    fn member(
        &self,
        peer: PeerId,
        topic: &TopicName,
    ) -> io::Result<(EndpointId, Arc<PrivateTopic>)> {
        let peer = EndpointId::from_bytes(&peer.0).map_err(io::Error::other)?;
        let topic = self.topics.get(topic).ok_or(ErrorKind::NotFound)?;
        self.check(&topic, peer, PrivateTopic::may_request)?;
        Ok((peer, topic))
    }

    /// Opens a stream with the topic's handshake, and sends the head of a request.
    async fn begin(
        &self,
        connection: &Connection,
        topic: &Arc<PrivateTopic>,
        hash: &FileHash,
        number: u64,
    ) -> io::Result<(SendStream, RecvStream)> {
        let peer = connection.remote_id();
        let Ok(streams) = timeout(STEP_TIMEOUT, private::initiate(topic, connection)).await else {
            // The member may have restarted, so the next request dials again.
            self.outbound.lock().remove(&peer);
            return Err(ErrorKind::TimedOut.into());
        };
        let (mut send, receive) = streams.map_err(io::Error::other)?;
        // The handshake may have brought a new roster.
        self.check(topic, peer, PrivateTopic::may_request)?;
        let request = [hash.as_slice(), number.to_be_bytes().as_slice()].concat();
        timeout(STEP_TIMEOUT, send.write_all(&request)).await?.map_err(io::Error::other)?;
        Ok((send, receive))
    }

    async fn request(
        self: Arc<Self>,
        peer: PeerId,
        file: &TopicFile,
        offset: u64,
    ) -> io::Result<FileResponse> {
        let (peer, topic) = self.member(peer, &file.topic)?;
        let connection = self.connect(peer).await?;
        let permits = self.receiving.acquire(peer).await?;
        let (_send, mut receive) = self.begin(&connection, &topic, &file.hash, offset).await?;
        let size = timeout(STEP_TIMEOUT, receive.read_u64()).await??;
        let state = (receive, size.saturating_sub(offset), (connection, permits));
        let chunks = stream::try_unfold(state, move |(mut receive, mut remaining, guards)| {
            let allowed = self.check(&topic, peer, PrivateTopic::may_request);
            async move {
                allowed?;
                let chunk = read_chunk(&mut receive, &mut remaining).await?;
                Ok::<_, io::Error>(
                    (!chunk.is_empty()).then_some((chunk, (receive, remaining, guards))),
                )
            }
        });
        let response: FileResponse = (size, Box::pin(StreamReader::new(chunks)));
        Ok(response)
    }
}

/// Reads the next chunk, which is empty at the end. The timeout is for all of it, so a trickle fails, too.
async fn read_chunk(from: &mut (impl AsyncRead + Unpin), remaining: &mut u64) -> io::Result<Bytes> {
    let mut chunk = vec![0_u8; CHUNK_BYTES.min(*remaining) as usize];
    *remaining -= timeout(CHUNK_TIMEOUT, from.read_exact(&mut chunk)).await?? as u64;
    Ok(chunk.into())
}

fn is_open(connection: &Connection) -> bool {
    connection.close_reason().is_none()
}

impl Gossip {
    /// Lets members fetch files from `source`. Only the first call has an effect.
    pub fn serve_files(&self, source: Weak<dyn FileSource>) {
        self.files.source.get_or_init(|| source);
    }
}

impl FilePeers for Gossip {
    fn members(&self, topic: &TopicName, all: bool) -> Vec<PeerId> {
        let Some(entry) = self.membership.registry.get(topic) else { return Vec::new() };
        let mut others =
            entry.state.private_topic().map(|topic| topic.others()).unwrap_or_default();
        let mut members = Vec::from_iter(entry.state.neighbors().iter().map(peer_id));
        members.retain(|neighbor| others.remove(&MemberId(neighbor.0)));
        members.extend(others.iter().filter(|_| all).map(|member| PeerId(member.0)));
        members
    }

    fn is_reconciling(&self, topic: &TopicName) -> bool {
        self.membership.is_reconciling(topic)
    }

    fn holdings<'a>(
        &'a self,
        peer: PeerId,
        topic: &'a TopicName,
        hashes: &'a [FileHash],
    ) -> BoxFuture<'a, io::Result<Vec<Option<Holding>>>> {
        Box::pin(self.files.holdings(peer, topic, hashes))
    }

    fn request<'a>(
        &'a self,
        peer: PeerId,
        file: &'a TopicFile,
        offset: u64,
    ) -> BoxFuture<'a, io::Result<FileResponse>> {
        Box::pin(self.files.clone().request(peer, file, offset))
    }

    fn report_wrong_bytes(&self, peer: PeerId) {
        if let Ok(peer) = EndpointId::from_bytes(&peer.0) {
            self.files.reputation.report_violation(peer, "file");
        }
    }
}
