//! Decides which events belong to a stream with another relay: those that its filter matches, and the
//! requests that delete such events.

use super::{
    Event, Filter,
    kinds::{DELETION, VANISH},
};

/// Whether the event belongs to a stream with this filter. This includes requests to delete (NIP-09) or to
/// vanish (NIP-62) that may affect matching events. Otherwise these would stay on the other side.
pub fn belongs_to(filter: &Filter, event: &Event) -> bool {
    filter.matches(event) || may_affect_matches(filter, event)
}

/// An additional filter for the relay: it selects requests that may delete what `filter` matches.
/// [`belongs_to`] then tells which of the results are relevant. `None` if `filter` already includes them all.
pub fn deletion_filter(filter: &Filter) -> Option<Filter> {
    let is_narrow = filter.ids.is_some() || !filter.tags.is_empty() || filter.words().is_some();
    let has_kind = |kind| filter.kinds.as_ref().is_none_or(|kinds| kinds.contains(&kind));
    if !is_narrow && has_kind(DELETION) && has_kind(VANISH) {
        return None;
    }
    let (authors, since) = (filter.authors.clone(), filter.since);
    let requests = match &filter.ids {
        Some(ids) => {
            let ids = ids.iter().map(ToString::to_string).collect();
            let tags = vec![(b'e', ids)];
            Filter { kinds: Some(vec![DELETION]), authors, tags, since, ..Filter::default() }
        }
        None => Filter { kinds: Some(vec![DELETION, VANISH]), authors, since, ..Filter::default() },
    };
    Some(requests)
}

fn may_affect_matches(filter: &Filter, event: &Event) -> bool {
    // Both affect only older events of the same author.
    let is_possible = filter.since.is_none_or(|since| event.created_at >= since)
        && filter.authors.as_ref().is_none_or(|authors| authors.contains(&event.pubkey));
    match event.kind {
        VANISH => is_possible,
        DELETION => is_possible && may_delete_matches(filter, event),
        _ => false,
    }
}

/// Whether a deletion request may affect events that the filter matches, judging by ids and kinds. If the
/// request does not tell, it may.
fn may_delete_matches(filter: &Filter, event: &Event) -> bool {
    if let Some(ids) = &filter.ids {
        return event.tag_values("e").any(|id| ids.iter().any(|known| known.to_string() == id));
    }
    let Some(kinds) = &filter.kinds else { return true };
    let of_addresses = event.tag_values("a").filter_map(|address| address.split(':').next());
    let named_kinds: Vec<&str> = event.tag_values("k").chain(of_addresses).collect();
    let names_more =
        event.tag_values("e").next().is_some() && event.tag_values("k").next().is_none();
    names_more
        || named_kinds.iter().any(|kind| kind.parse().is_ok_and(|kind: u16| kinds.contains(&kind)))
}

#[cfg(test)]
mod tests {
    use super::super::test_events::Author;
    use super::*;

    fn filter(json: &str) -> Filter {
        Filter::parse(json).unwrap()
    }

    #[test]
    fn deletion_requests_belong_to_the_stream_of_their_targets() {
        let (author, other) = (Author::new(1), Author::new(2));
        let note = author.sign(100, 1, &[&["t", "cats"]], "meow");
        let id = note.id.to_string();
        let address = format!("30023:{}:d", note.pubkey);
        let delete = |tags: &[&[&str]]| author.sign(200, 5, tags, "");
        let cats = filter(r##"{"kinds":[1],"#t":["cats"]}"##);
        assert!(belongs_to(&cats, &note));
        assert!(belongs_to(&cats, &delete(&[&["e", &id]])), "it may be a note");
        assert!(belongs_to(&cats, &delete(&[&["e", &id], &["k", "1"]])));
        assert!(!belongs_to(&cats, &delete(&[&["e", &id], &["k", "7"]])), "it deletes reactions");
        assert!(!belongs_to(&cats, &delete(&[&["a", &address]])));
        assert!(!belongs_to(&cats, &delete(&[])), "it deletes nothing");
        assert!(belongs_to(&filter(r#"{"kinds":[30023]}"#), &delete(&[&["a", &address]])));
        assert!(belongs_to(&cats, &author.sign(200, 62, &[&["relay", "ALL_RELAYS"]], "")));
        assert!(!belongs_to(&cats, &author.sign(200, 1, &[], "no cats")));

        let of_author = filter(&format!(r#"{{"kinds":[1],"authors":["{}"]}}"#, note.pubkey));
        assert!(belongs_to(&of_author, &delete(&[&["e", &id]])));
        assert!(!belongs_to(&of_author, &other.sign(200, 5, &[&["e", &id]], "")));
        assert!(!belongs_to(&of_author, &other.sign(200, 62, &[&["relay", "ALL_RELAYS"]], "")));
        let of_late = filter(r#"{"kinds":[1],"since":300}"#);
        assert!(!belongs_to(&of_late, &delete(&[&["e", &id]])), "what it deletes is older");
        let of_id = filter(&format!(r#"{{"ids":["{id}"]}}"#));
        assert!(belongs_to(&of_id, &delete(&[&["e", &id]])));
        assert!(!belongs_to(&of_id, &delete(&[&["e", &"0".repeat(64)]])));
    }

    #[test]
    fn deletion_requests_are_queried_unless_already_included() {
        for whole in ["{}", r#"{"kinds":[1,5,62]}"#, r#"{"since":5}"#] {
            assert_eq!(deletion_filter(&filter(whole)), None, "{whole}");
        }
        for (narrow, expected) in [
            (r#"{"kinds":[1],"limit":5,"until":9}"#, r#"{"kinds":[5,62]}"#.to_owned()),
            (r#"{"kinds":[1,5],"since":7}"#, r#"{"kinds":[5,62],"since":7}"#.to_owned()),
            (r##"{"#t":["cats"]}"##, r#"{"kinds":[5,62]}"#.to_owned()),
            (
                &format!(r#"{{"ids":["{}"]}}"#, "a".repeat(64)),
                format!(r##"{{"kinds":[5],"#e":["{}"]}}"##, "a".repeat(64)),
            ),
        ] {
            assert_eq!(deletion_filter(&filter(narrow)), Some(filter(&expected)), "{narrow}");
        }
    }
}
