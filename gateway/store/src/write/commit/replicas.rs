//! Keeps the topics of replicas in step with the audience of each written event.

use nostr_gateway_pipeline::{
    DiscardReason, LogEntry, Previous, Reach, Write, WriteOutcome,
    replicas::{DecisionList, is_copied},
};
use rusqlite::Connection;

use super::Committer;
use crate::{
    events::{audience, discarded, event_rows},
    replicas::{decisions, history, private_events},
    write::name_ids,
};

impl Committer<'_> {
    /// Whether this gateway has replicas that will not get the event of this write.
    pub(super) fn is_kept_from_replicas(&self, Write { event, placement, .. }: &Write) -> bool {
        let topics = self.memory.replica_topics.read();
        !is_copied(event, placement.audience)
            && topics.iter().any(|topic| !placement.topics.contains(topic))
    }

    /// Adds a written event to the topics of replicas, if they get it.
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

        private_events::update(connection, &self.changed, &write.event, &placement)?;

        // Other replicas may have given up on an event whose deletion has ended since.
        if write.copy.is_none()
            && matches!(outcome, WriteOutcome::New(_))
            && discarded::was_deleted_at_replicas(connection, &write.event.id)?
        {
            let id = write.event.id.to_string();
            decisions::record(connection, &self.changed, DecisionList::Withdrawn, &id, None)?;
        }

        for topic in &topics {
            if !is_copied(&write.event, placement.audience) {
                // Otherwise that replica would offer it again and again.
                if write.origin.topic() == Some(topic) && !placement.topics.contains(topic) {
                    let number = name_ids::topic(connection, topic.as_str())?;
                    let why = DiscardReason::Refused;
                    discarded::add(connection, &self.changed, number, &write.event, true, why)?;
                }
            } else if self.add_membership(connection, row, &write.event, topic)? {
                let reach = Reach::after(Previous::Same, placement.audience);
                let reach = Reach { writer: placement.writer, ..reach };
                self.append_join_entry(connection, row, write, Some(topic), reach, entries)?;
            }
        }

        if let (Some(copy), WriteOutcome::New(_)) = (&write.copy, outcome) {
            // The relay has accepted it, perhaps by an approval at the other replica.
            let sql = "DELETE FROM review_queue WHERE id = ?1";
            connection.prepare_cached(sql)?.execute([write.event.id.0])?;

            if copy.is_kept_back {
                let sql = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) VALUES (?1, '', '', 'import')";
                connection.prepare_cached(sql)?.execute([write.event.id.0])?;
            }
        }
        Ok(())
    }

    /// A local event has been sent to a private topic. The replicas must stop serving it to all their clients.
    pub(super) fn leave_replica_topics(
        &mut self,
        connection: &Connection,
        row: i64,
        Write { event, placement, .. }: &Write,
    ) -> rusqlite::Result<()> {
        let (position, size) =
            ((event.created_at.cast_signed(), row), (event.kind, event.json().len()));

        let topics = self.memory.replica_topics.read().clone();
        for topic in topics.iter().filter(|topic| !placement.topics.contains(topic)) {
            let number = name_ids::topic(connection, topic.as_str())?;
            if history::take_out(connection, &self.changed, number, position, size)? {
                let (list, id) = (DecisionList::Withdrawn, event.id.to_string());
                decisions::record(connection, &self.changed, list, &id, Some(decisions::PRIVATE))?;
            }
        }
        Ok(())
    }
}
