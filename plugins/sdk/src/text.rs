//! Extracts the text that people read in an event. Raw content also has ciphertext, keys and invoices, in
//! which any short word occurs by chance.

use std::borrow::Cow;

use serde_json::Value;

use crate::{Event, references, traffic};

const MIN_IDENTIFIER_BYTES: usize = 32;
/// Lengths in base64: the initialization vector of NIP-04, and the shortest payload of NIP-44.
const IV_CHARS: usize = 24;
const MIN_NIP44_CHARS: usize = 132;

/// The text of an event, and the links that were taken out of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readable {
    /// In its original case. A space replaces each link, identifier and invoice.
    pub text: String,
    pub links: Vec<String>,
}

/// Returns the readable part of [`content`]. Of JSON, such as a profile, that is the string values.
pub fn readable(event: &Event) -> Readable {
    let content = content(event);
    let mut readable = Readable { text: String::with_capacity(content.len()), links: Vec::new() };
    // Clients show a note as it is, even if it is JSON.
    if event.kind != 1
        && content.starts_with(['{', '['])
        && let Ok(json) = serde_json::from_str::<Value>(&content)
    {
        readable.add_json(&json);
    } else {
        readable.add(&content);
    }
    readable
}

/// Returns the content of an event, or of the event inside a repost. It is empty for encrypted events, and
/// for requests to delete or to vanish, which no rule about text should stop.
pub fn content(event: &Event) -> Cow<'_, str> {
    let has_text = |event: &Event| !matches!(event.kind, 5 | 62) && !is_encrypted(event);
    match references::embedded(event).pop() {
        Some(inner) if has_text(&inner) => Cow::Owned(inner.content),
        None if has_text(event) => Cow::Borrowed(&event.content),
        _ => Cow::Borrowed(""),
    }
}

/// Returns whether the content is encrypted, judging by the kind or by its format.
pub fn is_encrypted(event: &Event) -> bool {
    match event.kind {
        1 => false,
        // Direct messages, seals, Marmot's group messages and gift wraps.
        4 | 13 | 445 | 1_059 | 21_059 => true,
        kind => traffic::is_signer_or_wallet(kind) || is_ciphertext(&event.content),
    }
}

/// Recognizes the payloads of NIP-04, and of NIP-44, whose version byte encodes as `A`.
fn is_ciphertext(text: &str) -> bool {
    let (payload, rest) = text.split_at(token_len(text));
    match rest.strip_prefix("?iv=") {
        Some(iv) => iv.len() == IV_CHARS && token_len(iv) == IV_CHARS,
        None => rest.is_empty() && payload.len() >= MIN_NIP44_CHARS && payload.starts_with('A'),
    }
}

impl Readable {
    fn add_json(&mut self, json: &Value) {
        match json {
            Value::String(text) if !is_ciphertext(text) => {
                self.add(text);
                self.text.push('\n');
            }
            Value::Array(values) => values.iter().for_each(|value| self.add_json(value)),
            Value::Object(fields) => fields.values().for_each(|value| self.add_json(value)),
            _ => {}
        }
    }

    /// Appends a text, with a space in place of each link and identifier.
    fn add(&mut self, text: &str) {
        // The text is appended up to `copied`, and searched up to `at`.
        let mut copied = 0;
        let mut at = 0;
        while let Some(gap) = text.as_bytes()[at..].iter().position(u8::is_ascii_alphanumeric) {
            let mut start = at + gap;
            at = start + token_len(&text[start..]);
            let token = &text[start..at];
            let rest = &text[at..];
            if rest.starts_with("://") || (token == "www" && rest.starts_with('.')) {
                // A word may run into the scheme.
                start += token.rfind("http").unwrap_or(0);
                at += link_len(rest);
                self.links.push(text[start..at].to_owned());
            } else if let Some(value) = rest.strip_prefix(':')
                && matches!(token, "nostr" | "lightning" | "bitcoin" | "cashu")
                && token_len(value) >= MIN_IDENTIFIER_BYTES
            {
                at += 1 + token_len(value);
            } else if !is_identifier(token.as_bytes()) {
                continue;
            }
            self.text.push_str(&text[copied..start]);
            self.text.push(' ');
            copied = at;
        }
        self.text.push_str(&text[copied..]);
    }
}

/// Counts the leading bytes that are in an alphabet of base64, which includes bech32 and hex.
fn token_len(text: &str) -> usize {
    let is_end = |byte: u8| {
        !(byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=' | b'-' | b'_'))
    };
    text.bytes().position(is_end).unwrap_or(text.len())
}

/// Measures the rest of a link. The link ends before the first non-ASCII character, because Chinese or Japanese may
/// follow without a space. As an exception, the host may have Latin letters like `ü`.
fn link_len(text: &str) -> usize {
    let is_in_host = |letter: char| {
        letter.is_ascii_alphanumeric()
            || matches!(letter, '.' | '-')
            || letter.is_alphabetic() && letter <= '\u{24f}'
    };
    let path = text.trim_start_matches("://").trim_start_matches(is_in_host);
    let is_end = |at: &usize| match &path.as_bytes()[*at..] {
        [b'"' | b'<' | b'>' | b')', ..] => true,
        // Another link follows, as in Markdown or in a list.
        [b']', b'(', ..] => true,
        [b',' | b';' | b'|', rest @ ..] => rest.starts_with(b"http"),
        rest => !rest[0].is_ascii_graphic(),
    };
    let path_start = text.len() - path.len();
    let end = path_start + (0..path.len()).find(is_end).unwrap_or(path.len());
    // Punctuation at the end belongs to the sentence.
    text[..end].trim_end_matches(['.', ',', ';', '!', '?', '\'', ']']).len()
}

/// Recognizes encoded bytes: unlike joined words, they mix letters with digits and have few separators.
fn is_identifier(token: &[u8]) -> bool {
    if token.len() < MIN_IDENTIFIER_BYTES {
        return false;
    }
    let is_mixed = |pair: &&[u8]| pair[0].is_ascii_alphabetic() && pair[1].is_ascii_digit();
    let mixed_pairs = token.windows(2).filter(is_mixed).take(3).count();
    let separators = token.iter().filter(|byte| !byte.is_ascii_alphanumeric());
    mixed_pairs == 3 && separators.count() <= token.len() / 8
}
