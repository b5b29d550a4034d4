//! Looks up the row of an event, and its topics.

use std::collections::BTreeSet;

use nostr_gateway_protocol::{Event, EventId, TopicName};
use rusqlite::{Connection, OptionalExtension, params};

/// The position of an event in an index. Newer events compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowPosition {
    pub created_at: i64,
    pub row: i64,
}

/// The row of a stored event.
pub(crate) fn row_of(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<i64>> {
    connection
        .prepare_cached("SELECT row FROM events WHERE substr(id, 1, 8) = ?1 AND id = ?2")?
        .query_row(params![&id.0[..8], &id.0], |row| row.get(0))
        .optional()
}

/// The origin of a stored event, as in the event log.
pub(crate) fn origin_of(connection: &Connection, row: i64) -> rusqlite::Result<String> {
    connection
        .prepare_cached("SELECT name FROM events JOIN origins USING (origin) WHERE row = ?1")?
        .query_row([row], |found| found.get(0))
}

/// The topics that contain the event with this `created_at` and row. Replicas get nearly all events, so their topic counts
/// only for a private one, which was placed there.
pub(crate) fn topics_of(
    connection: &Connection,
    (created_at, row): (i64, i64),
) -> rusqlite::Result<BTreeSet<TopicName>> {
    let mut statement = connection.prepare_cached(
        "SELECT name FROM topics WHERE EXISTS (SELECT 1 FROM memberships \
         WHERE memberships.topic = topics.topic AND created_at = ?1 AND event = ?2) \
         AND (NOT EXISTS (SELECT 1 FROM state WHERE state.name = 'replicas/' || topics.topic) \
         OR (SELECT audience FROM events WHERE row = ?2) IN (1, -1))",
    )?;
    let mut topics = BTreeSet::new();
    for name in statement.query_map([created_at, row], |row| row.get::<_, String>(0))? {
        topics.extend(TopicName::new(&name?).ok());
    }
    Ok(topics)
}

/// Reads a stored event.
pub(crate) fn read_event(connection: &Connection, row: i64) -> rusqlite::Result<Event> {
    let json: Box<str> = connection
        .prepare_cached("SELECT json FROM events WHERE row = ?1")?
        .query_row([row], |found| found.get(0))?;
    parse(&json)
}

pub(crate) fn parse(json: &str) -> rusqlite::Result<Event> {
    // It was parsed before it was stored, so an error means that another program changed the file.
    Event::parse(json).map_err(|error| {
        rusqlite::Error::FromSqlConversionFailure(
            0,
            rusqlite::types::Type::Text,
            error.to_string().into(),
        )
    })
}
