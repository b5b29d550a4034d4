//! The table `upstream_dropped`: selected events that a stream's cursor has passed, but that its relay lacks.
//!
//! An event without a row counts as delivered, so no row is deleted to make room. It goes with its event.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    StreamRelay,
    sending::{DropCause, DropState, DropSummary, DroppedEvent, IN_DOUBT},
};
use nostr_gateway_protocol::EventId;
use rusqlite::{Connection, OptionalExtension, Row};

use super::kept_back::LEFT_OUT;

/// Limit on the length of a saved reason, in characters.
const MAX_REASON: usize = 200;
const MAX_LISTED: u32 = 100;

/// An SQL condition. A row can be without its event after a restore or a repair, or if that was removed in flight.
const IS_STORED: &str = "EXISTS (SELECT 1 FROM events \
    WHERE substr(events.id, 1, 8) = substr(upstream_dropped.id, 1, 8) AND events.id = upstream_dropped.id)";

const CAUSES: [DropCause; 3] = [DropCause::Failed, DropCause::Lost, DropCause::Withheld];
const STATES: [DropState; 3] = [DropState::Open, DropState::Retry, DropState::Dismissed];

const fn cause_name(cause: DropCause) -> &'static str {
    match cause {
        DropCause::Failed => "failed",
        DropCause::Lost => "lost",
        DropCause::Withheld => "withheld",
    }
}

const fn state_name(state: DropState) -> &'static str {
    match state {
        DropState::Open => "open",
        DropState::Retry => "retry",
        DropState::Dismissed => "dismissed",
    }
}

fn read(row: &Row<'_>) -> rusqlite::Result<DroppedEvent> {
    let name: String = row.get("cause")?;
    Ok(DroppedEvent {
        url: row.get("url")?,
        id: EventId(row.get("id")?),
        at: row.get::<_, i64>("at")?.cast_unsigned(),
        reason: row.get("reason")?,
        cause: CAUSES.into_iter().find(|cause| cause_name(*cause) == name).unwrap_or_default(),
    })
}

pub(super) fn add(
    connection: &Connection,
    stream: &str,
    events: &[DroppedEvent],
) -> rusqlite::Result<()> {
    let mut replace = connection.prepare_cached(
        "REPLACE INTO upstream_dropped (stream, url, id, at, reason, cause, state) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
    )?;
    for DroppedEvent { url, id, at, reason, cause } in events {
        let reason: String = reason.chars().take(MAX_REASON).collect();
        let state =
            if *cause == DropCause::Withheld { DropState::Dismissed } else { DropState::Open };
        replace.execute((
            stream,
            url,
            id.0,
            at.cast_signed(),
            reason,
            cause_name(*cause),
            state_name(state),
        ))?;
    }
    Ok(())
}

/// Deletes the rows of an event that is removed. That is no problem of a stream: limits report their own removals.
pub(crate) fn clear(connection: &Connection, id: EventId) -> rusqlite::Result<usize> {
    connection.prepare_cached("DELETE FROM upstream_dropped WHERE id = ?1")?.execute([id.0])
}

/// The URLs of the relays for which the event in this row was dropped, unless the operator has given it up.
pub(super) fn urls_owed(connection: &Connection, row: i64) -> rusqlite::Result<Vec<Arc<str>>> {
    let sql = "SELECT url FROM upstream_dropped \
               WHERE id = (SELECT id FROM events WHERE row = ?1) AND state <> 'dismissed'";
    connection.prepare_cached(sql)?.query_map([row], |row| row.get(0))?.collect()
}

/// Deletes the events that this relay now has, whichever stream or command has sent them.
pub(super) fn end(connection: &Connection, url: &str, ids: &[EventId]) -> rusqlite::Result<usize> {
    let mut delete =
        connection.prepare_cached("DELETE FROM upstream_dropped WHERE id = ?1 AND url = ?2")?;
    ids.iter().map(|id| delete.execute((id.0, url))).sum()
}

pub(super) fn latest(connection: &Connection, stream: &str) -> rusqlite::Result<Vec<DroppedEvent>> {
    let sql = "SELECT * FROM upstream_dropped WHERE stream = ?1 ORDER BY number DESC LIMIT ?2";
    connection.prepare_cached(sql)?.query_map((stream, MAX_LISTED), read)?.collect()
}

pub(super) fn find(
    connection: &Connection,
    of: &StreamRelay,
    id: EventId,
) -> rusqlite::Result<Option<(DroppedEvent, DropState)>> {
    let sql = "SELECT * FROM upstream_dropped WHERE id = ?1 AND url = ?2 AND stream = ?3";
    let with_state = |row: &Row<'_>| {
        let name: String = row.get("state")?;
        let state = STATES.into_iter().find(|state| state_name(*state) == name);
        Ok((read(row)?, state.unwrap_or(DropState::Open)))
    };
    connection.prepare_cached(sql)?.query_row((id.0, &of.url, &of.stream), with_state).optional()
}

pub(super) fn ids(
    connection: &Connection,
    of: &StreamRelay,
    state: DropState,
) -> rusqlite::Result<Vec<EventId>> {
    let sql = format!(
        "SELECT id FROM upstream_dropped WHERE stream = ?1 AND url = ?2 AND state = ?3 \
         AND (state <> 'open' OR {IS_STORED}) ORDER BY number"
    );
    let mut select = connection.prepare_cached(&sql)?;
    select
        .query_map((&of.stream, &of.url, state_name(state)), |row| row.get(0).map(EventId))?
        .collect()
}

pub(super) fn summaries(connection: &Connection) -> rusqlite::Result<Vec<DropSummary>> {
    // With `min`, SQLite takes the other columns from that row.
    let sql = format!(
        "SELECT *, min(number), count(*) AS events FROM upstream_dropped WHERE state = 'open' AND {IS_STORED} \
         GROUP BY stream, url, cause, reason ORDER BY events DESC"
    );
    let summary = |row: &Row<'_>| {
        let events = row.get::<_, i64>("events")?.cast_unsigned();
        Ok(DropSummary { stream: row.get("stream")?, events, oldest: read(row)? })
    };
    connection.prepare_cached(&sql)?.query_map([], summary)?.collect()
}

pub(super) fn resolve(
    connection: &Connection,
    stream: &str,
    cause: DropCause,
    state: DropState,
) -> rusqlite::Result<usize> {
    // To give up an event that may have been banned is no word that `sync` may send it.
    if (cause, state) == (DropCause::Failed, DropState::Dismissed) {
        let sql = "REPLACE INTO kept_back (item, place, plugin, cause) \
                   SELECT id, ?2 || coalesce((SELECT group_concat(' ' || url, '') FROM upstream_dropped \
                       WHERE id = own.id AND stream <> ?1 AND state <> 'dismissed'), ''), '', 'restore' \
                   FROM upstream_dropped AS own WHERE stream = ?1 AND state = 'open' AND reason = ?3";
        connection.execute(sql, (stream, LEFT_OUT, IN_DOUBT))?;
    }

    let sql = "UPDATE upstream_dropped SET state = ?3 WHERE stream = ?1 AND cause = ?2 AND state = 'open'";
    connection.execute(sql, (stream, cause_name(cause), state_name(state)))
}
