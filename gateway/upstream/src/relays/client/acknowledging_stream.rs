//! A TCP connection that acknowledges what it has read before it waits for more.
//!
//! After a few requests and answers, Linux delays acknowledgments by up to 40 ms, to send them with the next request.
//! A relay with Nagle's algorithm holds its next event back until then, so live events would arrive in bunches.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

pub(super) struct AcknowledgingStream {
    inner: TcpStream,
    has_read_since_wait: bool,
}

impl AcknowledgingStream {
    pub fn new(inner: TcpStream) -> Self {
        Self { inner, has_read_since_wait: false }
    }

    /// The system resets this option by itself, so it is set each time. If that fails, events only arrive later.
    fn acknowledge(&self) {
        #[cfg(target_os = "linux")]
        let _ = self.inner.set_quickack(true);
    }
}

impl AsyncRead for AcknowledgingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_read(cx, buffer);
        if result.is_pending() && self.has_read_since_wait {
            self.acknowledge();
        }
        self.has_read_since_wait = result.is_ready();
        result
    }
}

impl AsyncWrite for AcknowledgingStream {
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use futures_util::FutureExt;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn acknowledgments_are_not_delayed_while_it_waits() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut relay, _) = listener.accept().await.unwrap();
        let mut stream = AcknowledgingStream::new(socket);

        relay.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        stream.inner.set_quickack(false).unwrap();

        assert!(stream.read_u8().now_or_never().is_none());
        assert!(stream.inner.quickack().unwrap());
    }
}
