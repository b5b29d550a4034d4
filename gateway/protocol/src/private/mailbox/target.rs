//! What a box should hold, and what a head makes readable.

use std::{collections::BTreeSet, sync::Arc};

use zeroize::Zeroizing;

use super::{
    encoding::Encoded,
    head::Head,
    layout::CutParcel,
    notice::Notice,
    parcel::{Parcel, Piece, PieceHash, piece_number},
};
use crate::{EventId, compute_id};

/// A box whose slots are all blank.
pub(super) static EMPTY: Target = Target {
    slots: Vec::new(),
    leftovers: Vec::new(),
    contents: None,
    importance: Importance::Last,
};

pub(super) struct Target {
    /// The head, and then the pieces.
    pub slots: Vec<(PieceHash, Piece)>,
    /// Pieces that may stay in slots that it does not use.
    pub leftovers: Vec<PieceHash>,
    /// `None` if it has no head.
    pub contents: Option<Arc<Contents>>,
    pub importance: Importance,
}

/// What one slot should have.
pub(super) struct SlotContent {
    pub hash: PieceHash,
    pub bytes: Piece,
    /// Those of the target's head.
    pub contents: Arc<Contents>,
}

/// How closely the head of a target is watched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Importance {
    /// A report alone is not worth reading back.
    Report,
    /// Nothing follows it, so it is read back.
    Last,
    /// It is read back, and again while it waits.
    News,
}

/// What a head makes readable.
pub(super) struct Contents {
    pub head: PieceHash,
    pub pieces: Vec<PieceHash>,
    pub events: BTreeSet<EventId>,
    /// The parcel has a hand-over or admissions.
    pub has_message: bool,
    /// The relay lacks a piece, so the events are not known. Another relay may have that piece.
    has_gap: bool,
    /// The commitment of the writer's epoch.
    pub epoch: Option<[u8; 32]>,
}

impl Contents {
    /// For a slot 0 that has no letter.
    pub fn without_letter(head: PieceHash) -> Self {
        Self {
            head,
            pieces: Vec::new(),
            events: BTreeSet::new(),
            has_message: false,
            has_gap: false,
            epoch: None,
        }
    }

    /// `parcel` is missing if it is not whole.
    pub fn of_letter(hash: PieceHash, head: &Head, parcel: Option<&Parcel>) -> Self {
        // The reader can write to the box too. An id alone must not make an event count as sent.
        let events = parcel.iter().flat_map(|parcel| &parcel.events);
        let events = events.filter(|event| compute_id(event) == event.id);
        Self {
            head: hash,
            pieces: head.pieces.clone(),
            events: events.map(|event| event.id).collect(),
            has_message: parcel.is_some_and(|parcel| parcel.message.is_some()),
            has_gap: parcel.is_none(),
            epoch: head.newest_header.map(|signed| signed.header.commitment),
        }
    }

    /// Whether the reader still needs some of this parcel, because a later one has that too.
    pub fn overlaps(&self, later: &Self) -> bool {
        self.has_gap && !later.events.is_empty()
            || self.has_message && later.has_message
            || !self.events.is_disjoint(&later.events)
    }
}

impl Target {
    pub fn of_letter(
        head: &Head,
        parcel: &Parcel,
        CutParcel { pieces, leftovers, .. }: CutParcel,
        importance: Importance,
    ) -> Self {
        let contents = [Zeroizing::new(head.encode())].into_iter().chain(pieces);
        let slots = Vec::from_iter(contents.map(|content| (PieceHash::of(&content), content)));
        let contents = Contents::of_letter(slots[0].0, head, Some(parcel));
        Self { slots, leftovers, contents: Some(Arc::new(contents)), importance }
    }

    pub fn of_notice(notice: &Notice) -> Self {
        let content = Zeroizing::new(notice.encode());
        let hash = PieceHash::of(&content);
        Self {
            slots: vec![(hash, content)],
            leftovers: Vec::new(),
            contents: Some(Arc::new(Contents::without_letter(hash))),
            importance: Importance::Last,
        }
    }

    /// The hash of the head or the piece that a slot, or a spare one, is for.
    pub fn hash(&self, slot: u8) -> Option<PieceHash> {
        self.slots.get(usize::from(piece_number(slot))).map(|(hash, _)| *hash)
    }

    pub fn content(&self, slot: u8) -> Option<SlotContent> {
        let (hash, bytes) = self.slots.get(usize::from(piece_number(slot)))?.clone();
        Some(SlotContent { hash, bytes, contents: self.contents.clone()? })
    }

    pub fn piece_numbers(&self) -> std::ops::Range<u8> {
        1..self.slots.len().max(1) as u8
    }

    pub fn has_event(&self, id: &EventId) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.events.contains(id))
    }
}
