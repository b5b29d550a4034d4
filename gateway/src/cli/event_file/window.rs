//! A read buffer that also keeps what was read since a mark, up to a limit.

use std::io::{self, Read};

use super::compression::Reader;

const READ_BYTES: u64 = 256 << 10;

pub struct Window {
    /// `None` after its end.
    input: Option<Reader>,
    /// The error that ended the input.
    pub error: Option<io::Error>,
    bytes: Vec<u8>,
    /// Offset of `bytes[0]` in the input.
    base: u64,
    next: usize,
    /// Bytes from this offset on are kept, but not more than `max_kept`.
    pub mark: u64,
    max_kept: u64,
}

impl Window {
    pub fn new(input: Reader, offset: u64, max_kept: usize) -> Self {
        Self {
            input: Some(input),
            error: None,
            bytes: Vec::new(),
            base: offset,
            next: 0,
            mark: offset,
            max_kept: max_kept as u64,
        }
    }

    pub fn offset(&self) -> u64 {
        self.base + self.next as u64
    }

    /// The next bytes: at least this many, unless the input ends.
    pub fn peek(&mut self, wanted: usize) -> &[u8] {
        if self.bytes.len() - self.next < wanted {
            self.fill();
        }
        &self.bytes[self.next..]
    }

    pub fn consume(&mut self, count: usize) {
        self.next += count;
    }

    /// The bytes that were consumed since an offset; `None` if they exceed the limit.
    pub fn since(&self, start: u64) -> Option<&[u8]> {
        let index = usize::try_from(start.checked_sub(self.base)?).ok()?;
        self.bytes.get(index..self.next).filter(|bytes| bytes.len() as u64 <= self.max_kept)
    }

    fn fill(&mut self) {
        let Some(mut input) = self.input.take() else { return };
        let keep = self.mark.max(self.offset().saturating_sub(self.max_kept));
        let unused = usize::try_from(keep.saturating_sub(self.base)).unwrap_or(0);
        // Not for less, so that each byte is moved only a few times.
        if unused >= self.bytes.len() / 4 {
            self.bytes.drain(..unused);
            self.base += unused as u64;
            self.next -= unused;
        }
        match input.by_ref().take(READ_BYTES).read_to_end(&mut self.bytes) {
            Ok(read) => self.input = (read as u64 == READ_BYTES).then_some(input),
            Err(error) => self.error = Some(error),
        }
    }
}
