//! The table `unconfirmed_events`: which peer has delivered an event while its private topic was unconfirmed. If
//! that peer turns out to be removed, the event moves to the review queue, so that it is not passed on.

use nostr_gateway_pipeline::{
    Audience, DiscardReason, PeerId, PendingReview, StoreError, Write,
    traits::store::review::FROM_REMOVED_MEMBER,
};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{SmallTables, read_failed};
use crate::{
    Store,
    events::{audience, discarded, event_rows},
    memory::topic_versions::ChangeTracker,
    waiting::review_queue,
    write::{queue::WriteCommand, remove},
};

/// Events in one commit, which other writes wait for.
const BATCH: usize = 200;
/// By then, a member has heard of every earlier removal, or its roster has expired.
const MAX_AGE_S: u64 = 90 * 86_400;

impl Store {
    pub(crate) fn add_unconfirmed(&self, id: EventId, topic: TopicName, peer: PeerId) {
        let insert = move |connection: &Connection, _: &ChangeTracker| {
            let sql = "INSERT OR IGNORE INTO unconfirmed_events VALUES (?1, ?2, ?3, unixepoch())";
            Ok(connection.prepare_cached(sql)?.execute((topic.as_str(), peer.0, id.0))? as u64)
        };
        // If the store is closed, the event is not stored either.
        let _ = self.writes.send(WriteCommand::Run(Box::new(insert), Box::new(drop)));
    }
}

/// See [`nostr_gateway_pipeline::TopicStore::withdraw_events`]. It also deletes the other rows of these peers.
pub(super) async fn withdraw(
    tables: &SmallTables,
    topic: TopicName,
    removed: Vec<(PeerId, u64)>,
) -> Result<u64, StoreError> {
    let sql = "SELECT peer, id, received_at FROM unconfirmed_events WHERE topic = ?1";
    let select = sqlx::query_as(sql).bind(topic.as_str());
    let rows: Vec<(Vec<u8>, Vec<u8>, i64)> =
        select.fetch_all(&tables.readers).await.map_err(read_failed)?;
    let mut ended = Vec::new();
    for (peer, id, received_at) in rows {
        let Ok(peer) = peer.try_into().map(PeerId) else { continue };
        let Ok(id) = id.try_into().map(EventId) else { continue };
        let received_at = received_at.cast_unsigned();
        match removed.iter().find(|(other, _)| *other == peer) {
            Some((_, since)) => ended.push((peer, id, received_at, received_at >= *since)),
            None if received_at.saturating_add(MAX_AGE_S) < unix_now() => {
                ended.push((peer, id, received_at, false));
            }
            None => {}
        }
    }
    let mut withdrawn = 0;
    for batch in ended.chunks(BATCH) {
        let batch = batch.to_vec();
        let topic = topic.clone();
        let change = move |connection: &Connection, changed: &ChangeTracker| {
            let mut delete = connection.prepare_cached(
                "DELETE FROM unconfirmed_events WHERE topic = ?1 AND peer = ?2 AND id = ?3",
            )?;
            let mut moved = 0;
            for (peer, id, received_at, is_suspect) in &batch {
                delete.execute((topic.as_str(), peer.0, id.0))?;
                if *is_suspect && move_to_review(connection, changed, id, *received_at)? {
                    moved += 1;
                }
            }
            Ok(moved)
        };
        withdrawn += tables.change(change).await?;
    }
    Ok(withdrawn)
}

/// Returns whether the event was stored, and private.
fn move_to_review(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
    received_at: u64,
) -> rusqlite::Result<bool> {
    let Some(row) = event_rows::row_of(connection, id)? else {
        review_queue::require_review(connection, id)?;
        return Ok(false);
    };
    let placement = audience::placement_of(connection, row)?;
    if !matches!(placement.audience, Audience::Private | Audience::Parties) {
        return Ok(false);
    }
    let review = PendingReview {
        is_trusted: false,
        event: event_rows::read_event(connection, row)?,
        reason: FROM_REMOVED_MEMBER.to_owned(),
        origin: event_rows::origin_of(connection, row)?,
        placement,
        received_at,
        waiting: None,
    };
    remove::remove_row(connection, changed, row, DiscardReason::Held)?;
    discarded::forget_held(connection, changed, id)?;
    review_queue::put(connection, changed, &review)?;
    Ok(true)
}

/// Whether an event may be stored although it may have been withdrawn. A member's copy ends its review. That of a
/// client or an import does not, because it may have been made here before the removal was known.
pub(crate) fn end_review(connection: &Connection, write: &Write) -> rusqlite::Result<bool> {
    if !write.placement.audience.is_private() {
        return Ok(true);
    }
    let key = (write.event.id.0, FROM_REMOVED_MEMBER);
    let select = "SELECT 1 FROM review_queue WHERE id = ?1 AND reason = ?2";
    if !connection.prepare_cached(select)?.exists(key)? {
        return Ok(true);
    }
    if write.origin.topic().is_none() {
        return Ok(false);
    }
    connection.execute("DELETE FROM review_queue WHERE id = ?1", [write.event.id.0])?;
    Ok(true)
}
