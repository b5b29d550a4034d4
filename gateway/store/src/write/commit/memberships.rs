//! Adds stored events to topics, and appends the log entries for that.

use nostr_gateway_pipeline::{
    Audience, LocalReason, LogEntry, Origin, Placement, Previous, Reach, Seq, Write, WriteOutcome,
    event::origin::is_from_client,
};
use nostr_gateway_protocol::{Event, TopicName, kinds::TopicPart};
use rusqlite::{Connection, params};

use super::Committer;
use crate::{
    events::{audience, discarded, event_rows, versions},
    owners::deferred_sharing,
    query::RELEASED,
    write::name_ids,
};

/// The topic id in log entries without a topic. Real ids start at 1.
const NO_TOPIC: i64 = 0;

impl Committer<'_> {
    /// Gives a stored event that arrived again the placement that the pipeline has computed.
    pub(super) fn join_topics(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<WriteOutcome> {
        let (mut present, wanted) = (audience::placement_of(connection, row)?, &write.placement);
        if !write.is_known && present.audience != Audience::Public {
            return Ok(WriteOutcome::Duplicate);
        }
        // A public event that came from others is not held: a client that writes it back is only copying it.
        if write.deferred.is_some()
            && (present.audience != Audience::Public
                || is_from_client(&event_rows::origin_of(connection, row)?))
        {
            deferred_sharing::defer(connection, write)?;
        }
        if wanted.audience.is_private() && write.origin.is_explicit() {
            deferred_sharing::cancel(connection, &write.event.id)?;
        }
        let before = entries.len();
        match (present.audience, wanted.audience) {
            (Audience::Local(reason), Audience::Public) if reason != LocalReason::Waiting => {
                // It becomes what it would be if this write had come first. A log entry tells the streams.
                let origin = name_ids::origin(connection, &write.log_name())?;
                let sql = "UPDATE events SET origin = ?2, audience = 0 WHERE row = ?1";
                connection.prepare_cached(sql)?.execute((row, origin))?;
                let reach = Reach::after(Previous::Local, Audience::Public);
                self.append_join_entry(connection, row, write, None, reach, entries)?;
                present.audience = Audience::Public;
            }
            (Audience::Local(LocalReason::Waiting), Audience::Local(reason))
                if reason != LocalReason::Waiting =>
            {
                audience::set(connection, row, wanted)?;
                let after = Reach::after(Previous::Private(Vec::new()), wanted.audience);
                let reach = Reach { writer: present.writer, ..after };
                self.append_join_entry(connection, row, write, None, reach, entries)?;
            }
            (Audience::Local(_), Audience::Isolated)
            | (Audience::Local(_) | Audience::Isolated | Audience::Parties, Audience::Private) => {
                audience::set(connection, row, wanted)?;
                self.leave_replica_topics(connection, row, write)?;
                present.audience = wanted.audience;
            }
            (Audience::Isolated, Audience::Parties) if write.copy.is_some() => {
                audience::set(connection, row, wanted)?;
            }
            // A file knows what a request has deleted, and this gateway may not. Replicas keep their copies.
            (Audience::Local(_) | Audience::Isolated, Audience::Parties)
                if write.origin == Origin::Import =>
            {
                audience::set(connection, row, wanted)?;
            }
            (Audience::Private | Audience::Isolated, _)
                if wanted.is_from_relay && !present.is_from_relay =>
            {
                present.is_from_relay = true;
                audience::set(connection, row, &present)?;
                let stored = versions::of(connection, &write.event)?;
                self.save_history(connection, &write.event, &present, &stored)?;
            }
            _ => {}
        }
        self.add_topics(connection, row, write, present, entries)?;
        Ok(match entries.get(before..).and_then(<[_]>::last) {
            Some(entry) => WriteOutcome::AddedToTopic(entry.seq),
            None => WriteOutcome::Duplicate,
        })
    }

    /// Adds an event to the topics of the write, with a log entry for each. The first of them makes a private
    /// event public if the write says so.
    pub(super) fn add_topics(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        mut present: Placement,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<()> {
        let is_public = write.placement.audience == Audience::Public;
        for topic in write.placement.topics.iter().map(Some).chain([None]) {
            let becomes_public = is_public && present.audience != Audience::Public;
            let has_entry = match topic {
                Some(topic) => self.add_membership(connection, row, &write.event, topic)?,
                None => becomes_public,
            };
            if !has_entry {
                continue;
            }
            let previous = if becomes_public || present.audience == Audience::Private {
                Previous::Private(present.topics.clone())
            } else {
                Previous::Same
            };
            if becomes_public {
                present.audience = Audience::Public;
            }
            let reach =
                Reach { writer: present.writer, ..Reach::after(previous, present.audience) };
            let at = self.append_join_entry(connection, row, write, topic, reach, entries)?;
            if becomes_public {
                audience::make_public(connection, row, at)?;
                // One of its topics may be public by now, and has gained an event.
                for topic in &present.topics {
                    self.changed.topic(name_ids::topic(connection, topic.as_str())?);
                }
            }
            present.topics.extend(topic.cloned());
        }
        Ok(())
    }

    /// Appends a log entry for a stored event that was added to a topic or became public. Returns its sequence
    /// number.
    pub(super) fn append_join_entry(
        &mut self,
        connection: &Connection,
        row: i64,
        write: &Write,
        topic: Option<&TopicName>,
        reach: Reach,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<Seq> {
        let origin = write.log_name();
        let prefix = if reach.previous == Previous::Local { RELEASED } else { "" };
        let seq = self.append_join(connection, row, topic, &format!("{prefix}{origin}"))?;
        entries.push(LogEntry {
            seq,
            event: write.event.shared().clone(),
            topic: topic.cloned(),
            reach,
            origin: origin.into(),
        });
        Ok(seq)
    }

    /// Saves a later log entry of a stored event. Returns its sequence number.
    pub(super) fn append_join(
        &mut self,
        connection: &Connection,
        row: i64,
        topic: Option<&TopicName>,
        origin: &str,
    ) -> rusqlite::Result<Seq> {
        let topic_number = match topic {
            Some(topic) => name_ids::topic(connection, topic.as_str())?,
            None => NO_TOPIC,
        };
        let origin_number = name_ids::origin(connection, origin)?;
        let position = self.next_position();
        connection
            .prepare_cached(
                "INSERT INTO joins (seq, event, topic, origin) VALUES (?1, ?2, ?3, ?4)",
            )?
            .execute(params![position, row, topic_number, origin_number])?;
        Ok(position.cast_unsigned())
    }

    pub(super) fn add_membership(
        &mut self,
        connection: &Connection,
        row: i64,
        event: &Event,
        topic: &TopicName,
    ) -> rusqlite::Result<bool> {
        let topic = name_ids::topic(connection, topic.as_str())?;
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
            discarded::forget_stored(connection, &self.changed, topic, event)?;
            self.changed.topic(topic);
            self.changed.totals.add(topic, event.kind, event.json().len());
        }
        Ok(added > 0)
    }
}
