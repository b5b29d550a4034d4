//! Keeps the tokens in the URLs of streams from readers without a password: those of the admin listener, and browsers
//! without a session.

use serde_json::Value;

use crate::{commands::preview::relay_name, protocol::normal_url, upstream::UpstreamConfig};

/// Cuts each stream's URL down to its host and port, wherever a reply has it.
pub fn remove(reply: &mut Value, streams: &[UpstreamConfig]) {
    let mut urls = Vec::new();
    for stream in streams {
        for url in stream.urls.iter().chain(&stream.discover).chain(&stream.fallback) {
            urls.push(url.clone());
            urls.extend(normal_url(url));
        }
    }

    // One URL may be the beginning of another, whose end would then stay.
    urls.sort_by_key(|url| std::cmp::Reverse(url.len()));
    for url in &urls {
        // A mere slash at the end is also the beginning of every path at that host.
        if let Ok(name) = relay_name(url)
            && name != url.trim_end_matches('/')
        {
            replace(reply, url, &name);
        }
    }
}

/// Like [`remove`], for a reply that is plain text.
pub fn remove_from_text(text: &mut String, streams: &[UpstreamConfig]) {
    let mut reply = Value::from(text.as_str());
    remove(&mut reply, streams);
    reply.as_str().unwrap_or_default().clone_into(text);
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
    fn no_form_of_a_url_keeps_its_path_or_query() {
        let urls = ["wss://a?key=1", "wss://a?key=12", "wss://b:81/key"];
        let stream = serde_json::from_str(&json!({ "name": "a", "urls": urls }).to_string());
        let mut reply = json!({ "urls": urls, "all": [{ "text": "wss://a/?key=12 is down" }] });

        let streams = [stream.unwrap()];
        let mut text = "stream_away: wss://b:81/key is down".to_owned();
        remove_from_text(&mut text, &streams);
        assert_eq!(text, "stream_away: wss://b:81 is down");

        remove(&mut reply, &streams);
        let urls = ["wss://a", "wss://a", "wss://b:81"];
        assert_eq!(reply, json!({ "urls": urls, "all": [{ "text": "wss://a is down" }] }));
    }
}
