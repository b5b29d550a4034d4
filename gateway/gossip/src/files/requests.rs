//! Connects to a member, and requests a file from it.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::stream::{self};
use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileHash, FileResponse, TopicFile},
};
use nostr_gateway_protocol::TopicName;
use tokio::{io::AsyncReadExt, time::timeout};
use tokio_util::io::StreamReader;

use super::{FILES_ALPN, FileTransfers, STEP_TIMEOUT, TransferPermit, read_chunk};
use crate::{
    fetch::{
        DialError,
        connection_pool::{SharedDial, connect_shared},
    },
    net::dial::dial_without_waiting,
    private::{self, PrivateTopic},
};

impl FileTransfers {
    pub(super) async fn request(
        self: Arc<Self>,
        peer: PeerId,
        file: &TopicFile,
        offset: u64,
    ) -> io::Result<FileResponse> {
        let (peer, topic) = self.member(peer, &file.topic)?;
        let connection = self.connect(peer).await?;
        let permit = self.receiving.acquire(peer).await?;
        let (_send, mut receive) = self.begin(&connection, &topic, &file.hash, offset).await?;
        let size = timeout(STEP_TIMEOUT, receive.read_u64()).await??;
        let download = Download {
            transfers: self,
            topic,
            connection,
            receive,
            remaining: size.saturating_sub(offset),
            _permit: permit,
        };
        let chunks = stream::try_unfold(download, Download::next_chunk);
        Ok(FileResponse { size, body: Box::pin(StreamReader::new(chunks)) })
    }

    /// Fails unless this gateway may send requests to the peer in this topic.
    pub(super) fn member(
        &self,
        peer: PeerId,
        topic: &TopicName,
    ) -> io::Result<(EndpointId, Arc<PrivateTopic>)> {
        let peer = EndpointId::from_bytes(&peer.0).map_err(io::Error::other)?;
        let topic = self.topics.get(topic).ok_or(ErrorKind::NotFound)?;
        self.check(&topic, peer, PrivateTopic::may_request)?;
        Ok((peer, topic))
    }

    /// Returns the open connection to a member, or dials it.
    pub(super) async fn connect(&self, peer: EndpointId) -> io::Result<Connection> {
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
        if matches!(connection, Err(DialError::GossipOnly)) {
            // An older version has refused the protocol. It is not absent, so gossip must not wait to dial it.
            self.stack.connection_tracker().backoff.connected(&peer);
        }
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

    /// Opens a stream with the topic's handshake, and sends the head of a request. `number` is the offset in the
    /// file, or the number of hashes in a query for holdings.
    pub(super) async fn begin(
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
}

/// The rest of a file that a member is sending.
struct Download {
    transfers: Arc<FileTransfers>,
    topic: Arc<PrivateTopic>,
    connection: Connection,
    receive: RecvStream,
    remaining: u64,
    _permit: TransferPermit,
}

impl Download {
    /// `None` at the end of the file. Fails as soon as the member is removed.
    async fn next_chunk(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let peer = self.connection.remote_id();
        self.transfers.check(&self.topic, peer, PrivateTopic::may_request)?;
        let chunk = read_chunk(&mut self.receive, &mut self.remaining).await?;
        Ok(if chunk.is_empty() { None } else { Some((chunk, self)) })
    }
}

fn is_open(connection: &Connection) -> bool {
    connection.close_reason().is_none()
}
