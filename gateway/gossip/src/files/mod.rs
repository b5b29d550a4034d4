//! Transfers files between the members of a private topic ("Files" in `docs/spec/protocol.md`).
//!
//! They have their own ALPN, so events never queue behind them, and older versions count no violation.

mod holdings;
mod pacer;
mod requests;
mod server;

use std::{
    collections::HashMap,
    io::{self, ErrorKind},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use iroh::{EndpointId, endpoint::Connection};
use nostr_gateway_pipeline::{
    PeerId,
    files::{FileHash, FilePeers, FileResponse, FileSource, Holding, TopicFile},
};
use nostr_gateway_protocol::{TopicName, private::MemberId};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    Gossip,
    fetch::{connection_pool::SharedDial, reputation::PeerReputation},
    net::{connection_limits::ConnectionLimiter, stack::StackHandle},
    peer_id,
    private::{PrivateTopic, PrivateTopicRegistry},
    sync::PeerLimiter,
};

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

    fn source(&self) -> io::Result<Arc<dyn FileSource>> {
        Ok(self.source.get().and_then(Weak::upgrade).ok_or(ErrorKind::NotFound)?)
    }
}

/// Reads the next chunk, which is empty at the end. The timeout is for all of it, so a trickle fails, too.
async fn read_chunk(from: &mut (impl AsyncRead + Unpin), remaining: &mut u64) -> io::Result<Bytes> {
    let mut chunk = vec![0_u8; CHUNK_BYTES.min(*remaining) as usize];
    *remaining -= timeout(CHUNK_TIMEOUT, from.read_exact(&mut chunk)).await?? as u64;
    Ok(chunk.into())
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
