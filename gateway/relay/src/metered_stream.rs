//! Counts the raw bytes that a client sends, and limits them per message.
//!
//! The websocket library reports only whole messages (RFC 6455 §5.4). Without this, a client could send
//! empty fragments forever, and no rate limit would notice.
//!
//! The library's read buffer is small, because every connection has one. While more data is waiting, this
//! stream reads large chunks and passes them on in pieces.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::oversized::OversizedExcerpt;

/// Bytes that are not charged: frame headers, and data read ahead of the reported message.
const AHEAD: usize = 4 * 1024;
/// Allowance for frame headers, beside twice the maximum message size: fragments may be very small.
const HEADERS: usize = 64 * 1024;
/// Size of a single read while more data is waiting.
const READ: usize = 16 * 1024;
/// Limits for reading the rest of a message that is too large.
const SKIP_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_SKIPPED: usize = 16 << 20;

/// A stream that counts the bytes read from it. Reading fails with an error that [`is_endless`] recognizes
/// when a message takes far more bytes than allowed.
pub(super) struct Metered<S> {
    inner: S,
    /// Read, but not passed on yet.
    ahead: BytesMut,
    /// The last read filled its buffer, so more data may be waiting.
    more: bool,
    /// Bytes passed on, but not yet assigned to a message by [`Self::account`].
    open: usize,
    max_open: usize,
    excerpt: Box<OversizedExcerpt>,
}

/// One message takes far more bytes than allowed.
#[derive(Debug)]
struct OversizedMessage;

impl fmt::Display for OversizedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the message is far too large")
    }
}

impl std::error::Error for OversizedMessage {}

pub(super) fn is_endless(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<OversizedMessage>())
}

impl<S> Metered<S> {
    /// `max_message` is the maximum message size in bytes, `ahead` what was already read.
    pub fn new(inner: S, ahead: &[u8], max_message: usize) -> Self {
        let max_open = max_message.saturating_mul(2).saturating_add(HEADERS);
        Self {
            inner,
            ahead: ahead.into(),
            more: false,
            open: 0,
            max_open,
            excerpt: Box::new(OversizedExcerpt::new(max_message)),
        }
    }

    /// Assigns the received bytes to a message of this size. Returns roughly how many it took on the wire:
    /// more than its size if it was split into many fragments.
    pub fn account(&mut self, bytes: usize) -> usize {
        self.open = self.open.saturating_sub(bytes);
        let more = self.open.saturating_sub(AHEAD);
        self.open -= more;
        bytes.saturating_add(more)
    }

    /// The inner stream, for reads that are not counted.
    pub fn inner(&mut self) -> &mut S {
        &mut self.inner
    }
}

impl<S: AsyncRead + Unpin> Metered<S> {
    /// Reads on to the end of a message that is too large, and returns its first and last bytes.
    pub async fn skip_oversized(&mut self) -> String {
        self.max_open = self.max_open.max(MAX_SKIPPED);
        let mut buffer = vec![0; READ];
        let skip = async {
            while !self.excerpt.is_complete() && matches!(self.read(&mut buffer).await, Ok(1..)) {}
        };
        let _ = tokio::time::timeout(SKIP_TIMEOUT, skip).await;
        self.excerpt.text()
    }

    /// Reads a large chunk into a new buffer. If no data is waiting, the buffer is dropped, so idle
    /// connections hold none.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut ahead = BytesMut::with_capacity(READ);
        let read = poll_read_buf(Pin::new(&mut self.inner), cx, &mut ahead);
        self.more = matches!(read, Poll::Ready(Ok(READ)));
        if !ahead.is_empty() {
            self.ahead = ahead;
        }
        read.map_ok(drop)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.open > self.max_open {
            return Poll::Ready(Err(io::Error::other(OversizedMessage)));
        }
        let before = buffer.filled().len();
        if self.ahead.is_empty() && self.more {
            ready!(self.read_ahead(cx))?;
        }
        if self.ahead.is_empty() {
            ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
            self.more = buffer.remaining() == 0;
        } else {
            let count = buffer.remaining().min(self.ahead.len());
            buffer.put_slice(&self.ahead[..count]);
            self.ahead.advance(count);
            if self.ahead.is_empty() {
                self.ahead = BytesMut::new();
            }
        }
        self.excerpt.feed(&buffer.filled()[before..]);
        self.open = self.open.saturating_add(buffer.filled().len().saturating_sub(before));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Yields these numbers of bytes, and returns `Pending` once after each.
    struct Bursts(Vec<usize>, u8);

    impl AsyncRead for Bursts {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let Some(burst) = self.0.first_mut() else { return Poll::Ready(Ok(())) };
            if *burst == 0 {
                self.0.remove(0);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let count = (*burst).min(buffer.remaining());
            *burst -= count;
            for _ in 0..count {
                self.1 = self.1.wrapping_add(1);
                buffer.put_slice(&[self.1]);
            }
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn bytes_stay_in_order_and_idle_streams_hold_no_buffer() {
        let bursts = vec![10, 300, READ + 1, 1, 5 * READ, 64];
        let all: usize = bursts.iter().sum();
        let mut wire = Metered::new(Bursts(bursts, 0), &[], 1 << 20);
        let (mut read, mut was_ahead) = (Vec::new(), false);
        let mut chunk = [0; 64];
        loop {
            let count = std::future::poll_fn(|cx| {
                let mut buffer = ReadBuf::new(&mut chunk);
                let polled = Pin::new(&mut wire).poll_read(cx, &mut buffer);
                was_ahead |= wire.ahead.capacity() >= READ - 64;
                assert!(polled.is_ready() || wire.ahead.capacity() == 0, "it waits with a buffer");
                polled.map(|_| buffer.filled().len())
            });
            match count.await {
                0 => break,
                count => read.extend_from_slice(&chunk[..count]),
            }
        }
        assert!(was_ahead);
        let expected: Vec<u8> = (1..=all).map(|n| n as u8).collect();
        assert!(read == expected, "{} of {all} bytes", read.len());
    }

    #[tokio::test]
    async fn bytes_without_a_message_are_charged_and_limited() {
        let endless = tokio::io::repeat(0);
        let mut wire = Metered::new(endless, &[], 10_000);
        let mut chunk = [0; 1_000];
        // Messages with their headers, and some bytes that were read ahead.
        for _ in 0..100 {
            wire.read_exact(&mut chunk).await.unwrap();
            assert!(wire.account(990) <= 1_000);
        }
        // Half of these bytes belong to no message.
        for _ in 0..10 {
            wire.read_exact(&mut chunk).await.unwrap();
        }
        let charged = wire.account(5_000);
        assert!((10_000 - AHEAD..=11_000).contains(&charged), "{charged}");

        let mut read = 0;
        let error = loop {
            match wire.read_exact(&mut chunk).await {
                Ok(count) => read += count,
                Err(error) => break error,
            }
        };
        assert!(is_endless(&error) && !is_endless(&io::Error::other("else")), "{error}");
        let max = 2 * 10_000 + HEADERS;
        assert!((max - AHEAD..=max + 1_000).contains(&read), "{read}");
    }
}
