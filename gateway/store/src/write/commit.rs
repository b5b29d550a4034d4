//! The transactions of the writer: all changes of the event tables.

mod memberships;
mod replicas;
mod shown_again;

use std::sync::atomic::Ordering;

use nostr_gateway_pipeline::{
    Audience, DiscardReason, LogEntry, Placement, Reach, Seq, Tombstone, Write, WriteOutcome,
    budget::{self, Account},
    refetch::RefusedSpans,
    replicas::DecisionList,
};
use nostr_gateway_protocol::{Event, EventId, kinds, lists};
use rusqlite::{Connection, TransactionBehavior, params};

use super::{
    deletion_requests, last_event::LastEvents, name_ids::NameIds, queue::WriteCommand, remove,
    tombstones, wal_batch::WalBatcher,
};
use crate::{
    database::open,
    events::{
        accounts, audience, deletion_targets, discarded, event_rows,
        expired_versions::{self, ExpiredVersion},
        hidden,
        totals::WHOLE_STORE,
        versions::{self, Version},
    },
    files,
    memory::{
        self, MemoryIndex, bloom::prefix, recent_log::RecentLog, topic_versions::ChangeTracker,
    },
    owners::{deferred_sharing, list_versions, unfetched},
    replicas::decisions,
    sending::remembered,
    tables::{refetch, unconfirmed_events},
    tag_index::{TagIndex, TagWriter},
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
    pub topics: NameIds,
    pub origins: NameIds,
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
        let before = self.head;
        let mut commit = Commit::default();
        let retries = &self.memory.retries;
        let mut refused = RefusedSpans::new();
        let mut at = 0;
        while let Some(command) = group.get(at) {
            commit.outcomes.push(match command {
                WriteCommand::Write(write) => {
                    let confined = deletion_requests::confine(&transaction, write)?;
                    let write = confined.as_ref().unwrap_or(write);
                    let first = commit.entries.len();
                    remembered::before_write(&transaction, write)?;
                    let committed = self.apply(&transaction, write, &mut commit.entries)?;
                    self.update_replica_topics(
                        &transaction,
                        write,
                        committed,
                        &mut commit.entries,
                    )?;
                    hidden::apply(
                        &transaction,
                        self.memory,
                        &self.changed,
                        write,
                        committed,
                        &mut commit.entries[first..],
                    )?;
                    files::notes::add_stored(
                        &transaction,
                        &self.changed,
                        &self.memory.replica_topics.read(),
                        write,
                        &commit.entries[first..],
                    )?;
                    deletion_requests::equalize_timing(&transaction, write, committed)?;
                    if matches!(committed, WriteOutcome::New(_)) {
                        commit.last_events.add(write);
                    }
                    WriteResult::Written(committed)
                }
                WriteCommand::Remove(removal, _) => {
                    let changed = &self.changed;
                    WriteResult::RowsChanged(remove::remove_requested(
                        &transaction,
                        self.memory,
                        changed,
                        removal,
                    )?)
                }
                WriteCommand::Evict(rows, _) => {
                    let mut removed = 0;
                    for row in rows {
                        let is_removed = remove::remove_row(
                            &transaction,
                            &self.changed,
                            *row,
                            DiscardReason::Evicted,
                        )?;
                        removed += u64::from(is_removed);
                    }
                    WriteResult::RowsChanged(removed)
                }
                WriteCommand::Run(change, _) => {
                    // The command may save progress past refused events, or lift their rule.
                    let unsaved = retries.refetch.unsaved();
                    if unsaved != refused {
                        refetch::add_refused(&transaction, &unsaved)?;
                        refused = unsaved;
                    }
                    let count = change(&transaction, &self.changed)?;
                    self.log_shown_again(&transaction, &mut commit.entries)?;
                    WriteResult::RowsChanged(count)
                }
            });
            at += 1;
            if at == group.len() {
                group.extend(more(group));
            }
        }
        remembered::after_removals(&transaction, &self.changed.authors_of_removed.borrow())?;
        self.changed.totals.write(&transaction)?;
        if self.head != before {
            open::set_head(&transaction, self.head)?;
            commit.last_events.save(&transaction)?;
        }
        let (news, released) = self.changed.take(&transaction)?;
        for (rule, span) in self.changed.removed_spans.take() {
            refetch::add_removed(&transaction, rule, span)?;
        }
        released.topics.keys().try_for_each(|topic| refetch::add_for_mail(&transaction, topic))?;
        commit.removed = self.changed.take_removed();
        self.tags.write(&transaction, self.head, &commit.removed)?;
        // Before the commit, so that no lookup finds a removed event afterwards.
        self.recent_log.forget(&commit.removed);
        self.frames.commit(transaction)?;
        self.tags.committed();
        if self.changed.authors_removed.take() {
            self.memory.authors.clear();
        }
        self.memory.count_removed(commit.removed.len());
        retries.refetch.mark_saved(&refused);
        if self.changed.has_lifted_rule.take() {
            retries.refetch.wake_sources();
        }
        if self.changed.has_decided.take() {
            self.memory.decision_changes.send_replace(());
        }
        if self.changed.has_revoked.take() {
            retries.next_generation();
        }
        self.memory.versions.raise(news);
        self.memory.changed_files.publish(self.changed.files.take());
        retries.publish(released);
        if let Some(at) = self.changed.next_retry.take() {
            self.memory.next_retry.fetch_min(at, Ordering::AcqRel);
        }
        let authors = self.memory.budgets.authors();
        authors.record_removals(&self.changed.authors_of_removed.take());
        let new_lists =
            commit.entries.iter().filter(|entry| entry.event.kind == kinds::FOLLOW_LIST);
        if new_lists.map(|entry| &entry.event.pubkey).any(|author| authors.is_source(author)) {
            authors.mark_outdated();
        }
        Ok(commit)
    }

    /// Resets what a failed group has changed in memory.
    pub fn roll_back(&mut self, head: Seq) {
        self.topics.forget();
        self.origins.forget();
        self.memory.authors.clear();
        self.head = head;
        self.changed.forget();
        self.tags.roll_back(head);
    }

    fn apply(
        &mut self,
        connection: &Connection,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<WriteOutcome> {
        let Write { event, placement, .. } = write;
        self.memory.note_audience(placement.audience);
        if self.memory.ids.may_contain(prefix(&event.id.0))
            && let Some(row) = event_rows::row_of(connection, &event.id)?
        {
            // The stored copy is about to be removed. It must enter no further topic, because no plugin was asked.
            if write.is_expired {
                return Ok(WriteOutcome::Expired);
            }
            let outcome = self.join_topics(connection, row, write, entries)?;
            // With a wider audience, it may cover more versions.
            let stored = versions::of(connection, event)?;
            if let Some(own) = stored.iter().find(|version| version.row == row) {
                self.replace_older(connection, event, &own.placement, &stored)?;
            }
            return Ok(outcome);
        }
        let (known, vanished) = (&self.memory.ids, &self.memory.vanished);
        if let Some(tombstone) = tombstones::find(connection, event, known, vanished)? {
            return self.keep_away(connection, write, tombstone);
        }
        if known.may_contain(prefix(&event.id.0)) {
            // The operator may have deleted it while plugins decided about it.
            if !write.origin.is_explicit() && discarded::is_removed(connection, &event.id)? {
                return self.keep_away(connection, write, Tombstone::Removed);
            }
            if discarded::forget_removed(connection, &event.id)? {
                let id = event.id.to_string();
                decisions::record(connection, &self.changed, DecisionList::Deleted, &id, None)?;
            }
        }
        if !unconfirmed_events::end_review(connection, write)? {
            return Ok(WriteOutcome::Duplicate);
        }
        let author = self.author(connection, event)?;
        if placement.audience != Audience::Public
            && tombstones::covers(connection, event, placement)?
        {
            return self.keep_away(connection, write, Tombstone::Deleted);
        }
        let stored = versions::of(connection, event)?;
        let supersedes = |version: &Version| {
            version.is_newer && versions::covers(&versions::scopes(&version.placement), placement)
        };
        let outdates = |version: &Version| {
            version.is_newer && versions::outdates(&version.placement, placement)
        };
        if stored.iter().any(outdates) && self.has_history(event, placement) {
            list_versions::save(connection, event)?;
        }
        if stored.iter().any(supersedes) {
            self.record_discarded(connection, write, DiscardReason::Superseded)?;
            return Ok(WriteOutcome::Superseded);
        }
        let expired_in = expired_versions::newer_scopes(connection, event)?;
        if versions::covers(&expired_in, placement) {
            self.record_discarded(connection, write, DiscardReason::Superseded)?;
            return Ok(WriteOutcome::SupersededByExpired);
        }

        let replaces_kept = self.replace_older(connection, event, placement, &stored)?;
        // Otherwise a flood could evict the only version of what was kept.
        let account = write.account.clone().filter(|_| !replaces_kept);
        if write.is_expired {
            let is_proof = stored.iter().any(|version| version.is_older);
            let expired = ExpiredVersion { event, placement, account: account.as_ref(), is_proof };
            expired.save(connection)?;
            self.record_discarded(connection, write, DiscardReason::Evicted)?;
            // As after an expiry here, plugins and classes must forget a list that nothing has replaced.
            if is_proof {
                self.changed.authors_of_removed.borrow_mut().push(event.pubkey);
            }
            return Ok(WriteOutcome::Expired);
        }

        let row = self.next_position();
        if stored.iter().any(|version| version.is_newer) || !expired_in.is_empty() {
            versions::mark_older(connection, row)?;
            discarded::forget_replaced(connection, &self.changed, event)?;
        }
        // The author may have been followed since the pipeline looked.
        let account =
            account.and_then(|account| self.memory.budgets.account_for(&event.pubkey, account));
        let evicted_with = account.as_ref().map(|_| row);
        // Applied before the request itself has a row.
        self.changed.is_request_private.set(self.is_kept_from_replicas(write));
        match event.kind {
            kinds::DELETION => {
                let gone = |id: &EventId| self.memory.ids.insert(prefix(&id.0));
                deletion_requests::delete(connection, &self.changed, event, evicted_with, gone)?;
                if let Some(copy) = &write.copy {
                    deletion_targets::remember_parties(connection, event, &copy.parties)?;
                }
            }
            kinds::VANISH if write.vanish => {
                self.memory.vanished.insert(prefix(&event.pubkey.0));
                let tags = TagIndex::new(connection, &self.memory.tags);
                deletion_requests::vanish(
                    connection,
                    &tags,
                    &self.changed,
                    author,
                    event,
                    evicted_with,
                )?;
            }
            _ => {}
        }
        self.changed.is_request_private.set(false);

        let first = placement.topics.first();
        self.insert(connection, row, author, write, account.as_ref())?;
        deferred_sharing::defer(connection, write)?;
        unfetched::add(connection, event, self.memory.owners())?;
        entries.push(LogEntry {
            seq: row.cast_unsigned(),
            event: event.shared().clone(),
            topic: first.cloned(),
            reach: Reach {
                writer: placement.writer,
                parties: deletion_targets::other_parties(connection, event, placement.audience)?,
                ..Reach::first(placement.audience)
            },
            origin: write.log_name().into(),
        });
        if let Some(topic) = first {
            self.add_membership(connection, row, event, topic)?;
        }
        if placement.topics.len() > 1 {
            let present = Placement { topics: Vec::from_iter(first.cloned()), ..placement.clone() };
            self.add_topics(connection, row, write, present, entries)?;
        }
        Ok(WriteOutcome::New(row.cast_unsigned()))
    }

    /// Removes the older versions that this placement covers. Returns whether one of them had no account.
    fn replace_older(
        &mut self,
        connection: &Connection,
        event: &Event,
        placement: &Placement,
        stored: &[Version],
    ) -> rusqlite::Result<bool> {
        let mut replaces_kept = false;
        for older in stored.iter().filter(|version| version.is_older) {
            if versions::outdates(placement, &older.placement)
                && self.has_history(event, &older.placement)
            {
                list_versions::replace(
                    connection,
                    &event_rows::read_event(connection, older.row)?,
                    event,
                )?;
            }
            if !versions::covers(&versions::scopes(placement), &older.placement) {
                versions::mark_older(connection, older.row)?;
                continue;
            }
            replaces_kept |= accounts::of_row(connection, older.row)?.is_none();
            remove::remove_row(connection, &self.changed, older.row, DiscardReason::Superseded)?;
        }
        Ok(replaces_kept)
    }

    /// Whether a replaced version of this list is saved. A private one is not: restoring it would publish it.
    fn has_history(&self, list: &Event, version: &Placement) -> bool {
        lists::has_history(list.kind)
            && !version.audience.is_private()
            && self.memory.owners().contains(&list.pubkey)
    }

    fn keep_away(
        &mut self,
        connection: &Connection,
        write: &Write,
        tombstone: Tombstone,
    ) -> rusqlite::Result<WriteOutcome> {
        self.record_discarded(connection, write, tombstone.discard_reason())?;
        Ok(WriteOutcome::Tombstoned(tombstone))
    }

    /// Records that an event was discarded, so that peers in its topics need not send it again.
    fn record_discarded(
        &mut self,
        connection: &Connection,
        write: &Write,
        why: DiscardReason,
    ) -> rusqlite::Result<()> {
        let is_private = write.placement.audience.is_private();
        let of_replicas = write.copy.as_ref().and(write.origin.topic());
        for topic in write.placement.topics.iter().chain(of_replicas) {
            let topic = self.topics.get_or_insert(connection, topic.as_str())?;
            discarded::add(connection, &self.changed, topic, &write.event, is_private, why)?;
        }
        Ok(())
    }

    fn author(&self, connection: &Connection, event: &Event) -> rusqlite::Result<u32> {
        let authors = &self.memory.authors;
        // The cache may still contain authors that this transaction has removed.
        let removed = self.changed.authors_removed.get();
        if let Some(author) = authors.get(&event.pubkey).filter(|_| !removed) {
            return Ok(author);
        }
        let generation = authors.generation();
        let author = match memory::author_number(connection, &event.pubkey)? {
            Some(author) => author,
            None => {
                connection
                    .prepare_cached("INSERT INTO authors (pubkey, first_seen) VALUES (?1, ?2)")?
                    .execute((
                        event.pubkey.0,
                        nostr_gateway_sys::clock::unix_now().cast_signed(),
                    ))?;
                u32::try_from(connection.last_insert_rowid())
                    .map_err(|_| rusqlite::Error::IntegralValueOutOfRange(0, i64::MAX))?
            }
        };
        authors.insert(event.pubkey, author, generation);
        Ok(author)
    }

    fn next_position(&mut self) -> i64 {
        self.head += 1;
        self.head.cast_signed()
    }

    fn insert(
        &mut self,
        connection: &Connection,
        row: i64,
        author: u32,
        write: &Write,
        account: Option<&Account>,
    ) -> rusqlite::Result<()> {
        let (event, topic) = (&write.event, write.placement.topics.first());
        let created_at = event.created_at.cast_signed();
        let topic = match topic {
            Some(name) => Some(self.topics.get_or_insert(connection, name.as_str())?),
            None => None,
        };
        let origin = self.origins.get_or_insert(connection, &write.log_name())?;
        let account = account.map(|account| accounts::id(connection, account)).transpose()?;
        let cost = account.map(|_| u32::try_from(budget::cost(event)).unwrap_or(u32::MAX));
        if let Some((account, cost)) = account.zip(cost) {
            self.changed.totals.charge(account, cost);
            self.memory.charged.charge(cost);
        }
        // Before the commit, because lookups that see the event rely on these.
        self.memory.ids.insert(prefix(&event.id.0));
        self.memory.newest.raise(author, event.kind, created_at);
        connection
            .prepare_cached(
                "INSERT INTO events (row, author, created_at, kind, topic, origin, audience, \
                 expires_at, identifier, id, json, writer, account, cost) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14)",
            )?
            .execute(params![
                row,
                author,
                created_at,
                event.kind,
                topic,
                origin,
                audience::encode(write.placement.audience, write.placement.is_from_relay),
                event.expires_at().map(|at| i64::try_from(at).unwrap_or(i64::MAX)),
                event.identifier(),
                event.id.0,
                &**event.json(),
                write.placement.writer.map(|writer| writer.0),
                account,
                cost,
            ])?;
        self.changed.totals.add(WHOLE_STORE, event.kind, event.json().len());
        self.tags.add(event, row, event.json().len());
        Ok(())
    }
}
