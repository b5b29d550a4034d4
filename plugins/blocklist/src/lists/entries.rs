//! Decides whether one entry of a list is a key, a host or a word.

use std::mem;

use crate::{
    hosts,
    keys::{self, Key},
};

/// Of the example in a report.
const MAX_EXAMPLE_CHARS: usize = 60;
/// A longer run of hexadecimal digits is a damaged key.
const MAX_HEX_WORD_BYTES: usize = 40;
/// In a list of keys or hosts, at most this share of the entries are remarks that look like words.
const STRAY_WORDS_SHARE: usize = 5;
const MIN_WILDCARD_WORD_BYTES: usize = 4;
/// Only a regular expression has these.
const PATTERN_PARTS: [&str; 7] = ["\\.", "\\b", "\\d", "\\s", "\\w", ".*", "(?"];

#[derive(Default)]
pub struct Entries {
    pub authors: Vec<Key>,
    /// In lowercase.
    pub hosts: Vec<String>,
    pub words: Vec<String>,
    skipped: usize,
    first_skipped: Option<String>,
}

impl Entries {
    /// Adds a key or a host, which remarks may follow, or else a word or phrase.
    pub fn add(&mut self, entry: &str) {
        let entry = entry.trim();
        if entry.is_empty() || self.add_name(entry) {
            return;
        }
        if is_word(entry) {
            self.words.push(without_wildcards(entry).to_owned())
        } else {
            self.skip(entry)
        }
    }

    /// Adds the key or host with which a text begins. Returns whether there is one.
    pub fn add_name(&mut self, entry: &str) -> bool {
        if let Some(key) = leading_key(entry) {
            self.authors.push(key);
        } else if let Some(host) = leading_host(entry) {
            self.hosts.push(host);
        } else {
            return false;
        }
        true
    }

    /// Counts something that is not understood.
    pub fn skip(&mut self, text: &str) {
        self.skipped += 1;
        self.first_skipped.get_or_insert_with(|| text.chars().take(MAX_EXAMPLE_CHARS).collect());
    }

    /// Skips the few words in a list of keys or hosts. They are notes like "none yet".
    pub fn without_stray_words(mut self) -> Self {
        if self.words.len() * STRAY_WORDS_SHARE <= self.len() {
            for word in mem::take(&mut self.words) {
                self.skip(&word);
            }
        }
        self
    }

    pub fn extend(&mut self, other: Self) {
        self.authors.extend(other.authors);
        self.hosts.extend(other.hosts);
        self.words.extend(other.words);
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.authors.len() + self.hosts.len() + self.words.len()
    }

    /// Says how much was not understood.
    pub fn flaw(&self) -> Option<String> {
        let first = self.first_skipped.as_ref()?;
        Some(match self.skipped {
            1 => format!("1 line is not understood and blocks nothing: {first:?}"),
            count => format!("{count} lines are not understood and block nothing, like {first:?}"),
        })
    }
}

/// Returns whether a text begins with a key or a host.
pub fn is_name(entry: &str) -> bool {
    leading_key(entry).is_some() || leading_host(entry).is_some()
}

fn leading_key(entry: &str) -> Option<Key> {
    let entry = entry.trim_start_matches(['"', '\'', '@']).trim_start_matches("nostr:");
    let key = &entry[..entry.bytes().take_while(u8::is_ascii_alphanumeric).count()];
    keys::parse(key).or_else(|| keys::parse_npub(key))
}

/// A link with a path is no host: it stands for one page.
fn leading_host(entry: &str) -> Option<String> {
    let first = entry.split([' ', '\t', ',', ';']).next()?.trim_matches(['"', '\'', ':']);
    // Lists of scams write `[.]`, so that the link cannot be opened by mistake.
    let first = first.replace("[.]", ".").to_lowercase();
    let host = first.split_once("://").map_or(first.as_str(), |(_, rest)| rest);
    let host = host.trim_start_matches("*.").trim_start_matches('.').trim_end_matches('/');
    hosts::is_host(host).then(|| host.to_owned())
}

/// Reads `*darn*` as the word. In `d*rn` and `da**`, the stars are part of a spelling.
fn without_wildcards(entry: &str) -> &str {
    let word = entry.strip_prefix('*').unwrap_or(entry);
    let word = word.strip_suffix('*').unwrap_or(word);
    if word.len() >= MIN_WILDCARD_WORD_BYTES && !word.contains('*') { word } else { entry }
}

/// Rules and marks like `---` or `!` would match ordinary text, and a damaged key would match nothing.
fn is_word(entry: &str) -> bool {
    let is_mark = entry.bytes().all(|byte| byte.is_ascii_punctuation() || byte == b' ')
        && !entry.contains(['@', '$']);
    let is_damaged_key = entry.starts_with("npub1")
        || entry.bytes().take_while(u8::is_ascii_hexdigit).count() > MAX_HEX_WORD_BYTES;
    let is_markup = entry.starts_with('<') && entry.ends_with('>');
    let is_one_letter = entry.len() == 1;
    // Lines for other programs, like `address=/a.example/` of dnsmasq, or `server:`.
    let is_setting = entry.contains("=/") || entry.contains(": ") || entry.ends_with(':');
    let is_pattern =
        entry.starts_with('^') || PATTERN_PARTS.iter().any(|part| entry.contains(part));
    // Of a table whose heading is unknown. A phrase has one comma at most, and a space after it.
    let is_row = entry.contains('\t') || entry.replacen(", ", "", 1).contains(',');
    !(is_pattern || is_row || is_mark || is_damaged_key || is_markup || is_one_letter || is_setting)
}
