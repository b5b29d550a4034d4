//! Decides what becomes of one event in a transaction, and applies that.

use nostr_gateway_pipeline::{
    Audience, DiscardReason, LogEntry, Placement, Reach, Tombstone, Write, WriteOutcome,
    budget::Account, replicas::DecisionList,
};
use nostr_gateway_protocol::{Event, EventId, kinds, lists};
use rusqlite::Connection;

use super::Committer;
use crate::{
    events::{
        accounts, deletion_targets, discarded, event_rows,
        expired_versions::{self, ExpiredVersion},
        versions::{self, Version},
    },
    memory::bloom::prefix,
    owners::{deferred_sharing, list_versions, unfetched},
    replicas::decisions,
    tables::{stream_retries, unconfirmed_events},
    tag_index::TagIndex,
    write::{deletion_requests, name_ids, remove, tombstones},
};

impl Committer<'_> {
    /// Stores an event, unless it is stored, deleted or superseded. Appends its log entries.
    pub(super) fn apply(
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
            return self.apply_copy(connection, row, write, entries);
        }

        if let Some(tombstone) = self.find_tombstone(connection, write)? {
            return self.keep_away(connection, write, tombstone);
        }
        self.end_removal(connection, &event.id)?;
        if !unconfirmed_events::end_review(connection, write)? {
            return Ok(WriteOutcome::Duplicate);
        }

        let author = self.author(connection, event)?;

        // A request that is not public deletes the versions of an address only for its own audience.
        if placement.audience != Audience::Public
            && tombstones::covers(connection, event, placement)?
        {
            return self.keep_away(connection, write, Tombstone::Deleted);
        }

        self.apply_version(connection, author, write, entries)
    }

    /// Adds a stored event to the topics and the audience of another copy.
    fn apply_copy(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<WriteOutcome> {
        // The stored copy is about to be removed. It must enter no further topic, because no plugin was asked.
        if write.is_expired {
            return Ok(WriteOutcome::Expired);
        }
        let outcome = self.join_topics(connection, row, write, entries)?;

        // With a wider audience, it may cover more versions.
        let stored = versions::of(connection, &write.event)?;
        if let Some(own) = stored.iter().find(|version| version.row == row) {
            self.replace_older(connection, &write.event, &own.placement, &stored)?;
        }
        Ok(outcome)
    }

    /// Looks for a tombstone again, because the event may have been deleted while plugins decided about it.
    fn find_tombstone(
        &self,
        connection: &Connection,
        write: &Write,
    ) -> rusqlite::Result<Option<Tombstone>> {
        let event = &write.event;
        let known = &self.memory.ids;
        if let Some(tombstone) = tombstones::find(connection, event, known, &self.memory.vanished)?
        {
            return Ok(Some(tombstone));
        }

        let is_removed = known.may_contain(prefix(&event.id.0))
            && !write.origin.is_explicit()
            && discarded::is_removed(connection, &event.id)?;
        Ok(is_removed.then_some(Tombstone::Removed))
    }

    /// Forgets that the operator has deleted this event, and tells the replicas.
    fn end_removal(&self, connection: &Connection, id: &EventId) -> rusqlite::Result<()> {
        if self.memory.ids.may_contain(prefix(&id.0)) && discarded::forget_removed(connection, id)?
        {
            let id = id.to_string();
            decisions::record(connection, &self.changed, DecisionList::Deleted, &id, None)?;
        }
        Ok(())
    }

    /// Compares a new event with the other versions of its address, and stores it unless one supersedes it. An event
    /// without an address has no other versions.
    fn apply_version(
        &mut self,
        connection: &Connection,
        author: u32,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<WriteOutcome> {
        let Write { event, placement, .. } = write;
        let stored = versions::of(connection, event)?;
        let newer = || stored.iter().filter(|version| version.is_newer);

        // An owner can restore an older list, also one that arrives after its successor.
        if newer().any(|version| versions::is_published(&version.placement))
            && self.has_history(event, placement)
        {
            list_versions::save(connection, event)?;
        }

        // A newer version supersedes it only if all of its audience can read that one.
        if newer().any(|version| versions::covers(&versions::scopes(&version.placement), placement))
        {
            self.record_discarded(connection, write, DiscardReason::Superseded)?;
            return Ok(WriteOutcome::Superseded);
        }
        let expired_in = expired_versions::newer_scopes(connection, event)?;
        if versions::covers(&expired_in, placement) {
            self.record_discarded(connection, write, DiscardReason::Superseded)?;
            return Ok(WriteOutcome::SupersededByExpired);
        }

        // The successor of a kept version is kept, too. Otherwise a flood could evict the only one.
        let replaces_kept = self.replace_older(connection, event, placement, &stored)?;
        let account = if replaces_kept { None } else { write.account.clone() };
        if write.is_expired {
            return self.apply_expired(connection, write, account.as_ref(), &stored);
        }

        let row = self.next_position();
        if newer().next().is_some() || !expired_in.is_empty() {
            versions::mark_older(connection, row)?;
            discarded::forget_replaced(connection, &self.changed, event)?;
        }

        // The author may have been followed since the pipeline looked.
        let account =
            account.and_then(|account| self.memory.budgets.account_for(&event.pubkey, account));

        // A request is applied before it has a row. A stranger's tombstones are evicted with it.
        let evicted_with = account.is_some().then_some(row);
        self.apply_request(connection, author, write, evicted_with)?;

        self.insert(connection, row, author, write, account.as_ref())?;
        deferred_sharing::defer(connection, write)?;
        unfetched::add(connection, event, self.memory.owners())?;
        stream_retries::after_new_list(connection, self.memory, event)?;
        self.log_new(connection, row, write, entries)?;
        Ok(WriteOutcome::New(row.cast_unsigned()))
    }

    /// Saves a version that had expired when it arrived, so that it keeps the older ones away.
    fn apply_expired(
        &mut self,
        connection: &Connection,
        write: &Write,
        account: Option<&Account>,
        stored: &[Version],
    ) -> rusqlite::Result<WriteOutcome> {
        let Write { event, placement, .. } = write;
        let is_proof = stored.iter().any(|version| version.is_older);
        ExpiredVersion { event, placement, account, is_proof }.save(connection)?;
        self.record_discarded(connection, write, DiscardReason::Evicted)?;

        // As after an expiry here, plugins and classes must forget a list that nothing has replaced.
        if is_proof {
            self.changed.removed_events.borrow_mut().push((event.pubkey, event.kind));
        }
        Ok(WriteOutcome::Expired)
    }

    /// Deletes what a request to delete (NIP-09) or to vanish (NIP-62) names. Other events delete nothing.
    fn apply_request(
        &self,
        connection: &Connection,
        author: u32,
        write: &Write,
        evicted_with: Option<i64>,
    ) -> rusqlite::Result<()> {
        let event = &write.event;
        let changed = &self.changed;

        changed.is_request_private.set(self.is_kept_from_replicas(write));
        match event.kind {
            kinds::DELETION => {
                let on_deleted = |id: &EventId| self.memory.ids.insert(prefix(&id.0));
                deletion_requests::delete(connection, changed, event, evicted_with, on_deleted)?;
                if let Some(copy) = &write.copy {
                    deletion_targets::remember_parties(connection, event, &copy.parties)?;
                }
            }
            kinds::VANISH if write.vanish => {
                self.memory.vanished.insert(prefix(&event.pubkey.0));
                let tags = TagIndex::new(connection, &self.memory.tags);
                deletion_requests::vanish(connection, &tags, changed, author, event, evicted_with)?;
            }
            _ => {}
        }
        changed.is_request_private.set(false);
        Ok(())
    }

    /// Appends the log entries of a new event. Its row is the entry for the first topic; each further topic gets another.
    fn log_new(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<()> {
        let Write { event, placement, .. } = write;
        let first = placement.topics.first();

        let parties = deletion_targets::other_parties(connection, event, placement.audience)?;
        entries.push(LogEntry {
            seq: row.cast_unsigned(),
            event: event.shared().clone(),
            topic: first.cloned(),
            reach: Reach { writer: placement.writer, parties, ..Reach::first(placement.audience) },
            origin: write.log_name().into(),
        });
        if let Some(topic) = first {
            self.add_membership(connection, row, event, topic)?;
        }

        if placement.topics.len() > 1 {
            let present = Placement { topics: Vec::from_iter(first.cloned()), ..placement.clone() };
            self.add_topics(connection, row, write, present, entries)?;
        }
        Ok(())
    }

    /// Removes the older versions that this placement covers. Returns whether one of them had no account.
    fn replace_older(
        &mut self,
        connection: &Connection,
        event: &Event,
        placement: &Placement,
        stored: &[Version],
    ) -> rusqlite::Result<bool> {
        self.save_history(connection, event, placement, stored)?;

        let mut replaces_kept = false;
        for older in stored.iter().filter(|version| version.is_older) {
            if !versions::covers(&versions::scopes(placement), &older.placement) {
                versions::mark_older(connection, older.row)?;
                continue;
            }
            replaces_kept |= accounts::of_row(connection, older.row)?.is_none();
            remove::remove_row(connection, &self.changed, older.row, DiscardReason::Superseded)?;
        }
        Ok(replaces_kept)
    }

    /// Saves the versions of an owner's list that this one removes. A published one also outdates those that stay stored.
    pub(super) fn save_history(
        &self,
        connection: &Connection,
        list: &Event,
        placement: &Placement,
        stored: &[Version],
    ) -> rusqlite::Result<()> {
        for older in stored.iter().filter(|version| version.is_older) {
            let is_outdated = versions::is_published(placement)
                || versions::covers(&versions::scopes(placement), &older.placement);
            if is_outdated && self.has_history(list, &older.placement) {
                let older = event_rows::read_event(connection, older.row)?;
                list_versions::replace(connection, &older, list)?;
            }
        }
        Ok(())
    }

    /// Whether a replaced version of this list is saved. A secret one is not: restoring it would publish it.
    fn has_history(&self, list: &Event, version: &Placement) -> bool {
        lists::has_history(list.kind)
            && (version.is_from_relay || !version.audience.is_private())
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
    pub(super) fn record_discarded(
        &mut self,
        connection: &Connection,
        write: &Write,
        why: DiscardReason,
    ) -> rusqlite::Result<()> {
        let is_private = write.placement.audience.is_private();
        let of_replicas = write.copy.as_ref().and(write.origin.topic());
        for topic in write.placement.topics.iter().chain(of_replicas) {
            let topic = name_ids::topic(connection, topic.as_str())?;
            discarded::add(connection, &self.changed, topic, &write.event, is_private, why)?;
        }
        Ok(())
    }
}
