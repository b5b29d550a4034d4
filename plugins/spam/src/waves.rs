//! Counts the copies of each text (a wave) in a `kv` table with a fixed number of slots.
//!
//! A wave is saved under each anchor of its copies. Each copy adds a credit to the slot, and each colliding
//! text takes one (as in Misra-Gries), so active waves outlast a flood of unique texts.

use nostr_gateway_plugin::kv;

use crate::{
    MAX_ATTEMPTS,
    fingerprint::{Fingerprint, distinct},
    post::{self, Post},
    repetition::{MAX_COPIES, Repetition, WINDOW_S},
};

const SLOTS: u64 = 32_768;
const MAX_CREDIT: u8 = 16;
/// The first byte of a saved wave, now and in version 0.2.0 of the plugin. Version 0.1.0 began with the credit, which
/// is lower.
const FORMAT: u8 = 0x81;
const EARLIER_FORMAT: u8 = 0x80;

/// History arrives newest first, so the original of a wave may come last. But each copy is then the oldest so far. A
/// post is therefore treated as the original only if it is this much older than all others. Once a wave has
/// `MAX_COPIES` copies, that happens at most `MAX_LATE_ORIGINALS` times.
const MIN_ORIGINAL_LEAD_S: u32 = 60;
const MAX_LATE_ORIGINALS: u8 = 3;

#[derive(Clone)]
struct Wave {
    credit: u8,
    words: Vec<u16>,
    /// The first to arrive is the original in live traffic, even if copies are backdated.
    first: Post,
    /// The last one that has counted as the original of the history, and how many have.
    late_original: Post,
    late_originals: u8,
    /// The lowest `created_at` of all copies.
    began_at: u32,
    /// The last to arrive comes first.
    copies: Vec<Post>,
}

impl Wave {
    fn new(fingerprint: &Fingerprint, first: Post) -> Self {
        Self {
            credit: 0,
            words: fingerprint.words.clone(),
            first,
            late_original: first,
            late_originals: 0,
            began_at: first.created_at,
            copies: Vec::new(),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[format, credit, late_originals, word_count], rest) = bytes.split_first_chunk()?;
        let post_bytes = match format {
            FORMAT => post::BYTES,
            EARLIER_FORMAT => post::EARLIER_BYTES,
            _ => return None,
        };

        let (began_at, rest) = rest.split_first_chunk()?;
        let (words, posts) = rest.split_at_checked(2 * usize::from(word_count))?;
        let mut posts = posts.chunks_exact(post_bytes).map(Post::decode);
        Some(Self {
            credit,
            words: words.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect(),
            first: posts.next()?,
            late_original: posts.next()?,
            late_originals,
            began_at: u32::from_le_bytes(*began_at),
            copies: posts.collect(),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT, self.credit, self.late_originals, self.words.len() as u8];
        bytes.extend(self.began_at.to_le_bytes());
        bytes.extend(self.words.iter().flat_map(|word| word.to_le_bytes()));
        for post in [&self.first, &self.late_original].into_iter().chain(&self.copies) {
            post.encode(&mut bytes);
        }
        bytes
    }

    fn with(mut self, post: Post) -> Self {
        if let Some(version) = self.copies.iter_mut().find(|copy| copy.is_same(&post)) {
            *version = post;
            return self;
        }
        self.credit = self.credit.saturating_add(1).min(MAX_CREDIT);
        self.copies.insert(0, post);
        if self.copies.len() > usize::from(MAX_COPIES) {
            self.copies.remove(self.least_telling_copy(&post));
        }
        if post.created_at.saturating_add(MIN_ORIGINAL_LEAD_S) <= self.began_at
            && self.late_originals < MAX_LATE_ORIGINALS
        {
            self.late_original = post;
            self.late_originals += u8::from(self.copies.len() == usize::from(MAX_COPIES));
        }
        self.began_at = self.began_at.min(post.created_at);
        self
    }

    /// Returns the position of the copy to drop for a new post. An author's repeated copy to the same person is
    /// dropped early, because keeping it would displace a copy to another addressee.
    fn least_telling_copy(&self, post: &Post) -> usize {
        let is_distant = |copy: &Post| copy.created_at.abs_diff(post.created_at) > WINDOW_S;
        let is_repeated = |at: &usize| {
            let copy = &self.copies[*at];
            let mut later = self.copies[..*at].iter();
            later.any(|later| later.author == copy.author && later.has_addressee_of(copy))
        };
        let distant = self.copies.iter().rposition(is_distant);
        let repeated = (0..self.copies.len()).rfind(is_repeated);
        distant.or(repeated).unwrap_or(self.copies.len() - 1)
    }

    fn is_original(&self, post: &Post) -> bool {
        self.first.is_same(post) || self.late_original.is_same(post)
    }
}

/// What a wave says about a new copy.
#[derive(Default)]
pub struct Recorded {
    /// What counts against the copy.
    pub repetition: Repetition,
    /// The ids of earlier copies whose score may have risen.
    pub earlier: Vec<String>,
}

/// Adds a post to the wave of each fingerprint.
pub fn record(post: Post, fingerprints: &[Fingerprint]) -> Recorded {
    let mut all = Recorded::default();
    for fingerprint in fingerprints {
        let Recorded { repetition, earlier } = record_in_wave(post, fingerprint);
        all.repetition = all.repetition.max(repetition);
        all.earlier = distinct(all.earlier.into_iter().chain(earlier));
    }
    all
}

fn record_in_wave(post: Post, fingerprint: &Fingerprint) -> Recorded {
    let slots = Vec::from_iter(fingerprint.anchors.iter().map(|at| format!("w{:x}", at % SLOTS)));
    let values = Vec::from_iter(slots.iter().map(|slot| kv::get(slot)));
    let saved = values.iter().flatten().filter_map(|value| Wave::decode(value));
    let similar = saved.filter(|wave| fingerprint.resembles(&wave.words));
    let largest = similar.max_by_key(|wave| wave.copies.len());
    let largest = largest.unwrap_or_else(|| Wave::new(fingerprint, post));

    let mut repetition = Repetition::default();
    let mut earlier = Vec::new();
    // A slot that only this copy uses never hears of older ones, so all slots must agree.
    let mut is_original = true;
    for (slot, value) in slots.iter().zip(values) {
        let old = update(slot, value, fingerprint, &largest, post).unwrap_or(largest.clone());
        let new = old.clone().with(post);
        let current = Repetition::of(&post, &new.copies);
        repetition = repetition.max(current);
        is_original &= new.is_original(&post);
        if current.is_notable() {
            if current != Repetition::of(&post, &old.copies) {
                earlier.extend(old.copies.iter().filter(|copy| !new.is_original(copy)).copied());
            }
            if !new.is_original(&old.late_original) {
                earlier.push(old.late_original);
            }
        }
    }
    Recorded {
        repetition: if is_original { Repetition::default() } else { repetition },
        earlier: earlier.iter().map(Post::event_id).collect(),
    }
}

/// Adds a post to the wave in a slot, or to `seed` if the slot is free. Returns the previous state of the
/// wave, if the slot had it.
fn update(
    slot: &str,
    mut saved: Option<Vec<u8>>,
    fingerprint: &Fingerprint,
    seed: &Wave,
    post: Post,
) -> Option<Wave> {
    for _ in 0..MAX_ATTEMPTS {
        let (new, old) = match saved.as_deref().and_then(Wave::decode) {
            Some(wave) if fingerprint.resembles(&wave.words) => {
                (wave.clone().with(post), Some(wave))
            }
            Some(wave) if wave.credit > 1 => (Wave { credit: wave.credit - 1, ..wave }, None),
            _ => (seed.clone().with(post), None),
        };
        // An error is ignored, so that the existing slots keep working when a lowered `kv` quota allows no new ones.
        if kv::compare_and_set(slot, saved.as_deref(), &new.encode(), None).unwrap_or(true) {
            return old;
        }
        saved = kv::get(slot);
    }
    None
}
