//! Helpers for the tests of the life cycle of plugins.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use nostr_gateway_tests::{Gateway, GatewayBuilder};

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
pub const SOON: Duration = Duration::from_secs(30);

pub fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins").join(name)
}

/// Manifest of the fixture plugin, which behaves as an event's content says.
pub fn manifest(id: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"fixtures.wasm\"\n\
         capabilities = [\"log\", \"config\", \"clock\"]\n{more}"
    )
}

/// Creates a folder with the fixture plugin, outside of any gateway.
pub fn fixture(directory: &Path, id: &str, more: &str) -> PathBuf {
    let folder = directory.join(id);
    fs::create_dir_all(&folder).unwrap();
    fs::copy(shipped("fixtures/fixtures.wasm"), folder.join("fixtures.wasm")).unwrap();
    fs::write(folder.join("plugin.toml"), manifest(id, more)).unwrap();
    folder
}

pub fn builder(name: &str) -> GatewayBuilder {
    // Generous, because the machine may be busy and time limits are not tested here.
    GatewayBuilder::new(GATEWAY, name).set("plugins", "budget_ms", "5000")
}

/// Number of compiled components in the cache.
pub fn compiled(gateway: &Gateway) -> usize {
    let cache = gateway.control_socket().with_file_name("plugin-cache");
    let files = fs::read_dir(cache).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "cwasm")).count()
}
