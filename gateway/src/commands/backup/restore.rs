//! The command `restore` in a running gateway, and the text of its reply.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Copied, PLUGINS};
use crate::{
    app::restore::{RestoreError, RestoreOptions, Restored, prepare_for_restart},
    commands::{Audited, Command, CommandError, Context, LongCommand, format::joined},
    data_dir::replace::BEFORE_RESTORE,
    permissions::quoted,
    plural::pluralize,
    tasks,
};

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
                "nothing was changed; the gateway could not restart: {errors}\n\
                 correct that, or stop the gateway before the restore"
            ))
        })?;
        // The restart would apply the defaults.
        if let Some(why) = running.reload.refusal_of_edit().await {
            return Err(CommandError::refused(format!("nothing was changed; {why}")));
        }
        let permit = running.restores.permit();
        let permit =
            permit.ok_or_else(|| CommandError::refused("another restore is already running"))?;
        let steps = gateway.begin(self);
        let data_dir = gateway.data_dir.clone();
        let file = self.file.clone();
        let options = self.options();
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
        let Restored { events, topic_files, files, before, left_topics, configuration } = reply;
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
            let [folder, file, data_dir] =
                [before, &file, before.parent().unwrap_or(before)].map(quoted);
            text += &format!(
                "to get back its events that are newer than the backup, run (with your --config, if any):\n  \
                 nostr-gateway --data-dir {folder} export --output {file}\n  \
                 nostr-gateway --data-dir {data_dir} import --budget {file}\n"
            );
            for earlier in earlier_folders(before) {
                text += &format!(
                    "the folder {earlier} of an earlier restore may have further events\n"
                );
            }
        } else if configuration.is_none() {
            text += "streams, the timeline and the outbox are in the configuration file, which is not \
                     part of this backup\n";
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
