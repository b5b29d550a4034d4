//! Nostr events (NIP-01): their canonical JSON and their verification.

mod parse;
mod signer;
mod verifier;

use std::{fmt, sync::Arc};

use secp256k1::{XOnlyPublicKey, schnorr};
use sha2::{Digest, Sha256};

use super::{hex, kinds};
use parse::Fields;
pub(crate) use signer::Signer;
pub use verifier::Verifier;

macro_rules! bytes32 {
    ($(#[$doc:meta])* $name:ident, $mistyped:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub [u8; 32]);

        impl $name {
            /// Parses 64 lowercase hexadecimal digits.
            pub fn parse(text: &str) -> Option<Self> {
                hex::decode(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(hex::encode_into(&self.0, &mut [0; 64]))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                Self::from_text(&text).ok_or_else(|| serde::de::Error::custom($mistyped))
            }
        }
    };
}

bytes32!(
    /// The SHA-256 of an event's canonical array (NIP-01).
    EventId,
    "not an event id; write 64 hex digits, note1… or nevent1…"
);
bytes32!(
    /// An author's x-only secp256k1 public key (BIP-340).
    PublicKey,
    "this public key is mistyped or incomplete; write npub1… or 64 hex digits"
);

impl PublicKey {
    /// The key as clients show it (NIP-19).
    pub fn npub(&self) -> String {
        bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("npub"), &self.0)
            .expect("32 bytes are within the limit of bech32")
    }

    /// Parses a key as users enter it: 64 hexadecimal digits or an `npub1…` (NIP-19).
    pub fn from_text(text: &str) -> Option<Self> {
        crate::nip19::decode(text, "npub", "nprofile").map(Self)
    }
}

impl EventId {
    /// Parses an id as users have it: 64 hex digits, `note1…` or `nevent1…` (NIP-19, NIP-21).
    pub fn from_text(text: &str) -> Option<Self> {
        crate::nip19::decode(text, "note", "nevent").map(Self)
    }
}

/// A tag: a name followed by values. Empty tags are valid, but match nothing.
pub type Tag = Vec<String>;

/// An event as received: well-formed, but neither its id nor its signature is verified.
///
/// It contains its canonical JSON (compact, with the fields in the order id, pubkey, created_at, kind,
/// tags, content, sig). That text is stored, sent to clients and put into gossip frames, so an event has
/// the same bytes everywhere. Top-level fields that NIP-01 does not name are removed, because they are not
/// signed.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    pub id: EventId,
    pub pubkey: PublicKey,
    /// Seconds since the Unix epoch.
    pub created_at: u64,
    pub kind: u16,
    pub tags: Vec<Tag>,
    pub content: String,
    pub sig: [u8; 64],
    /// Expiration time (NIP-40), or [`NEVER`].
    expires_at: u64,
    json: Canonical,
}

/// An event's canonical JSON.
#[derive(Clone, PartialEq, Eq)]
struct Canonical {
    text: Arc<str>,
    /// Offsets of the tags and of the content.
    tags: u32,
    content: u32,
}

/// For events that do not expire.
const NEVER: u64 = u64::MAX;

/// Why a text is not a valid event.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EventError(String);

impl Event {
    /// Parses an event. Duplicate keys, missing fields, upper-case hexadecimal and numbers out of range are
    /// errors. Does not verify the id and the signature.
    pub fn parse(json: &str) -> Result<Self, EventError> {
        parse::fields(json).map(Self::from_fields).map_err(EventError)
    }

    /// The canonical JSON.
    pub fn json(&self) -> &Arc<str> {
        &self.json.text
    }

    /// Id, public key and signature in hexadecimal, as parts of the canonical JSON.
    pub fn digits(&self) -> [&str; 3] {
        let text = &self.json.text;
        let pubkey = Canonical::ID + 64 + Canonical::PUBKEY.len();
        let sig = text.len() - "\"}".len() - 128;
        [&text[Canonical::ID..][..64], &text[pubkey..][..64], &text[sig..][..128]]
    }

    /// The event's class, which decides what the store keeps of it (NIP-01).
    pub fn class(&self) -> kinds::Class {
        kinds::class(self.kind)
    }

    /// The `d` tag of an addressable event, `""` for a replaceable one (NIP-01), `None` for others.
    pub fn identifier(&self) -> Option<&str> {
        match self.class() {
            kinds::Class::Replaceable => Some(""),
            kinds::Class::Addressable => Some(self.tag_values("d").next().unwrap_or("")),
            kinds::Class::Regular | kinds::Class::Ephemeral => None,
        }
    }

    /// The first values of all tags with this name.
    pub fn tag_values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.tags
            .iter()
            .filter(move |tag| tag.first().is_some_and(|first| first == name))
            .filter_map(|tag| tag.get(1).map(String::as_str))
    }

    /// Whether only the author may publish it: a `["-"]` tag (NIP-70).
    pub fn is_protected(&self) -> bool {
        self.tags.iter().any(|tag| tag.first().is_some_and(|t| t == "-"))
    }

    /// Whether it is a repost or an approval with a protected event inside it, also through another repost. NIP-70
    /// requires relays to refuse these like the event itself.
    pub fn embeds_protected(&self) -> bool {
        let is_protected = |inner: serde_json::Value| {
            inner["tags"].as_array().is_some_and(|tags| tags.iter().any(|tag| tag[0] == "-"))
        };
        crate::embedded::REPOST_KINDS.contains(&self.kind)
            && crate::embedded::events(self).any(is_protected)
    }

    /// Whether it asks all relays to delete its author's events (NIP-62).
    pub fn asks_all_relays_to_vanish(&self) -> bool {
        self.kind == kinds::VANISH && self.tag_values("relay").any(|url| url == "ALL_RELAYS")
    }

    /// Expiration time in Unix seconds (NIP-40). An invalid value means none.
    pub fn expires_at(&self) -> Option<u64> {
        (self.expires_at != NEVER).then_some(self.expires_at)
    }

    /// Whether it has expired at `now` (Unix seconds).
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at <= now
    }

    /// Whether it is a replaceable or addressable event that has expired. It still replaces its older versions.
    pub fn is_expired_version(&self, now: u64) -> bool {
        self.identifier().is_some() && self.is_expired(now)
    }

    fn from_fields(fields: Fields) -> Self {
        let json = Canonical::of(&fields);
        let Fields { id, pubkey, created_at, kind, tags, content, sig } = fields;
        let mut event =
            Self { id, pubkey, created_at, kind, tags, content, sig, expires_at: NEVER, json };
        let expires_at = event.tag_values("expiration").next().and_then(|at| at.parse().ok());
        event.expires_at = expires_at.unwrap_or(NEVER);
        event
    }
}

impl fmt::Debug for Event {
    /// Shows only id and kind, because the content must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Event({}, kind {})", self.id, self.kind)
    }
}

/// An event with a verified id and signature. [`VerifiedEvent::verify`] and a [`Verifier`] check them;
/// [`VerifiedEvent::from_store`] trusts its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedEvent(Arc<Event>);

/// Why an event failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error("the event id does not match")]
    Id,
    #[error("the pubkey is not on the curve")]
    PublicKey,
    #[error("the signature is wrong")]
    Signature,
}

impl VerifiedEvent {
    /// Recomputes the id and checks the Schnorr signature (NIP-01, BIP-340). Takes about 27 µs on one core:
    /// never call this on an async worker.
    pub fn verify(event: Event) -> Result<Self, VerifyError> {
        Self::verify_with(event, point)
    }

    fn verify_with(
        event: Event,
        point: impl FnOnce(&PublicKey) -> Result<XOnlyPublicKey, VerifyError>,
    ) -> Result<Self, VerifyError> {
        if compute_id(&event) != event.id {
            return Err(VerifyError::Id);
        }
        let key = point(&event.pubkey)?;
        let sig = schnorr::Signature::from_byte_array(event.sig);
        schnorr::verify(&sig, &event.id.0, &key).map_err(|_| VerifyError::Signature)?;
        Ok(Self(Arc::new(event)))
    }

    /// Parses an event without verifying it: one that the pipeline has verified, or an unsigned case of `plugin test`.
    pub fn from_store(json: &str) -> Result<Self, EventError> {
        Event::parse(json).map(|event| Self(Arc::new(event)))
    }

    /// The event, shared.
    pub fn shared(&self) -> &Arc<Event> {
        &self.0
    }
}

impl std::ops::Deref for VerifiedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.0
    }
}

/// Decodes a public key to its point on the curve (BIP-340).
fn point(key: &PublicKey) -> Result<XOnlyPublicKey, VerifyError> {
    XOnlyPublicKey::from_byte_array(key.0).map_err(|_| VerifyError::PublicKey)
}

/// SHA-256 over the canonical array `[0, pubkey, created_at, kind, tags, content]` (NIP-01).
pub fn compute_id(event: &Event) -> EventId {
    let Event { pubkey, created_at, kind, json, .. } = event;
    let mut hash = Sha256::new();
    hash.update(format!("[0,\"{pubkey}\",{created_at},{kind},"));
    hash.update(json.tags());
    hash.update(",");
    hash.update(json.content());
    hash.update("]");
    EventId(hash.finalize().into())
}

impl Canonical {
    /// Offset of the id.
    const ID: usize = "{\"id\":\"".len();
    /// Between the id and the public key.
    const PUBKEY: &str = "\",\"pubkey\":\"";
    /// Between tags and content.
    const CONTENT: &str = ",\"content\":";
    /// Between the content and the signature.
    const SIG: &str = ",\"sig\":\"";
    /// Length of what follows the content, in bytes. The signature has 128 digits.
    const REST: usize = Self::SIG.len() + 128 + "\"}".len();

    fn of(fields: &Fields) -> Self {
        let Fields { id, pubkey, created_at, kind, tags, content, sig } = fields;
        let mut text = Vec::with_capacity(400 + content.len() + 80 * tags.len());
        let mut append = |part: &str| text.extend_from_slice(part.as_bytes());
        append("{\"id\":\"");
        append(hex::encode_into(&id.0, &mut [0; 64]));
        append(Self::PUBKEY);
        append(hex::encode_into(&pubkey.0, &mut [0; 64]));
        append(&format!("\",\"created_at\":{created_at},\"kind\":{kind},\"tags\":"));
        let place = |text: &Vec<u8>| u32::try_from(text.len()).expect("it is shorter than 4 GiB");
        let tags_at = place(&text);
        append_json(tags, &mut text);
        text.extend_from_slice(Self::CONTENT.as_bytes());
        let content_at = place(&text);
        append_json(content, &mut text);
        text.extend_from_slice(Self::SIG.as_bytes());
        text.extend_from_slice(hex::encode_into(sig, &mut [0; 128]).as_bytes());
        text.extend_from_slice(b"\"}");
        let text = String::from_utf8(text).expect("serde_json writes UTF-8").into();
        Self { text, tags: tags_at, content: content_at }
    }

    fn tags(&self) -> &str {
        &self.text[self.tags as usize..self.content as usize - Self::CONTENT.len()]
    }

    fn content(&self) -> &str {
        &self.text[self.content as usize..self.text.len() - Self::REST]
    }
}

/// serde_json writes exactly the escapes that NIP-01 requires: `\b \t \n \f \r \" \\`, and `\u00XX` for
/// other control characters. Everything else is verbatim.
fn append_json<T: serde::Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("strings and lists of strings always serialise");
}

#[cfg(test)]
mod tests {
    use super::super::test_events::Author;
    use super::*;

    /// A real event from public relays.
    const REAL: &str = r#"{"id":"1dd49619b558cc202b00c982922526d4bbb6dab09d5debbc2be3d3fd49b1db3b","pubkey":"753d025936c8c3238b1b2b2f748be6df92743c2201e5198946e9d6a29156793f","created_at":1711469125,"kind":7,"tags":[["e","b3539700db7df3882e43312c43566abe0f780414c64d5e113e2cd5b8fadac58a"],["p","50c59a1cb233d08d5a1fb493f520c6b5d7f77a2ba42e4666801a3e366b0a027e"]],"content":"🤙","sig":"41f4bfda01d9ec9e9c9a4db44618afa0c91aac4881c2c159099468ced2514264a0948a77800de3e5eaca9f8ad60821c1333aed10a68b293797e58ea40ff5969d"}"#;

    #[test]
    fn a_real_event_is_its_own_canonical_form_and_verifies() {
        let event = Event::parse(REAL).unwrap();
        assert_eq!(&**event.json(), REAL);
        let digits =
            [hex::encode(&event.id.0), hex::encode(&event.pubkey.0), hex::encode(&event.sig)];
        assert_eq!(event.digits(), digits);
        assert!(VerifiedEvent::verify(event).is_ok());
    }

    #[test]
    fn order_white_space_and_unknown_fields_do_not_matter() {
        let mut value: serde_json::Value = serde_json::from_str(REAL).unwrap();
        value["seen_on"] = serde_json::json!(["wss://example.com", {"a": 1}]);
        let event = Event::parse(&serde_json::to_string_pretty(&value).unwrap()).unwrap();
        assert_eq!(&**event.json(), REAL);
    }

    #[test]
    fn all_of_unicode_survives() {
        let content = "\0\u{1}\u{8}\t\n\u{b}\u{c}\r\u{1f}\u{7f}\"\\/\u{2028}\u{fffe}\u{10ffff}é😀";
        let event = Author::new(1).sign(1, 1, &[&["t", content], &[]], content);
        assert_eq!(event.content, content);
        assert!(VerifiedEvent::verify(event).is_ok());
    }

    #[test]
    fn forged_events_are_refused() {
        let forge = |key: &str, value: serde_json::Value| {
            let mut forged: serde_json::Value = serde_json::from_str(REAL).unwrap();
            forged[key] = value;
            VerifiedEvent::verify(Event::parse(&forged.to_string()).unwrap()).unwrap_err()
        };
        assert_eq!(forge("content", "other".into()), VerifyError::Id);
        assert_eq!(forge("id", "0".repeat(64).into()), VerifyError::Id);
        assert_eq!(forge("sig", "0".repeat(128).into()), VerifyError::Signature);
        assert_eq!(forge("sig", "f".repeat(128).into()), VerifyError::Signature);
    }

    #[test]
    fn malformed_events_say_what_is_wrong() {
        let with = |key: &str, value: serde_json::Value| {
            let mut wrong: serde_json::Value = serde_json::from_str(REAL).unwrap();
            wrong[key] = value;
            Event::parse(&wrong.to_string()).unwrap_err().to_string()
        };
        assert_eq!(with("id", "XYZ".into()), "id: want 64 lowercase hex digits");
        assert_eq!(with("sig", 1.into()), "sig: invalid type: integer `1`, expected a string");
        assert_eq!(
            with("kind", 65_536.into()),
            "kind: invalid value: integer `65536`, expected u16"
        );
        assert_eq!(
            with("created_at", 9_007_199_254_740_992_u64.into()),
            "created_at: out of range"
        );
        assert!(with("tags", serde_json::json!([[1]])).starts_with("tags: invalid type"));
        let twice = REAL.replacen("\"kind\":7", "\"kind\":7,\"kind\":7", 1);
        assert_eq!(Event::parse(&twice).unwrap_err().to_string(), "the key \"kind\" occurs twice");
        let unknown = REAL.replacen("\"kind\":7", "\"kind\":7,\"x\":1,\"x\":2", 1);
        assert_eq!(Event::parse(&unknown).unwrap_err().to_string(), "a key occurs twice");
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(Event::parse(&deep).is_err());
    }
}
