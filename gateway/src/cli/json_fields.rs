//! Reads fields of JSON replies. Missing fields are shown as a dash, because the gateway may have another
//! version.

use serde_json::Value;

use crate::protocol::PublicKey;

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Like [`text`], with escapes for the characters that could control a terminal.
pub(super) fn escaped(value: &Value) -> String {
    let mut escaped = String::new();
    for c in text(value).chars() {
        if c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default())
        } else {
            escaped.push(c)
        }
    }
    escaped
}

/// A key as clients show it.
pub(super) fn npub(value: &Value) -> String {
    value.as_str().and_then(PublicKey::from_text).map_or_else(|| text(value), |key| key.npub())
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The texts of a list, separated by commas; a dash if it is empty.
pub(super) fn joined(value: &Value) -> String {
    match list(value) {
        [] => "-".to_owned(),
        texts => texts.iter().map(text).collect::<Vec<_>>().join(", "),
    }
}
