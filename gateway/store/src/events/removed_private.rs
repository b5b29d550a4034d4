//! The table `removed_private`: where private events were, or were meant to go, that are not stored. Without it, an
//! answer to a deleted, evicted, held or rejected event, a new version of it, or the event itself would be public on `/`.

use nostr_gateway_pipeline::{Audience, DiscardReason, Placement};
use nostr_gateway_protocol::{Event, EventId, PublicKey, kinds};
use rusqlite::{Connection, OptionalExtension};
use sha2::{Digest, Sha256};

use super::{audience, versions};
use crate::{owners::deferred_sharing, replicas::private_events};

/// Beyond this many rows, the oldest are deleted.
const MAX_ROWS: i64 = 1_000_000;

/// The key of all versions of an addressable event.
pub(crate) fn address_key(author: &PublicKey, kind: u16, identifier: &str) -> EventId {
    EventId(Sha256::digest(format!("{kind}:{author}:{identifier}")).into())
}

/// The key under which only its author finds an event that has not entered the store.
pub(crate) fn author_key(author: &PublicKey, id: &EventId) -> EventId {
    EventId(Sha256::digest(format!("{author}:{id}")).into())
}

/// The address under which an event is recorded. That of a list or profile can be guessed, so naming it reveals nothing.
fn address_of(event: &Event) -> Option<EventId> {
    let identifier = event.identifier().filter(|_| !kinds::is_list_or_profile(event.kind))?;
    Some(address_key(&event.pubkey, event.kind, identifier))
}

/// Records a private event that has not entered the store.
pub(crate) fn add_unstored(
    connection: &Connection,
    event: &Event,
    placement: &Placement,
) -> rusqlite::Result<()> {
    let keys = [event.id, author_key(&event.pubkey, &event.id)];
    add_keys(connection, address_of(event).into_iter().chain(keys), placement)
}

/// Records a stored event that is about to be removed.
pub(crate) fn add(
    connection: &Connection,
    row: i64,
    event: &Event,
    why: DiscardReason,
) -> rusqlite::Result<()> {
    // The new version decides for the address of a replaced event.
    let address = address_of(event).filter(|_| why != DiscardReason::Superseded);
    let is_private =
        matches!(audience::of_row(connection, row)?, Audience::Private | Audience::Isolated)
            || deferred_sharing::awaits_target(connection, row)?;
    let placement = is_private.then(|| audience::placement_of(connection, row)).transpose()?;
    let Some(placement) = placement.filter(|placement| !placement.is_from_relay) else {
        if let Some(key) = address
            && !versions::is_older(connection, row)?
        {
            connection
                .prepare_cached("DELETE FROM removed_private WHERE key = ?1")?
                .execute([key.0])?;
        }
        return Ok(());
    };
    add_keys(connection, address.into_iter().chain([event.id]), &placement)
}

/// Records ids or address keys.
pub(crate) fn add_keys(
    connection: &Connection,
    keys: impl IntoIterator<Item = EventId>,
    placement: &Placement,
) -> rusqlite::Result<()> {
    let topics = serde_json::json!(placement.topics).to_string();
    for key in keys {
        connection
            .prepare_cached("INSERT OR REPLACE INTO removed_private (key, topics) VALUES (?1, ?2)")?
            .execute((key.0, &topics))?;
    }
    let mut trim = connection.prepare_cached("DELETE FROM removed_private WHERE row <= ?1")?;
    trim.execute([connection.last_insert_rowid() - MAX_ROWS]).map(drop)
}

/// Where the event with this id or address key was, or where another replica has it.
pub(crate) fn find(connection: &Connection, key: &EventId) -> rusqlite::Result<Option<Placement>> {
    let mut statement =
        connection.prepare_cached("SELECT topics FROM removed_private WHERE key = ?1")?;
    let topics: Option<String> = statement.query_row([key.0], |row| row.get(0)).optional()?;
    match topics {
        Some(topics) => {
            Ok(Some(Placement::private(serde_json::from_str(&topics).unwrap_or_default())))
        }
        None => private_events::find(connection, key),
    }
}
