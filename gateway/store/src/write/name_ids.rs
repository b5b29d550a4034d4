//! Numeric ids of topics and origins. Names are never deleted.

use rusqlite::{Connection, OptionalExtension};

/// The id of a topic; creates it if it is new.
pub(crate) fn topic(connection: &Connection, name: &str) -> rusqlite::Result<i64> {
    let select = "SELECT topic FROM topics WHERE name = ?1";
    get_or_insert(connection, select, "INSERT INTO topics (name) VALUES (?1)", name)
}

/// The id of an origin; creates it if it is new.
pub(crate) fn origin(connection: &Connection, name: &str) -> rusqlite::Result<i64> {
    let select = "SELECT origin FROM origins WHERE name = ?1";
    get_or_insert(connection, select, "INSERT INTO origins (name) VALUES (?1)", name)
}

fn get_or_insert(
    connection: &Connection,
    select: &str,
    insert: &str,
    name: &str,
) -> rusqlite::Result<i64> {
    match connection.prepare_cached(select)?.query_row([name], |row| row.get(0)).optional()? {
        Some(id) => Ok(id),
        None => connection.prepare_cached(insert)?.insert([name]),
    }
}
