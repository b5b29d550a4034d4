//! Keys and ids as people copy them from clients: `npub1…`, `note1…` and the like (NIP-19, NIP-21).

use std::{fmt, ops::RangeInclusive};

use bech32::{Bech32, Checksum, Hrp, primitives::decode::CheckedHrpstring};
use serde_json::Value;

use crate::{EventId, Filter, PublicKey, hex};

/// Bech32 without its limit of 1,023 characters, which identifiers with many relay hints exceed.
enum LongBech32 {}

impl Checksum for LongBech32 {
    type MidstateRepr = u32;
    type CorrectionField = <Bech32 as Checksum>::CorrectionField;
    const ROOT_GENERATOR: Self::CorrectionField = Bech32::ROOT_GENERATOR;
    const ROOT_EXPONENTS: RangeInclusive<usize> = Bech32::ROOT_EXPONENTS;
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
    // The search index tries each long word with five prefixes, and decoding reads the whole word.
    if !text.starts_with(prefix) {
        return None;
    }

    let checked = CheckedHrpstring::new::<LongBech32>(text).ok()?;
    (checked.hrp().as_str() == prefix).then(|| checked.byte_iter().collect())
}

/// The fields of this type in type-length-value data.
fn fields(mut rest: &[u8], wanted: u8) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let ([field, length], tail) = rest.split_first_chunk()?;
            let (value, tail) = tail.split_at_checked(usize::from(*length))?;
            rest = tail;
            if *field == wanted {
                return Some(value);
            }
        }
    })
}

fn field(data: &[u8], wanted: u8) -> Option<&[u8]> {
    fields(data, wanted).next()
}

/// The relay hints in `nevent1…` or `naddr1…`.
pub(crate) fn relay_hints(text: &str) -> Vec<String> {
    let text = normalize(text);
    let data = payload(&text, "nevent").or_else(|| payload(&text, "naddr")).unwrap_or_default();
    fields(&data, 1).map(|url| String::from_utf8_lossy(url).into_owned()).collect()
}

/// The author in `nevent1…`.
pub(crate) fn author_hint(text: &str) -> Option<PublicKey> {
    let data = payload(&normalize(text), "nevent")?;
    Some(PublicKey(field(&data, 2)?.try_into().ok()?))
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

    /// Encodes it with a relay hint. `None` if that or the identifier has more than 255 bytes.
    pub fn naddr(&self, relay: &str) -> Option<String> {
        let kind = u32::from(self.kind).to_be_bytes();
        let values = [self.identifier.as_bytes(), relay.as_bytes(), &self.author.0, &kind];
        let mut data = Vec::new();
        for (field, value) in (0..).zip(values) {
            data.extend([field, u8::try_from(value.len()).ok()?]);
            data.extend(value);
        }
        bech32::encode::<Bech32>(Hrp::parse_unchecked("naddr"), &data).ok()
    }
}

/// Formats it as the value of an `a` tag.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.kind, self.author, self.identifier)
    }
}

/// Converts the keys, ids and addresses in a filter to the form that events have. Returns whether it changed.
pub fn decode_filter(filter: &mut Value) -> bool {
    let mut has_changed = false;
    for (field, values) in filter.as_object_mut().into_iter().flatten() {
        for value in values.as_array_mut().into_iter().flatten() {
            // In tags, hex digits in upper case are another value.
            let Some(text) = value.as_str().filter(|text| is_identifier(text)) else { continue };
            let id = || EventId::from_text(text).map(|id| id.to_string());
            let address = || Address::from_text(text).map(|address| address.to_string());
            let decoded = match field.as_str() {
                "authors" | "#p" | "#P" => PublicKey::from_text(text).map(|key| key.to_string()),
                "ids" | "#e" | "#E" => id(),
                "#a" | "#A" => address(),
                "#q" => id().or_else(address),
                _ => None,
            };
            if let Some(decoded) = decoded {
                *value = decoded.into();
                has_changed = true;
            }
        }
    }
    has_changed
}

/// Checks a filter after [`decode_filter`], because a tag with an identifier would silently match nothing.
///
/// # Errors
/// When an identifier is mistyped or in the wrong field. The text does not repeat it: it may be an nsec.
pub fn check_filter(filter: &Value) -> Result<(), String> {
    for (field, values) in filter.as_object().into_iter().flatten() {
        let wanted = match field.as_str() {
            "authors" | "#p" | "#P" => "npub1… or nprofile1…",
            "ids" | "#e" | "#E" => "note1… or nevent1…; an naddr1… belongs in \"#a\"",
            "#a" | "#A" => "naddr1…",
            "#q" => "note1…, nevent1… or naddr1…",
            _ => continue,
        };
        if values.as_array().into_iter().flatten().filter_map(Value::as_str).any(is_identifier) {
            return Err(format!("{field}: want a valid {wanted}"));
        }
    }
    Ok(())
}

/// Adds the address of each `naddr1…` in a client's filter. The text stays, because NIP-01 compares tags
/// literally.
pub(crate) fn with_addresses(mut filter: Filter) -> Filter {
    for (_, values) in filter.tags.iter_mut().filter(|(letter, _)| b"aAq".contains(letter)) {
        let identifiers = values.iter().filter(|value| is_identifier(value));
        let addresses = Vec::from_iter(identifiers.filter_map(|value| Address::from_text(value)));
        values.extend(addresses.iter().map(Address::to_string));
        values.sort_unstable();
        values.dedup();
    }
    filter
}

/// Whether the text begins like an identifier.
fn is_identifier(text: &str) -> bool {
    let text = normalize(text);
    ["npub1", "nprofile1", "note1", "nevent1", "naddr1", "nsec1"]
        .iter()
        .any(|prefix| text.starts_with(prefix))
}

#[cfg(test)]
pub(crate) mod tests {
    use bech32::{ByteIterExt, Fe32IterExt, Hrp};
    use serde_json::json;

    use super::*;

    const KEY: PublicKey = PublicKey([7; 32]);

    pub(crate) fn encode(prefix: &str, fields: &[(u8, &[u8])]) -> String {
        let data = fields.iter().flat_map(|(kind, value)| {
            [*kind, u8::try_from(value.len()).unwrap()].into_iter().chain(value.iter().copied())
        });
        data.bytes_to_fes().with_checksum::<Bech32>(&Hrp::parse(prefix).unwrap()).chars().collect()
    }

    #[test]
    fn long_identifiers_and_upper_case_uris_are_decoded() {
        let hint = (1, &[b'x'; 250][..]);
        let long = encode("nprofile", &[hint, hint, hint, hint, (0, &KEY.0)]);
        for text in [long, KEY.npub()] {
            assert_eq!(PublicKey::from_text(&text), Some(KEY));
            assert_eq!(PublicKey::from_text(&format!("nostr:{text}").to_uppercase()), Some(KEY));
        }
    }

    #[test]
    fn an_identifier_in_a_filter_is_decoded_or_refused() {
        let naddr = encode("naddr", &[(0, b"A:b"), (2, &KEY.0), (3, &30_023_u32.to_be_bytes())]);
        let filter =
            |field: &str, value: &str| Filter::from_text(&json!({ field: [value] }).to_string());
        let value = |field: &str, value: &str| filter(field, value).unwrap().tags[0].1[0].clone();
        for field in ["#a", "#A", "#q"] {
            assert_eq!(value(field, &naddr), format!("30023:{KEY}:A:b"));
        }
        assert_eq!(value("#a", &format!("NOSTR:{}", naddr.to_uppercase())), value("#a", &naddr));
        assert_eq!(value("#d", &naddr), naddr);
        let of_client = Filter::parse(&json!({ "#a": [naddr] }).to_string()).unwrap();
        assert_eq!(with_addresses(of_client).tags[0].1, [value("#a", &naddr), naddr.clone()]);
        for field in ["ids", "authors", "#e", "#p"] {
            let error = filter(field, &naddr).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{field}: want a valid")), "{error}");
        }
        assert!(filter("#a", &naddr[..naddr.len() - 1]).is_err());
        assert!(filter("#p", &KEY.npub()[..62]).is_err());
    }
}
