//! Removes a plugin: the steps that the command line takes too, and the command for the page.

use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{forms::folder_of, rescan};
use crate::{
    audit::{Actor, Audit},
    commands::{
        Audited, Command, CommandError, Context,
        preview::{Counter, Irreversible, Preview, Previewed},
    },
    page::Role,
    plugins::{
        self,
        package::{
            grant_changes::{self, GrantChange},
            install::Package,
            installed,
        },
    },
    tasks,
};

pub fn preview(folder: &Path, keep_data: bool) -> Preview {
    Preview::of(format!("deletes {}, with the plugin's settings and lists", folder.display()))
        .note_if(
            !keep_data,
            "its stored data and downloads are deleted, too; `plugin disable` keeps all",
        )
        .note("what it hides is shown again, but kept back from relays")
}

/// Deletes a plugin's folder and grants. Returns the folder. Blocks.
pub fn uninstall(
    plugins_dir: &Path,
    data_dir: &Path,
    actor: Actor,
    id: &str,
    keep_data: bool,
) -> Result<PathBuf, CommandError> {
    let folder = installed::remove(plugins_dir, id).map_err(CommandError::failed)?;
    Audit::new(data_dir).record(
        actor,
        PluginRemove::NAME,
        json!({ "id": id, "keep_data": keep_data }),
    );
    grant_changes::change(data_dir, actor, id, GrantChange::Forget)
        .map_err(CommandError::failed)?;
    Ok(folder)
}

/// Call it when the plugin no longer runs. Blocks.
pub fn delete_downloads(data_dir: &Path, id: &str) {
    // Most plugins have none.
    let _ = std::fs::remove_dir_all(data_dir.join(plugins::DOWNLOADS_DIR).join(id));
}

/// Removes a shipped plugin. The folder of any other may be the only copy of someone's work.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PluginRemove {
    id: String,
}

impl PluginRemove {
    fn folder(&self, gateway: &Context) -> Result<PathBuf, CommandError> {
        let plugins = &gateway.core()?.plugins;
        let is_program =
            plugins.summary().iter().any(|plugin| plugin.id == self.id && !plugin.sandboxed);
        let is_shipped = !is_program && Package::shipped(Path::new(&self.id)).is_ok();
        if !is_shipped || installed::has_shadow(plugins.dir(), &self.id) {
            return Err(CommandError::refused(
                "only `nostr-gateway plugin remove` removes a plugin that is not shipped, or has a shadow",
            ));
        }
        folder_of(plugins, &self.id)
    }
}

impl Command for PluginRemove {
    const NAME: &str = "plugin_remove";
    type Reply = Self;

    async fn run(&self, gateway: &Context) -> Result<Self, CommandError> {
        self.folder(gateway)?;

        let (plugins, id) = (gateway.core()?.plugins.clone(), self.id.clone());
        let (data_dir, actor) = (gateway.data_dir.clone(), gateway.actor);
        let remove = move || {
            let folder = uninstall(plugins.dir(), &data_dir, actor, &id, false)?;
            rescan(&plugins, folder.file_name().map(|name| name.to_string_lossy().into_owned()))?;
            delete_downloads(&data_dir, &id);
            plugins.forget(&id).map_err(CommandError::failed)
        };
        tasks::blocking(remove).await??;
        Ok(self.clone())
    }

    /// Recorded by [`uninstall`].
    fn audit(&self, _: Option<&Self>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

impl Irreversible for PluginRemove {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        Ok(preview(&self.folder(counter)?, false))
    }
}
