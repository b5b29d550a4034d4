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
    long: Vec<Box<[u8]>>,
    /// Lowercase words of one byte.
    short: Vec<u8>,
    /// Window length: that of the shortest long word, at most `LONGEST_WINDOW`.
    window: usize,
    /// The shift table: how far to advance a window whose last pair hashes to this slot. 0 means that a word
    /// may match. Empty if there are no long words.
    steps: Vec<u8>,
    /// For each long word, the slot of the last pair in its window and its index in `long`. Sorted.
    ends: Vec<(u16, u32)>,
}

/// Prepares a text for [`Words::are_in`].
///
/// ASCII text is not copied, because the search ignores ASCII case. Other text is lowercased as a whole,
/// which can also produce ASCII letters: the Kelvin sign becomes `k`.
pub fn lowered(text: &str) -> Cow<'_, str> {
    if text.is_ascii() { Cow::Borrowed(text) } else { Cow::Owned(text.to_lowercase()) }
}

impl Words {
    /// Builds the search tables. Empty words are ignored.
    pub fn new<'a>(words: impl IntoIterator<Item = &'a str>) -> Self {
        let (mut long, mut short) = (Vec::<Box<[u8]>>::new(), Vec::new());
        for word in words {
            match word.to_lowercase().into_bytes().as_slice() {
                [] => {}
                [byte] => short.push(*byte),
                bytes => long.push(Box::from(bytes)),
            }
        }
        let shortest = long.iter().map(|word| word.len()).min();
        let Some(window) = shortest.map(|shortest| shortest.min(LONGEST_WINDOW)) else {
            return Self { short, ..Self::default() };
        };
        let furthest = u8::try_from(window - 1).unwrap_or(u8::MAX);
        let mut steps = vec![furthest; SLOTS];
        let mut ends = Vec::with_capacity(long.len());
        for (number, word) in (0..).zip(&long) {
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

    /// Returns whether any word occurs in `text`, which must come from [`lowered`].
    pub fn are_in(&self, text: &str) -> bool {
        let text = text.as_bytes();
        let has = |byte: &u8| self.short.contains(&byte.to_ascii_lowercase());
        (!self.short.is_empty() && text.iter().any(has)) || self.has_long(text)
    }

    fn has_long(&self, text: &[u8]) -> bool {
        let Ok(steps) = <&[u8; SLOTS]>::try_from(self.steps.as_slice()) else { return false };
        // Offset of the window's last pair.
        let mut at = self.window - 2;
        while let Some(&[first, second]) = text.get(at..at + 2) {
            let slot = slot(first, second);
            let step = usize::from(steps[slot]);
            if step > 0 {
                at += step;
                continue;
            }
            if self.stands_at(&text[at + 2 - self.window..], slot) {
                return true;
            }
            at += 1;
        }
        false
    }

    /// Returns whether `text` starts with one of the words whose window ends in `slot`.
    fn stands_at(&self, text: &[u8], slot: usize) -> bool {
        let first = self.ends.partition_point(|(of, _)| usize::from(*of) < slot);
        let here = self.ends[first..].iter().take_while(|(of, _)| usize::from(*of) == slot);
        here.map(|(_, number)| &self.long[*number as usize])
            .any(|word| text.get(..word.len()).is_some_and(|text| text.eq_ignore_ascii_case(word)))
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
