//! Sends files to the members that request them.
//!
//! A request is one stream: the topic's handshake, the file's hash, and an offset. The answer is the file's size, and
//! its bytes from that offset on. Every failed transfer resets the stream with the same code, so that the code reveals
//! nothing.

use std::io::{self, ErrorKind, SeekFrom};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_pipeline::traits::files::TopicFile;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncSeekExt},
    time::{sleep, timeout},
};

use super::{
    CHUNK_TIMEOUT, FileTransfers, IDLE_TIMEOUT, STEP_TIMEOUT, holdings,
    pacer::{BURST_BYTES, Pacer},
    read_chunk,
};
use crate::{
    fetch::{UNKNOWN, wire},
    net::connection_limits::CLOSE_TOO_MANY,
    private::{self, PrivateTopic},
};

impl FileTransfers {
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
        let private::Opened::Request(topic) = topic.map_err(io::Error::other)? else {
            return Ok(());
        };
        let peer = connection.remote_id();
        let mut hash = [0_u8; 32];
        timeout(STEP_TIMEOUT, receive.read_exact(&mut hash)).await?.map_err(io::Error::other)?;
        let offset = timeout(STEP_TIMEOUT, receive.read_u64()).await??;
        if hash == holdings::QUERY {
            let hash_count = offset;
            // Finish the stream even after a failure. The requester would take a reset as the sign of an older
            // release.
            if let Err(error) = self.answer_query(&topic, peer, hash_count, send, receive).await {
                tracing::debug!(%error, peer = %peer.fmt_short(), "holdings not sent");
            }
            return send.finish().map_err(io::Error::other);
        }
        let _permits = self.sending.acquire(peer).await?;
        let wanted = TopicFile { topic: topic.name().clone(), hash };
        let mut file = self.source()?.open(&wanted, offset).await.ok_or(ErrorKind::NotFound)?;
        let size = file.metadata().await?.len();
        let start = file.seek(SeekFrom::Start(offset.min(size))).await?;
        let mut remaining = size - start;
        // The size is sent like a first chunk.
        let mut chunk = Bytes::copy_from_slice(&size.to_be_bytes());
        while !chunk.is_empty() {
            // The peer may be removed during a long transfer.
            self.check(&topic, peer, PrivateTopic::is_confirmed)?;
            timeout(CHUNK_TIMEOUT, write_paced(connection, pacer, send, &chunk)).await??;
            chunk = read_chunk(&mut file, &mut remaining).await?;
        }
        send.finish().map_err(io::Error::other)?;
        // The permits also cover the bytes that are not acknowledged yet.
        timeout(CHUNK_TIMEOUT, send.stopped()).await?.map(drop).map_err(io::Error::other)
    }
}

async fn write_paced(
    connection: &Connection,
    pacer: &Mutex<Pacer>,
    send: &mut SendStream,
    chunk: &[u8],
) -> io::Result<()> {
    for burst in chunk.chunks(BURST_BYTES) {
        let delay = pacer.lock().delay(connection, burst.len());
        if !delay.is_zero() {
            sleep(delay).await;
        }
        send.write_all(burst).await.map_err(io::Error::other)?;
    }
    Ok(())
}
