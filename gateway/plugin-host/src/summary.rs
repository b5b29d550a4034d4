//! What users are told about a plugin.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use nostr_gateway_pipeline::traits::plugins::http::parse_url;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::{
    package::{
        grants::Grants,
        manifest::{AppliesTo, Capability, Manifest, OnFailure},
    },
    sanitize::one_line,
};

/// In `needs_one_of`, this stands for the gateway's owners.
const OWNERS: &str = "@owners";
const MAX_MISSING_BYTES: usize = 200;

/// Status of a plugin, for users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PluginSummary {
    /// The manifest's id, or the folder's name when the manifest has none.
    pub id: String,
    /// Empty when the manifest is unreadable.
    pub version: String,
    /// Whether it is limited to what it was granted. Programs are not.
    #[serde(default = "yes")]
    pub sandboxed: bool,
    /// Its verdicts are only logged and counted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    pub state: PluginState,
    /// The newer version that this gateway ships.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
    /// The version that `plugin rollback` brings back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// Why a newer version in the folder does not run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<String>,
    /// Says what is missing, if its settings let every event pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passes_all: Option<String>,
    /// The number of events that wait for its jobs, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u32>,
}

impl Manifest {
    /// Says what is missing, if the settings let every event pass.
    pub(crate) fn passes_all(&self, has_owners: bool) -> Option<String> {
        let is_set = |key: &String| match self.config.get(key) {
            _ if key == OWNERS => has_owners,
            Some(Value::Object(table)) => table.values().any(|value| !is_empty_list(value)),
            value => value.is_some_and(|value| !is_empty_list(value)),
        };
        if self.needs_one_of.iter().any(is_set) {
            return None;
        }
        let names =
            Vec::from_iter(self.needs_one_of.iter().map(|key| key.replace(OWNERS, "an owner")));
        let missing = match names.split_last()? {
            (last, []) => last.clone(),
            (last, others) => format!("{} or {last}", others.join(", ")),
        };
        Some(format!("every event passes without {}", one_line(&missing, MAX_MISSING_BYTES)))
    }
}

fn is_empty_list(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

const fn yes() -> bool {
    true
}

impl fmt::Display for PluginSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.state {
            PluginState::Ready { .. } if !self.sandboxed => {
                write!(f, "{} {} (program, not sandboxed)", self.id, self.version)
            }
            PluginState::Ready { .. } => write!(f, "{} {}", self.id, self.version),
            state => write!(f, "{} ({})", self.id, state.name()),
        }
    }
}

/// Whether a plugin runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PluginState {
    /// It runs; `failures` calls have failed since it was loaded.
    Ready { failures: u64 },
    /// It does not run, for this cause. Events in its scope are rejected, or pass if its manifest says so.
    Broken { cause: String },
    /// Like [`Self::Broken`], after too many consecutive failures. The
    /// cause is the latest one. It is tried again.
    Quarantined { failures: u64, cause: String, retry_in_s: u64 },
    /// Disabled by the operator; events in its scope pass.
    Disabled {},
    /// No gateway is running.
    Installed {},
}

impl PluginState {
    /// The names of the states in a running gateway.
    pub const NAMES: [&str; 4] = ["ready", "broken", "quarantined", "disabled"];

    pub const fn name(&self) -> &'static str {
        match self {
            Self::Ready { .. } => "ready",
            Self::Broken { .. } => "broken",
            Self::Quarantined { .. } => "quarantined",
            Self::Disabled {} => "disabled",
            Self::Installed {} => "installed",
        }
    }
}

/// All that is known about an installed plugin.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginDetails {
    /// `None` if it is unreadable.
    #[serde(flatten, deserialize_with = "shared_fields")]
    pub manifest: Option<ManifestSummary>,
    #[serde(flatten)]
    pub summary: PluginSummary,
    pub folder: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// By verdict.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub calls: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mean_call_us: Option<f64>,
}

/// Reads the manifest, and leaves the fields that the summary has, too.
fn shared_fields<'de, D: Deserializer<'de>>(
    fields: D,
) -> Result<Option<ManifestSummary>, D::Error> {
    Ok(ManifestSummary::deserialize(Value::deserialize(fields)?).ok())
}

/// A manifest with its missing grants. The values of `[config]` are left out, because they may be confidential.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ManifestSummary {
    pub id: String,
    pub version: String,
    pub world: String,
    #[serde(default = "yes")]
    pub sandboxed: bool,
    pub order: i32,
    #[schemars(with = "Vec<String>")]
    pub capabilities: Vec<Capability>,
    #[schemars(with = "Vec<String>")]
    pub optional_capabilities: Vec<Capability>,
    #[schemars(with = "Vec<String>")]
    pub not_granted: Vec<Capability>,
    pub applies_to: AppliesTo,
    pub limits: LimitsSummary,
    pub on_failure: OnFailure,
    #[serde(default)]
    pub dry_run: bool,
    pub config_keys: Vec<String>,
    /// What it can send where, and what it therefore does not filter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timer_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub download_interval_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
}

/// Programs have only the first two.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LimitsSummary {
    pub time_ms: u64,
    pub output_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kv_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kv_keys: Option<u64>,
}

impl ManifestSummary {
    pub fn new(manifest: &Manifest, granted: &Grants) -> Self {
        let (limits, sandboxed) = (manifest.limits, !manifest.is_program());
        Self {
            id: manifest.id.clone(),
            version: manifest.version.clone(),
            world: manifest.world.name().to_owned(),
            sandboxed,
            order: manifest.order,
            capabilities: manifest.capabilities.clone(),
            optional_capabilities: manifest.optional_capabilities.clone(),
            not_granted: granted.missing(&manifest.id, &manifest.linked()),
            applies_to: manifest.applies_to.clone(),
            limits: LimitsSummary {
                time_ms: limits.time_ms,
                output_bytes: limits.output_bytes,
                memory_mib: sandboxed.then_some(limits.memory_mib),
                kv_bytes: sandboxed.then_some(limits.kv_bytes),
                kv_keys: sandboxed.then_some(limits.kv_keys),
            },
            on_failure: manifest.on_failure,
            dry_run: manifest.dry_run,
            notices: notices(manifest, granted),
            timer_s: manifest.timer_s,
            download_interval_s: manifest.download_interval_s,
            config_keys: manifest.config.keys().cloned().collect(),
            program: (!sandboxed).then(|| manifest.program.clone()),
            file: sandboxed.then(|| manifest.file.clone()),
        }
    }
}

/// Describes its use of the network, once it has the grants that it needs.
fn notices(manifest: &Manifest, granted: &Grants) -> Vec<String> {
    let usable =
        [granted.effective(manifest), granted.missing(&manifest.id, &manifest.capabilities)]
            .concat();
    let http = usable.iter().filter(|capability| capability.name == Capability::HTTP.name);
    let hosts =
        Vec::from_iter(http.map(|http| http.host.as_deref().unwrap_or("any public address")))
            .join(", ");
    let mut notices = Vec::new();
    if Capability::are_public_only(&usable) {
        notices.push(format!("it can send public events and its settings to {hosts}"));
        notices.push("so it does NOT filter private topics, direct messages and events that stay local; the grant private-data changes both".to_owned());
    } else if !hosts.is_empty() {
        notices.push(format!(
            "it can send all that it gets, also PRIVATE events and clients' addresses, to {hosts}"
        ));
    }
    if usable.contains(&Capability::QUERIES) {
        notices.push("it sees the queries of clients, and can refuse or narrow them".to_owned());
    }
    // Paths may contain tokens.
    let origins =
        manifest.urls().filter_map(|url| Some(parse_url(url).ok()?.origin().ascii_serialization()));
    notices
        .extend(origins.map(|origin| format!("the gateway downloads a file for it from {origin}")));
    notices
}
