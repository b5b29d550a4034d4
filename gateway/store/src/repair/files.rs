//! Moves aside the files of private topics that are damaged, or that the new database does not list.

use std::{collections::HashSet, fs, io, path::Path};

use nostr_gateway_pipeline::files::{FOLDER, FileHash};
use nostr_gateway_protocol::hex;
use nostr_gateway_sys::files::rename;
use rusqlite::Connection;

use crate::backup::topic_files;

/// Returns the files that have not lost the rows that keep them.
pub(super) fn kept(database: &mut Connection) -> rusqlite::Result<HashSet<FileHash>> {
    let sql = "SELECT hash FROM file_uploads UNION SELECT hash FROM file_topics";
    database
        .prepare(sql)?
        .query_map([], |row| Ok(row.get::<_, FileHash>(0).ok()))?
        .filter_map(Result::transpose)
        .collect()
}

/// Returns the numbers of files that stay, and that were moved. Blocks.
pub(super) fn move_aside(
    data_dir: &Path,
    before: &Path,
    kept: &HashSet<FileHash>,
) -> io::Result<(u64, u64)> {
    let (aside, mut sound, mut moved) = (before.join(FOLDER), 0, 0);
    for (hash, path, _) in topic_files::list(data_dir)? {
        if kept.contains(&hash) && topic_files::read::<io::Error>(&path, |_| Ok(()))? == Some(hash)
        {
            sound += 1;
        } else {
            fs::create_dir_all(&aside)?;
            rename(&path, aside.join(hex::encode(&hash)))?;
            moved += 1;
        }
    }
    Ok((sound, moved))
}
