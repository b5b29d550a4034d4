//! Configures gateways with plugins for the benchmark.

use std::{
    fs,
    path::{Path, PathBuf},
};

use data_encoding::HEXLOWER;
use nostr_gateway_tests::{Gateway, GatewayBuilder, http};
use sha2::{Digest, Sha256};

use crate::setup::Setup;

fn plugins() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins")
}

/// Manifest of the fixture plugin, which behaves as an event's content says.
pub fn fixture_manifest(id: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"fixtures.wasm\"\n\
         capabilities = [\"log\", \"config\", \"clock\"]\n{more}"
    )
}

/// Installs the fixture plugin. Returns the path of its manifest.
pub fn fixture(builder: &GatewayBuilder, id: &str, more: &str) -> PathBuf {
    let folder = builder.plugin_folder(id);
    fs::copy(plugins().join("fixtures/fixtures.wasm"), folder.join("fixtures.wasm")).unwrap();
    let manifest = folder.join("plugin.toml");
    fs::write(&manifest, fixture_manifest(id, more)).unwrap();
    manifest
}

/// Installs the fixture that uses `kv` and `lookup`, with both granted.
pub fn store_fixture(builder: &GatewayBuilder, id: &str, more: &str) {
    let folder = builder.plugin_folder(id);
    let component = "fixtures-store.wasm";
    fs::copy(plugins().join("fixtures-store").join(component), folder.join(component)).unwrap();
    let manifest = format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"{component}\"\n\
         capabilities = [\"log\", \"kv\", \"lookup\"]\n{more}"
    );
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    let grants = format!("[{id}]\ngrant = [\"kv\", \"lookup\"]\n");
    fs::write(builder.data_dir().join("grants.toml"), grants).unwrap();
}

/// Installs the fixture with a read hook. It accepts the queries of `bench`.
pub fn query_fixture(builder: &GatewayBuilder, id: &str) {
    let folder = builder.plugin_folder(id);
    let component = "fixtures-jobs.wasm";
    fs::copy(plugins().join("fixtures-jobs").join(component), folder.join(component)).unwrap();
    let manifest = format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"{component}\"\n\
         capabilities = [\"log\", \"config\", \"facts\", \"jobs\", \"kv\", \"queries\", \"private-data\"]\n\
         optional_capabilities = [\"lookup\", \"hiding\", \"downloads\", \"http\"]\ndownload_urls = \"urls\"\n"
    );
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    let grants = format!("[{id}]\ngrant = [\"kv\", \"queries\", \"private-data\"]\n");
    fs::write(builder.data_dir().join("grants.toml"), grants).unwrap();
}

/// Installs the shipped blocklist under this id, with these authors and entries that match no event.
pub fn blocklist(builder: &GatewayBuilder, id: &str, blocked: &[String]) {
    let folder = builder.plugin_folder(id);
    let component = "blocklist.wasm";
    fs::copy(plugins().join("blocklist").join(component), folder.join(component)).unwrap();
    let key = |n: usize| format!("\"{}\"", HEXLOWER.encode(&Sha256::digest(n.to_be_bytes())));
    let mut authors: Vec<_> = (blocked.len()..1_000).map(key).collect();
    authors.extend(blocked.iter().map(|author| format!("{author:?}")));
    let words: Vec<_> = (0..10).map(|n| format!("\"casino number {n}\"")).collect();
    let manifest = format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"{component}\"\n\
         capabilities = [\"log\", \"config\", \"facts\"]\noptional_capabilities = [\"lookup\", \"downloads\"]\n\
         download_urls = \"lists\"\n[config]\nlists = []\nauthors = [{}]\nwords = [{}]\n",
        authors.join(", "),
        words.join(", ")
    );
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
}

/// Configures a gateway for each plugin that is measured alone. Returns them with the plugins' ids.
pub fn single_plugins(setup: &Setup) -> Vec<(String, GatewayBuilder)> {
    let first = setup.sharing();
    if let Some(folder) = &setup.plugin {
        return vec![(copied(&first, folder), first)];
    }
    let second = setup.sharing();
    fixture(&first, "fixtures", "");
    blocklist(&second, "blocklist", &[]);
    vec![("fixtures".to_owned(), first), ("blocklist".to_owned(), second)]
}

/// Copies a plugin folder into the data directory. Returns the plugin's id.
fn copied(builder: &GatewayBuilder, from: &Path) -> String {
    let manifest = fs::read_to_string(from.join("plugin.toml")).unwrap();
    let id = manifest.lines().find_map(|line| line.strip_prefix("id = ")).unwrap();
    let id = id.trim_matches('"').to_owned();
    let folder = builder.plugin_folder(&id);
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::copy(&path, folder.join(path.file_name().unwrap())).unwrap();
        }
    }
    id
}

/// Call times of a plugin from the gateway's metrics.
pub struct Calls {
    /// Histogram: upper bound in seconds, and the number of calls up to it.
    buckets: Vec<(f64, f64)>,
    seconds: f64,
}

impl Calls {
    pub async fn of(gateway: &Gateway, id: &str) -> Self {
        let text = http::get(&gateway.admin, "/metrics").await.body;
        let plugin = format!("plugin=\"{id}\"");
        let name = "nostr_gateway_plugin_call_seconds";
        let mine = || text.lines().filter(|line| line.starts_with(name) && line.contains(&plugin));
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        let bound = |line: &str| {
            let after = line.split_once("le=\"")?.1;
            let bound = after.split('"').next()?;
            Some((if bound == "+Inf" { f64::INFINITY } else { bound.parse().ok()? }, value(line)))
        };
        let sum = mine().find(|line| line.starts_with(&format!("{name}_sum"))).map(value);
        Self { buckets: mine().filter_map(bound).collect(), seconds: sum.unwrap() }
    }

    pub fn count(&self) -> f64 {
        self.buckets.last().map_or(0.0, |(_, count)| *count)
    }

    pub fn mean_us(&self) -> f64 {
        self.seconds / self.count() * 1e6
    }

    /// The upper bound in microseconds for this share of the calls.
    pub fn at_most_us(&self, share: f64) -> f64 {
        let wanted = self.count() * share;
        self.buckets.iter().find(|(_, count)| *count >= wanted).unwrap().0 * 1e6
    }
}
