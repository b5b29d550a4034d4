//! Keys, ids, addresses and invoices. Each is one word, which is the same for all ways of writing it.

use std::ops::Range;

use sha2::{Digest, Sha256};

use crate::{EventId, PublicKey, hex, nip19::Address};

/// Begins a digest, so that no prefix of an ordinary word matches it. It is a character for private use.
pub(super) const DIGEST: char = '\u{E001}';
const DIGEST_BYTES: usize = 6;

/// Longer words of ASCII letters and digits may be keys, ids or encoded data.
pub(crate) const MAX_WORD: usize = 32;
/// From this length on they are, also without a digit.
const MIN_WITHOUT_DIGIT: usize = 64;
/// A scheme is recognized before this many letters and digits. Old Bitcoin addresses have 26.
const MIN_AFTER_SCHEME: usize = 20;

/// People write identifiers with and without these.
pub(crate) const SCHEMES: [&str; 5] = ["nostr", "lightning", "bitcoin", "cashu", "mailto"];

pub(super) fn is_identifier(word: &str) -> bool {
    word.len() > MAX_WORD
        && word.is_ascii()
        && (word.len() >= MIN_WITHOUT_DIGIT || word.contains(|c: char| c.is_ascii_digit()))
}

/// Appends a word for which [`is_identifier`] holds. The forms of NIP-19 differ in their hints, so they are decoded.
pub(super) fn append_identifier(word: &str, out: &mut String) {
    let decode = || {
        let key = PublicKey::from_text(word).map(|key| key.to_string());
        key.or_else(|| EventId::from_text(word).map(|id| id.to_string()))
            .or_else(|| Address::from_text(word).map(|address| address.to_string()))
    };
    let decoded = word.starts_with('n').then(decode).flatten();
    append_digest(decoded.as_deref().unwrap_or(word), out);
}

/// Appends a piece that is the value of an `a` tag. Returns whether it is one.
pub(super) fn append_address(piece: &str, out: &mut String) -> bool {
    let has_kind = piece.starts_with(|c: char| c.is_ascii_digit());
    let address = has_kind.then(|| Address::from_text(piece)).flatten();
    address.inspect(|address| append_digest(&address.to_string(), out)).is_some()
}

pub(super) fn append_digest(text: &str, out: &mut String) {
    out.push(DIGEST);
    out.push_str(&hex::encode(&Sha256::digest(text)[..DIGEST_BYTES]));
    out.push(' ');
}

/// The text before a colon, without its end if that is the scheme of an identifier or of `name@domain`.
pub(super) fn without_scheme<'t>(before: &'t str, after: &str) -> &'t str {
    let length = after.bytes().take_while(u8::is_ascii_alphanumeric).count();
    if length < MIN_AFTER_SCHEME && !after.contains('@') {
        return before;
    }
    SCHEMES.iter().find_map(|scheme| before.strip_suffix(scheme)).unwrap_or(before)
}

/// Where a text has `name@domain`, as for mail, NIP-05 and Lightning.
pub(super) fn mail_addresses(text: &str) -> impl Iterator<Item = Range<usize>> {
    let is_in_domain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-');
    let is_in_name = move |c: char| is_in_domain(c) || matches!(c, '_' | '+');

    text.match_indices('@').filter_map(move |(at, _)| {
        let before = text[..at].trim_end_matches(is_in_name).len();
        let name = text[before..at].trim_start_matches(['.', '-']);
        let after = &text[at + 1..];
        let domain = after[..after.find(|c| !is_in_domain(c)).unwrap_or(after.len())]
            .trim_end_matches(['.', '-']);
        (!name.is_empty() && domain.contains('.')).then(|| at - name.len()..at + 1 + domain.len())
    })
}
