//! Finds the stored reposts of an event, and applies the operator's decisions about that event to them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{LookupBudget, Role, hiding::Hide};
use nostr_gateway_protocol::{
    EventId, Filter,
    embedded::{REPOST_KINDS, originals},
};
use rusqlite::{Connection, OptionalExtension};

use super::by_id::{REPOST, restore};
use crate::{
    event_rows,
    memory::{MemoryIndex, topic_versions::ChangeTracker},
    query,
};

const SELECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The ids of the stored reposts that show an event, by their rows. It includes reposts of reposts.
pub(crate) fn stored_reposts(
    connection: &Connection,
    memory: &MemoryIndex,
    id: EventId,
) -> rusqlite::Result<BTreeMap<i64, EventId>> {
    let cost = &mut LookupBudget::new(u64::MAX, Instant::now() + SELECT_TIMEOUT);
    let operator = Role::Operator.into();

    let mut reposts = BTreeMap::new();
    let mut pending = vec![id];
    while let Some(named) = pending.pop() {
        let filter = Filter {
            kinds: Some(REPOST_KINDS.to_vec()),
            tags: vec![(b'e', vec![named.to_string()])],
            ..Filter::default()
        };
        let rows = query::select(connection, memory, &filter, None, &operator, usize::MAX, cost);
        for row in rows.map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))? {
            let repost = event_rows::read_event(connection, row)?;
            if originals(&repost).contains(&id) && reposts.insert(row, repost.id).is_none() {
                pending.push(repost.id);
            }
        }
    }
    Ok(reposts)
}

/// Applies the saved decisions about an event to its stored reposts.
pub(super) fn update_reposts(
    connection: &Connection,
    changed: &ChangeTracker,
    memory: &MemoryIndex,
    id: EventId,
) -> rusqlite::Result<()> {
    for row in stored_reposts(connection, memory, id)?.into_keys() {
        // Removes what followed from the earlier decisions, and then applies the present ones.
        for (hide, _) in super::decisions(connection, row)? {
            let is_from_operator = hide.plugin.is_none() && hide.reason == REPOST;
            if is_from_operator || is_overruled(connection, row, &hide)? {
                super::end_one(connection, changed, row, &hide)?;
            }
        }
        restore(connection, memory, row, &event_rows::read_event(connection, row)?)?;
    }
    Ok(())
}

/// Whether a plugin hides a repost only for its original, which the operator has shown against plugins.
pub(super) fn is_overruled(
    connection: &Connection,
    row: i64,
    hide: &Hide,
) -> rusqlite::Result<bool> {
    if hide.plugin.is_none() || !hide.is_for_original() {
        return Ok(false);
    }

    // A plugin's decision can come after the event was removed.
    let Some(repost) = event_rows::read_event(connection, row).optional()? else {
        return Ok(false);
    };
    let Some(original) = originals(&repost).pop() else { return Ok(false) };
    let mut unhidden = connection.prepare_cached("SELECT 1 FROM unhidden WHERE event = ?1")?;
    unhidden.exists([event_rows::row_of(connection, &original)?])
}
