//! Reads the events of a file in chunks, from its start or from a saved position.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{ImportTotals, expansion::ExpansionLimit, resume::Position};
use crate::{
    cli::event_file::{
        compression::Reader,
        decode::decode,
        scanner::{Record, Scanner},
    },
    commands::events::IMPORT_PART,
};

/// Some events of the file.
#[derive(Default)]
pub(super) struct ImportChunk {
    /// One event per line.
    pub text: String,
    /// The line in the file where each of them begins.
    pub lines: Vec<u64>,
    /// Counts of the lines read, and of those that are invalid.
    pub sum: ImportTotals,
    /// All events before this position are in this chunk or an earlier one.
    pub end: Position,
}

pub(super) struct ChunkReader {
    scanner: Scanner,
    position: Position,
    /// Bytes read from the file, if they are not the text itself.
    encoded_bytes: Option<Arc<AtomicU64>>,
    expansion: Arc<ExpansionLimit>,
}

struct CountingReader(Reader, Arc<AtomicU64>);

impl Read for CountingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

impl ChunkReader {
    /// Without a file, it reads standard input. `path` and `sink` are for the messages of [`decode`].
    pub fn open(
        file: Option<File>,
        path: &Path,
        sink: &str,
        position: Position,
    ) -> io::Result<Self> {
        let expansion = Arc::<ExpansionLimit>::default();
        let input: Reader = match file {
            Some(mut file) if position.offset > 0 && position.text_offset.is_none() => {
                file.seek(SeekFrom::Start(position.offset))?;
                let scanner = Scanner::new(Box::new(file), position.line, position.offset);
                return Ok(Self { scanner, position, encoded_bytes: None, expansion });
            }
            Some(file) => Box::new(file),
            None => Box::new(io::stdin()),
        };
        let bytes = Arc::<AtomicU64>::default();
        let decoded = decode(Box::new(CountingReader(input, bytes.clone())), path, sink)?;
        let text = if decoded.is_compressed {
            expansion.apply(decoded.text, position.text_offset.unwrap_or(0))
        } else {
            decoded.text
        };
        let mut scanner = Scanner::new(text, 0, 0);
        while Some(scanner.offset()) < position.text_offset && scanner.step() {
            scanner.records.clear();
        }
        Ok(Self {
            scanner,
            position,
            encoded_bytes: (!decoded.is_plain).then_some(bytes),
            expansion,
        })
    }

    /// The next chunk; `None` at the end.
    pub fn next(&mut self) -> io::Result<Option<ImportChunk>> {
        let scanner = &mut self.scanner;
        let mut chunk = ImportChunk {
            text: String::with_capacity(IMPORT_PART + (64 << 10)),
            ..ImportChunk::default()
        };
        let mut has_more = true;
        while chunk.text.len() < IMPORT_PART {
            match scanner.records.pop_front() {
                Some(record) => {
                    self.expansion.count(&record);
                    chunk.add(record);
                }
                None if has_more => has_more = scanner.step(),
                None => break,
            }
        }
        scanner.skip_line_end();
        let before = self.position;
        // The position cannot move past events that did not fit.
        if scanner.records.is_empty() {
            let encoded = self.encoded_bytes.as_ref().map(|bytes| bytes.load(Ordering::Relaxed));
            let can_seek = encoded.is_none() && scanner.is_between_lines();
            self.position = Position {
                line: scanner.lines(),
                offset: encoded.unwrap_or(scanner.offset()),
                text_offset: (!can_seek).then(|| scanner.offset()),
            };
        }
        chunk.end = self.position;
        chunk.sum.lines = chunk.end.line.saturating_sub(before.line);
        if chunk.text.is_empty() && chunk.sum.lines + chunk.sum.counts.refused == 0 {
            return scanner.take_error().map_or(Ok(None), Err);
        }
        // The rest of a file that ends too early may be added later.
        if !has_more && scanner.has_failed() {
            chunk.end = before;
        }
        Ok(Some(chunk))
    }
}

impl ImportChunk {
    fn add(&mut self, Record { line, json, is_event }: Record) {
        self.sum.has_events |= is_event;
        match json {
            Ok(json) => {
                self.text.push_str(&json);
                self.text.push('\n');
                self.lines.push(line);
            }
            Err(why) => self.sum.refuse(line, &format!("invalid: {why}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{commands::events::IMPORT_LINE, protocol::limits::MAX_EVENT_BYTES};

    fn chunks(bytes: &[u8], from: Position) -> Vec<ImportChunk> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let mut reader = ChunkReader::open(file.reopen().ok(), file.path(), "", from).unwrap();
        std::iter::from_fn(|| reader.next().unwrap()).collect()
    }

    fn event(length: usize) -> String {
        format!(r#"{{"sig":"{}"}}"#, "x".repeat(length))
    }

    #[test]
    fn long_lines_are_skipped_and_line_numbers_stay_correct() {
        let mut text = format!("{}\r\n\n{}\n", event(1), event(2 * IMPORT_LINE)).into_bytes();
        text.extend(b"{\"sig\":\"\xff\"}\n{\"sig\":1}");
        let [chunk] = &chunks(&text, Position::default())[..] else { panic!() };
        assert_eq!(
            (&chunk.lines[..], chunk.sum.lines, chunk.sum.counts.refused),
            (&[1, 5][..], 5, 2)
        );
        assert_eq!(chunk.sum.first, Some((3, "invalid: the event is too long".to_owned())));
        assert_eq!(chunk.end, Position { line: 5, offset: text.len() as u64, text_offset: None });
    }

    /// `export` writes such lines.
    #[test]
    fn the_largest_valid_event_fits_in_a_line() {
        let line = event(MAX_EVENT_BYTES) + "\n";
        assert!(chunks(line.as_bytes(), Position::default())[0].text == line);
    }

    #[test]
    fn every_form_continues_after_every_chunk() {
        let events: Vec<_> = (10_000..10_300).map(event).collect();
        let lines = events.join("\n") + "\n";
        let text =
            |chunks: &[ImportChunk]| String::from_iter(chunks.iter().map(|chunk| &*chunk.text));
        for file in [
            lines.clone().into_bytes(),
            zstd::encode_all(lines.as_bytes(), 1).unwrap(),
            format!("[{}]", events.join(",")).into_bytes(),
            format!("{{\"events\":[\n{}\n],\n\"count\":300}}", events.join(",\n")).into_bytes(),
        ] {
            let all = chunks(&file, Position::default());
            assert!(all.len() == 3 && text(&all) == lines);
            for (done, chunk) in all.iter().enumerate() {
                let rest = chunks(&file, chunk.end);
                assert!(text(&rest) == text(&all[done + 1..]));
                assert!(rest.iter().all(|chunk| chunk.sum.counts.refused == 0));
            }
        }
    }

    #[test]
    fn a_compressed_file_without_events_is_not_read_to_its_end() {
        let frame = zstd::encode_all(&vec![b'x'; 1 << 20][..], 1).unwrap();
        let start = zstd::encode_all(&b"{\"a\":\""[..], 1).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [start, frame.repeat(4_096)].concat()).unwrap();
        let mut reader =
            ChunkReader::open(file.reopen().ok(), file.path(), "", Position::default()).unwrap();
        let error = std::iter::repeat_with(|| reader.next()).take(3).find_map(Result::err).unwrap();
        assert!(error.to_string().contains("64 MiB"), "{error}");
        assert!(reader.scanner.offset() < 65 << 20);
    }
}
