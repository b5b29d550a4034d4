//! Keys and ids as people copy them from clients: `npub1…`, `note1…` and the like (NIP-19, NIP-21).

use serde_json::Value;

use crate::{EventId, PublicKey, hex};

/// Decodes 64 hex digits, the `bare` form, or the form `with_hints`.
pub(crate) fn decode(text: &str, bare: &str, with_hints: &str) -> Option<[u8; 32]> {
    let text = text.trim().trim_start_matches("nostr:").to_ascii_lowercase();
    if let Some(bytes) = hex::decode(&text) {
        return Some(bytes);
    }
    let (prefix, bytes) = bech32::decode(&text).ok()?;
    if prefix.as_str() == bare {
        return bytes.try_into().ok();
    }
    let mut rest = (prefix.as_str() == with_hints).then_some(bytes.as_slice())?;
    loop {
        let ([field, length], tail) = rest.split_first_chunk()?;
        let (value, tail) = tail.split_at_checked(usize::from(*length))?;
        if *field == 0 {
            return value.try_into().ok();
        }
        rest = tail;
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
