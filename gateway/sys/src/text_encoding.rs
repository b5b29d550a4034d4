//! Decodes text files as editors and shells save them: UTF-8 or UTF-16, with or without a byte order mark.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The byte order, if the text is UTF-16. Without a mark, it must begin with ASCII characters.
pub fn utf16(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        // UTF-32.
        [0xff, 0xfe, 0, 0, ..] => None,
        [0xff, 0xfe, ..] | [9..127, 0, 9..127, 0, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] | [0, 9..127, 0, 9..127, ..] => Some(UTF_16BE),
        _ => None,
    }
}

/// The text with `\n` as line ends; `None` if it has another encoding.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, has_errors) = utf16(bytes).unwrap_or(UTF_8).decode_with_bom_removal(bytes);
    (!has_errors).then(|| text.replace("\r\n", "\n").replace('\r', "\n"))
}
