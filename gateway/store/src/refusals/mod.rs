//! The refusal log: keeps the most recent refusals in `refusals.db`.
//!
//! Recording only appends to a bounded queue. A thread with low priority writes the queue in batches. When
//! the queue or the disk is full, refusals are dropped and counted: the log never delays an event.

mod bursts;
mod database;
#[cfg(test)]
mod tests;

use std::{
    io, mem,
    path::Path,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    StoreError,
    event::refusals::{Refusal, RefusalSink},
};
use nostr_gateway_sys::tasks;
use parking_lot::{Condvar, Mutex};

pub use database::{RefusalFilter, RefusalPage, SavedRefusal};

use bursts::{BurstDetector, Tier};
use database::{Database, Dropped};

/// Six seconds at 10,000 refusals per second, and about 15 MB.
const MAX_PENDING: usize = 65_536;
/// Further capacity for refusals outside of bursts, so that a flood cannot cause their loss.
const MAX_PENDING_SPORADIC: usize = 4_096;
/// Refusals are collected for this long, or up to this number, because each transaction has a fixed cost.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_LEN: usize = 8_192;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The log of one data directory. The file is created with the first refusal.
pub struct RefusalLog {
    max: u64,
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Locked before `queue`, so that batches are written in order.
    writer: Mutex<Writer>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The saved refusals over time.
#[derive(Debug, Default)]
pub struct RefusalHistory {
    /// The start and the count of each interval that has refusals, oldest first.
    pub counts: Vec<(u64, u64)>,
    /// The part of [`RefusalLog::total`] that the counts cover.
    pub total: u64,
}

#[derive(Default)]
struct Queue {
    pending: Vec<(Tier, Refusal)>,
    bursts: BurstDetector,
    dropped: Dropped,
    /// Refusals since the log was opened, recorded or not.
    total: u64,
    is_closed: bool,
}

struct Writer {
    database: Database,
    /// Not yet saved in the database.
    dropped: Dropped,
    warned_at: Option<Instant>,
}

impl RefusalLog {
    /// Opens the log for reading. `max` is `storage.max_refusals`.
    pub fn new(data_dir: &Path, max: u64) -> Arc<Self> {
        let database = Database::new(data_dir, max);
        Arc::new(Self {
            max,
            queue: Mutex::default(),
            wake: Condvar::new(),
            writer: Mutex::new(Writer { database, dropped: Dropped::default(), warned_at: None }),
            thread: Mutex::default(),
        })
    }

    /// Opens the log and starts its thread, which runs until [`Self::close`]. With `max` 0, deletes the log.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn start(data_dir: &Path, max: u64) -> io::Result<Arc<Self>> {
        let log = Self::new(data_dir, max);
        if max > 0 {
            let writing = log.clone();
            *log.thread.lock() = Some(tasks::thread("refusals", move || writing.run())?);
        } else if let Err(error) = log.writer.lock().database.delete() {
            tracing::warn!(%error, "cannot delete refusals.db");
        }
        Ok(log)
    }

    /// The number of refusals that are kept at least; 0 if recording is off.
    pub const fn max(&self) -> u64 {
        self.max
    }

    /// Finds refusals, newest first, including those that were still pending. Blocks.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn find(&self, filter: &RefusalFilter) -> Result<RefusalPage, StoreError> {
        let mut writer = self.writer.lock();
        self.write_pending(&mut writer);
        let found = writer.database.find(filter);
        let mut page = found
            .map_err(|error| StoreError::Other(format!("cannot read refusals.db: {error}")))?;
        page.dropped.add(writer.dropped);
        Ok(page)
    }

    /// The number of refusals since the log was opened, also of those that it does not keep.
    pub fn total(&self) -> u64 {
        self.queue.lock().total
    }

    /// Counts the saved refusals from `since` on, in intervals of `step_s` seconds. Blocks.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn history(&self, since: u64, step_s: u64) -> Result<RefusalHistory, StoreError> {
        let mut writer = self.writer.lock();
        let total = {
            let queue = self.queue.lock();
            queue.total - queue.pending.len() as u64
        };
        let counts = writer.database.count(since, step_s);
        let counts = counts
            .map_err(|error| StoreError::Other(format!("cannot read refusals.db: {error}")))?;
        Ok(RefusalHistory { counts, total })
    }

    /// Writes the pending refusals and closes the file. Blocks.
    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        self.wake.notify_one();
        if let Some(thread) = self.thread.lock().take() {
            // A panic has been logged.
            let _ = thread.join();
        }
        let mut writer = self.writer.lock();
        self.write_pending(&mut writer);
        writer.database.close();
    }

    fn run(&self) {
        tasks::lower_priority();
        loop {
            let mut queue = self.queue.lock();
            self.wake.wait_while(&mut queue, |queue| queue.pending.is_empty() && !queue.is_closed);
            let collects = |queue: &mut Queue| queue.pending.len() < BATCH_LEN && !queue.is_closed;
            self.wake.wait_while_for(&mut queue, collects, BATCH_INTERVAL);
            if queue.is_closed {
                return;
            }
            drop(queue);
            self.write_pending(&mut self.writer.lock());
        }
    }

    fn write_pending(&self, writer: &mut Writer) {
        let (batch, overflow) = {
            let mut queue = self.queue.lock();
            (mem::take(&mut queue.pending), mem::take(&mut queue.dropped))
        };
        if overflow.count > 0 {
            writer.record_dropped(overflow, "they arrive faster than they can be written");
        }
        let Some((_, last)) = batch.last() else { return };
        match writer.database.append(&batch, writer.dropped) {
            Ok(()) => writer.dropped = Dropped::default(),
            Err(error) => {
                let lost = Dropped { count: batch.len() as u64, last_at: Some(last.at) };
                writer.record_dropped(lost, &format!("cannot write refusals.db: {error}"));
            }
        }
    }
}

impl Writer {
    fn record_dropped(&mut self, dropped: Dropped, why: &str) {
        self.dropped.add(dropped);
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(count = dropped.count, "refusals were not recorded: {why}");
        }
    }
}

impl RefusalSink for RefusalLog {
    fn push(&self, refusal: Refusal) {
        let mut queue = self.queue.lock();
        queue.total += 1;
        if self.max == 0 {
            return;
        }
        let tier = queue.bursts.classify(&refusal);
        let capacity = match tier {
            Tier::Sporadic => MAX_PENDING + MAX_PENDING_SPORADIC,
            Tier::Burst => MAX_PENDING,
        };
        if queue.pending.len() >= capacity {
            return queue.dropped.add(Dropped { count: 1, last_at: Some(refusal.at) });
        }
        queue.pending.push((tier, refusal));
        if matches!(queue.pending.len(), 1 | BATCH_LEN) {
            self.wake.notify_one();
        }
    }
}
