//! Compares what a stream reads with its earlier runs, because its saved progress belongs to those.

use nostr_gateway_pipeline::{
    refetch::Rule,
    traits::store::upstream::{EarlierReading, Reading},
};
use nostr_gateway_protocol::PublicKey;
use rusqlite::{Connection, OptionalExtension};

use super::refetch;
use crate::memory::topic_versions::ChangeTracker;

pub(super) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    stream: &str,
    reading: &Reading,
) -> rusqlite::Result<usize> {
    let has_changed = |setting: &str, value: u64| {
        let former = replace(connection, &format!("{setting} of {stream}"), value.cast_signed())?;
        Ok::<_, rusqlite::Error>(former.is_some_and(|former| former != value.cast_signed()))
    };

    // The new filter has new cursors, which do not know since when deletions are missing.
    if has_changed("filter", reading.filter)? {
        connection.execute(
            "REPLACE INTO state (name, value) SELECT 'deletions of ' || ?1, max(written_at) FROM upstream_down \
             WHERE stream = ?1 GROUP BY url ORDER BY 2 LIMIT 1",
            [stream],
        )?;
    }

    // The new destination lacks the events.
    if has_changed("destination", reading.destination)? {
        connection.execute("DELETE FROM upstream_down WHERE stream = ?1", [stream])?;
    }
    if has_changed("drop_hidden", reading.drops_hidden.into())? && !reading.drops_hidden {
        refetch::lift(connection, changed, Rule::Plugin, &[])?;
    }

    let mut insert =
        connection.prepare("INSERT OR IGNORE INTO upstream_authors VALUES (?1, ?2)")?;
    match &reading.authors {
        Some(authors) => authors.iter().map(|author| insert.execute((stream, author.0))).sum(),
        None => insert.execute((stream, [0_u8; 0])),
    }
}

/// Saves a value of the table `state`, and returns the former one.
fn replace(connection: &Connection, name: &str, value: i64) -> rusqlite::Result<Option<i64>> {
    let select = "SELECT value FROM state WHERE name = ?1";
    let former = connection.query_row(select, [name], |row| row.get(0)).optional()?;
    if former != Some(value) {
        connection.execute("REPLACE INTO state (name, value) VALUES (?1, ?2)", (name, value))?;
    }
    Ok(former)
}

pub(super) async fn earlier(
    readers: &sqlx::SqlitePool,
    stream: &str,
) -> sqlx::Result<EarlierReading> {
    let query =
        sqlx::query_scalar("SELECT author FROM upstream_authors WHERE stream = ?1 ORDER BY author");
    let authors: Vec<Vec<u8>> = query.bind(stream).fetch_all(readers).await?;

    let query = sqlx::query_scalar("SELECT value FROM state WHERE name = 'deletions of ' || ?1");
    let read_at: Option<i64> = query.bind(stream).fetch_optional(readers).await?;
    Ok(EarlierReading {
        authors: authors.into_iter().map(|bytes| bytes.try_into().ok().map(PublicKey)).collect(),
        read_at: read_at.map(i64::cast_unsigned),
    })
}
