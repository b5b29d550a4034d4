//! A minimal WebSocket client for subscribers that only read. Hundreds of them share the machine with the
//! relay, and each receives every event. So all use the same buffer, without copies and timers.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::{Socket, Stream, acknowledge_at_once};

/// Size of the read buffer.
pub const READ: usize = 64 << 10;
/// Maximum message length. No relay sends longer ones.
const MAX_FRAME_BYTES: usize = 64 << 20;

// Opcodes (RFC 6455 §5.2).
const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// Bit of the first byte: the last or only frame of a message.
const FINAL: u8 = 0x80;
/// Bit of the second byte: a mask follows the length.
const MASKED: u8 = 0x80;

/// An open WebSocket that only reads.
pub struct Listener {
    stream: Stream,
    quick_ack: bool,
    /// An incomplete frame.
    partial_frame: Vec<u8>,
}

impl Listener {
    pub fn new(stream: Stream, quick_ack: bool) -> Self {
        Self { stream, quick_ack, partial_frame: Vec::new() }
    }

    /// Reads into the buffer and passes on each text message. If a message has several frames, only the first
    /// is passed on, which is enough to identify it.
    ///
    /// # Errors
    /// When the relay has closed the connection.
    pub fn poll_texts(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
        mut take: impl FnMut(&str),
    ) -> Poll<io::Result<()>> {
        if self.quick_ack {
            // The system resets this option after a while.
            acknowledge_at_once(&self.stream);
        }
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read))?;
        let read = read.filled();
        if read.is_empty() || self.partial_frame.len() > MAX_FRAME_BYTES {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let mut before = std::mem::take(&mut self.partial_frame);
        let mut rest = if before.is_empty() {
            read
        } else {
            before.extend_from_slice(read);
            &before
        };
        while let Some((opcode, payload, others)) = split(rest) {
            rest = others;
            match opcode {
                TEXT => take(std::str::from_utf8(payload).map_err(io::Error::other)?),
                CLOSE => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                PING => self.answer(cx, payload),
                _ => {}
            }
        }
        self.partial_frame.extend_from_slice(rest);
        Poll::Ready(Ok(()))
    }

    /// Answers a ping. Nothing else is written to the socket, so its send buffer has enough space.
    fn answer(&mut self, cx: &mut Context<'_>, payload: &[u8]) {
        let length = u8::try_from(payload.len()).unwrap_or_default();
        // A mask of zeros leaves the payload unchanged.
        let mut pong = vec![FINAL | PONG, MASKED | length, 0, 0, 0, 0];
        pong.extend_from_slice(payload);
        let mut stream = Pin::new(&mut self.stream);
        // If this fails, the next read fails, too.
        let _ = stream.as_mut().poll_write(cx, &pong);
        let _ = stream.poll_flush(cx);
    }
}

impl Socket {
    /// Turns the socket into a [`Listener`]. Other messages that arrived together with the last one are lost.
    pub fn listen(self) -> Listener {
        Listener::new(self.stream.into_inner(), self.quick_ack)
    }
}

/// Splits off the first complete frame. Returns its opcode, its payload and the remaining bytes.
fn split(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([first, length], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match length {
        126 => {
            let (length, rest) = rest.split_first_chunk()?;
            (u16::from_be_bytes(*length).into(), rest)
        }
        127 => {
            let (length, rest) = rest.split_first_chunk()?;
            (usize::try_from(u64::from_be_bytes(*length)).ok()?, rest)
        }
        length => (usize::from(*length), rest),
    };
    let (payload, others) = rest.split_at_checked(length)?;
    Some((first & 0x0f, payload, others))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };
    use tokio_tungstenite::MaybeTlsStream;

    use super::*;

    /// Builds a frame as a relay sends it.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            short @ ..126 => frame.push(u8::try_from(short).unwrap()),
            length @ ..=0xffff => {
                frame.push(126);
                frame.extend_from_slice(&u16::try_from(length).unwrap().to_be_bytes());
            }
            length => {
                frame.push(127);
                frame.extend_from_slice(&(length as u64).to_be_bytes());
            }
        }
        frame.extend_from_slice(payload);
        frame
    }

    async fn connected() -> (TcpStream, Listener) {
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(relay.local_addr().unwrap()).await.unwrap();
        (relay.accept().await.unwrap().0, Listener::new(MaybeTlsStream::Plain(client), true))
    }

    async fn listen(listener: &mut Listener, heard: &mut Vec<String>) -> io::Result<()> {
        let mut buffer = vec![0; READ];
        poll_fn(|cx| listener.poll_texts(cx, &mut buffer, |text| heard.push(text.to_owned()))).await
    }

    #[tokio::test]
    async fn texts_of_all_lengths_are_read_from_split_frames() {
        let (mut relay, mut listener) = connected().await;
        let texts = ["", "a", &"b".repeat(126), &"c".repeat(70_000), "d"].map(str::to_owned);
        let stream: Vec<u8> =
            texts.iter().flat_map(|text| frame(FINAL | TEXT, text.as_bytes())).collect();
        let mut heard = Vec::new();
        // Splits the stream within each part of a header and within a text.
        let mut from = 0;
        for to in [1, 3, 4, 6, 7, 8, 50, 140, 145, 300, 70_100, stream.len()] {
            relay.write_all(&stream[from..to]).await.unwrap();
            from = to;
            listen(&mut listener, &mut heard).await.unwrap();
        }
        while heard.len() < texts.len() {
            listen(&mut listener, &mut heard).await.unwrap();
        }
        assert_eq!(heard, texts);
    }

    #[tokio::test]
    async fn pings_are_answered_and_a_close_ends_the_connection() {
        let (mut relay, mut listener) = connected().await;
        relay.write_all(&frame(FINAL | PING, b"still there?")).await.unwrap();
        let mut heard = Vec::new();
        listen(&mut listener, &mut heard).await.unwrap();
        let mut pong = [0; 6 + 12];
        relay.read_exact(&mut pong).await.unwrap();
        assert_eq!(pong[..6], [FINAL | PONG, MASKED | 12, 0, 0, 0, 0]);
        assert_eq!(&pong[6..], b"still there?");
        relay.write_all(&frame(FINAL | CLOSE, &1_000_u16.to_be_bytes())).await.unwrap();
        let ended = listen(&mut listener, &mut heard).await.unwrap_err();
        assert_eq!((ended.kind(), heard.len()), (io::ErrorKind::ConnectionAborted, 0));
    }
}
