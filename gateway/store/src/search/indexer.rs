//! The thread that updates the search index from the event log.
//!
//! It indexes only what is on disk. Otherwise a power failure could leave the index ahead of the log, whose
//! lost sequence numbers are assigned again.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, TryRecvError};
use nostr_gateway_pipeline::{LogEntry, Seq, StoreError, metrics::Metrics};
use nostr_gateway_sys::tasks;
use rusqlite::Connection;

use super::{
    Search,
    index::{self, Index},
};
use crate::{
    database::{
        damage::{self, Damage},
        open,
    },
    memory::{notify::StopFlag, recent_log::RecentLog, topic_versions::ChangeTracker},
    query,
    write::{
        disk_space,
        queue::{WriteCommand, WriteQueue},
        wal_sync::DurableSeq,
    },
};

/// Log entries per transaction.
const BATCH: usize = 4_096;
/// Minimum time between two runs: a transaction costs about as much as a hundred events.
const BATCH_DELAY: Duration = Duration::from_millis(150);
/// Time between two runs without searches and with few events: a transaction writes 22 to 60 kB.
const INDEX_INTERVAL: Duration = Duration::from_secs(30);
/// This many flushed entries are indexed at once. With the unflushed ones, they are too few to throttle the
/// writer.
const MAX_DELAYED: Seq = 1_000;
/// How often the thread checks for removed rows when no entries are due.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// From this lag on, progress is logged, and the writer does not wait for an index that is being built.
pub(super) const FAR: Seq = 20_000;
/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The configuration of the thread.
pub(crate) struct IndexerConfig {
    pub database: PathBuf,
    pub data_dir: PathBuf,
    /// See [`super::switch_on`].
    pub instance: i64,
    pub recent_log: Arc<RecentLog>,
    pub on_disk: DurableSeq,
    pub writes: Arc<WriteQueue>,
    pub metrics: Arc<Metrics>,
    pub damage: Damage,
}

/// A handle to the running thread.
pub(crate) struct IndexerHandle {
    pub search: Search,
    stop: StopFlag,
    recent_log: Arc<RecentLog>,
    thread: Option<JoinHandle<()>>,
}

impl IndexerHandle {
    /// Asks the thread to stop after the current transaction.
    pub fn stop(&mut self) -> Option<JoinHandle<()>> {
        self.stop.set();
        self.recent_log.notifier.notify();
        self.thread.take().inspect(|thread| thread.thread().unpark())
    }
}

impl Drop for IndexerHandle {
    fn drop(&mut self) {
        self.stop();
    }
}

impl IndexerConfig {
    pub fn start(self) -> io::Result<IndexerHandle> {
        let search = Search::new(super::path(&self.data_dir));
        let (stop, recent_log) = (StopFlag::default(), self.recent_log.clone());
        let mut follower = Indexer {
            follow: self,
            search: search.clone(),
            stop: stop.clone(),
            indexed_at: None,
            tidied: false,
            clearing: None,
        };
        let thread = tasks::thread("store-search", move || follower.run())?;
        Ok(IndexerHandle { search, stop, recent_log, thread: Some(thread) })
    }
}

struct Indexer {
    follow: IndexerConfig,
    search: Search,
    stop: StopFlag,
    /// The end of the last run; `None` until the first one after opening the index.
    indexed_at: Option<Instant>,
    /// No old part is left to merge.
    tidied: bool,
    /// The writer's pending reply about deleting the records of rows that left the index.
    clearing: Option<Receiver<Result<u64, StoreError>>>,
}

/// Why indexing failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("search index: {0}")]
    Index(#[from] rusqlite::Error),
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error("a search has found damage in the index")]
    Damaged,
}

impl Indexer {
    fn run(&mut self) {
        let path = super::path(&self.follow.data_dir);
        while !self.stop.is_set() {
            let followed = self.follow(&path);
            self.search.lag().stop_throttling();
            let Err(failure) = followed else { continue };
            match &failure {
                // The writer logs this.
                Failure::Index(error) if disk_space::is_out_of_space(error) => {
                    tracing::debug!(%error, "no disk space for the search index");
                }
                _ => tracing::error!(error = %failure, "search indexing failed; retrying"),
            }
            let is_damaged = match &failure {
                Failure::Index(error) => damage::is_corruption(error),
                Failure::Damaged => true,
                Failure::Store(error) => {
                    self.follow.damage.note(error);
                    false
                }
            };
            if is_damaged {
                tracing::warn!("search index damaged; rebuilding it");
                match index::remove_file(&path) {
                    // Searches are waiting, and a failing disk cannot make this spin without them.
                    Ok(()) if matches!(failure, Failure::Damaged) => continue,
                    Ok(()) => {}
                    Err(error) => tracing::error!(%error, "cannot delete the damaged search index"),
                }
            }
            self.stop.sleep(RETRY_DELAY);
        }
    }

    /// Indexes until it is stopped or fails.
    fn follow(&mut self, path: &Path) -> Result<(), Failure> {
        let head = self.follow.recent_log.newest();
        let mut index = Index::open(path, self.follow.instance, head)?;
        self.search.0.generation.fetch_add(1, Ordering::AcqRel);
        let database = open::reader(&self.follow.database).map_err(StoreError::from)?;
        self.indexed_at = None;
        self.tidied = false;
        self.clearing = None;
        let mut cursor = index.cursor();
        self.search.lag().reached(cursor, head);
        loop {
            if self.search.is_damaged() {
                return Err(Failure::Damaged);
            }
            let mut is_flood = false;
            if self.is_due(cursor) {
                if let Some(indexed_at) = self.indexed_at {
                    self.stop.sleep(BATCH_DELAY.saturating_sub(indexed_at.elapsed()));
                }
                is_flood = self.catch_up(&mut index, &database, &mut cursor)?;
                self.indexed_at = Some(Instant::now());
                self.tidied = false;
            }
            let removed = self.remove(&mut index, &database, cursor)?;
            if self.stop.is_set() {
                return Ok(());
            }
            if removed {
                index.drop_empty()?;
            } else if !self.tidied && !is_flood {
                // One step at a time, so that new events become searchable soon.
                self.tidied = !index.merge_step()?;
            } else if self.clearing.is_some() {
                // More rows may be waiting for their removal.
                self.stop.sleep(BATCH_DELAY);
                self.tidied = false;
            } else {
                self.wait_until_due(cursor);
            }
        }
    }

    /// Indexes all that is on disk. Returns whether there were so many entries that merging must wait.
    fn catch_up(
        &mut self,
        index: &mut Index,
        database: &Connection,
        cursor: &mut Seq,
    ) -> Result<bool, Failure> {
        let started = Instant::now();
        let mut head = self.follow.on_disk.newest().max(*cursor);
        let first = *cursor;
        let far = head.saturating_sub(first) >= FAR;
        if far {
            tracing::info!(entries = head - first, "building the search index");
        }
        let (mut logged_at, mut is_flood) = (Instant::now(), false);
        while *cursor < head && !self.stop.is_set() {
            let mut entries = match self.follow.recent_log.after(*cursor) {
                Some(entries) => entries,
                None => query::log_after(database, *cursor, BATCH)?,
            };
            entries.retain(|entry| entry.seq <= head);
            is_flood |= entries.len() >= index::BULK;
            for batch in entries.chunks(BATCH) {
                let until = batch.last().map_or(*cursor, |entry: &LogEntry| entry.seq);
                index.add(batch, until, is_flood)?;
                *cursor = until;
                self.search.lag().reached(until, head);
                self.follow.metrics.search_indexed.inc_by(batch.len() as u64);
            }
            if entries.is_empty() {
                // The remaining entries belong to removed events.
                *cursor = head;
            }
            // A flood can last for hours, and the index must not keep what retention removes in that time.
            if is_flood && self.remove(index, database, *cursor)? {
                index.drop_empty()?;
            }
            head = self.follow.on_disk.newest().max(head);
            if far && logged_at.elapsed() > Duration::from_secs(5) {
                logged_at = Instant::now();
                let share = (*cursor - first) * 100 / (head - first).max(1);
                tracing::info!(percent = share, "building the search index");
            }
        }
        if far && *cursor >= head {
            tracing::info!(seconds = started.elapsed().as_secs(), "search index is up to date");
        }
        self.search.lag().reached(*cursor, head);
        Ok(is_flood)
    }

    /// Removes some deleted events from the index. Returns whether there were any.
    ///
    /// Does not wait for the writer: while many events arrive, there is always more to remove, and the index
    /// would fall behind.
    fn remove(
        &mut self,
        index: &mut Index,
        database: &Connection,
        cursor: Seq,
    ) -> Result<bool, Failure> {
        if let Some(clearing) = &self.clearing {
            match clearing.try_recv() {
                Err(TryRecvError::Empty) => return Ok(false),
                Err(TryRecvError::Disconnected) => {}
                Ok(cleared) => drop(cleared?),
            }
            self.clearing = None;
        }
        let rows = removed_rows(database, cursor)?;
        if rows.is_empty() {
            return Ok(false);
        }
        index.remove(&rows)?;
        let clear = move |database: &Connection, _: &ChangeTracker| {
            let mut delete = database.prepare_cached("DELETE FROM removed_rows WHERE row = ?1")?;
            for row in &rows {
                delete.execute([row])?;
            }
            Ok(rows.len() as u64)
        };
        let (answer, cleared) = crossbeam_channel::bounded(1);
        let answer = Box::new(move |reply| drop(answer.send(reply)));
        self.follow.writes.send(WriteCommand::Run(Box::new(clear), answer))?;
        self.clearing = Some(cleared);
        Ok(true)
    }

    /// Whether the entries after `cursor` must be indexed now. Requested ones are due once all are on disk.
    fn is_due(&self, cursor: Seq) -> bool {
        let flushed = self.follow.on_disk.newest();
        flushed > cursor
            && ((cursor + 1..=flushed).contains(&self.search.requested())
                || flushed - cursor >= MAX_DELAYED
                || self.indexed_at.is_none_or(|at| at.elapsed() >= INDEX_INTERVAL))
    }

    /// Waits until entries are due, or until the next check for removed rows.
    fn wait_until_due(&self, cursor: Seq) {
        let notifier = &self.follow.recent_log.notifier;
        let has_work = || self.stop.is_set() || self.is_due(cursor);
        self.search.lag().excluding(|| notifier.wait(IDLE_CHECK_INTERVAL, has_work));
    }
}

/// Some rows of removed events that the index may still have.
fn removed_rows(database: &Connection, cursor: Seq) -> Result<Vec<i64>, StoreError> {
    let rows = database
        .prepare_cached("SELECT row FROM removed_rows WHERE row <= ?1 LIMIT 16384")?
        .query_map([cursor.cast_signed()], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    Ok(rows)
}
