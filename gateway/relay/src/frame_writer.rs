//! Writes websocket frames to a client: in order, with a timeout, flushed when no more are ready.
//!
//! A client that does not read for `relay.reader_patience_s` is disconnected. Until then only its own
//! connection waits.
//!
//! tungstenite still writes pings, pongs and close frames: its output is sent before ours, and ours always as
//! whole frames.

use std::{sync::Arc, time::Duration};

use futures_util::SinkExt;
use nostr_gateway_protocol::client_message;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message,
        protocol::{CloseFrame, frame::coding::CloseCode},
    },
};

use super::{client_stream::ClientStream, metered_stream::Metered, text_frame::append_text};

/// Pending bytes that trigger a write while more frames are ready.
const WRITE: usize = 64 * 1024;
/// Buffer size that an idle connection may keep, in bytes.
const MAX_IDLE_BUFFER: usize = 512;

/// The client does not read, or the connection broke.
#[derive(Debug)]
pub(super) struct ClientGone;

/// A websocket and the frames to be written to it.
pub(super) struct FrameWriter<S = ClientStream> {
    /// Only for reading; writes go through this type.
    pub socket: WebSocketStream<Metered<S>>,
    /// Whole frames that are not written yet.
    frames: Vec<u8>,
    /// How long a write may wait for the client to read.
    max_wait: Duration,
}

impl<S: AsyncRead + AsyncWrite + Unpin> FrameWriter<S> {
    pub fn new(socket: WebSocketStream<Metered<S>>, max_wait: Duration) -> Self {
        Self { socket, frames: Vec::new(), max_wait }
    }

    /// Queues a text message; it is sent at the latest by [`Self::flush`].
    pub async fn text(&mut self, text: &str) -> Result<(), ClientGone> {
        append_text(&mut self.frames, [text]);
        self.write_if_full().await
    }

    /// Queues an event for a subscription; see [`client_message::event`].
    pub async fn event(&mut self, subscription: &str, json: &str) -> Result<(), ClientGone> {
        append_text(&mut self.frames, client_message::event(subscription, json));
        self.write_if_full().await
    }

    /// Makes room for these events at once, because a growing buffer is copied several times.
    pub fn reserve_events(&mut self, subscription: &str, events: &[Arc<str>]) {
        /// The frame header, and the message around subscription id and event.
        const FRAMING: usize = 24;
        let sizes = events.iter().map(|json| FRAMING + subscription.len() + json.len());
        self.frames.reserve(sizes.sum());
    }

    /// Writes the rest of a frame that direct delivery started. This comes first, even before pongs.
    pub async fn finish(&mut self, rest: &[u8]) -> Result<(), ClientGone> {
        write_all(self.socket.get_mut(), rest, self.max_wait).await
    }

    /// Whether no frames are pending.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub async fn flush(&mut self) -> Result<(), ClientGone> {
        self.write().await?;
        if self.frames.capacity() > MAX_IDLE_BUFFER {
            self.frames = Vec::new();
        }
        Ok(())
    }

    pub async fn ping(&mut self) -> Result<(), ClientGone> {
        self.write().await?;
        within(self.max_wait, self.socket.send(Message::Ping(Default::default()))).await
    }

    /// Closes with a code and a reason (RFC 6455 §7.4).
    pub async fn close(&mut self, code: CloseCode, reason: &'static str) {
        // If writing fails, the client cannot receive the close frame either.
        if self.write().await.is_ok() {
            let frame = CloseFrame { code, reason: reason.into() };
            let _ = within(self.max_wait, self.socket.send(Message::Close(Some(frame)))).await;
        }
    }

    /// Sends what is pending, and ends the connection without a Close frame. The client sees code 1006.
    pub async fn disconnect(&mut self) {
        if self.write().await.is_ok() && self.socket.get_mut().inner().shutdown().await.is_ok() {
            self.linger().await;
        }
    }

    /// Reads and discards what the client still sends, for a short time. Closing with unread data would
    /// reset the connection, and the client would not see our last frames.
    pub async fn linger(&mut self) {
        const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
        const MAX_DRAINED_BYTES: u64 = 8 << 20;
        let mut rest =
            tokio::io::AsyncReadExt::take(self.socket.get_mut().inner(), MAX_DRAINED_BYTES);
        let mut nowhere = tokio::io::sink();
        let dropped = tokio::io::copy(&mut rest, &mut nowhere);
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, dropped).await;
    }

    async fn write_if_full(&mut self) -> Result<(), ClientGone> {
        // Boxed to keep the callers' futures small.
        if self.frames.len() < WRITE { Ok(()) } else { Box::pin(self.write()).await }
    }

    /// Writes everything. After an error or a cancelled call the connection is unusable, because part of a
    /// frame may have been sent.
    async fn write(&mut self) -> Result<(), ClientGone> {
        let Self { socket, frames, max_wait } = self;
        // Part of a pong may still be pending there.
        within(*max_wait, socket.flush()).await?;
        write_all(socket.get_mut(), frames, *max_wait).await?;
        frames.clear();
        Ok(())
    }
}

/// Writes all bytes. The timeout applies to each write, so slow clients are served as long as they read.
async fn write_all(
    to: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
    max_wait: Duration,
) -> Result<(), ClientGone> {
    while !bytes.is_empty() {
        let write = async { Ok(to.write(bytes).await?) };
        let written = within(max_wait, write).await?;
        if written == 0 {
            return Err(ClientGone);
        }
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

async fn within<T>(
    max_wait: Duration,
    write: impl Future<Output = Result<T, Error>>,
) -> Result<T, ClientGone> {
    match tokio::time::timeout(max_wait, write).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => {
            tracing::debug!(%error, "cannot write to the client");
            Err(ClientGone)
        }
        Err(_) => {
            tracing::debug!("the client does not read; closing");
            Err(ClientGone)
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::{io::DuplexStream, time::Instant};
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

    /// The gateway's and the client's end of a stream with a buffer of `room` bytes.
    async fn connected(room: usize) -> (FrameWriter<DuplexStream>, WebSocketStream<DuplexStream>) {
        let (here, there) = tokio::io::duplex(room);
        let here =
            WebSocketStream::from_raw_socket(Metered::new(here, &[], 1_000), Role::Server, None)
                .await;
        let there = WebSocketStream::from_raw_socket(there, Role::Client, None).await;
        (FrameWriter::new(here, WRITE_TIMEOUT), there)
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_never_reads_times_out() {
        let (mut out, _client) = connected(WRITE).await;
        let started_at = Instant::now();
        out.text(&"x".repeat(WRITE / 2)).await.unwrap();
        out.flush().await.unwrap();
        assert_eq!(started_at.elapsed(), Duration::ZERO, "it fits the buffers");
        assert!(out.text(&"x".repeat(WRITE)).await.is_err());
        assert!(
            (WRITE_TIMEOUT..WRITE_TIMEOUT * 2).contains(&started_at.elapsed()),
            "{:?}",
            started_at.elapsed()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served() {
        let (mut out, mut client) = connected(4_096).await;
        let texts: Vec<String> = (0..40).map(|n| format!("{n} {}", "x".repeat(4_000))).collect();
        let started_at = Instant::now();
        let reading = async {
            for text in &texts {
                tokio::time::sleep(WRITE_TIMEOUT - Duration::from_secs(1)).await;
                assert_eq!(client.next().await.unwrap().unwrap(), Message::text(text));
            }
        };
        let writing = async {
            for text in &texts {
                out.text(text).await.unwrap();
            }
            out.flush().await.unwrap();
        };
        tokio::join!(reading, writing);
        assert!(started_at.elapsed() > WRITE_TIMEOUT * 10, "{:?}", started_at.elapsed());
    }
}
