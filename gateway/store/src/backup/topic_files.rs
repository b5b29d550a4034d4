//! Copies the files of private topics into a backup and out of it, in chunks.
//!
//! A backup is one SQLite file. Its table `backup_chunks` has the files, so that no file has to fit into memory.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use nostr_gateway_pipeline::traits::files::{FOLDER, FileHash};
use nostr_gateway_protocol::hex;
use rusqlite::Connection;
use sha2::{Digest, Sha256};

use super::BackupError;
use crate::database::sqlite;

const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct ListedFile {
    pub hash: FileHash,
    pub path: PathBuf,
    pub size: u64,
}

#[derive(Default)]
pub(super) struct Added {
    pub count: u64,
    /// The names of the files that were skipped.
    pub damaged: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PutError {
    #[error("cancelled")]
    Cancelled,
    #[error(transparent)]
    Database(#[from] rusqlite::Error),
}

/// Lists the completely transferred files of a data directory, with their sizes. Skips links, which may lead to a
/// live database.
pub(crate) fn list(data_dir: &Path) -> io::Result<Vec<ListedFile>> {
    let entries = match fs::read_dir(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let files = entries.into_iter().filter_map(|entry| {
        let size = entry.metadata().ok().filter(fs::Metadata::is_file)?.len();
        let hash = hex::decode(entry.file_name().to_str()?)?;
        Some(ListedFile { hash, path: entry.path(), size })
    });
    Ok(files.collect())
}

/// Passes a file to `each`, in at least one chunk. Returns its hash, or `None` if it cannot be read.
pub(crate) fn read<E>(
    path: &Path,
    mut each: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Option<FileHash>, E> {
    #[allow(clippy::disallowed_methods, reason = "not a database: a result of `list`")]
    let Ok(file) = File::open(path) else { return Ok(None) };
    let mut digest = Sha256::new();
    let mut chunk = Vec::new();
    while let Ok(length) = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk) {
        digest.update(&chunk);
        each(&chunk)?;
        if (length as u64) < CHUNK_BYTES {
            return Ok(Some(digest.finalize().into()));
        }
        chunk.clear();
    }
    Ok(None)
}

/// Adds files to a backup, except damaged ones. `progress` gets the size of each chunk, and can cancel.
pub(super) fn put(
    backup: &mut Connection,
    files: &[ListedFile],
    mut progress: impl FnMut(u64) -> ControlFlow<()>,
) -> Result<Added, PutError> {
    backup.execute_batch(
        "CREATE TABLE backup_chunks (hash BLOB NOT NULL, number INTEGER NOT NULL, \
         content BLOB NOT NULL, PRIMARY KEY (hash, number)) STRICT",
    )?;
    let mut added = Added::default();
    for ListedFile { hash, path, .. } in files {
        // It is rolled back if the file turns out to be damaged.
        let transaction = backup.transaction()?;
        let mut number = 0_i64;
        let actual_hash = read(path, |chunk| {
            transaction
                .execute("INSERT INTO backup_chunks VALUES (?1, ?2, ?3)", (hash, number, chunk))?;
            number += 1;
            progress(chunk.len() as u64).continue_value().ok_or(PutError::Cancelled)
        })?;
        if actual_hash == Some(*hash) {
            transaction.commit()?;
            added.count += 1;
            continue;
        }
        let was_deleted_during_backup = !path.exists();
        if !was_deleted_during_backup {
            added.damaged.push(hex::encode(hash));
        }
    }
    Ok(added)
}

/// Verifies the files in a backup, and writes them into `directory`. Returns their number. The `restored` database is
/// a copy of the backup, so the files are removed from it.
pub(super) fn take(
    backup_path: &Path,
    backup: &Connection,
    restored: &Connection,
    directory: &Path,
    mut progress: impl FnMut() -> ControlFlow<()>,
) -> Result<u64, BackupError> {
    let folder = directory.join(FOLDER);
    let damaged = |why: String| BackupError::Damaged { path: backup_path.to_owned(), why };
    let unread = |error: rusqlite::Error| damaged(error.to_string());
    let unwritten = |error: io::Error| BackupError::Write { path: folder.clone(), error };
    if !backup.table_exists(None::<&str>, "backup_chunks").map_err(unread)? {
        return Ok(0);
    }
    // The database shrinks first, so that the disk needs space for the files only once.
    restored
        .execute_batch("DROP TABLE backup_chunks")
        .and_then(|()| restored.pragma_query(None, "incremental_vacuum", |_| Ok(())))
        .map_err(|error| BackupError::Copy { path: directory.to_owned(), error })?;
    fs::create_dir(&folder).map_err(unwritten)?;
    let mut hashes = backup.prepare("SELECT DISTINCT hash FROM backup_chunks").map_err(unread)?;
    let sql = "SELECT content FROM backup_chunks WHERE hash = ?1 ORDER BY number";
    let mut chunks = backup.prepare(sql).map_err(unread)?;
    let mut count = 0;
    for hash in hashes.query_map([], |row| row.get::<_, FileHash>(0)).map_err(unread)? {
        progress().continue_value().ok_or(BackupError::GivenUp)?;
        let hash = hash.map_err(unread)?;
        let mut digest = Sha256::new();
        let name = hex::encode(&hash);
        #[allow(clippy::disallowed_methods, reason = "not a database: the file is new")]
        let mut file = File::create_new(folder.join(&name)).map_err(unwritten)?;
        for chunk in chunks.query_map([hash], |row| row.get::<_, Vec<u8>>(0)).map_err(unread)? {
            let chunk = chunk.map_err(unread)?;
            digest.update(&chunk);
            file.write_all(&chunk).map_err(unwritten)?;
        }
        if FileHash::from(digest.finalize()) != hash {
            return Err(damaged(format!("the file {name} does not match its hash")));
        }
        sqlite::flush(&file).map_err(unwritten)?;
        count += 1;
    }
    sqlite::flush_folder(&folder).map_err(unwritten)?;
    Ok(count)
}
