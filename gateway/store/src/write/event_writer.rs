//! The store as the pipeline uses it: what is known about an arriving event, and the queue for its commit.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    Budgets, Committed, EventWriter, Origin, PeerId, Placement, Presence, Related, Removal, Seq,
    StoreError, Viewer, Write,
    budget::{Class, Pool},
    refetch::retry::{Discard, Retries},
    sending::Rejected,
    traits::store::review::{PendingReview, Queued},
};
use nostr_gateway_protocol::{Event, EventId, TopicName, VerifiedEvent};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{queue::WriteCommand, withheld_private};
use crate::{
    Store,
    events::discarded::{self, Refused},
    memory::topic_versions::ChangeTracker,
    read,
    tag_index::TagIndex,
    write,
};

impl EventWriter for Store {
    fn presence(&self, event: &Event, topics: &[TopicName]) -> Result<Presence, StoreError> {
        let authors = self.memory.budgets.authors();
        if self.retention_filter.refuses(event, topics, self.owners(), authors, unix_now)
            && !self.is_used_list(event)
        {
            return Ok(Presence::PastRetention);
        }
        if read::presence::is_surely_new(&self.memory, event) {
            return Ok(Presence::Unknown);
        }
        let (presence, position) = match self.recent_presence(&event.id, topics) {
            Some(recent) => recent,
            None => self
                .readers
                .with_own_connection(|connection| {
                    read::presence::presence(connection, &self.memory, event, topics)
                })
                .inspect_err(|error| self.note_failure(error))?,
        };
        if presence == Presence::Known && !self.on_disk.has(position) {
            self.writes.send_and_wait(WriteCommand::flush)?;
        }
        Ok(presence)
    }

    fn budgets(&self) -> Budgets {
        self.memory.budgets.clone()
    }

    fn retries(&self) -> Arc<Retries> {
        self.memory.retries.clone()
    }

    fn is_past_cutoff(&self, event: &Event, topics: &[TopicName], pool: Pool) -> bool {
        self.retention_filter.is_past_cutoff(event, topics, pool)
            && !self.memory.budgets.authors().is_admitted(&event.pubkey)
            && !self.is_used_list(event)
    }

    fn is_past_cutoff_of_streams(&self, event: &Event, topics: &[TopicName]) -> bool {
        self.retention_filter.is_past_cutoff_of(Class::Streamed, event, topics)
            && !self.memory.budgets.authors().is_admitted(&event.pubkey)
            && !self.is_used_list(event)
            && !self.owners().contains(&event.pubkey)
    }

    fn keep(&self, id: &EventId) -> Result<(), StoreError> {
        self.keep_event(id, "*")
    }

    fn keep_if_streamed(&self, id: &EventId) -> Result<(), StoreError> {
        self.keep_event(id, "upstream/*")
    }

    fn related(&self, event: &Event, origin: &Origin) -> Result<Related, StoreError> {
        self.related_to(event, origin).inspect_err(|error| self.note_failure(error))
    }

    fn context_topics(&self, event: &Event) -> Result<BTreeSet<TopicName>, StoreError> {
        self.readers.with_own_connection(|connection| {
            read::context::topics(connection, &self.memory, event)
        })
    }

    fn successor(&self, event: &Event, topic: &TopicName) -> Result<Option<Event>, StoreError> {
        self.readers.with_own_connection(|connection| {
            let snapshot = connection.unchecked_transaction()?;
            let tags = TagIndex::new(&snapshot, &self.memory.tags);
            Ok(read::successor::find(&snapshot, &tags, event, topic, self.is_private(topic))?)
        })
    }

    fn delete_older_versions(
        &self,
        event: &VerifiedEvent,
        placement: &Placement,
    ) -> Result<(), StoreError> {
        write::deletion_requests::delete_late_version(self, event.clone(), placement.clone())
    }

    fn conceals(&self, event: &Event, viewer: &Viewer) -> Result<bool, StoreError> {
        self.readers.with_own_connection(|connection| {
            Ok(read::related::conceals(connection, event, viewer)?)
        })
    }

    fn write(&self, write: Write) -> Result<(), StoreError> {
        self.writes.backpressure.admit();
        self.writes.send(WriteCommand::Write(Box::new(write)))
    }

    fn hold_for_review(&self, review: PendingReview, done: Queued) {
        self.queue_review(review, done);
    }

    fn keep_private(&self, event: VerifiedEvent, placement: Placement, done: Committed) {
        self.memory.note_audience(placement.audience);
        let record = move |connection: &Connection, changed: &ChangeTracker| {
            withheld_private::record(connection, changed, &event, &placement).map(|()| 0)
        };
        // If the store is closed, the submitter sees that the answer was dropped.
        let done = Box::new(|result: Result<u64, StoreError>| done(result.map(drop)));
        let _ = self.writes.send(WriteCommand::Run(Box::new(record), done));
    }

    fn record_unconfirmed(&self, id: EventId, topic: TopicName, peer: PeerId) {
        self.add_unconfirmed(id, topic, peer);
    }

    fn remove(&self, removal: Removal) -> Result<u64, StoreError> {
        let reposts = match removal {
            Removal::Event(id) => self.reposts_to_ban(id)?,
            Removal::Author { .. } | Removal::Events(_) => Vec::new(),
        };

        // All are queued first, so that they can share commits.
        let mut answers = Vec::new();
        for removal in std::iter::once(removal).chain(reposts.into_iter().map(Removal::Event)) {
            let (answer, removed) = crossbeam_channel::bounded(1);
            let answer = Box::new(move |result| drop(answer.send(result)));
            self.writes.send(WriteCommand::Remove(removal, answer))?;
            answers.push(removed);
        }
        answers.iter().map(|removed| removed.recv().map_err(|_| StoreError::Closed)?).sum()
    }

    fn record_rejected(&self, id: EventId, way: Rejected, plugin: String) {
        if !self.failing.is_disk_full() {
            self.refusals.add(&self.writes, Refused::ByPlugin(id, way, plugin));
        }
    }

    fn record_confirmed(&self, topic: TopicName, seq: Seq, since: u64) {
        if !self.failing.is_disk_full() {
            self.confirm_topic(topic, seq, since);
        }
    }

    fn record_discarded(&self, event: &VerifiedEvent, discard: Discard) {
        if self.failing.is_disk_full() {
            return;
        }
        let is_private = discard.topic.as_ref().is_some_and(|topic| self.is_private(topic));
        let is_stranger = self.memory.budgets.class_of(&event.pubkey) == Class::Stranger;
        let record = discarded::Record::new(event, &discard, is_private, is_stranger);
        self.refusals.add(&self.writes, Refused::FromPeer(discard.topic, record));
    }
}
