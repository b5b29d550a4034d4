//! The writer thread: takes commands from the queue, commits them in groups and reports the results.

use std::{sync::Arc, time::Instant};

use super::{
    commit::{Committer, WriteResult},
    disk_space::{self, DiskSpace},
    group_commit::GroupCommit,
    name_ids::NameIds,
    outage::{Failing, Outage, OutageKind},
    page_cache::PageCache,
    queue::{Answer, WriteCommand},
    wal_batch::WalBatcher,
    wal_sync::{Unsettled, WalSync},
};
use crate::{
    config::Durability,
    memory::{MemoryIndex, recent_log::RecentLog, topic_versions::ChangeTracker},
    tag_index::TagWriter,
};
use crossbeam_channel::{Receiver, RecvTimeoutError};
use nostr_gateway_pipeline::{Audience, StoreError, WriteOutcome, metrics::Metrics};
use nostr_gateway_protocol::kinds;
use rusqlite::{Connection, config::DbConfig};

/// What the writer shares with the rest of the store.
pub(crate) struct Shared {
    pub recent_log: Arc<RecentLog>,
    pub memory: Arc<MemoryIndex>,
    /// Why events currently cannot be stored.
    pub failing: Arc<Failing>,
    pub metrics: Arc<Metrics>,
    /// See [`crate::StorageConfig`].
    pub batch_log_writes: bool,
}

/// Runs until the queue is closed and empty.
pub(crate) fn run(
    mut connection: Connection,
    disk: &WalSync,
    mut space: DiskSpace,
    tags: TagWriter,
    queue: &Receiver<WriteCommand>,
    shared: &Shared,
) {
    let mut writer = Committer {
        memory: &shared.memory,
        recent_log: &shared.recent_log,
        topics: NameIds::topics(),
        origins: NameIds::origins(),
        head: *shared.recent_log.head().borrow(),
        changed: ChangeTracker::default(),
        tags,
        frames: if shared.batch_log_writes {
            WalBatcher::of(&connection).unwrap_or_else(|_| WalBatcher::off())
        } else {
            WalBatcher::off()
        },
    };
    let (mut group, mut groups) = (Vec::new(), GroupCommit::default());
    let mut cache = PageCache::default();
    let mut outage = Outage::new(&shared.failing);
    if !space.recover(&connection) {
        outage.failed(OutageKind::DiskFull, &LITTLE_SPACE);
    }
    loop {
        // During an outage, the retry flushes.
        let deadline = outage.next_attempt().or(disk.flush_deadline());
        let received = next(queue, &connection, &mut cache, deadline);
        if outage.next_attempt().is_some_and(|attempt| Instant::now() >= attempt) {
            // First, because `recover` copies no log that is in doubt. `store` reports a failure.
            let _ = disk.recover_after_failure(&mut connection);
            let has_space = !outage.is_disk_full() || space.recover(&connection);
            let attempt = if has_space {
                writer.store(&mut connection, disk, shared, &mut vec![trial()], |_| None)
            } else {
                Err(Failure {
                    cause: OutageKind::DiskFull,
                    why: StoreError::Other(LITTLE_SPACE.to_owned()),
                })
            };
            match attempt {
                Ok(_) => outage.end(),
                Err(failure) => outage.failed(failure.cause, &failure.why),
            }
        }
        let first = match received {
            Ok(command) => command,
            Err(RecvTimeoutError::Timeout)
                if outage.next_attempt().is_none() && disk.flush_deadline().is_some() =>
            {
                WriteCommand::flush(Box::new(drop))
            }
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        if let Some(search) = shared.memory.search.get() {
            search.lag().throttle_writer();
        }
        groups.next_group(first, queue, &mut group);
        let bytes = group.iter().map(event_bytes).sum();
        if !outage.is_disk_full() && !space.has_room_for(bytes, &connection) {
            outage.failed(OutageKind::DiskFull, &LITTLE_SPACE);
        }
        if !outage.is_disk_full() {
            let more = |group: &[WriteCommand]| groups.extend(queue, group);
            let mut stored = writer.store(&mut connection, disk, shared, &mut group, more);
            // Damage in another table must not fail the events. So they are committed without the changes.
            let mut changes = Vec::new();
            if group.len() > 1 && stored.as_ref().is_err_and(|failure| failure.why.is_damage()) {
                changes.extend(
                    group.extract_if(.., |command| matches!(command, WriteCommand::Run(..))),
                );
            }
            if !changes.is_empty() {
                stored = writer.store(&mut connection, disk, shared, &mut group, |_| None);
            }
            cache.committed(&connection, group.len(), Instant::now());
            match stored {
                Ok(outcomes) => {
                    outage.end();
                    // An import may have added events.
                    let bytes = group.iter().map(event_bytes).sum();
                    for (command, outcome) in group.drain(..).zip(outcomes) {
                        command.answer(Ok(outcome));
                    }
                    space.stored(bytes, &connection, &shared.memory.budgets);
                }
                Err(Failure { cause: OutageKind::DiskFull, why }) => {
                    outage.failed(OutageKind::DiskFull, &why);
                }
                Err(Failure { cause, why }) => {
                    outage.failed(cause, &why);
                    outage.refused(group.len());
                    shared.metrics.store_failures.inc_by(group.len() as u64);
                    for command in group.drain(..) {
                        command.answer(Err(why.clone()));
                    }
                }
            }
            group.append(&mut changes);
        }
        // Events are left only on a full disk, and are refused. Other commands run alone, and may use the reserve.
        let mut refused = 0;
        for command in group.drain(..) {
            if matches!(command, WriteCommand::Write(_)) {
                command.answer(Err(StoreError::DiskFull));
                refused += 1;
            } else if writer.store_alone(&mut connection, disk, shared, &space, command) {
                outage.retry_now();
            }
        }
        outage.refused(refused);
        shared.metrics.store_failures.inc_by(refused as u64);
    }
    if outage.is_disk_full() && disk.recover_after_failure(&mut connection).is_ok() {
        // The next start needs the reserve.
        space.recover(&connection);
    }
    // Leaves everything in the database file. An active reader prevents this; then the next start does it.
    let copied = disk
        .recover_after_failure(&mut connection)
        .and_then(|()| match disk.flush_deadline() {
            Some(_) => disk.flush(shared.recent_log.newest()).map_err(Unsettled::Disk),
            None => Ok(()),
        })
        .and_then(|()| Ok(connection.pragma_update(None, "wal_checkpoint", "TRUNCATE")?));
    if let Err(error) = copied {
        tracing::warn!(%error, "cannot copy the write-ahead log; the next start tries again");
        // Closing the connection would copy it, although the disk may lack a part of it or of the database.
        let option = DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
        if let Err(error) = connection.set_db_config(option, true) {
            tracing::debug!(%error, "cannot disable the checkpoint on close");
        }
    }
}

/// Waits for the next command, at most until the deadline.
fn next(
    queue: &Receiver<WriteCommand>,
    connection: &Connection,
    cache: &mut PageCache,
    deadline: Option<Instant>,
) -> Result<WriteCommand, RecvTimeoutError> {
    if let Some(deadline) = deadline {
        return queue.recv_deadline(deadline);
    }
    if let Some(delay) = cache.release_delay() {
        match queue.recv_timeout(delay) {
            Err(RecvTimeoutError::Timeout) => cache.release(connection),
            received => return received,
        }
    }
    queue.recv().map_err(|_| RecvTimeoutError::Disconnected)
}

/// The error when events are refused although the disk has a little space left.
const LITTLE_SPACE: &str = "the remaining space is reserved for deletions and the search index";

/// Why a group was not stored.
struct Failure {
    cause: OutageKind,
    why: StoreError,
}

impl From<Unsettled> for Failure {
    fn from(error: Unsettled) -> Self {
        let cause = if error.is_disk_full() { OutageKind::DiskFull } else { OutageKind::Failure };
        let why = match error {
            Unsettled::Database(error) => error.into(),
            Unsettled::Disk(_) => StoreError::Other(error.to_string()),
        };
        Self { cause, why }
    }
}

/// A small change that tests whether the database can be written.
fn trial() -> WriteCommand {
    let change = |connection: &Connection, _: &ChangeTracker| {
        // The value must change, because SQLite does not write identical content.
        let changed = connection.execute(
            "INSERT INTO state (name, value) VALUES ('trials', 1) \
             ON CONFLICT DO UPDATE SET value = value + 1",
            [],
        )?;
        Ok(changed as u64)
    };
    WriteCommand::Run(Box::new(change), Box::new(drop))
}

fn event_bytes(command: &WriteCommand) -> u64 {
    match command {
        WriteCommand::Write(write) => write.event.json().len() as u64,
        WriteCommand::Remove(..) | WriteCommand::Evict(..) | WriteCommand::Run(..) => 0,
    }
}

/// Whether a command may be answered before it is on disk. True for public events of peers, because peers get
/// no acknowledgement, and reconciliation restores what a power failure takes.
fn may_delay_flush((command, result): (&WriteCommand, &WriteResult)) -> bool {
    let WriteCommand::Write(write) = command else { return false };
    write.origin.topic().is_some()
        && write.placement.audience == Audience::Public
        && !matches!(write.event.kind, kinds::DELETION | kinds::VANISH)
        // The duplicate check only knows whether an event's first log entry is on disk.
        && !matches!(result, WriteResult::Written(WriteOutcome::AddedToTopic(_)))
}

impl Committer<'_> {
    /// Commits a group, and syncs it to disk unless that may be delayed.
    fn store(
        &mut self,
        connection: &mut Connection,
        disk: &WalSync,
        shared: &Shared,
        group: &mut Vec<WriteCommand>,
        more: impl Fn(&[WriteCommand]) -> Option<WriteCommand>,
    ) -> Result<Vec<WriteResult>, Failure> {
        disk.recover_after_failure(connection)?;
        shared
            .recent_log
            .trim(shared.memory.search.get().map_or(u64::MAX, |search| search.cursor()));
        let commit = self
            .commit(connection, group, more)
            .inspect_err(|_| self.roll_back(*shared.recent_log.head().borrow()))
            .inspect_err(|error| {
                if crate::database::damage::is_corruption(error) {
                    shared.memory.damage.note(&StoreError::damaged(error));
                }
            })
            .map_err(Unsettled::Database)?;
        shared.metrics.store_commits.inc();
        commit.last_events.publish(&shared.metrics);
        shared.recent_log.append(commit.entries, &commit.removed);
        if let Some(search) = shared.memory.search.get() {
            search.lag().committed(shared.recent_log.newest());
        }
        let newest = shared.recent_log.newest();
        // The search index drops removed rows for good, so a power failure must not bring them back.
        let is_delayed = commit.removed.is_empty()
            && group.iter().zip(&commit.outcomes).all(may_delay_flush)
            && disk.delay_flush(newest);
        if !is_delayed {
            let durability =
                if self.changed.must_sync.take() { Durability::Full } else { disk.durability };
            // After a failure, `recover_after_failure` must succeed before the next commit.
            disk.flush_with(durability, newest).map_err(Unsettled::Disk)?;
            shared.recent_log.notifier.notify();
        }
        Ok(commit.outcomes)
    }

    /// Runs a command other than a new event without its group: in small parts, and using the reserve if the
    /// disk is full. Returns whether it may have freed space.
    fn store_alone(
        &mut self,
        connection: &mut Connection,
        disk: &WalSync,
        shared: &Shared,
        space: &DiskSpace,
        command: WriteCommand,
    ) -> bool {
        let (parts, answer) = disk_space::divide(command);
        let (mut rows, mut is_released) = (0, false);
        let mut result = Ok(());
        for part in parts {
            let mut part = vec![part];
            let mut stored = self.store(connection, disk, shared, &mut part, |_| None);
            if stored.as_ref().is_err_and(|failure| failure.cause == OutageKind::DiskFull) {
                space.release();
                is_released = true;
                stored = self.store(connection, disk, shared, &mut part, |_| None);
            }
            match stored {
                Ok(outcomes) => {
                    for (command, outcome) in part.into_iter().zip(outcomes) {
                        if let WriteResult::RowsChanged(count) = &outcome {
                            rows += count;
                        }
                        command.answer(Ok(outcome));
                    }
                }
                Err(failure) => {
                    let error = failure.why;
                    part.into_iter().for_each(|command| command.answer(Err(error.clone())));
                    result = Err(error);
                    break;
                }
            }
            // Frees the space that the log took, for the next part.
            space.copy_log(connection);
        }
        answer(result.map(|()| rows));
        is_released || rows > 0
    }
}

impl WriteCommand {
    fn answer(self, result: Result<WriteResult, StoreError>) {
        let report_rows = |answer: Answer, result: Result<WriteResult, StoreError>| {
            answer(result.map(|done| match done {
                WriteResult::RowsChanged(count) => count,
                WriteResult::Written(_) => 0,
            }));
        };
        match self {
            Self::Write(write) => (write.done)(result.map(|done| match done {
                WriteResult::Written(outcome) => outcome,
                WriteResult::RowsChanged(_) => WriteOutcome::Duplicate,
            })),
            Self::Remove(_, answer) | Self::Evict(_, answer) | Self::Run(_, answer) => {
                report_rows(answer, result);
            }
        }
    }
}
