//! Splits texts into words for the search index: in lower case, each followed by a space.
//!
//! Stored texts and searches are treated alike. URLs lose their scheme and query, identifiers and encoded
//! data are left out, and so are marks that writers may omit. In scripts without spaces each letter is a word,
//! so that a search finds any sequence of them as a phrase.
//!
//! A change of the result needs a new `FORMAT` of the index.

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use icu_properties::{
    CodePointMapData, CodePointSetData,
    props::{DefaultIgnorableCodePoint, GeneralCategory, GeneralCategoryGroup},
};

/// Stands for the space between Korean words, so that no match spans two of them. Texts cannot contain it as a
/// word, because it is a character for private use.
pub(crate) const GAP: &str = "\u{E000}";

/// Maximum length of a word of ASCII letters and digits. Longer ones are keys, ids or encoded data.
pub(crate) const MAX_WORD: usize = 32;

/// Appends the words of a text.
pub fn append_words(text: &str, out: &mut String) {
    for piece in text.split_whitespace() {
        append_piece(piece, out);
    }
}

fn append_piece(piece: &str, out: &mut String) {
    // True for most words: only references and URLs have a colon.
    if !piece.as_bytes().contains(&b':') {
        return append_plain(piece, out);
    }
    // Schemes may be in upper case, as in QR codes.
    let lower = piece.to_ascii_lowercase();
    let mut piece = lower.as_str();
    while let Some(at) = piece.find("nostr:") {
        // A reference to an event or a key (NIP-21). The text around it is kept.
        let (before, reference) = (&piece[..at], &piece[at + "nostr:".len()..]);
        let end = reference.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(reference.len());
        append_plain(before, out);
        // Shorter ones are not references.
        if end < 20 {
            append_plain(&piece[at..at + "nostr:".len() + end], out);
        }
        piece = &reference[end..];
    }
    let address = ["https://", "http://"]
        .iter()
        .find_map(|scheme| piece.find(scheme).map(|at| (at, scheme.len())));
    match address {
        Some((at, scheme)) => {
            let rest = &piece[at + scheme..];
            let end = rest.find(['?', '#']).unwrap_or(rest.len());
            append_plain(&piece[..at], out);
            append_plain(&rest[..end], out);
        }
        None => append_plain(piece, out),
    }
}

fn append_plain(piece: &str, out: &mut String) {
    if piece.is_ascii() {
        split(piece.chars().map(|c| c.to_ascii_lowercase()), false, out);
    } else {
        split(fold(piece), true, out);
    }
}

/// Converts to lower case and to NFC, and removes what is optional.
fn fold(text: &str) -> impl Iterator<Item = char> {
    let mut previous = ' ';
    let kept = DecomposingNormalizerBorrowed::new_nfd()
        .normalize_iter(text.chars())
        .flat_map(char::to_lowercase)
        .filter(move |c| !is_optional(std::mem::replace(&mut previous, *c), *c))
        .map(|c| match c {
            'ς' => 'σ',
            // Alef with wasla has no decomposition.
            '\u{0671}' => '\u{0627}',
            c => c,
        });
    ComposingNormalizerBorrowed::new_nfc().normalize_iter(kept)
}

fn split(chars: impl Iterator<Item = char>, is_folded: bool, out: &mut String) {
    let end_word = |out: &mut String, start: usize| end_word(out, start, is_folded);
    // Where the current word begins, and whether it is a letter that stands alone.
    let (mut start, mut is_alone) = (out.len(), false);
    for c in chars {
        if is_mark(c) {
            if out.len() > start {
                out.push(c);
            }
        } else if !c.is_alphanumeric() {
            start = end_word(out, start);
        } else {
            let begins_word = out.len() == start;
            let was_alone = std::mem::replace(&mut is_alone, stands_alone(c));
            if was_alone || is_alone {
                start = end_word(out, start);
            }
            if begins_word && is_hangul(c) && out.trim_end().ends_with(is_hangul) {
                out.push_str(GAP);
                start = end_word(out, start);
            }
            out.push(c);
        }
    }
    end_word(out, start);
}

/// Ends the word that begins at `start`, if there is one. Returns where the next one begins.
fn end_word(out: &mut String, start: usize, is_folded: bool) -> usize {
    let word = &out[start..];
    // A folded word may be ASCII only because it has lost its accents. Encoded data has digits.
    let may_be_data = || !is_folded || word.contains(|c: char| c.is_ascii_digit());
    if word.len() > MAX_WORD && word.is_ascii() && may_be_data() {
        out.truncate(start);
    } else if !word.is_empty() {
        out.push(' ');
    }
    out.len()
}

/// Letters of scripts without spaces between words, and of Korean, where particles are attached to words.
fn stands_alone(c: char) -> bool {
    let is_unspaced = matches!(c,
        // Thai and Lao, Myanmar, Khmer, Tai scripts, Balinese, Javanese.
        '\u{0E00}'..='\u{0EFF}' | '\u{1000}'..='\u{109F}' | '\u{1780}'..='\u{17FF}'
        | '\u{1950}'..='\u{19DF}' | '\u{1A20}'..='\u{1AAF}' | '\u{1B00}'..='\u{1B7F}'
        | '\u{A980}'..='\u{A9FF}' | '\u{AA60}'..='\u{AADF}'
        // Kana, bopomofo, Han ideographs, Yi.
        | '\u{3005}'..='\u{3007}' | '\u{3040}'..='\u{312F}' | '\u{31A0}'..='\u{31BF}'
        | '\u{31F0}'..='\u{31FF}' | '\u{3400}'..='\u{A48F}' | '\u{F900}'..='\u{FAFF}'
        | '\u{FF66}'..='\u{FF9F}' | '\u{20000}'..='\u{323AF}');
    // Their digits form numbers.
    is_unspaced && c.is_alphabetic() || is_hangul(c)
}

/// Syllables, and the single letters of chats.
const fn is_hangul(c: char) -> bool {
    matches!(c, '\u{AC00}'..='\u{D7A3}' | '\u{3131}'..='\u{318E}')
}

/// Combining marks, which belong to the preceding letter.
fn is_mark(c: char) -> bool {
    !c.is_ascii()
        && GeneralCategoryGroup::Mark.contains(CodePointMapData::<GeneralCategory>::new().get(c))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> String {
        let mut out = String::new();
        append_words(text, &mut out);
        out
    }

    #[test]
    fn texts_are_split_into_normalized_words() {
        assert_eq!(words("Hello, World!"), "hello world ");
        assert_eq!(words("Grüße ÉTÉ"), "gruße ete ");
        assert_eq!(
            words("see https://www.a.example/cats.jpg?w=1&h=2#x now"),
            "see www a example cats jpg now "
        );
        assert_eq!(words(&format!("a {} b", "0123456789abcdef".repeat(4))), "a b ");
        assert_eq!(words(&format!("hi nostr:npub1{}, bye", "q".repeat(58))), "hi bye ");
        assert_eq!(words(&format!("NOSTR:NPUB1{}", "Q".repeat(58))), "");
        assert_eq!(words("nostr:rocks"), "nostr rocks ");
        assert_eq!(words("日本語 text かな"), "日 本 語 text か な ");
        assert_eq!(words("हिन्दी"), "हिन्दी ");
        assert_eq!(words("❤️🔥 \u{0} \u{7}"), "");
        // Recursion for each reference would overflow the stack here.
        assert_eq!(words(&"nostr:".repeat(80_000)).len(), 6 * 80_000);
        // The maximum length applies only to ASCII words.
        assert_eq!(words(&"я".repeat(40)), format!("{} ", "я".repeat(40)));
        assert_eq!(words(&"ä".repeat(40)), format!("{} ", "a".repeat(40)));
        assert_eq!(words(&format!("鍵{}", "0123456789abcdef".repeat(4))), "鍵 ");
    }

    #[test]
    fn words_are_found_inside_text_without_spaces() {
        for (text, word) in [
            ("วันนี้อากาศดีมาก", "อากาศ"),
            ("ມື້ນີ້ອາກາດດີ", "ອາກາດ"),
            ("ខ្ញុំស្រលាញ់កម្ពុជា", "ស្រលាញ់"),
            ("ကျွန်တော်မြန်မာစကားပြောတယ်", "မြန်မာ"),
            ("내일 서울에서 만나요", "서울"),
            ("내일 서울에서 만나요", "서울에서 만나"),
            ("ใช้Bitcoinจ่าย", "bitcoin"),
        ] {
            assert!(words(text).contains(&words(word)), "{word} in {text}");
        }
        assert_eq!(words("วันนี้ ๒๕"), "วั น นี้ ๒๕ ");
        assert_eq!(words("여기서 울다"), format!("여 기 서 {GAP} 울 다 "));
    }

    #[test]
    fn only_optional_marks_are_ignored() {
        for (marked, bare) in [
            ("Καλημέρα ὅλους", "ΚΑΛΗΜΕΡΑ ΟΛΟΥΣ"),
            ("مَرْحَبًا أهـــلاً", "مرحبا اهلا"),
            ("שָׁלוֹם", "שלום"),
            ("ܫܠܵܡܵܐ", "ܫܠܡܐ"),
            ("за\u{301}мок ёж", "замок еж"),
            ("cafe\u{301} İs\u{AD}tanbul", "café istanbul"),
            ("か\u{3099} \u{1109}\u{1165}", "が 서"),
        ] {
            assert_eq!(words(marked), words(bare));
            assert_eq!(words(marked).split_whitespace().count(), bare.split(' ').count());
        }
        for (one, other) in
            [("काम", "कम"), ("कुल", "कल"), ("ไม่", "ไม้"), ("が", "か"), ("мой", "мои")]
        {
            assert_ne!(words(one), words(other));
        }
    }
}
