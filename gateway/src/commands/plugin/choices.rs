//! Sets the operator's choices for a plugin, and changes its version while they stay.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    forms::{Changed, folder_of, load},
    settings::compile_cache,
};
use crate::{
    commands::{Audited, Command, CommandError, Context, format::joined},
    config::{EditError, toml_file::TomlFile},
    page::Role,
    plugins::package::{
        choices,
        grants::{Grants, listed},
        install::{InstallError, Package},
        manifest::{self, Manifest},
        shipped,
    },
    tasks,
};

/// Saves choices, if the plugin starts with them. Returns whether its manifest has changed. Blocks.
pub fn set(folder: &Path, data_dir: &Path, values: &Map<String, Value>) -> Result<bool, EditError> {
    let (mut toml, mut names) = (TomlFile::open(&folder.join(manifest::FILE_NAME))?, Vec::new());
    for (key, value) in values {
        let known = choices::ALL.iter().find(|(name, path)| name == key || path.join(".") == *key);
        let (name, path) = known.ok_or_else(|| EditError::Invalid(format!("unknown key {key:?}; there are {}. For the plugin's own settings, use `plugin config`", joined(choices::ALL.iter().map(|(name, _)| name)))))?;
        toml.set(path, value)?;
        names.push(*name);
    }
    let invalid = |why: String| {
        EditError::Invalid(format!("cannot set {}: {why}\nnothing was changed", joined(&names)))
    };
    if !Manifest::parse(&toml.text()).map_err(|error| invalid(error.to_string()))?.is_program() {
        let mut package =
            Package::read(folder).map_err(|error| EditError::Access(error.to_string()))?;
        package.cache = compile_cache(data_dir);
        package.check_manifest(&toml.text()).map_err(invalid)?;
    }
    choices::mark(folder, &names).map_err(|error| EditError::Access(error.to_string()))?;
    toml.save()?;
    Ok(toml.is_changed())
}

/// The result of [`change_version`].
pub struct NewVersion {
    pub version: String,
    /// What it has taken over from the installed one.
    pub kept: Vec<String>,
    /// The installed settings that the previous version does not take.
    pub dropped: Vec<String>,
}

/// Replaces the plugin in a folder by the shipped version, or by its previous one. Returns `None` if it is up to
/// date. Blocks.
pub fn change_version(
    folder: &Path,
    data_dir: &Path,
    id: &str,
    is_update: bool,
    granted: &Grants,
) -> Result<Option<NewVersion>, InstallError> {
    let mut package = if is_update {
        Package::shipped(Path::new(id)).map_err(|_| InstallError::NotShipped(id.to_owned()))
    } else {
        Package::previous(folder, id)
    }?;
    let is_newest = |old: Manifest| shipped::newer(id, &old.version, old.is_program()).is_none();
    if is_update && Manifest::read(&folder.join(manifest::FILE_NAME)).is_ok_and(is_newest) {
        return Ok(None);
    }
    let missing = granted.missing(id, &package.manifest.capabilities);
    if !missing.is_empty() {
        return Err(InstallError::Broken(format!(
            "it needs `plugin enable {id} --grant {}`",
            listed(&missing)
        )));
    }
    package.cache = compile_cache(data_dir);
    let own_manifest = package.text().to_owned();
    let kept = package.inherit(folder, true)?;
    let checked = if package.manifest.is_program() {
        package.check_program().map(|()| Vec::new())
    } else {
        match package.check() {
            Err(_) if !is_update => package.keep_fitting_settings(&own_manifest),
            checked => checked.map(|()| Vec::new()),
        }
    };
    let dropped = checked.map_err(|error| match error {
        InstallError::Broken(why) if !kept.is_empty() => InstallError::Broken(format!(
            "{why}\nthe installed version stays; change that setting with `plugin config {id}`"
        )),
        error => error,
    })?;
    package.install(&folder.parent().map(PathBuf::from).unwrap_or_default(), true)?;
    Ok(Some(NewVersion { version: package.manifest.version, kept, dropped }))
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginSet {
    id: String,
    set: Map<String, Value>,
}

impl Command for PluginSet {
    const NAME: &str = "plugin_set";
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (plugins, Self { id, set: values }) = (gateway.core()?.plugins.clone(), self.clone());
        let data_dir = gateway.data_dir.clone();
        tasks::blocking(move || {
            let folder = folder_of(&plugins, &id)?;
            let changed = set(&folder, &data_dir, &values)?;
            Ok(Changed { state: load(&plugins, &id, &folder)?, id, changed })
        })
        .await?
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeVersion<const UPDATE: bool> {
    id: String,
}

impl<const UPDATE: bool> Command for ChangeVersion<UPDATE> {
    const NAME: &str = if UPDATE { "plugin_update" } else { "plugin_rollback" };
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (plugins, id, data_dir) =
            (gateway.core()?.plugins.clone(), self.id.clone(), gateway.data_dir.clone());
        tasks::blocking(move || {
            let folder = folder_of(&plugins, &id)?;
            // A stolen session must not choose the code that runs outside the sandbox.
            if !UPDATE && Package::previous(&folder, &id).is_ok_and(|old| old.manifest.is_program())
            {
                return Err(CommandError::refused(
                    "it is a program; use `nostr-gateway plugin rollback`",
                ));
            }
            let granted = Grants::read(&data_dir).map_err(CommandError::failed)?;
            let changed = change_version(&folder, &data_dir, &id, UPDATE, &granted)
                .map_err(CommandError::failed)?
                .is_some();
            Ok(Changed { state: load(&plugins, &id, &folder)?, id, changed })
        })
        .await?
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}
