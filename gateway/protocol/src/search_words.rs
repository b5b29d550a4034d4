//! Splits texts into words for the search index: in lower case, each followed by a space.
//!
//! Stored texts and searches are treated alike. URLs lose their scheme and query, identifiers and encoded
//! data are left out, and in scripts without spaces each character is a word. The index itself ignores
//! accents.

/// Maximum length of a word of ASCII letters and digits. Longer ones are keys, ids or encoded data.
const MAX_WORD: usize = 32;

/// Appends the words of a text.
pub fn append_words(text: &str, out: &mut String) {
    for piece in text.split_whitespace() {
        append_piece(piece, out);
    }
}

fn append_piece(mut piece: &str, out: &mut String) {
    // True for most words: only references and URLs have a colon.
    if !piece.as_bytes().contains(&b':') {
        return append_plain(piece, out);
    }
    while let Some(at) = piece.find("nostr:") {
        // A reference to an event or a key (NIP-21). The text around it is kept.
        let (before, reference) = (&piece[..at], &piece[at + "nostr:".len()..]);
        let end = reference.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(reference.len());
        append_plain(before, out);
        // Shorter ones are not references.
        if end < 20 {
            append_plain(&piece[at..at + "nostr:".len() + end], out);
        }
        piece = &reference[end..];
    }
    let address = ["https://", "http://"]
        .iter()
        .find_map(|scheme| piece.find(scheme).map(|at| (at, scheme.len())));
    match address {
        Some((at, scheme)) => {
            let rest = &piece[at + scheme..];
            let end = rest.find(['?', '#']).unwrap_or(rest.len());
            append_plain(&piece[..at], out);
            append_plain(&rest[..end], out);
        }
        None => append_plain(piece, out),
    }
}

fn append_plain(piece: &str, out: &mut String) {
    let mut start = out.len();
    // Whether the current word has only ASCII letters and digits.
    let mut ascii = true;
    let end_word = |out: &mut String, start: &mut usize, ascii: &mut bool| {
        if out.len() > *start {
            if *ascii && out.len() - *start > MAX_WORD {
                out.truncate(*start);
            } else {
                out.push(' ');
            }
        }
        (*start, *ascii) = (out.len(), true);
    };
    for c in piece.chars() {
        if c.is_ascii() {
            if c.is_ascii_alphanumeric() {
                out.push(c.to_ascii_lowercase());
            } else {
                end_word(out, &mut start, &mut ascii);
            }
        } else if stands_alone(c) {
            end_word(out, &mut start, &mut ascii);
            out.push(c);
            ascii = false;
            end_word(out, &mut start, &mut ascii);
        } else if c.is_alphanumeric() || is_mark(c) {
            out.extend(c.to_lowercase());
            ascii = false;
        } else {
            end_word(out, &mut start, &mut ascii);
        }
    }
    end_word(out, &mut start, &mut ascii);
}

/// Characters of scripts without spaces between words: kana, Han ideographs, bopomofo.
const fn stands_alone(c: char) -> bool {
    matches!(c,
        '\u{3005}'..='\u{3007}' | '\u{3040}'..='\u{30FF}' | '\u{3100}'..='\u{312F}'
        | '\u{31A0}'..='\u{31BF}' | '\u{31F0}'..='\u{31FF}' | '\u{3400}'..='\u{4DBF}'
        | '\u{4E00}'..='\u{9FFF}' | '\u{F900}'..='\u{FAFF}' | '\u{FF66}'..='\u{FF9F}'
        | '\u{20000}'..='\u{323AF}')
}

/// Marks that belong to the preceding letter: accents, and signs of Indic scripts that
/// `char::is_alphanumeric` does not include.
const fn is_mark(c: char) -> bool {
    matches!(c,
        '\u{0300}'..='\u{036F}' | '\u{0900}'..='\u{0DFF}' | '\u{0E31}'..='\u{0E4E}'
        | '\u{0EB1}'..='\u{0ECD}' | '\u{1000}'..='\u{109F}' | '\u{1780}'..='\u{17D3}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> String {
        let mut out = String::new();
        append_words(text, &mut out);
        out
    }

    #[test]
    fn texts_are_split_into_normalized_words() {
        assert_eq!(words("Hello, World!"), "hello world ");
        assert_eq!(words("Grüße ÉTÉ"), "grüße été ");
        assert_eq!(
            words("see https://www.a.example/cats.jpg?w=1&h=2#x now"),
            "see www a example cats jpg now "
        );
        assert_eq!(words(&format!("a {} b", "0123456789abcdef".repeat(4))), "a b ");
        assert_eq!(words(&format!("hi nostr:npub1{}, bye", "q".repeat(58))), "hi bye ");
        assert_eq!(words("nostr:rocks"), "nostr rocks ");
        assert_eq!(words("日本語 text かな"), "日 本 語 text か な ");
        assert_eq!(words("हिन्दी"), "हिन्दी ");
        assert_eq!(words("❤️🔥 \u{0} \u{7}"), "");
        // Recursion for each reference would overflow the stack here.
        assert_eq!(words(&"nostr:".repeat(80_000)).len(), 6 * 80_000);
        // The maximum length applies only to ASCII words.
        assert_eq!(words(&"я".repeat(40)), format!("{} ", "я".repeat(40)));
    }
}
