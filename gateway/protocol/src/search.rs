//! The search query of a filter (NIP-50): required words, "phrases" and -excluded words.

use std::hash::{Hash, Hasher};

use super::search_words::{self, LINK_END, MAX_WORD, SCHEMES};
use crate::{EventId, PublicKey, kinds, nip19::Address, references::Reference};

/// Maximum length of a search, in characters. Of a link or an identifier, only the beginning counts.
pub const MAX_CHARS: usize = 256;
/// Maximum length with all of these. An invoice with several route hints fits.
pub const MAX_BYTES: usize = 2_048;
/// Maximum number of words and phrases in a search.
pub const MAX_TERMS: usize = 16;
/// Minimum length of a prefix (`word*`), because shorter ones match too many words.
const MIN_PREFIX: usize = 3;
/// In the value of `key:value`, this many letters and digits are an identifier.
const MIN_IDENTIFIER: usize = 20;

/// A parsed search, with its original text.
#[derive(Clone, Debug, Eq)]
pub struct Search {
    text: String,
    terms: Vec<Term>,
    /// The text was longer than [`MAX_CHARS`] or [`MAX_BYTES`].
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
    /// an emoji.
    pub words: String,
    /// The event must not contain it.
    pub excluded: bool,
    /// The last word is a prefix.
    pub prefix: bool,
}

impl Term {
    /// Further phrases that satisfy it. A link is also found where it has fewer parameters.
    pub fn alternatives(&self) -> impl Iterator<Item = String> {
        search_words::shorter_links(&self.words).filter(|_| !self.excluded)
    }
}

impl Search {
    /// Parses a search. Ignores extensions (`key:value`), because none is supported (NIP-50), and
    /// whatever exceeds the limits.
    ///
    /// # Errors
    /// When it only excludes words.
    pub fn parse(text: impl Into<String>) -> Result<Self, String> {
        let mut text = text.into();
        let excess = first_excess(&text);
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
        let last = pieces(&self.text).filter(|piece| is_condition(*piece)).take(MAX_TERMS).last();
        // After a whole word, a single letter leaves few enough matches.
        let is_wanted = |term: &&Term| !term.excluded && !term.words.is_empty();
        let shortest = if self.terms.iter().filter(is_wanted).count() > 1 { 1 } else { MIN_PREFIX };
        if let Some(term) = self.terms.last_mut()
            && last.is_some_and(|piece| !piece.quoted && !piece.excluded)
        {
            term.prefix |=
                term.words.rsplit(' ').next().is_some_and(|word| word.chars().count() >= shortest);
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

    /// The events that it may name, if it consists of one identifier. A key names its profile.
    pub fn named_events(&self) -> Vec<Reference> {
        let mut conditions = pieces(&self.text).filter(|piece| is_condition(*piece));
        let (Some(only), None) = (conditions.next(), conditions.next()) else { return Vec::new() };
        let text = only.text.trim_prefix('@');

        let profile = |author| Address { kind: kinds::PROFILE, author, identifier: String::new() };
        let address = PublicKey::from_text(text).map(profile).or_else(|| Address::from_text(text));
        let id = EventId::from_text(text).map(Reference::Id);
        id.into_iter().chain(address.map(Reference::Address)).collect()
    }

    /// Whether the search has any condition. It has none if it consists of extensions.
    pub fn is_condition(&self) -> bool {
        !self.terms.is_empty()
    }

    /// Whether it consists of ordinary words. Otherwise the index ignores a part, or an identifier may be in a kind of
    /// event that is not indexed.
    pub fn is_whole(&self) -> bool {
        let mut words = self.text.split(|c: char| !c.is_ascii_alphanumeric());
        self.is_condition()
            && !self.is_cut
            && pieces(&self.text).count() == self.terms.len()
            && words.all(|word| word.len() <= MAX_WORD)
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

/// The first character beyond the limits, and its place.
fn first_excess(text: &str) -> Option<(usize, char)> {
    let (mut counted, mut run) = (0, 0);
    text.char_indices().find(|(at, c)| {
        run = if c.is_ascii_graphic() { run + 1 } else { 0 };
        counted += usize::from(run <= MAX_WORD);
        counted > MAX_CHARS || at + c.len_utf8() > MAX_BYTES
    })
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

fn is_condition(piece: Piece<'_>) -> bool {
    !piece.text.is_empty() && (piece.quoted || !is_extension(piece.text))
}

fn term(piece: Piece<'_>) -> Option<Term> {
    if !is_condition(piece) {
        return None;
    }

    // A payment request (BIP 21) is searched by its address, whatever the amount.
    let has_address = |uri: &str| {
        uri.to_ascii_lowercase().strip_prefix("bitcoin:").is_some_and(|rest| !rest.is_empty())
    };
    let text = match piece.text.split_once('?') {
        Some((uri, _)) if !piece.quoted && has_address(uri) => uri,
        _ => piece.text,
    };
    let mut words = String::new();
    search_words::append_words(text, &mut words);

    // Without its end, a link also finds longer ones.
    let words = words.trim_end().trim_suffix(LINK_END).trim_end().to_owned();
    let last = words.rsplit(' ').next().unwrap_or_default();
    let prefix = !piece.quoted && piece.text.ends_with('*') && last.chars().count() >= MIN_PREFIX;
    Some(Term { words, excluded: piece.excluded, prefix })
}

/// Whether a word looks like an extension of NIP-50, as `language:en` and `sort:rank:desc` do. URIs have the same form.
fn is_extension(word: &str) -> bool {
    let Some((key, value)) = word.split_once(':') else { return false };
    let is_key = key.starts_with(|c: char| c.is_ascii_lowercase())
        && key.chars().all(|c| c.is_ascii_lowercase() || matches!(c, '_' | '-'))
        && !SCHEMES.contains(&key)
        && !["geo", "localhost", "tel"].contains(&key);

    let is_value = value.starts_with(|c: char| c.is_alphanumeric() || matches!(c, '@' | '_' | '#'))
        && !value.contains("://");
    let is_identifier =
        |part: &str| part.len() >= MIN_IDENTIFIER && part.contains(|c: char| c.is_ascii_digit());
    let has_identifier = value.split(|c: char| !c.is_ascii_alphanumeric()).any(is_identifier);

    // Extensions name people, as in `by:npub1…`, but no other identifiers.
    is_key && is_value && (!has_identifier || PublicKey::from_text(value).is_some())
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
        assert_eq!(terms("https://a.example/b"), ["a example b"]);
        let npub = PublicKey([7; 32]).npub();
        for extension in [
            "nsfw:false",
            "-include:spam",
            "sort:rank:desc",
            "from:@ann",
            "site:a.example/b",
            &format!("by:{npub}"),
        ] {
            assert_eq!(terms(&format!("cats {extension}")), ["cats"], "{extension}");
        }
        for text in [
            &format!("nostr:{npub}"),
            "nostr:npub1short",
            "lightning:ann@pay.example",
            "bitcoin:bc1qexample",
            "litecoin:ltc1qg42tkwuuxefutzxezdkdel39gfstuap288mfea",
            "spotify:track:6rqhFgbbKwnb9MLmUQDhG6",
            "magnet:?xt=urn:btih:c12fe1",
            "wss://relay.example",
            "source:https://a.example",
            "relay.example:443",
            "localhost:4869",
            "std::vec",
            "Re:Zero",
            "10:30",
        ] {
            assert_eq!(terms(text).len(), 1, "{text}");
        }
        assert!(!Search::parse("language:en include:spam").unwrap().is_condition());
        assert!(!Search::parse("  ").unwrap().is_condition());
        assert!(Search::parse("🔥").unwrap().is_condition(), "it finds nothing, not everything");
    }

    #[test]
    fn the_last_word_of_a_name_is_a_prefix() {
        for (text, is_prefix) in
            [("der", true), ("de", false), ("derek r", true), ("-derek r", false), ("🔥 r", false)]
        {
            let search = Search::parse(text).unwrap().with_last_word_as_prefix();
            assert_eq!(search.terms().last().unwrap().prefix, is_prefix, "{text}");
        }
    }

    #[test]
    fn long_searches_are_cut_and_invalid_ones_refused() {
        assert!(Search::parse("é".repeat(256)).is_ok());
        assert_eq!(Search::parse("é".repeat(257)), Search::parse("é".repeat(256)));
        assert!(Search::parse("a ".repeat(16)).is_ok());
        assert_eq!(Search::parse("a ".repeat(17)).unwrap().terms().len(), 16);
        let invoice = format!("cats lnbc1{}", "q7".repeat(600));
        assert_eq!(Search::parse(&invoice).unwrap().as_str(), invoice);
        assert_eq!(Search::parse("a/".repeat(5_000)).unwrap().as_str().len(), MAX_BYTES);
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
