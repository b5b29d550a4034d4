//! Reclaims the space of removed events.
//!
//! SQLite reuses the pages of removed events, so the file of a database under retention stops growing. If
//! much of the file is free, it is returned to the file system in small steps between the commits
//! ([`shrink`], an incremental vacuum). For this, SQLite records the owner of each page, which costs 6 % of
//! all writing. A file from a version without this is rewritten at startup once most of it is free
//! ([`shrink_at_start`]). There are no statistics for SQLite's query planner, because every query names its
//! index.

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::StoreError;
use rusqlite::Connection;

use crate::{
    memory::topic_versions::ChangeTracker,
    write::queue::{WriteCommand, WriteQueue},
};

/// Size of the database file, in bytes.
pub(super) struct FileSize {
    pub pages: u64,
    /// Size of the unused pages.
    pub free: u64,
}

impl FileSize {
    pub fn used(&self) -> u64 {
        self.pages.saturating_sub(self.free)
    }
}

pub(super) fn file_size(connection: &Connection) -> rusqlite::Result<FileSize> {
    let read = |name: &str| -> rusqlite::Result<u64> {
        let value: i64 = connection
            .prepare_cached(&format!("PRAGMA {name}"))?
            .query_row([], |row| row.get(0))?;
        Ok(value.unsigned_abs())
    };
    let page = read("page_size")?;
    Ok(FileSize { pages: read("page_count")? * page, free: read("freelist_count")? * page })
}

/// Free bytes from which on compaction is worthwhile.
pub(super) const MIN_FREE_BYTES: u64 = 64 << 20;

/// Pages returned per writer command, so that a commit waits only a few milliseconds for it.
const STEP_PAGES: u64 = 256;
/// Value of `auto_vacuum` with which a file can shrink while it is in use: 2 is `INCREMENTAL`.
const CAN_SHRINK: i64 = 2;

fn can_shrink(connection: &Connection) -> rusqlite::Result<bool> {
    let mode: i64 = connection.query_row("PRAGMA auto_vacuum", [], |row| row.get(0))?;
    Ok(mode == CAN_SHRINK)
}

/// Whether enough is free to justify the writing. A database under retention frees and uses about the same
/// amount and is not compacted.
fn is_worth_shrinking(size: &FileSize, least: u64) -> bool {
    size.free >= least && size.free >= size.used() / 2
}

/// Moves pages from the end of the file to free ones, step by step, until only an eighth of the used size is
/// free or `rest` returns false. Starts earlier for a file larger than `max`. Returns the number of bytes by
/// which the file shrank.
///
/// # Errors
/// When the database cannot be read or written.
pub(super) fn shrink(
    connection: &Connection,
    writes: &WriteQueue,
    least: u64,
    max: u64,
    mut rest: impl FnMut(Duration) -> bool,
) -> Result<u64, StoreError> {
    let before = file_size(connection)?;
    let enough = before.used() / 8;
    let is_too_large = before.pages > max && before.free > enough;
    if !(is_too_large || is_worth_shrinking(&before, least)) || !can_shrink(connection)? {
        return Ok(0);
    }
    loop {
        let started = Instant::now();
        let step = |database: &Connection, _: &ChangeTracker| {
            // The pragma returns a row per page, and works only as far as they are read.
            let pragma = format!("PRAGMA incremental_vacuum({STEP_PAGES})");
            let mut pages = database.prepare_cached(&pragma)?;
            let mut pages = pages.query([])?;
            while pages.next()?.is_some() {}
            Ok(0)
        };
        writes.send_and_wait(|answer| WriteCommand::Run(Box::new(step), answer))?;
        let now = file_size(connection)?;
        if now.free <= enough || !rest(started.elapsed()) {
            return Ok(before.pages.saturating_sub(now.pages));
        }
    }
}

/// Rewrites a file of which at least half is free, if it cannot shrink while it is in use. Takes seconds per
/// gigabyte of remaining data. Afterwards the file can shrink while in use.
pub(crate) fn shrink_at_start(connection: &Connection) -> rusqlite::Result<()> {
    let size = file_size(connection)?;
    if size.free >= MIN_FREE_BYTES && size.free >= size.used() && !can_shrink(connection)? {
        tracing::info!(bytes = size.pages, free = size.free, "compacting the database");
        // VACUUM temporarily needs as much space again. The pragma must come first, because it determines the
        // layout of the new file.
        connection.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
        if let Err(error) = connection.execute_batch("VACUUM") {
            tracing::warn!(%error, "compaction failed; the database keeps its size");
        }
    }
    Ok(())
}

/// Rows of `joins` checked per round.
const ROWS_PER_STEP: i64 = 5_000;
/// Reads some rows, with whether their events still exist.
pub(crate) const JOINS_SQL: &str = "SELECT seq, EXISTS (SELECT 1 FROM events WHERE row = joins.event) \
     FROM joins WHERE seq > ?1 ORDER BY seq LIMIT ?2";
/// Pause between two passes.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(3_600);

/// A pass through the table `joins`, which deletes log entries of removed events.
#[derive(Default)]
pub(super) struct Joins {
    reached: i64,
    finished: Option<Instant>,
}

impl Joins {
    /// Runs one step of the pass.
    pub fn clean(
        &mut self,
        connection: &Connection,
        writes: &WriteQueue,
    ) -> Result<(), StoreError> {
        if self.finished.is_some_and(|finished| finished.elapsed() < MIN_PASS_INTERVAL) {
            return Ok(());
        }
        let mut statement = connection.prepare_cached(JOINS_SQL)?;
        let seen: Vec<(i64, bool)> = statement
            .query_map([self.reached, ROWS_PER_STEP], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<rusqlite::Result<_>>()?;
        match seen.last() {
            Some((last, _)) => (self.reached, self.finished) = (*last, None),
            None => (self.reached, self.finished) = (0, Some(Instant::now())),
        }
        let gone: Vec<i64> =
            seen.into_iter().filter(|(_, held)| !held).map(|(seq, _)| seq).collect();
        if gone.is_empty() {
            return Ok(());
        }
        let delete = move |database: &Connection, _: &ChangeTracker| {
            let mut delete = database.prepare_cached("DELETE FROM joins WHERE seq = ?1")?;
            for seq in &gone {
                delete.execute([seq])?;
            }
            Ok(gone.len() as u64)
        };
        let removed = writes.send_and_wait(|answer| WriteCommand::Run(Box::new(delete), answer))?;
        tracing::debug!(removed, "deleted log entries of removed events");
        Ok(())
    }
}
