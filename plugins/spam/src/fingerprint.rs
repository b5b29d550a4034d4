//! Recognizes nearly equal texts: MinHash over word pairs finds candidates, and their word sets decide.

use crate::destination::site;

const MAX_CHARS: usize = 1_000;
const MAX_WORDS: usize = 64;
const MIN_WORDS: usize = 4;
const MIN_WORDS_WITH_LINK: usize = 2;
const ANCHORS: usize = 3;
/// Texts with fewer letters are copies only if they have the same link, because many people write the same short text.
const MIN_LETTERS: usize = 40;
const MIN_LETTERS_WITH_LINK: usize = 6;
/// A text of up to this many letters beside a much longer invoice or identifier is a caption. It gets no fingerprint,
/// because the real content, the invoice or identifier, differs each time.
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
    /// Returns `None` for a text whose repetition means nothing, like a greeting. `content_bytes` is the length of the
    /// event's whole content, including the links and identifiers that `text` lacks.
    pub fn new(text: &str, link: Option<&str>, content_bytes: usize) -> Option<Self> {
        let (hashes, letters) = split(text);
        // Only texts with the same salt can share an anchor. For a short text, that is its link.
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

    /// Returns a fingerprint for a text that is sent to people. It matches only texts of the same author, so other
    /// keys cannot push the remembered copies out. All pages of a site count as one link here, and a link without
    /// text gets a fingerprint, too.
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
        let covers_shorter = 100 * shared.len() >= MIN_SHARED_PERCENT * own.len().min(other.len());
        let covers_half_of_longer = 2 * shared.len() >= own.len().max(other.len());
        // One number may differ, because spam adds a counter to each copy.
        let has_same_numbers = numbers(own).min(numbers(other)) <= numbers(&shared) + 1;
        covers_shorter && covers_half_of_longer && has_same_numbers
    }
}

/// Games show a player's result as colored squares, under a caption that is the same for all. Returns 0 without them.
fn grid_hash(text: &str) -> u64 {
    let squares =
        text.chars().take(MAX_CHARS).filter(|sign| matches!(sign, '⬛' | '⬜' | '🟥'..='🟫'));
    if squares.clone().count() < MIN_GRID_SQUARES { 0 } else { squares.map(u64::from).fold(0, mix) }
}

/// Chinese and Japanese have no spaces, so an ideograph counts as a word of two letters, and three kana as a word.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Script {
    #[default]
    Separator,
    Ideograph,
    Kana,
    /// Other letters, and digits.
    Spaced,
}

impl Script {
    fn of(character: char) -> Self {
        match character {
            '\u{3400}'..='\u{9fff}' => Self::Ideograph,
            '\u{3040}'..='\u{30ff}' => Self::Kana,
            _ if character.is_ascii_digit() || character.is_alphabetic() => Self::Spaced,
            _ => Self::Separator,
        }
    }
}

/// A word that is being read.
#[derive(Default)]
struct Word {
    script: Script,
    hash: u64,
    length: usize,
    letters: usize,
}

impl Word {
    fn ends_before(&self, next: Script) -> bool {
        match self.script {
            Script::Separator => false,
            Script::Ideograph => true,
            Script::Kana => next != Script::Kana || self.length == 3,
            Script::Spaced => next != Script::Spaced,
        }
    }

    fn push(&mut self, character: char, script: Script) {
        self.script = script;
        self.hash = character.to_lowercase().map(u64::from).fold(self.hash, mix);
        self.length += 1;
        if script == Script::Ideograph {
            self.letters += 2;
        } else if !character.is_ascii_digit() {
            self.letters += 1;
        }
    }
}

/// Returns the hashes of the first words, and the number of their letters.
fn split(text: &str) -> (Vec<u64>, usize) {
    let mut hashes = Vec::with_capacity(MAX_WORDS);
    let mut letters = 0;
    let mut word = Word::default();
    // The space ends the last word.
    for character in text.chars().take(MAX_CHARS).chain([' ']) {
        let is_invisible = matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
        if is_invisible {
            continue;
        }
        let script = Script::of(character);
        if word.ends_before(script) {
            let is_number = word.letters == 0;
            hashes.push((word.hash << 1) | u64::from(is_number));
            letters += word.letters;
            word = Word::default();
            if hashes.len() == MAX_WORDS {
                break;
            }
        }
        if script != Script::Separator {
            word.push(character, script);
        }
    }
    (hashes, letters)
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
