//! Sets the operator's choices for a plugin, such as its scope and limits, and keeps them across a change of its
//! version.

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
        install::{InstallError, InstalledConfig, Package},
        manifest::{self, Manifest},
        shipped,
    },
    tasks,
};

/// Saves choices, if the plugin starts with them. Returns whether its manifest has changed. Blocks.
pub fn set(folder: &Path, data_dir: &Path, values: &Map<String, Value>) -> Result<bool, EditError> {
    let mut toml = TomlFile::open(&folder.join(manifest::FILE_NAME))?;
    let mut names = Vec::new();
    for (key, value) in values {
        let known = choices::ALL.iter().find(|(name, path)| name == key || path.join(".") == *key);
        let Some((name, path)) = known else {
            let all = joined(choices::ALL.iter().map(|(name, _)| name));
            return Err(EditError::Invalid(format!(
                "unknown key {key:?}; there are {all}. For the plugin's own settings, use `plugin config`"
            )));
        };
        toml.set(path, value)?;
        names.push(*name);
    }
    let invalid = |why: String| {
        EditError::Invalid(format!("cannot set {}: {why}\nnothing was changed", joined(&names)))
    };
    let manifest = Manifest::parse(&toml.text()).map_err(|error| invalid(error.to_string()))?;
    if !manifest.is_program() {
        let mut package =
            Package::read(folder).map_err(|error| EditError::Access(error.to_string()))?;
        package.cache = compile_cache(data_dir);
        package.check_manifest(&toml.text()).map_err(invalid)?;
    }
    choices::mark(folder, &names).map_err(|error| EditError::Access(error.to_string()))?;
    toml.save()?;
    Ok(toml.is_changed())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VersionChange {
    /// To the version that this gateway ships.
    Update,
    /// To the version that the installed one has replaced.
    Rollback,
}

impl VersionChange {
    pub const fn command_name(self) -> &'static str {
        match self {
            Self::Update => "plugin_update",
            Self::Rollback => "plugin_rollback",
        }
    }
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
    change: VersionChange,
    granted: &Grants,
) -> Result<Option<NewVersion>, InstallError> {
    let mut package = match change {
        VersionChange::Update => {
            let package = Package::shipped(Path::new(id))
                .map_err(|_| InstallError::NotShipped(id.to_owned()))?;
            if let Ok(installed) = Manifest::read(&folder.join(manifest::FILE_NAME))
                && shipped::newer(id, &installed.version, installed.is_program()).is_none()
            {
                return Ok(None);
            }
            package
        }
        VersionChange::Rollback => Package::previous(folder, id)?,
    };
    let missing = granted.missing(id, &package.manifest.capabilities);
    if !missing.is_empty() {
        return Err(InstallError::Broken(format!(
            "it needs `plugin enable {id} --grant {}`",
            listed(&missing)
        )));
    }
    package.cache = compile_cache(data_dir);
    let own_manifest = package.text().to_owned();
    let kept = package.inherit(folder, InstalledConfig::Keep)?;
    let checked = if package.manifest.is_program() {
        package.check_program().map(|()| Vec::new())
    } else {
        match package.check() {
            // A setting that only the later version knows must not prevent the way back.
            Err(_) if change == VersionChange::Rollback => {
                package.keep_fitting_settings(&own_manifest)
            }
            checked => checked.map(|()| Vec::new()),
        }
    };
    let dropped = checked.map_err(|error| match error {
        InstallError::Broken(why) if !kept.is_empty() => InstallError::Broken(format!(
            "{why}\nthe installed version stays; change that setting with `plugin config {id}`"
        )),
        error => error,
    })?;
    let plugins_dir = folder.parent().map(PathBuf::from).unwrap_or_default();
    let replace = true;
    package.install(&plugins_dir, replace)?;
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
        let plugins = gateway.core()?.plugins.clone();
        let Self { id, set: values } = self.clone();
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

/// The commands `plugin_update` and `plugin_rollback`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeVersion<const UPDATE: bool> {
    id: String,
}

impl<const UPDATE: bool> ChangeVersion<UPDATE> {
    const CHANGE: VersionChange =
        if UPDATE { VersionChange::Update } else { VersionChange::Rollback };
}

impl<const UPDATE: bool> Command for ChangeVersion<UPDATE> {
    const NAME: &str = Self::CHANGE.command_name();
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let plugins = gateway.core()?.plugins.clone();
        let id = self.id.clone();
        let data_dir = gateway.data_dir.clone();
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
            let changed = change_version(&folder, &data_dir, &id, Self::CHANGE, &granted)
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
