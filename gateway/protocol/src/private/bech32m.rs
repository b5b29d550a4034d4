//! Encodes secrets as text by Bech32m (BIP 350), whose checksum detects every single wrong character.

use bech32::{Bech32m, Hrp, primitives::decode::CheckedHrpstring};
use zeroize::Zeroizing;

/// The longest text for which the checksum is designed.
pub const MAX_CHARACTERS: usize = 1_023;

/// The last one stands for a quote in an encoding other than Unicode.
const QUOTES: &str = "\"'`‘’‚“”„«»‹›<>\u{fffd}";
/// A longer first line of a code fence is the beginning of the secret.
const MAX_LANGUAGE_BYTES: usize = 12;

/// Encodes bytes, or returns `None` if the text would be too long. `kind` is the prefix before the `1`.
pub fn encode(kind: &str, bytes: &[u8]) -> Option<Zeroizing<String>> {
    bech32::encode::<Bech32m>(Hrp::parse_unchecked(kind), bytes).ok().map(Zeroizing::new)
}

/// Whether a character is no part of a secret, because editors and mail programs add it when they save or wrap text.
fn is_spacing(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Returns the text without the quotes, backticks or code fence that people put around it.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim_matches(is_spacing);
    // The first line of a code fence may name a language.
    let fenced = text.strip_prefix("```").and_then(|rest| rest.split_once('\n'));
    let text = match fenced {
        Some((language, code)) if language.len() <= MAX_LANGUAGE_BYTES => code,
        _ => text,
    };
    let text = text.trim_end_matches(['.', ',']);
    text.trim_matches(|character| is_spacing(character) || QUOTES.contains(character))
}

/// Decodes a text of this kind, or returns `None` if it is mistyped. White space, line breaks and quotes around it
/// do not matter, and it may be written in capitals.
pub fn decode(kind: &str, text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut whole = Zeroizing::new(String::with_capacity(MAX_CHARACTERS));
    for character in unquoted(text).chars().filter(|c| !is_spacing(*c)) {
        if whole.len() >= MAX_CHARACTERS || !character.is_ascii() {
            return None;
        }
        whole.push(character);
    }
    let checked = CheckedHrpstring::new::<Bech32m>(&whole).ok()?;
    if checked.hrp() != Hrp::parse_unchecked(kind) {
        return None;
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_CHARACTERS));
    bytes.extend(checked.byte_iter());
    Some(bytes)
}

/// Whether a text begins with this prefix, which includes the `1`, or would without one typo in it.
pub fn has_similar_prefix(beginning: &str, text: &str) -> bool {
    let text = unquoted(text).as_bytes();
    let beginning = beginning.as_bytes();
    let begins = |start: &[u8]| {
        text.get(..start.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(start))
    };
    if begins(beginning) {
        return true;
    }
    // A typo in the prefix of a long word that is no likely topic name.
    let strange = text.iter().filter(|byte| !byte.is_ascii_alphanumeric()).count();
    if text.len() < 48 || strange > 1 {
        return false;
    }
    let without = |at: usize, text: &[u8]| [&text[..at], &text[at + 1..]].concat();
    let typed = &text[..=beginning.len()];
    let differ = beginning.iter().zip(typed).filter(|(a, b)| !a.eq_ignore_ascii_case(b)).count();
    let missing = (0..beginning.len()).any(|at| begins(&without(at, beginning)));
    let added = (0..typed.len()).any(|at| without(at, typed).eq_ignore_ascii_case(beginning));
    differ == 1 || missing || added
}
