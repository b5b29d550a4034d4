//! Applies the public part of a mute list (NIP-51): authors, threads, hashtags and words.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Event,
    references::{embedded, is_id, values},
    text,
    words::{self, Words},
};

/// The kind of mute lists.
pub const MUTE_LIST: u16 = 10_000;

const MAX_TAGS: usize = 10_000;
/// Lower, because words are searched for in the content.
const MAX_WORDS: usize = 200;

/// Muted values, each with the Unix time at which its mute ends, or `u64::MAX`.
pub type Entries = BTreeMap<String, u64>;

/// A parsed mute list.
#[derive(Default)]
pub struct MuteList {
    pub authors: Entries,
    pub threads: Entries,
    /// In lower case, like the words.
    pub hashtags: Entries,
    words: Entries,
    search: Words,
    /// The times at which mutes end.
    ends: BTreeSet<u64>,
}

/// Why a list applies to an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mute {
    Author,
    /// The event starts a muted thread.
    Event,
    Thread,
    Hashtag(String),
    Word(String),
}

impl MuteList {
    /// Reads up to 10000 tags and 200 words, and ignores invalid ones.
    pub fn new(tags: &[Vec<String>]) -> Self {
        let mut list = Self::default();
        for tag in tags.iter().take(MAX_TAGS) {
            let [name, value, rest @ ..] = tag.as_slice() else { continue };
            let value = value.trim().to_lowercase();
            let entries = match name.as_str() {
                _ if value.is_empty() => continue,
                "p" if is_id(&value) => &mut list.authors,
                "e" if is_id(&value) => &mut list.threads,
                "t" => &mut list.hashtags,
                "word" if list.words.len() < MAX_WORDS => &mut list.words,
                _ => continue,
            };
            // Damus writes the end of a timed mute where other clients write a relay hint.
            let end: u64 = rest.first().and_then(|end| end.parse().ok()).unwrap_or(u64::MAX);
            let latest = entries.entry(value).or_default();
            *latest = end.max(*latest);
            list.ends.insert(end);
        }
        list.search = Words::new(list.words.keys().map(String::as_str));
        list
    }

    /// Returns why the list applies at the time `now` to an event, or to the one that it reposts.
    pub fn find(&self, event: &Event, now: u64) -> Option<Mute> {
        let inside = || embedded(event).iter().find_map(|inner| self.find_direct(inner, now));
        self.find_direct(event, now).or_else(inside)
    }

    /// Like [`find`](Self::find), but ignores the event inside a repost.
    pub fn find_direct(&self, event: &Event, now: u64) -> Option<Mute> {
        let has = |entries: &Entries, value: &str| entries.get(value).is_some_and(|end| now < *end);
        if has(&self.authors, &event.pubkey) {
            return Some(Mute::Author);
        }
        // A deletion request names events without being part of their thread.
        if matches!(event.kind, 5 | 62) {
            return None;
        }
        if has(&self.threads, &event.id) {
            return Some(Mute::Event);
        }
        // A comment names its root in `E` (NIP-22).
        if values(event, "e").chain(values(event, "E")).any(|id| has(&self.threads, id)) {
            return Some(Mute::Thread);
        }
        let mut hashtags = values(event, "t").map(str::to_lowercase);
        if let Some(hashtag) = hashtags.find(|hashtag| has(&self.hashtags, hashtag)) {
            return Some(Mute::Hashtag(hashtag));
        }
        // A repost has no text of its own.
        if self.words.is_empty() || !embedded(event).is_empty() {
            return None;
        }
        let text::Readable { text, links } = text::readable(event);
        let is_muted = |word: &str| has(&self.words, word);
        // Only a word like `casino.example` is meant for links.
        let is_muted_in_links = |word: &str| is_muted(word) && word.contains('.');
        let in_link =
            |link: &String| self.search.find_whole(&words::lowered(link), is_muted_in_links);
        let in_text = self.search.find_whole(&words::lowered(&text), is_muted);
        let word = in_text.or_else(|| links.iter().find_map(in_link))?;
        Some(Mute::Word(word.to_owned()))
    }

    /// Returns the muted words.
    pub fn words(&self) -> &Entries {
        &self.words
    }

    /// Returns whether this list mutes a word that `other` does not, or for longer.
    pub fn has_words_beyond(&self, other: &Self) -> bool {
        self.words.iter().any(|(word, end)| other.words.get(word) < Some(end))
    }

    /// Returns whether a mute has ended after `since`, up to `now`.
    pub fn has_ended(&self, since: u64, now: u64) -> bool {
        self.ends.range(..=now).next_back().is_some_and(|end| *end > since)
    }
}
