//! Where a stored event is, and the table `held_events` of local events that wait to be shared.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rusqlite::Connection;

use crate::{
    pipeline::{LocalReason, LocalWrite, StoreError, Write},
    protocol::{Event, EventId, TopicName},
    store::{Store, event_rows, visibility, write::remove},
};

/// A stored event with its place.
pub struct LocatedEvent {
    pub event: Arc<Event>,
    /// As in the event log.
    pub origin: Arc<str>,
    pub topics: BTreeSet<TopicName>,
    pub is_private: bool,
}

pub struct HeldEvent {
    pub id: EventId,
    pub client: i64,
    pub topics: Vec<TopicName>,
    pub age: Duration,
}

/// The origin of a stored event, as in the event log.
pub(in crate::store) fn origin_of(connection: &Connection, row: i64) -> rusqlite::Result<String> {
    connection
        .prepare_cached("SELECT name FROM events JOIN origins USING (origin) WHERE row = ?1")?
        .query_row([row], |found| found.get(0))
}

/// Records the event if it is held, in the transaction that stores it.
pub(in crate::store) fn hold(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    if let Some(LocalWrite { reason: LocalReason::Held { client }, topics }) = &write.local {
        connection
            .prepare_cached(
                "INSERT OR IGNORE INTO held_events \
                 VALUES (?1, ?2, ?3, CAST(unixepoch('subsec') * 1000 AS INTEGER))",
            )?
            .execute((write.event.id.0, client, serde_json::json!(topics).to_string()))?;
    }
    Ok(())
}

impl Store {
    pub async fn locate(&self, id: EventId) -> Result<Option<LocatedEvent>, StoreError> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let Some(row) = event_rows::row_of(&snapshot, &id)? else { return Ok(None) };
            let event = Arc::new(remove::read_event(&snapshot, row)?);
            Ok(Some(LocatedEvent {
                origin: origin_of(&snapshot, row)?.into(),
                topics: event_rows::topics_of(&snapshot, (event.created_at.cast_signed(), row))?,
                is_private: visibility::of_row(&snapshot, row)?,
                event,
            }))
        })
        .await
    }

    /// The events that have been held longest. If the clock was set back, this counts as time that passed.
    pub async fn held_events(&self) -> Result<Vec<HeldEvent>, StoreError> {
        let sql = "SELECT id, client, topics, CAST(unixepoch('subsec') * 1000 AS INTEGER) - since_ms \
                   FROM held_events ORDER BY rowid LIMIT 500";
        self.select(sql, (), |row| {
            Ok(HeldEvent {
                id: EventId(row.get(0)?),
                client: row.get(1)?,
                topics: serde_json::from_str(&row.get::<_, String>(2)?).unwrap_or_default(),
                age: Duration::from_millis(row.get::<_, i64>(3)?.unsigned_abs()),
            })
        })
        .await
    }

    /// Ends the hold of these events. Those that were not shared stay local as copies of a cache.
    pub async fn end_hold(&self, ids: Vec<EventId>) -> Result<(), StoreError> {
        let held = LocalReason::Held { client: 0 }.log_name();
        let cached = LocalReason::CachingClient.log_name();
        let ended = self.change(move |connection| {
            connection.execute("INSERT OR IGNORE INTO origins (name) VALUES (?1)", [&cached])?;
            let mut relabel = connection.prepare_cached(
                "UPDATE events SET origin = (SELECT origin FROM origins WHERE name = ?3) \
                 WHERE row = ?1 AND origin = (SELECT origin FROM origins WHERE name = ?2)",
            )?;
            let mut delete = connection.prepare_cached("DELETE FROM held_events WHERE id = ?1")?;
            for id in &ids {
                relabel.execute((event_rows::row_of(connection, id)?, &held, &cached))?;
                delete.execute([id.0])?;
            }
            Ok(ids.len())
        });
        ended.await.map(drop)
    }
}
