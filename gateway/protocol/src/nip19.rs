//! Keys and ids as people copy them from clients: `npub1…`, `note1…` and the like (NIP-19, NIP-21).

use bech32::{Bech32, Checksum, primitives::decode::CheckedHrpstring};
use serde_json::Value;

use crate::{EventId, PublicKey, hex};

/// Bech32 without its limit of 1,023 characters, which identifiers with many relay hints exceed.
enum LongBech32 {}

impl Checksum for LongBech32 {
    type MidstateRepr = u32;
    const CODE_LENGTH: usize = usize::MAX;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [u32; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: u32 = Bech32::TARGET_RESIDUE;
}

/// The text in lower case, without white space around it and without the scheme of NIP-21.
fn normalize(text: &str) -> String {
    text.trim().to_ascii_lowercase().trim_start_matches("nostr:").to_owned()
}

/// The data of an identifier with this prefix.
fn payload(text: &str, prefix: &str) -> Option<Vec<u8>> {
    let checked = CheckedHrpstring::new::<LongBech32>(text).ok()?;
    (checked.hrp().as_str() == prefix).then(|| checked.byte_iter().collect())
}

/// The first field of this type in type-length-value data.
fn field(mut rest: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        let ([field, length], tail) = rest.split_first_chunk()?;
        let (value, tail) = tail.split_at_checked(usize::from(*length))?;
        if *field == wanted {
            return Some(value);
        }
        rest = tail;
    }
}

/// Decodes 64 hex digits, the `bare` form, or the form `with_hints`.
pub(crate) fn decode(text: &str, bare: &str, with_hints: &str) -> Option<[u8; 32]> {
    let text = normalize(text);
    hex::decode(&text)
        .or_else(|| payload(&text, bare)?.try_into().ok())
        .or_else(|| field(&payload(&text, with_hints)?, 0)?.try_into().ok())
}

/// The address of a replaceable or addressable event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    pub kind: u16,
    pub author: PublicKey,
    pub identifier: String,
}

impl Address {
    /// Parses the value of an `a` tag, or `naddr1…`.
    pub fn from_text(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        if let Ok(kind) = parts.next()?.parse() {
            let author = PublicKey::from_text(parts.next()?)?;
            return Some(Self { kind, author, identifier: parts.next().unwrap_or("").to_owned() });
        }
        let data = payload(&normalize(text), "naddr")?;
        Some(Self {
            kind: u32::from_be_bytes(field(&data, 3)?.try_into().ok()?).try_into().ok()?,
            author: PublicKey(field(&data, 2)?.try_into().ok()?),
            identifier: String::from_utf8(field(&data, 0)?.to_vec()).ok()?,
        })
    }
}

/// Converts the keys and ids in a filter to hexadecimal. Returns whether it changed.
pub fn decode_filter(filter: &mut Value) -> bool {
    let mut has_changed = false;
    for (field, values) in filter.as_object_mut().into_iter().flatten() {
        for value in values.as_array_mut().into_iter().flatten() {
            // In tags, hex digits in upper case are another value.
            let Some(text) = value.as_str().filter(|text| text.trim().starts_with(['n', 'N']))
            else {
                continue;
            };
            let bytes = match field.as_str() {
                "authors" | "#p" | "#P" => PublicKey::from_text(text).map(|key| key.0),
                "ids" | "#e" | "#E" | "#q" => EventId::from_text(text).map(|id| id.0),
                _ => None,
            };
            if let Some(bytes) = bytes {
                *value = hex::encode(&bytes).into();
                has_changed = true;
            }
        }
    }
    has_changed
}
