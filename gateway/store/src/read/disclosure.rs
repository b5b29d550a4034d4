//! Decides what neighbors may learn about a stored event.

use nostr_gateway_pipeline::{Audience, traits::neighbor_queries::Listed};
use nostr_gateway_protocol::{EventId, TopicName};
use rusqlite::{Connection, OptionalExtension};

use crate::{
    events::{audience, event_rows},
    write::tombstones,
};

/// The event in this row, if it is public and in one of the topics, or a request to delete or to vanish that
/// a neighbor has served as public.
pub(super) fn listed(
    connection: &Connection,
    row: i64,
    topics: &[TopicName],
) -> rusqlite::Result<Option<Listed>> {
    let found = connection
        .prepare_cached("SELECT audience, kind, created_at, id FROM events WHERE row = ?1")?
        .query_row([row], |found| <(i64, u16, i64, [u8; 32])>::try_from(found))
        .optional()?;
    let Some((value, kind, created_at, id)) = found else { return Ok(None) };
    if audience::decode(value, kind) != Audience::Public {
        let is_found_request =
            tombstones::is_lasting(kind) && audience::found_in(connection, row)?.is_some();
        return Ok(is_found_request.then_some(Listed { id: EventId(id), topics: Vec::new() }));
    }
    let all = event_rows::topics_of(connection, (created_at, row))?;
    let topics: Vec<_> = all.into_iter().filter(|topic| topics.contains(topic)).collect();
    Ok((!topics.is_empty()).then_some(Listed { id: EventId(id), topics }))
}
