//! The admin's key of a topic as text, for another of the admin's gateways.
//!
//! It has another prefix than an invite, so that it is not shared by mistake.

use std::fmt;

use ed25519_dalek::SigningKey;
use zeroize::{Zeroize, Zeroizing};

use super::{
    Malformed, Topic, bech32m,
    bytes::{Reader, write_name},
};
use crate::TopicName;

/// The prefix of every encoded admin key.
pub const PREFIX: &str = "ngwadmin1";

const KIND: &str = "ngwadmin";
const VERSION: u8 = 1;

/// The admin's key of a topic. Its holder controls the membership. Zeroed when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct AdminKey {
    pub name: TopicName,
    pub key: SigningKey,
}

impl fmt::Debug for AdminKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AdminKey({:?})", self.name)
    }
}

/// Why a text is not an admin key. Never contains the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdminKeyError {
    #[error(
        "this admin key is mistyped or incomplete: its checksum does not match; copy it all again"
    )]
    Mistyped,
    #[error(
        "this admin key is of version {0}, which this gateway does not know; update the gateway"
    )]
    Version(u8),
    #[error("this admin key has a valid checksum but invalid content")]
    Malformed,
}

impl From<Malformed> for AdminKeyError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl AdminKey {
    /// Returns the topic that this key administers.
    pub fn topic(&self) -> Topic {
        Topic { admin: self.key.verifying_key().to_bytes(), name: self.name.clone() }
    }

    /// Encodes the key as text of at most 275 characters.
    pub fn encode(&self) -> Zeroizing<String> {
        // Allocate enough for everything: growing would leave copies of the key in memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(256));
        bytes.push(VERSION);
        write_name(&self.name, &mut bytes);
        bytes.extend_from_slice(self.key.as_bytes());
        bech32m::encode(KIND, &bytes).expect("a name has at most 128 bytes")
    }

    /// # Errors
    /// [`AdminKeyError::Mistyped`] for every single wrong character, and for nearly all other mistakes.
    pub fn parse(text: &str) -> Result<Self, AdminKeyError> {
        let bytes = bech32m::decode(KIND, text).ok_or(AdminKeyError::Mistyped)?;
        let mut reader = Reader::new(&bytes);
        match reader.u8()? {
            VERSION => {}
            other => return Err(AdminKeyError::Version(other)),
        }
        let name = reader.name()?;
        let mut seed: [u8; 32] = reader.array()?;
        let key = SigningKey::from_bytes(&seed);
        seed.zeroize();
        reader.end()?;
        Ok(Self { name, key })
    }
}

#[cfg(test)]
mod tests {
    use super::super::invite::{InviteError, Joinable, JoinableError};
    use super::*;

    fn key(name: &str) -> AdminKey {
        let name = TopicName::new(name).unwrap();
        AdminKey { name, key: SigningKey::from_bytes(&[0xd4; 32]) }
    }

    /// Checked at compile time.
    #[test]
    fn an_admin_key_is_zeroed_when_dropped() {
        fn zeroed<T: zeroize::ZeroizeOnDrop>(_: &T) {}
        let key = key("x");
        let AdminKey { name: _, key: signing } = &key;
        zeroed(signing);
        zeroed(&key.encode());
    }

    #[test]
    fn an_admin_key_round_trips() {
        for name in ["x", "Lesekreis Süd", &"ß".repeat(64)] {
            let key = key(name);
            let text = key.encode();
            assert!(text.starts_with(PREFIX) && text.len() <= 275, "{}", text.len());
            assert_eq!(AdminKey::parse(&text).unwrap(), key);
            assert_eq!(AdminKey::parse(&text.to_uppercase()).unwrap(), key);
            let wrapped = format!(" {}\r\n{}\n", &text[..20], &text[20..]);
            assert_eq!(AdminKey::parse(&wrapped).unwrap(), key);
        }
    }

    #[test]
    fn what_people_put_around_a_key_is_ignored() {
        let key = key("den");
        let text = key.encode();
        let (start, end) = text.split_at(30);
        for (before, within, after) in [
            ("\u{feff}", "", "\r\n"),
            ("\"", "", "\"."),
            (" '", "\u{a0}", "'\n"),
            ("„", "\u{200b}", "“"),
            ("`", "", "`"),
            ("```", "\n", "```"),
            ("```\r\n", "", "\r\n```\r\n"),
            ("\u{feff}```text\n", "\n", "\n```"),
        ] {
            let saved = format!("{before}{start}{within}{end}{after}");
            assert_eq!(AdminKey::parse(&saved).as_ref(), Ok(&key), "{before:?}");
            let error = JoinableError::Invite(InviteError::AdminKey);
            assert_eq!(Joinable::parse(&saved), Err(error), "{before:?}");
        }
    }

    /// Replaces each character by every other one that can be typed. The mistake is also reported where a
    /// topic name or an invite is expected; the text is never taken for a name.
    #[test]
    fn a_single_wrong_character_is_reported() {
        let text = key("den").encode();
        let elsewhere = |text: &str| Joinable::parse(text).unwrap_err();
        assert_eq!(elsewhere(&text), JoinableError::Invite(InviteError::AdminKey));
        for at in 0..text.len() {
            for wrong in (b'!'..=b'~').filter(|wrong| *wrong != text.as_bytes()[at]) {
                let mut bad = text.as_bytes().to_vec();
                bad[at] = wrong;
                let bad = str::from_utf8(&bad).unwrap();
                assert_eq!(AdminKey::parse(bad), Err(AdminKeyError::Mistyped), "{at}: {wrong}");
                assert!(matches!(elsewhere(bad), JoinableError::Invite(_)), "{at}: {wrong}");
            }
            let cut = AdminKey::parse(&text[..at]);
            assert_eq!(cut, Err(AdminKeyError::Mistyped), "cut off at {at}");
        }
    }

    #[test]
    fn invalid_admin_keys_are_reported() {
        let invite = include_str!("../../../../docs/spec/private-topics.json");
        let invite = invite.split('"').find(|word| word.starts_with("ngw1")).unwrap();
        assert_eq!(AdminKey::parse(invite), Err(AdminKeyError::Mistyped));
        let print = |bytes: &[u8]| AdminKey::parse(&bech32m::encode(KIND, bytes).unwrap());
        assert_eq!(print(&[2; 40]), Err(AdminKeyError::Version(2)));
        assert_eq!(print(&[VERSION; 40]), Err(AdminKeyError::Malformed));
        assert_eq!(print(&[]), Err(AdminKeyError::Malformed));
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let key = key("den");
        let text = key.encode();
        let shown = format!("{key:?} {:?}", AdminKey::parse(&text[..50]));
        for secret in ["d4d4", "212", PREFIX, &text[9..20]] {
            assert!(!shown.to_lowercase().contains(secret), "{shown}");
        }
    }
}
