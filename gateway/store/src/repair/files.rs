//! Moves aside the files of private topics that are damaged, or that the new database does not list.
//!
//! The gateway would delete a file that the database does not list, and it may be the last copy.

use std::{collections::HashSet, fs, io, path::Path};

use nostr_gateway_pipeline::traits::files::{FOLDER, FileHash};
use nostr_gateway_protocol::hex;
use nostr_gateway_sys::filesystem::rename;
use rusqlite::Connection;

use crate::backup::{topic_files, topic_files::ListedFile};

/// The files that the repaired database still lists. A row that cannot be read is skipped.
pub(super) fn kept(database: &mut Connection) -> rusqlite::Result<HashSet<FileHash>> {
    let sql = "SELECT hash FROM file_uploads UNION SELECT hash FROM file_topics";
    database
        .prepare(sql)?
        .query_map([], |row| Ok(row.get::<_, FileHash>(0).ok()))?
        .filter_map(Result::transpose)
        .collect()
}

/// Numbers of files.
#[derive(Default)]
pub(super) struct CheckedFiles {
    pub intact: u64,
    pub moved: u64,
}

/// Moves all files but the intact ones in `kept` into the folder `before`. Blocks.
pub(super) fn move_aside(
    data_dir: &Path,
    before: &Path,
    kept: &HashSet<FileHash>,
) -> io::Result<CheckedFiles> {
    let aside = before.join(FOLDER);
    let hash_of = |path: &Path| topic_files::read::<io::Error>(path, |_chunk| Ok(()));
    let mut checked = CheckedFiles::default();
    for ListedFile { hash, path, .. } in topic_files::list(data_dir)? {
        if kept.contains(&hash) && hash_of(&path)? == Some(hash) {
            checked.intact += 1;
        } else {
            fs::create_dir_all(&aside)?;
            rename(&path, aside.join(hex::encode(&hash)))?;
            checked.moved += 1;
        }
    }
    Ok(checked)
}
