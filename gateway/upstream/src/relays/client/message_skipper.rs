//! Skips messages that are too long, on which the websocket library would end the connection. It gets an
//! empty binary message instead, which counts as malformed.

use std::io::{self, Cursor};

use bytes::BytesMut;
use tokio_tungstenite::tungstenite::protocol::frame::{FrameHeader, coding::OpCode};

/// A final binary frame without payload (RFC 6455 §5.2).
const SUBSTITUTE: [u8; 2] = [0x82, 0];

#[derive(Default)]
pub(super) struct MessageSkipper {
    max_message: u64,
    /// The HTTP answer has ended, and frames follow.
    is_upgraded: bool,
    /// The part of that answer, or of a frame's header, that has arrived.
    header: Vec<u8>,
    /// The current frame, and the bytes of its payload that are still to come.
    frame: Option<(FrameHeader, u64)>,
    /// The frames of the current message, and their size as far as they have announced it.
    message: BytesMut,
    size: u64,
    /// What the library may read.
    pub output: BytesMut,
}

impl MessageSkipper {
    pub fn new(max_message: u64) -> Self {
        Self { max_message, ..Self::default() }
    }

    /// Takes the next bytes of the connection.
    pub fn feed(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((first, rest)) = bytes.split_first() {
            if let Some((header, left)) = self.frame.take() {
                let count = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                let (payload, after) = bytes.split_at(count);
                self.advance(header, payload, left - count as u64);
                bytes = after;
            } else {
                self.read_header(*first)?;
                bytes = rest;
            }
        }
        Ok(())
    }

    fn read_header(&mut self, byte: u8) -> io::Result<()> {
        self.header.push(byte);
        if !self.is_upgraded {
            // The library limits the length of the answer, and stops reading after another status.
            self.output.extend_from_slice(&[byte]);
            let has_ended = self.header.ends_with(b"\n\r\n") || self.header.ends_with(b"\n\n");
            if has_ended && self.header.starts_with(b"HTTP/1.1 101") {
                (self.is_upgraded, self.header) = (true, Vec::new());
            }
            return Ok(());
        }
        let parsed = FrameHeader::parse(&mut Cursor::new(&self.header));
        let Some((header, length)) = parsed.map_err(io::Error::other)? else { return Ok(()) };
        let bytes = std::mem::take(&mut self.header);
        if matches!(header.opcode, OpCode::Data(_)) {
            self.size = self.size.saturating_add(length).saturating_add(bytes.len() as u64);
        }
        self.advance(header, &bytes, length);
        Ok(())
    }

    /// Takes bytes of a frame, of which `left` more will follow.
    fn advance(&mut self, header: FrameHeader, bytes: &[u8], left: u64) {
        let is_data = matches!(header.opcode, OpCode::Data(_));
        let is_too_long = self.size > self.max_message;
        if !is_data {
            self.output.extend_from_slice(bytes);
        } else if !is_too_long {
            self.message.extend_from_slice(bytes);
        }
        if left > 0 {
            self.frame = Some((header, left));
        } else if is_data && header.is_final {
            let message = std::mem::take(&mut self.message);
            self.output.extend_from_slice(if is_too_long { &SUBSTITUTE[..] } else { &message[..] });
            self.size = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_messages_are_replaced_however_the_stream_is_split() {
        let head: &[u8] = b"HTTP/1.1 101 OK\r\nA: b\r\n\r\n";
        let (short, ping): (&[u8], &[u8]) = (b"\x01\x01a\x80\x00", b"\x89\x01p");
        let (start, end): (&[u8], &[u8]) = (b"\x01\x04abcd", b"\x80\x04efgh");
        let input = [head, short, start, ping, end, short].concat();
        for size in 1..=input.len() {
            let mut skipper = MessageSkipper::new(10);
            input.chunks(size).for_each(|bytes| skipper.feed(bytes).unwrap());
            assert_eq!(
                skipper.output.to_vec(),
                [head, short, ping, &SUBSTITUTE[..], short].concat()
            );
        }
    }
}
