//! The lines of `status` about web sites that use private topics, or want to.

use serde_json::Value;

use super::json_fields::{escaped, list, text};
use crate::protocol::TopicName;

/// Names and values of the lines.
pub(super) fn status_rows(sites: &Value) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for site in list(sites) {
        let (origin, topic) = (text(&site["origin"]), escaped(&site["topic"]));
        // A web page chooses the name. One that looks like a flag, or hides what it is, gets no command.
        let quoted = TopicName::new(&topic)
            .ok()
            .filter(|_| site["topic"] == topic && !topic.starts_with('-'))
            .map(|name| name.quoted());
        let (what, command) = match site["state"].as_str() {
            Some("allowed") => (format!("may use {topic}"), None),
            Some("requested") => (
                format!("wants to use {topic}"),
                quoted
                    .map(|name| format!("to let it in: nostr-gateway topic allow {name} {origin}")),
            ),
            _ => (
                format!("asks for {topic}, which is not joined"),
                quoted.map(|name| format!("if it is public: nostr-gateway topic join {name}")),
            ),
        };
        rows.push(("web site", format!("{origin} {what}")));
        rows.extend(command.map(|command| ("", command)));
    }
    rows
}
