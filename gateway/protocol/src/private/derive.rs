//! All key derivations of the protocol, by HKDF-SHA256 (RFC 5869).
//!
//! There are two secrets. The *epoch secret* changes with every rotation, and is needed to find, join and
//! read the topic. The *topic key* never changes. It gives the room's id, and the tag by which members recognize the
//! topic on a direct stream, even if one of them has missed many epochs. Former members still have the topic
//! key, so it gives access to nothing: a peer that is not on the newest roster gets the same answer as for an
//! unknown topic.

use std::fmt;

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroize, Zeroizing};

use super::Topic;
use crate::TopicName;

/// Protocol and version, as part of every derivation and signature.
pub(super) const PROTOCOL: &[u8] = b"nostr-gateway/private/1";

/// The secret of one epoch of one topic: 32 random bytes. Zeroed when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct EpochSecret(Zeroizing<[u8; 32]>);

/// The key of the tags that identify the topic on direct streams: 32 random bytes. Zeroed when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct TopicKey(Zeroizing<[u8; 32]>);

macro_rules! secret_bytes {
    ($name:ident) => {
        impl $name {
            pub fn new(mut bytes: [u8; 32]) -> Self {
                let secret = Self(Zeroizing::new(bytes));
                bytes.zeroize();
                secret
            }

            /// Only for the secret store and for messages to members.
            pub fn expose(&self) -> &[u8; 32] {
                &self.0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(concat!(stringify!($name), "(…)"))
            }
        }
    };
}

secret_bytes!(EpochSecret);
secret_bytes!(TopicKey);

/// The keys derived from an epoch secret. Zeroed when dropped.
#[derive(Clone)]
pub struct EpochKeys {
    /// Replaces the topic hash in discovery records.
    pub discovery_topic: [u8; 32],
    /// Replaces the initial secret in discovery records.
    pub discovery_secret: Zeroizing<[u8; 32]>,
    /// The id of the gossip topic.
    pub gossip_topic: [u8; 32],
    pub encryption: Zeroizing<[u8; 32]>,
    pub nonce: Zeroizing<[u8; 32]>,
    pub proof: Zeroizing<[u8; 32]>,
    /// Part of the roster. Identifies the epoch's secret without revealing it.
    pub commitment: [u8; 32],
}

impl fmt::Debug for EpochKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EpochKeys(…)")
    }
}

impl EpochKeys {
    pub fn derive(topic: &Topic, epoch: u64, secret: &EpochSecret) -> Self {
        let derive = |purpose| Derivation::new(secret.expose()).key(purpose, topic, epoch);
        Self {
            discovery_topic: *derive("discovery topic"),
            discovery_secret: derive("discovery secret"),
            gossip_topic: *derive("gossip topic"),
            encryption: derive("encryption"),
            nonce: derive("nonce"),
            proof: derive("membership proof"),
            commitment: commitment(topic, epoch, secret),
        }
    }
}

/// Derives only [`EpochKeys::commitment`].
pub fn commitment(topic: &Topic, epoch: u64, secret: &EpochSecret) -> [u8; 32] {
    *Derivation::new(secret.expose()).key("commitment", topic, epoch)
}

/// Derives the key of a topic's tags.
pub fn tag_key(topic: &Topic, key: &TopicKey) -> Zeroizing<[u8; 32]> {
    Derivation::new(key.expose()).key("topic tag", topic, 0)
}

/// Derives the secret of the discovery records for one invite.
pub fn invite_discovery(topic: &Topic, key: &TopicKey, invite: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    let secret = Zeroizing::new([&key.expose()[..], invite].concat());
    Derivation::new(&secret).key("invite discovery", topic, 0)
}

/// Replaces the topic key in the tags of a recovery. The admin key alone leads to it.
pub fn recovery_key(topic: &Topic) -> TopicKey {
    TopicKey(Derivation::new(&topic.admin).key("recovery", topic, 0))
}

/// Replaces the topic key in the tags of an introduction.
pub fn introduction_key(topic: &Topic, key: &TopicKey) -> TopicKey {
    TopicKey(Derivation::new(key.expose()).key("introduction", topic, 0))
}

/// The key for the tag of the stream on which one replica follows another.
pub fn replica_key(topic: &Topic, key: &TopicKey) -> TopicKey {
    TopicKey(Derivation::new(key.expose()).key("replica", topic, 0))
}

pub(crate) fn room_id(topic: &Topic, key: &TopicKey) -> [u8; 8] {
    let bytes = Derivation::new(key.expose()).key("room id", topic, 0);
    *bytes.first_chunk().expect("a key has 32 bytes")
}

/// Derives the key with which a gateway signs the state of a room. The topic need not exist, so it has no admin.
pub(crate) fn room_key(endpoint_secret: &[u8; 32], name: &TopicName) -> Zeroizing<[u8; 32]> {
    Derivation::new(endpoint_secret).key(
        "room key",
        &Topic { admin: [0; 32], name: name.clone() },
        0,
    )
}

/// Derives the secret of a member's mail key.
pub(super) fn mail_key(topic: &Topic, endpoint_secret: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    Derivation::new(endpoint_secret).key("mail key", topic, 0)
}

/// Derives the key that signs the slots of a box. `secret` depends on the pair and the direction.
pub(super) fn box_signing_key(topic: &Topic, secret: &[u8]) -> Zeroizing<[u8; 32]> {
    Derivation::new(secret).key("box signing", topic, 0)
}

/// Derives the key that encrypts the slots of a box.
pub(super) fn box_encryption_key(topic: &Topic, secret: &[u8]) -> Zeroizing<[u8; 32]> {
    Derivation::new(secret).key("box encryption", topic, 0)
}

struct Derivation(Hkdf<Sha256>);

impl Derivation {
    fn new(secret: &[u8]) -> Self {
        Self(Hkdf::new(Some(PROTOCOL), secret))
    }

    /// Derives a key. The info contains protocol, purpose, epoch and topic. Purposes are fixed words without
    /// a zero byte, so no two infos are equal.
    fn key(&self, purpose: &str, topic: &Topic, epoch: u64) -> Zeroizing<[u8; 32]> {
        let mut info = Vec::with_capacity(256);
        info.extend_from_slice(PROTOCOL);
        info.push(b' ');
        info.extend_from_slice(purpose.as_bytes());
        info.push(0);
        info.extend_from_slice(&epoch.to_be_bytes());
        topic.write(&mut info);
        let mut key = Zeroizing::new([0; 32]);
        self.0.expand(&info, &mut *key).expect("32 bytes are within what HKDF-SHA256 yields");
        key
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn topic(admin: u8, name: &str) -> Topic {
        Topic { admin: [admin; 32], name: TopicName::new(name).unwrap() }
    }

    fn all(topic: &Topic, epoch: u64, secret: u8) -> Vec<[u8; 32]> {
        let keys = EpochKeys::derive(topic, epoch, &EpochSecret::new([secret; 32]));
        vec![
            keys.discovery_topic,
            *keys.discovery_secret,
            keys.gossip_topic,
            *keys.encryption,
            *keys.nonce,
            *keys.proof,
            keys.commitment,
            *tag_key(topic, &TopicKey::new([secret; 32])),
        ]
    }

    #[test]
    fn no_two_keys_are_equal() {
        let mut seen = BTreeSet::new();
        let mut count = 0;
        for (topic, epoch, secret) in [
            (topic(1, "a"), 1, 1),
            (topic(1, "a"), 1, 2),
            (topic(1, "b"), 1, 1),
            (topic(2, "a"), 1, 1),
        ] {
            let keys = all(&topic, epoch, secret);
            count += keys.len();
            seen.extend(keys);
        }
        // The tag does not depend on the epoch.
        let keys = &all(&topic(1, "a"), 2, 1)[..7];
        count += keys.len();
        seen.extend(keys);
        assert_eq!(seen.len(), count);
    }

    /// Does not compile if a secret is not zeroed, or if a new field is missing here.
    #[test]
    fn secrets_are_zeroed_when_dropped() {
        fn zeroed<T: zeroize::ZeroizeOnDrop>(_: &T) {}
        let (epoch, topic_key) = (EpochSecret::new([1; 32]), TopicKey::new([1; 32]));
        let keys = EpochKeys::derive(&topic(1, "a"), 1, &epoch);
        let (EpochSecret(bytes), TopicKey(more)) = (&epoch, &topic_key);
        [bytes, more].into_iter().for_each(zeroed);
        let EpochKeys {
            // Outsiders cannot guess these, but can see them on the network.
            discovery_topic: _,
            discovery_secret,
            gossip_topic: _,
            encryption,
            nonce,
            proof,
            commitment: _,
        } = &keys;
        [discovery_secret, encryption, nonce, proof].into_iter().for_each(zeroed);
        zeroed(&tag_key(&topic(1, "a"), &topic_key));
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let keys = EpochKeys::derive(&topic(1, "a"), 1, &EpochSecret::new([0xab; 32]));
        let text =
            format!("{keys:?} {:?} {:?}", EpochSecret::new([0xab; 32]), TopicKey::new([0xab; 32]));
        assert_eq!(text, "EpochKeys(…) EpochSecret(…) TopicKey(…)");
    }
}
