//! Helpers for the tests of plugins in the running gateway.

use std::{fs, path::Path, time::Duration};

use nostr_gateway_tests::{GatewayBuilder, events};
use nostr_sdk::{Event, Keys};

use crate::GATEWAY;

/// Timeout for a few events between processes on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Installs a fixture plugin, which behaves as an event's content says.
pub fn fixture(builder: GatewayBuilder, name: &str, world: &str, manifest: &str) -> GatewayBuilder {
    let component = format!("{name}.wasm");
    let built =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins").join(name).join(&component);
    let folder = builder.plugin_folder(name);
    fs::copy(built, folder.join(&component)).unwrap();
    let text = format!(
        "id = \"{name}\"\nversion = \"1.0.0\"\nworld = \"{world}\"\nfile = \"{component}\"\n\
         {manifest}\n[limits]\ntime_ms = 1000\n"
    );
    fs::write(folder.join("plugin.toml"), text).unwrap();
    // Capabilities other than log, config and clock must be granted by the operator.
    let granted = format!("[{name}]\ngrant = [\"kv\", \"lookup\"]\n");
    fs::write(builder.data_dir().join("grants.toml"), granted).unwrap();
    // Generous, because the machine may be busy.
    builder.set("plugins", "budget_ms", "5000")
}

pub fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name)
        .topics(&["town", "village"])
        .set("topics", "default", r#"["town"]"#)
        .set("sync", "interval_s", "2")
}

pub fn note(content: &str) -> Event {
    events::note(&Keys::generate(), content)
}
