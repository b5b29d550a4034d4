//! Counts the copies of each text (a wave) in a `kv` table with a fixed number of slots.
//!
//! A wave is saved under each anchor of its copies. Each copy adds a credit to the slot, and each colliding
//! text takes one (as in Misra-Gries), so active waves outlast a flood of unique texts.

use nostr_gateway_plugin::{Event, kv};

use crate::{
    MAX_ATTEMPTS,
    fingerprint::{Fingerprint, distinct, hash},
};

const SLOTS: u64 = 32_768;
const MAX_CREDIT: u8 = 16;
/// The copies that arrived last are kept.
pub const MAX_COPIES: u8 = 8;
/// Copies count together if their `created_at` differs by at most this many seconds.
const WINDOW: u64 = 86_400;
const MEMBER_BYTES: usize = 48;

/// How often a text was posted within the window.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repetition {
    pub keys: u8,
    pub copies: u8,
}

#[derive(Clone, Copy, PartialEq)]
struct Member {
    id: [u64; 4],
    author: u64,
    created_at: u64,
}

impl Member {
    fn new(event: &Event) -> Self {
        let part = |at: usize| u64::from_str_radix(event.id.get(at..at + 16)?, 16).ok();
        let id = [0, 16, 32, 48].map(|at| part(at).unwrap_or_default());
        Self { id, author: hash(&event.pubkey), created_at: event.created_at }
    }

    fn decode(bytes: &[u8; MEMBER_BYTES]) -> Self {
        let field = |at: usize| u64::from_le_bytes(bytes.as_chunks::<8>().0[at]);
        Self { id: [0, 1, 2, 3].map(field), author: field(4), created_at: field(5) }
    }

    fn event_id(&self) -> String {
        self.id.map(|part| format!("{part:016x}")).concat()
    }
}

#[derive(Clone)]
struct Wave {
    credit: u8,
    words: Vec<u16>,
    /// The first to arrive is the original in live traffic, even if copies are backdated.
    first: Member,
    /// The oldest is the original in history, which arrives in any order.
    oldest: Member,
    copies: Vec<Member>,
}

impl Wave {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[credit, length], rest) = bytes.split_first_chunk::<2>()?;
        let (words, members) = rest.split_at_checked(2 * usize::from(length))?;
        let words = words.as_chunks::<2>().0.iter().copied().map(u16::from_le_bytes).collect();
        let mut members = members.as_chunks::<MEMBER_BYTES>().0.iter().map(Member::decode);
        let (first, oldest) = (members.next()?, members.next()?);
        Some(Self { credit, words, first, oldest, copies: members.collect() })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes =
            Vec::with_capacity(2 + 2 * self.words.len() + MEMBER_BYTES * (2 + self.copies.len()));
        bytes.extend([self.credit, self.words.len() as u8]);
        self.words.iter().for_each(|word| bytes.extend(word.to_le_bytes()));
        for member in [&self.first, &self.oldest].into_iter().chain(&self.copies) {
            let fields = member.id.into_iter().chain([member.author, member.created_at]);
            fields.for_each(|field| bytes.extend(field.to_le_bytes()));
        }
        bytes
    }

    fn with(mut self, member: Member) -> Self {
        if !self.copies.contains(&member) {
            self.credit = self.credit.saturating_add(1).min(MAX_CREDIT);
            self.copies.insert(0, member);
            self.copies.truncate(MAX_COPIES.into());
        }
        if member.created_at < self.oldest.created_at {
            self.oldest = member;
        }
        self
    }

    fn repetition(&self, at: u64) -> Repetition {
        let near = self.copies.iter().filter(|copy| copy.created_at.abs_diff(at) <= WINDOW);
        let keys = distinct(near.clone().map(|copy| copy.author)).len() as u8;
        Repetition { keys, copies: near.count() as u8 }
    }
}

/// Adds an event to its wave. Returns the repetition that counts against it, and the ids of earlier copies
/// whose score may have risen.
pub fn record(event: &Event, fingerprint: &Fingerprint) -> (Repetition, Vec<String>) {
    let member = Member::new(event);
    let slots = Vec::from_iter(fingerprint.anchors.iter().map(|at| format!("w{:x}", at % SLOTS)));
    let values = Vec::from_iter(slots.iter().map(|slot| kv::get(slot)));
    let saved = values.iter().flatten().filter_map(|value| Wave::decode(value));
    let similar = saved.filter(|wave| fingerprint.resembles(&wave.words));
    let largest = similar.max_by_key(|wave| wave.copies.len()).unwrap_or_else(|| {
        let words = fingerprint.words.clone();
        Wave { credit: 0, words, first: member, oldest: member, copies: Vec::new() }
    });
    let (mut repetition, mut earlier) = (Repetition::default(), Vec::new());
    let (mut is_first, mut is_oldest) = (false, true);
    for (slot, value) in slots.iter().zip(values) {
        let old =
            update(slot, value, fingerprint, &largest, member).unwrap_or_else(|| largest.clone());
        let new = old.clone().with(member);
        let current = new.repetition(member.created_at);
        repetition = repetition.max(current);
        is_first |= member == new.first;
        // A slot that only this copy uses never hears of older ones.
        is_oldest &= member == new.oldest;
        if current.keys > 1 || current.copies == MAX_COPIES {
            if current > old.repetition(member.created_at) {
                earlier.extend(old.copies.iter().filter(|copy| **copy != old.first).copied());
            }
            if old.oldest != new.oldest && old.oldest != old.first {
                earlier.push(old.oldest);
            }
        }
    }
    let earlier = distinct(earlier.iter().map(Member::event_id));
    (if is_first || is_oldest { Repetition::default() } else { repetition }, earlier)
}

/// Adds a member to the wave in a slot, or to `seed` if the slot is free. Returns the previous state of the
/// wave, if the slot had it.
fn update(
    slot: &str,
    mut saved: Option<Vec<u8>>,
    fingerprint: &Fingerprint,
    seed: &Wave,
    member: Member,
) -> Option<Wave> {
    for _ in 0..MAX_ATTEMPTS {
        let (new, old) = match saved.as_deref().and_then(Wave::decode) {
            Some(wave) if fingerprint.resembles(&wave.words) => {
                (wave.clone().with(member), Some(wave))
            }
            Some(wave) if wave.credit > 1 => (Wave { credit: wave.credit - 1, ..wave }, None),
            _ => (seed.clone().with(member), None),
        };
        // With a lowered quota, the slots that exist keep working.
        if kv::compare_and_set(slot, saved.as_deref(), &new.encode(), None).unwrap_or(true) {
            return old;
        }
        saved = kv::get(slot);
    }
    None
}
