//! Which streams the page may add and change: those that its form can show whole, and that use no key.

use crate::{protocol::Filter, upstream::UpstreamConfig};

/// Whether a filter has no conditions but hashtags, authors and kinds. With ids or recipients, a stolen session could
/// ask which events there are.
fn is_simple(filter: &Filter) -> bool {
    let others = Filter { authors: None, kinds: None, tags: Vec::new(), ..filter.clone() };
    others == Filter::default() && filter.tags.iter().all(|(letter, _)| *letter == b't')
}

/// The same for the filter of a command, if it has one.
pub(super) fn is_simple_text(filter: Option<&str>) -> bool {
    filter.is_none_or(|text| Filter::parse(text).is_ok_and(|filter| is_simple(&filter)))
}

/// Whether the page may change this stream. Its form would drop any other condition, and so widen the selection.
pub fn is_for_page(stream: &UpstreamConfig) -> bool {
    !stream.auth && stream.follow.is_empty() && stream.urls.len() == 1 && is_simple(&stream.filter)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_page_changes_only_what_its_form_shows() {
        let key = "ab".repeat(32);
        for (field, value, expected) in [
            ("filter", json!({}), true),
            ("filter", json!({ "#t": ["cats"], "authors": [key], "kinds": [1] }), true),
            ("filter", json!({ "#p": [key] }), false),
            ("filter", json!({ "ids": [key] }), false),
            ("filter", json!({ "since": 5 }), false),
            ("filter", json!({ "search": "cats" }), false),
            ("auth", json!(true), false),
            ("follow", json!([key]), false),
            ("urls", json!(["wss://a", "wss://b"]), false),
        ] {
            let mut stream = json!({ "name": "a", "urls": ["wss://a"] });
            stream[field] = value;
            let config = serde_json::from_str(&stream.to_string()).unwrap();
            assert_eq!(is_for_page(&config), expected, "{stream}");
        }
    }
}
