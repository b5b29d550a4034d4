//! Stores events in SQLite. One writer thread commits them in groups; reader threads never block it.
//!
//! The writer and the readers use rusqlite, because a query through sqlx costs ten times as much. sqlx runs
//! the migrations and the rare queries on small tables. Both link the same SQLite (libsqlite3-sys), so they
//! must be updated together.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests read and damage files"))]

mod audience;
pub mod backup;
pub mod config;
mod connections;
pub mod data_dir;
mod deletion_targets;
mod discarded;
mod event_rows;
mod maintenance;
mod memory;
mod notify;
mod open;
pub mod owners;
mod query;
mod read;
pub mod refusals;
mod removed_private;
mod review_queue;
mod search;
mod sites;
pub mod sqlite;
mod tables;
mod tag_keys;
mod totals;
mod write;

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    thread::JoinHandle,
};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Audience, Count, DiscardReason, EventReader, EventWriter, IdSet, LogEntry, MAX_IN_FLIGHT,
    Origin, Placement, Presence, PrivateTopics, Related, Removal, Scan, Scope, Seq, Span,
    StoreError, TopicIds, Viewer, Write,
    metrics::Metrics,
    review::{PendingReview, Queued},
};
use nostr_gateway_protocol::{Event, EventId, Filter, TopicName, VerifiedEvent, kinds::TopicPart};
use nostr_gateway_sys::{clock::unix_now, tasks};
use parking_lot::Mutex;
use rusqlite::Connection;
use tokio::sync::watch;

pub use config::{RetentionConfig, StorageConfig};
pub use maintenance::dry_run::{
    EventSummary, KindSummaries, RetentionForecast, RetentionSettings, forecast_retention,
};
pub use open::OpenError;
pub use tables::{
    follow_groups::FollowTable, joined_topics::JoinedTable, moderation::ModerationTable,
    peers::PeerTable, plugin_kv::forget_plugin, upstream::UpstreamTables,
};

use config::Durability;
use maintenance::{Checkpointing, Maintenance, MaintenanceHandle, RetentionFilter};
use memory::{Loading, MemoryIndex, recent_log::RecentLog};
use read::{long_query_throttle::LongQueryThrottle, pool::Readers, reader_pool::TimeSlice};
use search::{IndexerConfig, IndexerHandle};
use totals::WHOLE_STORE;
use write::{
    disk_space::DiskSpace,
    last_event::LastEvents,
    outage::Failing,
    queue::{WriteCommand, WriteQueue},
    wal_sync::{DurableSeq, WalSync},
};

/// Length of the writer's queue. All events in flight fit into it, so that no pipeline worker blocks.
const WRITE_QUEUE: usize = MAX_IN_FLIGHT;

/// The event store. [`Store::close`] stops its threads.
pub struct Store {
    readers: Readers,
    recent_log: Arc<RecentLog>,
    memory: Arc<MemoryIndex>,
    writes: Arc<WriteQueue>,
    failing: Arc<Failing>,
    on_disk: DurableSeq,
    stored_at_start: u64,
    retention_filter: RetentionFilter,
    refusals: discarded::DiscardQueue,
    /// The private topics; none until they are set.
    private: OnceLock<PrivateTopics>,
    background: Mutex<Background>,
    data_dir: PathBuf,
    config: StorageConfig,
    metrics: Arc<Metrics>,
}

/// The threads other than the writer and the readers.
#[derive(Default)]
struct Background {
    indexer: Option<IndexerHandle>,
    checkpointing: Option<Checkpointing>,
    maintenance: Option<MaintenanceHandle>,
    loading: Option<Loading>,
}

impl Background {
    /// Asks all threads to stop.
    fn stop(&mut self) -> Vec<JoinHandle<()>> {
        let indexer = self.indexer.as_mut().and_then(IndexerHandle::stop);
        let checkpointing = self.checkpointing.as_mut().and_then(Checkpointing::stop);
        let maintenance = self.maintenance.as_mut().and_then(MaintenanceHandle::stop);
        let loading = self.loading.as_mut().and_then(Loading::stop);
        [indexer, checkpointing, maintenance, loading].into_iter().flatten().collect()
    }
}

impl Store {
    /// Opens `gateway.db` in the data directory, creating or migrating it.
    ///
    /// # Errors
    /// When the directory or the file cannot be read or written, or the file is not a database of this
    /// program, or is from a newer version.
    pub async fn open(
        data_dir: &Path,
        config: &StorageConfig,
        metrics: Arc<Metrics>,
    ) -> Result<Self, OpenError> {
        Self::open_on(data_dir, config, metrics, WalSync::open).await
    }

    async fn open_on(
        data_dir: &Path,
        config: &StorageConfig,
        metrics: Arc<Metrics>,
        disk: impl FnOnce(&Path, Durability, DurableSeq) -> io::Result<WalSync>,
    ) -> Result<Self, OpenError> {
        let path = data_dir.join("gateway.db");
        let on_disk = DurableSeq::default();
        let space = DiskSpace::open(&path, on_disk.clone());
        let stored_at_start = open::migrate(&path).await?;
        let durability = config.durability;
        let connections = {
            let path = path.clone();
            tasks::blocking(move || connections::open(&path))
        };
        let (write, read) = connections.await.map_err(|e| OpenError::system(&path, &e))??;
        let instance = if config.search {
            Some(search::switch_on(&write))
        } else {
            search::switch_off(&write, data_dir).err().map(Err)
        };
        let instance = instance.transpose().map_err(|e| OpenError::sqlite(&path, &e))?;
        let head = open::head(&read[0]).map_err(|e| OpenError::sqlite(&path, &e))?;
        LastEvents::load(&read[0], &metrics).map_err(|e| OpenError::sqlite(&path, &e))?;
        metrics.events_held.set(i64::try_from(stored_at_start).unwrap_or(i64::MAX));
        let recent_log = Arc::new(RecentLog::new(head));
        let memory = Arc::new(MemoryIndex::default());
        let has_private = read[0].prepare(audience::ANY_PRIVATE).and_then(|mut any| any.exists([]));
        if has_private.map_err(|e| OpenError::sqlite(&path, &e))? {
            memory.note_audience(Audience::Private);
        }
        let rebuilding = memory.begin_rebuild(stored_at_start);
        let failing = Arc::new(Failing::default());
        let disk = disk(&sqlite::log_of(&write), durability, on_disk.clone());
        let disk = disk.map_err(|e| OpenError::system(&path, &e))?;
        let (queue, commands) = crossbeam_channel::bounded(WRITE_QUEUE);
        let thread = {
            let shared = write::writer::Shared {
                recent_log: recent_log.clone(),
                memory: memory.clone(),
                failing: failing.clone(),
                metrics: metrics.clone(),
                batch_log_writes: config.batch_log_writes,
            };
            tasks::thread("store-writer", move || {
                write::writer::run(write, &disk, space, &commands, &shared);
            })
        };
        let thread = thread.map_err(|e| OpenError::system(&path, &e))?;
        let query_throttle = LongQueryThrottle::default();
        let readers = Readers::start(&path, read, &query_throttle);
        let readers = readers.map_err(|e| OpenError::system(&path, &e))?;
        let writes = Arc::new(WriteQueue::new(queue, thread));
        let mut background = Background::default();
        let loading = Loading::start(&path, memory.clone(), rebuilding);
        background.loading = Some(loading.map_err(|e| OpenError::system(&path, &e))?);
        let checkpointing = maintenance::start_checkpoints(
            &path,
            durability,
            on_disk.clone(),
            recent_log.clone(),
            query_throttle,
            metrics.clone(),
        );
        background.checkpointing = Some(checkpointing.map_err(|e| OpenError::system(&path, &e))?);
        if let Some(instance) = instance {
            let follow = IndexerConfig {
                database: path.clone(),
                data_dir: data_dir.to_owned(),
                instance,
                recent_log: recent_log.clone(),
                writes: writes.clone(),
                metrics: metrics.clone(),
            };
            let indexer = follow.start().map_err(|e| OpenError::system(&path, &e))?;
            let _ = memory.search.set(indexer.search.clone());
            background.indexer = Some(indexer);
        }
        Ok(Self {
            readers,
            recent_log,
            memory,
            writes,
            failing,
            on_disk,
            stored_at_start,
            retention_filter: RetentionFilter::default(),
            refusals: discarded::DiscardQueue::default(),
            private: OnceLock::new(),
            background: Mutex::new(background),
            data_dir: data_dir.to_owned(),
            config: config.clone(),
            metrics,
        })
    }

    /// Sets which topics are private. If one becomes public, its earlier events stay hidden there.
    pub fn set_private_topics(&self, private: PrivateTopics) {
        let _ = self.private.set(private);
    }

    fn is_private(&self, topic: &TopicName) -> bool {
        self.private.get().is_some_and(|private| private.contains(topic))
    }

    /// Starts the maintenance thread, which removes expired events and enforces retention.
    ///
    /// # Errors
    /// When the database cannot be opened again, or the thread cannot be started.
    pub fn start_maintenance(&self, retention: &[RetentionConfig]) -> Result<(), OpenError> {
        let path = self.data_dir.join("gateway.db");
        let maintenance = Maintenance::new(
            &self.data_dir,
            &self.config,
            retention,
            self.writes.clone(),
            self.memory.clone(),
            self.metrics.clone(),
            &self.retention_filter,
        );
        let (maintenance, stop) = maintenance.map_err(|e| OpenError::sqlite(&path, &e))?;
        let maintenance = maintenance.start(stop).map_err(|e| OpenError::system(&path, &e))?;
        let mut background = self.background.lock();
        background.maintenance = Some(maintenance);
        Ok(())
    }

    /// Sets the fingerprint of the current limits, plugins and retention. If it has changed, forgets which
    /// events they refused. Must not run on an async worker thread.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn set_rules_fingerprint(&self, rules: i64) -> Result<(), StoreError> {
        let forgotten = discarded::set_rules_fingerprint(&self.writes, rules)?;
        if forgotten > 0 {
            tracing::info!(
                events = forgotten,
                "limits, plugins or retention changed; refused events may be fetched again"
            );
        }
        Ok(())
    }

    /// The table of the operator's moderation rules.
    pub fn moderation(&self) -> ModerationTable {
        ModerationTable::new(&self.data_dir, self.memory.clone())
    }

    /// The number of stored events when the store was opened.
    pub fn stored_at_start(&self) -> u64 {
        self.stored_at_start
    }

    /// The number of stored events.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn count_events(&self) -> Result<u64, StoreError> {
        let total = |connection: &Connection| Ok(totals::total(connection, WHOLE_STORE, |_| true)?);
        self.query(total).await.map(|total| total.events)
    }

    /// Whether this topic ever had an event.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn has_topic(&self, topic: TopicName) -> Result<bool, StoreError> {
        let ask = move |connection: &Connection| Ok(query::topic_number(connection, &topic)?);
        Ok(self.query(ask).await?.is_some())
    }

    /// Events up to this sequence number are in the search index; `None` if search is disabled.
    pub fn indexed(&self) -> Option<Seq> {
        self.memory.search.get().map(search::Search::cursor)
    }

    /// Updates the metrics of the disk and the search index, which are only computed on request.
    pub fn measure(&self) {
        self.metrics.system.measure_disk(&self.data_dir.join("gateway.db"));
        let (entries, age) = self.memory.search.get().map(|s| s.lag().now()).unwrap_or_default();
        self.metrics.search_lag_entries.set(i64::try_from(entries).unwrap_or(i64::MAX));
        self.metrics.search_lag_seconds.set(age.as_secs_f64());
    }

    /// The size of all database files, in bytes.
    pub fn bytes(&self) -> u64 {
        sqlite::sizes(&self.data_dir)
    }

    /// Why events cannot be stored at the moment.
    pub fn problem(&self) -> Option<&'static str> {
        if !self.writes.is_open() {
            Some("the store is closed: events cannot be stored\n")
        } else {
            self.failing.problem()
        }
    }

    /// Commits all queued writes and stops the threads.
    pub async fn close(&self) {
        let background = self.background.lock().stop();
        // They stop before the writer, because they may wait for it, and it may wait for their locks.
        let _ = tasks::blocking(move || background.into_iter().for_each(|t| drop(t.join()))).await;
        let writer = self.writes.close();
        let readers = self.readers.close();
        let _ = tasks::blocking(move || {
            writer.into_iter().chain(readers).for_each(|thread| drop(thread.join()));
        })
        .await;
    }
}

impl EventWriter for Store {
    fn presence(&self, event: &Event, topics: &[TopicName]) -> Result<Presence, StoreError> {
        if self.retention_filter.refuses(event, topics, self.owners(), unix_now) {
            return Ok(Presence::PastRetention);
        }
        if read::presence::is_surely_new(&self.memory, event) {
            return Ok(Presence::Unknown);
        }
        let (presence, position) = match self.recent_presence(&event.id, topics) {
            Some(recent) => recent,
            None => self.readers.with_own_connection(|connection| {
                read::presence::presence(connection, &self.memory, event, topics)
            })?,
        };
        if presence == Presence::Known && !self.on_disk.has(position) {
            // An empty command is answered when all earlier commits are on disk, also after a failed flush.
            self.writes
                .send_and_wait(|answer| WriteCommand::Run(Box::new(|_, _| Ok(0)), answer))?;
        }
        Ok(presence)
    }

    fn related(&self, event: &Event, origin: &Origin) -> Result<Related, StoreError> {
        self.related_to(event, origin)
    }

    fn hides(&self, event: &Event, viewer: &Viewer) -> Result<bool, StoreError> {
        self.readers
            .with_own_connection(|connection| Ok(read::related::hides(connection, event, viewer)?))
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.writes.backpressure.admit();
        self.writes.send(WriteCommand::Write(Box::new(write)))
    }

    fn hold_for_review(&self, review: PendingReview, done: Queued) {
        self.queue_review(review, done);
    }

    fn remove(&self, removal: Removal) -> Result<u64, StoreError> {
        let (answer, removed) = crossbeam_channel::bounded(1);
        let answer = Box::new(move |result| drop(answer.send(result)));
        self.writes.send(WriteCommand::Remove(removal, answer))?;
        removed.recv().map_err(|_| StoreError("the store is closed".to_owned()))?
    }

    fn record_discarded(&self, event: &VerifiedEvent, topics: &[TopicName], why: DiscardReason) {
        if self.failing.is_disk_full() {
            return;
        }
        let topics = topics.iter().map(|topic| (topic.clone(), self.is_private(topic)));
        self.refusals.add(&self.writes, event, topics, why);
    }
}

impl EventReader for Store {
    fn head(&self) -> watch::Receiver<Seq> {
        self.recent_log.head()
    }

    fn head_first(&self) -> watch::Receiver<Seq> {
        self.recent_log.head_first()
    }

    fn log_after(&self, seq: Seq, max: usize) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>> {
        self.query(move |connection| query::log_after(connection, seq, max))
    }

    fn recent_log_after(&self, seq: Seq) -> Option<Vec<LogEntry>> {
        self.recent_log.after(seq)
    }

    fn scan(&self, filters: Vec<Filter>, scope: Scope, viewer: Arc<Viewer>) -> Scan {
        let (mut out, scan) = Scan::new();
        let memory = self.memory.clone();
        let client = viewer.client().unwrap_or_else(|| self.readers.own());
        let job = move |connection: &Connection, slice: TimeSlice| {
            out.begin(Box::new(slice));
            query::scan(connection, &memory, &filters, &scope, &viewer, &out);
        };
        match self.readers.quick.run(client, Box::new(job)) {
            Ok(()) => scan,
            Err(error) => Scan::failed(error),
        }
    }

    fn can_search(&self) -> bool {
        self.memory.search.get().is_some()
    }

    fn count(
        &self,
        filters: Vec<Filter>,
        scope: Scope,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<Count, StoreError>> {
        let (memory, client) = (self.memory.clone(), viewer.client());
        self.query_on(&self.readers.long, client, move |connection, gone| {
            query::count(connection, &memory, &filters, &scope, &viewer, gone)
        })
    }

    fn ids(
        &self,
        filter: Filter,
        scope: Scope,
        viewer: Arc<Viewer>,
        max: usize,
    ) -> BoxFuture<'_, Result<IdSet, StoreError>> {
        let (memory, client) = (self.memory.clone(), viewer.client());
        self.query_on(&self.readers.long, client, move |connection, gone| {
            query::ids(connection, &memory, &filter, &scope, &viewer, max, gone)
        })
    }

    fn fetch(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Arc<Event>>, StoreError>> {
        self.fetch_by_id(topic, ids)
    }

    fn missing(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        self.missing_of(topic, ids)
    }

    fn operator_deleted_ids(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        self.find_removed(ids)
    }

    fn origins(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Arc<str>>, StoreError>> {
        self.origins_of(ids)
    }

    fn restricted(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Placement>, StoreError>> {
        self.find_restricted(ids)
    }

    fn hides_personal(
        &self,
        filters: Vec<Filter>,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.has_hidden_personal(filters, viewer)
    }

    fn topic_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        let private = self.is_private(&topic);
        self.query_on(&self.readers.comparisons, None, move |connection, _| {
            query::topic_ids(connection, &topic, private, part, span, max)
        })
    }

    fn discarded_ids(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<(u64, EventId)>, StoreError>> {
        self.find_discarded(topic, ids)
    }

    fn kept_since(&self, topic: &TopicName) -> u64 {
        self.retention_filter.open_since(topic, unix_now())
    }

    fn version(&self, topic: &TopicName) -> u64 {
        self.memory.versions.of(topic)
    }
}
