//! Full-text search (NIP-50). The index is a separate file, which a thread of its own updates from the event
//! log, so that indexing is not part of the writer's transactions.

mod extract;
mod index;
mod indexer;
mod lag;
mod layout;
mod rank;
mod reader;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::Seq;
use nostr_gateway_protocol::search;
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, ffi};

use crate::database::damage;

pub(super) use extract::{Names, Text, is_indexed};
pub(super) use indexer::{IndexerConfig, IndexerHandle};
use lag::Lag;
pub(super) use rank::Rank;
pub(super) use reader::IndexReader;
#[cfg(test)]
pub(super) use reader::{PARTS, matches_sql, profiles_sql};

/// How long a search waits until the index is open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on idle connections that are reused.
const MAX_IDLE_CONNECTIONS: usize = 4;

/// The read side of the index. Cheap to clone.
#[derive(Clone)]
pub(super) struct Search(Arc<Shared>);

impl fmt::Debug for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Search").field(&self.0.path).finish()
    }
}

struct Shared {
    path: PathBuf,
    /// Changes when the file is rebuilt, which invalidates older connections.
    generation: AtomicU64,
    /// The last generation in which a search has found damage.
    damaged: AtomicU64,
    /// Log entries up to this position are indexed without delay.
    requested: AtomicU64,
    lag: Lag,
    idle: Mutex<Vec<(u64, Connection)>>,
}

impl Shared {
    /// Has a damaged index rebuilt. Returns the error for the search, which must not pass for damage of the
    /// database.
    fn failed(&self, generation: u64, error: rusqlite::Error) -> rusqlite::Error {
        if !damage::is_corruption(&error) {
            return error;
        }
        self.damaged.fetch_max(generation, Ordering::AcqRel);
        let why = "the search index is damaged and is being rebuilt; try again later";
        rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(why.to_owned()))
    }
}

impl Search {
    fn new(path: PathBuf) -> Self {
        Self(Arc::new(Shared {
            path,
            generation: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
            requested: AtomicU64::new(0),
            lag: Lag::default(),
            idle: Mutex::default(),
        }))
    }

    /// Opens the matches of a search, once the index has the events whose indexing was delayed.
    pub fn reader(
        &self,
        search: &search::Search,
        kinds: Option<&[u16]>,
    ) -> rusqlite::Result<IndexReader> {
        self.0.lag.wait_for_delayed(self.requested());
        let generation = self.0.generation.load(Ordering::Acquire);
        let reader = self.lend().and_then(|index| IndexReader::new(index, search, kinds));
        reader.map_err(|error| self.0.failed(generation, error))
    }

    /// Whether a search has found the open index damaged.
    fn is_damaged(&self) -> bool {
        self.0.damaged.load(Ordering::Acquire) == self.0.generation.load(Ordering::Acquire)
    }

    /// Ends the delay of the log entries up to `head`. Returns whether that is news to the indexing thread.
    pub fn request(&self, head: Seq) -> bool {
        self.0.requested.fetch_max(head, Ordering::AcqRel) < head
    }

    fn requested(&self) -> Seq {
        self.0.requested.load(Ordering::Acquire)
    }

    /// All log entries up to this position are searchable.
    pub fn cursor(&self) -> Seq {
        self.0.lag.cursor()
    }

    /// Whether it lacks so many events that it is still being built.
    pub fn is_far_behind(&self) -> bool {
        self.0.lag.now().0 >= indexer::FAR
    }

    /// The lag of the index, which can throttle the writer.
    pub fn lag(&self) -> &Lag {
        &self.0.lag
    }

    fn lend(&self) -> rusqlite::Result<PooledConnection> {
        // Right after the start, the index may not be open yet. Callers are on reader threads and may block.
        let started_at = Instant::now();
        while self.0.generation.load(Ordering::Acquire) == 0 && started_at.elapsed() < OPEN_TIMEOUT
        {
            std::thread::sleep(Duration::from_millis(2));
        }
        let generation = self.0.generation.load(Ordering::Acquire);
        let mut idle = self.0.idle.lock();
        idle.retain(|(of, _)| *of == generation);
        let connection = match idle.pop() {
            Some((_, connection)) => connection,
            None => index::reader(&self.0.path)?,
        };
        Ok(PooledConnection { connection: Some(connection), generation, shared: self.0.clone() })
    }
}

/// A pooled connection, returned to the pool when dropped.
pub(super) struct PooledConnection {
    /// `None` only while this is dropped.
    connection: Option<Connection>,
    generation: u64,
    shared: Arc<Shared>,
}

impl PooledConnection {
    fn failed(&self, error: rusqlite::Error) -> rusqlite::Error {
        self.shared.failed(self.generation, error)
    }
}

impl Deref for PooledConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("the connection is taken only on drop")
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        let mut idle = self.shared.idle.lock();
        if let Some(connection) = self.connection.take()
            && idle.len() < MAX_IDLE_CONNECTIONS
        {
            idle.push((self.generation, connection));
        }
    }
}

/// The path of the index in a data directory.
pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("search.db")
}

/// Enables search: from now on the database records removed rows. Returns a number that identifies the
/// database to the index.
pub(super) fn switch_on(database: &Connection) -> rusqlite::Result<i64> {
    let known: Option<i64> = database
        .query_row("SELECT value FROM state WHERE name = 'search'", [], |row| row.get(0))
        .optional()?;
    if let Some(instance) = known {
        return Ok(instance);
    }
    let instance: i64 = rand::random();
    database.execute_batch(&format!(
        "BEGIN IMMEDIATE; \
         CREATE TRIGGER IF NOT EXISTS note_removed_rows AFTER DELETE ON events \
         BEGIN INSERT INTO removed_rows VALUES (old.row); END; \
         INSERT OR REPLACE INTO state (name, value) VALUES ('search', {instance}); \
         COMMIT;"
    ))?;
    Ok(instance)
}

/// Disables search and deletes the index.
pub(super) fn switch_off(database: &Connection, data_dir: &Path) -> rusqlite::Result<()> {
    database.execute_batch(
        "BEGIN IMMEDIATE; \
         DROP TRIGGER IF EXISTS note_removed_rows; \
         DELETE FROM removed_rows; \
         DELETE FROM state WHERE name = 'search'; \
         COMMIT;",
    )?;
    if let Err(error) = index::remove_file(&path(data_dir)) {
        tracing::warn!(%error, "cannot delete the search index");
    }
    Ok(())
}
