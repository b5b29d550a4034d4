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

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{MAX_LONG_MESSAGE, message_skipper::MessageSkipper};

/// Allowance for frame headers and read-ahead, in addition to twice the longest message.
const ALLOWANCE: u64 = 64 * 1024;
/// The longest message that is skipped.
const MAX_SKIPPED: u64 = 256 << 20;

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
    /// Only where the limit cannot be raised any more, because it copies every message.
    skipper: Option<Box<MessageSkipper>>,
}

impl<S> CountingStream<S> {
    /// `max_message` is the longest message in bytes. Reading far more without a whole message is an error.
    pub fn new(inner: S, traffic: Arc<Traffic>, max_message: usize) -> Self {
        let skips = max_message >= MAX_LONG_MESSAGE;
        let max_message = u64::try_from(max_message).unwrap_or(u64::MAX);
        let max_open = max_message.saturating_mul(2).max(if skips { MAX_SKIPPED } else { 0 });
        let skipper = skips.then(|| Box::new(MessageSkipper::new(max_message)));
        Self { inner, traffic, max_open: max_open.saturating_add(ALLOWANCE), skipper }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        loop {
            if let Some(skipper) =
                self.skipper.as_mut().filter(|skipper| !skipper.output.is_empty())
            {
                let count = buffer.remaining().min(skipper.output.len());
                buffer.put_slice(&skipper.output[..count]);
                skipper.output.advance(count);
                return Poll::Ready(Ok(()));
            }
            ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
            let count = u64::try_from(buffer.filled().len().saturating_sub(before)).unwrap_or(0);
            let read = self.traffic.read.fetch_add(count, Ordering::Relaxed) + count;
            if read - self.traffic.whole_at.load(Ordering::Relaxed) > self.max_open {
                return Poll::Ready(Err(io::Error::other("incomplete message is too long")));
            }
            let Some(skipper) = self.skipper.as_mut().filter(|_| count > 0) else {
                return Poll::Ready(Ok(()));
            };
            skipper.feed(&buffer.filled()[before..])?;
            buffer.set_filled(before);
        }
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
