//! Discovery records, which members of a topic publish in the Mainline DHT to find each other.
//!
//! The format is that of distributed-topic-tracker 0.3, so that programs built on that crate and gateways
//! find each other. A record is only a hint, because everybody who knows the topic can overwrite it.

use distributed_topic_tracker::{
    EncryptedRecord, GossipRecordContent, MAX_MESSAGE_HASHES, MAX_RECORD_PEERS, Record,
    RotationHandle, TopicId, encryption_keypair, salt, signing_keypair,
};
use ed25519_dalek::SigningKey;
use iroh::EndpointId;
use mainline::MutableItem;
use nostr_gateway_protocol::{TopicName, private::derive::EpochKeys};
use sha2::{Digest, Sha512};
use zeroize::Zeroizing;

use super::{advertisement::PeerAdvertisement, dht_slot::Slot};

/// The secret of all public topics ("initial secret" in distributed-topic-tracker). It protects nothing, and
/// is documented in `docs/spec/protocol.md`; the format requires one.
pub const PUBLIC_SECRET: &[u8] = b"nostr-gateway";

/// Maximum size of the value of a DHT item (BEP 44).
pub(crate) const MAX_ITEM_BYTES: usize = 1_000;

/// Keys to sign, encrypt and locate the records of a topic.
#[derive(Clone)]
pub struct RecordKeys {
    topic: TopicId,
    /// In a private topic, it must be protected like the secret itself.
    secret_hash: Zeroizing<[u8; 32]>,
    rotation: RotationHandle,
    gossip: [u8; 32],
}

/// Why a record was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("not a record")]
    Malformed,
    #[error("not encrypted for this topic, secret and minute")]
    Sealed,
    #[error("forged, or of another topic or minute")]
    Forged,
}

impl RecordError {
    /// The label for metrics.
    pub const fn cause(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Sealed => "sealed",
            Self::Forged => "forged",
        }
    }
}

impl RecordKeys {
    /// The keys of a public topic, from its name, the well-known secret and the default rotation.
    pub fn public(name: &TopicName) -> Self {
        let topic = TopicId::new(name.as_str());
        let gossip = topic.hash();
        Self::new(topic, PUBLIC_SECRET, gossip)
    }

    /// The keys of one epoch of a private topic. Only with its secret can the records be found and read.
    pub fn private(keys: &EpochKeys) -> Self {
        let topic = TopicId::from_hash(&keys.discovery_topic);
        Self::new(topic, &*keys.discovery_secret, keys.gossip_topic)
    }

    /// The keys of the records for the holders of one invite.
    pub fn invite(secret: &[u8; 32]) -> Self {
        Self::new(
            TopicId::from_hash(&short_hash(&[secret])),
            &[b"invite", &secret[..]].concat(),
            [0; 32],
        )
    }

    fn new(topic: TopicId, secret: &[u8], gossip: [u8; 32]) -> Self {
        let mut hash = Zeroizing::new([0_u8; 64]);
        Sha512::new_with_prefix(secret).finalize_into((&mut *hash).into());
        let mut secret_hash = Zeroizing::new([0; 32]);
        secret_hash.copy_from_slice(&hash[..32]);
        // The default rotation only hashes. It never calls foreign code on our async workers.
        Self { topic, secret_hash, rotation: RotationHandle::default(), gossip }
    }

    /// The id of the gossip topic. For a public topic, it is derived as in distributed-topic-tracker.
    pub fn gossip_id(&self) -> iroh_gossip::TopicId {
        iroh_gossip::TopicId::from_bytes(self.gossip)
    }

    /// The address of a slot: public key and salt of the DHT item.
    pub fn slot_address(&self, slot: Slot) -> ([u8; 32], [u8; 32]) {
        (signing_keypair(&self.topic, slot.minute()).verifying_key().to_bytes(), self.salt(slot))
    }

    fn salt(&self, slot: Slot) -> [u8; 32] {
        let tracker = salt(&self.topic, slot.minute());
        match slot {
            Slot::Minute(_) => tracker,
            Slot::Hour { level, index, .. } => {
                short_hash(&[&tracker, &[level], &index.to_be_bytes()])
            }
        }
    }

    /// Creates our own record for a slot, at a time in Unix microseconds. It names the first five of
    /// `neighbors`.
    ///
    /// # Errors
    /// When it cannot be encoded; no input causes that.
    pub fn seal<'a>(
        &self,
        slot: Slot,
        now_us: i64,
        me: &SigningKey,
        neighbors: impl IntoIterator<Item = &'a EndpointId>,
    ) -> Result<MutableItem, RecordError> {
        let minute = slot.minute();
        let mut content = GossipRecordContent {
            active_peers: [[0; 32]; MAX_RECORD_PEERS],
            last_message_hashes: [[0; 32]; MAX_MESSAGE_HASHES],
        };
        for (slot, peer) in content.active_peers.iter_mut().zip(neighbors) {
            *slot = *peer.as_bytes();
        }
        let record = Record::sign(self.topic.hash(), minute, content, me)
            .map_err(|_| RecordError::Malformed)?;
        let bytes = record
            .encrypt(&self.encryption(minute))
            .to_bytes()
            .map_err(|_| RecordError::Malformed)?;
        let key = signing_keypair(&self.topic, minute);
        let seq = if matches!(slot, Slot::Minute(_)) { i64::MAX } else { now_us };
        Ok(MutableItem::new(key, &bytes, seq, Some(&self.salt(slot))))
    }

    /// Decrypts and verifies a record that was found in a slot of this minute.
    ///
    /// # Errors
    /// For everything that a member of this topic did not write for this minute.
    pub fn open(&self, minute: u64, value: &[u8]) -> Result<PeerAdvertisement, RecordError> {
        if value.len() > MAX_ITEM_BYTES {
            return Err(RecordError::Malformed);
        }
        let sealed =
            EncryptedRecord::from_bytes(value.to_vec()).map_err(|_| RecordError::Malformed)?;
        let record = sealed.decrypt(&self.encryption(minute)).map_err(|_| RecordError::Sealed)?;
        record.verify(&self.topic.hash(), minute).map_err(|_| RecordError::Forged)?;
        let publisher =
            EndpointId::from_bytes(&record.pub_key()).map_err(|_| RecordError::Forged)?;
        // The publisher is valid even if the content has a later format.
        let neighbors = match record.content::<GossipRecordContent>() {
            Ok(content) => content
                .active_peers
                .iter()
                .filter(|peer| **peer != [0; 32] && **peer != record.pub_key())
                .filter_map(|peer| EndpointId::from_bytes(peer).ok())
                .collect(),
            Err(_) => Vec::new(),
        };
        Ok(PeerAdvertisement { publisher, neighbors })
    }

    pub(crate) fn encryption(&self, minute: u64) -> SigningKey {
        encryption_keypair(&self.topic, &self.rotation, *self.secret_hash, minute)
    }
}

/// The first 32 bytes of SHA-512.
fn short_hash(parts: &[&[u8]]) -> [u8; 32] {
    let hash = parts.iter().fold(Sha512::new(), Digest::chain_update).finalize();
    std::array::from_fn(|at| hash[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 29_000_000;
    const SLOT: Slot = Slot::Minute(MINUTE);

    fn keys(name: &str) -> RecordKeys {
        RecordKeys::public(&TopicName::new(name).unwrap())
    }

    fn me() -> SigningKey {
        SigningKey::from_bytes(&[1; 32])
    }

    fn id(key: &SigningKey) -> EndpointId {
        EndpointId::from_bytes(key.verifying_key().as_bytes()).unwrap()
    }

    fn peers(count: u8) -> Vec<EndpointId> {
        (0..count).map(|n| id(&SigningKey::from_bytes(&[10 + n; 32]))).collect()
    }

    /// Fails to compile if the secret is not zeroed, or if a new field was not considered here.
    #[test]
    fn the_secret_is_zeroed_when_dropped() {
        fn zeroed<T: zeroize::ZeroizeOnDrop>(_: &T) {}
        let keys = keys("global");
        // The ids of topic and gossip topic are visible on the network.
        let RecordKeys { topic: _, secret_hash, rotation: _, gossip: _ } = &keys;
        zeroed(secret_hash);
    }

    #[test]
    fn records_round_trip() {
        let item = keys("global").seal(SLOT, 0, &me(), &peers(3)).unwrap();
        assert!(item.value().len() <= MAX_ITEM_BYTES, "{}", item.value().len());
        let (key, salt) = keys("global").slot_address(SLOT);
        assert_eq!((item.key(), item.salt()), (&key, Some(salt.as_slice())));
        let advertisement = keys("global").open(MINUTE, item.value()).unwrap();
        assert_eq!(advertisement, PeerAdvertisement { publisher: id(&me()), neighbors: peers(3) });
    }

    #[test]
    fn at_most_five_neighbors_are_named() {
        let item = keys("global").seal(SLOT, 0, &me(), &peers(9)).unwrap();
        assert_eq!(keys("global").open(MINUTE, item.value()).unwrap().neighbors, peers(5));
    }

    #[test]
    fn another_minute_topic_or_secret_is_refused() {
        let value = keys("global").seal(SLOT, 0, &me(), []).unwrap().value().to_vec();
        assert_eq!(keys("global").open(MINUTE + 1, &value), Err(RecordError::Sealed));
        assert_eq!(keys("globe").open(MINUTE, &value), Err(RecordError::Sealed));
        let other = RecordKeys::new(TopicId::new("global"), b"another secret", [0; 32]);
        assert_eq!(other.open(MINUTE, &value), Err(RecordError::Sealed));
        assert_ne!(
            keys("global").slot_address(SLOT),
            keys("global").slot_address(Slot::Minute(MINUTE + 1))
        );
    }

    #[test]
    fn a_forged_record_is_refused() {
        // Encrypted correctly, but signed for another minute and replayed.
        let keys = keys("global");
        let content = GossipRecordContent {
            active_peers: [[0; 32]; MAX_RECORD_PEERS],
            last_message_hashes: [[0; 32]; MAX_MESSAGE_HASHES],
        };
        let record = Record::sign(keys.topic.hash(), MINUTE - 5, content, &me()).unwrap();
        let value = record.encrypt(&keys.encryption(MINUTE)).to_bytes().unwrap();
        assert_eq!(keys.open(MINUTE, &value), Err(RecordError::Forged));
    }

    #[test]
    fn garbage_is_an_error() {
        let keys = keys("global");
        let good = keys.seal(SLOT, 0, &me(), []).unwrap().value().to_vec();
        for length in 0..good.len() {
            assert!(keys.open(MINUTE, &good[..length]).is_err());
        }
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x40;
            assert!(keys.open(MINUTE, &bad).is_err(), "byte {at}");
        }
        assert_eq!(keys.open(MINUTE, &[0; 1_001]), Err(RecordError::Malformed));
        assert!(keys.open(MINUTE, &[0; 92]).is_err());
    }

    /// The topic id is a contract with every program built on distributed-topic-tracker.
    #[test]
    fn the_gossip_topic_is_the_hash_of_the_name() {
        let hash = Sha512::digest("global");
        assert_eq!(keys("global").gossip_id().as_bytes()[..], hash[..32]);
    }
}
