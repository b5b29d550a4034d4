//! Restores a backup, into a data directory that is not in use or into that of the running gateway.

mod carry_over;
pub mod configuration;
mod running;

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    data_dir::{DataDir, replace},
    secrets::SecretsError,
    store::{
        backup::{self, BackupError, CONFIGURATION},
        database::sqlite,
    },
};
pub use carry_over::carry_over;
pub use running::{RestoreReceiver, RestoreService, prepare_for_restart};

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub events: u64,
    /// The number of files of private topics.
    #[serde(default)]
    pub topic_files: u64,
    /// Names of the other restored files besides the database.
    pub files: Vec<String>,
    /// The folder with the previous data, if there was any.
    pub before: Option<PathBuf>,
    /// The private topics that were left for a new identity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_topics: Vec<String>,
    /// The folder in the data directory with the backup's configuration, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub struct RestoreOptions {
    /// Moves existing data aside.
    pub force: bool,
    /// Restores no secrets.
    pub new_identity: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "{} already has a database; --force moves it aside and deletes nothing",
        .0.display()
    )]
    Occupied(PathBuf),
    #[error(
        "{} belongs to the database in use here; restore a file written by `nostr-gateway backup`",
        .0.display()
    )]
    InUse(PathBuf),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(
        "nothing was changed: the gateway could not start with this backup: {0}. Stop the gateway, \
         restore, and put the right key in place before starting it"
    )]
    Secrets(#[from] SecretsError),
    #[error("cannot change the data directory {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "cannot finish the restore in {}: {error}; close other programs that use its files. The next \
         start of the gateway puts the backup in place",
        path.display()
    )]
    Unfinished { path: PathBuf, error: io::Error },
}

/// A verified backup, unpacked into a new folder in the data directory.
#[derive(Debug)]
pub struct Prepared {
    events: u64,
    topic_files: u64,
    files: Vec<String>,
    left_topics: Vec<String>,
    configuration: Option<String>,
    /// The name of the folder for the existing data.
    before: String,
    unpacked: Unpacked,
}

/// The folder with the unpacked files. Dropping this deletes it, unless the files were put in place.
#[derive(Debug)]
struct Unpacked(PathBuf);

impl Drop for Unpacked {
    fn drop(&mut self) {
        // After a successful restore the folder no longer exists. If it cannot be deleted it does no harm:
        // the next restore starts with an empty one.
        let _ = replace::discard(&self.0);
    }
}

impl Prepared {
    /// Schedules the replacement of the existing data: it happens the next time the data directory is opened.
    /// Call this when nothing uses the data any more.
    ///
    /// # Errors
    /// When the decision cannot be saved. Then the existing data stays.
    pub fn decide(self, data_dir: &DataDir) -> Result<(), RestoreError> {
        let path = data_dir.path();
        let failed = |error| RestoreError::Io { path: path.to_owned(), error };
        replace::schedule(path, &self.before).map_err(failed)
    }
}

/// Restores a backup into a data directory that nothing else uses. The existing data is moved aside only
/// after the whole backup has been verified and copied. Blocks.
///
/// # Errors
/// When there is existing data and `force` is not set, or when the backup is damaged.
pub fn restore(
    data_dir: &DataDir,
    file: &Path,
    options: RestoreOptions,
    mut progress: impl FnMut(u64, u64),
) -> Result<Restored, RestoreError> {
    let path = data_dir.path();
    let prepared = prepare(path, file, options, |done, of| {
        progress(done, of);
        ControlFlow::Continue(())
    })?;
    let failed = |error| {
        let path = path.to_owned();
        if replace::is_begun(&path) {
            RestoreError::Unfinished { path, error }
        } else {
            RestoreError::Io { path, error }
        }
    };
    let before = replace::commit(path, &prepared.before).map_err(failed)?;
    Ok(Restored {
        events: prepared.events,
        topic_files: prepared.topic_files,
        files: prepared.files,
        before,
        left_topics: prepared.left_topics,
        configuration: prepared.configuration,
    })
}

/// Verifies and unpacks a backup without changing the existing data.
fn prepare(
    path: &Path,
    file: &Path,
    RestoreOptions { force, new_identity }: RestoreOptions,
    progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Prepared, RestoreError> {
    if sqlite::is_live(path, file) {
        return Err(RestoreError::InUse(file.to_owned()));
    }
    if !force && path.join("gateway.db").exists() {
        return Err(RestoreError::Occupied(path.to_owned()));
    }
    let new = replace::begin(path);
    let new = new.map_err(|error| RestoreError::Io { path: path.to_owned(), error })?;
    let unpacked = Unpacked(new);
    let (events, topic_files, mut files) = backup::unpack(file, &unpacked.0, progress)?;
    let left_topics =
        if new_identity { backup::remove_identity(&unpacked.0, &mut files)? } else { Vec::new() };

    // Each restore has its own folder, because the gateway may use the files of an earlier one.
    let has_configuration =
        files.extract_if(.., |name| name.starts_with(CONFIGURATION)).count() > 0;
    let configuration =
        has_configuration.then(|| replace::unused_name(path, configuration::FOLDER_PREFIX));
    if let Some(name) = &configuration {
        let failed = |error| RestoreError::Io { path: path.to_owned(), error };
        crate::filesystem::rename(unpacked.0.join(CONFIGURATION), unpacked.0.join(name))
            .map_err(failed)?;
        if !new_identity {
            crate::filesystem::write(&unpacked.0.join(configuration::MARKER), name.as_bytes())
                .map_err(failed)?;
        }
    }

    let before = replace::unused_name(path, replace::BEFORE_RESTORE);
    carry_over::schedule(path, &unpacked.0, &before)
        .map_err(|error| RestoreError::Io { path: path.to_owned(), error })?;
    Ok(Prepared { events, topic_files, files, left_topics, configuration, before, unpacked })
}
