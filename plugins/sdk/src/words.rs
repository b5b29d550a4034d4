//! Searches a text for many words in one pass, ignoring case.
//!
//! Uses the Wu-Manber algorithm with blocks of two bytes ("A fast algorithm for multi-pattern searching",
//! 1994). It skips positions where no word can end, so the longer the shortest word, the less of the text
//! it reads.

use std::borrow::Cow;

/// Size of the shift table. Byte pairs that hash to the same slot are treated alike.
const SLOTS: usize = 4_096;

/// The shift table uses at most this many leading bytes of a word.
const LONGEST_WINDOW: usize = 64;

/// A set of words.
#[derive(Default)]
pub struct Words {
    /// Lowercase words of two or more bytes.
    long: Vec<String>,
    /// Lowercase words of one byte.
    short: String,
    /// Window length: that of the shortest long word, at most `LONGEST_WINDOW`.
    window: usize,
    /// The shift table: how far to advance a window whose last pair hashes to this slot. 0 means that a word
    /// may match. Empty if there are no long words.
    steps: Vec<u8>,
    /// For each long word, the slot of the last pair in its window and its index in `long`. Sorted.
    ends: Vec<(u16, u32)>,
}

/// Prepares a text for a search with [`Words`].
///
/// ASCII text is not copied, because the search ignores ASCII case. Other text is lowercased as a whole,
/// which can also produce ASCII letters: the Kelvin sign becomes `k`.
pub fn lowered(text: &str) -> Cow<'_, str> {
    if text.is_ascii() { Cow::Borrowed(text) } else { Cow::Owned(text.to_lowercase()) }
}

impl Words {
    /// Builds the search tables. Empty words are ignored.
    pub fn new<'a>(words: impl IntoIterator<Item = &'a str>) -> Self {
        let (mut long, mut short) = (Vec::<String>::new(), String::new());
        for word in words {
            let word = word.to_lowercase();
            if word.len() > 1 {
                long.push(word);
            } else {
                short.push_str(&word);
            }
        }
        let shortest = long.iter().map(|word| word.len()).min();
        let Some(window) = shortest.map(|shortest| shortest.min(LONGEST_WINDOW)) else {
            return Self { short, ..Self::default() };
        };
        let furthest = u8::try_from(window - 1).unwrap_or(u8::MAX);
        let mut steps = vec![furthest; SLOTS];
        let mut ends = Vec::with_capacity(long.len());
        for (number, word) in (0..).zip(long.iter().map(String::as_bytes)) {
            for (at, pair) in word[..window].windows(2).enumerate() {
                let slot = slot(pair[0], pair[1]);
                steps[slot] = steps[slot].min(u8::try_from(window - 2 - at).unwrap_or(u8::MAX));
            }
            let end = slot(word[window - 2], word[window - 1]);
            ends.push((u16::try_from(end).unwrap_or_default(), number));
        }
        ends.sort_unstable();
        Self { long, short, window, steps, ends }
    }

    pub fn is_empty(&self) -> bool {
        self.long.is_empty() && self.short.is_empty()
    }

    pub fn len(&self) -> usize {
        self.long.len() + self.short.len()
    }

    /// Returns whether any word occurs in `text`, even inside another. `text` must come from [`lowered`].
    pub fn are_in(&self, text: &str) -> bool {
        self.find(text, |_, _| true).is_some()
    }

    /// Like [`find`](Self::find), but skips matches inside longer words. In scripts without spaces, a word
    /// may start and end anywhere.
    pub fn find_whole(&self, text: &str, accept: impl Fn(&str) -> bool) -> Option<&str> {
        let is_boundary = |at: usize| {
            let (before, after) = text.split_at(at);
            !(before.ends_with(continues_word) && after.starts_with(continues_word))
        };
        self.find(text, |word, at| is_boundary(at) && is_boundary(at + word.len()) && accept(word))
    }

    /// Returns a word that occurs in `text`, which must come from [`lowered`]. `accept` chooses among the
    /// matches: it gets the lowercase word and its byte offset.
    pub fn find(&self, text: &str, accept: impl Fn(&str, usize) -> bool) -> Option<&str> {
        let text = text.as_bytes();
        for (index, letter) in self.short.bytes().enumerate() {
            let word = &self.short[index..=index];
            if text
                .iter()
                .enumerate()
                .any(|(at, byte)| byte.eq_ignore_ascii_case(&letter) && accept(word, at))
            {
                return Some(word);
            }
        }
        let steps = <&[u8; SLOTS]>::try_from(self.steps.as_slice()).ok()?;
        // Offset of the window's last pair.
        let mut at = self.window - 2;
        while let Some(&[first, second]) = text.get(at..at + 2) {
            let slot = slot(first, second);
            let step = usize::from(steps[slot]);
            if step > 0 {
                at += step;
                continue;
            }
            let start = at + 2 - self.window;
            let is_match = |word: &&str| {
                let here = text.get(start..start + word.len());
                here.is_some_and(|here| here.eq_ignore_ascii_case(word.as_bytes()))
                    && accept(word, start)
            };
            if let Some(word) = self.candidates(slot).find(is_match) {
                return Some(word);
            }
            at += 1;
        }
        None
    }

    /// Returns the words whose window ends in `slot`.
    fn candidates(&self, slot: usize) -> impl Iterator<Item = &str> {
        let first = self.ends.partition_point(|(of, _)| usize::from(*of) < slot);
        let here = self.ends[first..].iter().take_while(move |(of, _)| usize::from(*of) == slot);
        here.map(|(_, number)| self.long[*number as usize].as_str())
    }
}

/// Returns whether a character is part of a word in a script that puts spaces between words.
fn continues_word(letter: char) -> bool {
    match u32::from(letter) {
        // Thai, Lao, Tibetan, Myanmar and Khmer.
        0xE00..=0x109F | 0x1780..=0x17FF => false,
        // Chinese, Japanese, and Korean, which attaches particles to its words.
        0x2E80..=0x9FFF | 0xAC00..=0xD7FF | 0xF900..=0xFAFF => false,
        0xFF66..=0xFFDC | 0x2_0000..=0x3_FFFF => false,
        // Combining accents, and Indic scripts with their marks, but without their full stops.
        0x300..=0x36F | 0x900..=0x963 | 0x966..=0xDFF => true,
        _ => letter.is_alphanumeric(),
    }
}

/// Hashes a pair of bytes, ignoring ASCII case.
fn slot(first: u8, second: u8) -> usize {
    (usize::from(first | 0x20) << 5 ^ usize::from(second | 0x20)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(words: &[&str], text: &str) -> bool {
        Words::new(words.iter().copied()).are_in(&lowered(text))
    }

    #[test]
    fn they_are_found_anywhere() {
        let words = ["casino", "x", "free sats", &"long".repeat(40)];
        for text in
            ["CASINO", "a casino!", "my Casino", "X", "fax", "get fREE sATS", &"LONG".repeat(41)]
        {
            assert!(found(&words, text), "{text}");
        }
        for text in ["", "c", "casin", "asino", "free  sats", "cas\u{131}no", &"long".repeat(39)] {
            assert!(!found(&words, text), "{text}");
        }
        assert!(!found(&[], "text") && !found(&[""], "text"));
    }

    #[test]
    fn other_scripts_have_cases_too() {
        for (word, text) in [
            ("ÄRGER", "so ein ärger"),
            ("спам", "это СПАМ!"),
            ("é", "CAFÉ"),
            ("kelvin", "\u{212A}ELVIN"),
            ("日本", "これは日本語"),
            ("ΟΔΟΣ", "Η ΟΔΟΣ"),
        ] {
            assert!(found(&[word], text), "{word} in {text}");
        }
        assert!(!found(&["ä"], "a¤") && !found(&["日本"], "日木"));
    }

    /// Compares with a naive search. The small alphabet produces many matches and near misses.
    #[test]
    fn the_same_are_found_as_by_looking_for_each() {
        let mut seed = 1_u64;
        let mut random = move |below: usize| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % below
        };
        let letters = ['a', 'b', 'A', 'B', 'é', 'É', ' ', 'K', '\u{212A}'];
        let mut hits = 0;
        for _ in 0..20_000 {
            let mut text = |most: usize, least: usize| -> String {
                let kinds = 2 + random(letters.len() - 1);
                (0..least + random(most)).map(|_| letters[random(kinds)]).collect()
            };
            let words: Vec<_> = (0..4).map(|_| text(7, 1)).collect();
            let text = text(40, 0);
            let plain = words.iter().any(|word| text.to_lowercase().contains(&word.to_lowercase()));
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            assert_eq!(found(&words, &text), plain, "{words:?} in {text:?}");
            hits += usize::from(plain);
        }
        assert!((2_000..18_000).contains(&hits), "{hits}");
    }
}
