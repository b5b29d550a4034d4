//! Tells from the saved state which stored events have yet to leave. It needs no running gateway, so limits, restores
//! and previews can ask it.
//!
//! In doubt, an event counts as owed. So this may count an event that gossip has just delivered, or a profile that no
//! stream needs.

use std::{collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{
    LogEntry, PrivateTopics, Seq, StoreError,
    sending::{Exclusion, LiveProgress, PublishSelection},
};
use nostr_gateway_protocol::{Event, EventId, TopicName, context, kinds, references::Reference};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension};

use super::{dropped, streams};
use crate::{Store, events::event_rows, query, write::queue::WriteCommand};

/// The topics that the event in row `?1` has entered here since another member last confirmed them. What came from a
/// peer or a relay exists elsewhere.
const UNCONFIRMED_TOPICS: &str = "SELECT topics.name FROM ( \
        SELECT row AS seq, topic, origin FROM events WHERE row = ?1 \
        UNION ALL SELECT seq, topic, origin FROM joins WHERE event = ?1) \
    CROSS JOIN topics USING (topic) CROSS JOIN origins USING (origin) \
    WHERE seq > confirmed AND origins.name IN ('client', 'import')";

/// Where an event has yet to go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OwedTo {
    /// The URL of a stream's relay.
    Stream(Arc<str>),
    /// The other members of a topic, directly or by mail.
    Topic(String),
    /// A relay of the outbox, or an inbox.
    Delivery,
}

/// The state of all ways out at one moment.
#[derive(Default)]
pub(crate) struct OwedEvents {
    relays: Vec<PublishSelection>,
    /// The rows of the events that wait for the outbox or an inbox.
    deliveries: HashSet<i64>,
    has_topics: bool,
}

impl OwedEvents {
    pub fn load(connection: &Connection, live: &LiveProgress) -> rusqlite::Result<Self> {
        // A dry run or a restore may read a database of an earlier format.
        if !connection.table_exists(None, "upstream_records")? {
            return Ok(Self::default());
        }

        let private = PrivateTopics::default();
        let streams = streams::load(connection)?;
        let relays =
            Vec::from_iter(streams.iter().flat_map(|stream| stream.selections(&private, live)));

        let mut deliveries = HashSet::new();
        let mut pending =
            connection.prepare_cached("SELECT id FROM deliveries WHERE state = 'pending'")?;
        for id in pending.query_map([], |row| row.get(0).map(EventId))? {
            deliveries.extend(event_rows::row_of(connection, &id?)?);
        }

        let has_topics = connection
            .prepare_cached("SELECT 1 FROM topics WHERE confirmed NOT NULL")?
            .exists([])?;
        Ok(Self { relays, deliveries, has_topics })
    }

    /// Where the event in this row has yet to go. It is read only if a stream has not passed it.
    pub fn of_row(&self, connection: &Connection, row: i64) -> Result<Vec<OwedTo>, StoreError> {
        let mut owed = Vec::from_iter(self.deliveries.contains(&row).then_some(OwedTo::Delivery));
        if self.has_topics {
            owed.extend(unconfirmed_topics(connection, row)?.into_iter().map(OwedTo::Topic));
        }

        if self.has_streams() {
            let mut urls = dropped::urls_owed(connection, row)?;
            urls.retain(|url| self.relays.iter().any(|one| one.relay.url == *url));
            owed.extend(urls.into_iter().map(OwedTo::Stream));
        }

        let behind = self.relays.iter().filter(|one| one.position() < one.last_position());
        if let Some(slowest) = behind.map(PublishSelection::position).min() {
            for entry in query::entries_of(connection, row, slowest)? {
                for selection in &self.relays {
                    if is_owed(connection, selection, &entry)? {
                        owed.push(OwedTo::Stream(selection.relay.url.clone()));
                    }
                }
            }
        }
        owed.sort_unstable();
        owed.dedup();
        Ok(owed)
    }

    pub const fn has_streams(&self) -> bool {
        !self.relays.is_empty()
    }

    /// Whether a stream stops the event in this row, because it may have been banned or hidden.
    fn is_in_doubt(&self, connection: &Connection, row: i64) -> Result<bool, StoreError> {
        for entry in query::entries_of(connection, row, 0)? {
            for relay in &self.relays {
                if !relay.choose(&entry, unix_now()).is_ok_and(|chosen| chosen.is_in_doubt()) {
                    continue;
                }

                // In the order in which a sender moves it along, so that it is always found in one of them.
                let is_unsaved = || {
                    let Some(progress) = &relay.progress else { return false };
                    progress
                        .lock()
                        .unsaved
                        .dropped
                        .iter()
                        .any(|dropped| dropped.id == entry.event.id)
                };
                if relay.is_open(entry.seq)
                    || is_unsaved()
                    || dropped::urls_owed(connection, row)?.contains(&relay.relay.url)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether a stream leaves out the event in this row only because of when it was written.
    pub fn is_from_other_time(
        &self,
        connection: &Connection,
        row: i64,
    ) -> Result<bool, StoreError> {
        use Exclusion::{BeforeChange, BeforeStart, OnlyReceivedThen, OnlyReceives};
        let entries = query::entries_of(connection, row, 0)?;
        let mut choices = entries
            .iter()
            .flat_map(|entry| self.relays.iter().map(|relay| relay.choose(entry, unix_now())));
        Ok(choices.any(|choice| {
            matches!(choice, Err(BeforeStart | BeforeChange | OnlyReceivedThen | OnlyReceives))
        }))
    }
}

/// Those of these events that a stream stops because they are in doubt. A snapshot would miss what senders save
/// during the call.
pub(super) fn in_doubt_among(
    connection: &Connection,
    live: &LiveProgress,
    ids: &[EventId],
) -> Result<Vec<EventId>, StoreError> {
    let mut in_doubt = Vec::new();
    if streams::load_doubt(connection)?.is_none() {
        return Ok(in_doubt);
    }

    let owed = OwedEvents::load(connection, live)?;
    for id in ids {
        if let Some(row) = event_rows::row_of(connection, id)?
            && owed.is_in_doubt(connection, row)?
        {
            in_doubt.push(*id);
        }
    }
    Ok(in_doubt)
}

/// Moves a topic's confirmed position up to `seq`, but not past an own event from before the Unix time `since`.
fn confirm(
    connection: &Connection,
    topic: &TopicName,
    seq: Seq,
    since: u64,
) -> rusqlite::Result<usize> {
    if since == 0 {
        let sql = "INSERT INTO topics (name, confirmed) VALUES (?1, ?2) \
                   ON CONFLICT (name) DO UPDATE SET confirmed = ?2 WHERE coalesce(confirmed < ?2, true)";
        return connection.execute(sql, (topic.as_str(), seq.cast_signed()));
    }

    let sql = "WITH own AS (SELECT origin FROM origins WHERE name IN ('client', 'import')) \
               UPDATE topics SET confirmed = min(?2, \
                   coalesce((SELECT row - 1 FROM events NOT INDEXED WHERE row > confirmed \
                       AND events.topic = topics.topic AND created_at < ?3 AND origin IN own ORDER BY row), ?2), \
                   coalesce((SELECT seq - 1 FROM joins CROSS JOIN events ON row = event WHERE seq > confirmed \
                       AND joins.topic = topics.topic AND created_at < ?3 AND joins.origin IN own ORDER BY seq), ?2)) \
               WHERE name = ?1 AND confirmed < ?2";
    connection.execute(sql, (topic.as_str(), seq.cast_signed(), since.cast_signed()))
}

fn unconfirmed_topics(connection: &Connection, row: i64) -> rusqlite::Result<Vec<String>> {
    connection.prepare_cached(UNCONFIRMED_TOPICS)?.query_map([row], |row| row.get(0))?.collect()
}

/// The earliest `created_at` before a Unix time among the ordinary events that a topic owes.
pub(crate) fn oldest_unconfirmed(
    connection: &Connection,
    topic: &TopicName,
    before: u64,
) -> rusqlite::Result<Option<u64>> {
    let mut candidates = connection.prepare_cached(
        "SELECT event, created_at FROM topics CROSS JOIN memberships USING (topic) \
         WHERE name = ?1 AND confirmed NOT NULL AND part = 2 AND created_at < ?2 \
         AND (event > confirmed OR EXISTS (SELECT 1 FROM joins WHERE event = memberships.event AND seq > confirmed)) \
         ORDER BY created_at",
    )?;
    let mut rows = candidates.query((topic.as_str(), before.cast_signed()))?;

    while let Some(found) = rows.next()? {
        let (row, created_at): (i64, i64) = found.try_into()?;
        if unconfirmed_topics(connection, row)?.iter().any(|name| name == topic.as_str()) {
            return Ok(Some(created_at.cast_unsigned()));
        }
    }
    Ok(None)
}

fn is_owed(
    connection: &Connection,
    selection: &PublishSelection,
    entry: &LogEntry,
) -> rusqlite::Result<bool> {
    if !selection.is_open(entry.seq) {
        return Ok(false);
    }
    match selection.choose(entry, unix_now()) {
        Ok(chosen) if chosen.only_as_context => may_be_context(connection, selection, &entry.event),
        chosen => Ok(chosen.is_ok()),
    }
}

/// Only the sender can afford to find out for sure, so in doubt an event counts as context.
fn may_be_context(
    connection: &Connection,
    selection: &PublishSelection,
    event: &Event,
) -> rusqlite::Result<bool> {
    for target in context::answered(event) {
        let Reference::Id(id) = target else { return Ok(true) };
        let Some(row) = event_rows::row_of(connection, &id)? else { continue };
        let note = event_rows::read_event(connection, row).optional()?;
        let origin = event_rows::origin_of(connection, row).optional()?;
        if note.is_some_and(|note| selection.settings.filter.matches(&note))
            || origin.is_some_and(|origin| selection.is_from_relay(&origin))
        {
            return Ok(true);
        }
    }
    Ok(kinds::is_request(event.kind) || context::PROFILE_KINDS.contains(&event.kind))
}

impl Store {
    /// If the writer is busy, the next reconciliation records it.
    pub(crate) fn confirm_topic(&self, topic: TopicName, seq: Seq, since: u64) {
        self.writes.try_send(WriteCommand::Run(
            Box::new(move |connection, _| Ok(confirm(connection, &topic, seq, since)? as u64)),
            Box::new(drop),
        ));
    }

    /// The newest `max` events that entered a topic here, and that no other member has confirmed, with their
    /// `created_at`. A topic that has never had another member owes nothing.
    pub async fn unconfirmed_in_topic(
        &self,
        topic: TopicName,
        max: usize,
    ) -> Result<Vec<(EventId, u64)>, StoreError> {
        let sql = "WITH own AS (SELECT topic, confirmed FROM topics WHERE name = ?1 AND confirmed NOT NULL) \
                   SELECT event FROM own CROSS JOIN memberships USING (topic) WHERE event > confirmed \
                   UNION SELECT event FROM own CROSS JOIN joins USING (topic) WHERE seq > confirmed ORDER BY 1 DESC";
        self.query_on(&self.readers.long, None, move |connection, _| {
            let snapshot = connection.unchecked_transaction()?;
            let mut candidates = snapshot.prepare_cached(sql)?;
            let mut rows = candidates.query([topic.as_str()])?;
            let mut events = Vec::new();
            while events.len() < max
                && let Some(found) = rows.next()?
            {
                let row = found.get(0)?;
                if unconfirmed_topics(&snapshot, row)?.iter().any(|name| name == topic.as_str()) {
                    let event = event_rows::read_event(&snapshot, row).optional()?;
                    events.extend(event.map(|event| (event.id, event.created_at)));
                }
            }
            Ok(events)
        })
        .await
    }

    /// Whether a topic is known to have had another member at any time.
    pub async fn has_had_members(&self, topic: &TopicName) -> Result<bool, StoreError> {
        let sql = "SELECT 1 FROM topics WHERE name = ?1 AND confirmed NOT NULL \
                   UNION ALL SELECT 1 FROM peers WHERE topic = ?1 LIMIT 1";
        Ok(!self.select(sql, [topic.to_string()], |_| Ok(())).await?.is_empty())
    }

    /// The topics that owe this event to their other members.
    pub async fn topics_owing(&self, id: EventId) -> Result<Vec<String>, StoreError> {
        self.query(move |connection| match event_rows::row_of(connection, &id)? {
            Some(row) => Ok(unconfirmed_topics(connection, row)?),
            None => Ok(Vec::new()),
        })
        .await
    }

    /// How many of these events have yet to leave by any way.
    pub async fn count_owed(&self, ids: Vec<EventId>) -> Result<u64, StoreError> {
        let memory = self.memory.clone();
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let owed = OwedEvents::load(&snapshot, &memory.senders)?;
            let mut count = 0;
            for id in &ids {
                if let Some(row) = event_rows::row_of(&snapshot, id)? {
                    count += u64::from(!owed.of_row(&snapshot, row)?.is_empty());
                }
            }
            Ok(count)
        })
        .await
    }
}
