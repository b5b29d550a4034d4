//! Recognizes nearly equal texts: MinHash over word pairs finds candidates, and their word sets decide.

use crate::destination::site;

const MAX_CHARS: usize = 1_000;
const MAX_WORDS: usize = 64;
const MIN_WORDS: usize = 4;
const MIN_WORDS_WITH_LINK: usize = 2;
const ANCHORS: usize = 3;
/// Many people write the same short text, so that counts only with the same link.
const MIN_LETTERS: usize = 40;
const MIN_LETTERS_WITH_LINK: usize = 6;
/// A short text beside a much longer invoice or identifier is a caption. What matters differs each time.
const MAX_CAPTION_LETTERS: usize = 70;
const MIN_SHARED_PERCENT: usize = 80;
const MIN_GRID_SQUARES: usize = 10;

pub struct Fingerprint {
    /// Sorted hashes of the distinct words. Those of numbers are odd.
    pub words: Vec<u16>,
    /// The lowest hashes of word pairs. Similar texts very likely share one.
    pub anchors: Vec<u64>,
}

impl Fingerprint {
    /// Returns `None` for a text whose repetition means nothing, like a greeting.
    pub fn new(text: &str, link: Option<&str>, content_bytes: usize) -> Option<Self> {
        let (hashes, letters) = split(text);
        let salt = match link {
            _ if letters < MIN_LETTERS_WITH_LINK => return None,
            _ if letters < MIN_LETTERS => hash(link?.split(['?', '#']).next()?),
            None if letters <= MAX_CAPTION_LETTERS && content_bytes > 3 * text.len() => {
                return None;
            }
            _ => 0,
        };
        let salt = salt ^ grid_hash(text);
        let pairs = hashes.iter().zip(hashes.iter().skip(1));
        let mut anchors = distinct(pairs.map(|(&left, &right)| mix(mix(salt, left), right)));
        anchors.truncate(ANCHORS);
        let words = distinct(hashes.iter().map(|&word| word as u16));
        let min_words = if link.is_some() { MIN_WORDS_WITH_LINK } else { MIN_WORDS };
        (words.len() >= min_words).then_some(Self { words, anchors })
    }

    /// For the copies that one author sends to people, which those of other keys must not displace. Any page of a
    /// site counts here, and so does one link with hardly any text.
    pub fn of_author(
        author: &str,
        text: &str,
        link: Option<&str>,
        content_bytes: usize,
    ) -> Option<Self> {
        let mut fingerprint = match Self::new(text, link.map(site), content_bytes) {
            Some(fingerprint) => fingerprint,
            None => {
                let anchor = hash(link?);
                Self { words: vec![anchor as u16], anchors: vec![anchor] }
            }
        };
        for anchor in &mut fingerprint.anchors {
            *anchor = mix(hash(author), *anchor);
        }
        Some(fingerprint)
    }

    /// Compares with the words of another text. A template with other numbers, like a forecast, differs.
    pub fn resembles(&self, other: &[u16]) -> bool {
        let own = self.words.as_slice();
        let shared =
            Vec::from_iter(own.iter().copied().filter(|word| other.binary_search(word).is_ok()));
        let numbers = |words: &[u16]| words.iter().filter(|&&word| word & 1 == 1).count();
        100 * shared.len() >= MIN_SHARED_PERCENT * own.len().min(other.len())
            && 2 * shared.len() >= own.len().max(other.len())
            && numbers(own).min(numbers(other)) < numbers(&shared) + 2
    }
}

/// Games show a player's result as colored squares, under a caption that is the same for all. Returns 0 without them.
fn grid_hash(text: &str) -> u64 {
    let squares =
        text.chars().take(MAX_CHARS).filter(|sign| matches!(sign, '⬛' | '⬜' | '🟥'..='🟫'));
    if squares.clone().count() < MIN_GRID_SQUARES { 0 } else { squares.map(u64::from).fold(0, mix) }
}

/// Returns the hashes of the first words, and the number of their letters. Chinese and Japanese have no
/// spaces, so an ideograph counts as a word of two letters, and three kana as a word.
fn split(text: &str) -> (Vec<u64>, usize) {
    let (mut words, mut letters) = (Vec::with_capacity(MAX_WORDS), 0);
    let (mut word, mut length, mut is_number, mut max_length) = (0_u64, 0, true, 0);
    for character in text.chars().take(MAX_CHARS).chain([' ']) {
        let (limit, weight) = match character {
            '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => continue,
            '\u{3400}'..='\u{9fff}' => (1, 2),
            '\u{3040}'..='\u{30ff}' => (3, 1),
            '0'..='9' => (MAX_CHARS, 0),
            _ if character.is_alphabetic() => (MAX_CHARS, 1),
            _ => (0, 0),
        };
        if length > 0 && (limit != max_length || length == limit) {
            words.push((word << 1) | u64::from(is_number));
            (word, length, is_number) = (0, 0, true);
            if words.len() == MAX_WORDS {
                break;
            }
        }
        max_length = limit;
        if limit > 0 {
            word = character.to_lowercase().map(u64::from).fold(word, mix);
            length += 1;
            letters += weight;
            is_number &= weight == 0;
        }
    }
    (words, letters)
}

pub fn distinct<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items.dedup();
    items
}

/// Hashes a text. Results are saved, so the standard hasher, which may change, does not fit.
pub fn hash(text: &str) -> u64 {
    text.bytes().map(u64::from).fold(0, mix)
}

fn mix(state: u64, value: u64) -> u64 {
    let product = (state ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}
