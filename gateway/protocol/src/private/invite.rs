//! Invites: text that lets its holder join a private topic.
//!
//! The format is Bech32m with the prefix `ngw`. An invite is much longer than any topic name, and every text
//! that begins like one is parsed as one. So a mistyped invite is an error, and never a new, empty topic.

use std::{fmt, net::SocketAddr};

use ed25519_dalek::SigningKey;
use zeroize::{Zeroize, Zeroizing};

use super::{
    Malformed, MemberId, Topic, admin_key, bech32m,
    bytes::{Reader, read_address, write_address, write_name},
    derive::{EpochSecret, TopicKey},
};
use crate::{
    TopicName, TopicNameError,
    topic_link::{self, LinkError, TopicLink},
};

/// The prefix of every invite.
pub const PREFIX: &str = "ngw1";

const KIND: &str = "ngw";
const VERSION: u8 = 1;
const MAX_PEERS: usize = 8;
const MAX_ADDRESSES: usize = 4;

/// A first endpoint to contact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub id: MemberId,
    /// At most four. Empty if only the id is known.
    pub addresses: Vec<SocketAddr>,
}

impl Peer {
    /// Returns entries for `discovery.peers`, one for each address.
    pub fn entries(&self) -> Vec<String> {
        if self.addresses.is_empty() {
            return vec![self.id.to_string()];
        }
        self.addresses.iter().map(|address| format!("{}@{address}", self.id)).collect()
    }
}

/// The content of an invite. Its holder can read the epoch in which it was made, and can be admitted while
/// its key is on the newest roster.
#[derive(Clone, PartialEq, Eq)]
pub struct Invite {
    pub topic: Topic,
    pub topic_key: TopicKey,
    pub epoch: u64,
    pub secret: EpochSecret,
    /// The invite's own key. Zeroed when dropped.
    pub key: SigningKey,
    pub peers: Vec<Peer>,
}

impl fmt::Debug for Invite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invite({self})")
    }
}

/// For people and logs. Contains no secrets.
impl fmt::Display for Invite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, epoch, peers) = (&self.topic.name, self.epoch, self.peers.len());
        write!(f, "invite to {name:?}, epoch {epoch}, {peers} peers")
    }
}

/// Why a text is not an invite. Never contains the text, which may be a secret with a single typo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InviteError {
    #[error(
        "this invite is mistyped or incomplete: its checksum does not match; copy it all again"
    )]
    Mistyped,
    #[error("this invite is of version {0}, which this gateway does not know; update the gateway")]
    Version(u8),
    #[error("this is a topic's admin key, not an invite; use `topic import-admin`")]
    AdminKey,
    #[error("this invite has a valid checksum but invalid content")]
    Malformed,
}

impl From<Malformed> for InviteError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// What a user can join: a topic by its name, by a link or by an invite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Joinable {
    Name(TopicName),
    Link(TopicLink),
    Invite(Box<Invite>),
}

/// Why a text is neither a topic name nor an invite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JoinableError {
    #[error(transparent)]
    Invite(#[from] InviteError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Name(#[from] TopicNameError),
}

impl Joinable {
    /// Parses a topic name or an invite. A mistyped invite is never taken for a name.
    ///
    /// # Errors
    /// If the name is invalid or the invite is mistyped.
    pub fn parse(text: &str) -> Result<Self, JoinableError> {
        if TopicLink::is_meant(text) {
            Ok(Self::Link(TopicLink::parse(text)?))
        } else if is_meant_as_invite(text) {
            Ok(Self::Invite(Box::new(Invite::parse(text)?)))
        } else {
            Ok(Self::Name(TopicName::new(text)?))
        }
    }
}

/// Whether a text begins like an invite or an admin key, or would without one typo in its prefix. A link with
/// such a typo counts, too.
pub fn is_meant_as_invite(text: &str) -> bool {
    bech32m::has_similar_prefix(PREFIX, text)
        || bech32m::has_similar_prefix(admin_key::PREFIX, text)
        || bech32m::has_similar_prefix(topic_link::PREFIX, text)
}

impl Invite {
    /// Encodes the invite as text. Leaves out peers that would make it too long.
    pub fn encode(&self) -> Zeroizing<String> {
        for peers in (0..=self.peers.len().min(MAX_PEERS)).rev() {
            let bytes = self.bytes(&self.peers[..peers]);
            if let Some(text) = bech32m::encode(KIND, &bytes) {
                return text;
            }
        }
        unreachable!("without peers it is at most 528 characters long")
    }

    fn bytes(&self, peers: &[Peer]) -> Zeroizing<Vec<u8>> {
        // Allocate enough for everything: growing would leave copies of the secrets in memory.
        let mut out = Zeroizing::new(Vec::with_capacity(2_048));
        out.push(VERSION);
        out.extend_from_slice(&self.topic.admin);
        write_name(&self.topic.name, &mut out);
        out.extend_from_slice(self.topic_key.expose());
        out.extend_from_slice(&self.epoch.to_be_bytes());
        out.extend_from_slice(self.secret.expose());
        out.extend_from_slice(self.key.as_bytes());
        out.push(peers.len() as u8);
        for peer in peers {
            out.extend_from_slice(&peer.id.0);
            let addresses = &peer.addresses[..peer.addresses.len().min(MAX_ADDRESSES)];
            out.push(addresses.len() as u8);
            addresses.iter().for_each(|address| write_address(address, &mut out));
        }
        out
    }

    /// Parses an invite. White space, line breaks and quotes do not matter, and it may be written in capitals.
    ///
    /// # Errors
    /// [`InviteError::Mistyped`] for every single wrong character, and for nearly all other mistakes.
    pub fn parse(text: &str) -> Result<Self, InviteError> {
        let Some(bytes) = bech32m::decode(KIND, text) else {
            let begins = bech32m::unquoted(text).get(..admin_key::PREFIX.len());
            let is_other =
                begins.is_some_and(|begin| begin.eq_ignore_ascii_case(admin_key::PREFIX));
            return Err(if is_other { InviteError::AdminKey } else { InviteError::Mistyped });
        };
        let mut reader = Reader::new(&bytes);
        match reader.u8()? {
            VERSION => {}
            other => return Err(InviteError::Version(other)),
        }
        let invite = Self::read(&mut reader)?;
        reader.end()?;
        Ok(invite)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let admin = reader.array()?;
        let topic = Topic { admin, name: reader.name()? };
        let topic_key = TopicKey::new(reader.array()?);
        let epoch = reader.u64()?;
        let secret = EpochSecret::new(reader.array()?);
        let mut seed: [u8; 32] = reader.array()?;
        let key = SigningKey::from_bytes(&seed);
        seed.zeroize();
        let count = usize::from(reader.u8()?);
        if epoch == 0 || count > MAX_PEERS {
            return Err(Malformed);
        }
        let mut peers = Vec::with_capacity(count);
        for _ in 0..count {
            let id = MemberId(reader.array()?);
            let count = usize::from(reader.u8()?);
            if count > MAX_ADDRESSES {
                return Err(Malformed);
            }
            let addresses = (0..count).map(|_| read_address(reader)).collect::<Result<_, _>>()?;
            peers.push(Peer { id, addresses });
        }
        Ok(Self { topic, topic_key, epoch, secret, key, peers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked at compile time.
    #[test]
    fn an_invite_is_zeroed_when_dropped() {
        fn zeroed<T: zeroize::ZeroizeOnDrop>(_: &T) {}
        let invite = invite(1);
        // `derive.rs` checks the topic key and the secret.
        let Invite { topic: _, topic_key: _, epoch: _, secret: _, key, peers: _ } = &invite;
        zeroed(key);
        zeroed(&invite.encode());
    }

    fn invite(peers: usize) -> Invite {
        let peer = |n: usize| Peer {
            id: MemberId([n as u8; 32]),
            addresses: vec!["192.0.2.1:4870".parse().unwrap(), "[2001:db8::1]:9".parse().unwrap()],
        };
        Invite {
            topic: Topic { admin: [7; 32], name: TopicName::new("Lesekreis Süd").unwrap() },
            topic_key: TopicKey::new([0xa1; 32]),
            epoch: 3,
            secret: EpochSecret::new([0xb2; 32]),
            key: SigningKey::from_bytes(&[0xc3; 32]),
            peers: (0..peers).map(peer).collect(),
        }
    }

    #[test]
    fn an_invite_round_trips() {
        for peers in 0..4 {
            let invite = invite(peers);
            let text = invite.encode();
            assert!(text.starts_with(PREFIX));
            assert_eq!(Invite::parse(&text).unwrap(), invite);
            assert_eq!(Invite::parse(&text.to_uppercase()).unwrap(), invite);
            let wrapped = format!("  {}\r\n {}\n", &text[..60], &text[60..]);
            assert_eq!(Invite::parse(&wrapped).unwrap(), invite);
        }
        let peer = &invite(1).peers[0];
        let id = "00".repeat(32);
        assert_eq!(
            peer.entries(),
            [format!("{id}@192.0.2.1:4870"), format!("{id}@[2001:db8::1]:9")]
        );
    }

    #[test]
    fn peers_that_do_not_fit_are_left_out() {
        let mut long = invite(8);
        long.topic.name = TopicName::new(&"ß".repeat(64)).unwrap();
        let text = long.encode();
        assert!(text.len() <= bech32m::MAX_CHARACTERS);
        let parsed = Invite::parse(&text).unwrap();
        assert!(!parsed.peers.is_empty() && parsed.peers.len() < 8);
        long.peers = parsed.peers.clone();
        assert_eq!(parsed, long);
    }

    /// Replaces each character by every other one that can be typed.
    #[test]
    fn a_single_wrong_character_is_reported() {
        let text = invite(1).encode();
        for at in 0..text.len() {
            for wrong in (b'!'..=b'~').filter(|wrong| *wrong != text.as_bytes()[at]) {
                let mut bad = text.as_bytes().to_vec();
                bad[at] = wrong;
                let bad = str::from_utf8(&bad).unwrap();
                let expected = Err(InviteError::Mistyped);
                // A single capital letter is a mistake, too (BIP 173).
                assert_eq!(Invite::parse(bad), expected, "{at}: {}", wrong as char);
                assert_eq!(
                    Joinable::parse(bad),
                    Err(JoinableError::Invite(InviteError::Mistyped)),
                    "{at}: {}",
                    wrong as char
                );
            }
        }
    }

    #[test]
    fn missing_added_and_confused_characters_are_reported() {
        let text = invite(1).encode();
        let mistyped = Err(JoinableError::Invite(InviteError::Mistyped));
        for at in 0..text.len() {
            let missing = format!("{}{}", &text[..at], &text[at + 1..]);
            // Removing either of two equal neighbors gives the same text. All of these are mistakes.
            assert_eq!(Joinable::parse(&missing), mistyped, "{at}");
            let doubled = format!("{}{}", &text[..=at], &text[at..]);
            assert_eq!(Joinable::parse(&doubled), mistyped, "{at}");
        }
        for length in PREFIX.len()..text.len() {
            assert_eq!(Joinable::parse(&text[..length]), mistyped, "cut off at {length}");
        }
        assert_eq!(Joinable::parse(&text.replace('1', "l")), mistyped);
    }

    #[test]
    fn topic_names_are_not_taken_for_invites() {
        for name in ["global", "n", "ng", "ngw", "ngw-users", "ngx1", "gw1 and others", "nostr"] {
            assert!(matches!(Joinable::parse(name), Ok(Joinable::Name(_))), "{name}");
        }
        assert!(matches!(Joinable::parse(""), Err(JoinableError::Name(_))));
        let text = invite(0).encode();
        assert!(matches!(Joinable::parse(&text), Ok(Joinable::Invite(_))));
    }

    #[test]
    fn an_unknown_version_is_reported() {
        let mut bytes = invite(0).bytes(&[]);
        bytes[0] = 2;
        let text = bech32m::encode(KIND, &bytes).unwrap();
        assert_eq!(Invite::parse(&text), Err(InviteError::Version(2)));
        bytes[0] = 1;
        bytes.push(0);
        let text = bech32m::encode(KIND, &bytes).unwrap();
        assert_eq!(Invite::parse(&text), Err(InviteError::Malformed));
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let invite = invite(2);
        let text = invite.encode();
        for shown in [
            format!("{invite:?} {invite}"),
            format!("{:?}", Joinable::parse(&text)),
            format!("{:?}", Invite::parse(&text[..100])),
            Invite::parse(&text[..100]).unwrap_err().to_string(),
        ] {
            for secret in ["a1a1", "b2b2", "c3c3", "161, 161", "178, 178", "195, 195", "ngw1"] {
                assert!(!shown.to_lowercase().contains(secret), "{shown}");
            }
        }
    }
}
