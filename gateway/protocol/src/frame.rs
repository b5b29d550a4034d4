//! Gossip frames between gateways, and the ALPN for their direct streams.
//!
//! `docs/spec/protocol.md` specifies the format for other implementations.

use sha2::{Digest, Sha256};

use super::{EventId, private::seal::MAX_SEALABLE_BYTES};

/// The ALPN of the gateways' sync protocol.
pub const SYNC_ALPN: &[u8] = b"/nostr-gateway/sync/1";

/// Maximum size of a gossip message, in bytes. iroh-gossip allows 4,096 including its own header. The
/// margin avoids that limit, because a longer message is lost together with the ones after it.
pub const MAX_GOSSIP_BYTES: usize = 4_000;

/// Maximum number of ids in an announcement.
pub const MAX_ANNOUNCED: usize = 100;

/// Maximum size of an ephemeral event that reaches other gateways, in bytes. It fits the longest message of
/// NIP-44.
pub const MAX_EPHEMERAL_BYTES: usize = 100_000;
/// The bytes of an event in one part, so that a part fits into a frame of a private topic.
const PART_BYTES: usize = MAX_SEALABLE_BYTES - 1 - 2 * size_of::<Hash>();
pub const MAX_PARTS: usize = MAX_EPHEMERAL_BYTES.div_ceil(PART_BYTES);

const ANNOUNCE: u8 = 0x01;
const FIRST_PART: u8 = 0x02;
const FURTHER_PART: u8 = 0x03;

/// SHA-256.
pub type Hash = [u8; 32];

pub fn hash(bytes: &[u8]) -> Hash {
    Sha256::digest(bytes).into()
}

/// A piece of the JSON of an ephemeral event. Such an event is not stored, so it cannot be fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part<'a> {
    pub is_first: bool,
    /// Of this frame, of the whole JSON, and of the next frame.
    pub hash: Hash,
    pub whole: Hash,
    pub next: Option<Hash>,
    pub text: &'a [u8],
}

impl<'a> Part<'a> {
    /// `None` for any other frame, which [`GossipFrame::decode`] reads.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let [kind @ (FIRST_PART | FURTHER_PART), rest @ ..] = bytes else { return None };
        let (whole, rest) = rest.split_first_chunk()?;
        let (next, text) = rest.split_first_chunk()?;
        let (is_first, next) =
            (*kind == FIRST_PART, Some(*next).filter(|next| *next != Hash::default()));
        (1..=PART_BYTES).contains(&text.len()).then(|| Self {
            is_first,
            hash: hash(bytes),
            whole: *whole,
            next,
            text,
        })
    }
}

/// A gossip message of a public topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GossipFrame<'a> {
    /// First byte `{`: an event's JSON.
    Event(&'a str),
    /// First byte 0x01: ids of events that can be fetched over [`SYNC_ALPN`], 32 bytes each.
    Announce(&'a [u8]),
}

/// Why a frame was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("empty")]
    Empty,
    #[error("longer than {MAX_GOSSIP_BYTES} bytes")]
    TooLong,
    #[error("unknown type {0:#04x}")]
    Type(u8),
    #[error("not UTF-8")]
    Utf8,
    #[error("an announcement is 1 to {MAX_ANNOUNCED} ids of 32 bytes")]
    Announcement,
}

impl<'a> GossipFrame<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Self, FrameError> {
        if bytes.len() > MAX_GOSSIP_BYTES {
            return Err(FrameError::TooLong);
        }
        match *bytes {
            [] => Err(FrameError::Empty),
            [b'{', ..] => str::from_utf8(bytes).map(Self::Event).map_err(|_| FrameError::Utf8),
            [ANNOUNCE, ref ids @ ..] => {
                if ids.is_empty() || ids.len() % 32 != 0 || ids.len() / 32 > MAX_ANNOUNCED {
                    return Err(FrameError::Announcement);
                }
                Ok(Self::Announce(ids))
            }
            [other, ..] => Err(FrameError::Type(other)),
        }
    }
}

/// Encodes an announcement of at most [`MAX_ANNOUNCED`] ids.
pub fn announce(ids: &[EventId]) -> Vec<u8> {
    debug_assert!(!ids.is_empty() && ids.len() <= MAX_ANNOUNCED);
    let mut bytes = Vec::with_capacity(1 + 32 * ids.len());
    bytes.push(ANNOUNCE);
    ids.iter().for_each(|id| bytes.extend_from_slice(&id.0));
    bytes
}

/// Encodes an event of at most [`MAX_EPHEMERAL_BYTES`] as parts, in their order.
pub fn parts(json: &str) -> Vec<Vec<u8>> {
    let (whole, mut next, mut parts) = (hash(json.as_bytes()), Hash::default(), Vec::new());
    for (index, text) in json.as_bytes().chunks(PART_BYTES).enumerate().rev() {
        let kind = if index == 0 { FIRST_PART } else { FURTHER_PART };
        let part = [&[kind][..], &whole, &next, text].concat();
        next = hash(&part);
        parts.insert(0, part);
    }
    parts
}

/// Splits concatenated 32-byte ids.
pub fn ids(bytes: &[u8]) -> Vec<EventId> {
    bytes.as_chunks::<32>().0.iter().map(|id| EventId(*id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_round_trip() {
        let list: Vec<_> = (0..MAX_ANNOUNCED as u8).map(|n| EventId([n; 32])).collect();
        let bytes = announce(&list);
        assert!(bytes.len() <= MAX_GOSSIP_BYTES);
        let Ok(GossipFrame::Announce(raw)) = GossipFrame::decode(&bytes) else { panic!() };
        assert_eq!(ids(raw), list);
    }

    #[test]
    fn malformed_frames_are_refused() {
        assert_eq!(GossipFrame::decode(b""), Err(FrameError::Empty));
        assert_eq!(GossipFrame::decode(b"[1]"), Err(FrameError::Type(b'[')));
        assert_eq!(GossipFrame::decode(b"{\xff}"), Err(FrameError::Utf8));
        assert_eq!(GossipFrame::decode(&[1]), Err(FrameError::Announcement));
        assert_eq!(GossipFrame::decode(&[1; 32]), Err(FrameError::Announcement));
        assert_eq!(GossipFrame::decode(&[1; 1 + 32 * 101]), Err(FrameError::Announcement));
        assert_eq!(GossipFrame::decode(&[b'{'; 4_001]), Err(FrameError::TooLong));
    }
}
