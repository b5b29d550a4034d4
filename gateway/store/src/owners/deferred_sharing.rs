//! Where a stored event is, and the table `held_events` of local events that wait to be shared.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    Audience, Awaited, DeferredSharing, LocalReason, Placement, StoreError, Write,
};
use nostr_gateway_protocol::{Event, EventId};
use rusqlite::{Connection, Row};

use crate::{
    Store,
    events::{audience, event_rows},
};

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
/// replaces one that will not, and no copy ends the wait for a target.
pub(crate) fn defer(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    if let Some(DeferredSharing { client, then, topics, awaits, is_trusted, uses_outbox }) =
        &write.deferred
    {
        let topics = serde_json::json!(topics).to_string();
        let audience = audience::encode(*then, false);
        let mut insert = connection.prepare_cached(
            "INSERT INTO held_events \
             VALUES (?1, ?2, ?3, CAST(unixepoch('subsec') * 1000 AS INTEGER), ?4, ?5, ?6, ?7) \
             ON CONFLICT DO UPDATE SET client = iif(audience = 0, client, ?2), \
             uses_outbox = iif(audience = 0, uses_outbox, ?7), \
             topics = iif(audience = 0, topics, ?3), audience = iif(audience = 0, 0, ?4), \
             awaits = iif(awaits = 'target', awaits, coalesce(?5, awaits))",
        )?;
        insert.execute((
            write.event.id.0,
            client,
            topics,
            audience,
            awaits.map(name),
            is_trusted,
            uses_outbox,
        ))?;
    }
    Ok(())
}

const fn name(awaited: Awaited) -> &'static str {
    match awaited {
        Awaited::Target => "target",
        Awaited::History => "history",
    }
}

pub(crate) fn awaited(row: &Row<'_>) -> rusqlite::Result<Option<Awaited>> {
    let text = row.get_ref("awaits")?.as_str_or_null()?;
    Ok([Awaited::Target, Awaited::History].into_iter().find(|one| Some(name(*one)) == text))
}

/// Whether a stored event is an answer that waits for its target, or has not been placed since that wait ended.
pub(crate) fn awaits_target(connection: &Connection, row: i64) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM events CROSS JOIN held_events USING (id) \
               WHERE row = ?1 AND awaits IN ('target', 'ended') AND events.audience < 0";
    connection.prepare_cached(sql)?.exists([row])
}

fn deferred_event(row: &Row<'_>) -> rusqlite::Result<DeferredEvent> {
    let since_ms: i64 = row.get("since_ms")?;
    Ok(DeferredEvent {
        id: EventId(row.get("id")?),
        sharing: DeferredSharing {
            client: row.get("client")?,
            then: audience::decode(row.get("audience")?, 1),
            topics: serde_json::from_str(row.get_ref("topics")?.as_str()?).unwrap_or_default(),
            awaits: awaited(row)?,
            is_trusted: row.get("is_trusted")?,
            uses_outbox: row.get("uses_outbox")?,
        },
        age: Duration::from_millis(since_ms.abs_diff(row.get("now_ms")?)),
        since: since_ms.cast_unsigned() / 1_000,
    })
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
                event: Arc::new(event_rows::read_event(&snapshot, row)?),
                origin: event_rows::origin_of(&snapshot, row)?.into(),
                placement: audience::placement_of(&snapshot, row)?,
            }))
        })
        .await
    }

    /// The first events that wait only for time to pass. If the clock was set back, this counts as such time.
    pub async fn deferred_events(&self) -> Result<Vec<DeferredEvent>, StoreError> {
        let sql = "SELECT *, CAST(unixepoch('subsec') * 1000 AS INTEGER) AS now_ms FROM held_events \
                   WHERE coalesce(awaits, 'ended') = 'ended' ORDER BY rowid LIMIT 500";
        self.select(sql, (), deferred_event).await
    }

    /// The answers that wait for their targets or for the history, oldest first; or only this one.
    pub async fn waiting_answers(
        &self,
        only: Option<EventId>,
    ) -> Result<Vec<DeferredEvent>, StoreError> {
        let sql = "SELECT *, CAST(unixepoch('subsec') * 1000 AS INTEGER) AS now_ms FROM held_events \
                   WHERE awaits <> 'ended' AND coalesce(id = ?1, true) ORDER BY rowid";
        self.select(sql, [only.map(|id| id.0)], deferred_event).await
    }

    /// Changes what answers wait for. Those with `None` become due.
    pub async fn set_awaited(
        &self,
        changes: Vec<(EventId, Option<Awaited>)>,
    ) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            let mut update = connection.prepare_cached(
                "UPDATE held_events SET awaits = coalesce(?2, 'ended') WHERE id = ?1",
            )?;
            changes.iter().map(|(id, awaits)| update.execute((id.0, awaits.map(name)))).sum()
        });
        saved.await.map(drop)
    }

    /// Ends the deferral of these events. Each one that still waits stays local, for the reason beside it.
    pub async fn end_deferral(&self, ended: Vec<(EventId, LocalReason)>) -> Result<(), StoreError> {
        let changed = self.writes.change(move |connection, changed| {
            for (id, reason) in &ended {
                if let Some(row) = event_rows::row_of(connection, id)?
                    && let Audience::Local(LocalReason::NewAuthor | LocalReason::Waiting) =
                        audience::of_row(connection, row)?
                {
                    audience::set(
                        connection,
                        row,
                        &Placement::new(Audience::Local(*reason), Vec::new()),
                    )?;
                    crate::replicas::history::add_decided(connection, changed, row)?;
                }
                cancel(connection, id)?;
            }
            Ok(ended.len())
        });
        changed.await.map(drop)
    }
}
