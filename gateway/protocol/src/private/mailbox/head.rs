//! The head of a letter, and the report in it.

use zeroize::Zeroizing;

use super::{
    card::{Card, MAX_CARDS},
    encoding::{Encoded, serde_as_hex},
    inventory::Inventory,
    marks::Mark,
    parcel::{MAX_PIECES, PieceHash, SMALL_PIECE_BYTES},
};
use crate::private::{
    Malformed,
    bytes::{Reader, write_count},
    message::{Message, Position},
    roster::{Header, SignedHeader},
};

const VERSION: u8 = 1;
/// A longer message goes into the parcel.
pub(super) const MAX_INLINE_MESSAGE_BYTES: usize = 4 << 10;

/// What a member has, and how far the mail between it and the reader has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Unix seconds. It rises with each report for one reader.
    pub(super) written_at: u64,
    pub(super) roster: Position,
    pub(super) cards_digest: [u8; 8],
    /// Pieces of the reader's letter are at none of the writer's relays.
    pub(super) has_gaps: bool,
    /// The end of the writer's log.
    pub(super) state: Mark,
    /// The writer has processed the reader's log up to here.
    pub(super) receipt: Option<Mark>,
    /// The reader's state for which the parcel was made.
    pub(super) basis: Option<Mark>,
    /// The parcel has all that the reader lacks of the writer's log up to here.
    pub(super) end: Option<Mark>,
    pub(super) inventory: Inventory,
}

serde_as_hex!(Report);

impl Encoded for Report {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.written_at.to_be_bytes());
        self.roster.write(out);
        out.extend_from_slice(&self.cards_digest);
        out.push(self.has_gaps.into());
        self.state.write(out);
        self.receipt.write(out);
        self.basis.write(out);
        self.end.write(out);
        self.inventory.write(out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            written_at: reader.u64()?,
            roster: Position::read(reader)?,
            cards_digest: reader.array()?,
            has_gaps: reader.flag()?,
            state: Encoded::read(reader)?,
            receipt: Encoded::read(reader)?,
            basis: Encoded::read(reader)?,
            end: Encoded::read(reader)?,
            inventory: Encoded::read(reader)?,
        })
    }
}

/// The content of slot 0.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Head {
    pub report: Report,
    pub cards: Vec<Card>,
    /// That of the writer's roster. It proves to a reader that it is behind, even without a hand-over that fits.
    pub newest_header: Option<SignedHeader>,
    pub message: Option<Message>,
    pub pieces: Vec<PieceHash>,
    /// The end of the parcel, which fills no piece.
    pub rest: Zeroizing<Vec<u8>>,
}

impl Encoded for Head {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        self.report.write(out);
        out.push(self.cards.len() as u8);
        for card in &self.cards {
            card.write(out);
        }
        self.newest_header.write(out);
        let message = self.message.as_ref().map(Message::encode).unwrap_or_default();
        write_count(message.len(), out);
        out.extend_from_slice(&message);
        out.push(self.pieces.len() as u8);
        for hash in &self.pieces {
            hash.write(out);
        }
        write_count(self.rest.len(), out);
        out.extend_from_slice(&self.rest);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if reader.u8()? != VERSION {
            return Err(Malformed);
        }
        let report = Report::read(reader)?;
        let cards = read_list(reader, MAX_CARDS)?;
        let newest_header = Encoded::read(reader)?;
        let message = match reader.count(MAX_INLINE_MESSAGE_BYTES)? {
            0 => None,
            length => Some(Message::decode(reader.take(length)?)?),
        };
        let pieces = read_list(reader, MAX_PIECES.into())?;
        let rest_length = reader.count(SMALL_PIECE_BYTES)?;
        let rest = Zeroizing::new(reader.take(rest_length)?.to_vec());
        Ok(Self { report, cards, newest_header, message, pieces, rest })
    }
}

serde_as_hex!(SignedHeader);

impl Encoded for SignedHeader {
    fn write(&self, out: &mut Vec<u8>) {
        self.header.write(out);
        out.extend_from_slice(&self.signature);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { header: Header::read(reader)?, signature: reader.array()? })
    }
}

/// Reads a count of one byte, and as many values.
pub(super) fn read_list<T: Encoded>(
    reader: &mut Reader<'_>,
    max: usize,
) -> Result<Vec<T>, Malformed> {
    let count = usize::from(reader.u8()?);
    if count > max {
        return Err(Malformed);
    }
    (0..count).map(|_| T::read(reader)).collect()
}
