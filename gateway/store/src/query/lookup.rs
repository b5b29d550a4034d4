//! Looks up single events by id, and topics by name.

use nostr_gateway_protocol::{EventId, TopicName};
use rusqlite::{Connection, OptionalExtension, params};

use crate::events::event_rows::RowPosition;

pub(super) const ID: &str =
    "SELECT created_at, row FROM events WHERE substr(id, 1, 8) = ?1 AND id = ?2";

pub(super) const TOPIC: &str = "SELECT topic FROM topics WHERE name = ?1";

pub(super) fn place_of(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Option<RowPosition>> {
    connection
        .prepare_cached(ID)?
        .query_row(params![&id.0[..8], &id.0], |row| {
            Ok(RowPosition { created_at: row.get(0)?, row: row.get(1)? })
        })
        .optional()
}

/// The positions of the events that are stored, oldest first.
pub(super) fn places_of(
    connection: &Connection,
    ids: &[EventId],
) -> rusqlite::Result<Vec<RowPosition>> {
    let mut statement = connection.prepare_cached(ID)?;
    let mut places = Vec::new();
    for id in ids {
        let mut rows = statement.query(params![&id.0[..8], &id.0])?;
        if let Some(row) = rows.next()? {
            places.push(RowPosition { created_at: row.get(0)?, row: row.get(1)? });
        }
    }
    places.sort_unstable();
    Ok(places)
}

pub(crate) fn topic_number(
    connection: &Connection,
    name: &TopicName,
) -> rusqlite::Result<Option<i64>> {
    connection.prepare_cached(TOPIC)?.query_row([name.as_str()], |row| row.get(0)).optional()
}
