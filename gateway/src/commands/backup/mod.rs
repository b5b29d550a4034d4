//! Commands that write a backup and restore one, also while the gateway runs.

mod daily;
mod files;
mod portable;
mod restore;

use std::path::{Path, PathBuf};

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, LongCommand, Needs, entry,
    format::{joined, size},
    lost_files,
};
use crate::{
    config::Sources,
    plural::pluralize,
    store::backup::{self, BackupError, CONFIGURATION},
    tasks,
};
pub use daily::{DailyBackups, count_daily_files, daily_files};
use files::KEY;
pub use files::PLUGINS;
pub use restore::Restore;

pub const ALL: &[Entry] = &[
    entry::<Backup>("`file`: absolute path [`with_key`: true]"),
    entry::<Restore>("`file`: absolute path [`force`: true] [`new_identity`: true]"),
];

/// The folder for the backups whose place the user does not choose: daily ones, and those of the page.
pub fn folder(data_dir: &Path) -> std::io::Result<PathBuf> {
    std::path::absolute(data_dir.join("backups"))
}

/// # Errors
/// When it cannot be created.
pub async fn create_folder(data_dir: &Path) -> Result<PathBuf, CommandError> {
    let failed =
        |error| CommandError::failed(format!("cannot create the folder for backups: {error}"));
    let folder = folder(data_dir).map_err(failed)?;
    tokio::fs::create_dir_all(&folder).await.map_err(failed)?;
    Ok(folder)
}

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
    /// Include all that a new machine needs: the secrets with a key, and the configuration. Anyone with the
    /// backup can then read all secrets
    #[arg(long)]
    #[serde(default)]
    pub with_key: bool,
    /// The configuration of a gateway that is not running.
    #[arg(skip)]
    #[serde(skip)]
    pub sources: Sources,
    /// Another name in the same folder, for a backup that lacks a shared file or usable secrets. It replaces that file.
    #[arg(skip)]
    #[serde(skip)]
    pub if_incomplete: Option<PathBuf>,
}

impl Backup {
    /// Without the key.
    pub fn to(file: PathBuf) -> Self {
        Self { file, with_key: false, sources: Sources::default(), if_incomplete: None }
    }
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
    #[serde(default)]
    has_configuration: bool,
    /// What `with_key` could not include, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    /// Own files that were not on the disk any more.
    #[serde(default)]
    lost_files: u64,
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
        let steps = gateway.begin(self);
        let data_dir = gateway.data_dir.clone();
        let Self { file, with_key, sources, if_incomplete } = self.clone();
        let lost_files = gateway.lost_files().await;

        let (sources, secrets_fault) = match &gateway.running {
            Some(running) => (running.reload.current_sources(), running.secrets.fault().await),
            None => (sources, None),
        };
        let origin = portable::Origin {
            data_dir: data_dir.clone(),
            sources,
            secrets: gateway.secrets.clone(),
            has_secrets_fault: secrets_fault.is_some(),
        };

        // Read after the database: a private topic saves its secret first, so the secrets of all topics in the
        // database are there.
        let write = move || {
            let others = || {
                let mut files = files::others(&data_dir, with_key)?;
                let added = if with_key { origin.add_to(&mut files) } else { Default::default() };
                let names = Vec::from_iter(files.iter().map(|file| file.name.clone()));
                Ok((files, (names, added)))
            };
            let progress = |bytes, of| steps.offer(Copied { bytes, of });
            let (draft, (names, added)) = backup::write(&data_dir, &file, others, progress)?;

            // The name is chosen first, so that no crash leaves an incomplete backup under that of a good one.
            let secrets_fault = secrets_fault.filter(|_| !added.has_exported_secrets);
            let is_complete =
                secrets_fault.is_none() && draft.copied.damaged_files.is_empty() && lost_files == 0;
            let (copied, file) = match if_incomplete {
                Some(other) if !is_complete => (draft.replace(&other)?, other),
                _ => (draft.publish(&file)?, file),
            };
            Ok((copied, file, names, added.left_out, secrets_fault))
        };
        let (copied, file, mut names, left_out, secrets_fault) =
            tasks::blocking(write).await?.map_err(|error| match error {
                BackupError::Exists(_) | BackupError::Folder(_) | BackupError::Busy(_) => {
                    CommandError::refused(error)
                }
                BackupError::DamagedSource(ref damage) => {
                    gateway.store.note_failure(damage);
                    CommandError::failed(&error)
                }
                _ => CommandError::failed(error),
            })?;

        let has_configuration =
            names.extract_if(.., |name| name.starts_with(CONFIGURATION)).count() > 0;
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
        let (file, plugin_files) = (file.display().to_string(), plugins.len() as u64);
        Ok(Written {
            file,
            bytes: copied.bytes,
            events: copied.events,
            holds,
            plugin_files,
            topic_files: copied.topic_files,
            damaged_files: copied.damaged_files,
            secrets,
            secrets_fault,
            has_configuration,
            left_out,
            lost_files,
        })
    }

    fn audit(&self, written: Option<&Written>) -> Audited {
        let file = written.map_or(self.file.to_string_lossy(), |written| (&written.file).into());
        Some((Self::NAME, json!({ "file": file, "with_key": self.with_key })))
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
        text.extend(lost_files::warning(reply.lost_files).map(|line| line + "\n"));
        text.extend(
            reply.left_out.iter().map(|part| format!("warning: this backup lacks {part}\n")),
        );

        text += if reply.has_configuration {
            "with the configuration\n"
        } else {
            "The configuration file, with streams, the timeline and the outbox, is not included.\n"
        };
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
                 use --with-key.\n"
            }
            Secrets::None => "The backup contains no secrets.\n",
        }
    }
}
