//! Keeps the tokens in the URLs of streams out of what a browser gets.

use serde_json::Value;

use crate::{protocol::normal_url, upstream::UpstreamConfig};

/// Replaces the query of each stream's URL by `…`, wherever a reply has that URL.
pub(super) fn mask(reply: &mut Value, streams: &[UpstreamConfig]) {
    let written = streams
        .iter()
        .flat_map(|stream| stream.urls.iter().chain(&stream.discover).chain(&stream.fallback));
    let mut urls = Vec::from_iter(
        written
            .filter(|url| url.contains('?'))
            .flat_map(|url| [Some(url.clone()), normal_url(url)])
            .flatten(),
    );

    // One URL may be the beginning of another, whose end would then stay.
    urls.sort_by_key(|url| std::cmp::Reverse(url.len()));
    for url in &urls {
        if let Some((address, _)) = url.split_once('?') {
            replace(reply, url, &format!("{address}?…"));
        }
    }
}

fn replace(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::String(text) if text.contains(from) => *text = text.replace(from, to),
        Value::Array(items) => items.iter_mut().for_each(|item| replace(item, from, to)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace(field, from, to)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_form_of_a_url_keeps_its_query() {
        let urls = ["wss://a?key=1", "wss://a?key=12", "wss://b/inbox"];
        let stream = serde_json::from_str(&json!({ "name": "a", "urls": urls }).to_string());
        let mut reply = json!({ "urls": urls, "all": [{ "text": "wss://a/?key=12 is down" }] });

        mask(&mut reply, &[stream.unwrap()]);
        let urls = ["wss://a?…", "wss://a?…", "wss://b/inbox"];
        assert_eq!(reply, json!({ "urls": urls, "all": [{ "text": "wss://a/?… is down" }] }));
    }
}
