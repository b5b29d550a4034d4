//! Opens the connections of the writer and the reader threads, and upgrades data from earlier versions.

use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use super::{
    open::{self, OpenError},
    sqlite::{self, BUSY_TIMEOUT},
};
use crate::{
    maintenance, tag_index,
    write::{deletion_requests, page_cache::PageCache},
};

/// Connections for reader threads: one for long queries of clients, one for reconciliation with peers, three
/// for everything else. Pipeline workers open their own.
const READERS: usize = 5;

/// Opens the writer's connection and those of the reader threads.
pub(crate) fn open(path: &Path) -> Result<(Connection, Vec<Connection>), OpenError> {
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
    // The checkpoint thread does it. Before the first write, because SQLite ignores a failure of an automatic one.
    write.pragma_update(None, "wal_autocheckpoint", 0).map_err(failed)?;
    maintenance::shrink_at_start(&write).map_err(failed)?;
    sqlite::reuse_statements(&write).map_err(failed)?;
    tag_index::fill_if_missing(&mut write).map_err(failed)?;
    deletion_requests::apply_stored_requests(&mut write).map_err(failed)?;
    let read =
        (0..READERS).map(|_| open::reader(path)).collect::<Result<_, _>>().map_err(failed)?;
    Ok((write, read))
}
