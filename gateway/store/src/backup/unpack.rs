//! Checks a backup, and unpacks it into a directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    ops::ControlFlow,
    path::{Component, Path},
};

use rusqlite::{Connection, OptionalExtension};
use sha2::{Digest, Sha256};

use super::{BackupError, BackupFile, CONFIGURATION, TABLE, copy_all, topic_files};
use crate::database::{damage, sqlite};

/// The files with the secrets of a gateway.
const SECRETS: [&str; 3] = ["secrets.age", "secrets.key", "keyring.json"];

/// Restores a backup into an empty directory, after checking its integrity and version. Also accepts the
/// database of another data directory. Returns the numbers of events and of files of private topics, and the
/// names of the other files. Blocks.
///
/// The file must not be a live one ([`sqlite::is_live`]).
///
/// # Errors
/// When the file is not a valid backup or the directory cannot be written, or when `progress`, which gets
/// numbers of bytes, cancels.
pub fn unpack(
    file: &Path,
    directory: &Path,
    mut progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<(u64, u64, Vec<String>), BackupError> {
    let no_backup =
        |why: rusqlite::Error| BackupError::NotOne { path: file.to_owned(), why: why.to_string() };
    let database = directory.join("gateway.db");
    let uncopied = |error| BackupError::Copy { path: database.clone(), error };
    can_read(file).map_err(|error| BackupError::Read { path: file.to_owned(), error })?;
    let source = sqlite::open_foreign(file).map_err(no_backup)?;
    check_version(file, &source)?;
    let mut copy = Connection::open(&database).map_err(uncopied)?;
    let mut size = 0;
    let events = copy_all(&source, &mut copy, &mut |done: u64, of: u64| {
        size = of;
        progress(done, of)
    });
    let events = events.map_err(|error| match error {
        None => BackupError::GivenUp,
        Some(error) if is_about_the_disk(&error) => uncopied(error),
        Some(error) => no_backup(error),
    })?;
    // Check the copy and not the file, because the copy is what will be used.
    let damaged = |why: String| BackupError::Damaged { path: file.to_owned(), why };
    let finding = damage::first_finding(&copy, "integrity_check");
    if let Some(finding) = finding.map_err(|error| damaged(error.to_string()))? {
        return Err(damaged(finding));
    }
    damage::check_events(&copy).map_err(|error| damaged(error.to_string()))?;
    let entries = take_files(&copy).map_err(|error| damaged(error.to_string()))?;
    let entries =
        entries.ok_or_else(|| damaged("the checksum of a file does not match".to_owned()))?;
    let topic_files = topic_files::take(file, &source, &copy, directory, || progress(size, size))?;
    copy.close().map_err(|(_, error)| uncopied(error))?;
    let (mut names, mut folders) = (Vec::new(), BTreeSet::new());
    for entry in entries {
        if !is_ours(&entry.name) {
            let why = format!("unexpected file {:?}", entry.name);
            return Err(BackupError::NotOne { path: file.to_owned(), why });
        }
        let path = directory.join(&entry.name);
        let within = |folder: &&Path| folder.starts_with(directory);
        folders.extend(path.ancestors().skip(1).take_while(within).map(Path::to_owned));
        place(&path, &entry).map_err(|error| BackupError::Write { path, error })?;
        names.push(entry.name);
    }
    // A new file is durable only after its folder is synced.
    for path in folders {
        sqlite::flush_folder(&path).map_err(|error| BackupError::Write { path, error })?;
    }
    Ok((events, topic_files, names))
}

/// Takes the identity out of an unpacked backup: deletes its secrets, also from `files`, and leaves its private
/// topics, whose rosters list the old endpoint. Returns the names of these. Blocks.
///
/// The secrets are not opened and changed, because entries in a keyring may be those of a running gateway.
///
/// # Errors
/// When the directory cannot be written.
pub fn remove_identity(
    directory: &Path,
    files: &mut Vec<String>,
) -> Result<Vec<String>, BackupError> {
    for name in files.extract_if(.., |name| SECRETS.contains(&name.as_str())) {
        let path = directory.join(name);
        fs::remove_file(&path).map_err(|error| BackupError::Write { path, error })?;
    }
    let path = directory.join("gateway.db");
    leave_private_topics(&path).map_err(|error| BackupError::Copy { path, error })
}

fn leave_private_topics(database: &Path) -> rusqlite::Result<Vec<String>> {
    let mut database = Connection::open(database)?;
    if !database.table_exists(None::<&str>, "private_topics")? {
        return Ok(Vec::new());
    }
    let transaction = database.transaction()?;
    let left = transaction
        .prepare("UPDATE private_topics SET is_left = 1 WHERE NOT is_left RETURNING name")?
        .query_map([], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    transaction.commit()?;
    Ok(left)
}

/// Finds out why a file cannot be read, which SQLite does not report. Does not open the file, because closing
/// it could release SQLite's locks.
fn can_read(file: &Path) -> io::Result<()> {
    fs::metadata(file)?;
    #[cfg(unix)]
    rustix::fs::access(file, rustix::fs::Access::READ_OK)?;
    Ok(())
}

/// Whether a copy has failed for a reason that says nothing about the backup.
fn is_about_the_disk(error: &rusqlite::Error) -> bool {
    use rusqlite::ErrorCode::{DiskFull, SystemIoFailure};
    matches!(error.sqlite_error_code(), Some(DiskFull | SystemIoFailure))
}

/// Accepts a database if this version knows all of its migrations: it may be older, but not newer.
fn check_version(file: &Path, source: &Connection) -> Result<(), BackupError> {
    let not_one = |why: String| BackupError::NotOne { path: file.to_owned(), why };
    let known: BTreeMap<i64, Vec<u8>> = super::open::migrations()
        .iter()
        .map(|migration| (migration.version, migration.checksum.to_vec()))
        .collect();
    let applied = || -> rusqlite::Result<Vec<(i64, Vec<u8>)>> {
        let mut statement = source.prepare(
            "SELECT version, checksum FROM _sqlx_migrations WHERE success ORDER BY version",
        )?;
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        rows.collect()
    };
    let applied = applied().map_err(|error| not_one(error.to_string()))?;
    if applied.is_empty() {
        return Err(not_one("its database is empty".to_owned()));
    }
    for (version, checksum) in applied {
        if known.get(&version) != Some(&checksum) {
            return Err(BackupError::OtherVersion { path: file.to_owned(), version });
        }
    }
    Ok(())
}

/// Reads the files from the copy and drops their table there. `None` if one is damaged.
fn take_files(copy: &Connection) -> rusqlite::Result<Option<Vec<BackupFile>>> {
    let table_exists: Option<i64> = copy
        .query_row("SELECT 1 FROM sqlite_master WHERE name = ?1", [TABLE], |row| row.get(0))
        .optional()?;
    if table_exists.is_none() {
        return Ok(Some(Vec::new()));
    }
    let entries = {
        let select = format!("SELECT name, mode, content, sha256 FROM {TABLE}");
        let mut statement = copy.prepare(&select)?;
        let rows = statement.query_map([], |row| {
            let entry = BackupFile { name: row.get(0)?, mode: row.get(1)?, content: row.get(2)? };
            let is_whole = row.get_ref(3)?.as_blob()? == Sha256::digest(&entry.content).as_slice();
            Ok(is_whole.then_some(entry))
        })?;
        rows.collect::<rusqlite::Result<_>>()?
    };
    copy.execute_batch(&format!("DROP TABLE {TABLE}"))?;
    Ok(entries)
}

/// Whether a backup may contain this file. Backups are untrusted, so only files that belong in a data
/// directory are written.
fn is_ours(name: &str) -> bool {
    let mut parts = Path::new(name).components();
    let Some(Component::Normal(first)) = parts.next() else { return false };
    let rest: Vec<_> = parts.collect();
    match first.to_str() {
        Some("secrets.age" | "secrets.key" | "keyring.json" | "grants.toml") => rest.is_empty(),
        Some("plugins" | CONFIGURATION) => {
            !rest.is_empty() && rest.iter().all(|part| matches!(part, Component::Normal(_)))
        }
        _ => false,
    }
}

fn place(path: &Path, entry: &BackupFile) -> io::Result<()> {
    use io::Write as _;
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    #[allow(clippy::disallowed_methods, reason = "not a database: the file is new")]
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, entry.mode & 0o700);
    let mut file = options.open(path)?;
    file.write_all(&entry.content)?;
    sqlite::flush(&file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_a_data_directory_are_restored() {
        for name in ["secrets.age", "grants.toml", "plugins/a/plugin.toml", "plugins/x"] {
            assert!(is_ours(name), "{name}");
        }
        for name in [
            "",
            ".",
            "plugins",
            "gateway.db",
            "lock",
            "/etc/passwd",
            "../secrets.age",
            "plugins/../lock",
            "plugins/../../x",
            "secrets.age/x",
            "config.toml",
        ] {
            assert!(!is_ours(name), "{name}");
        }
    }
}
