//! Helpers for the tests of `import` and `export`.

use std::fs;

use nostr_gateway_tests::{Gateway, GatewayBuilder, events};
use nostr_sdk::Event;
use serde_json::Value;

use crate::GATEWAY;

pub async fn gateway(name: &str) -> Gateway {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"]).start().await
}

/// Writes these lines to a file in a temporary directory, which is deleted when the first value is dropped.
pub fn file(lines: &[String]) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    fs::write(&path, lines.join("\n")).unwrap();
    let path = path.to_str().unwrap().to_owned();
    (dir, path)
}

/// Writes a small database, which passes for a backup as long as nothing restores it.
pub fn write_database(file: &std::path::Path) {
    rusqlite::Connection::open(file).unwrap().execute_batch("CREATE TABLE events (id)").unwrap();
}

pub fn lines(events: &[Event]) -> Vec<String> {
    events.iter().map(events::json).collect()
}

pub fn ids(exported: &str) -> Vec<String> {
    let id = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap();
        event["id"].as_str().unwrap().to_owned()
    };
    exported.lines().map(id).collect()
}
