//! The events inside an event. They are claims of its author: nothing here is verified.

use serde_json::Value;

use crate::{Event, EventId};

/// Reposts (NIP-18), and the approvals of communities (NIP-72).
pub const REPOST_KINDS: [u16; 3] = [6, 16, 4_550];
const ZAP_RECEIPT: u16 = 9_735;
/// Each level is parsed again, so the depth bounds the cost.
const MAX_DEPTH: usize = 8;

/// The event that this one carries, followed by the one inside that, and so on.
///
/// They are generic values, in which the last of two equal keys counts, as it does for clients.
pub(crate) fn events(event: &Event) -> impl Iterator<Item = Value> {
    let first = if event.kind == ZAP_RECEIPT {
        event.tag_values("description").next().and_then(parse)
    } else {
        parse(&event.content)
    };
    std::iter::successors(first, |outer| parse(outer["content"].as_str()?)).take(MAX_DEPTH)
}

fn parse(text: &str) -> Option<Value> {
    if !text.trim_start().starts_with('{') {
        return None;
    }
    serde_json::from_str(text).ok()
}

/// The events that a repost shows, the innermost last. Empty for other kinds.
pub fn originals(event: &Event) -> Vec<EventId> {
    if !REPOST_KINDS.contains(&event.kind) {
        return Vec::new();
    }

    // Some clients copy the original's tags before the one that names it.
    let mut ids = Vec::from_iter(event.tag_values("e").filter_map(EventId::parse).last());
    ids.extend(events(event).filter_map(|inner| EventId::parse(inner["id"].as_str()?)));
    ids.dedup();
    ids
}

/// The events that a repost has whole inside it. Empty for other kinds.
pub fn copies(event: &Event) -> Vec<Event> {
    if !REPOST_KINDS.contains(&event.kind) {
        return Vec::new();
    }
    events(event).filter_map(|inner| Event::parse(&inner.to_string()).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::Author;

    #[test]
    fn a_repost_shows_its_last_tag_and_all_that_it_embeds() {
        let author = Author::new(1);
        let [parent, note] = ["parent", "note"].map(|text| author.sign(1, 1, &[], text));
        let (parent_id, note_id) = (parent.id.to_string(), note.id.to_string());
        let repost = author.sign(2, 6, &[&["e", &parent_id], &["e", &note_id]], note.json());

        for (event, expected) in [
            (repost.clone(), vec![note.id]),
            (author.sign(2, 6, &[&["e", &note_id]], "{not json"), vec![note.id]),
            (author.sign(2, 16, &[], &format!("\n {}", repost.json())), vec![repost.id, note.id]),
            (author.sign(2, 1, &[&["e", &note_id]], note.json()), vec![]),
        ] {
            assert_eq!(originals(&event), expected, "{}", event.json());
        }
    }

    #[test]
    fn a_protected_event_is_found_in_each_kind_of_repost() {
        let author = Author::new(1);
        let (protected, plain) = (author.sign(1, 1, &[&["-"]], ""), author.sign(1, 1, &[], ""));
        let repost = author.sign(2, 6, &[], protected.json());

        for (kind, inner, expected) in [
            (6, &protected, true),
            (4_550, &protected, true),
            (16, &repost, true),
            (16, &plain, false),
            (1, &protected, false),
        ] {
            assert_eq!(
                author.sign(3, kind, &[], inner.json()).embeds_protected(),
                expected,
                "{kind}"
            );
        }
    }
}
