//! Assembles the letters of a box from what its relays return.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    MAX_RELAYS, has_passed,
    head::Head,
    parcel::{Parcel, Piece, Pieces, spare_slot},
    saved::supersedes,
};
use crate::private::message::Message;

/// Before events are submitted again that were neither stored nor refused for good.
const SUBMIT_RETRY_S: u64 = 60;
/// Before a relay is asked again for the pieces of the same heads, and for those of a new one.
const PIECES_RETRY_S: u64 = 300;
const MIN_PIECES_INTERVAL_S: u64 = 5;

/// A letter that is not collected yet.
pub(super) struct Received {
    pub head: Head,
    /// The hand-over or the admissions, until they are applied.
    pub message: Option<Message>,
    /// The cards and the report of the head are applied.
    pub is_applied: bool,
    /// Once no piece is missing.
    pub parcel: Option<Parcel>,
    /// The records of the parcel that are no events are applied.
    pub is_opened: bool,
    /// When its events were submitted, if some are neither stored nor refused for good.
    pub postponed_at: Option<u64>,
}

impl Received {
    pub fn new(head: Head) -> Self {
        Self {
            message: head.message.clone(),
            head,
            is_applied: false,
            parcel: None,
            is_opened: false,
            postponed_at: None,
        }
    }

    pub fn written_at(&self) -> u64 {
        self.head.report.written_at
    }

    pub fn set_parcel(&mut self, mut parcel: Parcel) {
        self.message = parcel.message.take().or(self.message.take());
        self.parcel = Some(parcel);
    }

    pub fn is_whole(&self) -> bool {
        self.parcel.is_some()
    }

    /// Whether something other than its events has not taken effect yet.
    pub fn is_unapplied(&self) -> bool {
        self.message.is_some() || !self.is_applied || self.is_whole() && !self.is_opened
    }

    /// Whether its events should be submitted now.
    pub fn is_due(&self, now: u64) -> bool {
        self.is_whole() && self.postponed_at.is_none_or(|at| has_passed(SUBMIT_RETRY_S, at, now))
    }
}

#[derive(Default)]
pub(super) struct Incoming {
    /// Newest first. Only the last can be whole: an earlier letter is kept in case a newer one lacks pieces.
    pub letters: Vec<Received>,
    /// They outlast a head, because the next one usually names the same.
    pieces: Pieces,
    /// How many heads were taken so far.
    pub head_count: u64,
    /// The last request for pieces at each relay.
    requests: BTreeMap<String, PiecesRequest>,
}

struct PiecesRequest {
    /// The [`Incoming::head_count`] when it was made.
    head_count: u64,
    answered_at: u64,
}

impl Incoming {
    /// Takes a head that is newer than the one of `collected_at`, and than any whole letter.
    pub fn insert_head(&mut self, head: Head, collected_at: u64, now: u64) {
        let written_at = head.report.written_at;
        let is_newer = |letter: &Received| supersedes(written_at, letter.written_at(), now);
        let is_enough = |letter: &Received| {
            letter.written_at() == written_at || letter.is_whole() && !is_newer(letter)
        };
        if !supersedes(written_at, collected_at, now) || self.letters.iter().any(is_enough) {
            return;
        }

        let place = self.letters.iter().position(is_newer).unwrap_or(self.letters.len());
        if place == MAX_RELAYS {
            return;
        }
        if place == 0 && head.pieces.is_empty() {
            self.pieces = Pieces::default();
        }
        self.letters.insert(place, Received::new(head));
        self.letters.truncate(MAX_RELAYS);
        self.head_count += 1;
        self.unpack();
    }

    pub fn insert_piece(&mut self, slot: u8, piece: Piece) {
        self.pieces.insert(slot, piece, self.letters.iter().map(|letter| &letter.head));
        self.unpack();
    }

    fn unpack(&mut self) {
        self.letters.retain_mut(|letter| {
            if letter.is_whole() {
                return true;
            }
            let unpacked = self.pieces.unpack(&letter.head);
            unpacked.is_none_or(|parcel| parcel.map(|parcel| letter.set_parcel(parcel)).is_ok())
        });
        if let Some(whole) = self.letters.iter().position(Received::is_whole) {
            self.letters.truncate(whole + 1);
        }
    }

    /// How many pieces of the newest letter are missing.
    pub fn missing_pieces(&self) -> usize {
        let newest = self.letters.first().filter(|letter| !letter.is_whole());
        newest.map_or(0, |letter| self.pieces.missing(&letter.head).len())
    }

    /// The slots that may have a missing piece of any letter.
    pub fn wanted_slots(&self) -> Vec<u8> {
        let with_gaps = self.letters.iter().filter(|letter| !letter.is_whole());
        let numbers = with_gaps.flat_map(|letter| self.pieces.missing(&letter.head));
        let slots = BTreeSet::from_iter(numbers.flat_map(|number| [number, spare_slot(number)]));
        slots.into_iter().collect()
    }

    /// Whether a relay has answered a request for the pieces of the present heads.
    pub fn has_asked(&self, relay: &str) -> bool {
        self.requests.get(relay).is_some_and(|last| last.head_count == self.head_count)
    }

    /// Whether pieces should be requested from a relay now.
    pub fn may_ask(&self, relay: &str, now: u64) -> bool {
        let delay_s = if self.has_asked(relay) { PIECES_RETRY_S } else { MIN_PIECES_INTERVAL_S };
        self.requests.get(relay).is_none_or(|last| has_passed(delay_s, last.answered_at, now))
    }

    pub fn record_request(&mut self, relay: &str, head_count: u64, now: u64) {
        self.requests.insert(relay.to_owned(), PiecesRequest { head_count, answered_at: now });
    }

    pub fn ask_again(&mut self) {
        self.requests.clear();
        for letter in &mut self.letters {
            letter.postponed_at = None;
        }
    }
}
