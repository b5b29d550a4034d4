//! strfry's protocol for write policies: the lines that a program reads and writes.

use nostr_gateway_pipeline::{Context, Origin};
use nostr_gateway_protocol::{Event, EventId};
use nostr_gateway_sys::terminal;
use serde::{Deserialize, Serialize};

use crate::{
    chain::verdict::Verdict,
    sanitize::one_line,
    wasm::{bindings::nostr_gateway::plugin::types, call_error::CallError},
};

/// Maximum length of an invalid answer in the log, in bytes.
const SHOWN_BYTES: usize = 200;

/// Fields of a request besides the event.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RequestLine<'a> {
    received_at: u64,
    source_type: &'static str,
    source_info: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    authed: Option<&'a str>,
}

/// Returns the request about an event, as a line.
pub fn request(event: &Event, context: &Context<'_>) -> Vec<u8> {
    let (source_type, source_info, authed) = source(event, context.origin);
    let authed = authed.as_deref();
    let about = RequestLine { received_at: context.received_at, source_type, source_info, authed };
    // Texts and numbers always have a JSON form.
    let about = serde_json::to_string(&about).unwrap_or_default();
    let about = about.trim_start_matches('{');
    let line = format!("{{\"type\":\"new\",\"event\":{},{about}\n", event.json());

    // Canonical JSON leaves Unicode's line breaks as they are, but Node's `readline` splits at them.
    terminal::escape(&line).into_owned().into_bytes()
}

/// Returns where an event came from in strfry's terms, and the key with which its sender has authenticated.
/// If there are several keys, the author's is preferred.
fn source(event: &Event, origin: &Origin) -> (&'static str, String, Option<String>) {
    match origin {
        Origin::Client { address, viewer, .. } => {
            let address = address.to_canonical();
            let kind = if address.is_ipv4() { "IP4" } else { "IP6" };
            let keys = viewer.keys();
            let key = keys.iter().find(|key| **key == event.pubkey).or_else(|| keys.iter().next());
            (kind, address.to_string(), key.map(ToString::to_string))
        }
        Origin::Gossip { topic, .. } => ("Stream", topic.to_string(), None),
        Origin::Fetch { topic, .. } | Origin::Sync { topic, .. } => {
            ("Sync", topic.to_string(), None)
        }
        Origin::Import => ("Import", String::new(), None),
        Origin::Upstream { url, .. } => ("Stream", url.to_string(), None),
    }
}

#[derive(Deserialize)]
struct Answer {
    id: String,
    action: String,
    #[serde(default)]
    msg: Option<String>,
}

/// Whether a line is meant as an answer. Scripts also print banners and debug output.
pub fn is_answer(line: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(line)
        .is_ok_and(|json| json.get("id").and(json.get("action")).is_some())
}

/// Parses a program's answer to the request about this event.
///
/// # Errors
/// When it is not a valid answer to this request.
pub fn verdict(line: &[u8], id: &EventId) -> Result<Verdict, CallError> {
    let invalid = |what: &str| {
        let shown = one_line(&String::from_utf8_lossy(line), SHOWN_BYTES);
        CallError::Program(format!("{what}: {shown}"))
    };
    let answer: Answer = serde_json::from_slice(line).map_err(|_| invalid("invalid answer"))?;
    if answer.id != id.to_string() {
        return Err(invalid("it answered about another event"));
    }
    let verdict = match answer.action.as_str() {
        "accept" => types::Verdict::Accept,
        "reject" => types::Verdict::Reject(answer.msg.unwrap_or_default()),
        "shadowReject" => types::Verdict::ShadowReject,
        "hold" => types::Verdict::Hold(answer.msg.unwrap_or_default()),
        _ => return Err(invalid("it answered with an unknown action")),
    };
    Verdict::check(verdict).map_err(CallError::Verdict)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nostr_gateway_pipeline::{Direction, PeerId, Viewer};
    use nostr_gateway_protocol::{TopicName, test_events::Author};
    use serde_json::{Value, json};

    use super::*;

    fn request_for(origin: &Origin) -> Value {
        let event =
            Author::new(1).sign(1_700_000_000, 1, &[&["t", "a\nb"]], "line\u{2028} \"one\"\ntwo");
        let context =
            Context { direction: Direction::In, origin, topics: &[], received_at: 1_700_000_001 };
        let line = request(&event, &context);
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        assert_eq!(line.last(), Some(&b'\n'));
        let value: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!((&value["type"], &value["receivedAt"]), (&json!("new"), &json!(1_700_000_001)));
        assert_eq!(value["event"]["content"], "line\u{2028} \"one\"\ntwo");
        assert_eq!(value["event"]["id"], event.id.to_string());
        value
    }

    #[test]
    fn no_kind_of_line_break_splits_a_request() {
        let context = Context {
            direction: Direction::In,
            origin: &Origin::Import,
            topics: &[],
            received_at: 1,
        };
        for line_break in "\n\u{b}\u{c}\r\u{1c}\u{85}\u{2028}\u{2029}".chars() {
            let text = format!("a\\{line_break}b");
            let event = Author::new(1).sign(1, 1, &[&["t", &text]], &text);

            let line = String::from_utf8(request(&event, &context)).unwrap();
            assert!(!line.trim_suffix('\n').contains(line_break), "{line_break:?}");
            let value: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(value["event"], serde_json::from_str::<Value>(event.json()).unwrap());
        }
    }

    #[test]
    fn a_request_says_where_the_event_came_from() {
        let client = |address: &str| Origin::Client {
            connection: 1,
            address: address.parse().unwrap(),
            viewer: Arc::<Viewer>::default(),
        };
        let (topic, peer) = (TopicName::new("town").unwrap(), PeerId([7; 32]));
        for (origin, kind, info) in [
            (client("192.0.2.1"), "IP4", "192.0.2.1"),
            (client("::ffff:192.0.2.1"), "IP4", "192.0.2.1"),
            (client("2001:db8::1"), "IP6", "2001:db8::1"),
            (Origin::Gossip { topic: topic.clone(), peer }, "Stream", "town"),
            (Origin::Fetch { topic: topic.clone(), peer }, "Sync", "town"),
            (Origin::Sync { topic, peer }, "Sync", "town"),
            (Origin::Import, "Import", ""),
            (
                Origin::Upstream { stream: "s".into(), url: "wss://example.com".into() },
                "Stream",
                "wss://example.com",
            ),
        ] {
            let value = request_for(&origin);
            assert_eq!((&value["sourceType"], &value["sourceInfo"]), (&json!(kind), &json!(info)));
            assert!(value.get("authed").is_none());
        }
    }

    #[test]
    fn answers_are_validated() {
        let id = EventId([0x11; 32]);
        let said = |value: Value| verdict(value.to_string().as_bytes(), &id);
        let hex = id.to_string();
        assert_eq!(said(json!({"id": hex, "action": "accept"})), Ok(Verdict::Accept));
        assert_eq!(
            said(json!({"id": hex, "action": "shadowReject", "msg": "x", "more": [1]})),
            Ok(Verdict::ShadowReject)
        );
        let rejected = |msg: Value| match said(json!({"id": hex, "action": "reject", "msg": msg})) {
            Ok(Verdict::Reject(reason)) => reason.to_string(),
            other => panic!("not rejected: {other:?}"),
        };
        assert_eq!(rejected(json!("blocked: no")), "blocked: no");
        assert_eq!(rejected(json!("no\r\nmore")), "blocked: no more");
        assert_eq!(rejected(Value::Null), "blocked: rejected by the policy of this relay");
        for (value, why) in [
            (json!({"id": "22".repeat(32), "action": "accept"}), "about another event"),
            (json!({"id": hex, "action": "allow"}), "an unknown action"),
            (json!({"id": hex}), "invalid answer"),
            (json!(["accept"]), "invalid answer"),
        ] {
            let error = said(value).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        assert!(
            verdict(b"Traceback \x1b[31m\xff", &id)
                .unwrap_err()
                .to_string()
                .contains("Traceback [31m")
        );
    }
}
