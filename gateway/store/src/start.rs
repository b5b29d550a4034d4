//! Starts the store: opens the database, and starts the writer, the readers and the background threads.

use std::{io, path::Path, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, MAX_IN_FLIGHT, PrivateTopics,
    budget::{BudgetConfig, BudgetLimits, TopicBudgetConfig},
    metrics::Metrics,
};
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;

use crate::{
    Background, OpenError, StorageConfig, Store,
    config::Durability,
    database::{connections, open, sqlite},
    events::audience,
    maintenance::{self, RetentionFilter},
    memory::{Loading, MemoryIndex, recent_log::RecentLog},
    read::{long_query_throttle::LongQueryThrottle, pool::Readers},
    replicas,
    search::{self, IndexerConfig},
    tables::SmallTables,
    tag_index::TagWriter,
    write::{
        self,
        disk_space::{DiskSpace, disk_size},
        last_event::LastEvents,
        outage::Failing,
        queue::WriteQueue,
        wal_batch::WalBatcher,
        wal_file,
        wal_sync::{DurableSeq, WalSync},
    },
};

/// Length of the writer's queue. All events in flight fit into it, so that no pipeline worker blocks.
const WRITE_QUEUE: usize = MAX_IN_FLIGHT;

/// The owners, budgets and private topics of a store. The default has none, for a store without a pipeline.
#[derive(Default)]
pub struct StoreSetup<'a> {
    pub budgets: Option<(&'a BudgetConfig, &'a [TopicBudgetConfig])>,
    /// If one becomes public, its earlier events stay private.
    pub private: PrivateTopics,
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
        setup: StoreSetup<'_>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, OpenError> {
        let mut store = Self::open_on(data_dir, config, metrics, WalSync::open).await?;
        store.private = setup.private;
        if let Some((budget, topics)) = setup.budgets {
            store.memory.budgets.configure(BudgetLimits::new(budget, topics, disk_size(data_dir)));
        }
        Ok(store)
    }

    pub(super) async fn open_on(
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

        // What is kept in memory is loaded before the first write.
        let memory = Arc::new(MemoryIndex::default());
        let loaded = {
            let (tail, damage) = (memory.tags.clone(), memory.damage.clone());
            tasks::blocking(move || (TagWriter::load(&write, tail, &damage), write))
        };
        let (tags, write) = loaded.await.map_err(|e| OpenError::system(&path, &e))?;
        let tags = tags.map_err(|e| OpenError::sqlite(&path, &e))?;

        let instance = if config.search {
            Some(search::switch_on(&write))
        } else {
            search::switch_off(&write, data_dir).err().map(Err)
        };
        let instance = instance.transpose().map_err(|e| OpenError::sqlite(&path, &e))?;

        let head = open::head(&read[0]).map_err(|e| OpenError::sqlite(&path, &e))?;
        // `open::migrate` has flushed what a killed gateway left in the log.
        on_disk.set_newest(head);
        LastEvents::load(&read[0], &metrics).map_err(|e| OpenError::sqlite(&path, &e))?;
        metrics.events_held.set(i64::try_from(stored_at_start).unwrap_or(i64::MAX));
        let recent_log = Arc::new(RecentLog::new(head));
        let has_private = read[0].prepare(audience::ANY_PRIVATE).and_then(|mut any| any.exists([]));
        if has_private.map_err(|e| OpenError::sqlite(&path, &e))? {
            memory.note_audience(Audience::Private);
        }
        let replica_topics =
            replicas::topics(&read[0]).map_err(|e| OpenError::sqlite(&path, &e))?;
        memory.replica_topics.write().extend(replica_topics.into_iter().map(|(_, name)| name));
        let rebuilding = memory.begin_rebuild(stored_at_start);

        let failing = Arc::new(Failing::default());
        let disk = disk(&sqlite::log_of(&write), durability, on_disk.clone());
        let disk = disk.map_err(|e| OpenError::system(&path, &e))?;
        let commit = wal_file::wrap(&write, &on_disk).map_err(|e| OpenError::sqlite(&path, &e))?;
        let frames = WalBatcher::new(if config.batch_log_writes { commit } else { Arc::default() });

        let (queue, commands) = crossbeam_channel::bounded(WRITE_QUEUE);
        let thread = {
            let shared = write::writer::Shared {
                recent_log: recent_log.clone(),
                memory: memory.clone(),
                failing: failing.clone(),
                metrics: metrics.clone(),
            };
            tasks::thread("store-writer", move || {
                write::writer::run(write, &disk, space, tags, frames, &commands, &shared);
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
                on_disk: on_disk.clone(),
                writes: writes.clone(),
                damage: memory.damage.clone(),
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
            tables: SmallTables::new(&path, writes.clone()),
            writes,
            failing,
            on_disk,
            stored_at_start,
            retention_filter: RetentionFilter::default(),
            refusals: Arc::default(),
            tallies: Mutex::default(),
            running_time: Default::default(),
            private: PrivateTopics::default(),
            background: Mutex::new(background),
            data_dir: data_dir.to_owned(),
            config: config.clone(),
            metrics,
        })
    }
}
