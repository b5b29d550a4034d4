//! Duplicate and tombstone checks, which the pipeline's worker threads run before they verify an event.

use nostr_gateway_pipeline::{Presence, Seq, StoreError, Tombstone};
use nostr_gateway_protocol::{Event, TopicName, kinds};
use rusqlite::Connection;

use crate::{
    events::{discarded, event_rows::row_of, topic_members::is_member},
    memory::{MemoryIndex, bloom::prefix},
    query::topic_number,
    write::tombstones,
};

/// Whether memory alone shows that the event is neither stored nor deleted, as for nearly every new one.
pub(crate) fn is_surely_new(memory: &MemoryIndex, event: &Event) -> bool {
    !memory.ids.may_contain(prefix(&event.id.0))
        && !memory.vanished.may_contain(prefix(&event.pubkey.0))
        && event.identifier().is_none()
        && event.kind != kinds::GIFT_WRAP
}

/// Whether the event is stored or has a tombstone. Also returns the sequence number at which it was stored;
/// it may have been added to topics later.
pub(crate) fn presence(
    connection: &Connection,
    memory: &MemoryIndex,
    event: &Event,
    topics: &[TopicName],
) -> Result<(Presence, Seq), StoreError> {
    let Some(row) = row_of(connection, &event.id)? else {
        let presence = match tombstones::find(connection, event, &memory.ids, &memory.vanished)? {
            None if memory.ids.may_contain(prefix(&event.id.0))
                && discarded::is_removed(connection, &event.id)? =>
            {
                Presence::Tombstoned(Tombstone::Removed)
            }
            None => Presence::Unknown,
            Some(tombstone) => Presence::Tombstoned(tombstone),
        };
        return Ok((presence, 0));
    };
    let position = row.cast_unsigned();
    let created_at = event.created_at.cast_signed();
    for topic in topics {
        let Some(topic) = topic_number(connection, topic)? else {
            return Ok((Presence::KnownElsewhere, position));
        };
        if !is_member(connection, topic, created_at, row)? {
            return Ok((Presence::KnownElsewhere, position));
        }
    }
    Ok((Presence::Known, position))
}
