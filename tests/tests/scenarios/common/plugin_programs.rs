//! Helpers for the tests of plugins that are programs.

use std::{fs, path::Path, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::Value;

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Creates a plugin with this id from a script.
pub fn write(folder: &Path, id: &str, script: &str, more: &str) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios/programs").join(script);
    fs::create_dir_all(folder).unwrap();
    fs::copy(from, folder.join(script)).unwrap();
    fs::write(folder.join("plugin.toml"), manifest(id, script, more)).unwrap();
}

fn manifest(id: &str, script: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
         program = [\"./{script}\"]\n{more}\n"
    )
}

/// A gateway with these programs installed and granted.
pub fn with(name: &str, programs: &[(&str, &str, &str)]) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name);
    let mut grants = String::new();
    for (id, script, more) in programs {
        write(&builder.plugin_folder(id), id, script, more);
        grants.push_str(&format!("[{id}]\ngrant = [\"program\"]\n"));
    }
    fs::write(builder.data_dir().join("grants.toml"), grants).unwrap();
    builder
}

pub fn note(content: &str) -> Event {
    events::note(&Keys::generate(), content)
}

pub async fn answer(client: &mut RawClient, content: &str) -> (bool, String) {
    client.publish(&note(content)).await
}

pub async fn pid(client: &mut RawClient) -> u32 {
    let (_, text) = answer(client, "pid").await;
    text.strip_prefix("blocked: ").expect(&text).parse().expect(&text)
}

/// Whether a process exists and is not a zombie.
pub fn lives(pid: u32) -> bool {
    let state = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = state.rsplit(')').next().unwrap_or_default().trim();
    !state.is_empty() && !state.starts_with('Z')
}

/// Number of zombie processes of the gateway.
fn zombies(gateway: &Gateway) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let stats = processes.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    let parent = format!(" Z {} ", gateway.pid());
    stats.filter(|stat| stat.contains(&parent)).count()
}

pub async fn assert_no_zombies(gateway: &Gateway) {
    poll_until("no zombie processes are left", SOON, async || {
        (zombies(gateway) == 0).then_some(())
    })
    .await;
}

pub async fn state(gateway: &Gateway, id: &str) -> Value {
    let list = gateway.command(&["plugin", "list", "--json"]).await.json();
    let mut plugins = list["plugins"].as_array().unwrap().iter();
    plugins.find(|plugin| plugin["id"] == id).cloned().unwrap_or(Value::Null)
}
