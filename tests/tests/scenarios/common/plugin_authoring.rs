//! Helpers for the tests of plugin authoring.

use std::{fs, path::Path};

use nostr_gateway_tests::{CommandResult, GatewayBuilder};

use crate::GATEWAY;

pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Creates a plugin folder with a fixture component, its manifest and events.
pub fn folder(component: &str, capabilities: &str, events: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let component = Path::new(ROOT).join("plugins").join(component);
    fs::copy(component, dir.path().join("x.wasm")).unwrap();
    let manifest = format!(
        "id = \"x\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"x.wasm\"\n\
         capabilities = [{capabilities}]\n"
    );
    fs::write(dir.path().join("plugin.toml"), manifest).unwrap();
    fs::write(dir.path().join("events.jsonl"), events).unwrap();
    dir
}

pub async fn test(dir: &Path, more: &[&str]) -> CommandResult {
    let path = dir.to_str().unwrap();
    let arguments = [&["plugin", "test", path], more].concat();
    GatewayBuilder::new(GATEWAY, "author").env("RUST_LOG", "off").command(&arguments).await
}
