//! Inboxes, which receive direct messages without a server: the card that says where a user's inbox is, the
//! messages of a delivery, and its proof of work. `docs/spec/protocol.md` specifies them.

use std::{net::SocketAddr, ops::Range};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use url::Url;

use crate::{Event, EventId, PublicKey, hex};

pub const ALPN: &[u8] = b"/nostr-gateway/inbox/1";
/// The kind of cards.
pub const CARD: u16 = 30_050;
pub const CARD_LIFETIME_S: u64 = 180 * 86_400;
/// The largest gift wrap, in bytes of JSON.
pub const MAX_WRAP_BYTES: usize = 128 << 10;
/// Gift wraps are backdated by up to two days (NIP-59), and retried for seven.
pub const MAX_WRAP_AGE_S: u64 = 10 * 86_400;
pub const MAX_WRAPS_PER_CONNECTION: usize = 20;
/// Senders give up if an inbox demands more.
pub const MAX_WORK_BITS: u8 = 26;

/// A user's signed statement that an endpoint receives their direct messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Card {
    pub user: PublicKey,
    pub endpoint: [u8; 32],
    pub iroh_relay: Option<Url>,
    pub address: Option<SocketAddr>,
    /// Unix seconds.
    pub expires_at: u64,
}

impl Card {
    /// Reads a verified event. `None` if it is not a card, has expired, or has no way to its endpoint.
    pub fn read(event: &Event, now: u64) -> Option<Self> {
        let first = |name| event.tag_values(name).next();
        let is_web = |url: &Url| matches!(url.scheme(), "http" | "https");
        let card = Self {
            user: event.pubkey,
            endpoint: hex::decode(event.identifier()?)?,
            iroh_relay: first("iroh-relay").and_then(|url| url.parse().ok()).filter(is_web),
            address: first("address").and_then(|address| address.parse().ok()),
            expires_at: event.expires_at()?,
        };
        let is_reachable = card.iroh_relay.is_some() || card.address.is_some();
        (event.kind == CARD && card.expires_at > now && is_reachable).then_some(card)
    }

    /// The event for the user to sign.
    pub fn unsigned(&self, now: u64) -> Value {
        let mut tags = vec![
            json!(["d", hex::encode(&self.endpoint)]),
            json!(["expiration", self.expires_at.to_string()]),
            json!(["alt", "Direct messages for me can be delivered to this gateway"]),
        ];
        tags.extend(self.iroh_relay.as_ref().map(|url| json!(["iroh-relay", url.as_str()])));
        tags.extend(self.address.map(|address| json!(["address", address.to_string()])));
        json!({ "kind": CARD, "pubkey": self.user, "created_at": now, "tags": tags, "content": "" })
    }
}

/// Announces a gift wrap, so that an inbox can refuse it without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    pub id: EventId,
    pub nonce: u64,
    pub length: u32,
}

impl Offer {
    pub const LEN: usize = 44;

    pub fn encode(&self) -> Vec<u8> {
        [&self.id.0[..], &self.nonce.to_be_bytes(), &self.length.to_be_bytes()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (nonce, length) = rest.split_first_chunk()?;
        let length = u32::from_be_bytes(length.try_into().ok()?);
        Some(Self { id: EventId(*id), nonce: u64::from_be_bytes(*nonce), length })
    }

    /// Whether the nonce proves this much work for the inbox.
    pub fn has_work(&self, endpoint: &[u8; 32], bits: u8) -> bool {
        self.meets(self.hasher(endpoint), bits)
    }

    /// Searches these nonces for a proof of work.
    pub fn with_work(self, endpoint: &[u8; 32], bits: u8, nonces: Range<u64>) -> Option<Self> {
        let hasher = self.hasher(endpoint);
        nonces.map(|nonce| Self { nonce, ..self }).find(|offer| offer.meets(hasher.clone(), bits))
    }

    fn hasher(&self, endpoint: &[u8; 32]) -> Sha256 {
        Sha256::new_with_prefix(endpoint).chain_update(self.id.0)
    }

    fn meets(&self, hasher: Sha256, bits: u8) -> bool {
        let hash = hasher.chain_update(self.nonce.to_be_bytes()).finalize();
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]).leading_zeros() >= bits.into()
    }
}

/// An inbox's answer to an offer or to a gift wrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InboxReply {
    /// To an offer: send it. To a gift wrap: it is on disk.
    Accepted,
    /// Offer it again with a proof of work of this many bits.
    Work(u8),
    Later,
    Refused,
}

impl InboxReply {
    pub const fn encode(self) -> [u8; 2] {
        match self {
            Self::Accepted => [0, 0],
            Self::Work(bits) => [1, bits],
            Self::Later => [2, 0],
            Self::Refused => [3, 0],
        }
    }

    pub const fn decode(bytes: [u8; 2]) -> Self {
        match bytes {
            [0, _] => Self::Accepted,
            [1, bits @ ..=MAX_WORK_BITS] => Self::Work(bits),
            [2, _] => Self::Later,
            _ => Self::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::Author;

    #[test]
    fn only_complete_and_unexpired_cards_are_read() {
        let id = "ab".repeat(32);
        let good = [["d", &id], ["expiration", "100"], ["iroh-relay", "https://iroh.example/"]];
        let read = |kind, tags: [[&str; 2]; 3], now| {
            Card::read(&Author::new(1).sign(1, kind, &tags.each_ref().map(|t| &t[..]), ""), now)
        };
        assert_eq!(read(CARD, good, 99).unwrap().endpoint, [0xab; 32]);
        assert_eq!(read(CARD, good, 100), None);
        assert_eq!(read(CARD + 1, good, 99), None);
        for (at, value) in [(0, "ab"), (1, "never"), (2, "file:///etc"), (2, "")] {
            let mut tags = good;
            tags[at][1] = value;
            assert_eq!(read(CARD, tags, 99), None, "{tags:?}");
        }
    }

    #[test]
    fn work_counts_for_one_event_at_one_inbox() {
        let offer = Offer { id: EventId([1; 32]), nonce: 0, length: 700 };
        let offer = offer.with_work(&[2; 32], 12, 0..1 << 20).unwrap();
        assert_eq!(Offer::decode(&offer.encode()), Some(offer));
        assert!(offer.has_work(&[2; 32], 12));
        assert!(!offer.has_work(&[3; 32], 12));
        assert!(!Offer { id: EventId([4; 32]), ..offer }.has_work(&[2; 32], 12));
        assert_eq!(InboxReply::decode([1, MAX_WORK_BITS + 1]), InboxReply::Refused);
    }
}
