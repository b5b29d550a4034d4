//! Commands for the plugins of a running gateway. Installing and removing them only changes files.

pub mod choices;
pub mod forms;
mod log;
pub mod removal;
pub mod secrets;
pub mod settings;
mod text;

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use log::PluginLog;
pub use text::{details, requirements, state, table_of};

use super::{Audited, Command, CommandError, Context, Entry, entry};
use crate::{
    page::Role,
    pipeline::Namespace,
    plugins::{
        PluginChain, PluginDetails, PluginState, PluginSummary,
        package::{
            grant_changes::{self, GrantChange},
            installed,
        },
    },
    tasks,
};

pub const ALL: &[Entry] = &[
    entry::<PluginList>(""),
    entry::<PluginShow>("`id`"),
    entry::<SetEnabled<true>>("`id`"),
    entry::<SetEnabled<false>>("`id`"),
    entry::<PluginLift>("`id`; ends a quarantine"),
    entry::<PluginForget>("`id`; deletes the data of a removed plugin"),
    entry::<PluginRescan>(
        "[`folder`: name of a complete plugin folder]; checks for changed plugins and grants now",
    ),
    entry::<forms::PluginSettings>("`id`; the schema, and the values that are not secret"),
    entry::<forms::PluginConfigure>("`id` [`set`: values by key, `unset`: keys]"),
    entry::<forms::PluginShipped>(""),
    entry::<forms::PluginInstall>("`id` of a shipped plugin [`optional_grants`, `shadow`: true]"),
    entry::<removal::PluginRemove>("`id` of a shipped plugin"),
    entry::<choices::PluginSet>("`id`, `set`: values by key"),
    entry::<choices::ChangeVersion<true>>("`id`"),
    entry::<choices::ChangeVersion<false>>("`id`"),
    entry::<PluginLog>("`id` [`failed`: true, `limit`]"),
];

fn unknown(plugins: &PluginChain, id: &str) -> CommandError {
    CommandError::unknown(format!("there is no plugin {id} in {}", plugins.dir().display()))
}

/// Blocks.
fn rescan(plugins: &PluginChain, folder: Option<String>) -> Result<(), CommandError> {
    let why = "the gateway does not watch the plugins folder; restart the gateway";
    plugins.rescan(folder).then_some(()).ok_or_else(|| CommandError::failed(why))
}

/// The running plugins, with the number of events that wait for each.
pub(super) async fn summaries(gateway: &Context) -> Result<Vec<PluginSummary>, CommandError> {
    let mut plugins = gateway.core()?.plugins.summary();
    add_waiting(gateway, &mut plugins).await;
    Ok(plugins)
}

async fn add_waiting(gateway: &Context, plugins: &mut [PluginSummary]) {
    // `status` must also work with a damaged database.
    for (name, count) in gateway.store.waiting_counts().await.unwrap_or_default() {
        let id = Namespace::parse(&name).plugin;
        if let Some(plugin) = plugins.iter_mut().find(|plugin| plugin.id == id) {
            *plugin.waiting.get_or_insert(0) += count;
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PluginList {}

#[derive(Serialize, Deserialize)]
pub struct Plugins {
    pub dir: PathBuf,
    pub plugins: Vec<PluginSummary>,
}

impl Command for PluginList {
    const NAME: &str = "plugin_list";
    type Reply = Plugins;

    async fn run(&self, gateway: &Context) -> Result<Plugins, CommandError> {
        let dir = gateway.core()?.plugins.dir().to_owned();
        Ok(Plugins { dir, plugins: summaries(gateway).await? })
    }

    fn audit(&self, _: Option<&Plugins>) -> Audited {
        None
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginShow {
    pub id: String,
}

impl Command for PluginShow {
    const NAME: &str = "plugin_show";
    type Reply = PluginDetails;

    async fn run(&self, gateway: &Context) -> Result<PluginDetails, CommandError> {
        let (plugins, id) = (gateway.core()?.plugins.clone(), self.id.clone());
        let data_dir = gateway.data_dir.clone();
        let describe =
            move || plugins.describe(&id, &data_dir).ok_or_else(|| unknown(&plugins, &id));
        let mut details = tasks::blocking(describe).await??;
        add_waiting(gateway, std::slice::from_mut(&mut details.summary)).await;
        Ok(details)
    }

    fn audit(&self, _: Option<&PluginDetails>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Local)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginRescan {
    /// The plugin folder with this name is complete, so do not wait for further changes.
    pub folder: Option<String>,
}

impl Command for PluginRescan {
    const NAME: &str = "plugin_look";
    type Reply = Plugins;

    async fn run(&self, gateway: &Context) -> Result<Plugins, CommandError> {
        let (plugins, folder) = (gateway.core()?.plugins.clone(), self.folder.clone());
        tasks::blocking(move || rescan(&plugins, folder)).await??;
        PluginList {}.run(gateway).await
    }

    fn audit(&self, _: Option<&Plugins>) -> Audited {
        None
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginForget {
    pub id: String,
}

impl Command for PluginForget {
    const NAME: &str = "plugin_forget";
    type Reply = Self;

    async fn run(&self, gateway: &Context) -> Result<Self, CommandError> {
        let (plugins, id) = (gateway.core()?.plugins.clone(), self.id.clone());
        tasks::blocking(move || plugins.forget(&id)).await?.map_err(CommandError::failed)?;
        Ok(self.clone())
    }

    fn audit(&self, _: Option<&Self>) -> Audited {
        Some((Self::NAME, json!(self)))
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginLift {
    pub id: String,
}

#[derive(Serialize, Deserialize)]
pub struct Lifted {
    id: String,
    pub lifted: bool,
}

impl Command for PluginLift {
    const NAME: &str = "plugin_lift";
    type Reply = Lifted;

    async fn run(&self, gateway: &Context) -> Result<Lifted, CommandError> {
        let (plugins, id) = (&gateway.core()?.plugins, self.id.clone());
        Ok(Lifted { lifted: plugins.end_quarantine(&id).ok_or_else(|| unknown(plugins, &id))?, id })
    }

    fn audit(&self, reply: Option<&Lifted>) -> Audited {
        reply.is_none_or(|reply| reply.lifted).then(|| (Self::NAME, json!(self)))
    }
}

/// Changes the plugin's grants and waits until the chain has them. Enabling also ends a quarantine, and
/// grants no capabilities.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetEnabled<const ENABLE: bool> {
    id: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Switched {
    id: String,
    lifted: bool,
    state: Option<PluginState>,
}

impl<const ENABLE: bool> Command for SetEnabled<ENABLE> {
    const NAME: &str = if ENABLE { "plugin_enable" } else { "plugin_disable" };
    type Reply = Switched;

    async fn run(&self, gateway: &Context) -> Result<Switched, CommandError> {
        let (plugins, id) = (gateway.core()?.plugins.clone(), self.id.clone());
        let (data_dir, audit, actor) =
            (gateway.data_dir.clone(), gateway.audit.clone(), gateway.actor);
        let switch = move || {
            let found = installed::find(plugins.dir(), &id).map_err(CommandError::failed)?;
            found.ok_or_else(|| unknown(&plugins, &id))?;
            let change = if ENABLE { GrantChange::Enable(&[]) } else { GrantChange::Disable };
            grant_changes::change(&data_dir, actor, &id, change).map_err(CommandError::failed)?;
            rescan(&plugins, None)?;
            let lifted = ENABLE && plugins.end_quarantine(&id) == Some(true);
            if lifted {
                audit.record(actor, PluginLift::NAME, json!({ "id": id }));
            }
            let summary = plugins.summary().into_iter().find(|plugin| plugin.id == id);
            Ok(Switched { id, lifted, state: summary.map(|plugin| plugin.state) })
        };
        tasks::blocking(switch).await?
    }

    /// Recorded where grants are changed, which happens without commands, too.
    fn audit(&self, _: Option<&Switched>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}
