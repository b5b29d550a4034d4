//! One box at one relay: what its slots are known to hold, and the next step that brings them to a target.
//!
//! The head is the commit. Until it is replaced, each piece that it names stays in its slot or in the spare one.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    DAY_S, RelayError,
    backoff::Backoff,
    has_passed,
    keys::{BACKDATE_S, BoxKeys, LIFETIME_S, OpenedSlot},
    parcel::{MAX_PIECES, PieceHash, spare_slot},
    target::{Contents, Importance, SlotContent, Target},
};
use crate::{Event, EventId, private::epochs::StepContext};

/// While mail waits, its head is read this often.
const CHECK_INTERVAL_S: u64 = 3_600;
const RENEW_AFTER_S: u64 = LIFETIME_S / 2;

pub(super) struct RelayBox {
    pub keys: BoxKeys,
    slots: BTreeMap<u8, Slot>,
    /// Those of the head that the relay has last returned.
    pub stored: Option<Arc<Contents>>,
    /// Those of the head that was last sent.
    written: Option<Arc<Contents>>,
    /// When the relay last accepted a head in this run.
    pub head_accepted_at: u64,
    /// When all slots were read; `None` if that is due.
    read_at: Option<u64>,
    /// When the head was read; `None` before the first time.
    checked_at: Option<u64>,
    pub backoff: Backoff,
}

#[derive(Clone, Copy)]
struct Slot {
    /// `None` if it is blank or missing.
    hash: Option<PieceHash>,
    /// That of the newest version that the relay may have.
    created_at: u64,
    evidence: Evidence,
}

/// Why a slot is believed to have its content.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// It was sent, and the result is unknown.
    Sent,
    /// The relay has said OK.
    Accepted,
    Read,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    ReadAll,
    Check(Vec<u8>),
    /// Writes the head or the piece that this slot is for.
    Write(u8),
    Blank(u8),
}

impl RelayBox {
    pub fn new(keys: BoxKeys) -> Self {
        Self {
            keys,
            slots: BTreeMap::new(),
            stored: None,
            written: None,
            head_accepted_at: 0,
            read_at: None,
            checked_at: None,
            backoff: Backoff::default(),
        }
    }

    pub fn all_slots() -> Vec<u8> {
        (0..=spare_slot(MAX_PIECES)).collect()
    }

    /// The next step, whatever the backoff says. Without a target the box stays as it is.
    pub fn next_step(&self, target: Option<&Target>, now: u64) -> Option<Step> {
        if self.read_at.is_none_or(|at| has_passed(DAY_S, at, now)) {
            return Some(Step::ReadAll);
        }

        // A relay that has lost a write gets the next one only after it has returned the last.
        let is_distrusted = self.is_distrusted();
        let uncertain = self.slots_with(|_, slot| {
            slot.evidence == Evidence::Sent || is_distrusted && slot.evidence == Evidence::Accepted
        });
        if !uncertain.is_empty() {
            return Some(Step::Check(uncertain));
        }

        // The head decides which pieces must stay. So it is read back at once, unless it has no mail.
        let has_mail = |head: &Arc<Contents>| head.has_message || !head.events.is_empty();
        if self.is_unread(0) && self.written.as_ref().is_some_and(has_mail) {
            return Some(self.read_back(target));
        }

        let target = target?;
        self.place_pieces(target, now)
            .or_else(|| self.place_head(target, now))
            .or_else(|| self.blank_others(target))
            .or_else(|| self.watch(target, now))
    }

    fn place_pieces(&self, target: &Target, now: u64) -> Option<Step> {
        for number in target.piece_numbers() {
            let spare = spare_slot(number);
            if self.has_fresh(number, target, now) {
                continue;
            }
            let (slot, other) =
                if self.must_keep(number, target) { (spare, number) } else { (number, spare) };
            if self.has_fresh(slot, target, now) {
                continue;
            }

            // The slot may have the only copy, until the relay has returned the other one.
            let is_safe = !self.is_filled(slot) || !self.is_filled(other) || !self.is_unread(other);
            return Some(if is_safe { Step::Write(slot) } else { self.read_back(Some(target)) });
        }
        None
    }

    /// Whether the stored head needs the piece in this slot, which the target would replace.
    fn must_keep(&self, number: u8, target: &Target) -> bool {
        let (Some(stored), Some(wanted)) = (&self.stored, &target.contents) else { return false };
        let named = stored.pieces.get(usize::from(number) - 1).copied();
        named.is_some()
            && named == self.hash(number)
            && named != target.hash(number)
            && stored.overlaps(wanted)
    }

    fn place_head(&self, target: &Target, now: u64) -> Option<Step> {
        // A piece that the relay has only accepted may be lost.
        if !self.slots_with(|number, _| number > 0 && self.is_unread_piece(number)).is_empty() {
            return Some(self.read_back(Some(target)));
        }
        if target.slots.is_empty() {
            return self.is_filled(0).then_some(Step::Blank(0));
        }
        (!self.has_fresh(0, target, now)).then_some(Step::Write(0))
    }

    fn blank_others(&self, target: &Target) -> Option<Step> {
        let first_unused = target.piece_numbers().end;
        let mut unused = self.slots.range(first_unused..);
        let must_go = |hash: PieceHash| !target.leftovers.contains(&hash);
        unused
            .find(|(_, slot)| slot.hash.is_some_and(must_go))
            .map(|(number, _)| Step::Blank(*number))
    }

    fn watch(&self, target: &Target, now: u64) -> Option<Step> {
        let is_watched = |number: u8| number > 0 || target.importance != Importance::Report;
        if !self.slots_with(|number, _| self.is_unread(number) && is_watched(number)).is_empty() {
            return Some(self.read_back(Some(target)));
        }
        let is_due = self.checked_at.is_none_or(|at| has_passed(CHECK_INTERVAL_S, at, now));
        (is_due && target.importance == Importance::News).then(|| Step::Check(vec![0]))
    }

    /// Reads what was written. With a head it reads the smallest piece that an earlier letter has left, which shows
    /// whether the relay has lost the box since.
    fn read_back(&self, target: Option<&Target>) -> Step {
        let mut slots = self.slots_with(|number, _| self.is_unread(number));
        if let Some(target) = target.filter(|_| slots.contains(&0)) {
            let is_kept = |number: &u8| self.has_returned(*number, target.hash(*number));
            slots.extend(target.piece_numbers().rfind(is_kept));
        }
        Step::Check(slots)
    }

    fn is_distrusted(&self) -> bool {
        self.backoff.error == Some(RelayError::NotStored)
    }

    fn hash(&self, number: u8) -> Option<PieceHash> {
        self.slots.get(&number)?.hash
    }

    fn is_filled(&self, number: u8) -> bool {
        self.hash(number).is_some()
    }

    fn is_unread(&self, number: u8) -> bool {
        self.slots.get(&number).is_some_and(|slot| slot.evidence == Evidence::Accepted)
    }

    fn is_unread_piece(&self, number: u8) -> bool {
        self.is_filled(number) && self.is_unread(number)
    }

    /// Whether a slot has what the target needs, and need not be renewed yet.
    fn has_fresh(&self, number: u8, target: &Target, now: u64) -> bool {
        self.slots.get(&number).is_some_and(|slot| {
            let renew_at = slot.created_at.saturating_add(BACKDATE_S + RENEW_AFTER_S);
            slot.hash == target.hash(number) && now < renew_at
        })
    }

    fn has_returned(&self, number: u8, hash: Option<PieceHash>) -> bool {
        let slot = self.slots.get(&number);
        slot.is_some_and(|slot| slot.evidence == Evidence::Read && slot.hash == hash)
    }

    fn slots_with(&self, is_selected: impl Fn(u8, &Slot) -> bool) -> Vec<u8> {
        let slots = self.slots.iter().filter(|(number, slot)| is_selected(**number, slot));
        slots.map(|(number, _)| *number).collect()
    }

    /// Creates the event that fills a slot, or blanks it.
    pub fn write(
        &mut self,
        number: u8,
        content: Option<SlotContent>,
        context: &mut StepContext<'_>,
    ) -> Event {
        let previous = self.slots.get(&number).map_or(0, |slot| slot.created_at);
        let bytes = content.as_ref().map(|content| &content.bytes[..]);
        let event = self.keys.seal(number, bytes, previous, context);

        // A relay that has lost a write may lose other slots for this one, so they are read again with it.
        if self.is_distrusted() {
            let is_read = |slot: &&mut Slot| slot.evidence == Evidence::Read && slot.hash.is_some();
            for slot in self.slots.values_mut().filter(is_read) {
                slot.evidence = Evidence::Accepted;
            }
        }

        let hash = content.as_ref().map(|content| content.hash);
        let slot = Slot { hash, created_at: event.created_at, evidence: Evidence::Sent };
        self.slots.insert(number, slot);
        if number == 0 {
            self.written = content.map(|content| content.contents);
        }
        event
    }

    /// Whether a write that was begun for an earlier target serves this one too.
    pub fn is_wanted(&self, step: &Step, target: &Target) -> bool {
        match *step {
            Step::Write(number) => self.hash(number) == target.hash(number),
            Step::Blank(number) => number > MAX_PIECES || target.hash(number).is_none(),
            Step::ReadAll | Step::Check(_) => false,
        }
    }

    pub fn on_accepted(&mut self, number: u8, now: u64) {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.evidence = Evidence::Accepted;
        }
        if number == 0 {
            self.head_accepted_at = now;
        }
    }

    /// Verifies and decrypts a relay's answer. Some relays return replaced versions too, which are left out.
    pub fn open(&self, events: &[Event]) -> BTreeMap<u8, OpenedSlot> {
        let mut found = Vec::from_iter(events.iter().filter_map(|event| self.keys.open(event)));
        found.sort_by_key(|slot| slot.created_at);
        found.into_iter().map(|slot| (slot.slot, slot)).collect()
    }

    /// `read_letter` tells what the head with this hash makes readable, if that is not known yet.
    pub fn on_read_all(
        &mut self,
        found: &BTreeMap<u8, OpenedSlot>,
        read_letter: impl FnOnce(PieceHash) -> Contents,
        now: u64,
    ) {
        for number in Self::all_slots() {
            self.set_as_read(number, found.get(&number));
        }

        // A head that was read while it lacked pieces may be whole now.
        let known = self.known_head().filter(|known| !known.events.is_empty());
        self.stored = known.or_else(|| Some(Arc::new(read_letter(self.hash(0)?))));
        self.read_at = Some(now);
        self.checked_at = Some(now);
    }

    fn known_head(&self) -> Option<Arc<Contents>> {
        let mut known = self.written.iter().chain(&self.stored);
        known.find(|contents| Some(contents.head) == self.hash(0)).cloned()
    }

    pub fn on_checked(&mut self, numbers: &[u8], found: &BTreeMap<u8, OpenedSlot>, now: u64) {
        let mut is_not_stored = false;
        for number in numbers {
            let Some(believed) = self.slots.get(number).copied() else { continue };
            let is_as_believed = self.set_as_read(*number, found.get(number)) == believed.hash;
            if *number == 0 {
                self.on_head_checked(now);
            }

            // A reader on 0.4.0 blanks the last head of a mailbox as soon as it has it.
            let is_replaced = found.get(number).is_some_and(|slot| {
                slot.content.is_none() && slot.created_at > believed.created_at
            });
            let is_not_renewed = believed.hash.is_some()
                && found.get(number).is_some_and(|slot| slot.created_at < believed.created_at);
            match believed.evidence {
                Evidence::Accepted if !is_as_believed && !is_replaced || is_not_renewed => {
                    // Some relays store a moment after their OK, so it is read again before it is written again.
                    self.slots.insert(*number, Slot { evidence: Evidence::Sent, ..believed });
                    is_not_stored = true;
                }
                Evidence::Read if !is_as_believed => self.read_again(),
                Evidence::Read | Evidence::Accepted | Evidence::Sent => {}
            }
        }
        if is_not_stored {
            self.backoff.fail(RelayError::NotStored, now);
        }
    }

    fn on_head_checked(&mut self, now: u64) {
        self.checked_at = Some(now);
        self.stored = self.known_head();
        if self.stored.is_none() && self.is_filled(0) {
            self.read_again();
        }
    }

    /// Returns the hash of what the slot has.
    fn set_as_read(&mut self, number: u8, found: Option<&OpenedSlot>) -> Option<PieceHash> {
        let hash = found.and_then(|slot| slot.content.as_ref()).map(|bytes| PieceHash::of(bytes));
        let known_at = self.slots.get(&number).map(|slot| slot.created_at);
        let found_at = found.map(|slot| slot.created_at);
        // The age of a piece decides when it is renewed.
        let created_at = if hash.is_some() { found_at } else { found_at.max(known_at) };
        if let Some(created_at) = created_at {
            self.slots.insert(number, Slot { hash, created_at, evidence: Evidence::Read });
        }
        hash
    }

    pub fn read_again(&mut self) {
        self.read_at = None;
    }

    pub fn was_ever_read(&self) -> bool {
        self.checked_at.is_some()
    }

    /// What any reader gets from this relay, if it has returned all of that, and has not failed since.
    pub fn readable(&self) -> Option<&Contents> {
        let stored = self.stored.as_deref()?;
        let mut named = (0..).zip([&stored.head].into_iter().chain(&stored.pieces));
        let is_whole = named.all(|(number, hash)| self.has_returned(number, Some(*hash)));
        let is_working = matches!(self.backoff.error, None | Some(RelayError::RateLimited(..)));
        (is_whole && is_working).then_some(stored)
    }

    pub fn holds(&self, target: &Target) -> bool {
        self.readable().is_some_and(|stored| Some(stored.head) == target.hash(0))
    }

    pub fn holds_event(&self, id: &EventId) -> bool {
        self.readable().is_some_and(|stored| stored.events.contains(id))
    }

    /// Whether the target's head is written, but that or a piece is not confirmed in its own slot yet.
    pub fn is_finishing(&self, target: &Target) -> bool {
        self.is_filled(0) && self.hash(0) == target.hash(0) && !self.holds(target)
    }

    pub fn has_mail(&self) -> bool {
        self.slots.values().any(|slot| slot.hash.is_some())
    }

    /// When the first slot of the stored letter expires.
    pub fn expires_at(&self) -> Option<u64> {
        let last = self.stored.as_ref()?.pieces.len() as u8;
        let oldest = self.slots.range(..=last).map(|(_, slot)| slot.created_at).min()?;
        Some(oldest.saturating_add(BACKDATE_S + LIFETIME_S))
    }
}
