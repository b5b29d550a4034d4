//! Reads lines of limited length from a pipe.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

/// A line from a pipe.
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// Without the line break.
    Whole(Vec<u8>),
    /// The beginning of a line that is too long. The rest is skipped.
    Cut(Vec<u8>),
    /// The other end is closed.
    End,
}

/// Reads lines. Keeps a partly read line when a read is cancelled.
pub struct Lines<R> {
    reader: BufReader<R>,
    line: Vec<u8>,
    max: usize,
    /// The rest of a cut line must still be skipped.
    skips: bool,
    ended: bool,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    pub fn new(pipe: R, max: usize) -> Self {
        let reader = BufReader::new(pipe);
        Self { reader, line: Vec::new(), max, skips: false, ended: false }
    }

    pub const fn has_ended(&self) -> bool {
        self.ended
    }

    /// The next line that is not empty.
    ///
    /// # Errors
    /// When the pipe breaks.
    pub async fn next(&mut self) -> io::Result<Line> {
        loop {
            let bytes = self.reader.fill_buf().await?;
            if bytes.is_empty() {
                self.ended = true;
                let line = std::mem::take(&mut self.line);
                let is_line = !line.trim_ascii().is_empty() && !self.skips;
                return Ok(if is_line { Line::Whole(line) } else { Line::End });
            }
            let end = memchr::memchr(b'\n', bytes);
            let part = &bytes[..end.unwrap_or(bytes.len())];
            let fits = part.len() <= self.max.saturating_sub(self.line.len());
            if !self.skips {
                let room = self.max.saturating_sub(self.line.len()).min(part.len());
                self.line.extend_from_slice(&part[..room]);
            }
            let used = part.len() + usize::from(end.is_some());
            self.reader.consume(used);
            let was_skipping = self.skips;
            self.skips = end.is_none() && (was_skipping || !fits);
            if was_skipping {
                continue;
            }
            if !fits {
                return Ok(Line::Cut(std::mem::take(&mut self.line)));
            }
            if end.is_some() {
                let line = std::mem::take(&mut self.line);
                if !line.trim_ascii().is_empty() {
                    return Ok(Line::Whole(line));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_lines_are_cut_and_empty_ones_skipped() {
        let text = format!("\n \r\none\r\n{}\ntwo\n{}", "x".repeat(30_000), "y".repeat(10));
        let mut lines = Lines::new(text.as_bytes(), 10);
        assert_eq!(lines.next().await.unwrap(), Line::Whole(b"one\r".to_vec()));
        assert_eq!(lines.next().await.unwrap(), Line::Cut(b"xxxxxxxxxx".to_vec()));
        assert_eq!(lines.next().await.unwrap(), Line::Whole(b"two".to_vec()));
        assert_eq!(lines.next().await.unwrap(), Line::Whole(b"yyyyyyyyyy".to_vec()));
        assert_eq!(lines.next().await.unwrap(), Line::End);
        assert!(lines.has_ended());
    }
}
