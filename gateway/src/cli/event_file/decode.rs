//! Recognizes a file by its first bytes. Decodes it to UTF-8 text, or names a command that does.

use std::{
    io::{self, Cursor, Read},
    path::Path,
};

use encoding_rs_io::DecodeReaderBytesBuilder;
use memchr::memmem;

use super::compression::{Compression, Reader};
use crate::{
    protocol::{Event, compute_id},
    text_encoding,
};

/// Bytes by which a file is recognized.
const HEAD_BYTES: u64 = 128 << 10;
/// Browsers sometimes save a compressed file compressed again.
const MAX_LAYERS: usize = 2;

pub struct Decoded {
    pub text: Reader,
    /// The text is the input itself, so both have the same offsets.
    pub is_plain: bool,
    pub is_compressed: bool,
}

/// Decompresses the input and converts UTF-16. `path` is for messages, and `sink` ends the shell command
/// that they suggest.
///
/// # Errors
/// When it cannot be read, or has a format that needs another program.
pub fn decode(mut input: Reader, path: &Path, sink: &str) -> io::Result<Decoded> {
    for layer in 0..=MAX_LAYERS {
        let mut head = Vec::new();
        if let Err(error) = input.by_ref().take(HEAD_BYTES).read_to_end(&mut head) {
            // zstd has no other way to tell its errors apart.
            if !error.to_string().contains("requires too much memory") {
                return Err(error);
            }
            let file = shell_word(path);
            return Err(io::Error::other(format!(
                "it is compressed with zstd --long; run: zstd -dc --long=31 {file} {sink}"
            )));
        }
        input = Box::new(Cursor::new(head.clone()).chain(input));
        if let Some(compression) = Compression::of_content(&head) {
            input = compression.decoder(input)?;
        } else if let Some(encoding) = text_encoding::utf16(&head) {
            let text = DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(input);
            return Ok(Decoded { text: Box::new(text), is_plain: false, is_compressed: layer > 0 });
        } else if let Some(advice) = advice(&head, path, sink, layer > 0) {
            return Err(io::Error::other(advice));
        } else {
            return Ok(Decoded { text: input, is_plain: layer == 0, is_compressed: layer > 0 });
        }
    }
    Err(io::Error::other("it is compressed more than twice; decompress it first"))
}

/// Quotes the path for a shell. Standard input gets a placeholder.
fn shell_word(path: &Path) -> String {
    if path == Path::new("-") {
        "FILE".to_owned()
    } else {
        format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
    }
}

/// What to do with a format that cannot be read directly.
fn advice(head: &[u8], path: &Path, sink: &str, is_compressed: bool) -> Option<String> {
    let has = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    let contains = |text: &[u8]| memmem::find(head, text).is_some();
    let is_tar = has(257, b"ustar\0") || has(257, b"ustar  \0");
    let needs_unpacking = is_compressed && !is_tar;
    let file = if needs_unpacking { "FILE".to_owned() } else { shell_word(path) };
    let (format, command) = if is_tar {
        ("a tar archive, which may have private files, too", format!("tar -xOf {file}"))
    } else if has(0, b"PK\x03\x04") {
        if contains(b"[Content_Types].xml")
            || contains(b"xl/worksheets/")
            || contains(b"vnd.oasis.opendocument")
        {
            return Some("it is an office document; save it as CSV or text in UTF-8".to_owned());
        }
        ("a zip archive, which may have private files, too", format!("unzip -p {file}"))
    } else if has(0, b"BZh") && has(4, b"1AY&SY") {
        ("compressed with bzip2", format!("bzip2 -dc {file}"))
    } else if has(0, b"7z\xbc\xaf") {
        ("a 7z archive", format!("7z x -so {file}"))
    } else if has(16, b"\xde\xc0\xef\xbe") {
        ("an LMDB database, perhaps of strfry", "strfry export".to_owned())
    } else if has(0, b"SQLite format 3\0") {
        if !contains(b"event_hash") {
            return Some(format!(
                "it is an SQLite database; export its events with the program that wrote it, or, \
                 for a backup of a gateway, run: nostr-gateway restore {file}"
            ));
        }
        let query = "SELECT content FROM event WHERE hidden IS NOT 1";
        ("an SQLite database of nostr-rs-relay", format!("sqlite3 -readonly {file} '{query}'"))
    } else if has_doubled_backslashes(head) {
        (
            "output of PostgreSQL's COPY (psql), with doubled backslashes",
            format!(r"sed 's/\\\\/\\/g' {file}"),
        )
    } else if head.contains(&0) && !contains(b"\"sig\"") {
        return Some(
            "it is not a text file, and not one compressed with gzip, zstd or xz".to_owned(),
        );
    } else {
        return None;
    };
    let first = if needs_unpacking { "decompress it and " } else { "" };
    Some(format!("it is {format}; {first}run: {command} {sink}"))
}

/// Whether all backslashes are doubled, and an event has the right id only without that.
fn has_doubled_backslashes(head: &[u8]) -> bool {
    let text = String::from_utf8_lossy(head);
    let mut escaped = text
        .lines()
        .filter_map(|line| line.get(line.find('{')?..=line.rfind('}')?))
        .filter(|json| json.contains('\\'));
    escaped.clone().all(|json| !json.replace(r"\\", "").contains('\\'))
        && escaped.any(|json| {
            Event::parse(&json.replace(r"\\", r"\"))
                .is_ok_and(|event| compute_id(&event) == event.id)
        })
}
