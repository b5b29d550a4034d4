//! Stores events in SQLite. One writer thread commits them in groups; reader threads never block it.
//!
//! [`Store::open`] migrates the database and starts the threads. A note of a client then takes this way:
//!
//! 1. A pipeline worker asks [`EventWriter::presence`] whether the note is a duplicate, deleted or too old. For
//!    most new events, the [`MemoryIndex`] answers without a query.
//! 2. After verification and policy, [`EventWriter::write`] puts a [`Write`] into the [`WriteQueue`], as a
//!    [`WriteCommand`]. Removals and changes of other tables use the same queue.
//! 3. The writer thread ([`write::writer::run`]) collects commands with
//!    [`GroupCommit`](write::group_commit::GroupCommit), and applies them in one transaction. The note gets its
//!    sequence number, a [`Seq`]. On a full disk it is refused, while other commands may use a reserve
//!    ([`DiskSpace`](write::disk_space::DiskSpace)).
//! 4. After the commit, its [`LogEntry`] enters the [`RecentLog`], and [`EventReader::head`] wakes the consumers,
//!    such as live subscriptions and topics. One that lags catches up with [`EventReader::log_after`].
//! 5. [`WalSync`](write::wal_sync::WalSync) syncs the commit to disk, unless `storage.durability` is lowered.
//!    Then the writer calls [`Write::done`], which leads to the client's OK. The [`search`] index follows the log
//!    on a thread of its own.
//! 6. A later REQ calls [`EventReader::scan`]. One of the [`Readers`] runs the [`query`], and sends the events
//!    that the [`Viewer`] may read through a [`Scan`].
//! 7. If the note expires, or exceeds a budget or a retention rule, [`Maintenance`] selects it, and removes it
//!    with [`WriteCommand::Evict`].
//!
//! The writer and the readers use rusqlite, because a query through sqlx costs ten times as much. sqlx runs
//! the migrations and the rare reads of small [`tables`]. Both link the same SQLite (libsqlite3-sys), so they
//! must be updated together.
//!
//! [`EventReader::head`]: nostr_gateway_pipeline::EventReader::head
//! [`EventReader::log_after`]: nostr_gateway_pipeline::EventReader::log_after
//! [`EventReader::scan`]: nostr_gateway_pipeline::EventReader::scan
//! [`EventWriter::presence`]: nostr_gateway_pipeline::EventWriter::presence
//! [`EventWriter::write`]: nostr_gateway_pipeline::EventWriter::write
//! [`LogEntry`]: nostr_gateway_pipeline::LogEntry
//! [`Scan`]: nostr_gateway_pipeline::Scan
//! [`Viewer`]: nostr_gateway_pipeline::Viewer
//! [`Write`]: nostr_gateway_pipeline::Write
//! [`Write::done`]: nostr_gateway_pipeline::Write::done

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests read and damage files"))]

pub mod backup;
pub mod config;
pub mod data_dir;
pub mod database;
mod events;
mod files;
mod maintenance;
mod memory;
pub mod owners;
mod problems;
mod query;
mod read;
pub mod refusals;
pub mod repair;
mod replicas;
pub mod restore;
mod search;
mod sending;
mod start;
mod tables;
mod tag_index;
pub mod waiting;
mod write;

#[cfg(test)]
mod tests;

use std::{path::PathBuf, sync::Arc, thread::JoinHandle};

use nostr_gateway_pipeline::{PrivateTopics, Seq, StoreError, metrics::Metrics};
use nostr_gateway_protocol::{Filter, TopicName};
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;
use rusqlite::Connection;

pub use config::{RetentionConfig, StorageConfig};
pub use database::open::OpenError;
pub use events::{
    accounts::AccountUse,
    discarded::Tally,
    hidden::operator::{HiddenEvent, HiddenPage},
};
pub use files::absent::AbsentFiles;
pub use maintenance::dry_run::{
    EventSummary, KindSummaries, RetentionForecast, RetentionSettings, forecast_retention,
};
pub use read::{
    neighbor_queries::NeighborQueries,
    readable_log::{ReadableLog, SeqSet},
};
pub use sending::{KeptBackMark, Release};
pub use start::StoreSetup;
pub use tables::{
    follow_groups::FollowTable,
    joined_topics::{JoinedTable, may_know_topic, private_topic_names},
    moderation::ModerationTable,
    peers::PeerTable,
    plugin_kv::{forget_plugin, undo_hiding},
    upstream::UpstreamTables,
};

use events::totals::WHOLE_STORE;
use maintenance::{Checkpointing, Maintenance, MaintenanceHandle, RetentionFilter};
use memory::{Loading, MemoryIndex, recent_log::RecentLog};
use read::pool::Readers;
use search::IndexerHandle;
use write::{
    outage::Failing,
    queue::{WriteCommand, WriteQueue},
    wal_sync::DurableSeq,
};

// `tests` imports these with `super::*`.
#[cfg(test)]
use {
    config::Durability,
    nostr_gateway_pipeline::Audience,
    std::{io, path::Path},
    write::wal_sync::WalSync,
};

/// The event store. [`Store::close`] stops its threads.
pub struct Store {
    readers: Readers,
    recent_log: Arc<RecentLog>,
    memory: Arc<MemoryIndex>,
    writes: Arc<WriteQueue>,
    tables: tables::SmallTables,
    failing: Arc<Failing>,
    on_disk: DurableSeq,
    stored_at_start: u64,
    retention_filter: RetentionFilter,
    refusals: Arc<events::discarded::DiscardQueue>,
    tallies: events::discarded::TallyCache,
    running_time: waiting::RunningTime,
    private: PrivateTopics,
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
    fn is_private(&self, topic: &TopicName) -> bool {
        self.private.contains(topic)
    }

    /// Starts the maintenance thread, which removes expired events and enforces retention. Call it when the
    /// plugins are loaded: they need an open store, and name known authors, on which eviction depends.
    ///
    /// # Errors
    /// When the database cannot be opened again, or the thread cannot be started.
    pub fn start_maintenance(&self, retention: &[RetentionConfig]) -> Result<(), OpenError> {
        let path = self.data_dir.join("gateway.db");
        let (maintenance, stop) =
            self.maintenance(retention).map_err(|e| OpenError::sqlite(&path, &e))?;
        let maintenance = maintenance.start(stop).map_err(|e| OpenError::system(&path, &e))?;
        let mut background = self.background.lock();
        background.maintenance = Some(maintenance);
        Ok(())
    }

    /// Removes the expired events now, in a store without a maintenance thread. Blocks.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub fn remove_expired(&self) -> Result<(), StoreError> {
        let (maintenance, _stop) = self.maintenance(&[])?;
        maintenance.expire()
    }

    fn maintenance(
        &self,
        retention: &[RetentionConfig],
    ) -> rusqlite::Result<(Maintenance, crossbeam_channel::Sender<()>)> {
        Maintenance::new(
            &self.data_dir,
            &self.config,
            retention,
            self.writes.clone(),
            self.memory.clone(),
            self.metrics.clone(),
            &self.retention_filter,
        )
    }

    /// Sets the fingerprint of the current limits, plugins and retention. If it has changed, forgets which
    /// events they refused. `enforced` are the plugins that are on. Must not run on an async worker thread.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn set_rules_fingerprint(
        &self,
        rules: i64,
        enforced: nostr_gateway_pipeline::sending::PluginScopes,
    ) -> Result<(), StoreError> {
        let connection = database::open::reader(&self.data_dir.join("gateway.db"))?;
        let forgotten =
            events::discarded::set_rules_fingerprint(&connection, &self.writes, rules, enforced)?;
        if forgotten > 0 {
            tracing::info!(
                events = forgotten,
                "limits, plugins or retention changed; refused events may be fetched again"
            );
        }
        Ok(())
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
        let total =
            |connection: &Connection| Ok(events::totals::total(connection, WHOLE_STORE, |_| true)?);
        self.query(total).await.map(|total| total.events)
    }

    /// # Errors
    /// When the database cannot be read.
    pub async fn count_topic_events(&self, topic: TopicName) -> Result<u64, StoreError> {
        self.query(move |connection| match query::topic_number(connection, &topic)? {
            Some(number) => Ok(events::totals::total(connection, number, |_| true)?.events),
            None => Ok(0),
        })
        .await
    }

    /// Whether this topic ever had an event.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn has_topic(&self, topic: TopicName) -> Result<bool, StoreError> {
        let ask = move |connection: &Connection| Ok(query::topic_number(connection, &topic)?);
        Ok(self.query(ask).await?.is_some())
    }

    /// Events up to this sequence number are in the search index; `None` if search is disabled. Later ones
    /// are then indexed without delay, so a caller can poll this.
    pub fn indexed(&self) -> Option<Seq> {
        self.request_index();
        self.memory.search.get().map(search::Search::cursor)
    }

    /// Has all committed events flushed and indexed without delay. Does not block.
    fn request_index(&self) {
        let head = self.recent_log.newest();
        if self.memory.search.get().is_some_and(|search| search.request(head)) {
            if !self.on_disk.has(head) {
                // With a full queue, the writer flushes soon anyway.
                self.writes.try_send(WriteCommand::flush(Box::new(drop)));
            }
            self.recent_log.notifier.notify();
        }
    }

    /// The same if one of the filters searches for words.
    fn request_index_for(&self, filters: &[Filter]) {
        if filters.iter().any(|filter| filter.words().is_some()) {
            self.request_index();
        }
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
        database::sqlite::sizes(&self.data_dir)
    }

    /// Changes after events were deleted, banned, hidden or shown again, which subscriptions do not report.
    pub fn withdrawals(&self) -> u64 {
        self.memory.versions.withdrawals()
    }

    /// Commits all queued writes and stops the threads.
    pub async fn close(&self) {
        let background = self.background.lock().stop();
        // They stop before the writer, because they may wait for it, and it may wait for their locks.
        let _ = tasks::blocking(move || background.into_iter().for_each(|t| drop(t.join()))).await;
        self.tables.close().await;
        let writer = self.writes.close();
        let readers = self.readers.close();
        let _ = tasks::blocking(move || {
            writer.into_iter().chain(readers).for_each(|thread| drop(thread.join()));
        })
        .await;
    }
}
