//! Removes the older versions of one that has come and gone while a replica was away. Otherwise they would return.

use nostr_gateway_pipeline::{Audience, DiscardReason, Placement, replicas::DecisionList};
use nostr_gateway_protocol::{Event, EventId, PublicKey};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::decisions;
use crate::{
    events::{audience, deletion_targets, discarded, event_rows, versions},
    memory::topic_versions::ChangeTracker,
    write::{remove, tombstones},
};

/// Any client chooses an identifier, and a page of decisions must fit into one message.
const MAX_IDENTIFIER_BYTES: usize = 1_024;

/// The text of the decision.
#[derive(Serialize, Deserialize)]
struct RemovedVersion {
    pubkey: PublicKey,
    kind: u16,
    identifier: String,
    created_at: u64,
    audience: Audience,
    by_author: bool,
}

/// Whether [`record`] cannot name the event's address. Replicas must then learn of each version that is replaced.
pub(crate) fn has_long_identifier(event: &Event) -> bool {
    event.identifier().is_some_and(|identifier| identifier.len() > MAX_IDENTIFIER_BYTES)
}

/// Records the removal of the event in this row of a topic of replicas, if it is a version.
pub(crate) fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    (row, event): (i64, &Event),
    why: DiscardReason,
) -> rusqlite::Result<()> {
    use DiscardReason::{Banned, Deleted, Removed};
    let Some(identifier) = event.identifier() else { return Ok(()) };
    if has_long_identifier(event) || !matches!(why, Banned | Deleted | Removed) {
        return Ok(());
    }

    // A replica that removes it later must not repeat this: an older version may have been published again since.
    let (list, id) = (DecisionList::RemovedVersions, event.id.to_string());
    if decisions::saved(connection, list.name(), &id)?.is_some() {
        return Ok(());
    }

    let version = RemovedVersion {
        pubkey: event.pubkey,
        kind: event.kind,
        identifier: identifier.to_owned(),
        created_at: event.created_at,
        audience: audience::of_row(connection, row)?,
        by_author: why == Deleted,
    };
    decisions::record(
        connection,
        changed,
        list,
        &id,
        serde_json::to_string(&version).ok().as_deref(),
    )
}

/// Removes the stored versions that the one with this id would have replaced.
pub(super) fn apply(
    connection: &Connection,
    changed: &ChangeTracker,
    id: EventId,
    text: &str,
) -> rusqlite::Result<()> {
    let Ok(version) = serde_json::from_str::<RemovedVersion>(text) else { return Ok(()) };
    let RemovedVersion { pubkey, kind, identifier, created_at, audience, by_author } = version;
    let topics = super::topics(connection)?;
    let names = topics.iter().map(|(_, name)| name.clone()).collect();
    let scopes = versions::scopes(&Placement::new(audience, names));

    for row in versions::rows(connection, &pubkey, kind, &identifier)? {
        // Of two from the same second, that with the greater id is older (NIP-01).
        let event = event_rows::read_event(connection, row)?;
        let is_older = (event.created_at, id) < (created_at, event.id)
            && versions::covers(&scopes, &audience::placement_of(connection, row)?);

        // The author's request may be gone before it gets here.
        let is_deleted = by_author && event.id == id;
        if !is_older && !is_deleted {
            continue;
        }

        let why = if is_deleted { DiscardReason::Deleted } else { DiscardReason::Superseded };
        if is_deleted {
            deletion_targets::remember(connection, row, &event, created_at)?;
        }
        remove::remove_row(connection, changed, row, why)?;

        // After the operator's removal, a client may have published the older one again at another replica.
        for (topic, _) in topics.iter().filter(|_| !by_author) {
            discarded::forget_stored(connection, changed, *topic, &event)?;
        }
    }

    // The author's request names only the id, which tells nothing about the address here.
    for scope in scopes.iter().filter(|_| by_author) {
        let until = created_at.saturating_sub(1);
        tombstones::delete_address(connection, &pubkey, kind, &identifier, scope, until, None)?;
    }
    Ok(())
}
