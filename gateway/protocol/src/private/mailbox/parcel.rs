//! The parcel of a letter: its records, and the pieces in which it travels.

use std::{collections::BTreeMap, sync::Arc};

use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{
    encoding::{encoded_array, truncate},
    head::Head,
};
use crate::{
    Event,
    private::{Malformed, bytes::Reader, message::Message},
};

const LARGE_PIECE_BYTES: usize = 16 << 10;
/// What fills no large piece is cut into these, so that a further note rewrites little.
pub(super) const SMALL_PIECE_BYTES: usize = 2 << 10;
/// 64 large pieces and 7 small ones.
pub(super) const MAX_PIECES: u8 = 71;
pub(super) const MAX_PARCEL_BYTES: usize = 65 * LARGE_PIECE_BYTES;
pub(super) const MAX_EVENT_BYTES: usize = 1 << 20;
/// The type and the length of a record.
pub(super) const RECORD_HEADER_BYTES: usize = 5;

const EVENT: u8 = 1;
const MESSAGE: u8 = 2;

pub(super) type Piece = Zeroizing<Vec<u8>>;

/// Identifies the content of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PieceHash([u8; 16]);

encoded_array!(PieceHash);

impl PieceHash {
    pub fn of(content: &[u8]) -> Self {
        Self(truncate(&Sha256::digest(content)))
    }
}

#[derive(Default)]
pub(super) struct Parcel {
    /// One that is too long for the head.
    pub message: Option<Message>,
    pub events: Vec<Arc<Event>>,
}

impl Parcel {
    /// Returns the pieces, and the rest for the head.
    pub fn cut(&self) -> (Vec<Piece>, Piece) {
        let bytes = self.encode();
        let large = bytes.chunks_exact(LARGE_PIECE_BYTES);
        let small = large.remainder().chunks_exact(SMALL_PIECE_BYTES);
        let rest = Zeroizing::new(small.remainder().to_vec());
        let pieces = large.chain(small).map(|piece| Zeroizing::new(piece.to_vec()));
        (pieces.collect(), rest)
    }

    fn encode(&self) -> Zeroizing<Vec<u8>> {
        let mut out = Zeroizing::new(Vec::new());
        let mut write = |kind: u8, content: &[u8]| {
            out.push(kind);
            out.extend_from_slice(&(content.len() as u32).to_be_bytes());
            out.extend_from_slice(content);
        };
        if let Some(message) = &self.message {
            write(MESSAGE, &message.encode());
        }
        for event in &self.events {
            write(EVENT, event.json().as_bytes());
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() > MAX_PARCEL_BYTES {
            return Err(Malformed);
        }
        let mut reader = Reader::new(bytes);
        let mut parcel = Self::default();
        while !reader.is_empty() {
            let kind = reader.u8()?;
            let length = reader.u32()? as usize;
            let content = reader.take(length)?;
            match kind {
                EVENT => {
                    let json = str::from_utf8(content).map_err(|_| Malformed)?;
                    parcel.events.push(Arc::new(Event::parse(json).map_err(|_| Malformed)?));
                }
                MESSAGE => parcel.message = Some(Message::decode(content)?),
                _ => {}
            }
        }
        Ok(parcel)
    }
}

/// The pieces that have been read from a box, by their slots.
#[derive(Default)]
pub(super) struct Pieces(BTreeMap<u8, (PieceHash, Piece)>);

impl Pieces {
    /// Keeps a piece, unless its slot has the one that the head names. Another relay may have an older one.
    pub fn insert(&mut self, slot: u8, piece: Piece, head: Option<&Head>) {
        if head.is_some_and(|head| self.get(slot, head).is_some()) {
            return;
        }
        self.0.insert(slot, (PieceHash::of(&piece), piece));
    }

    /// The slots whose pieces are missing.
    pub fn missing(&self, head: &Head) -> Vec<u8> {
        (1..=head.pieces.len() as u8).filter(|slot| self.get(*slot, head).is_none()).collect()
    }

    /// Reads the parcel. `None` while pieces are missing.
    pub fn unpack(&self, head: &Head) -> Option<Result<Parcel, Malformed>> {
        let mut parts: Vec<&[u8]> = Vec::new();
        for slot in 1..=head.pieces.len() as u8 {
            parts.push(self.get(slot, head)?);
        }
        parts.push(&head.rest);
        Some(Parcel::decode(&Zeroizing::new(parts.concat())))
    }

    fn get(&self, slot: u8, head: &Head) -> Option<&[u8]> {
        let wanted = head.pieces.get(usize::from(slot).checked_sub(1)?)?;
        let (hash, piece) = self.0.get(&slot)?;
        (hash == wanted).then_some(piece)
    }
}
