//! Adds stored events to topics, and appends the log entries for that.

use rusqlite::{Connection, params};

use super::Writer;
use crate::{
    pipeline::{Audience, LocalReason, LogEntry, Seq, Write, WriteOutcome, local::RELEASED},
    protocol::{Event, TopicName, kinds::TopicPart},
    store::{event_rows, owners::local_events, visibility},
};

/// The topic id in log entries without a topic. Real ids start at 1.
const NO_TOPIC: i64 = 0;

impl Writer<'_> {
    /// Handles a stored event that arrived again, perhaps for other topics.
    pub(super) fn join_topics(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<WriteOutcome> {
        let origin = local_events::origin_of(connection, row)?;
        let was_local = LocalReason::of_log_name(&origin).is_some();
        // A copy from a cache changes nothing. Above all, a private event stays private.
        if write.local.is_some() {
            if was_local || origin == "client" && !visibility::of_row(connection, row)? {
                local_events::hold(connection, write)?;
            }
            return Ok(WriteOutcome::Duplicate);
        }
        let before = entries.len();
        if was_local {
            self.release(connection, row, write, entries)?;
        }
        let mut private = visibility::of_row(connection, row)?;
        let mut seen_in = if private {
            let place = (write.event.created_at.cast_signed(), row);
            event_rows::topics_of(connection, place)?.into_iter().collect()
        } else {
            Vec::new()
        };
        for topic in &write.topics {
            if !self.add_membership(connection, row, &write.event, topic)? {
                continue;
            }
            let but = seen_in.clone();
            let audience = match (private, write.private) {
                (false, _) => Audience::Empty,
                (true, true) => Audience::Readers { but },
                (true, false) => Audience::Everybody { but },
            };
            let at =
                self.append_join_entry(connection, row, write, Some(topic), audience, entries)?;
            if private && !write.private {
                self.make_public(connection, row, at, &seen_in)?;
                private = false;
            }
            seen_in.push(topic.clone());
        }
        // Published again, now in public, but in no new topic.
        if private && !write.private {
            let audience = Audience::Everybody { but: seen_in.clone() };
            let at = self.append_join_entry(connection, row, write, None, audience, entries)?;
            self.make_public(connection, row, at, &seen_in)?;
        }
        Ok(match entries.get(before..).and_then(<[_]>::last) {
            Some(entry) => WriteOutcome::Joined(entry.seq),
            None => WriteOutcome::Duplicate,
        })
    }

    /// Makes a local event what it would be if this write had come first. A log entry tells the streams.
    fn release(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<()> {
        let origin = self.origins.get_or_insert(connection, &write.log_name())?;
        let place = (write.event.created_at.cast_signed(), row);
        let private = write.private && event_rows::topics_of(connection, place)?.is_empty();
        connection
            .prepare_cached("UPDATE events SET origin = ?2, private = ?3 WHERE row = ?1")?
            .execute((row, origin, private))?;
        if !write.private {
            self.append_join_entry(connection, row, write, None, Audience::Empty, entries)?;
        }
        Ok(())
    }

    /// Makes an event public, from this sequence number on, that was only in these private topics. Marks them
    /// as changed, because one of them may be public by now.
    fn make_public(
        &mut self,
        connection: &Connection,
        row: i64,
        at: Seq,
        topics: &[TopicName],
    ) -> rusqlite::Result<()> {
        for topic in topics {
            self.changed.topic(self.topics.get_or_insert(connection, topic.as_str())?);
        }
        visibility::make_public(connection, row, at)
    }

    /// Appends a log entry for a stored event that was added to a topic, became public, or was released.
    /// Returns its sequence number.
    pub(super) fn append_join_entry(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        topic: Option<&TopicName>,
        audience: Audience,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<Seq> {
        let is_release = topic.is_none() && audience == Audience::Empty;
        let origin = format!("{}{}", if is_release { RELEASED } else { "" }, write.log_name());
        let topic_number = match topic {
            Some(topic) => self.topics.get_or_insert(connection, topic.as_str())?,
            None => NO_TOPIC,
        };
        let origin_number = self.origins.get_or_insert(connection, &origin)?;
        let position = self.next_position();
        connection
            .prepare_cached(
                "INSERT INTO joins (seq, event, topic, origin) VALUES (?1, ?2, ?3, ?4)",
            )?
            .execute(params![position, row, topic_number, origin_number])?;
        entries.push(LogEntry {
            seq: position.cast_unsigned(),
            event: write.event.shared().clone(),
            topic: topic.cloned(),
            first: false,
            audience,
            origin: origin.into(),
        });
        Ok(position.cast_unsigned())
    }

    pub(super) fn add_membership(
        &mut self,
        connection: &Connection,
        row: i64,
        event: &Event,
        topic: &TopicName,
    ) -> rusqlite::Result<bool> {
        let topic = self.topics.get_or_insert(connection, topic.as_str())?;
        let added = connection
            .prepare_cached(
                "INSERT OR IGNORE INTO memberships (topic, created_at, event, part) \
                 VALUES (?1, ?2, ?3, ?4)",
            )?
            .execute(params![
                topic,
                event.created_at.cast_signed(),
                row,
                TopicPart::of(event.kind).number()
            ])?;
        if added > 0 {
            self.changed.topic(topic);
            self.changed.totals.add(topic, event.kind, event.json().len());
        }
        Ok(added > 0)
    }
}
