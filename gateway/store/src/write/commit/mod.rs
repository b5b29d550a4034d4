//! The transactions of the writer: all changes of the event tables. `event.rs` decides about each event.

mod event;
mod memberships;
mod replicas;
mod rows;
mod shown_again;

use std::sync::atomic::Ordering;

use nostr_gateway_pipeline::{
    DiscardReason, LogEntry, Seq, Write, WriteOutcome,
    refetch::{RefusedSpans, retry::Released},
};
use nostr_gateway_protocol::kinds;
use rusqlite::{Connection, TransactionBehavior};

use super::{
    deletion_requests, last_event::LastEvents, queue::WriteCommand, remove, wal_batch::WalBatcher,
};
use crate::{
    database::open,
    events::hidden,
    files,
    memory::{
        MemoryIndex,
        recent_log::RecentLog,
        topic_versions::{ChangeTracker, ChangedTopics},
    },
    sending::remembered,
    tables::refetch,
    tag_index::TagWriter,
};

/// The result of a command.
pub(super) enum WriteResult {
    Written(WriteOutcome),
    RowsChanged(u64),
}

/// State of the writer that spans transactions.
pub(super) struct Committer<'m> {
    pub memory: &'m MemoryIndex,
    pub recent_log: &'m RecentLog,
    /// The newest sequence number, including uncommitted entries.
    pub head: Seq,
    /// Changes of the current transaction.
    pub changed: ChangeTracker,
    pub tags: TagWriter,
    pub frames: WalBatcher,
}

/// What one transaction has done.
#[derive(Default)]
pub(super) struct Commit {
    pub outcomes: Vec<WriteResult>,
    pub entries: Vec<LogEntry>,
    /// Former rows of the removed events.
    pub removed: Vec<Seq>,
    pub last_events: LastEvents,
    /// The spans of refused events that it has saved.
    refused: RefusedSpans,
}

impl Committer<'_> {
    /// Commits a group. After its last command, `more` can add another one.
    pub fn commit(
        &mut self,
        connection: &mut Connection,
        group: &mut Vec<WriteCommand>,
        more: impl Fn(&[WriteCommand]) -> Option<WriteCommand>,
    ) -> rusqlite::Result<Commit> {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let head_before = self.head;
        let mut commit = Commit::default();

        while let Some(command) = group.get(commit.outcomes.len()) {
            let outcome = self.execute(&transaction, command, &mut commit)?;
            commit.outcomes.push(outcome);
            if commit.outcomes.len() == group.len() {
                group.extend(more(group));
            }
        }
        let (changed_topics, released) = self.finish(&transaction, head_before, &mut commit)?;

        // Before the commit, so that no lookup finds a removed event afterwards.
        self.recent_log.forget(&commit.removed);
        self.frames.commit(transaction)?;

        self.announce(&commit, changed_topics, released);
        Ok(commit)
    }

    fn execute(
        &mut self,
        connection: &Connection,
        command: &WriteCommand,
        commit: &mut Commit,
    ) -> rusqlite::Result<WriteResult> {
        let rows = match command {
            WriteCommand::Write(write) => {
                return self.write_event(connection, write, commit).map(WriteResult::Written);
            }
            WriteCommand::Remove(removal, _) => {
                remove::remove_requested(connection, self.memory, &self.changed, removal)?
            }
            WriteCommand::Evict(rows, _) => self.evict(connection, rows)?,
            WriteCommand::Run(change, _) => {
                // The command may save progress past refused events, or lift their rule.
                self.save_refused(connection, commit)?;
                let rows = change(connection, &self.changed)?;
                self.log_shown_again(connection, &mut commit.entries)?;
                rows
            }
        };
        Ok(WriteResult::RowsChanged(rows))
    }

    /// Applies an event, and then what follows from its outcome for replicas, hiding and files.
    fn write_event(
        &mut self,
        connection: &Connection,
        write: &Write,
        commit: &mut Commit,
    ) -> rusqlite::Result<WriteOutcome> {
        let confined = deletion_requests::confine(connection, write)?;
        let write = confined.as_ref().unwrap_or(write);
        remembered::before_write(connection, write)?;

        let first = commit.entries.len();
        let outcome = self.apply(connection, write, &mut commit.entries)?;
        self.update_replica_topics(connection, write, outcome, &mut commit.entries)?;

        let entries = &mut commit.entries[first..];
        let changed = &self.changed;
        hidden::apply(connection, self.memory, changed, write, outcome, entries)?;
        files::notes::add_stored(
            connection,
            changed,
            &self.memory.replica_topics.read(),
            write,
            entries,
        )?;

        deletion_requests::equalize_timing(connection, write, outcome)?;
        if matches!(outcome, WriteOutcome::New(_)) {
            commit.last_events.add(write);
        }
        Ok(outcome)
    }

    /// Returns how many of the rows were still there.
    fn evict(&self, connection: &Connection, rows: &[i64]) -> rusqlite::Result<u64> {
        let mut removed = 0;
        for row in rows {
            if remove::remove_row(connection, &self.changed, *row, DiscardReason::Evicted)? {
                removed += 1;
            }
        }
        Ok(removed)
    }

    fn save_refused(&self, connection: &Connection, commit: &mut Commit) -> rusqlite::Result<()> {
        let unsaved = self.memory.retries.refetch.unsaved();
        if unsaved != commit.refused {
            refetch::add_refused(connection, &unsaved)?;
            commit.refused = unsaved;
        }
        Ok(())
    }

    /// Writes what is saved once for all commands. Returns the topics that have changed, and the refusals that have ended.
    fn finish(
        &mut self,
        connection: &Connection,
        head_before: Seq,
        commit: &mut Commit,
    ) -> rusqlite::Result<(ChangedTopics, Released)> {
        let used_lists = self.memory.budgets.authors().used_lists();
        remembered::after_removals(connection, &self.changed.removed_events.borrow(), &used_lists)?;
        self.changed.totals.write(connection)?;
        if self.head != head_before {
            open::set_head(connection, self.head)?;
            commit.last_events.save(connection)?;
        }

        // The journal of what to fetch again changes in the same commit as its cause.
        let (changed_topics, released) = self.changed.take(connection)?;
        for (rule, span) in self.changed.removed_spans.take() {
            refetch::add_removed(connection, rule, span)?;
        }
        for topic in released.topics.keys() {
            refetch::add_for_mail(connection, topic)?;
        }

        commit.removed = self.changed.take_removed();
        self.tags.write(connection, self.head, &commit.removed)?;
        Ok((changed_topics, released))
    }

    /// Updates what is in memory after a commit, and wakes those who wait for its changes.
    fn announce(&mut self, commit: &Commit, changed_topics: ChangedTopics, released: Released) {
        let memory = self.memory;
        let retries = &memory.retries;

        self.tags.committed();
        if self.changed.authors_removed.take() {
            memory.authors.clear();
        }
        memory.count_removed(commit.removed.len());

        retries.refetch.mark_saved(&commit.refused);
        if self.changed.has_lifted_rule.take() {
            retries.refetch.wake_sources();
        }
        if self.changed.has_decided.take() {
            memory.decision_changes.send_replace(());
        }
        if self.changed.has_revoked.take() {
            retries.next_generation();
        }

        memory.versions.raise(changed_topics);
        memory.changed_files.publish(self.changed.files.take());
        retries.publish(released);
        if let Some(at) = self.changed.next_retry.take() {
            memory.next_retry.fetch_min(at, Ordering::AcqRel);
        }

        // The known authors follow from the lists of some keys.
        let authors = memory.budgets.authors();
        authors
            .record_removals(self.changed.removed_events.take().iter().map(|(author, _)| author));
        let mut events = commit.entries.iter().map(|entry| &entry.event);
        if events.any(|event| event.kind == kinds::FOLLOW_LIST && authors.is_source(&event.pubkey))
        {
            authors.mark_outdated();
        }
    }

    /// Resets what a failed group has changed in memory.
    pub fn roll_back(&mut self, head: Seq) {
        self.memory.authors.clear();
        self.head = head;
        self.changed.forget();
        self.tags.roll_back(head);
    }

    fn next_position(&mut self) -> i64 {
        self.head += 1;
        self.head.cast_signed()
    }
}
