//! Keeps the start and the end of a message that is too large, so that its refusal can name the subscription or
//! the event. The websocket library reports only the size, so this follows the frames beside it.

use std::io::Cursor;

use memchr::memmem;
use tokio_tungstenite::tungstenite::protocol::frame::{FrameHeader, coding::OpCode};

/// Bytes that are kept of each end.
const KEPT: usize = 512;
/// Begins the id of an event. With sorted keys, it lies between the content and the tags.
const ID_KEY: &[u8] = b"\"id\":";
/// That key, its value and some white space.
const ID_FIELD: usize = 80;
/// The longest frame header (RFC 6455 §5.2).
const MAX_HEADER: usize = 14;

#[derive(Default)]
pub(super) struct OversizedExcerpt {
    max_message: u64,
    /// The part of a header that has arrived.
    header: Vec<u8>,
    frame: Option<Frame>,
    /// Size of the current message, as far as its frames have announced it.
    size: u64,
    excerpt: Vec<u8>,
    /// The first id field, if it begins before the kept end.
    id_field: Vec<u8>,
    is_complete: bool,
}

struct Frame {
    header: FrameHeader,
    length: u64,
    read: u64,
}

impl OversizedExcerpt {
    pub fn new(max_message: usize) -> Self {
        Self { max_message: max_message as u64, ..Self::default() }
    }

    /// Whether nothing more is needed: an oversized message has ended, or the stream is invalid.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&[&self.excerpt[..], &self.id_field[..]].concat()).into_owned()
    }

    /// Takes the next bytes of the stream.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        while !self.is_complete
            && let Some(mut frame) = self.frame.take().or_else(|| self.read_header(&mut bytes))
        {
            let left = usize::try_from(frame.length - frame.read).unwrap_or(usize::MAX);
            let (payload, rest) = bytes.split_at(left.min(bytes.len()));
            bytes = rest;
            let is_data = matches!(frame.header.opcode, OpCode::Data(_));
            if is_data && (self.size > self.max_message || !frame.header.is_final) {
                self.keep(&frame, payload);
            }
            frame.read += payload.len() as u64;
            if frame.read < frame.length {
                self.frame = Some(frame);
                return;
            }
            if is_data && frame.header.is_final {
                self.is_complete = self.size > self.max_message;
                if !self.is_complete {
                    (self.size, self.excerpt, self.id_field) = (0, Vec::new(), Vec::new());
                }
            }
        }
    }

    fn read_header(&mut self, bytes: &mut &[u8]) -> Option<Frame> {
        let before = self.header.len();
        self.header.extend_from_slice(&bytes[..bytes.len().min(MAX_HEADER - before)]);
        let mut cursor = Cursor::new(&self.header);
        let parsed = FrameHeader::parse(&mut cursor);
        self.is_complete = parsed.is_err();
        let (header, length) = parsed.ok()??;
        *bytes = &bytes[cursor.position() as usize - before..];
        self.header.clear();
        if matches!(header.opcode, OpCode::Data(_)) {
            self.size = self.size.saturating_add(length);
        }
        Some(Frame { header, length, read: 0 })
    }

    fn keep(&mut self, frame: &Frame, payload: &[u8]) {
        let mask = frame
            .header
            .mask
            .unwrap_or_default()
            .into_iter()
            .cycle()
            .skip((frame.read % 4) as usize);
        self.excerpt.extend(payload.iter().zip(mask).map(|(byte, mask)| byte ^ mask));
        if self.excerpt.len() > 2 * KEPT {
            let end = self.excerpt.len() - KEPT;
            if self.id_field.is_empty()
                && let Some(at) = memmem::find(&self.excerpt, ID_KEY).filter(|at| *at < end)
            {
                self.id_field = self.excerpt[at..at + ID_FIELD].to_vec();
            }
            self.excerpt.drain(KEPT..end);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::protocol::frame::{Frame, coding::Data};

    use super::*;

    #[test]
    fn both_ends_are_kept_however_the_stream_is_split() {
        let long: String = (0..1_000).map(|n| n.to_string()).collect();
        let data = |text: &str, code, is_final| {
            Frame::message(text.to_owned(), OpCode::Data(code), is_final)
        };
        let mut stream = Vec::new();
        for mut frame in [
            data("short", Data::Text, false),
            data("", Data::Continue, true),
            data(&long[..7], Data::Text, false),
            Frame::ping("ping"),
            data(&long[7..], Data::Continue, true),
            data("next", Data::Text, true),
        ] {
            frame.header_mut().mask = Some([1, 2, 3, 4]);
            frame.format(&mut stream).unwrap();
        }
        for size in (1..20).chain([512, 9_999]) {
            let mut excerpt = OversizedExcerpt::new(2_000);
            stream.chunks(size).for_each(|bytes| excerpt.feed(bytes));
            assert!(excerpt.is_complete());
            assert_eq!(excerpt.text(), [&long[..KEPT], &long[long.len() - KEPT..]].concat());
        }
    }
}
