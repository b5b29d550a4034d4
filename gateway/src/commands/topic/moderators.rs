//! Chooses the moderators of a topic. They are settings of the shipped plugin `moderators`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::name;
use crate::{
    commands::{
        Audited, Command, CommandError, Context, arguments,
        format::joined,
        plugin::{
            self, PluginRescan,
            settings::{Settings, SettingsFile},
        },
    },
    page::Role,
    pipeline::{
        rights::{Action, Ban},
        sending::KeptBackCause,
    },
    plugins::{
        PluginState,
        package::{
            grant_changes::{self, GrantChange},
            install::Package,
            installed,
            manifest::Capability,
        },
    },
    protocol::{PublicKey, TopicName, suggested_moderators::MAX_SUGGESTED},
    tasks,
};

const PLUGIN: &str = "moderators";
const SETTING: &str = "topics";

/// One indented line for each key.
pub(super) fn npubs(keys: &[PublicKey]) -> String {
    keys.iter().map(|key| format!("  {}\n", key.npub())).collect()
}

/// The plugin's folder, if it is installed. Blocks.
fn folder(dir: &Path) -> Option<PathBuf> {
    installed::find(dir, PLUGIN).ok().flatten()
}

/// Parses the setting of one topic.
fn keys(list: Option<Value>) -> Result<Vec<PublicKey>, CommandError> {
    serde_json::from_value(list.unwrap_or_else(|| json!([]))).map_err(|error| {
        CommandError::refused(format!("config.{SETTING} of the plugin {PLUGIN}: {error}"))
    })
}

async fn read(gateway: &Context, name: &TopicName) -> Result<Vec<PublicKey>, CommandError> {
    let (dir, name) = (gateway.core()?.plugins.dir().to_owned(), name.clone());
    let read = move || -> Result<Vec<PublicKey>, CommandError> {
        let Some(folder) = folder(&dir) else { return Ok(Vec::new()) };
        keys(Settings::read(&folder)?.values[SETTING].get(name.as_str()).cloned())
    };
    tasks::blocking(read).await?
}

/// The moderators of all topics, by the settings in a plugins folder. Blocks.
pub fn all_moderators(dir: &Path) -> Vec<(TopicName, PublicKey)> {
    let settings = folder(dir).and_then(|folder| Settings::read(&folder).ok());
    let topics = settings.as_ref().and_then(|settings| settings.values[SETTING].as_object());

    let mut moderators = Vec::new();
    for (name, list) in topics.into_iter().flatten() {
        let Ok(name) = TopicName::new(name) else { continue };
        let keys = keys(Some(list.clone())).unwrap_or_default();
        moderators.extend(keys.into_iter().map(|key| (name.clone(), key)));
    }
    moderators
}

/// Gives the plugins folder `to` the moderators of the folder `from`, except the `dropped` ones. Installs the
/// plugin there if they need it, and leaves its grants as they are. Blocks.
pub fn copy(
    from: &Path,
    to: &Path,
    dropped: &[PublicKey],
    data_dir: &Path,
) -> Result<(), CommandError> {
    let Some(source) = folder(from) else { return Ok(()) };

    // Unreadable settings must not count as "no moderators".
    Settings::read(&source)?;
    let mut moderators = all_moderators(from);
    moderators.retain(|(_, key)| !dropped.contains(key));
    if moderators == all_moderators(to) {
        return Ok(());
    }

    let mut topics: BTreeMap<TopicName, Vec<String>> = BTreeMap::new();
    for (topic, key) in moderators {
        topics.entry(topic).or_default().push(key.npub());
    }

    let target = match folder(to) {
        Some(target) => target,
        None => {
            let package = Package::shipped(Path::new(PLUGIN)).map_err(CommandError::failed)?;
            package.install(to, false).map_err(CommandError::failed)?
        }
    };
    let mut file = SettingsFile::open(&target, data_dir)?;
    file.set(&[SETTING], Some(&json!(topics)))?;
    file.save()?;
    Ok(())
}

/// Why the moderators have no effect.
pub fn problem(gateway: &Context) -> Result<Option<String>, CommandError> {
    let mut summaries = gateway.core()?.plugins.summary().into_iter();
    let failing = summaries.find(|summary| summary.id == PLUGIN).filter(|summary| {
        !matches!(summary.state, PluginState::Ready { .. })
            || summary.dry_run
            || summary.update.is_some()
    });
    Ok(failing.map(|summary| format!("the plugin {PLUGIN} is {}", plugin::state(&summary))))
}

/// The moderators that were chosen for a topic. Invalid settings have none; `topic moderators` says why.
pub(super) async fn chosen(gateway: &Context, name: &TopicName) -> Vec<PublicKey> {
    read(gateway, name).await.unwrap_or_default()
}

/// The moderators for a new link or invite: the given ones, or else those of the topic.
pub(super) async fn to_suggest(
    gateway: &Context,
    name: &TopicName,
    given: &[PublicKey],
    none: bool,
) -> Result<Vec<PublicKey>, CommandError> {
    if given.len() > MAX_SUGGESTED {
        let why = format!("at most {MAX_SUGGESTED} moderators can be suggested");
        return Err(CommandError::invalid(why));
    }
    Ok(if none || !given.is_empty() { given.to_vec() } else { chosen(gateway, name).await })
}

/// Tells the creator of a link or an invite what it suggests.
pub(super) fn advice(suggested: &[PublicKey]) -> Option<String> {
    let keys = joined(suggested.iter().map(PublicKey::npub));
    (!suggested.is_empty()).then(|| format!("it suggests these moderators: {keys}"))
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicModerators {
    /// The topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Choose this moderator: npub1… or 64 hex digits. Repeatable
    #[arg(long, value_name = "KEY", value_parser = arguments::KEY)]
    #[serde(default)]
    pub add: Vec<PublicKey>,
    /// Drop this moderator, and show again what they have hidden. Repeatable
    #[arg(long, value_name = "KEY", value_parser = arguments::KEY)]
    #[serde(default)]
    pub remove: Vec<PublicKey>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Moderators {
    name: TopicName,
    moderators: Vec<PublicKey>,
    changed: bool,
    /// Why their moderation has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// The moderators that cannot publish here because of the access rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cannot_write: Vec<PublicKey>,
    /// The topic is private.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_private: bool,
}

impl TopicModerators {
    pub fn adding(name: TopicName, add: Vec<PublicKey>) -> Self {
        Self { name, add, remove: Vec::new() }
    }

    fn is_change(&self) -> bool {
        !self.add.is_empty() || !self.remove.is_empty()
    }

    /// Changes the files, and waits until the gateway has loaded them. Returns whether the moderators changed.
    async fn change(&self, gateway: &Context) -> Result<bool, CommandError> {
        let (command, dir) = (self.clone(), gateway.core()?.plugins.dir().to_owned());
        let (data_dir, audit, actor) =
            (gateway.data_dir.clone(), gateway.audit.clone(), gateway.actor);
        let change = move || -> Result<Option<(PathBuf, bool)>, CommandError> {
            let enable = |grants: &[Capability]| {
                grant_changes::change(&data_dir, actor, PLUGIN, GrantChange::Enable(grants))
                    .map_err(CommandError::failed)
            };
            let folder = match folder(&dir) {
                Some(folder) => folder,
                None if command.add.is_empty() => return Ok(None),
                // Only the shipped plugin gets grants, because the page may run this.
                None => {
                    let package =
                        Package::shipped(Path::new(PLUGIN)).map_err(CommandError::failed)?;
                    enable(&package.manifest.capabilities)?;
                    let folder = package.install(&dir, false).map_err(CommandError::failed)?;
                    let details = json!({ "id": PLUGIN, "from": PLUGIN, "replace": false });
                    audit.record(actor, "plugin_add", details);
                    folder
                }
            };
            let changed = command.save(&folder, &data_dir)?;
            if !command.add.is_empty() {
                enable(&[])?;
            }
            Ok(Some((folder, changed)))
        };
        let Some((folder, changed)) = tasks::blocking(change).await?? else { return Ok(false) };
        let folder = folder.file_name().map(|name| name.to_string_lossy().into_owned());
        PluginRescan { folder }.run(gateway).await?;

        // A restore then knows which data has the later moderators.
        if changed {
            gateway.store.add_access_version().await?;
        }
        Ok(changed)
    }

    /// Returns whether the moderators changed. Blocks.
    fn save(&self, folder: &Path, data_dir: &Path) -> Result<bool, CommandError> {
        let (mut file, path) =
            (SettingsFile::open(folder, data_dir)?, [SETTING, self.name.as_str()]);
        let (before, mut after) = (keys(file.get(&path))?, Vec::new());
        for key in before.iter().chain(&self.add) {
            if !after.contains(key) && !self.remove.contains(key) {
                after.push(*key);
            }
        }
        if after == before {
            return Ok(false);
        }
        let list = Value::from_iter(after.iter().map(PublicKey::npub));
        file.set(&path, (!after.is_empty()).then_some(&list))?;
        Ok(file.save()?)
    }
}

impl Command for TopicModerators {
    const NAME: &str = "topic_moderators";
    type Reply = Moderators;

    async fn run(&self, gateway: &Context) -> Result<Moderators, CommandError> {
        // The events of a topic that was left stay hidden, so its moderators can still be dropped.
        if !self.add.is_empty() {
            gateway.require_joined(&self.name)?;
        }
        if let Some(key) = self.add.iter().find(|key| gateway.rights().is_banned(Ban::Key(**key))) {
            let npub = key.npub();
            return Err(CommandError::refused(format!(
                "{npub} is banned; run `nostr-gateway unban {npub}` first"
            )));
        }

        let changed = self.is_change() && self.change(gateway).await?;
        let moderators = read(gateway, &self.name).await?;
        let problem = problem(gateway)?.filter(|_| !moderators.is_empty());
        let rights = gateway.rights();
        let cannot_write =
            moderators.iter().filter(|key| !rights.permits(key, Action::Write)).copied().collect();
        let is_private = gateway.private.contains(&self.name);
        Ok(Moderators {
            name: self.name.clone(),
            moderators,
            changed,
            problem,
            cannot_write,
            is_private,
        })
    }

    fn audit(&self, reply: Option<&Moderators>) -> Audited {
        reply.map_or(self.is_change(), |reply| reply.changed).then(|| (Self::NAME, json!(self)))
    }

    fn advice(&self, reply: &Moderators) -> Option<String> {
        let mut lines = Vec::new();
        if !self.remove.is_empty() {
            let command = KeptBackCause::Plugin(PLUGIN.to_owned()).command();
            lines.push(format!("what they have hidden is shown again, but kept back from relays until you run `{command}`"));
            lines.push("retention and storage.max_bytes no longer spare their reports and lists, so adding them again may hide less".to_owned());
        }
        if !self.add.is_empty() && reply.is_private {
            lines.push("the gateway asks its neighbors in public topics for the moderators' events, so these neighbors \
                 learn the keys, but not the topic".to_owned());
        }
        (reply.changed && !lines.is_empty()).then(|| lines.join("\n"))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(
        &self,
        Moderators { name, moderators, problem, cannot_write, .. }: &Moderators,
    ) -> String {
        if moderators.is_empty() {
            return format!("{name} has no moderators here; choose one with --add npub1…\n");
        }
        let effect = problem.as_deref().unwrap_or(
            "what they report or publicly mute is hidden here; encrypted mutes cannot be seen",
        );
        let mut text = format!("moderators of {name}:\n{}{effect}\n", npubs(moderators));
        if !cannot_write.is_empty() {
            text += "these cannot write here (access.write) until you `allow` them:\n";
            text += &npubs(cannot_write);
        }
        text
    }
}
