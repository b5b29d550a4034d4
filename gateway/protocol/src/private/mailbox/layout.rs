//! Cuts a parcel into pieces at the same places as the previous one, so that a small change rewrites few of them.
//!
//! A new parcel is cut into as many large pieces as it fills, and then into small ones. In later letters, each piece
//! ends at the same byte of the same record. So a deletion shortens only the pieces that had the event. Further events
//! only add small pieces, until these fill a large one. The whole parcel is cut again if half of the pieces are empty,
//! or if the slots run out.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{
    keys::MAX_SLOT_BYTES,
    parcel::{
        FILLER, LARGE_PIECE_BYTES, MAX_PIECES, Piece, PieceHash, RecordId, Records,
        SMALL_PIECE_BYTES,
    },
};

/// Where the pieces of the last letter ended. If it is lost, the next letter only costs more writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Layout {
    large: Vec<Cut>,
    /// They follow the large pieces, and are merged when they fill one.
    small: Vec<Cut>,
    /// The small pieces that were merged last.
    merged: Vec<Cut>,
}

pub(super) struct CutParcel {
    pub pieces: Vec<Piece>,
    /// What fills no piece, for the head.
    pub rest: Piece,
    /// Merged pieces of which the parcel still has every byte. Blanking them would only cost writes.
    pub leftovers: Vec<PieceHash>,
}

/// The place after so many bytes of a record. If the record is gone, it is the place where that was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Cut(RecordId, usize);

impl Records {
    fn position(&self, Cut(record, bytes): Cut) -> usize {
        let next = self.starts.partition_point(|(id, _)| *id <= record);
        let end = self.starts.get(next).map_or(self.bytes.len(), |(_, start)| *start);
        match self.starts[..next].last() {
            Some((id, start)) if *id == record => end.min(start.saturating_add(bytes)),
            _ => end,
        }
    }

    /// The position must be after the first byte.
    fn cut_at(&self, position: usize) -> Cut {
        let next = self.starts.partition_point(|(_, start)| *start < position);
        let (id, start) = self.starts[next - 1];
        Cut(id, position - start)
    }

    /// Where the last of these pieces ends.
    fn end_of<'c>(&self, cuts: impl IntoIterator<Item = &'c Cut>) -> usize {
        cuts.into_iter().last().map_or(0, |cut| self.position(*cut))
    }

    /// The cuts for as many pieces of this size as there are after a position.
    fn cuts_from(&self, start: usize, size: usize) -> Vec<Cut> {
        let ends = (start + size..=self.bytes.len()).step_by(size);
        ends.map(|end| self.cut_at(end)).collect()
    }
}

impl Layout {
    /// Adapts the layout to a parcel, and cuts that.
    pub fn cut(&mut self, records: &Records) -> CutParcel {
        self.drop_unusable_cuts(records);
        self.extend(records);

        // Deletions leave pieces that are not full, so the slots can run out. Merging the small ones usually helps.
        if self.has_too_many_pieces() {
            self.large.extend(self.small.last());
            self.merged = std::mem::take(&mut self.small);
        }
        if self.has_too_many_pieces() {
            *self = Self::default();
            self.extend(records);
        }

        let parts = self.parts(records);
        let pieces = parts.into_iter().map(|part| if part.is_empty() { &FILLER[..] } else { part });
        let merged = self.merged.windows(2).filter_map(|ends| {
            records.bytes.get(records.position(ends[0])..records.position(ends[1]))
        });
        CutParcel {
            pieces: pieces.map(|piece| Zeroizing::new(piece.to_vec())).collect(),
            rest: Zeroizing::new(records.bytes[records.end_of(self.cuts())..].to_vec()),
            leftovers: merged.map(PieceHash::of).collect(),
        }
    }

    fn cuts(&self) -> impl Iterator<Item = &Cut> {
        self.large.iter().chain(&self.small)
    }

    fn has_too_many_pieces(&self) -> bool {
        self.cuts().count() > MAX_PIECES.into()
    }

    fn parts<'r>(&self, records: &'r Records) -> Vec<&'r [u8]> {
        let mut start = 0;
        let ends = self.cuts().map(|cut| records.position(*cut));
        ends.map(|end| &records.bytes[std::mem::replace(&mut start, end)..end]).collect()
    }

    fn drop_unusable_cuts(&mut self, records: &Records) {
        // Only a damaged database has cuts in another order.
        if !self.cuts().is_sorted_by(|one, next| one < next) {
            *self = Self::default();
        }

        // The empty pieces must be written in any case, so cutting all again costs at most twice as much.
        let parts = self.parts(records);
        if parts.iter().filter(|part| part.is_empty()).count() * 2 >= parts.len() {
            *self = Self::default();
        }

        // A piece grows if a record is added in the middle.
        let is_too_long = |part: &&[u8]| part.len() > MAX_SLOT_BYTES;
        if let Some(first) = parts.iter().position(is_too_long) {
            self.large.truncate(first);
            self.small.clear();
        }
    }

    /// Adds pieces until the rest fits into the head.
    fn extend(&mut self, records: &Records) {
        let large = records.cuts_from(records.end_of(&self.large), LARGE_PIECE_BYTES);
        if !large.is_empty() {
            self.large.extend(large);
            self.merged = std::mem::take(&mut self.small);
        }
        self.small.extend(records.cuts_from(records.end_of(self.cuts()), SMALL_PIECE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use super::*;
    use crate::{
        private::mailbox::{
            parcel::{MAX_PARCEL_BYTES, Parcel},
            simulator::world::Dice,
        },
        test_events::Author,
    };

    #[test]
    fn pieces_keep_their_limits_and_join_to_the_parcel_whatever_comes_and_goes() {
        let notes = [10, 400, 3_000, 40_000, 300_000]
            .map(|bytes| Arc::new(Author::new(1).sign(1, 1, &[], &"x".repeat(bytes))));
        let mut dice = Dice(1, 0);
        let mut layout = Layout::default();
        let mut events = BTreeMap::new();
        for step in 0..1_500 {
            let seq = if dice.below(4) == 0 { dice.below(step + 1) } else { step };
            let kinds = 1 + dice.below(notes.len());
            events.insert(seq as u64, notes[dice.below(kinds)].clone());
            while events.values().map(|note| note.json().len() + 5).sum::<usize>() > 1 << 20 {
                let seq = *events.keys().nth(dice.below(events.len())).unwrap();
                events.remove(&seq);
            }

            let parcel = Parcel { events: events.values().cloned().collect(), ..Parcel::default() };
            let CutParcel { pieces, rest, .. } =
                layout.cut(&parcel.encode(&Vec::from_iter(events.keys().copied())));
            assert!(pieces.len() <= MAX_PIECES.into() && rest.len() < SMALL_PIECE_BYTES);
            assert!(pieces.iter().all(|piece| (1..=MAX_SLOT_BYTES).contains(&piece.len())));

            let parts = Vec::from_iter(pieces.iter().chain([&rest]).map(|part| part.as_slice()));
            assert!(parts.concat().len() <= MAX_PARCEL_BYTES);
            assert!(Parcel::decode(&parts.concat()).unwrap().events == parcel.events, "{step}");
        }
    }
}
