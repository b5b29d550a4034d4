//! The table `hidden_ids`: the operator's decisions, which outlive the removal of their events, and cover reposts.

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::{LookupBudget, Role};
use nostr_gateway_protocol::{Event, EventId, Filter};
use rusqlite::Connection;

use crate::{
    memory::{MemoryIndex, topic_versions::ChangeTracker},
    query,
    write::remove,
};

/// Beyond these limits, the oldest decisions last only while their events are stored.
const MAX_PER_AUTHOR: u32 = 1_000;
const MAX_TOTAL: u32 = 100_000;

const REPOST_KINDS: [u16; 3] = [6, 16, 4_550];
const REPOST: &str = "repost of a hidden event";
const SELECT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Applies the saved decisions about an event to its stored reposts.
pub(super) fn update_reposts(
    connection: &Connection,
    changed: &ChangeTracker,
    memory: &MemoryIndex,
    id: EventId,
) -> rusqlite::Result<()> {
    let filter = Filter {
        kinds: Some(REPOST_KINDS.to_vec()),
        tags: vec![(b'e', vec![id.to_string()])],
        ..Filter::default()
    };
    let cost = &mut LookupBudget::new(u64::MAX, Instant::now() + SELECT_TIMEOUT);
    let rows =
        query::select(connection, memory, &filter, None, &Role::Operator.into(), usize::MAX, cost);
    for row in rows
        .inspect_err(|error| tracing::warn!(%error, "cannot find the reposts of an event"))
        .unwrap_or_default()
    {
        super::end(
            connection,
            changed,
            "event = ?1 AND plugin = '' AND reason = ?2",
            (row, REPOST),
        )?;
        restore(connection, memory, row, &remove::read_event(connection, row)?)?;
    }
    Ok(())
}
