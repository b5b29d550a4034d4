//! Private topics: keys, encryption, membership and invites.
//!
//! All of this is pure code: secrets, time and messages come in, decisions and bytes go out.
//! `docs/spec/private-topics.md` specifies the bytes for other implementations.
//!
//! - [`mod@derive`] has all key derivations of the protocol.
//! - [`seal`] encrypts gossip frames, deterministically.
//! - [`proof`] lets two members recognize each other on a direct stream.
//! - [`roster`] lists the members of an epoch. [`invite`] and [`admission`] bring in new ones.
//! - [`admin_key`] carries the admin's key from one of the admin's gateways to another.
//! - [`epochs`] is the state of one topic at one member: a state machine without clock or network.
//! - [`message`] has the messages that members exchange on a direct stream.
//! - [`mailbox`] exchanges events through relays, for members that are never online together.

pub mod admin_key;
pub mod admission;
pub(crate) mod bech32m;
pub(crate) mod bytes;
pub mod derive;
pub mod epochs;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod fuzz;
pub mod invite;
pub mod mailbox;
pub mod message;
pub mod names;
pub mod proof;
pub mod roster;
pub mod seal;
#[cfg(test)]
mod vectors;

use std::fmt;

pub use bytes::Malformed;

use super::{TopicName, hex};

/// The most members on a roster, and in a topic together with those admitted since.
pub const MAX_MEMBERS: usize = 1_000;

/// The most open invites of a topic.
pub const MAX_INVITES: usize = 256;

/// A member's iroh endpoint id: an ed25519 public key, proven by the connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MemberId(pub [u8; 32]);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}…", hex::encode(&self.0[..5]))
    }
}

/// The identity of a private topic: its admin's public key and its name. Topics of different admins are
/// unrelated, even if they have the same name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Topic {
    /// The ed25519 public key that signs the rosters.
    pub admin: [u8; 32],
    pub name: TopicName,
}

impl Topic {
    /// Writes admin key, length of the name, and name, as in everything that is signed or sealed.
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.admin);
        bytes::write_name(&self.name, out);
    }
}
