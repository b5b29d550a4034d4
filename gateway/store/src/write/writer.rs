//! The writer thread: takes commands from the queue, commits them in groups and reports the results.

use std::{sync::Arc, time::Instant};

use super::{
    commit::{Committer, WriteResult},
    disk_space::{self, DiskSpace},
    group_commit::GroupCommit,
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
}

/// Runs until the queue is closed and empty.
pub(crate) fn run(
    connection: Connection,
    disk: &WalSync,
    space: DiskSpace,
    tags: TagWriter,
    frames: WalBatcher,
    queue: &Receiver<WriteCommand>,
    shared: &Shared,
) {
    let committer = Committer {
        memory: &shared.memory,
        recent_log: &shared.recent_log,
        head: *shared.recent_log.head().borrow(),
        changed: ChangeTracker::default(),
        tags,
        frames,
    };
    let mut writer = WriterThread {
        connection,
        committer,
        disk,
        space,
        queue,
        shared,
        groups: GroupCommit::default(),
        cache: PageCache::default(),
        outage: Outage::new(&shared.failing),
    };

    writer.serve();
    writer.close();
}

struct WriterThread<'a> {
    connection: Connection,
    committer: Committer<'a>,
    disk: &'a WalSync,
    space: DiskSpace,
    queue: &'a Receiver<WriteCommand>,
    shared: &'a Shared,
    groups: GroupCommit,
    cache: PageCache,
    outage: Outage<'a>,
}

impl WriterThread<'_> {
    fn serve(&mut self) {
        if !self.space.recover(&self.connection) {
            self.outage.failed(OutageKind::DiskFull, &LITTLE_SPACE);
        }

        let mut group = Vec::new();
        while let Some(first) = self.next_command() {
            if let Some(search) = self.shared.memory.search.get() {
                search.lag().throttle_writer();
            }
            self.groups.next_group(first, self.queue, &mut group);

            if self.has_room_for(&group) {
                self.store_group(&mut group);
            }
            self.store_singly(&mut group);
        }
    }

    /// Waits for a command, and meanwhile tries to end an outage. `None` when the queue is closed.
    fn next_command(&mut self) -> Option<WriteCommand> {
        loop {
            let received = self.receive();
            if self.outage.next_attempt().is_some_and(|attempt| Instant::now() >= attempt) {
                self.retry();
            }

            // During an outage, the retry flushes.
            let is_flush_due =
                self.outage.next_attempt().is_none() && self.disk.flush_deadline().is_some();
            match received {
                Ok(command) => return Some(command),
                Err(RecvTimeoutError::Timeout) if is_flush_due => {
                    return Some(WriteCommand::flush(Box::new(drop)));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    /// Waits for a command, at most until the next retry or flush.
    fn receive(&mut self) -> Result<WriteCommand, RecvTimeoutError> {
        if let Some(deadline) = self.outage.next_attempt().or(self.disk.flush_deadline()) {
            return self.queue.recv_deadline(deadline);
        }

        // An idle writer gives back its cache.
        if let Some(delay) = self.cache.release_delay() {
            match self.queue.recv_timeout(delay) {
                Err(RecvTimeoutError::Timeout) => self.cache.release(&self.connection),
                received => return received,
            }
        }
        self.queue.recv().map_err(|_| RecvTimeoutError::Disconnected)
    }

    /// Ends the outage if the database can be written again.
    fn retry(&mut self) {
        // First, because `recover` copies no log that is in doubt. `store` reports a failure.
        let _ = self.disk.recover_after_failure(&mut self.connection);
        if self.outage.is_disk_full() && !self.space.recover(&self.connection) {
            return self.outage.failed(OutageKind::DiskFull, &LITTLE_SPACE);
        }

        match self.store(&mut vec![trial()]) {
            Ok(_) => self.outage.end(),
            Err(failure) => self.outage.failed(failure.cause, &failure.why),
        }
    }

    fn has_room_for(&mut self, group: &[WriteCommand]) -> bool {
        if !self.outage.is_disk_full()
            && !self.space.has_room_for(event_bytes(group), &self.connection)
        {
            self.outage.failed(OutageKind::DiskFull, &LITTLE_SPACE);
        }
        !self.outage.is_disk_full()
    }

    /// Commits a group and answers its commands. Those that must be tried alone stay in it.
    fn store_group(&mut self, group: &mut Vec<WriteCommand>) {
        let more = |group: &[WriteCommand]| self.groups.extend(self.queue, group);
        let mut stored =
            self.committer.store(&mut self.connection, self.disk, self.shared, group, more);

        // Damage in another table must not fail the events. So they are committed without the changes.
        let mut changes = Vec::new();
        if group.len() > 1 && stored.as_ref().is_err_and(|failure| failure.why.is_damage()) {
            changes
                .extend(group.extract_if(.., |command| matches!(command, WriteCommand::Run(..))));
        }
        if !changes.is_empty() {
            stored = self.store(group);
        }
        self.cache.committed(&self.connection, group.len(), Instant::now());

        match stored {
            Ok(outcomes) => {
                self.outage.end();

                // An import may have added events.
                let bytes = event_bytes(group);
                for (command, outcome) in group.drain(..).zip(outcomes) {
                    command.answer(Ok(outcome));
                }
                self.space.stored(bytes, &self.connection, &self.shared.memory.budgets);
            }
            Err(Failure { cause: OutageKind::DiskFull, why }) => {
                self.outage.failed(OutageKind::DiskFull, &why);
            }
            Err(Failure { cause, why }) => {
                self.outage.failed(cause, &why);
                self.count_refused(group.len());
                for command in group.drain(..) {
                    command.answer(Err(why.clone()));
                }
            }
        }
        group.append(&mut changes);
    }

    /// Answers what could not be committed as a group. Events are left only on a full disk, and are refused. Other
    /// commands run alone, and may use the reserve.
    fn store_singly(&mut self, group: &mut Vec<WriteCommand>) {
        let mut refused = 0;
        for command in group.drain(..) {
            if matches!(command, WriteCommand::Write(_)) {
                command.answer(Err(StoreError::DiskFull));
                refused += 1;
            } else if self.store_alone(command) {
                self.outage.retry_now();
            }
        }
        self.count_refused(refused);
    }

    /// Runs a command other than a new event without its group: in small parts, and using the reserve if the
    /// disk is full. Returns whether it may have freed space.
    fn store_alone(&mut self, command: WriteCommand) -> bool {
        let (parts, answer) = disk_space::divide(command);
        let mut rows = 0;
        let mut is_released = false;
        let mut result = Ok(());

        for part in parts {
            let mut part = vec![part];
            let mut stored = self.store(&mut part);
            if stored.as_ref().is_err_and(|failure| failure.cause == OutageKind::DiskFull) {
                self.space.release();
                is_released = true;
                stored = self.store(&mut part);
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
            self.space.copy_log(&self.connection);
        }

        answer(result.map(|()| rows));
        is_released || rows > 0
    }

    /// Commits these commands and no others.
    fn store(&mut self, group: &mut Vec<WriteCommand>) -> Result<Vec<WriteResult>, Failure> {
        self.committer.store(&mut self.connection, self.disk, self.shared, group, |_| None)
    }

    fn count_refused(&mut self, commands: usize) {
        self.outage.refused(commands);
        self.shared.metrics.store_failures.inc_by(commands as u64);
    }

    fn close(mut self) {
        // The next start needs the reserve.
        if self.outage.is_disk_full()
            && self.disk.recover_after_failure(&mut self.connection).is_ok()
        {
            self.space.recover(&self.connection);
        }

        match self.copy_whole_log() {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot copy the write-ahead log; the next start tries again")
            }
        }

        // Closing the connection would copy it, although the disk may lack a part of it or of the database.
        let option = DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
        if let Err(error) = self.connection.set_db_config(option, true) {
            tracing::debug!(%error, "cannot disable the checkpoint on close");
        }
    }

    /// Leaves everything in the database file. Returns false if a reader prevents this; then the next start does it.
    fn copy_whole_log(&mut self) -> Result<bool, Unsettled> {
        self.disk.recover_after_failure(&mut self.connection)?;
        if self.disk.flush_deadline().is_some() {
            self.disk.flush(self.shared.recent_log.newest())?;
        }
        Ok(self.disk.on_disk.truncate_log(&self.connection)?)
    }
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

/// The size of the events that a group adds, as JSON.
fn event_bytes(group: &[WriteCommand]) -> u64 {
    let bytes = |command: &WriteCommand| match command {
        WriteCommand::Write(write) => write.event.json().len() as u64,
        WriteCommand::Remove(..) | WriteCommand::Evict(..) | WriteCommand::Run(..) => 0,
    };
    group.iter().map(bytes).sum()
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

        // From here on the events are visible, but not acknowledged.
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
