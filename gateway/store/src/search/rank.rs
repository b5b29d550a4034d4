//! Says how well an event fits a search.

use std::cmp::Reverse;

use nostr_gateway_protocol::{
    search::{Search, Term},
    search_words::{GAP, LINK_END},
};

use super::extract::{Names, Text};

/// The parameters of BM25: how soon further occurrences stop counting, and how much the length does.
const SATURATION: f32 = 1.2;
const LENGTH_WEIGHT: f32 = 0.75;
/// The length of a usual note, in words. It is fixed, so that a rank says nothing about other events.
const USUAL_WORDS: f32 = 30.0;

/// The greater rank is the better one. The fields count in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    place: Place,
    /// It is the profile of someone whom an owner follows.
    is_followed: bool,
    /// "ann" fits "Ann Lee" better than "Anna".
    has_whole_words: bool,
    name_bytes: Reverse<usize>,
    /// It has the searched link itself, and not only a longer or shorter one.
    has_whole_link: bool,
    /// BM25, in thousandths.
    relevance: u32,
}

/// Where an event has the words of the search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    #[default]
    Text,
    /// Some are in a name, and the others in the description.
    NameAndText,
    PartOfName,
    WholeName,
    /// The search is its id or address.
    Identifier,
}

impl Rank {
    /// Of the event that the search names.
    pub fn of_named() -> Self {
        Self { place: Place::Identifier, ..Self::default() }
    }

    pub fn of_profile(search: &Search, names: &Names, is_followed: bool) -> Self {
        let best = names.names.lines().map(|name| of_name(search, name)).max();

        // A part of an address says little: many share a domain.
        let best = if names.addresses.lines().any(|address| is_all_of(search, address)) {
            best.max(Some(of_whole_name()))
        } else {
            best
        };
        Self { is_followed, ..best.unwrap_or_default() }
    }

    /// Adds how often the text has the words, for its length. Those of a title count twice.
    pub fn with_relevance(self, search: &Search, text: &Text) -> Self {
        let length = text.words.bytes().filter(|byte| *byte == b' ').count() as f32;
        let damping = SATURATION * (1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * length / USUAL_WORDS);

        let of_term = |term: &Term| {
            let count = |words: &str| occurrences(&term.words, term.prefix, words);

            // The text may be only the beginning of one that has the term.
            let times = (count(&text.words) + count(text.titles())).max(1) as f32;
            times / (times + damping)
        };
        let relevance: f32 = wanted(search).map(of_term).sum();

        // One or two words are no link, even if they end one.
        let has_whole_link = wanted(search)
            .filter(|term| term.words.matches(' ').count() > 1)
            .any(|term| occurrences(&format!("{} {LINK_END}", term.words), false, &text.words) > 0);
        Self { has_whole_link, relevance: (relevance * 1_000.0) as u32, ..self }
    }
}

fn of_whole_name() -> Rank {
    Rank { place: Place::WholeName, ..Rank::default() }
}

fn of_name(search: &Search, name: &str) -> Rank {
    if is_all_of(search, name) {
        return of_whole_name();
    }

    let is_in_name = |term: &Term| occurrences(&term.words, term.prefix, name) > 0;
    let place = if wanted(search).all(is_in_name) {
        Place::PartOfName
    } else if wanted(search).any(is_in_name) {
        Place::NameAndText
    } else {
        return Rank::default();
    };
    let has_whole_words = wanted(search).all(|term| occurrences(&term.words, false, name) > 0);
    Rank { place, has_whole_words, name_bytes: Reverse(name.len()), ..Rank::default() }
}

fn wanted(search: &Search) -> impl Iterator<Item = &Term> {
    search.terms().iter().filter(|term| !term.excluded && !term.words.is_empty())
}

/// Whether the search has these words, and no others.
fn is_all_of(search: &Search, words: &str) -> bool {
    let searched = wanted(search).flat_map(|term| term.words.split(' '));
    let is_word = |word: &&str| ![GAP, LINK_END].contains(word);
    searched.filter(is_word).eq(words.split_terminator(' ').filter(is_word))
}

/// How often a phrase is in words that are each followed by a space.
fn occurrences(phrase: &str, is_prefix: bool, words: &str) -> usize {
    let is_whole = |(at, _): &(usize, &str)| {
        (*at == 0 || words[..*at].ends_with(' '))
            && (is_prefix || words[at + phrase.len()..].starts_with(' '))
    };
    words.match_indices(phrase).filter(is_whole).count()
}
