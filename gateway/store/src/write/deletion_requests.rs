//! Applies requests to delete (NIP-09) and to vanish (NIP-62).

use nostr_gateway_pipeline::{
    Audience, DiscardReason, Origin, Placement, StoreError, Tombstone, Write, WriteOutcome,
    placement::limit_of_deletion,
};
use nostr_gateway_protocol::{Event, EventId, VerifiedEvent, kinds};
use rusqlite::{Connection, OptionalExtension};

use super::{
    queue::WriteCommand,
    remove,
    tombstones::{self, Deleted},
};
use crate::{
    Store,
    events::{accounts, audience, deletion_targets, event_rows, expired_versions, versions},
    memory::topic_versions::ChangeTracker,
    owners::list_versions,
    tag_index::{TagIndex, TagTail},
};

/// Applies a deletion request, also to events that arrive later. Calls `gone` with each deleted id.
/// `evicted_with` is the row of a request that counts for a budget. Tombstones of kept events outlive it.
pub(crate) fn delete(
    connection: &Connection,
    changed: &ChangeTracker,
    request: &Event,
    evicted_with: Option<i64>,
    mut gone: impl FnMut(&EventId),
) -> rusqlite::Result<()> {
    let by = &request.pubkey;
    for deleted in tombstones::named(request) {
        list_versions::delete(connection, request, &deleted)?;
        expired_versions::delete(connection, request, &deleted)?;
        let mut request_row = evicted_with;
        match deleted {
            Deleted::Id(id) => {
                if let Some(row) = event_rows::row_of(connection, &id)? {
                    let event = event_rows::read_event(connection, row)?;
                    if !deleted.deletes(&event, request) {
                        continue;
                    }
                    request_row = accounts::of_row(connection, row)?.and(request_row);
                    deletion_targets::remember(connection, row, &event, request.created_at)?;
                    if event.identifier().is_some() {
                        let placement = audience::placement_of(connection, row)?;
                        delete_older_versions(
                            connection,
                            changed,
                            &event,
                            &placement,
                            request_row,
                        )?;
                    }
                    remove::remove_row(connection, changed, row, DiscardReason::Deleted)?;
                }
                connection
                    .prepare_cached("DELETE FROM review_queue WHERE id = ?1 AND pubkey = ?2")?
                    .execute([id.0, by.0])?;
                tombstones::delete_id(connection, &id, by, request.created_at, request_row)?;
                gone(&id);
            }
            Deleted::Address { kind, identifier } => {
                let until = request.created_at;
                // Oldest first, because the newest version decides for the address in `removed_private`.
                for row in versions::rows(connection, by, kind, identifier)?.into_iter().rev() {
                    let event = event_rows::read_event(connection, row)?;
                    request_row = accounts::of_row(connection, row)?.and(request_row);
                    deletion_targets::remember(connection, row, &event, request.created_at)?;
                    if deleted.deletes(&event, request) {
                        remove::remove_row(connection, changed, row, DiscardReason::Deleted)?;
                    }
                }
                tombstones::delete_address(
                    connection,
                    by,
                    kind,
                    identifier,
                    versions::EVERYWHERE,
                    until,
                    request_row,
                )?;
            }
        }
    }
    Ok(())
}

/// Keeps the older versions of its audience from taking the place of a version that is deleted by id.
fn delete_older_versions(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
    placement: &Placement,
    mut request: Option<i64>,
) -> rusqlite::Result<()> {
    let Some(identifier) = event.identifier() else { return Ok(()) };
    let scopes = versions::scopes(placement);
    for version in versions::of(connection, event)? {
        if version.is_older && versions::covers(&scopes, &version.placement) {
            request = accounts::of_row(connection, version.row)?.and(request);
            remove::remove_row(connection, changed, version.row, DiscardReason::Deleted)?;
        }
    }
    let (by, kind, until) = (&event.pubkey, event.kind, event.created_at);
    scopes.iter().try_for_each(|scope| {
        tombstones::delete_address(connection, by, kind, identifier, scope, until, request)
    })
}

/// See [`nostr_gateway_pipeline::EventWriter::delete_older_versions`]. A repeat costs no write.
pub(crate) fn delete_late_version(
    store: &Store,
    event: VerifiedEvent,
    placement: Placement,
) -> Result<(), StoreError> {
    if versions::scopes(&placement).is_empty()
        || store.readers.with_own_connection(|connection| {
            Ok(tombstones::covers(connection, &event, &placement)?)
        })?
    {
        return Ok(());
    }
    let change = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
        let tombstone: Option<Option<i64>> = connection
            .prepare_cached("SELECT request FROM deleted_ids WHERE id = ?1 AND pubkey = ?2")?
            .query_row([event.id.0, event.pubkey.0], |row| row.get(0))
            .optional()?;
        if let Some(request) = tombstone {
            delete_older_versions(connection, changed, &event, &placement, request)?;
        }
        Ok(0)
    });
    store.writes.send_and_wait(|answer| WriteCommand::Run(change, answer)).map(drop)
}

/// Applies a request to vanish. The request itself stays, if it is stored.
pub(crate) fn vanish(
    connection: &Connection,
    tags: &TagIndex<'_>,
    changed: &ChangeTracker,
    author: u32,
    request: &Event,
    evicted_with: Option<i64>,
) -> rusqlite::Result<()> {
    let (key, until) = (&request.pubkey, request.created_at);
    let has_kept =
        "SELECT 1 FROM events INDEXED BY events_by_author WHERE author = ?1 AND account IS NULL";
    let has_kept = connection.prepare_cached(has_kept)?.exists([author])?;
    tombstones::vanish(connection, key, until, evicted_with.filter(|_| !has_kept))?;
    list_versions::vanish(connection, request)?;
    expired_versions::vanish(connection, request)?;
    connection
        .prepare_cached(
            "DELETE FROM review_queue WHERE pubkey = ?1 AND json ->> 'created_at' <= ?2",
        )?
        .execute((key.0, until.cast_signed()))?;
    remove::remove_author_events(connection, tags, changed, author, key, until, &[request.id])
}

/// Restricts a deletion request to the topics that it may enter, because one of its targets may have been
/// committed after the pipeline checked them. `None` if nothing changes.
pub(crate) fn confine(connection: &Connection, write: &Write) -> rusqlite::Result<Option<Write>> {
    let Write { event, placement, account, origin, in_flight, .. } = write;
    // If a topic delivered the request, it is already known there.
    if event.kind != kinds::DELETION || placement.audience.is_private() || origin.topic().is_some()
    {
        return Ok(None);
    }
    let targets = deletion_targets::related(connection, event)?.affected;
    let Some(mut limit) = limit_of_deletion(event, &targets) else { return Ok(None) };
    limit.topics.retain(|topic| placement.topics.contains(topic));
    if limit.topics.is_empty() {
        limit.audience = Audience::Parties;
    }
    Ok(Some(Write {
        event: event.clone(),
        placement: limit,
        is_known: false,
        is_expired: false,
        is_approved: write.is_approved,
        shares_files: false,
        deferred: None,
        hides: write.hides.clone(),
        passed: write.passed.clone(),
        account: account.clone(),
        vanish: false,
        in_flight: *in_flight,
        origin: origin.clone(),
        copy: None,
        // The original write sends the reply.
        done: Box::new(drop),
    }))
}

/// Writes something in this commit when a client sent a known or deleted event that it may not be allowed to
/// read. Otherwise a faster OK than for a new event would reveal that it is known.
pub(crate) fn equalize_timing(
    connection: &Connection,
    write: &Write,
    committed: WriteOutcome,
) -> rusqlite::Result<()> {
    let Origin::Client { viewer, .. } = &write.origin else { return Ok(()) };
    let may_reveal = match committed {
        WriteOutcome::Duplicate => {
            viewer.may_read_placed(&write.event, &write.placement)
                && write.event.kind != kinds::DELETION
        }
        WriteOutcome::Tombstoned(Tombstone::Deleted) => false,
        _ => true,
    };
    if !may_reveal {
        connection
            .prepare_cached(
                "INSERT INTO state (name, value) VALUES ('hidden_duplicates', 1) \
                 ON CONFLICT DO UPDATE SET value = value + 1",
            )?
            .execute([])?;
    }
    Ok(())
}

/// Values of `requests` in the table `state`: all stored requests are applied; deletion requests are also
/// restricted to the audience of their targets.
const CARRIED_OUT: i64 = 1;
const RESTRICTED: i64 = 2;

/// Applies stored requests that earlier versions did not apply or restrict. Runs once, in one transaction.
/// Skips requests to vanish from specific relays, because whether they apply here is decided when they
/// arrive.
pub(crate) fn apply_stored_requests(connection: &mut Connection) -> rusqlite::Result<()> {
    let done: Option<i64> = connection
        .query_row("SELECT value FROM state WHERE name = 'requests'", [], |row| row.get(0))
        .optional()?;
    if done == Some(RESTRICTED) {
        return Ok(());
    }
    let is_carried_out = done == Some(CARRIED_OUT);
    let transaction = connection.transaction()?;
    // The store is not open yet, so topic versions need no update.
    let changed = ChangeTracker::default();
    let no_tail = TagTail::default();
    let requests: Vec<(i64, u32)> = {
        let sql = "SELECT row, author FROM events WHERE kind IN (?1, ?2) ORDER BY row";
        let mut statement = transaction.prepare(sql)?;
        let rows = statement
            .query_map([kinds::DELETION, kinds::VANISH], |row| Ok((row.get(0)?, row.get(1)?)))?;
        rows.collect::<rusqlite::Result<_>>()?
    };
    for (row, author) in requests {
        let json: Option<Box<str>> = transaction
            .prepare_cached("SELECT json FROM events WHERE row = ?1")?
            .query_row([row], |found| found.get(0))
            .optional()?;
        // A request that was removed by another one, or is unreadable, has no effect.
        let Some(Ok(request)) = json.map(|json| Event::parse(&json)) else { continue };
        match request.kind {
            kinds::DELETION => {
                deletion_targets::restrict_stored(&transaction, &changed, row, &request)?;
                if !is_carried_out {
                    delete(&transaction, &changed, &request, None, |_| {})?;
                }
            }
            _ if !is_carried_out && request.asks_all_relays_to_vanish() => {
                let tags = TagIndex::new(&transaction, &no_tail);
                vanish(&transaction, &tags, &changed, author, &request, None)?
            }
            _ => {}
        }
    }
    changed.totals.write(&transaction)?;
    transaction.execute(
        "INSERT OR REPLACE INTO state (name, value) VALUES ('requests', ?1)",
        [RESTRICTED],
    )?;
    transaction.commit()
}
