//! Hides and shows the stored reposts of an event, when the operator hides or shows that event.

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::{LookupBudget, Role};
use nostr_gateway_protocol::{EventId, Filter};
use rusqlite::Connection;

use super::by_id::{REPOST, REPOST_KINDS, restore};
use crate::{
    event_rows,
    memory::{MemoryIndex, topic_versions::ChangeTracker},
    query,
};

const SELECT_TIMEOUT: Duration = Duration::from_secs(5);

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
    let rows = rows.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot find the reposts of an event");
        Vec::new()
    });
    for row in rows {
        // Removes what followed from the earlier decisions, and then applies the present ones.
        let as_repost = "event = ?1 AND plugin = '' AND reason = ?2";
        super::end(connection, changed, as_repost, (row, REPOST))?;
        restore(connection, memory, row, &event_rows::read_event(connection, row)?)?;
    }
    Ok(())
}
