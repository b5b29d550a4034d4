//! The TCP stream of a client after the websocket upgrade. Both the session and live delivery write to it:
//! live delivery only while the session is idle.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nostr_gateway_protocol::client_message;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::text_frame::append_text;
use crate::subscriptions::{Delivery, DirectWriteResult, DirectWriter};

/// The TCP stream after the upgrade; closed when the last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct ClientStream(Arc<TcpStream>);

impl ClientStream {
    /// Takes the TCP stream back from hyper, with the bytes that hyper has already read.
    pub fn new(upgraded: Upgraded) -> io::Result<(Self, Bytes)> {
        let parts = upgraded.downcast::<TokioIo<TcpStream>>();
        let parts =
            parts.map_err(|_| io::Error::other("the connection is not the accepted one"))?;
        Ok((Self(Arc::new(parts.io.into_inner())), parts.read_buf))
    }
}

impl DirectWriter for ClientStream {
    fn send(&self, deliveries: &VecDeque<Delivery>) -> DirectWriteResult {
        let mut frames = Vec::new();
        for Delivery { subscription, event, .. } in deliveries {
            append_text(&mut frames, client_message::event(subscription, event.json()));
        }
        match self.0.try_write(&frames) {
            Ok(written) if written == frames.len() => DirectWriteResult::All,
            Ok(written) if written > 0 => {
                frames.drain(..written);
                DirectWriteResult::UpTo(frames)
            }
            // The session sees the error when it writes.
            _ => DirectWriteResult::Nothing,
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        loop {
            ready!(self.0.poll_read_ready(cx))?;
            match self.0.try_read_buf(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(cx))?;
            match self.0.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Does nothing: the stream is closed on drop.
    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
