//! Keeps the tokens in the URLs of other relays from readers without a password: those of the admin listener, and
//! browsers without a session.

use serde_json::{Value, json};

use crate::{commands::preview::relay_name, protocol::normal_url, upstream::UpstreamConfig};

const PROBLEMS: &str = "problems";

/// Cuts a relay's URL down to its host and port, wherever a reply has it: that of each stream, and each that a problem
/// names, such as one of a mailbox or the outbox.
pub fn remove(reply: &mut Value, streams: &[UpstreamConfig]) {
    let mut urls = Vec::new();
    find_urls(reply, false, &mut urls);
    for stream in streams {
        for url in stream.urls.iter().chain(&stream.discover).chain(&stream.fallback) {
            urls.push(url.clone());
            urls.extend(normal_url(url));
        }
    }

    // One URL may be the beginning of another, whose end would then stay.
    urls.sort_by_key(|url| std::cmp::Reverse(url.len()));
    for url in &urls {
        // A mere slash at the end is also the beginning of every path at that host. `wss://RELAY` is a placeholder.
        if let Ok(name) = relay_name(url)
            && !name.eq_ignore_ascii_case(url.trim_end_matches('/'))
        {
            replace(reply, url, &name);
        }
    }
}

/// Like [`remove`], for problems as plain text.
pub fn remove_from_text(text: &mut String, streams: &[UpstreamConfig]) {
    let mut reply = json!({ PROBLEMS: text });
    remove(&mut reply, streams);
    reply[PROBLEMS].as_str().unwrap_or_default().clone_into(text);
}

/// Collects the URLs of relays in the texts of problems.
fn find_urls(value: &Value, is_problem: bool, urls: &mut Vec<String>) {
    match value {
        Value::String(text) if is_problem => {
            let words = text.split(|c: char| c.is_whitespace() || "`'\"(".contains(c));
            let found =
                words.filter(|word| word.starts_with("ws://") || word.starts_with("wss://"));
            urls.extend(
                found.map(|url| url.trim_end_matches([':', ';', ',', '.', ')']).to_owned()),
            );
        }
        Value::Array(items) => items.iter().for_each(|item| find_urls(item, is_problem, urls)),
        Value::Object(fields) => {
            for (name, field) in fields {
                find_urls(field, is_problem || name == PROBLEMS, urls);
            }
        }
        _ => {}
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

    #[test]
    fn a_relay_that_a_problem_names_loses_its_token_everywhere() {
        let reply = |relay: &str| {
            json!({
                "url": "ws://127.0.0.1:4869/topic/town",
                "problems": [{ "command": "nostr-gateway sync wss://RELAY" }],
                "topics": [{ "mailbox": relay }],
                "status": { "problems": [{ "effect": format!("mail waits ({relay}: it is down); see `{relay}`.") }] },
            })
        };
        let mut cut = reply("wss://a/key?x=1");
        remove(&mut cut, &[]);
        assert_eq!(cut, reply("wss://a"));
    }
}
