//! The table `hidden_ids`: the events that the operator has hidden.
//!
//! The table `hidden` refers to stored rows, so it forgets an event that is evicted. `hidden_ids` has event ids
//! instead, so such an event is hidden again when it returns, and so are its reposts. In `hidden`, an empty `plugin`
//! stands for the operator.

use nostr_gateway_protocol::{Event, EventId};
use rusqlite::Connection;

use crate::memory::MemoryIndex;

/// Beyond these limits, the oldest decisions last only while their events are stored.
const MAX_PER_AUTHOR: u32 = 1_000;
const MAX_TOTAL: u32 = 100_000;

pub(super) const REPOST_KINDS: [u16; 3] = [6, 16, 4_550];
pub(super) const REPOST: &str = "repost of a hidden event";

/// Saves the operator's decisions about a stored event.
pub(super) fn save(connection: &Connection, row: i64, event: &Event) -> rusqlite::Result<()> {
    connection.execute(
        "REPLACE INTO hidden_ids (id, pubkey, place, reason, hidden_at) \
         SELECT ?2, ?3, place, reason, hidden_at FROM hidden WHERE event = ?1 AND plugin = ''",
        (row, event.id.0, event.pubkey.0),
    )?;
    connection.execute(
        "DELETE FROM hidden_ids WHERE number IN \
         (SELECT number FROM hidden_ids WHERE pubkey = ?1 ORDER BY number DESC LIMIT -1 OFFSET ?2)",
        (event.pubkey.0, MAX_PER_AUTHOR),
    )?;
    let sql = "DELETE FROM hidden_ids WHERE number IN \
               (SELECT number FROM hidden_ids ORDER BY number DESC LIMIT -1 OFFSET ?1)";
    connection.execute(sql, [MAX_TOTAL]).map(drop)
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
    if let Some(original) = reposted(event) {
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

/// The original of a repost. It is the last `e` tag, because some clients copy the original's tags before it.
fn reposted(event: &Event) -> Option<EventId> {
    if !REPOST_KINDS.contains(&event.kind) {
        return None;
    }
    EventId::parse(event.tag_values("e").last()?)
}
