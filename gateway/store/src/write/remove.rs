//! Removes events that were replaced, deleted, banned or evicted, or whose author vanished.

use nostr_gateway_pipeline::{
    DiscardReason, Removal, budget::Pool, refetch::Rule, replicas::DecisionList,
};
use nostr_gateway_protocol::{Event, EventId, PublicKey, kinds};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension, params};

use super::tombstones;
use crate::{
    events::{
        accounts, discarded,
        event_rows::{self, RowPosition, parse, read_event},
        expired_versions, hidden, removed_private,
        totals::WHOLE_STORE,
    },
    files,
    memory::{MemoryIndex, topic_versions::ChangeTracker},
    owners::unfetched,
    replicas,
    sending::{dropped, remembered},
    tag_index::{self, TagIndex, keys::tag_key},
    waiting::{self, review_queue},
};

/// Removes an event with its index rows, and records its id as discarded. Its later log entries remain;
/// readers skip them. Returns whether the event existed.
pub(crate) fn remove_row(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
    why: DiscardReason,
) -> rusqlite::Result<bool> {
    let Some((json, account, cost)): Option<(Box<str>, Option<i64>, Option<u32>)> = connection
        .prepare_cached("SELECT json, account, cost FROM events WHERE row = ?1")?
        .query_row([row], |found| found.try_into())
        .optional()?
    else {
        return Ok(false);
    };
    let event = parse(&json)?;
    let had_vanished = replicas::copies::has_vanished(connection, &event)?;
    changed.totals.remove(WHOLE_STORE, event.kind, json.len());
    if let Some((account, cost)) = account.zip(cost) {
        changed.totals.refund(account, cost);
        tombstones::evict(connection, &event, row)?;
    }
    let created_at = event.created_at.cast_signed();
    tag_index::remove(connection, &event, row)?;
    let is_stranger = why == DiscardReason::Evicted
        && accounts::of_row(connection, row)?
            .is_some_and(|account| account.pool == Pool::Strangers);
    discarded::add_row(
        connection,
        row,
        &event,
        if is_stranger { DiscardReason::EvictedStranger } else { why },
    )?;
    removed_private::add(connection, row, &event, why)?;
    if why == DiscardReason::Evicted && event.is_expired_version(unix_now()) {
        expired_versions::save_row(connection, row, &event)?;
    }
    if event.kind == kinds::GIFT_WRAP {
        unfetched::remove(connection, &event.id)?;
    }
    if why == DiscardReason::Removed {
        discarded::add_removed(connection, &event)?;
    }

    let is_routine = matches!(why, DiscardReason::Superseded | DiscardReason::Evicted);
    let mut leave = connection.prepare_cached(
        "DELETE FROM memberships WHERE topic IN (SELECT topic FROM topics) \
         AND created_at = ?1 AND event = ?2 RETURNING topic",
    )?;
    for topic in leave.query_map([created_at, row], |found| found.get(0))? {
        let topic = topic?;
        changed.topic(topic);
        changed.totals.remove(topic, event.kind, json.len());

        if !is_routine && replicas::is_replica_topic(connection, topic)? {
            replicas::removed_requests::record(connection, changed, topic, &event, had_vanished)?;
            replicas::removed_versions::record(connection, changed, (row, &event), why)?;
        }
        if let Some((list, text)) = decision_for_replicas(changed, &event, why)
            && replicas::is_replica_topic(connection, topic)?
        {
            let id = event.id.to_string();
            replicas::decisions::record(connection, changed, list, &id, Some(&text))?;
        }
    }
    connection.prepare_cached("DELETE FROM events WHERE row = ?1")?.execute([row])?;
    if event.identifier().is_some() {
        connection.prepare_cached("DELETE FROM older_versions WHERE event = ?1")?.execute([row])?;
    }
    remembered::before_removal(connection, row, event.id, why)?;
    hidden::clear(connection, row)?;
    dropped::clear(connection, event.id)?;
    files::notes::remove(connection, changed, &event.id)?;
    changed.removed(row);
    let has_expired = event.expires_at().is_some_and(|at| at <= unix_now());
    if let Some(rule) = Rule::of_removal(why).filter(|_| !has_expired) {
        changed.removed_by(rule, event.created_at);
    }

    // Clients see a newer version themselves, and evictions never stop. The count must not show direct messages.
    if !is_routine && !kinds::is_for_parties_only(event.kind) {
        changed.has_withdrawn.set(true);
    }
    if !matches!(why, DiscardReason::Superseded | DiscardReason::Deleted | DiscardReason::Vanished)
    {
        changed.removed_events.borrow_mut().push((event.pubkey, event.kind));
    }
    Ok(true)
}

/// How replicas learn of a removal whose cause they may never see. A ban may end while one is away.
fn decision_for_replicas(
    changed: &ChangeTracker,
    event: &Event,
    why: DiscardReason,
) -> Option<(DecisionList, String)> {
    match why {
        DiscardReason::Banned => Some((DecisionList::Withdrawn, String::new())),
        DiscardReason::Superseded if replicas::removed_versions::has_long_identifier(event) => {
            Some((DecisionList::Withdrawn, replicas::decisions::REPLACED.to_owned()))
        }
        DiscardReason::Deleted | DiscardReason::Vanished if changed.is_request_private.get() => {
            Some((DecisionList::Deleted, event.pubkey.to_string()))
        }
        _ => None,
    }
}

/// Removes the events that an operator selected, also from the queues in which they wait.
pub(crate) fn remove_requested(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    removal: &Removal,
) -> rusqlite::Result<u64> {
    let removed = remove_selected(connection, memory, changed, removal)?;
    waiting::end_removed(connection, removal)?;
    Ok(removed)
}

fn remove_selected(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    removal: &Removal,
) -> rusqlite::Result<u64> {
    match removal {
        Removal::Event(id) => {
            expired_versions::remove_proof(connection, id)?;
            let Some(found) = event_rows::row_of(connection, id)? else { return Ok(0) };
            remove_row(connection, changed, found, DiscardReason::Banned).map(u64::from)
        }
        Removal::Author { key, keep, keeps_requests_to_vanish } => {
            for id in expired_versions::proofs_by(connection, key)? {
                if keep.binary_search(&id).is_err() {
                    expired_versions::remove_proof(connection, &id)?;
                }
            }

            let Some(author) = memory.author(connection, key)? else { return Ok(0) };
            let is_kept = |id: &EventId, kind| {
                keep.binary_search(id).is_ok() || *keeps_requests_to_vanish && kind == kinds::VANISH
            };
            of_author(connection, changed, author, i64::MAX, is_kept, DiscardReason::Banned)
        }
        Removal::Events(ids) => {
            let mut removed = 0;
            for id in ids {
                let mut was_here = review_queue::remove_deleted(connection, changed, id)?;
                was_here |= expired_versions::remove_proof(connection, id)?;
                if let Some(found) = event_rows::row_of(connection, id)? {
                    was_here |= remove_row(connection, changed, found, DiscardReason::Removed)?;
                }

                if was_here {
                    let (list, id) = (DecisionList::Deleted, id.to_string());
                    replicas::decisions::record(connection, changed, list, &id, Some(""))?;
                }
                removed += u64::from(was_here);
            }
            Ok(removed)
        }
    }
}

/// Removes all events of an author who vanished, and gift wraps addressed to them, up to a time (NIP-62).
/// Keeps the events in `keep`, which is sorted.
pub(crate) fn remove_author_events(
    connection: &Connection,
    tags: &TagIndex<'_>,
    changed: &ChangeTracker,
    author: u32,
    key: &PublicKey,
    until: u64,
    keep: &[EventId],
) -> rusqlite::Result<()> {
    let until = until.cast_signed();
    let is_kept = |id: &EventId, _| keep.binary_search(id).is_ok();
    of_author(connection, changed, author, until, is_kept, DiscardReason::Vanished)?;
    let key_text = key.to_string();
    let tagged: Vec<RowPosition> =
        tags.events(tag_key(b'p', &key_text)).collect::<rusqlite::Result<_>>()?;
    for found in tagged.iter().filter(|place| place.created_at <= until).map(|place| place.row) {
        let kind: Option<u16> = connection
            .prepare_cached("SELECT kind FROM events WHERE row = ?1")?
            .query_row([found], |kind| kind.get(0))
            .optional()?;
        if kind == Some(kinds::GIFT_WRAP)
            && read_event(connection, found)?.tag_values("p").any(|p| p == key_text)
        {
            remove_row(connection, changed, found, DiscardReason::Vanished)?;
        }
    }
    Ok(())
}

fn of_author(
    connection: &Connection,
    changed: &ChangeTracker,
    author: u32,
    until: i64,
    is_kept: impl Fn(&EventId, u16) -> bool,
    why: DiscardReason,
) -> rusqlite::Result<u64> {
    let mut statement = connection.prepare_cached(
        "SELECT row, id, kind FROM events INDEXED BY events_by_author \
         WHERE author = ?1 AND created_at <= ?2",
    )?;
    let rows: Vec<(i64, EventId, u16)> = statement
        .query_map(params![author, until], |found| {
            Ok((found.get(0)?, EventId(found.get(1)?), found.get(2)?))
        })?
        .collect::<rusqlite::Result<_>>()?;
    let mut removed = 0;
    for (found, id, kind) in &rows {
        if !is_kept(id, *kind) {
            removed += u64::from(remove_row(connection, changed, *found, why)?);
        }
    }
    Ok(removed)
}
