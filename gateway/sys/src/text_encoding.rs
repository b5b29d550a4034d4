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

/// Whether a character looks like a space or like nothing, and is neither.
pub fn is_invisible(c: char) -> bool {
    (c.is_whitespace() || crate::terminal::is_control(c)) && !matches!(c, ' ' | '\t' | '\n' | '\r')
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}')
}

/// Names an invisible character in the line of a syntax error, to be appended to its message.
pub fn invisible_hint(text: &str, error: Option<std::ops::Range<usize>>) -> String {
    let found = error.and_then(|span| {
        let start = text.get(..span.start)?.rfind('\n').map_or(0, |end| end + 1);
        text[start..].lines().next()?.chars().zip(1..).find(|(c, _)| is_invisible(*c))
    });
    found.map_or_else(String::new, |(c, column)| {
        format!("; column {column} has the invisible character U+{:04X}: remove it", u32::from(c))
    })
}

/// The text with `\n` as line ends; `None` if it has another encoding.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, has_errors) = utf16(bytes).unwrap_or(UTF_8).decode_with_bom_removal(bytes);
    (!has_errors).then(|| text.replace("\r\n", "\n").replace('\r', "\n"))
}
