//! Opens the connections of the writer and the reader threads, and upgrades data from earlier versions.

use std::path::Path;

use nostr_gateway_protocol::Event;
use rusqlite::{Connection, OpenFlags, OptionalExtension, params};

use super::{
    maintenance,
    open::{self, OpenError},
    sqlite,
    tag_keys::tag_keys,
    write::{deletion_requests, page_cache::PageCache},
};
use crate::sqlite::BUSY_TIMEOUT;

/// Connections for reader threads: one for long queries of clients, one for reconciliation with peers, three
/// for everything else. Pipeline workers open their own.
const READERS: usize = 5;

/// Opens the writer's connection and those of the reader threads.
pub(super) fn open(path: &Path) -> Result<(Connection, Vec<Connection>), OpenError> {
    let failed = |error: rusqlite::Error| OpenError::sqlite(path, &error);
    let mut write = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )
    .map_err(failed)?;
    write.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
    write.pragma_update(None, "journal_mode", "WAL").map_err(failed)?;
    // The writer syncs the log itself (`wal_sync::WalSync`).
    write.pragma_update(None, "synchronous", "NORMAL").map_err(failed)?;
    sqlite::flush_checkpoints(&write).map_err(failed)?;
    PageCache::configure(&write).map_err(failed)?;
    write
        .pragma_update(None, "journal_size_limit", maintenance::MAX_LOG_FILE_BYTES)
        .map_err(failed)?;
    maintenance::shrink_at_start(&write).map_err(failed)?;
    // The checkpoint thread does it.
    write.pragma_update(None, "wal_autocheckpoint", 0).map_err(failed)?;
    write.set_prepared_statement_cache_capacity(64);
    fill_tags(&mut write).map_err(failed)?;
    deletion_requests::apply_stored_requests(&mut write).map_err(failed)?;
    let read =
        (0..READERS).map(|_| open::reader(path)).collect::<Result<_, _>>().map_err(failed)?;
    Ok((write, read))
}

/// The value of `tags_version` in the table `state` when the tag index matches [`tag_keys`].
const TAGS_VERSION: i64 = 1;

/// Rebuilds the tag index of a file from an earlier version. Runs once, in one transaction.
pub(super) fn fill_tags(connection: &mut Connection) -> Result<(), rusqlite::Error> {
    let version: Option<i64> = connection
        .query_row("SELECT value FROM state WHERE name = 'tags_version'", [], |row| row.get(0))
        .optional()?;
    if version == Some(TAGS_VERSION) {
        return Ok(());
    }
    let transaction = connection.transaction()?;
    transaction.execute("DELETE FROM tags", [])?;
    {
        let mut events = transaction.prepare("SELECT row, json FROM events ORDER BY row")?;
        let mut insert =
            transaction.prepare("INSERT INTO tags (key, created_at, event) VALUES (?1, ?2, ?3)")?;
        let mut rows = events.query([])?;
        while let Some(found) = rows.next()? {
            let row: i64 = found.get(0)?;
            let Ok(event) = Event::parse(found.get_ref(1)?.as_str()?) else { continue };
            for key in tag_keys(&event) {
                insert.execute(params![key, event.created_at.cast_signed(), row])?;
            }
        }
    }
    transaction.execute(
        "INSERT OR REPLACE INTO state (name, value) VALUES ('tags_version', ?1)",
        [TAGS_VERSION],
    )?;
    transaction.commit()
}
