//! Keeps the topics of replicas in step with the audience of each written event.

use nostr_gateway_pipeline::{
    Audience, DiscardReason, LogEntry, Previous, Reach, Write, WriteOutcome,
    replicas::{DecisionList, is_copied},
};
use nostr_gateway_protocol::TopicName;
use rusqlite::Connection;

use super::Writer;
use crate::{
    audience, discarded, event_rows,
    replicas::{decisions, history},
};

impl Writer<'_> {
    /// Whether this gateway has replicas that will not get the event of this write.
    pub(super) fn is_kept_from_replicas(&self, Write { event, placement, .. }: &Write) -> bool {
        let topics = self.memory.replica_topics.read();
        !is_copied(event, placement.audience)
            && topics.iter().any(|topic| !placement.topics.contains(topic))
    }

    /// Adds a written event to the topics of replicas, or takes it out if it has become private.
    pub(super) fn update_replica_topics(
        &mut self,
        connection: &Connection,
        write: &Write,
        outcome: WriteOutcome,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<()> {
        let topics = self.memory.replica_topics.read().clone();
        if topics.is_empty() {
            return Ok(());
        }

        let (row, placement) = match outcome {
            WriteOutcome::New(row) => (row.cast_signed(), write.placement.clone()),
            WriteOutcome::AddedToTopic(_) | WriteOutcome::Duplicate => {
                let Some(row) = event_rows::row_of(connection, &write.event.id)? else {
                    return Ok(());
                };
                (row, audience::placement_of(connection, row)?)
            }
            _ => return Ok(()),
        };

        for topic in &topics {
            if !is_copied(&write.event, placement.audience) {
                if placement.audience != Audience::Private || !placement.topics.contains(topic) {
                    self.keep_from_replicas(connection, row, write, topic)?;
                }
            } else if self.add_membership(connection, row, &write.event, topic)? {
                let reach = Reach::after(Previous::Same, placement.audience);
                let reach = Reach { writer: placement.writer, ..reach };
                self.append_join_entry(connection, row, write, Some(topic), reach, entries)?;
            }
        }

        let is_kept_back = write.copy.as_ref().is_some_and(|copy| copy.is_kept_back);
        if is_kept_back && matches!(outcome, WriteOutcome::New(_)) {
            let sql = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) VALUES (?1, '', '', 'import')";
            connection.prepare_cached(sql)?.execute([write.event.id.0])?;
        }
        Ok(())
    }

    fn keep_from_replicas(
        &mut self,
        connection: &Connection,
        row: i64,
        Write { event, origin, .. }: &Write,
        topic: &TopicName,
    ) -> rusqlite::Result<()> {
        let id = self.topics.get_or_insert(connection, topic.as_str())?;
        let (position, size) =
            ((event.created_at.cast_signed(), row), (event.kind, event.json().len()));

        // A local event has been sent to a private topic. The replicas must stop serving it to all their clients.
        if history::take_out(connection, &self.changed, id, position, size)? {
            decisions::record_removal(
                connection,
                &self.changed,
                DecisionList::Withdrawn,
                &event.id,
            )?;
        }

        // Otherwise that replica would offer it again and again.
        if origin.topic() == Some(topic) {
            discarded::add(connection, &self.changed, id, event, true, DiscardReason::Refused)?;
        }
        Ok(())
    }
}
