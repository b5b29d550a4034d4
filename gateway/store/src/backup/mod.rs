//! Backup and restore. A backup is one SQLite file: a snapshot of the database, plus tables with the
//! files that belong to it.

pub(crate) mod topic_files;
mod unpack;

use std::{
    ffi::OsString,
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{StoreError, traits::files::FOLDER};
use rusqlite::{
    Connection,
    backup::{Backup, StepResult},
    params,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tempfile::TempPath;

use crate::database::{damage, open, sqlite};
pub use crate::{repair::pages::has_all_pages, write::disk_space::space_for_backup};
use topic_files::{Added, PutError};
pub use unpack::{remove_identity, unpack};

/// Pages copied per step: 4 MiB.
const STEP: i32 = 1_024;
/// How long another program may block the copy.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// The table with the files. Databases in use do not have it.
const TABLE: &str = "backup_files";

/// The folder of a backup with the configuration, and the files that it names.
pub const CONFIGURATION: &str = "configuration";

/// A file that is saved with the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFile {
    /// Relative to the data directory.
    pub name: String,
    /// Unix permissions.
    pub mode: u32,
    pub content: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    pub events: u64,
    /// Size of the whole file.
    pub bytes: u64,
    pub topic_files: u64,
    /// The files of private topics that were skipped.
    pub damaged_files: Vec<String>,
}

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{} already exists; choose another file, or remove it", .0.display())]
    Exists(PathBuf),
    #[error("{} is a folder; name a new file in it, like gateway.backup", .0.display())]
    Folder(PathBuf),
    #[error("another backup is writing {}", .0.display())]
    Busy(PathBuf),
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot write {}: {error}; it needs as much free space as the database and its files", path.display())]
    Write { path: PathBuf, error: io::Error },
    #[error("cannot copy the database to {}: {error}", path.display())]
    Copy { path: PathBuf, error: rusqlite::Error },
    #[error("{} is not a nostr-gateway backup: {why}", path.display())]
    NotOne { path: PathBuf, why: String },
    #[error("{} is damaged, nothing was changed: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
    #[error(
        "{} was created by a different version of nostr-gateway (migration {version}); use that \
         version or a newer one",
        path.display()
    )]
    OtherVersion { path: PathBuf, version: i64 },
    #[error("no backup was written: {0}")]
    DamagedSource(StoreError),
    #[error("the backup was cancelled")]
    GivenUp,
}

/// A backup that has passed the check of a restore and is synced to disk, but has no name yet. It is deleted when
/// this is dropped.
#[must_use]
pub struct Draft {
    pub copied: Copied,
    partial: PartialFile,
}

impl Draft {
    /// Gives it its name, in the folder that it was written in. Blocks.
    ///
    /// # Errors
    /// When the file exists or cannot be written.
    pub fn publish(self, file: &Path) -> Result<Copied, BackupError> {
        self.name(file, publish)
    }

    /// Like [`Self::publish`], but it takes the place of a file with that name.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn replace(self, file: &Path) -> Result<Copied, BackupError> {
        self.name(file, |draft, file| draft.persist(file).map_err(|refused| refused.error))
    }

    fn name(
        self,
        file: &Path,
        rename: fn(TempPath, &Path) -> io::Result<()>,
    ) -> Result<Copied, BackupError> {
        let named =
            rename(self.partial.path, file).and_then(|()| sqlite::flush_folder(folder_of(file)));
        named.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => BackupError::Exists(file.to_owned()),
            _ => BackupError::Write { path: file.to_owned(), error },
        })?;
        Ok(self.copied)
    }
}

fn folder_of(file: &Path) -> &Path {
    match file.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// Writes a backup of the database as it is now, next to `file`. Commits continue meanwhile and are not included; only
/// the write-ahead log grows until the end. `others` is called after the copy and returns the files to include.
/// Only the owner can read the backup. Blocks.
///
/// # Errors
/// When the file exists or cannot be written, the database is damaged, or `progress`, which gets numbers of
/// bytes, cancels.
pub fn write<N>(
    data_dir: &Path,
    file: &Path,
    others: impl FnOnce() -> Result<(Vec<BackupFile>, N), BackupError>,
    mut progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<(Draft, N), BackupError> {
    let unwritten = |error| BackupError::Write { path: file.to_owned(), error };
    let uncopied = |error: rusqlite::Error| {
        if damage::is_corruption(&error) {
            BackupError::DamagedSource(error.into())
        } else {
            BackupError::Copy { path: file.to_owned(), error }
        }
    };
    if file.is_dir() {
        return Err(BackupError::Folder(file.to_owned()));
    }
    // SQLite would use a leftover log or journal of another file for the backup.
    let mut names = sqlite::names(file).into_iter().rev();
    if let Some(taken) = names.find(|path| fs::symlink_metadata(path).is_ok()) {
        return Err(BackupError::Exists(taken));
    }
    let draft = PartialFile::begin(data_dir, folder_of(file), file)?;
    let source = open::reader(&data_dir.join("gateway.db")).map_err(uncopied)?;
    let mut copy = sqlite::open_draft(&draft.path).map_err(uncopied)?;
    let mut size = 0;
    let mut copying = |done: u64, of: u64| {
        size = of;
        progress(done, of)
    };
    let events = copy_all(&source, &mut copy, &mut copying).map_err(|error| match error {
        Some(error) => uncopied(error),
        None => BackupError::GivenUp,
    })?;
    drop(source);
    let (entries, extra) = others()?;
    put_files(&mut copy, &entries).map_err(uncopied)?;
    // Pages are copied as they are, damaged or not.
    if let Some(finding) = damage::first_finding(&copy, "integrity_check").map_err(uncopied)? {
        return Err(BackupError::DamagedSource(StoreError::damaged(finding)));
    }
    damage::check_events(&copy).map_err(BackupError::DamagedSource)?;
    let files = topic_files::list(data_dir)
        .map_err(|error| BackupError::Read { path: data_dir.join(FOLDER), error })?;
    let total = size + files.iter().map(|file| file.size).sum::<u64>();
    let added = topic_files::put(&mut copy, &files, |bytes| {
        size += bytes;
        progress(size, total)
    });
    let Added { count: topic_files, damaged: damaged_files } =
        added.map_err(|error| match error {
            PutError::Cancelled => BackupError::GivenUp,
            PutError::Database(error) => uncopied(error),
        })?;
    if progress(total, total).is_break() {
        return Err(BackupError::GivenUp);
    }
    copy.close().map_err(|(_, error)| uncopied(error))?;
    sqlite::flush(&draft.file).map_err(unwritten)?;
    let bytes = draft.file.metadata().map_err(unwritten)?.len();
    let copied = Copied { events, bytes, topic_files, damaged_files };
    Ok((Draft { copied, partial: draft }, extra))
}

/// Gives the finished file its name without replacing another one.
fn publish(draft: TempPath, file: &Path) -> io::Result<()> {
    let Err(refused) = draft.persist_noclobber(file) else { return Ok(()) };
    if fs::symlink_metadata(file).is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    // Some network shares and memory cards support neither hard links nor a rename that does not replace.
    refused.path.persist(file).map_err(|refused| refused.error)
}

/// The partial file, `.NAME.….part` next to the final one. Only its owner can read it, and it is deleted when
/// this is dropped.
struct PartialFile {
    path: TempPath,
    /// SQLite has no locks on this file that closing it could release.
    file: fs::File,
    _note: Option<Note>,
}

/// Tells the next backup about a partial file whose writer was killed. It is a file in the data directory,
/// locked while the writer runs. The partial file itself is not locked: it may be on a network share, where
/// locks may be missing or block the writer itself.
struct Note {
    _path: TempPath,
    _lock: fs::File,
}

#[derive(Serialize, Deserialize)]
struct Noted {
    draft: PathBuf,
    file: PathBuf,
}

/// Prefix and suffix of the names of notes.
const NOTE: (&str, &str) = ("backup-", ".draft");

impl PartialFile {
    fn begin(data_dir: &Path, directory: &Path, file: &Path) -> Result<Self, BackupError> {
        let unwritten = |error| BackupError::Write { path: file.to_owned(), error };
        remove_stale_drafts(data_dir, directory, file)?;
        let mut prefix = OsString::from(".");
        prefix.push(file.file_name().unwrap_or_default());
        prefix.push(".");
        let draft = tempfile::Builder::new().prefix(&prefix).suffix(".part").tempfile_in(directory);
        let (draft, path) = draft.map_err(unwritten)?.into_parts();
        let noted = Noted { draft: path.to_path_buf(), file: file.to_owned() };
        // This may fail, for example when the disk is full. The backup continues, as it may be needed to fix
        // that.
        let note = Note::write(data_dir, &noted).inspect_err(
            |error| tracing::debug!(%error, "if this backup is killed, its partial file will remain"),
        );
        Ok(Self { path, file: draft, _note: note.ok() })
    }
}

impl Note {
    fn write(data_dir: &Path, noted: &Noted) -> io::Result<Self> {
        let (prefix, suffix) = NOTE;
        let note = tempfile::Builder::new().prefix(prefix).suffix(suffix).tempfile_in(data_dir)?;
        let (mut lock, path) = note.into_parts();
        lock.lock()?;
        serde_json::to_writer(&mut lock, noted)?;
        if cfg!(windows) {
            // There, an exclusive lock keeps the next backup from reading the note.
            lock.unlock()?;
            lock.lock_shared()?;
        }
        Ok(Self { _path: path, _lock: lock })
    }
}

/// Deletes partial files in this folder that killed backups of this data directory have left. Skips other
/// folders, because an unreachable network share would block.
fn remove_stale_drafts(data_dir: &Path, directory: &Path, file: &Path) -> Result<(), BackupError> {
    let (prefix, suffix) = NOTE;
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if !name.to_str().is_some_and(|name| name.starts_with(prefix) && name.ends_with(suffix)) {
            continue;
        }
        #[allow(clippy::disallowed_methods, reason = "not a database: a note")]
        let Ok(note) = fs::File::open(entry.path()) else { continue };
        let is_writing = note.try_lock().is_err();
        let noted = serde_json::from_reader::<_, Noted>(&note).ok();
        if noted.as_ref().is_some_and(|noted| noted.draft.parent() != Some(directory)) {
            continue;
        }
        if is_writing {
            match noted {
                Some(noted) if noted.file == file => {
                    return Err(BackupError::Busy(file.to_owned()));
                }
                _ => continue,
            }
        }
        let draft = noted.map_or(Ok(()), |noted| sqlite::remove(sqlite::names(&noted.draft)));
        if let Err(error) = draft.and_then(|()| fs::remove_file(entry.path())) {
            tracing::warn!(%error, "cannot delete the partial file of a killed backup");
        }
    }
    Ok(())
}

/// Copies one snapshot, however long it takes. Returns the number of events; `Err(None)` means that it was
/// cancelled.
fn copy_all(
    source: &Connection,
    copy: &mut Connection,
    progress: &mut impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<u64, Option<rusqlite::Error>> {
    // This transaction makes all steps see the same snapshot. Without it, each commit of the writer would
    // restart the copy.
    let snapshot = source.unchecked_transaction()?;
    let count = "SELECT count(*) FROM events";
    let events: i64 = snapshot.query_row(count, [], |row| row.get(0))?;
    let page: i64 = snapshot.query_row("PRAGMA page_size", [], |row| row.get(0))?;
    {
        let backup = Backup::new(&snapshot, copy)?;
        let mut moved = Instant::now();
        loop {
            let step = backup.step(STEP)?;
            let of = i64::from(backup.progress().pagecount);
            let done = of - i64::from(backup.progress().remaining);
            let bytes = |pages: i64| (pages * page).unsigned_abs();
            if progress(bytes(done), bytes(of)).is_break() {
                return Err(None);
            }
            match step {
                StepResult::Done => break,
                // No other process uses the new file, and readers of the old one are never locked out.
                StepResult::More => moved = Instant::now(),
                _ if moved.elapsed() > BUSY_TIMEOUT => {
                    let busy = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_BUSY);
                    return Err(Some(rusqlite::Error::SqliteFailure(busy, None)));
                }
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }
    // Makes it a single file that can be moved, without a write-ahead log.
    copy.pragma_update(None, "journal_mode", "MEMORY")?;
    Ok(events.unsigned_abs())
}

fn put_files(copy: &mut Connection, entries: &[BackupFile]) -> rusqlite::Result<()> {
    let transaction = copy.transaction()?;
    transaction.execute_batch(&format!(
        "CREATE TABLE {TABLE} (name TEXT PRIMARY KEY, mode INTEGER NOT NULL, content BLOB NOT NULL, \
         sha256 BLOB NOT NULL) STRICT"
    ))?;
    for BackupFile { name, mode, content } in entries {
        let insert =
            format!("INSERT INTO {TABLE} (name, mode, content, sha256) VALUES (?1, ?2, ?3, ?4)");
        // SQLite's integrity check does not cover the content of blobs.
        let digest = Sha256::digest(content);
        transaction.execute(&insert, params![name, mode, content, digest.as_slice()])?;
    }
    transaction.commit()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn partial_files_are_deleted_by_their_writer_or_the_next_backup() {
        let (data, place) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let begin =
            |name: &str| PartialFile::begin(data.path(), place.path(), &place.path().join(name));
        let draft = begin("x.backup").unwrap();
        let [name] = &names(place.path())[..] else { panic!("expected one file") };
        assert!(name.starts_with(".x.backup.") && name.ends_with(".part"), "{name}");
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(draft.file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        let second = begin("x.backup").map(drop).unwrap_err();
        assert!(matches!(second, BackupError::Busy(_)), "{second}");
        drop(begin("y.backup").unwrap());
        let left = names(place.path());
        assert_eq!(left, std::slice::from_ref(name), "the first one is still in progress");
        drop(draft);
        assert!(names(place.path()).is_empty() && names(data.path()).is_empty());

        // Simulate a killed process: the files remain, and the lock is released.
        let PartialFile { path, _note: note, .. } = begin("x.backup").unwrap();
        fs::write(sqlite::with_ending(&path, "-journal"), "left").unwrap();
        path.keep().unwrap();
        note.unwrap()._path.keep().unwrap();
        assert_eq!((names(place.path()).len(), names(data.path()).len()), (2, 1));
        let elsewhere = tempfile::tempdir().unwrap();
        drop(
            PartialFile::begin(data.path(), elsewhere.path(), &elsewhere.path().join("x")).unwrap(),
        );
        assert_eq!(names(place.path()).len(), 2, "other folders are skipped");
        drop(begin("y.backup").unwrap());
        assert!(names(place.path()).is_empty() && names(data.path()).is_empty());
    }

    #[test]
    fn a_backup_neither_replaces_nor_adopts_existing_files() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("x");
        for taken in ["x", "x-journal", "x-wal"] {
            fs::write(place.path().join(taken), "somebody's").unwrap();
            let others = || -> Result<_, BackupError> { panic!("nothing is copied") };
            let written =
                write::<()>(place.path(), &file, others, |_, _| ControlFlow::Continue(()));
            let refused = written.map(drop).unwrap_err().to_string();
            assert!(refused.contains(&format!("{taken} already exists")), "{refused}");
            assert_eq!(names(place.path()), [taken]);
            fs::remove_file(place.path().join(taken)).unwrap();
        }
        // The file was created while the backup was written.
        let draft = tempfile::NamedTempFile::new_in(place.path()).unwrap().into_temp_path();
        fs::write(&file, "somebody's").unwrap();
        assert_eq!(publish(draft, &file).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(names(place.path()), ["x"]);
    }
}
