//! Matches events against the configured authors, words and patterns. Makes no host calls.

use std::fmt;

use nostr_gateway_plugin::{
    Event, references, text,
    words::{self, Words},
};

use crate::{
    hosts::Hosts,
    keys::{self, Keys},
    lists::Entries,
    patterns::Patterns,
};

/// A word of this length does not occur by chance, so it also matches in identifiers, such as an npub.
const MIN_DISTINCT_BYTES: usize = 12;
/// Shorter words occur in links by chance, as in `bbc.co.uk`, `xx.fbcdn.net` or `/issues/69`.
const MIN_LINK_WORD_BYTES: usize = 4;

/// The authors, words and patterns to refuse.
pub struct Rules {
    authors: Keys,
    /// These match inside other words, too.
    words: Words,
    whole_words: Words,
    hosts: Hosts,
    patterns: Patterns,
}

/// The entries of downloaded lists, by how they match.
#[derive(Default)]
pub struct Downloaded {
    authors: Vec<keys::Key>,
    words: Vec<String>,
    whole_words: Vec<String>,
    hosts: Vec<String>,
}

impl Downloaded {
    /// Published lists have short words, which occur inside harmless ones. An entry with punctuation is a piece of
    /// a link, or a spelling that no harmless word contains.
    pub fn matching_whole(entries: Entries) -> Self {
        let has_punctuation = |word: &String| word.bytes().any(|byte| byte.is_ascii_punctuation());
        let (words, whole_words) = entries.words.into_iter().partition(has_punctuation);
        Self { authors: entries.authors, words, whole_words, hosts: entries.hosts }
    }

    pub fn matching_inside(entries: Entries) -> Self {
        let words = [entries.words, entries.hosts].concat();
        Self { authors: entries.authors, words, ..Self::default() }
    }
}

impl Rules {
    /// Compiles the rules. `authors` are public keys of 64 hexadecimal digits. `words` match anywhere in the
    /// content, ignoring case. `patterns` are regular expressions for the content.
    ///
    /// # Errors
    /// The message names the invalid entry.
    pub fn new(
        authors: &[String],
        words: &[String],
        patterns: &[String],
        downloaded: Downloaded,
    ) -> Result<Self, String> {
        let authors = keys::listed("authors", authors)
            .chain(downloaded.authors.into_iter().map(Ok))
            .collect::<Result<_, _>>()?;
        if let Some(index) = words.iter().position(|word| word.trim().is_empty()) {
            return Err(format!("config.words[{index}]: an empty word would refuse every event"));
        }
        let words = Words::new(words.iter().chain(&downloaded.words).map(String::as_str));
        Ok(Self {
            authors,
            words,
            whole_words: Words::new(downloaded.whole_words.iter().map(String::as_str)),
            hosts: Hosts::new(downloaded.hosts),
            patterns: Patterns::new(patterns)?,
        })
    }

    /// Returns the reason for refusing an event, if any.
    pub fn refuse(&mut self, event: &Event) -> Option<&'static str> {
        if let Some(why) = self.refuse_author(event) {
            return Some(why);
        }

        let content = text::content(event);
        if !self.words.is_empty() && self.has_word(event, &content) {
            return Some("a word is on the blocklist");
        }
        if !self.whole_words.is_empty() || !self.hosts.is_empty() {
            let readable = text::readable(event);
            if self.has_whole_word(&readable) {
                return Some("a word is on the blocklist");
            }
            if !self.hosts.is_empty() && self.hosts.are_in(&readable) {
                return Some("a domain is on the blocklist");
            }
        }
        match self.patterns.fit(&content) {
            Some(false) => None,
            Some(true) => Some("the content matches a blocked pattern"),
            // Refused, because such content is crafted against the patterns.
            None => Some("this content is too expensive to check"),
        }
    }

    /// Like [`Self::refuse`], without the rules for content.
    pub fn refuse_author(&self, event: &Event) -> Option<&'static str> {
        let by_author = |event: &Event| {
            keys::parse(&event.pubkey).is_some_and(|key| self.authors.contains(&key))
        };
        let is_blocked = !self.authors.is_empty()
            && (by_author(event) || references::embedded(event).iter().any(by_author));
        is_blocked.then_some("this author is on the blocklist")
    }

    fn has_whole_word(&self, text::Readable { text, links }: &text::Readable) -> bool {
        let has_word = |part: &str, min_bytes: usize| {
            let is_long_enough = |word: &str| word.len() >= min_bytes;
            self.whole_words.find_whole(&words::lowered(part), is_long_enough).is_some()
        };
        has_word(text, 0) || links.iter().any(|link| has_word(link, MIN_LINK_WORD_BYTES))
    }

    fn has_word(&self, event: &Event, content: &str) -> bool {
        let content = words::lowered(content);
        // Most events end here. Only the escapes of JSON can conceal a word from this search.
        if !content.starts_with(['{', '[']) && !self.words.are_in(&content) {
            return false;
        }
        let text::Readable { text, links } = text::readable(event);
        links.iter().chain([&text]).any(|part| self.words.are_in(&words::lowered(part)))
            || self.words.find(&content, |word, _| word.len() >= MIN_DISTINCT_BYTES).is_some()
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} authors, {} words, {} domains and {} patterns are listed",
            self.authors.len(),
            self.words.len() + self.whole_words.len(),
            self.hosts.len(),
            self.patterns.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutes::tests::{ALICE, BOB, note};

    fn rules(authors: &[&str], words: &[&str], patterns: &[&str]) -> Result<Rules, String> {
        let owned = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        Rules::new(&owned(authors), &owned(words), &owned(patterns), Downloaded::default())
    }

    #[test]
    fn a_listed_author_is_refused() {
        for written in [ALICE.to_owned(), ALICE.to_uppercase()] {
            let mut rules = rules(&[&written], &[], &[]).unwrap();
            assert_eq!(rules.refuse(&note(ALICE, "hi")), Some("this author is on the blocklist"));
            assert_eq!(rules.refuse(&note(BOB, "hi")), None);
        }
    }

    #[test]
    fn words_are_found_in_any_case_and_script() {
        let mut rules = rules(&[], &["Casino", "ÄRGER", "СПАМ"], &[]).unwrap();
        for content in [
            "CASINO royale",
            "big casinos",
            "https://mycasino.example",
            "so ein ärger",
            "это Спам!",
        ] {
            let refused = rules.refuse(&note(BOB, content));
            assert_eq!(refused, Some("a word is on the blocklist"), "{content}");
        }
        for content in ["", "cas ino", "arger"] {
            assert_eq!(rules.refuse(&note(BOB, content)), None, "{content}");
        }
    }

    #[test]
    fn patterns_fit_the_content() {
        let mut rules = rules(&[], &[], &["f[o0]+"]).unwrap();
        let refused = rules.refuse(&note(BOB, "a f0o"));
        assert_eq!(refused, Some("the content matches a blocked pattern"));
        assert_eq!(rules.refuse(&note(BOB, "oof")), None);
    }

    #[test]
    fn a_wrong_entry_is_named() {
        let error = |result: Result<Rules, String>| result.err().unwrap();
        assert_eq!(
            error(rules(&[ALICE, "alice"], &[], &[])),
            "config.authors[1]: want a public key of 64 hexadecimal digits"
        );
        assert_eq!(
            error(rules(&[], &["a", " "], &[])),
            "config.words[1]: an empty word would refuse every event"
        );
        assert!(error(rules(&[], &[], &["a", "(x"])).starts_with("config.patterns[1]: "));
    }

    #[test]
    fn an_empty_list_refuses_nothing() {
        assert_eq!(rules(&[], &[], &[]).unwrap().refuse(&note(ALICE, "anything")), None);
    }
}
