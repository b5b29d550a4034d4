//! Splits texts into words for the search index: in plain spelling, each followed by a space.
//!
//! Stored texts and searches are treated alike. A key, an id, an invoice or a parameter of a link becomes one
//! word, its digest. In scripts without spaces each letter is a word, so that a search finds any sequence of
//! them as a phrase.
//!
//! A change of the result needs a new `FORMAT` of the index.

mod identifiers;
mod links;
mod spelling;
#[cfg(test)]
mod tests;

pub(crate) use identifiers::{MAX_WORD, SCHEMES};
pub use links::LINK_END;
pub(crate) use links::shorter_links;
use spelling::{is_hangul_letter, is_mark};

/// Stands for the space between Korean words, so that no match spans two of them. Texts cannot contain it as a
/// word, because it is a character for private use.
pub const GAP: &str = "\u{E000}";

/// Appends the words of a text.
pub fn append_words(text: &str, out: &mut String) {
    for piece in text.split_whitespace() {
        // True for most pieces: only links and identifiers have one of these.
        if !piece.bytes().any(|byte| matches!(byte, b':' | b'/' | b'.')) {
            append_plain(piece, out);
        } else if !identifiers::append_address(piece, out) {
            // Schemes may be in upper case, as in QR codes.
            links::append_with_links(&piece.to_ascii_lowercase(), out);
        }
    }
}

/// Appends a text without links, in which schemes are in lower case.
fn append_without_schemes(text: &str, out: &mut String) {
    let mut parts = text.split(':').peekable();
    while let Some(part) = parts.next() {
        let next = parts.peek().copied().unwrap_or_default();
        append_with_mail_addresses(identifiers::without_scheme(part, next), out);
    }
}

/// The words of `name@domain` are followed by its digest. So a part finds it, and the whole finds no other.
fn append_with_mail_addresses(text: &str, out: &mut String) {
    let mut appended = 0;
    for address in identifiers::mail_addresses(text) {
        append_plain(&text[appended..address.end], out);
        appended = address.end;
        identifiers::append_digest(&text[address], out);
    }
    append_plain(&text[appended..], out);
}

fn append_plain(piece: &str, out: &mut String) {
    if !piece.is_ascii() {
        return split(spelling::plain(piece).chars(), out);
    }
    for word in piece.split(|c: char| !c.is_ascii_alphanumeric()) {
        let start = out.len();
        out.push_str(word);
        out[start..].make_ascii_lowercase();
        end_word(out, start);
    }
}

fn split(chars: impl Iterator<Item = char>, out: &mut String) {
    // Where the current word begins, and whether it is a letter that stands alone.
    let (mut start, mut is_alone) = (out.len(), false);
    for c in chars {
        if is_mark(c) {
            if out.len() > start {
                out.push(c);
            }
        } else if !c.is_alphanumeric() {
            start = end_word(out, start);
        } else {
            let begins_word = out.len() == start;
            let was_alone = std::mem::replace(&mut is_alone, stands_alone(c));
            if was_alone || is_alone {
                start = end_word(out, start);
            }
            if begins_word && is_hangul(c) && out.trim_end().ends_with(is_hangul) {
                out.push_str(GAP);
                start = end_word(out, start);
            }
            out.push(c);
        }
    }
    end_word(out, start);
}

/// Ends the word that begins at `start`, if there is one. Returns where the next one begins.
fn end_word(out: &mut String, start: usize) -> usize {
    if identifiers::is_identifier(&out[start..]) {
        let word = out.split_off(start);
        identifiers::append_identifier(&word, out);
    } else if out.len() > start {
        out.push(' ');
    }
    out.len()
}

/// Letters of scripts without spaces between words, and of Korean, where particles are attached to words.
fn stands_alone(c: char) -> bool {
    let is_unspaced = matches!(c,
        // Thai and Lao, Myanmar, Khmer, Tai scripts, Balinese, Javanese.
        '\u{0E00}'..='\u{0EFF}' | '\u{1000}'..='\u{109F}' | '\u{1780}'..='\u{17FF}'
        | '\u{1950}'..='\u{19DF}' | '\u{1A20}'..='\u{1AAF}' | '\u{1B00}'..='\u{1B7F}'
        | '\u{A980}'..='\u{A9FF}' | '\u{AA60}'..='\u{AADF}'
        // Kana, bopomofo, Han ideographs, Yi.
        | '\u{3005}'..='\u{3007}' | '\u{3040}'..='\u{312F}' | '\u{31A0}'..='\u{31BF}'
        | '\u{31F0}'..='\u{31FF}' | '\u{3400}'..='\u{A48F}' | '\u{F900}'..='\u{FAFF}'
        | '\u{20000}'..='\u{323AF}');
    // Their digits form numbers.
    is_unspaced && c.is_alphabetic() || is_hangul(c)
}

/// Syllables, and the single letters of chats.
const fn is_hangul(c: char) -> bool {
    matches!(c, '\u{AC00}'..='\u{D7A3}') || is_hangul_letter(c)
}
