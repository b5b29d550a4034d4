//! Assembles the newest letter of a box from what its relays return.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    has_passed,
    head::Head,
    parcel::{Piece, Pieces},
    saved::supersedes,
};
use crate::{Event, private::message::Message};

/// Before events are submitted again that were neither stored nor refused for good.
const SUBMIT_RETRY_S: u64 = 60;
/// Before a relay is asked again for the pieces of the same head, and for those of a new one.
const PIECES_RETRY_S: u64 = 300;
const MIN_PIECES_INTERVAL_S: u64 = 5;

#[derive(Default)]
pub(super) struct Incoming {
    /// The newest head, until its letter is collected.
    pub head: Option<Head>,
    /// The hand-over or the admissions, until they are applied.
    pub message: Option<Message>,
    /// The cards and the report of the head are applied.
    pub is_applied: bool,
    /// The events, once no piece is missing.
    pub events: Option<Vec<Arc<Event>>>,
    /// They outlast a head, because the next one usually names the same.
    pieces: Pieces,
    submitted_at: Option<u64>,
    /// The last request for pieces at each relay.
    requests: BTreeMap<String, PiecesRequest>,
}

struct PiecesRequest {
    /// That of the head.
    written_at: u64,
    answered_at: u64,
}

impl Incoming {
    pub fn written_at(&self) -> Option<u64> {
        self.head.as_ref().map(|head| head.report.written_at)
    }

    /// Takes a head that is newer than the present one, and than the one of `collected_at`.
    pub fn insert_head(&mut self, head: Head, collected_at: u64, now: u64) {
        if !supersedes(head.report.written_at, self.written_at().unwrap_or(collected_at), now) {
            return;
        }
        if head.pieces.is_empty() {
            self.pieces = Pieces::default();
        }
        self.end();
        self.message = head.message.clone();
        self.head = Some(head);
        self.unpack();
    }

    pub fn insert_piece(&mut self, slot: u8, piece: Piece) {
        self.pieces.insert(slot, piece, self.head.as_ref());
        self.unpack();
    }

    fn unpack(&mut self) {
        if self.events.is_some() {
            return;
        }
        match self.head.as_ref().and_then(|head| self.pieces.unpack(head)) {
            Some(Ok(parcel)) => {
                self.message = parcel.message.or(self.message.take());
                self.events = Some(parcel.events);
            }
            Some(Err(_)) => self.end(),
            None => {}
        }
    }

    /// Drops the letter.
    pub fn end(&mut self) {
        self.head = None;
        self.message = None;
        self.is_applied = false;
        self.events = None;
        self.submitted_at = None;
    }

    /// Whether something in the head has not taken effect yet.
    pub fn is_unapplied(&self) -> bool {
        self.message.is_some() || self.head.is_some() && !self.is_applied
    }

    /// The events, if they should be submitted now.
    pub fn due_events(&self, now: u64) -> Option<&Vec<Arc<Event>>> {
        let is_due = self.submitted_at.is_none_or(|at| has_passed(SUBMIT_RETRY_S, at, now));
        self.events.as_ref().filter(|_| is_due)
    }

    /// Records that some events are neither stored nor refused for good.
    pub fn postpone(&mut self, now: u64) {
        self.submitted_at = Some(now);
    }

    pub fn is_postponed(&self) -> bool {
        self.submitted_at.is_some()
    }

    pub fn missing_slots(&self) -> Vec<u8> {
        self.head.as_ref().map(|head| self.pieces.missing(head)).unwrap_or_default()
    }

    /// Whether a relay has answered a request for the pieces of the present head.
    pub fn has_asked(&self, relay: &str) -> bool {
        self.requests.get(relay).is_some_and(|last| Some(last.written_at) == self.written_at())
    }

    /// Whether pieces should be requested from a relay now.
    pub fn may_ask(&self, relay: &str, now: u64) -> bool {
        let delay_s = if self.has_asked(relay) { PIECES_RETRY_S } else { MIN_PIECES_INTERVAL_S };
        self.requests.get(relay).is_none_or(|last| has_passed(delay_s, last.answered_at, now))
    }

    pub fn record_request(&mut self, relay: &str, written_at: u64, now: u64) {
        self.requests.insert(relay.to_owned(), PiecesRequest { written_at, answered_at: now });
    }

    pub fn ask_again(&mut self) {
        self.requests.clear();
        self.submitted_at = None;
    }
}
