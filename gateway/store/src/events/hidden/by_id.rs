//! The table `hidden_ids`: the events that the operator has hidden.
//!
//! The table `hidden` refers to stored rows, so it forgets an event that is evicted. `hidden_ids` has event ids
//! instead, so such an event is hidden again when it returns, and so are its reposts. In `hidden`, an empty `plugin`
//! stands for the operator.

use nostr_gateway_pipeline::event::hiding::Hide;
use nostr_gateway_protocol::{Event, EventId, PublicKey, embedded::originals};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use crate::memory::MemoryIndex;

/// Beyond these limits, the oldest decisions last only while their events are stored.
const MAX_PER_AUTHOR: u32 = 1_000;
const MAX_TOTAL: u32 = 100_000;

pub(super) const REPOST: &str = "repost of a hidden event";

/// Saves a decision of the operator. Returns whether it is new.
pub(super) fn save(
    connection: &Connection,
    id: EventId,
    author: Option<PublicKey>,
    hide: &Hide,
) -> rusqlite::Result<bool> {
    // The author of an event that is not stored is unknown, so it counts as an author of its own.
    let author = author.map_or(id.0, |key| key.0);
    let (place, _) = super::key(hide);
    let replaced =
        connection.execute("DELETE FROM hidden_ids WHERE id = ?1 AND place = ?2", (id.0, place))?;
    connection.execute(
        "INSERT INTO hidden_ids (id, pubkey, place, reason, hidden_at) VALUES (?1, ?2, ?3, ?4, ?5)",
        (id.0, author, place, &hide.reason, unix_now().cast_signed()),
    )?;

    connection.execute(
        "DELETE FROM hidden_ids WHERE number IN \
         (SELECT number FROM hidden_ids WHERE pubkey = ?1 ORDER BY number DESC LIMIT -1 OFFSET ?2)",
        (author, MAX_PER_AUTHOR),
    )?;
    let sql = "DELETE FROM hidden_ids WHERE number IN \
               (SELECT number FROM hidden_ids ORDER BY number DESC LIMIT -1 OFFSET ?1)";
    connection.execute(sql, [MAX_TOTAL])?;
    Ok(replaced == 0)
}

/// Applies the saved decisions to an event that was just stored. Returns whether there are any.
pub(super) fn restore(
    connection: &Connection,
    memory: &MemoryIndex,
    row: i64,
    event: &Event,
) -> rusqlite::Result<bool> {
    if !has_decisions(connection, memory)? || memory.owners().contains(&event.pubkey) {
        return Ok(false);
    }
    let mut added = apply(connection, event.id, row, None)?;
    for original in originals(event) {
        added += apply(connection, original, row, Some(REPOST))?;
    }
    Ok(added > 0)
}

/// The answer is cached, because it is needed for every stored event, and most gateways have no decisions.
fn has_decisions(connection: &Connection, memory: &MemoryIndex) -> rusqlite::Result<bool> {
    let mut cached = memory.has_hidden_ids.lock();
    if let Some(has_any) = *cached {
        return Ok(has_any);
    }
    let has_any = connection.prepare("SELECT 1 FROM hidden_ids")?.exists([])?;
    *cached = Some(has_any);
    Ok(has_any)
}

/// Hides a row wherever the operator has hidden `id`, with this reason or the saved one. Returns in how many places.
fn apply(
    connection: &Connection,
    id: EventId,
    row: i64,
    reason: Option<&str>,
) -> rusqlite::Result<usize> {
    if !connection.prepare_cached("SELECT 1 FROM hidden_ids WHERE id = ?1")?.exists([id.0])? {
        return Ok(0);
    }
    let sql = "INSERT OR IGNORE INTO hidden SELECT ?1, place, '', coalesce(?3, reason), NULL, hidden_at \
        FROM hidden_ids WHERE id = ?2";
    connection.execute(sql, (row, id.0, reason))
}
