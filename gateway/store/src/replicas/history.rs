//! Adds the stored events to a topic that the configuration has marked as one of replicas, and takes them out when the
//! mark is gone. Both go on after a crash.

use nostr_gateway_pipeline::{
    Audience, DiscardReason, LocalReason, StoreError, replicas::is_copied,
};
use nostr_gateway_protocol::{TopicName, kinds, kinds::TopicPart};
use rusqlite::{Connection, params};

use super::{decisions, private_events};
use crate::{
    Store,
    events::{audience, discarded, event_rows},
    memory::topic_versions::ChangeTracker,
};

/// Events in one commit.
const CHUNK: u32 = 10_000;
/// The progress of a topic that has all earlier events.
const COMPLETE: i64 = i64::MAX;
/// The row of `state` while a replica that began without events has never caught up.
const IS_NEW: &str = "is_new_replica";

/// An event's row, time, kind, stored audience and size.
type EventRow = (i64, i64, u16, i64, u32);

impl Store {
    /// Makes exactly these the topics of replicas. Call it before any peer can ask for their events.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub async fn set_replica_topics(&self, names: Vec<TopicName>) -> Result<(), StoreError> {
        let before = self.query(|connection| Ok(super::topics(connection)?)).await?;
        self.memory.replica_topics.write().retain(|name| names.contains(name));
        for (topic, name) in before.into_iter().filter(|(_, name)| !names.contains(name)) {
            tracing::info!(topic = %name, "no longer a replica");
            let remove = move |connection: &Connection, changed: &ChangeTracker| {
                remove_chunk(connection, changed, topic)
            };
            while self.writes.change(remove).await? > 0 {}
        }

        for name in names.clone() {
            self.writes.change(move |connection, changed| mark(connection, changed, &name)).await?;
        }
        *self.memory.replica_topics.write() = names;

        for (topic, name) in self.query(|connection| Ok(super::topics(connection)?)).await? {
            self.add_removed_private(topic).await?;

            let add = move |connection: &Connection, changed: &ChangeTracker| {
                add_chunk(connection, changed, topic)
            };
            let mut examined = 0;
            while let count @ 1.. = self.writes.change(add).await? {
                if examined == 0 {
                    tracing::info!(topic = %name, "preparing the stored events for replicas");
                }
                examined += count;
            }
        }
        self.change(decisions::delete_revoked).await.map(drop)
    }

    /// Comes before the first stored event is added to the topic, so that it begins again after a crash.
    async fn add_removed_private(&self, topic: i64) -> Result<(), StoreError> {
        let sql = "SELECT 1 FROM state WHERE name = 'replicas/' || ?1 AND value = 0";
        if !self.query(move |connection| Ok(connection.prepare(sql)?.exists([topic])?)).await? {
            return Ok(());
        }

        let mut after = 0;
        loop {
            let add = move |connection: &Connection, changed: &ChangeTracker| {
                private_events::add_removed(connection, changed, after)
            };
            after = self.writes.change(add).await?;
            if after == 0 {
                return Ok(());
            }
        }
    }

    /// Whether this replica began without events, and has never caught up.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub async fn is_new_replica(&self) -> Result<bool, StoreError> {
        let sql = "SELECT 1 FROM state WHERE name = ?1";
        self.query(move |connection| Ok(connection.prepare(sql)?.exists([IS_NEW])?)).await
    }

    /// Records that this replica has caught up once.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub async fn record_caught_up(&self) -> Result<(), StoreError> {
        let sql = "DELETE FROM state WHERE name = ?1";
        self.change(move |connection| connection.execute(sql, [IS_NEW])).await.map(drop)
    }
}

fn mark(
    connection: &Connection,
    changed: &ChangeTracker,
    name: &TopicName,
) -> rusqlite::Result<usize> {
    connection.execute("INSERT OR IGNORE INTO topics (name) VALUES (?1)", [name.as_str()])?;
    let sql =
        "INSERT OR IGNORE INTO state SELECT 'replicas/' || topic, 0 FROM topics WHERE name = ?1";
    if connection.execute(sql, [name.as_str()])? == 0 {
        return Ok(0);
    }

    // As a plain member, it has refused what is only for replicas.
    let is_refused = "topic = (SELECT topic FROM topics WHERE name = ?1) AND cause & 15 = ?2";
    discarded::release::forget(
        connection,
        changed,
        is_refused,
        (name.as_str(), discarded::number(DiscardReason::Refused)),
    )?;

    // A gateway with events may be the relay's first machine, and then lacks nothing.
    let sql = "REPLACE INTO state SELECT ?1, 1 WHERE NOT EXISTS (SELECT 1 FROM events)";
    connection.execute(sql, [IS_NEW])
}

/// Returns how many events it has examined.
fn add_chunk(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
) -> rusqlite::Result<usize> {
    let mut select = connection.prepare_cached(
        "SELECT row, created_at, kind, audience, octet_length(json) FROM events \
         WHERE row > (SELECT value FROM state WHERE name = 'replicas/' || ?1) ORDER BY row LIMIT ?2",
    )?;
    let rows = select.query_map((topic, CHUNK), |row| row.try_into())?;
    let rows: Vec<EventRow> = rows.collect::<Result<_, _>>()?;
    rows.iter().try_for_each(|event| add(connection, changed, topic, *event))?;

    let reached = rows.last().map_or(COMPLETE, |last| last.0);
    let sql = "UPDATE state SET value = ?2 WHERE name = 'replicas/' || ?1 AND value <> ?2";
    connection.execute(sql, [topic, reached])?;
    Ok(rows.len())
}

/// Adds an event that has got its audience without a write, if replicas get it. Reconciliation then carries it.
pub(crate) fn add_decided(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
) -> rusqlite::Result<()> {
    let mut select = connection.prepare_cached(
        "SELECT row, created_at, kind, audience, octet_length(json) FROM events WHERE row = ?1",
    )?;
    for (topic, _) in super::topics(connection)? {
        add(connection, changed, topic, select.query_row([row], |row| row.try_into())?)?;
    }
    Ok(())
}

fn add(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    (row, created_at, kind, value, bytes): EventRow,
) -> rusqlite::Result<()> {
    let mut insert = connection.prepare_cached(
        "INSERT OR IGNORE INTO memberships (topic, created_at, event, part) VALUES (?1, ?2, ?3, ?4)",
    )?;
    let audience = audience::decode(value, kind);
    if matches!(audience, Audience::Private | Audience::Isolated)
        && let Ok(event) = event_rows::read_event(connection, row)
    {
        let placement = audience::placement_of(connection, row)?;
        private_events::add_if_secret(connection, changed, &event, &placement)?;
    }

    if belongs(connection, row, kind, audience)
        && insert.execute(params![topic, created_at, row, TopicPart::of(kind).number()])? > 0
    {
        changed.totals.add(topic, kind, bytes as usize);
        changed.topic(topic);
    }
    Ok(())
}

/// [`is_copied`], without parsing the many events whose audience alone decides.
fn belongs(connection: &Connection, row: i64, kind: u16, audience: Audience) -> bool {
    match audience {
        Audience::Public | Audience::Local(LocalReason::Fetched) if kind != kinds::MAIL => true,
        _ => event_rows::read_event(connection, row).is_ok_and(|event| is_copied(&event, audience)),
    }
}

/// Only the private events stay, which were placed in the topic. Returns how many others it has taken out.
fn remove_chunk(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
) -> rusqlite::Result<usize> {
    let mut select = connection.prepare_cached(
        "SELECT row, memberships.created_at, kind, octet_length(json) \
         FROM memberships CROSS JOIN events ON row = event \
         WHERE memberships.topic = ?1 AND audience NOT IN (1, -1) LIMIT ?2",
    )?;
    let rows = select.query_map((topic, CHUNK), |row| row.try_into())?;
    let rows: Vec<(i64, i64, u16, u32)> = rows.collect::<Result<_, _>>()?;

    for &(row, created_at, kind, bytes) in &rows {
        take_out(connection, changed, topic, (created_at, row), (kind, bytes as usize))?;
    }

    // If the mark returns before this has ended, the events are added from the beginning.
    let sql = if rows.is_empty() {
        "DELETE FROM state WHERE name = 'replicas/' || ?1"
    } else {
        "UPDATE state SET value = 0 WHERE name = 'replicas/' || ?1"
    };
    connection.execute(sql, [topic])?;
    Ok(rows.len())
}

/// Takes an event out of a topic and its log. Returns whether it was in it.
pub(crate) fn take_out(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    (created_at, row): (i64, i64),
    (kind, bytes): (u16, usize),
) -> rusqlite::Result<bool> {
    let sql = "DELETE FROM memberships WHERE topic = ?1 AND created_at = ?2 AND event = ?3";
    if connection.prepare_cached(sql)?.execute([topic, created_at, row])? == 0 {
        return Ok(false);
    }

    // An entry that has made the event public stays, without its topic.
    for sql in [
        "UPDATE joins SET topic = 0 WHERE event = ?2 AND topic = ?1 \
         AND seq = (SELECT audience FROM events WHERE row = ?2)",
        "DELETE FROM joins WHERE event = ?2 AND topic = ?1",
        "UPDATE events SET topic = NULL WHERE row = ?2 AND topic = ?1",
    ] {
        connection.prepare_cached(sql)?.execute([topic, row])?;
    }
    changed.totals.remove(topic, kind, bytes);
    changed.topic(topic);
    Ok(true)
}
