//! Reduces text to its plain spelling: what a person types who has heard it, and has an ordinary keyboard.

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use icu_properties::{
    CodePointMapData, CodePointSetData,
    props::{DefaultIgnorableCodePoint, GeneralCategory, GeneralCategoryGroup},
};

/// The small capitals from A to Z, which names use as a font. Unicode has none for X.
const SMALL_CAPITALS: &str = "ᴀʙᴄᴅᴇꜰɢʜɪᴊᴋʟᴍɴᴏᴘꞯʀꜱᴛᴜᴠᴡxʏᴢ";

/// The plain spelling of a text, in lower case and NFC.
pub(super) fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut previous = ' ';
    for c in decompose(text).chars().flat_map(char::to_lowercase) {
        if is_optional(std::mem::replace(&mut previous, c), c) {
            continue;
        }

        // The way through upper case is full case folding: it makes ß and ss equal, and also ı and i.
        for folded in c.to_uppercase().flat_map(char::to_lowercase) {
            push_plain_letter(folded, &mut plain);
        }
    }
    ComposingNormalizerBorrowed::new_nfc().normalize(&plain).into_owned()
}

/// Replaces compatibility forms, and separates letters from their marks (NFKD).
fn decompose(text: &str) -> String {
    let nfkd = DecomposingNormalizerBorrowed::new_nfkd();
    let mut spaced = String::with_capacity(text.len());
    let mut was_enclosed = false;
    for c in text.chars() {
        // Letters in circles or boxes form words among themselves. Beside others, one is a badge, as in "AnnⓋ".
        if c.is_alphabetic() && !is_mark(c) {
            let is_enclosed = category(c) == GeneralCategory::OtherSymbol || c == 'ℹ';
            if std::mem::replace(&mut was_enclosed, is_enclosed) != is_enclosed {
                spaced.push(' ');
            }
        }

        // A sign like ™ or ½ must not become a part of the word beside it.
        let is_sign = !c.is_ascii() && !c.is_alphabetic() && !is_mark(c);
        if is_sign && nfkd.normalize_iter([c].into_iter()).nth(1).is_some() {
            spaced.extend([' ', c, ' ']);
        } else {
            spaced.push(c);
        }
    }

    // The single letters of Korean chats stay as they are. Otherwise those of ㅋㅠ would join into a syllable.
    let mut decomposed = String::with_capacity(text.len());
    for run in spaced.split_inclusive(is_hangul_letter) {
        let (start, letter) = run.split_at(run.trim_end_matches(is_hangul_letter).len());
        decomposed.push_str(&nfkd.normalize(start));
        decomposed.push_str(letter);
    }
    decomposed
}

pub(super) const fn is_hangul_letter(c: char) -> bool {
    matches!(c, '\u{3131}'..='\u{318E}')
}

/// Spells the letters for which Unicode has no decomposition.
fn push_plain_letter(letter: char, out: &mut String) {
    let spelling = match letter {
        // Letters with strokes.
        'ⱥ' => "a",
        'ƀ' => "b",
        'ȼ' => "c",
        'đ' | 'ð' => "d",
        'ɇ' => "e",
        'ǥ' => "g",
        'ħ' => "h",
        'ɨ' => "i",
        'ɉ' => "j",
        'ꝁ' => "k",
        'ł' | 'ƚ' => "l",
        'ø' => "o",
        'ᵽ' => "p",
        'ɍ' => "r",
        'ŧ' | 'ⱦ' => "t",
        'ʉ' => "u",
        'ɏ' => "y",
        'ƶ' => "z",
        // Ligatures, and thorn.
        'æ' => "ae",
        'œ' => "oe",
        'þ' => "th",
        // Letters for which people type an apostrophe.
        'ʻ' | 'ʼ' => "'",
        // Alef with wasla, and the kaf and yeh of Persian keyboards.
        '\u{0671}' => "\u{0627}",
        '\u{06A9}' => "\u{0643}",
        '\u{06CC}' => "\u{064A}",
        _ => return out.push(undecorated(letter).unwrap_or(letter)),
    };
    out.push_str(spelling);
}

/// The ASCII letter of a decorative one.
fn undecorated(letter: char) -> Option<char> {
    let place = match letter {
        '🅐'..='🅩' => letter as usize - '🅐' as usize,
        '🅰'..='🆉' => letter as usize - '🅰' as usize,
        'ɢ'..='ʟ' | 'ᴀ'..='ᴢ' | 'ꜰ'..='ꞯ' => {
            SMALL_CAPITALS.chars().position(|c| c == letter)?
        }
        _ => return None,
    };
    ('a'..='z').nth(place)
}

/// Combining marks, which belong to the preceding letter.
pub(super) fn is_mark(c: char) -> bool {
    !c.is_ascii() && GeneralCategoryGroup::Mark.contains(category(c))
}

fn category(c: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(c)
}

/// Whether a word is the same without this character. The marks of other scripts distinguish words: vowels
/// and tones in South and Southeast Asia, and voicing in kana.
fn is_optional(previous: char, c: char) -> bool {
    match (previous, c) {
        (_, '\0'..='\x7F') => false,
        // The Cyrillic letters й, ў, ї, ѓ and ќ.
        ('и' | 'у', '\u{0306}') | ('і', '\u{0308}') | ('г' | 'к', '\u{0301}') => false,
        // The zero-width space separates words, and outside of Indic scripts so does the non-joiner.
        (_, '\u{200B}') => false,
        (_, '\u{200C}') => matches!(previous, '\u{0900}'..='\u{0DFF}'),
        // Arabic tatweel, and the small vowel letters of the Quran.
        (_, '\u{0640}' | '\u{06E5}' | '\u{06E6}') => true,
        // Accents, and the vowel and cantillation marks of Hebrew, Arabic, Syriac and their relatives.
        (_, '\u{0300}'..='\u{077F}' | '\u{0800}'..='\u{08FF}' | '\u{FB1E}') if is_mark(c) => true,
        // Vedic accents, and the length marks of Ethiopic.
        (_, '\u{0951}'..='\u{0954}' | '\u{1CD0}'..='\u{1CFF}' | '\u{135D}'..='\u{135F}') => {
            is_mark(c)
        }
        // Further blocks of accents.
        (_, '\u{1AB0}'..='\u{1AFF}' | '\u{1DC0}'..='\u{1DFF}' | '\u{20D0}'..='\u{20FF}') => true,
        (_, '\u{2DE0}'..='\u{2DFF}' | '\u{302A}'..='\u{302F}' | '\u{FE20}'..='\u{FE2F}') => true,
        // Soft hyphens, joiners, direction marks and variation selectors.
        _ => CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(c),
    }
}
