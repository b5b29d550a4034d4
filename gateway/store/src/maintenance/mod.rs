//! Background maintenance of the database: checkpoints, classes, expiry, budgets, retention and vacuum, in small steps between
//! the writer's commits.

mod checkpoint;
mod classes;
mod cleanup;
mod database_flush;
pub(super) mod dry_run;
mod eviction;
mod excess_messages;
mod hidden_first;
mod losses;
mod owed_last;
mod retention;
mod retention_filter;
mod retries;
mod rule;
mod selection;
mod size;
mod spared;
mod stored_class;
#[cfg(test)]
mod tests;
mod used_lists;
mod vacuum;

use std::{
    cell::RefCell,
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, Sender, bounded, never, select_biased};
use nostr_gateway_pipeline::{
    StoreError,
    budget::Pool,
    budget::UsedLists,
    metrics::{CauseLabels, Metrics},
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use nostr_gateway_sys::{allocator, clock::unix_now, tasks};
use prometheus_client::metrics::gauge::Gauge;
use rusqlite::Connection;

pub(super) use checkpoint::{Checkpointing, MAX_LOG_FILE_BYTES, start as start_checkpoints};
#[cfg(test)]
pub(super) use cleanup::{AUTHORS_SQL, MIN_REMOVED};
pub(super) use retention_filter::RetentionFilter;
#[cfg(test)]
pub(super) use rule::{OLDEST_OF_KIND, OLDEST_OF_KIND_IN_TOPIC, OLDEST_OF_TOPIC};
#[cfg(test)]
pub(super) use selection::{EXPIRED, SIZE};
#[cfg(test)]
pub(super) use vacuum::JOINS_SQL;
pub(super) use vacuum::shrink_at_start;

use super::{
    config::{RetentionConfig, StorageConfig},
    memory::MemoryIndex,
    tag_index::TagTail,
    write::{
        disk_space,
        queue::{WriteCommand, WriteQueue},
    },
};
use crate::{
    database::open,
    events::{
        discarded, expired_versions,
        totals::{self, WHOLE_STORE},
    },
};
use owed_last::OwedRows;
use rule::Rule;
use selection::Evictor;
use size::SizeLimit;

/// Minimum pause between two rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_secs(3);
/// The pause lasts this many times as long as the round before it: maintenance takes about 5 % of the time.
const SHARE: u32 = 20;
/// Maximum pause. With retention limits, many new events end it early.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Events removed per writer command. Other commits wait about ten milliseconds for it.
const CHUNK: usize = 500;
/// The same during a flood of events: larger commits write fewer pages for each event.
const FLOOD_CHUNK: usize = 4_000;
/// Finds a row if the search index needs more than two of its steps to drop the removed events.
const SEARCH_BACKLOG: &str = "SELECT 1 FROM removed_rows LIMIT 1 OFFSET 32768";
/// How long an eviction step waits for the search index, which may be failing or rebuilding.
const MAX_SEARCH_WAIT: Duration = Duration::from_secs(1);
/// Interval between updates of the event counts in the metrics.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the maintenance thread.
pub(super) struct Maintenance {
    database: Connection,
    data_dir: PathBuf,
    writes: Arc<WriteQueue>,
    metrics: Arc<Metrics>,
    memory: Arc<MemoryIndex>,
    rules: Vec<Rule>,

    size_limit: Option<SizeLimit>,
    owed: OwedRows,
    horizons: retention_filter::Horizons,
    /// The budgets that have evicted events, by pool, topic with a budget of its own, and limit.
    over_budget: RefCell<BTreeSet<(Pool, Option<TopicName>, u64)>>,
    /// The authors whose events were last promoted.
    promoted: Option<classes::Standings>,
    retry_quota: retries::RetryQuota,
    head_at_start: i64,
    /// Has a message when the known authors may have changed.
    outdated: Receiver<()>,
    joins: vacuum::Joins,
    /// The file is shrunk when it has this many free bytes.
    least_free: u64,
    measured: Option<Instant>,
    tombstones_checked: Option<Instant>,
    stop: Receiver<()>,
}

/// A handle to the running thread.
pub(super) struct MaintenanceHandle {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl MaintenanceHandle {
    /// Asks the thread to stop after the current step.
    pub fn stop(&mut self) -> Option<JoinHandle<()>> {
        self.stop.take();
        self.thread.take()
    }
}

impl Maintenance {
    /// Prepares the maintenance of a data directory.
    ///
    /// # Errors
    /// When the database cannot be opened.
    pub fn new(
        data_dir: &Path,
        storage: &StorageConfig,
        retention: &[RetentionConfig],
        writes: Arc<WriteQueue>,
        memory: Arc<MemoryIndex>,
        metrics: Arc<Metrics>,
        retention_filter: &RetentionFilter,
    ) -> rusqlite::Result<(Self, Sender<()>)> {
        let (sender, stop) = bounded(0);
        let database = open::reader(&data_dir.join("gateway.db"))?;
        let rules: Vec<Rule> = retention.iter().cloned().map(Rule::new).collect();
        let size_limit =
            storage.size_limit().map(|max| SizeLimit::load(&database, max)).transpose()?;
        let all = rules.iter().chain(size_limit.iter().flat_map(SizeLimit::rules));
        retention_filter.set(all.map(Rule::entry).collect());
        let maintenance = Self {
            head_at_start: open::head(&database)?.cast_signed(),
            database,
            outdated: memory.budgets.authors().outdated(),
            memory,
            horizons: retention_filter.horizons.clone(),
            over_budget: RefCell::default(),
            owed: OwedRows::default(),
            promoted: None,
            retry_quota: retries::RetryQuota::default(),
            size_limit,
            data_dir: data_dir.to_owned(),
            writes,
            metrics,
            rules,

            joins: vacuum::Joins::default(),
            least_free: vacuum::MIN_FREE_BYTES,
            measured: None,
            tombstones_checked: None,
            stop,
        };
        maintenance.measure_files()?;
        maintenance.load_classes()?;
        disk_space::update_pressure(data_dir, &maintenance.memory.budgets);
        Ok((maintenance, sender))
    }

    /// Starts the thread.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(mut self, stop: Sender<()>) -> std::io::Result<MaintenanceHandle> {
        let thread = tasks::thread("store-upkeep", move || self.run_rounds())?;
        Ok(MaintenanceHandle { stop: Some(stop), thread: Some(thread) })
    }

    fn run_rounds(&mut self) {
        let has_limits = !self.rules.is_empty() || self.size_limit.is_some();
        let due = if has_limits { self.writes.backpressure.due() } else { never() };
        let (charged, outdated) = (self.memory.charged.due(), self.outdated.clone());
        let now = Instant::now();
        let mut direct = Paced { is_wanted: false, not_before: now };
        let mut classes = Paced { is_wanted: true, not_before: now };
        let mut round_at = now + MIN_ROUND_INTERVAL;
        loop {
            let wanted = [&direct, &classes].into_iter().filter(|task| task.is_wanted);
            let wake = wanted.map(|task| task.not_before).fold(round_at, Instant::min);
            select_biased! {
                recv(self.stop) -> _ => break,
                recv(outdated) -> _ => (direct.is_wanted, classes.is_wanted) = (true, true),
                recv(due) -> _ => round_at = Instant::now(),
                recv(charged) -> _ => round_at = Instant::now(),
                default(wake.saturating_duration_since(Instant::now())) => {}
            }
            direct.run(|| Ok(self.update_direct_follows()?));
            classes.run(|| self.update_classes());
            let started = Instant::now();
            if round_at <= started {
                log_failure(self.round());
                let pause = (started.elapsed() * SHARE).clamp(MIN_ROUND_INTERVAL, MAX_BACKOFF);
                round_at = Instant::now() + pause;
            }
        }
    }

    /// Runs all tasks once.
    fn round(&mut self) -> Result<(), StoreError> {
        self.writes.backpressure.begin_round();
        self.memory.budgets.authors().release_new_users(unix_now());
        disk_space::update_pressure(&self.data_dir, &self.memory.budgets);
        let removed = (self.charge_existing().and_then(|()| self.expire()))
            .and_then(|()| self.keep_budgets())
            .and_then(|()| self.retain())
            .and_then(|()| self.clean_up());
        self.writes.backpressure.release();
        self.owed = OwedRows::default();
        removed?;
        self.retry(unix_now())?;
        self.joins.clean(&self.database, &self.writes)?;
        self.shrink_file()?;
        allocator::release_idle();
        self.measure()
    }

    /// Removes expired events (NIP-40).
    pub fn expire(&self) -> Result<(), StoreError> {
        let total = selection::expire(self, CHUNK)?;
        if total > 0 {
            tracing::info!(events = total, "removed expired events");
        }
        Ok(())
    }

    /// Waits during a flood until the search index has dropped most removed events, so that its backlog stays
    /// bounded.
    fn wait_for_search_index(&self) -> rusqlite::Result<()> {
        let started = Instant::now();
        while self.writes.backpressure.is_flood()
            && started.elapsed() < MAX_SEARCH_WAIT
            && !self.is_stopped()
            && self.database.prepare_cached(SEARCH_BACKLOG)?.exists([])?
        {
            std::thread::sleep(MAX_SEARCH_WAIT / 20);
        }
        Ok(())
    }

    /// Pauses after a step, for twice its duration, so that a busy writer has more time for clients.
    fn pause_after(&self, elapsed: Duration) {
        if !self.writes.backpressure.is_flood() {
            let _ = self.stop.recv_timeout((elapsed * 2).min(Duration::from_secs(1)));
        }
    }

    /// Returns free space in the database file to the file system, if there is much.
    fn shrink_file(&self) -> Result<(), StoreError> {
        let max = self.size_limit.as_ref().map_or(u64::MAX, SizeLimit::max_bytes);
        let given_back =
            vacuum::shrink(&self.database, &self.writes, self.least_free, max, |elapsed| {
                self.pause_after(elapsed);
                !self.is_stopped()
            })?;
        if given_back > 0 {
            tracing::info!(bytes = given_back, "shrank the database file");
        }
        Ok(())
    }

    fn measure_files(&self) -> rusqlite::Result<()> {
        let file = vacuum::file_size(&self.database)?;
        let search =
            std::fs::metadata(self.data_dir.join("search.db")).map_or(0, |file| file.len());
        set(&self.metrics.database_bytes, file.pages);
        set(&self.metrics.database_free_bytes, file.free);
        set(&self.metrics.search_bytes, search);
        Ok(())
    }

    fn measure(&mut self) -> Result<(), StoreError> {
        self.measure_files()?;
        if self.measured.is_none_or(|measured| measured.elapsed() > MEASURE_INTERVAL) {
            let stored = totals::total(&self.database, WHOLE_STORE, |_| true)?.events;
            set(&self.metrics.events_held, stored);
            let max = discarded::MAX_PER_TOPIC;
            let gone = discarded::trim(&self.database, &self.writes, max)?;
            set(&self.metrics.events_gone, gone);
            expired_versions::release_unexpired(&self.database, &self.writes)?;
            expired_versions::drop_old_proofs(&self.database, &self.writes, unix_now())?;
            expired_versions::trim(&self.database, &self.writes, expired_versions::MAX_BYTES)?;
            self.measured = Some(Instant::now());
        }
        Ok(())
    }
}

/// A task that runs when it is wanted, but for no more than its [`SHARE`] of the time.
struct Paced {
    is_wanted: bool,
    not_before: Instant,
}

impl Paced {
    fn run(&mut self, task: impl FnOnce() -> Result<(), StoreError>) {
        let started = Instant::now();
        if self.is_wanted && self.not_before <= started {
            log_failure(task());
            let pause = (started.elapsed() * SHARE).min(MAX_BACKOFF);
            *self = Self { is_wanted: false, not_before: Instant::now() + pause };
        }
    }
}

fn log_failure(result: Result<(), StoreError>) {
    if let Err(error) = result {
        tracing::error!(%error, "database maintenance failed");
    }
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

impl Evictor for Maintenance {
    fn database(&self) -> &Connection {
        &self.database
    }

    fn tag_tail(&self) -> &TagTail {
        &self.memory.tags
    }

    fn owners(&self) -> Arc<BTreeSet<PublicKey>> {
        self.memory.owners().all()
    }

    fn is_admitted(&self, author: &PublicKey) -> bool {
        self.memory.budgets.authors().is_admitted(author)
    }

    fn used_lists(&self) -> Arc<Vec<UsedLists>> {
        self.memory.budgets.authors().used_lists()
    }

    fn admitted(&self) -> BTreeSet<PublicKey> {
        let authors = self.memory.budgets.authors();
        authors.listed().iter().copied().chain(authors.named()).collect()
    }

    fn now(&self) -> u64 {
        unix_now()
    }

    fn is_stopped(&self) -> bool {
        matches!(self.stop.try_recv(), Err(crossbeam_channel::TryRecvError::Disconnected))
    }

    fn is_owed(&self, row: i64) -> bool {
        self.owed.contains(&self.database, &self.memory.senders, row)
    }

    fn chunk(&self) -> usize {
        if self.writes.backpressure.is_flood() { FLOOD_CHUNK } else { CHUNK }
    }

    /// Removes events with one writer command, then pauses if others were stored in that time.
    fn evict(&self, rows: Vec<i64>, cause: &'static str) -> Result<u64, StoreError> {
        if rows.is_empty() {
            return Ok(0);
        }
        if cause != selection::EXPIRY {
            self.record_unsent(&rows)?;
        }

        let (started, head) = (Instant::now(), open::head(&self.database)?);
        self.writes.backpressure.removing(rows.len());
        let removed = self.writes.send_and_wait(|answer| WriteCommand::Evict(rows, answer))?;
        self.metrics.evicted.get_or_create(&CauseLabels { cause }).inc_by(removed);
        self.wait_for_search_index()?;
        if open::head(&self.database)? > head {
            self.pause_after(started.elapsed());
        }
        Ok(removed)
    }
}
