//! Reads the EVENT messages to publish from the cache file, one at a time. A million of them in memory would
//! leave less for a relay on the same machine.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use tokio_tungstenite::tungstenite::Utf8Bytes;

/// The open cache file. All connections read from it in turn.
pub struct Frames(BufReader<File>);

/// Number of hexadecimal digits that identify an event in flight.
pub const SHORT_ID: usize = 16;

/// The first digits of an event id.
pub type ShortId = [u8; SHORT_ID];

/// An EVENT message to publish.
#[derive(Debug, Clone)]
pub struct EventFrame {
    pub id: ShortId,
    pub text: Utf8Bytes,
}

pub fn short_id(id: &str) -> Option<ShortId> {
    id.as_bytes().first_chunk().copied()
}

impl EventFrame {
    /// Parses an EVENT message that starts with the id.
    pub fn new(text: String) -> Option<Self> {
        let id = text.strip_prefix("[\"EVENT\",{\"id\":\"").and_then(short_id)?;
        Some(Self { id, text: text.into() })
    }
}

impl Frames {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(BufReader::with_capacity(1 << 18, File::open(path)?)))
    }

    /// Returns the next message, or `None` at the end.
    ///
    /// # Errors
    /// When the file cannot be read or is damaged.
    pub fn next(&mut self) -> io::Result<Option<EventFrame>> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        line.truncate(line.trim_end().len());
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, "the cached events are damaged");
        EventFrame::new(line).map(Some).ok_or_else(damaged)
    }
}

/// The event in an EVENT message.
pub fn event_json(frame: &str) -> Option<&str> {
    frame.strip_prefix("[\"EVENT\",")?.strip_suffix(']')
}
