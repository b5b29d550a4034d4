//! Where a stored event is, and the table `held_events` of local events that wait to be shared.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    Audience, DeferredSharing, LocalReason, Placement, StoreError, Write,
};
use nostr_gateway_protocol::{Event, EventId};
use rusqlite::Connection;

use crate::{Store, audience, event_rows, write::remove};

/// A stored event with its place.
pub struct LocatedEvent {
    pub event: Arc<Event>,
    /// As in the event log.
    pub origin: Arc<str>,
    pub placement: Placement,
}

/// A local event whose sharing is deferred.
pub struct DeferredEvent {
    pub id: EventId,
    pub sharing: DeferredSharing,
    pub age: Duration,
    /// When it was deferred, in Unix seconds.
    pub since: u64,
}

/// Records the event if its sharing is deferred, in the transaction that stores it. A copy that will be shared
/// replaces one that will not.
pub(crate) fn defer(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    if let Some(DeferredSharing { client, then, topics }) = &write.deferred {
        let topics = serde_json::json!(topics).to_string();
        connection
            .prepare_cached(
                "INSERT INTO held_events \
                 VALUES (?1, ?2, ?3, CAST(unixepoch('subsec') * 1000 AS INTEGER), ?4) \
                 ON CONFLICT DO UPDATE SET client = ?2, topics = ?3, audience = ?4 WHERE audience <> 0",
            )?
            .execute((write.event.id.0, client, topics, audience::encode(*then, false)))?;
    }
    Ok(())
}

pub(crate) fn cancel(connection: &Connection, id: &EventId) -> rusqlite::Result<()> {
    connection.prepare_cached("DELETE FROM held_events WHERE id = ?1")?.execute([id.0]).map(drop)
}

impl Store {
    pub async fn locate(&self, id: EventId) -> Result<Option<LocatedEvent>, StoreError> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let Some(row) = event_rows::row_of(&snapshot, &id)? else { return Ok(None) };
            Ok(Some(LocatedEvent {
                event: Arc::new(remove::read_event(&snapshot, row)?),
                origin: event_rows::origin_of(&snapshot, row)?.into(),
                placement: audience::placement_of(&snapshot, row)?,
            }))
        })
        .await
    }

    /// The events that were deferred first. If the clock was set back, this counts as time that passed.
    pub async fn deferred_events(&self) -> Result<Vec<DeferredEvent>, StoreError> {
        let sql = "SELECT id, client, topics, CAST(unixepoch('subsec') * 1000 AS INTEGER) - since_ms, \
                   audience, since_ms / 1000 FROM held_events ORDER BY rowid LIMIT 500";
        self.select(sql, (), |row| {
            Ok(DeferredEvent {
                id: EventId(row.get(0)?),
                sharing: DeferredSharing {
                    client: row.get(1)?,
                    then: audience::decode(row.get(4)?, 1),
                    topics: serde_json::from_str(&row.get::<_, String>(2)?).unwrap_or_default(),
                },
                age: Duration::from_millis(row.get::<_, i64>(3)?.unsigned_abs()),
                since: row.get::<_, i64>(5)?.cast_unsigned(),
            })
        })
        .await
    }

    /// Ends the deferral of these events. Each one that still waits stays local, for the reason beside it.
    pub async fn end_deferral(&self, ended: Vec<(EventId, LocalReason)>) -> Result<(), StoreError> {
        let changed = self.change(move |connection| {
            for (id, reason) in &ended {
                if let Some(row) = event_rows::row_of(connection, id)?
                    && let Audience::Local(LocalReason::Held | LocalReason::Waiting) =
                        audience::of_row(connection, row)?
                {
                    audience::set(
                        connection,
                        row,
                        &Placement::new(Audience::Local(*reason), Vec::new()),
                    )?;
                }
                cancel(connection, id)?;
            }
            Ok(ended.len())
        });
        changed.await.map(drop)
    }
}
