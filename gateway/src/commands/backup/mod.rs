//! Commands that write a backup and restore one, also while the gateway runs.

mod files;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, LongCommand, Needs, entry,
    format::{joined, size},
};
use crate::{
    app::restore::{RestoreError, RestoreOptions, Restored, prepare_for_restart},
    data_dir::replace::BEFORE_RESTORE,
    plural::pluralize,
    store::backup::{self, BackupError},
    tasks,
};
use files::KEY;
pub use files::PLUGINS;

pub const ALL: &[Entry] = &[
    entry::<Backup>("`file`: absolute path [`with_key`: true]"),
    entry::<Restore>("`file`: absolute path [`force`: true] [`new_identity`: true]"),
];

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Copied {
    pub bytes: u64,
    pub of: u64,
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The file to write; it must not exist
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Include the key of secrets.age if it is in the data directory. Anyone with the backup can then read
    /// all secrets
    #[arg(long)]
    #[serde(default)]
    pub with_key: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Written {
    file: String,
    bytes: u64,
    events: u64,
    holds: Vec<String>,
    plugin_files: u64,
    #[serde(default)]
    topic_files: u64,
    #[serde(default)]
    damaged_files: Vec<String>,
    secrets: Secrets,
    /// Why the secrets in the backup cannot be opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secrets_fault: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Secrets {
    #[serde(rename = "with their key")]
    WithKey,
    #[serde(rename = "without their key")]
    WithoutKey,
    #[serde(rename = "encrypted with a key that is elsewhere")]
    KeyElsewhere,
    #[serde(rename = "in the keyring")]
    InKeyring,
    #[serde(rename = "none")]
    None,
}

impl LongCommand for Backup {
    type Step = Copied;
}

impl Command for Backup {
    const NAME: &str = "backup";
    const NEEDS: Needs = Needs::Store;
    type Reply = Written;

    async fn run(&self, gateway: &Context) -> Result<Written, CommandError> {
        let (steps, data_dir, Self { file, with_key }) =
            (gateway.begin(self), gateway.data_dir.clone(), self.clone());
        // Read after the database: a private topic saves its secret first, so the secrets of all topics in the
        // database are there.
        let write = move || {
            let others = || {
                let files = files::others(&data_dir, with_key)?;
                let names = Vec::from_iter(files.iter().map(|file| file.name.clone()));
                Ok((files, names))
            };
            backup::write(&data_dir, &file, others, |bytes, of| steps.offer(Copied { bytes, of }))
        };
        let (copied, names) = tasks::blocking(write).await?.map_err(|error| match error {
            BackupError::Exists(_) | BackupError::Busy(_) => CommandError::refused(error),
            BackupError::DamagedSource(ref damage) => {
                gateway.store.note_failure(damage);
                CommandError::failed(&error)
            }
            _ => CommandError::failed(error),
        })?;
        let (plugins, holds): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| name.starts_with(PLUGINS));
        let has = |name: &str| holds.iter().any(|file| file == name);
        let secrets = match (has("secrets.age"), has(KEY)) {
            (true, true) => Secrets::WithKey,
            (true, false) if gateway.data_dir.join(KEY).exists() => Secrets::WithoutKey,
            (true, false) => Secrets::KeyElsewhere,
            _ if has("keyring.json") => Secrets::InKeyring,
            _ => Secrets::None,
        };
        let (file, plugin_files) = (self.file.display().to_string(), plugins.len() as u64);
        Ok(Written {
            file,
            bytes: copied.bytes,
            events: copied.events,
            holds,
            plugin_files,
            topic_files: copied.topic_files,
            damaged_files: copied.damaged_files,
            secrets,
            secrets_fault: gateway.secrets_file_fault().await?,
        })
    }

    fn audit(&self, _: Option<&Written>) -> Audited {
        Some((
            Self::NAME,
            json!({ "file": self.file.to_string_lossy(), "with_key": self.with_key }),
        ))
    }

    fn text(&self, reply: &Written) -> String {
        let events = pluralize(reply.events, "event", "events");
        let mut text = format!("{}: {events}, {}\n", reply.file, size(reply.bytes));
        if !reply.holds.is_empty() {
            text += &format!("with {}\n", joined(&reply.holds));
        }
        if reply.plugin_files > 0 {
            text +=
                &format!("with {} of plugins\n", pluralize(reply.plugin_files, "file", "files"));
        }
        if reply.topic_files > 0 {
            text += &format!(
                "with {} of private topics\n",
                pluralize(reply.topic_files, "file", "files")
            );
        }
        for name in &reply.damaged_files {
            text += &format!("skipped files/{name}: damaged; run `nostr-gateway repair`\n");
        }
        text +=
            "The configuration file, with streams, the timeline and the outbox, is not included.\n";
        if let Some(fault) = &reply.secrets_fault {
            return text
                + &format!(
                    "warning: the secrets in this backup cannot be opened: {fault}\n\
                     Run `nostr-gateway doctor` before the gateway stops, and then back up again.\n"
                );
        }
        text + match reply.secrets {
            Secrets::WithKey => {
                "Keep this file private: it contains this gateway's secrets and their key.\n"
            }
            Secrets::WithoutKey => {
                "The key of the secrets is not included: keep a copy of secrets.key elsewhere, or use \
                 --with-key.\n"
            }
            Secrets::KeyElsewhere => {
                "The key of the secrets is not included (secrets.key_file, or a credential).\n"
            }
            Secrets::InKeyring => {
                "Secrets in the system keyring are not included. Back up the keyring separately, or \
                 set secrets.store = \"file\".\n"
            }
            Secrets::None => "The backup contains no secrets.\n",
        }
    }
}

/// Verifies and unpacks a backup. After replying, the gateway restarts with it.
#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// A file written by backup, or the gateway.db of another data directory
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Restore even if the data directory has a database. Existing files are moved to a folder
    /// before-restore-… there
    #[arg(long)]
    #[serde(default)]
    pub force: bool,
    /// Restore no secrets, for a second gateway beside the one that was backed up. It gets a new endpoint id,
    /// leaves the private topics and has no inbox
    #[arg(long)]
    // A gateway of an earlier version refuses the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_identity: bool,
}

impl Restore {
    pub fn options(&self) -> RestoreOptions {
        RestoreOptions { force: self.force, new_identity: self.new_identity }
    }
}

/// The names of the folders beside this one that other restores have left, such as one that was interrupted.
fn earlier_folders(before: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(before.with_file_name("")).into_iter().flatten().flatten();
    let names = entries.filter(|entry| entry.path() != before).map(|entry| entry.file_name());
    names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with(BEFORE_RESTORE))
        .collect()
}

impl LongCommand for Restore {
    type Step = Copied;
}

impl Command for Restore {
    const NAME: &str = "restore";
    type Reply = Restored;

    async fn run(&self, gateway: &Context) -> Result<Restored, CommandError> {
        let running = gateway.running()?;
        if cfg!(windows) {
            // A process cannot replace itself there, and a new one would find the files open.
            let why =
                "nothing was changed; on Windows, stop the gateway before you restore a backup";
            return Err(CommandError::refused(why));
        }
        let config = running.reload.config_after_restart().await.map_err(|errors| {
            CommandError::refused(format!(
                "nothing was changed; the gateway could not restart: {errors}"
            ))
        })?;
        let permit = running.restores.permit();
        let permit =
            permit.ok_or_else(|| CommandError::refused("another restore is already running"))?;
        let (steps, data_dir) = (gateway.begin(self), gateway.data_dir.clone());
        let (file, options) = (self.file.clone(), self.options());
        let prepare = move || {
            let progress = |bytes, of| steps.offer(Copied { bytes, of });
            (prepare_for_restart(&data_dir, &file, options, &config.secrets, progress), permit)
        };
        let (backup, permit) = tasks::blocking(prepare).await?;
        let backup = backup.map_err(|error| match error {
            RestoreError::Backup(_) | RestoreError::Io { .. } => CommandError::failed(error),
            _ => CommandError::refused(error),
        })?;
        // No other restore is accepted before the restart.
        permit.forget();
        let restored = running.restores.hand_over(backup, gateway.replied.clone());
        restored.ok_or_else(|| CommandError::refused("the gateway is stopping"))
    }

    fn audit(&self, reply: Option<&Restored>) -> Audited {
        let events = reply.map(|reply| reply.events);
        let mut details = json!({ "file": self.file.to_string_lossy(), "events": events });
        if self.new_identity {
            details["new_identity"] = true.into();
        }
        Some((Self::NAME, details))
    }

    fn text(&self, reply: &Restored) -> String {
        let Restored { events, topic_files, files, before, left_topics } = reply;
        let (plugins, others): (Vec<_>, Vec<_>) =
            files.iter().partition(|name| name.starts_with(PLUGINS));
        let mut text = format!("restored {}", pluralize(*events, "event", "events"));
        text.extend(others.iter().map(|name| format!(", {name}")));
        if !plugins.is_empty() {
            text += &format!(", {} of plugins", pluralize(plugins.len() as u64, "file", "files"));
        }
        if *topic_files > 0 {
            text += &format!(", {} of private topics", pluralize(*topic_files, "file", "files"));
        }
        text.push('\n');
        if let Some(before) = before {
            let folder = before.display();
            text += &format!(
                "the previous data is in {folder}; delete it when you no longer need it\n"
            );
            if let Ok(database) = before.join("gateway.db").read_link() {
                text += &format!(
                    "its database is a link to {}; delete that file too\n",
                    database.display()
                );
            }
            let file = before.join("events.jsonl");
            let (file, data_dir) = (file.display(), before.parent().unwrap_or(before).display());
            text += &format!(
                "to get back its events that are newer than the backup, run (with your --config, if any):\n  \
                 nostr-gateway --data-dir \"{folder}\" export --output \"{file}\"\n  \
                 nostr-gateway --data-dir \"{data_dir}\" import --budget \"{file}\"\n"
            );
            for earlier in earlier_folders(before) {
                text += &format!(
                    "the folder {earlier} of an earlier restore may have further events\n"
                );
            }
        } else {
            text += "streams, the timeline and the outbox are in the configuration file, which is not \
                     part of a backup\n";
        }
        if self.new_identity {
            text += "the gateway gets a new endpoint id, and a new key for relays that ask for one\n\
                     inboxes stay with the original gateway; `nostr-gateway inbox on` opens a new one\n";
        } else if files.iter().any(|name| name == "secrets.age" || name == "keyring.json") {
            text += "the gateway has the identity of the one that was backed up; to run both, restore \
                     with --new-identity\n";
        } else {
            text += "the backup has no secrets: the gateway creates new ones\n";
        }
        if !left_topics.is_empty() {
            text += &format!(
                "left private topics: {}. Their events stay private; join again with a new invite. \
                 Admin keys stay with the original gateway\n",
                joined(left_topics)
            );
        }
        text
    }
}
