//! Data about the database in memory that saves queries, shared by the writer and all readers.

pub(super) mod bloom;
mod charge_alarm;
pub(super) mod event_cache;
pub(super) mod newest;
pub(crate) mod notify;
pub(super) mod recent_log;
pub(super) mod topic_versions;

use std::{
    io,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use nostr_gateway_pipeline::{
    Audience, Budgets, Owners, refetch::retry::Retries, sending::LiveProgress,
};
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, params};

use super::{files::ChangedFiles, search::Search, tag_index::TagTail};
use crate::{
    database::{damage::Damage, open},
    events::discarded,
};
use bloom::{BloomFilter, Rebuild};
use charge_alarm::ChargeAlarm;
use event_cache::EventCache;
use newest::{AuthorNumbers, Newest};
use notify::StopFlag;
use topic_versions::Versions;

/// Lookup structures in memory. Until the first rebuild is finished, every lookup goes to the database.
#[derive(Debug, Default)]
pub(super) struct MemoryIndex {
    pub budgets: Budgets,
    pub retries: Arc<Retries>,
    pub charged: ChargeAlarm,
    pub damage: Damage,
    /// Ids of events that are stored, or deleted by their author or the operator.
    pub ids: BloomFilter,
    /// Authors who vanished (NIP-62).
    pub vanished: BloomFilter,
    /// A private event is or was stored, or waits for its review.
    pub has_private: AtomicBool,
    /// No pause of a refused event ends before this Unix time.
    pub next_retry: AtomicU64,
    /// Whether the table `hidden_ids` may have rows; `None` until the writer has looked.
    pub has_hidden_ids: Mutex<Option<bool>>,
    /// The topics to which the writer adds every event that replicas get.
    pub replica_topics: parking_lot::RwLock<Vec<nostr_gateway_protocol::TopicName>>,
    /// Notified after a commit that has saved a decision of the operator.
    pub decision_changes: tokio::sync::watch::Sender<()>,
    pub senders: LiveProgress,
    pub newest: Newest,
    pub authors: AuthorNumbers,
    pub events: EventCache,
    pub tags: Arc<TagTail>,
    pub versions: Versions,
    pub changed_files: ChangedFiles,
    /// The search index; not set when search is disabled.
    pub search: OnceLock<Search>,
    /// Events removed since the last rebuild started.
    removed: AtomicU64,
}

/// Rows read per transaction. A longer one would keep the write-ahead log from restarting.
const STEP: i64 = 20_000;

#[derive(Debug)]
pub(super) struct Rebuilding {
    ids: Rebuild,
    vanished: Rebuild,
}

impl MemoryIndex {
    pub fn owners(&self) -> &Owners {
        self.budgets.owners()
    }

    /// Starts rebuilding everything from the database, which has about this many events. Called before the
    /// writer starts, or by the writer between two events, because the writer adds new events itself.
    pub fn begin_rebuild(&self, events: u64) -> Rebuilding {
        self.removed.store(0, Ordering::Relaxed);
        self.newest.begin_rebuild();
        Rebuilding { ids: self.ids.begin_rebuild(events), vanished: self.vanished.begin_rebuild(0) }
    }

    /// Reads what was committed before the rebuild started, in index order, and finishes the rebuild. Takes
    /// one or two seconds for ten million events. Returns early when `stopped` returns true.
    ///
    /// # Errors
    /// When the database cannot be read; the old data is then kept.
    pub fn load(
        &self,
        connection: &Connection,
        rebuilding: &Rebuilding,
        stopped: impl Fn() -> bool,
    ) -> rusqlite::Result<()> {
        for sql in [DELETED_IDS, STORED_IDS] {
            each_prefix(connection, sql, &stopped, |id| self.ids.insert(id))?;
        }
        let mut removed = connection.prepare(discarded::REMOVED_IDS)?;
        let mut rows = removed.query([])?;
        while let Some(row) = rows.next()? {
            self.ids.insert(prefix_of(row.get_ref(0)?.as_blob()?));
        }
        drop(rows);
        each_prefix(connection, VANISHED, &stopped, |key| self.vanished.insert(key))?;
        self.load_newest(connection, &stopped)?;
        if !stopped() {
            self.ids.finish_rebuild(&rebuilding.ids);
            self.vanished.finish_rebuild(&rebuilding.vanished);
            self.newest.finish_rebuild();
        }
        Ok(())
    }

    fn load_newest(
        &self,
        connection: &Connection,
        stopped: &impl Fn() -> bool,
    ) -> rusqlite::Result<()> {
        let mut statement = connection.prepare(NEWEST)?;
        let mut last = (-1_i64, -1_i64);
        while !stopped() {
            let mut rows = statement.query([last.0, last.1, STEP])?;
            let before = last;
            while let Some(row) = rows.next()? {
                last = (row.get(0)?, row.get(1)?);
                self.newest.load(row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
            }
            if last == before {
                break;
            }
        }
        Ok(())
    }

    /// Must be called before an event with this audience is committed.
    pub fn note_audience(&self, audience: Audience) {
        if matches!(audience, Audience::Private | Audience::Isolated) {
            self.has_private.store(true, Ordering::Release);
        }
    }

    /// Counts removed events, which still take up space here.
    pub fn count_removed(&self, events: usize) {
        self.removed.fetch_add(events as u64, Ordering::Relaxed);
    }

    /// Number of events removed since the last rebuild started.
    pub fn removed(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// The numeric id of an author; `None` if no event of theirs was ever stored.
    pub fn author(
        &self,
        connection: &Connection,
        key: &PublicKey,
    ) -> rusqlite::Result<Option<u32>> {
        if let Some(number) = self.authors.get(key) {
            return Ok(Some(number));
        }
        let generation = self.authors.generation();
        let number = author_number(connection, key)?;
        // Within a transaction the snapshot may be older than the generation.
        if let Some(number) = number.filter(|_| connection.is_autocommit()) {
            self.authors.insert(*key, number, generation);
        }
        Ok(number)
    }

    /// The numeric ids of the authors of whom an event was ever stored.
    pub fn authors_of(
        &self,
        connection: &Connection,
        keys: &[PublicKey],
    ) -> rusqlite::Result<Vec<u32>> {
        let (mut numbers, unknown) = self.authors.get_all(keys);
        for key in &unknown {
            numbers.extend(self.author(connection, key)?);
        }
        Ok(numbers)
    }
}

/// The thread that loads this data after the start.
pub(super) struct Loading {
    stop: StopFlag,
    thread: Option<JoinHandle<()>>,
}

impl Loading {
    /// Starts the thread. It uses a small page cache and no memory mapping, because it reads everything only
    /// once.
    pub fn start(
        database: &Path,
        memory: Arc<MemoryIndex>,
        rebuilding: Rebuilding,
    ) -> io::Result<Self> {
        let (database, stop) = (database.to_owned(), StopFlag::default());
        let stopped = stop.clone();
        let thread = tasks::thread("store-load", move || {
            let loaded = open::reader(&database)
                .and_then(|connection| memory.load(&connection, &rebuilding, || stopped.is_set()));
            if let Err(error) = loaded {
                tracing::error!(%error, "cannot load the in-memory index; queries will be slow");
                memory.damage.note(&error.into());
            }
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }

    /// Asks the thread to stop after the current step.
    pub fn stop(&mut self) -> Option<JoinHandle<()>> {
        self.stop.set();
        self.thread.take()
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The numeric id of an author in the database.
pub(super) fn author_number(
    connection: &Connection,
    key: &PublicKey,
) -> rusqlite::Result<Option<u32>> {
    connection
        .prepare_cached("SELECT author FROM authors WHERE pubkey = ?1")?
        .query_row([key.0], |row| row.get(0))
        .optional()
}

const DELETED_IDS: &str = "SELECT id FROM deleted_ids WHERE id > ?1 ORDER BY id LIMIT ?2";
/// A covering index: no event row is read.
pub(super) const STORED_IDS: &str = "SELECT substr(id, 1, 8) FROM events INDEXED BY events_by_id \
     WHERE substr(id, 1, 8) > ?1 ORDER BY substr(id, 1, 8) LIMIT ?2";
const VANISHED: &str = "SELECT pubkey FROM vanished WHERE pubkey > ?1 ORDER BY pubkey LIMIT ?2";
pub(super) const NEWEST: &str = "SELECT author, kind, max(created_at), count(*) \
     FROM events INDEXED BY events_by_author WHERE (author, kind) > (?1, ?2) \
     GROUP BY author, kind ORDER BY author, kind LIMIT ?3";

/// Reads ids or keys in ascending order, in steps.
fn each_prefix(
    connection: &Connection,
    sql: &str,
    stopped: &impl Fn() -> bool,
    mut take: impl FnMut(u64),
) -> rusqlite::Result<()> {
    let mut statement = connection.prepare(sql)?;
    let mut last: Vec<u8> = Vec::new();
    while !stopped() {
        let mut rows = statement.query(params![last, STEP])?;
        let mut is_end = true;
        while let Some(row) = rows.next()? {
            let bytes = row.get_ref(0)?.as_blob()?;
            take(prefix_of(bytes));
            last.clear();
            last.extend_from_slice(bytes);
            is_end = false;
        }
        if is_end {
            break;
        }
    }
    Ok(())
}

fn prefix_of(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}
