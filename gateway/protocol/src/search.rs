//! The search query of a filter (NIP-50): required words, "phrases" and -excluded words.

use std::hash::{Hash, Hasher};

use super::search_words;

/// Maximum length of a search, in characters.
pub const MAX_CHARS: usize = 256;
/// Maximum number of words and phrases in a search.
pub const MAX_TERMS: usize = 16;
/// Minimum length of a prefix (`word*`), because shorter ones match too many words.
const MIN_PREFIX: usize = 3;

/// A parsed search, with its original text.
#[derive(Clone, Debug, Eq)]
pub struct Search {
    text: String,
    terms: Vec<Term>,
    /// The text was longer than [`MAX_CHARS`].
    is_cut: bool,
}

/// A search equals the one that is parsed from its text, which is not cut any more.
impl PartialEq for Search {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text && self.terms == other.terms
    }
}

impl Hash for Search {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

/// A condition of a search. An event must satisfy all of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Term {
    /// Consecutive words, normalized like the texts of events. Empty if the index cannot contain them, like
    /// an emoji or a key.
    pub words: String,
    /// The event must not contain it.
    pub excluded: bool,
    /// The last word is a prefix.
    pub prefix: bool,
}

impl Search {
    /// Parses a search. Ignores extensions (`key:value`), because none is supported (NIP-50), and
    /// whatever exceeds the limits.
    ///
    /// # Errors
    /// When it only excludes words.
    pub fn parse(text: impl Into<String>) -> Result<Self, String> {
        let mut text = text.into();
        let excess = text.char_indices().nth(MAX_CHARS);
        if let Some((end, next)) = excess {
            // Half a word would match nothing.
            let space = text[..end + next.len_utf8()].rfind(char::is_whitespace);
            text.truncate(space.filter(|at| !text[..*at].trim().is_empty()).unwrap_or(end));
            text.shrink_to_fit();
        }
        let terms: Vec<Term> = pieces(&text).filter_map(term).take(MAX_TERMS).collect();
        if !terms.is_empty() && terms.iter().all(|term| term.excluded) {
            return Err("needs at least one word that is not excluded".to_owned());
        }
        Ok(Self { text, terms, is_cut: excess.is_some() })
    }

    /// Treats the last word as if it ended with `*`, unless it is quoted or excluded.
    pub fn with_last_word_as_prefix(mut self) -> Self {
        let last = pieces(&self.text).filter(|piece| term(*piece).is_some()).take(MAX_TERMS).last();
        if let Some(term) = self.terms.last_mut()
            && last.is_some_and(|piece| !piece.quoted && !piece.excluded)
        {
            term.prefix |= term
                .words
                .rsplit(' ')
                .next()
                .is_some_and(|word| word.chars().count() >= MIN_PREFIX);
        }
        self
    }

    /// The original text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn terms(&self) -> &[Term] {
        &self.terms
    }

    /// Whether the search has any condition. It has none if it consists of extensions.
    pub fn is_condition(&self) -> bool {
        !self.terms.is_empty()
    }

    /// Whether its terms have all of its text. If not, the index finds more than was asked for.
    pub fn is_whole(&self) -> bool {
        let mut words = self.text.split(|c: char| !c.is_ascii_alphanumeric());
        self.is_condition()
            && !self.is_cut
            && pieces(&self.text).count() == self.terms.len()
            && words.all(|word| word.len() <= search_words::MAX_WORD)
    }

    /// Whether a text satisfies the search, without the index. Every part must occur as it is written, apart from
    /// case, so that none is ignored.
    pub fn is_in(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        self.is_usable() && pieces(&self.text).all(|piece| piece.is_in(&text) != piece.excluded)
    }

    /// Whether [`Self::is_in`] can apply it: it is neither empty nor cut.
    pub fn is_usable(&self) -> bool {
        !self.is_cut && pieces(&self.text).next().is_some()
    }
}

/// A word, or a phrase in quotation marks.
#[derive(Clone, Copy)]
struct Piece<'t> {
    text: &'t str,
    excluded: bool,
    quoted: bool,
}

impl Piece<'_> {
    /// Whether it occurs in a text in lower case, and not only inside a word.
    fn is_in(self, text: &str) -> bool {
        let prefix = if self.quoted { None } else { self.text.strip_suffix('*') };
        let wanted = prefix.unwrap_or(self.text).to_lowercase();

        // Scripts without spaces have no case either.
        let continues_word = |c: char| c.is_lowercase() || c.is_numeric();
        !wanted.is_empty()
            && text.match_indices(&wanted).any(|(at, _)| {
                let before = &text[..at];
                let after = &text[at + wanted.len()..];
                !before.ends_with(continues_word)
                    && (prefix.is_some() || !after.starts_with(continues_word))
            })
    }
}

fn pieces(text: &str) -> impl Iterator<Item = Piece<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        if rest.is_empty() {
            return None;
        }
        let (excluded, body) = match rest.strip_prefix('-') {
            Some(body) if body.starts_with(|c: char| !c.is_whitespace()) => (true, body),
            _ => (false, rest),
        };
        if let Some(inner) = body.strip_prefix('"') {
            // An unclosed phrase extends to the end.
            let end = inner.find('"').unwrap_or(inner.len());
            rest = inner.get(end + 1..).unwrap_or_default();
            return Some(Piece { text: &inner[..end], excluded, quoted: true });
        }
        let end = body.find(|c: char| c.is_whitespace() || c == '"').unwrap_or(body.len());
        rest = &body[end..];
        Some(Piece { text: &body[..end], excluded, quoted: false })
    })
}

fn term(piece: Piece<'_>) -> Option<Term> {
    if piece.text.is_empty() || (!piece.quoted && is_extension(piece.text)) {
        return None;
    }
    let mut words = String::new();
    search_words::append_words(piece.text, &mut words);
    let words = words.trim_end().to_owned();
    let last = words.rsplit(' ').next().unwrap_or_default();
    let prefix = !piece.quoted && piece.text.ends_with('*') && last.chars().count() >= MIN_PREFIX;
    Some(Term { words, excluded: piece.excluded, prefix })
}

/// Whether a word is an extension (`key:value`, as in `language:en`). URLs are not.
fn is_extension(word: &str) -> bool {
    word.split_once(':').is_some_and(|(key, value)| {
        key.starts_with(|c: char| c.is_ascii_alphabetic())
            && key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'))
            && !value.is_empty()
            && !value.starts_with("//")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(text: &str) -> Vec<String> {
        let search = Search::parse(text).unwrap();
        let show = |term: &Term| {
            let (not, star) =
                (if term.excluded { "-" } else { "" }, if term.prefix { "*" } else { "" });
            format!("{not}{}{star}", term.words)
        };
        search.terms().iter().map(show).collect()
    }

    #[test]
    fn words_phrases_and_exclusions_are_parsed() {
        assert_eq!(terms("best nostr apps"), ["best", "nostr", "apps"]);
        assert_eq!(terms(r#"a "b c" -d -"e f""#), ["a", "b c", "-d", "-e f"]);
        assert_eq!(terms(r#"say"hello world"#), ["say", "hello world"]);
        assert_eq!(terms("rock-n-roll - x"), ["rock n roll", "", "x"]);
        assert_eq!(terms("nost* ab* * \"nost*\""), ["nost*", "ab", "", "nost"]);
        assert_eq!(terms("日本 #nostr"), ["日 本", "nostr"]);
    }

    #[test]
    fn extensions_are_ignored_and_urls_are_not() {
        assert_eq!(terms("cats language:en domain:x.example sort:top"), ["cats"]);
        assert_eq!(terms("https://a.example/b?c=d"), ["a example b"]);
        assert_eq!(terms("10:30"), ["10 30"]);
        assert!(!Search::parse("language:en include:spam").unwrap().is_condition());
        assert!(!Search::parse("  ").unwrap().is_condition());
        assert!(Search::parse("🔥").unwrap().is_condition(), "it finds nothing, not everything");
    }

    #[test]
    fn long_searches_are_cut_and_invalid_ones_refused() {
        assert!(Search::parse("é".repeat(256)).is_ok());
        assert_eq!(Search::parse("é".repeat(257)), Search::parse("é".repeat(256)));
        assert!(Search::parse("a ".repeat(16)).is_ok());
        assert_eq!(Search::parse("a ".repeat(17)).unwrap().terms().len(), 16);
        assert!(Search::parse("-spam").is_err());
        assert!(Search::parse("-spam language:en").is_err());
    }

    #[test]
    fn unusual_texts_do_not_break_the_parser() {
        for text in
            ["\"", "-\"", "-", "--", "\"\"\"", "-\"\"", "a\"-", "NEAR(a b)", "a^2", "\0", "x\0y"]
        {
            let _ = Search::parse(text);
        }
        assert_eq!(terms("NEAR(a AND b*) {c}: ^d"), ["near a", "and", "b", "c", "d"]);
    }
}
