//! A connection that counts its bytes, and limits those of an incomplete message.
//!
//! The websocket library reassembles fragments and returns only whole messages (RFC 6455 §5.4), so a message
//! of endless small fragments would never be returned.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Allowance for frame headers and read-ahead, in addition to twice the longest message.
const ALLOWANCE: u64 = 64 * 1024;

/// Bytes of one connection, without the overhead of TLS.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub read: AtomicU64,
    pub written: AtomicU64,
    /// `read` when the last whole message arrived.
    whole_at: AtomicU64,
}

impl Traffic {
    /// Records that a whole message arrived.
    pub fn is_whole(&self) {
        self.whole_at.store(self.read.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

pub(super) struct CountingStream<S> {
    inner: S,
    traffic: Arc<Traffic>,
    max_open: u64,
}

impl<S> CountingStream<S> {
    /// `max_message` is the longest message in bytes. Reading far more without a whole message is an error.
    pub fn new(inner: S, traffic: Arc<Traffic>, max_message: usize) -> Self {
        let max_message = u64::try_from(max_message).unwrap_or(u64::MAX);
        Self { inner, traffic, max_open: max_message.saturating_mul(2).saturating_add(ALLOWANCE) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
        let count = u64::try_from(buffer.filled().len().saturating_sub(before)).unwrap_or(0);
        let read = self.traffic.read.fetch_add(count, Ordering::Relaxed) + count;
        if read - self.traffic.whole_at.load(Ordering::Relaxed) > self.max_open {
            return Poll::Ready(Err(io::Error::other("incomplete message is too long")));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.inner).poll_write(cx, bytes))?;
        self.traffic.written.fetch_add(u64::try_from(count).unwrap_or(0), Ordering::Relaxed);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
