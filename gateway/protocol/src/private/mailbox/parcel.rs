//! The parcel of a letter: its records, and how a reader joins the pieces in which it travels.

use std::{collections::BTreeMap, sync::Arc};

use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{
    Card,
    encoding::{Encoded, encoded_array, truncate},
    head::Head,
    people::PeopleDigest,
};
use crate::{
    Event,
    private::{Malformed, bytes::Reader, message::Message},
};

pub(super) const LARGE_PIECE_BYTES: usize = 16 << 10;
/// What fills no large piece is cut into these, so that a further note rewrites little.
pub(super) const SMALL_PIECE_BYTES: usize = 2 << 10;
/// 64 large pieces and 7 small ones.
pub(super) const MAX_PIECES: u8 = 71;
pub(super) const MAX_PARCEL_BYTES: usize = 65 * LARGE_PIECE_BYTES;
pub(super) const MAX_EVENT_BYTES: usize = 1 << 20;
/// The type and the length of a record.
pub(super) const RECORD_HEADER_BYTES: usize = 5;
/// A record of type 0 without content.
pub(super) const FILLER: [u8; RECORD_HEADER_BYTES] = [0; RECORD_HEADER_BYTES];

const EVENT: u8 = 1;
const MESSAGE: u8 = 2;
const PEOPLE: u8 = 3;
const KNOWN_PEOPLE: u8 = 4;
const FAREWELL: u8 = 5;

pub(super) type Piece = Zeroizing<Vec<u8>>;

/// Identifies the content of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The JSON of the writer's introduction.
    pub people: Option<Arc<[u8]>>,
    /// The reader's introduction that the writer has. Version 0.4.0 does not say.
    pub known_people: Option<PeopleDigest>,
    pub events: Vec<Arc<Event>>,
    pub farewell: Option<Card>,
}

/// Identifies a record in all letters for one reader, and gives the order of records.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(super) enum RecordId {
    Message,
    People,
    KnownPeople,
    /// With its sequence number.
    Event(u64),
    Farewell,
}

/// An encoded parcel.
#[derive(Default)]
pub(super) struct Records {
    pub bytes: Zeroizing<Vec<u8>>,
    /// Where each record begins, ascending.
    pub starts: Vec<(RecordId, usize)>,
}

impl Records {
    fn push(&mut self, id: RecordId, kind: u8, content: &[u8]) {
        self.starts.push((id, self.bytes.len()));
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&(content.len() as u32).to_be_bytes());
        self.bytes.extend_from_slice(content);
    }
}

impl Parcel {
    /// `seqs` are the sequence numbers of the events, ascending.
    pub fn encode(&self, seqs: &[u64]) -> Records {
        let mut records = Records::default();
        if let Some(message) = &self.message {
            records.push(RecordId::Message, MESSAGE, &message.encode());
        }
        if let Some(people) = &self.people {
            records.push(RecordId::People, PEOPLE, people);
        }
        if let Some(digest) = self.known_people {
            records.push(RecordId::KnownPeople, KNOWN_PEOPLE, &digest.encode());
        }
        for (event, seq) in self.events.iter().zip(seqs) {
            records.push(RecordId::Event(*seq), EVENT, event.json().as_bytes());
        }
        if let Some(card) = &self.farewell {
            records.push(RecordId::Farewell, FAREWELL, &card.encode());
        }
        records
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
                PEOPLE => parcel.people = Some(content.into()),
                KNOWN_PEOPLE => parcel.known_people = Some(PeopleDigest::decode(content)?),
                FAREWELL => parcel.farewell = Some(Card::decode(content)?),
                _ => {}
            }
        }
        Ok(parcel)
    }
}

/// The slot that takes a piece while the head in the box needs the piece's own slot.
pub(super) const fn spare_slot(number: u8) -> u8 {
    number + MAX_PIECES
}

/// The number of the piece that a slot or a spare one is for. The head has 0.
pub(super) const fn piece_number(slot: u8) -> u8 {
    if slot > MAX_PIECES { slot - MAX_PIECES } else { slot }
}

/// The pieces that have been read from a box, by their numbers and hashes.
#[derive(Default)]
pub(super) struct Pieces(BTreeMap<(u8, PieceHash), Piece>);

impl Pieces {
    /// Keeps a piece. Of the others with its number, only those stay that one of the heads names.
    pub fn insert<'h>(
        &mut self,
        slot: u8,
        piece: Piece,
        heads: impl Iterator<Item = &'h Head> + Clone,
    ) {
        let number = piece_number(slot);
        let index = usize::from(number) - 1;
        let is_named = |hash| heads.clone().any(|head| head.pieces.get(index) == Some(&hash));
        self.0.retain(|(other, hash), _| *other != number || is_named(*hash));
        self.0.insert((number, PieceHash::of(&piece)), piece);
    }

    /// The numbers of the pieces that are missing.
    pub fn missing(&self, head: &Head) -> Vec<u8> {
        let named = (1..).zip(head.pieces.iter().copied());
        named.filter(|key| !self.0.contains_key(key)).map(|(number, _)| number).collect()
    }

    /// Reads the parcel. `None` while pieces are missing.
    pub fn unpack(&self, head: &Head) -> Option<Result<Parcel, Malformed>> {
        let mut parts: Vec<&[u8]> = Vec::new();
        for key in (1..).zip(head.pieces.iter().copied()) {
            parts.push(self.0.get(&key)?);
        }
        parts.push(&head.rest);
        Some(Parcel::decode(&Zeroizing::new(parts.concat())))
    }
}

/// Reads the letter in the slots of one box. Its parcel is missing unless it is whole.
pub(super) fn open_letter(mut slots: BTreeMap<u8, Piece>) -> Option<(Head, Option<Parcel>)> {
    let head = Head::decode(&slots.remove(&0)?).ok()?;
    let mut pieces = Pieces::default();
    for (slot, piece) in slots {
        pieces.insert(slot, piece, std::iter::once(&head));
    }
    let parcel = pieces.unpack(&head).and_then(Result::ok);
    Some((head, parcel))
}
