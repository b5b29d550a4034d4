//! The table `hidden_ids`: the operator's decisions, which outlive the removal of their events, and cover reposts.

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
    let mut has_any = memory.has_hidden_ids.lock();
    if has_any.is_none() {
        *has_any = Some(connection.prepare("SELECT 1 FROM hidden_ids")?.exists([])?);
    }
    if *has_any != Some(true) || memory.owners().contains(&event.pubkey) {
        return Ok(false);
    }
    let mut added = 0;
    for (id, reason) in
        [(event.id, None)].into_iter().chain(reposted(event).map(|id| (id, Some(REPOST))))
    {
        if connection.prepare_cached("SELECT 1 FROM hidden_ids WHERE id = ?1")?.exists([id.0])? {
            let sql = "INSERT OR IGNORE INTO hidden SELECT ?1, place, '', coalesce(?3, reason), NULL, hidden_at \
                       FROM hidden_ids WHERE id = ?2";
            added += connection.execute(sql, (row, id.0, reason))?;
        }
    }
    Ok(added > 0)
}

/// Some clients copy the original's tags before its id.
fn reposted(event: &Event) -> Option<EventId> {
    REPOST_KINDS.contains(&event.kind).then(|| EventId::parse(event.tag_values("e").last()?))?
}
