//! Extracts the text of an event that is indexed for search.

use nostr_gateway_protocol::{Event, kinds, search_words};
use serde_json::Value;

/// Limit on the indexed text of one event, in bytes. The end of longer texts is hardly ever searched for.
pub(super) const MAX_TEXT: usize = 64 << 10;
/// Limit on a name or an address of a profile as it is ranked, in bytes.
const MAX_NAME: usize = 256;

/// Where events of a kind have their text.
#[derive(Clone, Copy)]
enum TextSource {
    /// In the content, and in tags such as `title`.
    Plain,
    /// In the content, which is JSON with the fields of a profile.
    Profile,
    /// Only in the tags.
    Tags,
}

/// The kinds with human-readable text. All others are not indexed: reactions (7), reposts (6, 16) and lists
/// only refer to events; deletions (5), reports and zaps are about events; direct messages, seals and gift
/// wraps (4, 13, 1059, 21059) are private; settings and wallets are data.
const fn form(kind: u16) -> Option<TextSource> {
    Some(match kind {
        // NIP-24 profiles, NIP-28 channels, NIP-89 applications, NIP-15 stalls and products.
        0 | 40 | 41 | 31_990 | 30_017 | 30_018 => TextSource::Profile,
        // Notes, chats, threads and comments (NIP-01, C7, 7D, 22, 28, 53, 29, A4).
        1 | 9 | 11 | 42 | 1_111 | 1_311 | 24 => TextSource::Plain,
        // Pictures, videos, files, torrents (NIP-68, 71, 94, 35).
        20 | 21 | 22 | 34_235 | 34_236 | 1_063 | 2_003 | 2_004 => TextSource::Plain,
        // Code and its discussion (NIP-34, C0).
        1_337 | 1_617 | 1_618 | 1_621 | 1_622 => TextSource::Plain,
        // Highlights, goals, polls (NIP-84, 75, 88).
        9_802 | 9_041 | 1_068 => TextSource::Plain,
        // Articles and drafts, publications, wiki pages, classifieds, statuses, calendar events (NIP-23, 62b,
        // 54, 99, 38, 52).
        30_023 | 30_024 | 30_041 | 30_818 | 30_402 | 30_403 | 30_315 | 31_922 | 31_923 => {
            TextSource::Plain
        }
        // Badges, live streams, repositories, communities, groups, calendars, indexes
        // (NIP-58, 53, 34, 72, 29, 52).
        30_009 | 30_311 | 30_312 | 30_617 | 34_550 | 39_000 | 31_924 | 30_040 => TextSource::Tags,
        _ => return None,
    })
}

pub(crate) const fn is_indexed(kind: u16) -> bool {
    form(kind).is_some()
}

const TITLE_TAGS: [&str; 3] = ["title", "name", "subject"];
const OTHER_TAGS: [&str; 3] = ["summary", "description", "location"];

const NAME_FIELDS: [&str; 4] = ["name", "display_name", "displayName", "username"];
const ADDRESS_FIELDS: [&str; 3] = ["nip05", "lud16", "website"];
const OTHER_FIELDS: [&str; 3] = ["about", "description", "title"];

/// The words of an event, each followed by a space. It is reused, to save allocations.
#[derive(Default)]
pub(crate) struct Text {
    /// Those of titles and names come first.
    pub words: String,
    title_bytes: usize,
    /// Only for the profile of a person.
    pub profile: Option<Names>,
}

/// What a person is called. Each name or address is a line of words.
pub(crate) struct Names {
    pub names: String,
    pub addresses: String,
}

impl Text {
    /// Replaces it with the text of an event, of which it takes about `max_bytes`.
    pub fn read(&mut self, event: &Event, max_bytes: usize) {
        self.words.clear();
        (self.title_bytes, self.profile) = (0, None);
        let Some(form) = form(event.kind) else { return };
        debug_assert!(!kinds::is_confidential(event.kind), "only public events may be indexed");

        let json: Value = match form {
            TextSource::Profile => serde_json::from_str(&event.content).unwrap_or_default(),
            TextSource::Plain | TextSource::Tags => Value::Null,
        };
        let tags =
            |names: [&'static str; 3]| names.into_iter().flat_map(|tag| event.tag_values(tag));
        let content = matches!(form, TextSource::Plain).then_some(event.content.as_str());

        for title in tags(TITLE_TAGS).chain(fields(&json, &NAME_FIELDS)) {
            append(title, max_bytes, &mut self.words);
        }
        self.title_bytes = self.words.len();
        let others = fields(&json, &ADDRESS_FIELDS).chain(fields(&json, &OTHER_FIELDS));
        for other in tags(OTHER_TAGS).chain(others).chain(content) {
            append(other, max_bytes, &mut self.words);
        }

        if event.kind == kinds::PROFILE {
            let (names, addresses) = (lines(&json, &NAME_FIELDS), lines(&json, &ADDRESS_FIELDS));
            self.profile = Some(Names { names, addresses });
        }
    }

    pub fn titles(&self) -> &str {
        &self.words[..self.title_bytes]
    }
}

fn fields<'j>(json: &'j Value, names: &'j [&str]) -> impl Iterator<Item = &'j str> {
    names.iter().filter_map(|name| json.get(name)?.as_str())
}

fn lines(json: &Value, names: &[&str]) -> String {
    let mut lines = String::new();
    for value in fields(json, names) {
        append(value, lines.len() + MAX_NAME, &mut lines);
        lines.push('\n');
    }
    lines
}

fn append(value: &str, max_bytes: usize, out: &mut String) {
    let (start, left) = (out.len(), max_bytes.saturating_sub(out.len()));
    search_words::append_words(&value[..value.floor_char_boundary(left)], out);

    // Plain spelling can be ten times as long. Scripts without spaces grow by a third.
    let limit = out.floor_char_boundary(start + 2 * left);
    if limit < out.len() {
        out.truncate(out[..limit].rfind(' ').map_or(0, |space| space + 1).max(start));
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn of(kind: u16, tags: &[&[&str]], content: &str) -> String {
        let mut text = Text { words: "left over".to_owned(), ..Text::default() };
        text.read(&Author::new(1).sign(1, kind, tags, content), MAX_TEXT);
        text.words
    }

    #[test]
    fn human_readable_text_is_indexed() {
        assert_eq!(of(1, &[&["t", "cats"]], "Hello #cats"), "hello cats ");
        assert_eq!(
            of(0, &[], r#"{"name":"Zoë","about":"Likes cats","picture":"https://x","nip05":7}"#),
            "zoe likes cats "
        );
        assert_eq!(
            of(30_023, &[&["title", "On Cats"], &["summary", "Why"]], "They purr."),
            "on cats why they purr "
        );
        assert_eq!(of(34_550, &[&["name", "Cats"]], "not this"), "cats ");
    }

    #[test]
    fn other_kinds_are_not_indexed() {
        for kind in [3, 4, 5, 6, 7, 13, 16, 1_059, 9_735, 10_002, 30_078, 30_000] {
            assert_eq!(of(kind, &[&["title", "x"]], "secret"), "", "kind {kind}");
        }
        assert_eq!(of(0, &[], "no json"), "");
        assert_eq!(of(1, &[], ""), "");
        assert!(of(1, &[], &"word ".repeat(100_000)).len() <= MAX_TEXT + 1);
        assert!(of(1, &[], &"\u{FDFA}".repeat(100_000)).len() <= 2 * MAX_TEXT);
    }
}
