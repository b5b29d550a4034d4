//! One box at one relay: what its slots are known to hold, and the next step that brings them to the letter.

use std::collections::BTreeMap;

use super::{
    DAY_S, RelayError,
    backoff::Backoff,
    has_passed,
    keys::{BACKDATE_S, BoxKeys, LIFETIME_S, OpenedSlot},
    outgoing::{Content, Letter},
    parcel::{MAX_PIECES, PieceHash},
};
use crate::{Event, private::epochs::StepContext};

/// While mail waits, its head is read this often.
const CHECK_INTERVAL_S: u64 = 3_600;
const RENEW_AFTER_S: u64 = LIFETIME_S / 2;

pub(super) struct RelayBox {
    pub keys: BoxKeys,
    slots: BTreeMap<u8, Slot>,
    /// When all slots were read; `None` if that is due.
    read_at: Option<u64>,
    /// When the head was read.
    checked_at: u64,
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
    Write(u8),
}

impl RelayBox {
    pub fn new(keys: BoxKeys) -> Self {
        Self {
            keys,
            slots: BTreeMap::new(),
            read_at: None,
            checked_at: 0,
            backoff: Backoff::default(),
        }
    }

    pub fn all_slots() -> Vec<u8> {
        (0..=MAX_PIECES).collect()
    }

    /// The next step towards this content, whatever the backoff says. `None` if nothing is left to do.
    pub fn next_step(&self, content: &Content, now: u64) -> Option<Step> {
        if self.read_at.is_none_or(|at| has_passed(DAY_S, at, now)) {
            return Some(Step::ReadAll);
        }
        // A relay that has lost a write gets the next one only after it has returned the last.
        let is_distrusted = self.is_distrusted();
        let is_uncertain = |slot: &Slot| {
            slot.evidence == Evidence::Sent || is_distrusted && slot.evidence == Evidence::Accepted
        };
        let uncertain = self.numbers_of(is_uncertain);
        if !uncertain.is_empty() {
            return Some(Step::Check(uncertain));
        }
        let letter = match content {
            Content::Undecided | Content::Withdrawn => return None,
            Content::Nothing => None,
            Content::Letter(letter) => Some(&**letter),
        };
        if let Some(slot) = self.first_differing(letter, now) {
            return Some(Step::Write(slot));
        }
        // A report alone is not worth reading back.
        let is_report =
            letter.is_some_and(|one| !one.outline.has_news() && !one.outline.is_farewell());
        let is_unread = |slot: &Slot| {
            slot.evidence == Evidence::Accepted && (!is_report || slot.hash.is_none())
        };
        let mut unread = self.numbers_of(is_unread);
        if !unread.is_empty() {
            unread.extend(letter.and_then(|letter| self.last_kept_piece(letter)));
            return Some(Step::Check(unread));
        }
        let is_due = has_passed(CHECK_INTERVAL_S, self.checked_at, now)
            && letter.is_some_and(|letter| letter.outline.has_news());
        is_due.then(|| Step::Check(vec![0]))
    }

    fn is_distrusted(&self) -> bool {
        self.backoff.error == Some(RelayError::NotStored)
    }

    /// The smallest piece that an earlier letter has left. It shows whether the relay has lost the box since.
    fn last_kept_piece(&self, letter: &Letter) -> Option<u8> {
        (1..letter.slots.len() as u8).rfind(|number| self.has_returned(*number, letter))
    }

    fn has_returned(&self, number: u8, letter: &Letter) -> bool {
        self.slots.get(&number).is_some_and(|slot| {
            slot.evidence == Evidence::Read && slot.hash == wanted_hash(Some(letter), number)
        })
    }

    fn numbers_of(&self, is_selected: impl Fn(&Slot) -> bool) -> Vec<u8> {
        let slots = self.slots.iter().filter(|(_, slot)| is_selected(slot));
        slots.map(|(number, _)| *number).collect()
    }

    fn first_differing(&self, letter: Option<&Letter>, now: u64) -> Option<u8> {
        let count = letter.map_or(1, |letter| letter.slots.len() as u8);
        // The pieces come first, so that the reader of a head finds them. But a removal must not wait for them.
        let early_head = letter.filter(|letter| letter.outline.message.is_some()).map(|_| 0);
        let mut order = early_head.into_iter().chain(1..count).chain([0]).chain(count..=MAX_PIECES);
        order.find(|number| {
            let wanted = wanted_hash(letter, *number);
            let Some(slot) = self.slots.get(number) else { return wanted.is_some() };
            let is_old = slot.created_at.saturating_add(BACKDATE_S + RENEW_AFTER_S) <= now;
            slot.hash != wanted || wanted.is_some() && is_old
        })
    }

    /// Creates the event that brings a slot to the letter, or blanks it.
    pub fn write(
        &mut self,
        number: u8,
        letter: Option<&Letter>,
        context: &mut StepContext<'_>,
    ) -> Event {
        let content = letter.and_then(|letter| letter.slots.get(usize::from(number)));
        let previous = self.slots.get(&number).map_or(0, |slot| slot.created_at);
        let event = self.keys.seal(number, content.map(|(_, bytes)| &bytes[..]), previous, context);
        // A relay that has lost a write may lose other slots for this one, so they are read again with it.
        if self.is_distrusted() {
            let is_read = |slot: &&mut Slot| slot.evidence == Evidence::Read && slot.hash.is_some();
            for slot in self.slots.values_mut().filter(is_read) {
                slot.evidence = Evidence::Accepted;
            }
        }
        let hash = wanted_hash(letter, number);
        let slot = Slot { hash, created_at: event.created_at, evidence: Evidence::Sent };
        self.slots.insert(number, slot);
        event
    }

    /// Whether the last write to a slot is what this content needs.
    pub fn is_wanted(&self, number: u8, content: &Content) -> bool {
        let letter = match content {
            Content::Undecided | Content::Withdrawn => return false,
            Content::Nothing => None,
            Content::Letter(letter) => Some(&**letter),
        };
        self.slots.get(&number).is_some_and(|slot| slot.hash == wanted_hash(letter, number))
    }

    pub fn on_accepted(&mut self, number: u8) {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.evidence = Evidence::Accepted;
        }
    }

    /// Verifies and decrypts a relay's answer. Some relays return replaced versions too, which are left out.
    pub fn open(&self, events: &[Event]) -> BTreeMap<u8, OpenedSlot> {
        let mut found = Vec::from_iter(events.iter().filter_map(|event| self.keys.open(event)));
        found.sort_by_key(|slot| slot.created_at);
        found.into_iter().map(|slot| (slot.slot, slot)).collect()
    }

    pub fn on_read_all(&mut self, found: &BTreeMap<u8, OpenedSlot>, now: u64) {
        for number in Self::all_slots() {
            self.set_as_read(number, found.get(&number));
        }
        self.read_at = Some(now);
        self.checked_at = now;
    }

    pub fn on_checked(&mut self, numbers: &[u8], found: &BTreeMap<u8, OpenedSlot>, now: u64) {
        if numbers.contains(&0) {
            self.checked_at = now;
        }
        let mut is_not_stored = false;
        for number in numbers {
            let Some(believed) = self.slots.get(number).copied() else { continue };
            let is_as_believed = self.set_as_read(*number, found.get(number)) == believed.hash;
            // The reader blanks a farewell as soon as it has it.
            let is_replaced = found.get(number).is_some_and(|slot| {
                slot.content.is_none() && slot.created_at > believed.created_at
            });
            match believed.evidence {
                Evidence::Accepted if !is_as_believed && !is_replaced => {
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

    /// Whether the relay has returned the whole letter, and has not failed since.
    pub fn holds(&self, letter: &Letter) -> bool {
        let mut numbers = 0..letter.slots.len() as u8;
        self.backoff.error.is_none() && numbers.all(|number| self.has_returned(number, letter))
    }

    pub fn has_mail(&self) -> bool {
        self.slots.values().any(|slot| slot.hash.is_some())
    }

    /// When the first slot with mail expires.
    pub fn expires_at(&self) -> Option<u64> {
        let with_mail = self.slots.values().filter(|slot| slot.hash.is_some());
        let oldest = with_mail.map(|slot| slot.created_at).min()?;
        Some(oldest.saturating_add(BACKDATE_S + LIFETIME_S))
    }
}

fn wanted_hash(letter: Option<&Letter>, number: u8) -> Option<PieceHash> {
    letter?.slots.get(usize::from(number)).map(|(hash, _)| *hash)
}
