//! Looks up whether a stored event is in a topic. Queries, the writer and maintenance all need that.

use rusqlite::Connection;

pub(crate) const MEMBER: &str =
    "SELECT 1 FROM memberships WHERE topic = ?1 AND created_at = ?2 AND event = ?3";

pub(crate) fn is_member(
    connection: &Connection,
    topic: i64,
    created_at: i64,
    event: i64,
) -> rusqlite::Result<bool> {
    connection.prepare_cached(MEMBER)?.exists([topic, created_at, event])
}
