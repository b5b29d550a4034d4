//! The statements for the table `tags`.

use std::sync::LazyLock;

use nostr_gateway_protocol::Event;
use rusqlite::{Connection, params_from_iter};

use super::{Entry, progress::Progress};
use crate::{database::open, events::event_rows::RowPosition};

pub(crate) const RANGE: &str = "SELECT created_at, event FROM tags \
     WHERE key = ?4 AND (created_at, event) < (?1, ?2) \
     AND created_at >= ?3 ORDER BY created_at DESC, event DESC";
pub(crate) const CONTAINS: &str =
    "SELECT 1 FROM tags WHERE key = ?1 AND created_at = ?2 AND event = ?3";
pub(crate) const EVENTS: &str =
    "SELECT row, json FROM events WHERE row > ?1 AND row <= ?2 ORDER BY row";

const ENTRIES_PER_STATEMENT: usize = 32;
const INSERT_ONE: &str = "INSERT OR IGNORE INTO tags (key, created_at, event) VALUES (?, ?, ?)";
static INSERT_MANY: LazyLock<String> =
    LazyLock::new(|| INSERT_ONE.to_owned() + &", (?, ?, ?)".repeat(ENTRIES_PER_STATEMENT - 1));

pub(super) const fn columns(entry: &Entry) -> [i64; 3] {
    [entry.key, entry.place.created_at, entry.place.row]
}

pub(super) fn insert(connection: &Connection, entries: &[Entry]) -> rusqlite::Result<()> {
    let (chunks, rest) = entries.as_chunks::<ENTRIES_PER_STATEMENT>();
    if !chunks.is_empty() {
        let mut statement = connection.prepare_cached(&INSERT_MANY)?;
        for chunk in chunks {
            statement.execute(params_from_iter(chunk.iter().flat_map(columns)))?;
        }
    }
    let mut statement = connection.prepare_cached(INSERT_ONE)?;
    for entry in rest {
        statement.execute(columns(entry))?;
    }
    Ok(())
}

/// Deletes the rows of an event that is being removed. The tail learns of it in [`super::TagWriter::write`].
pub(crate) fn remove(connection: &Connection, event: &Event, row: i64) -> rusqlite::Result<()> {
    let mut statement = connection
        .prepare_cached("DELETE FROM tags WHERE key = ?1 AND created_at = ?2 AND event = ?3")?;
    for entry in Entry::all_of(event, row) {
        statement.execute(columns(&entry))?;
    }
    Ok(())
}

/// Builds the table from the events, if the database is repaired or from an early version. Uses one transaction.
pub(crate) fn fill_if_missing(connection: &mut Connection) -> rusqlite::Result<()> {
    if Progress::read(connection)?.is_some() {
        return Ok(());
    }
    let transaction = connection.transaction()?;
    transaction.execute("DELETE FROM tags", [])?;
    let head = open::head(&transaction)?.cast_signed();
    each_event(&transaction, (0, head), |row, event, _| {
        insert(&transaction, &Entry::all_of(event, row))
    })?;
    Progress::at(head).save(&transaction)?;
    transaction.commit()
}

/// Calls `visit` with the row, the event and the length of its JSON, for the rows after the first number and up to
/// the second. Skips events that another program has made unreadable.
pub(super) fn each_event(
    connection: &Connection,
    (after, until): (i64, i64),
    mut visit: impl FnMut(i64, &Event, usize) -> rusqlite::Result<()>,
) -> rusqlite::Result<()> {
    let mut select = connection.prepare_cached(EVENTS)?;
    let mut rows = select.query([after, until])?;
    while let Some(row) = rows.next()? {
        let Ok(json) = row.get_ref(1)?.as_str() else { continue };
        if let Ok(event) = Event::parse(json) {
            visit(row.get(0)?, &event, json.len())?;
        }
    }
    Ok(())
}

/// The position in a row of [`RANGE`].
pub(super) fn place_in(row: &rusqlite::Row<'_>) -> rusqlite::Result<RowPosition> {
    Ok(RowPosition { created_at: row.get(0)?, row: row.get(1)? })
}
