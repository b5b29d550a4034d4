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
    traits::files::{
        FileHash, FilePeers, FileResponse, FileSource, Holding, MemberScope, TopicFile,
    },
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

/// Concurrent transfers in each direction. A transfer buffers at most the window of its stream.
const MAX_TRANSFERS: usize = 4;
/// The limit on a peer's transfers in each direction, and on its inbound connections.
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

/// Limits the transfers in one direction.
struct TransferLimiter {
    per_peer: PeerLimiter,
    total: Arc<Semaphore>,
}

struct TransferPermit {
    _of_peer: Option<OwnedSemaphorePermit>,
    _of_total: Option<OwnedSemaphorePermit>,
}

impl TransferLimiter {
    fn new() -> Self {
        Self {
            per_peer: PeerLimiter::new(MAX_PER_PEER),
            total: Arc::new(Semaphore::new(MAX_TRANSFERS)),
        }
    }

    async fn acquire(&self, peer: EndpointId) -> io::Result<TransferPermit> {
        let permit = async {
            // In this order, so that a peer's waiting transfers take nothing from other peers.
            let _of_peer = self.per_peer.acquire(peer).await;
            let _of_total = self.total.clone().acquire_owned().await.ok();
            TransferPermit { _of_peer, _of_total }
        };
        Ok(timeout(STEP_TIMEOUT, permit).await?)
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
        let is_joined =
            self.topics.get(topic.name()).is_some_and(|joined| Arc::ptr_eq(&joined, topic));
        let is_allowed = is_joined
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
    timeout(CHUNK_TIMEOUT, from.read_exact(&mut chunk)).await??;
    *remaining -= chunk.len() as u64;
    Ok(chunk.into())
}

impl Gossip {
    /// Lets members fetch files from `source`. Only the first call has an effect.
    pub fn serve_files(&self, source: Weak<dyn FileSource>) {
        self.files.source.get_or_init(|| source);
    }
}

impl FilePeers for Gossip {
    fn members(&self, topic: &TopicName, scope: MemberScope) -> Vec<PeerId> {
        let Some(entry) = self.membership.registry.get(topic) else { return Vec::new() };
        let mut others =
            entry.state.private_topic().map(|topic| topic.others()).unwrap_or_default();
        let mut members = Vec::new();
        for neighbor in entry.state.neighbors() {
            // An excluded member stays a neighbor for a while.
            if others.remove(&MemberId(*neighbor.as_bytes())) {
                members.push(peer_id(&neighbor));
            }
        }
        if scope == MemberScope::All {
            members.extend(others.iter().map(|member| PeerId(member.0)));
        }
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
