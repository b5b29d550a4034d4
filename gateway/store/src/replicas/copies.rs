//! Reads events for another replica, with how they are stored here.

use std::{collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, Origin, Placement, PrivateTopics,
    replicas::{Copies, ReplicaCopy},
};
use nostr_gateway_protocol::{Event, EventId, TopicName, kinds};
use rusqlite::Connection;

use crate::{
    events::{
        accounts, audience, deletion_targets, event_rows, expired_versions,
        topic_members::is_member,
    },
    files,
    query::topic_number,
    sending::kept_back,
};

/// See [`nostr_gateway_pipeline::replicas::ReplicaReader::copies`]. It includes the topic's expired versions.
pub(super) fn read(
    connection: &Connection,
    topic: &TopicName,
    ids: &[EventId],
    private: &PrivateTopics,
) -> rusqlite::Result<Copies> {
    let snapshot = connection.unchecked_transaction()?;
    let Some(number) = topic_number(&snapshot, topic)? else { return Ok(Vec::new()) };

    // Oldest first, as they were stored here.
    let (mut rows, mut unstored) = (Vec::new(), Vec::new());
    for id in ids {
        match event_rows::row_of(&snapshot, id)? {
            Some(row) => rows.push(row),
            None => unstored.push(*id),
        }
    }
    rows.sort_unstable();

    let mut copies = Vec::new();
    for row in rows {
        // An unreadable event must not keep the others back.
        let Ok(event) = event_rows::read_event(&snapshot, row) else { continue };
        if is_member(&snapshot, number, event.created_at.cast_signed(), row)? {
            let copy = of_row(&snapshot, topic, row, &event, private)?;
            copies.push((Arc::new(event), copy));
        }
    }

    let public = expired_versions::proofs(&snapshot, topic, false, unstored.iter().copied())?;
    let public: HashSet<EventId> = public.iter().map(|event| event.id).collect();
    for event in expired_versions::proofs(&snapshot, topic, true, unstored)? {
        let audience =
            if public.contains(&event.id) { Audience::Public } else { Audience::Private };
        let placement = Placement::new(audience, Vec::new());
        copies.push((event.into(), ReplicaCopy::new(placement, Origin::unknown_client(), private)));
    }
    Ok(copies)
}

fn of_row(
    connection: &Connection,
    topic: &TopicName,
    row: i64,
    event: &Event,
    private: &PrivateTopics,
) -> rusqlite::Result<ReplicaCopy> {
    let placement = audience::placement_of(connection, row)?;
    let origin = Origin::of_log_name(&event_rows::origin_of(connection, row)?);
    Ok(ReplicaCopy {
        account: accounts::of_row(connection, row)?,
        vanish: has_vanished(connection, event)?,
        is_kept_back: is_hidden_only_here(connection, row, event)?
            || !kept_back::of_event(connection, event)?.is_empty(),
        shares_files: placement.audience == Audience::Public
            && files::notes::has(connection, &event.id, topic)?,
        parties: deletion_targets::unnamed_parties(connection, event, placement.audience)?,
        ..ReplicaCopy::new(placement, origin, private)
    })
}

/// Whether this is a request to vanish that was applied here. An import also stores those for other relays.
pub(crate) fn has_vanished(connection: &Connection, request: &Event) -> rusqlite::Result<bool> {
    if request.kind != kinds::VANISH {
        return Ok(false);
    }
    connection
        .prepare_cached("SELECT 1 FROM vanished WHERE pubkey = ?1 AND until >= ?2")?
        .exists((request.pubkey.0, request.created_at.cast_signed()))
}

/// Whether the operator hides the event by a decision that replicas do not get, such as one of an earlier release.
fn is_hidden_only_here(connection: &Connection, row: i64, event: &Event) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM hidden WHERE event = ?1 AND plugin = ''";
    if !connection.prepare_cached(sql)?.exists([row])? {
        return Ok(false);
    }

    for id in nostr_gateway_protocol::embedded::originals(event).iter().chain([&event.id]) {
        if !super::decisions::hides_of(connection, id)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
