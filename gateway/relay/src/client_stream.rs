//! The stream of a client after the websocket upgrade, with or without TLS. Both the session and live delivery
//! write to it: live delivery only while the session is idle.

use std::{
    collections::VecDeque,
    io,
    net::Shutdown,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nostr_gateway_protocol::client_message;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;

use super::{text_frame::append_text, tls::TlsRecords};
use crate::subscriptions::{Delivery, DirectWriteResult, DirectWriter};

/// The stream after the upgrade; closed when the last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct ClientStream(Arc<Socket>);

#[derive(Debug)]
struct Socket {
    tcp: TcpStream,
    tls: Option<Box<Mutex<TlsRecords>>>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(tls) = &self.tls {
            tls.lock().close(&self.tcp);
        }
    }
}

impl ClientStream {
    /// Takes the stream back from hyper, with the bytes that hyper has already read.
    pub fn new(upgraded: Upgraded) -> io::Result<(Self, Bytes)> {
        let (socket, ahead) = match upgraded.downcast::<TokioIo<TcpStream>>() {
            Ok(parts) => (Socket { tcp: parts.io.into_inner(), tls: None }, parts.read_buf),
            Err(upgraded) => {
                let parts = upgraded.downcast::<TokioIo<TlsStream<TcpStream>>>();
                let parts = parts
                    .map_err(|_| io::Error::other("the connection is not the accepted one"))?;
                let (tcp, connection) = parts.io.into_inner().into_inner();
                let tls = Some(Box::new(Mutex::new(TlsRecords::new(connection))));
                (Socket { tcp, tls }, parts.read_buf)
            }
        };
        Ok((Self(Arc::new(socket)), ahead))
    }

    /// Writes without waiting. With `Some`, the rest must be sent before anything else.
    fn begin_write(&self, bytes: &[u8]) -> Option<usize> {
        let Socket { tcp, tls } = &*self.0;
        let Some(tls) = tls else {
            return tcp.try_write(bytes).ok().filter(|written| *written > 0);
        };
        let mut tls = tls.lock();
        if tls.is_blocked() {
            return None;
        }
        let written = tls.try_write(tcp, bytes).unwrap_or_default();
        (written > 0 || tls.is_blocked()).then_some(written)
    }
}

impl DirectWriter for ClientStream {
    fn send(&self, deliveries: &VecDeque<Delivery>) -> DirectWriteResult {
        let mut frames = Vec::new();
        for Delivery { subscription, event, .. } in deliveries {
            append_text(&mut frames, client_message::event(subscription, event.json()));
        }
        match self.begin_write(&frames) {
            Some(written) if written == frames.len() => DirectWriteResult::All,
            Some(written) => {
                frames.drain(..written);
                DirectWriteResult::UpTo(frames)
            }
            // The session sees the error when it writes.
            None => DirectWriteResult::Nothing,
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
        let Socket { tcp, tls } = &*self.0;
        if let Some(tls) = tls {
            loop {
                if let Some(read) = tls.lock().read(buffer) {
                    return Poll::Ready(read);
                }
                ready!(tcp.poll_read_ready(cx))?;
                match tls.lock().receive(tcp) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    received => received?,
                }
            }
        }
        loop {
            ready!(tcp.poll_read_ready(cx))?;
            match tcp.try_read_buf(buffer) {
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
        let Socket { tcp, tls } = &*self.0;
        loop {
            ready!(tcp.poll_write_ready(cx))?;
            let written = match tls {
                None => tcp.try_write(bytes),
                Some(tls) => tls.lock().try_write(tcp, bytes),
            };
            match written {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Ends our direction. The stream can be read until it is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Socket { tcp, tls } = &*self.0;
        if let Some(tls) = tls {
            tls.lock().close(tcp);
        }
        Poll::Ready(SockRef::from(tcp).shutdown(Shutdown::Write))
    }
}
