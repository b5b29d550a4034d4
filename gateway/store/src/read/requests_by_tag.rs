//! Finds the deletion requests that name an event.

use nostr_gateway_protocol::{PublicKey, kinds};
use rusqlite::Connection;

use crate::{memory, tag_index::TagIndex};

/// The rows of an author's newest deletion requests that have a tag with this key.
pub(super) fn find(
    connection: &Connection,
    tags: &TagIndex<'_>,
    key: i64,
    author: &PublicKey,
    max: usize,
) -> rusqlite::Result<Vec<i64>> {
    let Some(author) = memory::author_number(connection, author)? else { return Ok(Vec::new()) };
    let mut is_request = connection
        .prepare_cached("SELECT 1 FROM events WHERE row = ?1 AND kind = ?2 AND author = ?3")?;
    let mut rows = Vec::new();
    for place in tags.events(key) {
        let row = place?.row;
        if is_request.exists((row, kinds::DELETION, author))? {
            rows.push(row);
        }
        if rows.len() == max {
            break;
        }
    }
    Ok(rows)
}
