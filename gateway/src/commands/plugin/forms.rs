//! Commands behind the plugin forms of the web page. A stolen session may run them, so they install only
//! shipped plugins, change only the `[config]` of sandboxed ones, and reveal no secret values.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    rescan,
    secrets::is_secret,
    settings::{Settings, SettingsFile},
    unknown,
};
use crate::{
    commands::{Audited, Command, CommandError, Context},
    page::Role,
    plugins::{
        ManifestSummary, PluginChain, PluginState,
        package::{
            grant_changes::{self, GrantChange},
            grants::Grants,
            install::{Package, ShadowPlace},
            installed,
            manifest::{Capability, Manifest},
            shipped,
        },
    },
    tasks,
};

/// Blocks.
pub(super) fn folder_of(plugins: &PluginChain, id: &str) -> Result<PathBuf, CommandError> {
    installed::find(plugins.dir(), id).ok().flatten().ok_or_else(|| unknown(plugins, id))
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginSettings {
    id: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Form {
    id: String,
    schema: Value,
    values: Map<String, Value>,
    /// Keys that are set, but may be secret.
    hidden: Vec<String>,
    editable: bool,
}

impl Form {
    fn new(id: String, Settings { values, schema }: Settings) -> Self {
        let (mut shown, mut hidden) = (Map::new(), Vec::new());
        for (key, value) in values.as_object().into_iter().flatten() {
            match schema["properties"].get(key) {
                Some(field) if !is_secret(key, field, value) => {
                    shown.insert(key.clone(), value.clone());
                }
                _ => hidden.push(key.clone()),
            }
        }
        Self { id, editable: !schema.is_null(), schema, values: shown, hidden }
    }
}

impl Command for PluginSettings {
    const NAME: &str = "plugin_settings";
    type Reply = Form;

    async fn run(&self, gateway: &Context) -> Result<Form, CommandError> {
        let (plugins, id) = (gateway.core()?.plugins.clone(), self.id.clone());
        let read = move || -> Result<Form, CommandError> {
            // The error of an invalid manifest may quote a secret.
            let why =
                "its manifest or schema is invalid; `nostr-gateway plugin config` has details";
            let settings = Settings::read(&folder_of(&plugins, &id)?);
            Ok(Form::new(id, settings.map_err(|_| CommandError::refused(why))?))
        };
        tasks::blocking(read).await?
    }

    fn audit(&self, _: Option<&Form>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginConfigure {
    id: String,
    #[serde(default)]
    set: Map<String, Value>,
    #[serde(default)]
    unset: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PluginChanged")]
pub struct Changed {
    pub id: String,
    pub changed: bool,
    pub state: Option<PluginState>,
}

/// Waits until the chain has loaded the folder, and returns the state of its plugin. Blocks.
pub(super) fn load(
    plugins: &PluginChain,
    id: &str,
    folder: &Path,
) -> Result<Option<PluginState>, CommandError> {
    rescan(plugins, folder.file_name().map(|name| name.to_string_lossy().into_owned()))?;
    let summary = plugins.summary().into_iter().find(|plugin| plugin.id == id);
    if let Some(why) = summary.as_ref().and_then(|plugin| plugin.update.as_ref()) {
        return Err(CommandError::failed(format!(
            "saved, but the previous version keeps running: {why}"
        )));
    }
    Ok(summary.map(|plugin| plugin.state))
}

/// Checks that the schema describes these keys. It may allow others, but those may be secret.
fn require_described(schema: &Value, keys: &[&String]) -> Result<(), CommandError> {
    if keys.iter().all(|key| schema["properties"].get(key.as_str()).is_some()) {
        return Ok(());
    }
    let why = "unknown setting: the schema does not describe it; use `nostr-gateway plugin config`";
    Err(CommandError::invalid(why))
}

impl Command for PluginConfigure {
    const NAME: &str = "plugin_configure";
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (plugins, Self { id, set, unset }) = (gateway.core()?.plugins.clone(), self.clone());
        let data_dir = gateway.data_dir.clone();
        let configure = move || -> Result<Changed, CommandError> {
            let folder = folder_of(&plugins, &id)?;
            let schema =
                Settings::read(&folder).map(|settings| settings.schema).unwrap_or_default();
            if schema.is_null() {
                let why = "it has no valid schema; use `nostr-gateway plugin config`";
                return Err(CommandError::refused(why));
            }
            require_described(&schema, &Vec::from_iter(unset.iter().chain(set.keys())))?;
            let mut file = SettingsFile::open(&folder, &data_dir)?;
            for key in &unset {
                file.set(&[key.as_str()], None)?;
            }
            for (key, value) in &set {
                file.set(&[key.as_str()], Some(value))?;
            }
            let changed = file.save()?;
            Ok(Changed { state: load(&plugins, &id, &folder)?, id, changed })
        };
        tasks::blocking(configure).await?
    }

    fn audit(&self, reply: Option<&Changed>) -> Audited {
        let keys = Vec::from_iter(self.unset.iter().chain(self.set.keys()));
        let details = json!({ "id": self.id, "keys": keys });
        reply.is_none_or(|reply| reply.changed).then_some((Self::NAME, details))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PluginShipped {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ShippedPlugins {
    plugins: Vec<ShippedPlugin>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct ShippedPlugin {
    id: String,
    version: String,
    description: String,
    installed: bool,
    #[schemars(with = "Vec<String>")]
    grants: Vec<Capability>,
    #[schemars(with = "Vec<String>")]
    optional_grants: Vec<Capability>,
    notices: Vec<String>,
}

/// The first sentence of the comment with which a manifest begins.
fn description(manifest: &str) -> String {
    let lines = Vec::from_iter(manifest.lines().map_while(|line| line.strip_prefix("# ")));
    let text = lines.join(" ");
    text.split_inclusive(". ").next().unwrap_or_default().trim_end().to_owned()
}

fn needing_grant(capabilities: &[Capability]) -> Vec<Capability> {
    capabilities.iter().filter(|capability| capability.needs_grant).cloned().collect()
}

impl Command for PluginShipped {
    const NAME: &str = "plugin_shipped";
    type Reply = ShippedPlugins;

    async fn run(&self, gateway: &Context) -> Result<ShippedPlugins, CommandError> {
        let (present, mut plugins) = (gateway.core()?.plugins.summary(), Vec::new());
        for plugin in shipped::ALL {
            let manifest = Manifest::parse(plugin.manifest).map_err(CommandError::failed)?;
            plugins.push(ShippedPlugin {
                description: description(plugin.manifest),
                installed: present.iter().any(|other| other.id == plugin.id),
                grants: needing_grant(&manifest.capabilities),
                optional_grants: needing_grant(&manifest.optional_capabilities),
                notices: ManifestSummary::new(&manifest, &Grants::default()).notices,
                id: manifest.id,
                version: manifest.version,
            });
        }
        Ok(ShippedPlugins { plugins })
    }

    fn audit(&self, _: Option<&ShippedPlugins>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

/// Installs a shipped plugin, and grants it the capabilities that it needs.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginInstall {
    id: String,
    /// Also grant those that it can do without.
    #[serde(default)]
    optional_grants: bool,
    #[serde(default)]
    shadow: bool,
}

impl Command for PluginInstall {
    const NAME: &str = "plugin_install";
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (plugins, Self { id, optional_grants, shadow }) =
            (gateway.core()?.plugins.clone(), self.clone());
        let (data_dir, actor) = (gateway.data_dir.clone(), gateway.actor);
        let install = move || -> Result<Changed, CommandError> {
            let mut package = Package::shipped(Path::new(&id)).map_err(|_| {
                CommandError::unknown(format!("the shipped plugins are {}", shipped::listed()))
            })?;
            if folder_of(&plugins, &id).is_ok() {
                return Err(CommandError::refused(format!("{id} is already installed")));
            }
            if shadow {
                package.make_shadow(ShadowPlace::Alone).map_err(CommandError::failed)?;
            }
            let manifest = &package.manifest;
            let grants =
                if optional_grants { manifest.linked() } else { manifest.capabilities.clone() };
            // Granted first, because a plugin without its grants would reject events.
            grant_changes::change(&data_dir, actor, &id, GrantChange::Enable(&grants))
                .map_err(CommandError::failed)?;
            let folder = package.install(plugins.dir(), false).map_err(CommandError::failed)?;
            Ok(Changed { state: load(&plugins, &id, &folder)?, id, changed: true })
        };
        tasks::blocking(install).await?
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        Some(("plugin_add", json!({ "id": self.id, "from": self.id, "replace": false })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_may_be_secret_are_withheld() {
        let schema = json!({ "properties": {
            "words": {}, "max_tokens": {}, "pubkeys": {}, "apiKey": {}, "note": {}, "nested": {},
            "pin": { "writeOnly": true }, "codes": { "items": { "writeOnly": true } },
        }});
        let values = json!({
            "words": ["a"], "max_tokens": 5, "pubkeys": ["00"], "apiKey": "s", "note": "nsec1s",
            "nested": [{ "password": "s" }], "pin": 1234, "codes": ["s"], "undescribed": "s",
        });
        let form = Form::new("x".to_owned(), Settings { values, schema });
        assert_eq!(
            json!(form.values),
            json!({ "words": ["a"], "max_tokens": 5, "pubkeys": ["00"] })
        );
        assert_eq!(form.hidden.len(), 6);
    }

    #[test]
    fn only_described_settings_can_be_changed() {
        let schema = json!({ "properties": { "words": {} }, "additionalProperties": true });
        let (described, other) = ("words".to_owned(), "token".to_owned());
        assert!(require_described(&schema, &[&described]).is_ok());
        assert!(require_described(&schema, &[&described, &other]).is_err());
    }

    #[test]
    fn shipped_plugins_are_sandboxed_and_described() {
        for plugin in shipped::ALL {
            assert!(!Package::shipped(Path::new(plugin.id)).unwrap().manifest.is_program());
            assert!(description(plugin.manifest).ends_with('.'), "{}", plugin.id);
        }
        assert!(Package::shipped(Path::new(".")).is_err());
    }
}
