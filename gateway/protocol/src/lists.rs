//! Versions of a user's lists: which kinds have a history, when a list has shrunk, and how to restore one.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::{Event, Tag, inbox, kinds};

/// Names for the common kinds (NIP-51).
pub const NAMES: [(&str, u16); 8] = [
    ("profile", 0),
    ("follows", 3),
    ("mutes", 10_000),
    ("pins", 10_001),
    ("relays", 10_002),
    ("bookmarks", 10_003),
    ("dm-relays", 10_050),
    ("people", 30_000),
];

/// Whether previous versions are worth keeping. Drafts, app data, statuses and live events change too often.
pub const fn has_history(kind: u16) -> bool {
    matches!(kinds::class(kind), kinds::Class::Replaceable | kinds::Class::Addressable)
        && !matches!(kind, 31_234 | 30_024 | 30_078 | 30_311..=30_313 | 30_315 | inbox::CARD)
}

/// Name and value of a tag that is an entry of its list, and does not only describe it.
fn entry(tag: &Tag) -> Option<(&str, &str)> {
    let [name, value, ..] = tag.as_slice() else { return None };
    let describes =
        ["", "d", "alt", "client", "title", "name", "description", "image", "nonce", "expiration"];
    (!value.is_empty() && !describes.contains(&name.as_str())).then_some((name, value))
}

/// The number of distinct public entries.
pub fn entries(list: &Event) -> u32 {
    let distinct: HashSet<_> = list.tags.iter().filter_map(entry).collect();
    u32::try_from(distinct.len()).unwrap_or(u32::MAX)
}

/// How many entries of an old version a later one has.
pub fn kept_entries(old: &Event, later: &Event) -> u32 {
    let [old, later]: [HashSet<_>; 2] =
        [old, later].map(|list| list.tags.iter().filter_map(entry).collect());
    u32::try_from(old.intersection(&later).count()).unwrap_or(u32::MAX)
}

/// Whether a list lost more than ten entries, and a third of them.
pub const fn has_shrunk(before: u32, after: u32) -> bool {
    let lost = before.saturating_sub(after);
    lost > 10 && lost >= before.div_ceil(3)
}

/// Whether a later version lacks much of an old one, whatever it has gained in their place.
pub fn has_lost_much(old: &Event, later: &Event) -> bool {
    has_shrunk(entries(old), kept_entries(old, later))
}

/// The event that brings an old version back, for its author to sign. Lists of people keep the entries that
/// were added since, unless `exact`. Content may be encrypted, so it is never merged.
pub fn restored(old: &Event, newest: &Event, exact: bool, now: u64) -> Value {
    let (mut tags, mut content) = (Vec::from_iter(&old.tags), &old.content);
    if !exact && matches!(old.kind, 3 | 10_000 | 30_000) {
        let mut seen: HashSet<_> = old.tags.iter().filter_map(entry).collect();
        tags.extend(newest.tags.iter().filter(|tag| entry(tag).is_some_and(|e| seen.insert(e))));
        if content.is_empty() {
            content = &newest.content;
        }
    }
    json!({
        "kind": old.kind,
        "pubkey": old.pubkey,
        "created_at": now.max(newest.created_at + 1),
        "tags": tags,
        "content": content,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::Author;

    #[test]
    fn small_losses_are_ordinary_changes() {
        assert!(has_shrunk(412, 3) && has_shrunk(11, 0) && has_shrunk(300, 200));
        assert!(!has_shrunk(10, 0) && !has_shrunk(300, 201) && !has_shrunk(3, 412));
    }

    #[test]
    fn only_lists_of_people_are_merged() {
        let restore = |kind, exact| {
            let old = Author::new(1).sign(1, kind, &[&["p", "a", "hint"]], "old");
            let tags: &[&[&str]] = &[&["p", "a"], &["p"], &["client", "x"], &["p", "b"]];
            restored(&old, &Author::new(1).sign(50, kind, tags, "new"), exact, 20)
        };
        let merged = restore(3, false);
        assert_eq!(merged["tags"], json!([["p", "a", "hint"], ["p", "b"]]));
        assert_eq!((&merged["created_at"], &merged["content"]), (&json!(51), &json!("old")));
        for whole in [restore(3, true), restore(10_019, false)] {
            assert_eq!(whole["tags"], json!([["p", "a", "hint"]]));
        }
    }
}
