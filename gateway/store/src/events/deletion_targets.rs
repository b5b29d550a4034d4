//! Looks up the targets of deletion requests (NIP-09), and who could read them. A request reveals their ids,
//! so its audience follows theirs ([`limit_of_deletion`]).
//!
//! A target counts only if the author of the request may delete or read it. Otherwise anyone could find out
//! what is stored here by naming ids. It still counts after its deletion, because requests are repeated and
//! arrive by several paths.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    Audience, DiscardReason, Origin, Placement, Related, Viewer, placement::limit_of_deletion,
    rights::viewer::parties,
};
use nostr_gateway_protocol::{Event, EventId, PublicKey, TopicName, kinds};
use rusqlite::{Connection, params};

use super::{audience, discarded, event_rows, removed_private, versions};
use crate::{
    memory::{bloom::prefix, topic_versions::ChangeTracker},
    owners::deferred_sharing::awaits_target,
    replicas::private_events,
    write::tombstones::{self, Deleted},
};

/// Limit on the saved readers of one deleted event, and on rows of `deleted_ids` read to find them.
const MAX_READERS: usize = 20;
const MAX_ROWS: i64 = 100;
/// Only its author can read a request with more targets, because each target is looked up for each viewer.
const MAX_SHARED_TARGETS: usize = 100;

/// The targets of a deletion request. A repeated request keeps the placement of its first copy, because its
/// targets are deleted by now.
pub(crate) fn related(connection: &Connection, request: &Event) -> rusqlite::Result<Related> {
    let Some(row) = event_rows::row_of(connection, &request.id)? else {
        return of_targets(connection, request);
    };
    let present = audience::placement_of(connection, row)?;
    Ok(Related { affected: vec![present.clone()], present: Some(present), ..Related::default() })
}

fn of_targets(connection: &Connection, request: &Event) -> rusqlite::Result<Related> {
    let mut related = Related::default();
    for named in tombstones::named(request) {
        let rows = rows_of(connection, request, &named)?;
        let target = if rows.is_empty() {
            former(connection, &request.pubkey, &named)?
        } else {
            stored(connection, request, &named, &rows, &mut related)?
        };
        related.has_unknown_target |= target.is_none();
        related.affected.extend(target);
    }
    Ok(related)
}

/// The rows of the events that a target names.
fn rows_of(
    connection: &Connection,
    request: &Event,
    named: &Deleted<'_>,
) -> rusqlite::Result<Vec<i64>> {
    match named {
        Deleted::Id(id) => event_rows::row_of(connection, id).map(Vec::from_iter),
        Deleted::Address { kind, identifier } => {
            versions::rows(connection, &request.pubkey, *kind, identifier)
        }
    }
}

/// The placement of a stored target. Adds what the request deletes of it to `related`.
fn stored(
    connection: &Connection,
    request: &Event,
    named: &Deleted<'_>,
    rows: &[i64],
    related: &mut Related,
) -> rusqlite::Result<Option<Placement>> {
    let (author, mut found) = (&request.pubkey, Vec::new());
    for &row in rows {
        let event = event_rows::read_event(connection, row)?;
        if !tombstones::may_delete(&event, author) && !readers(&event).any(|key| key == *author) {
            continue;
        }
        let mut placement = audience::placement_of(connection, row)?;
        if is_unshared(&event, placement.audience) || awaits_target(connection, row)? {
            placement = Placement::new(Audience::Parties, Vec::new());
        }
        if named.deletes(&event, request) {
            related.obsoleted.push(placement.clone());
            related.found_in.extend(audience::found_in(connection, row)?);
            related.lacks_address |= event.identifier().is_some()
                && !tombstones::named(request).any(|other| {
                    matches!(other, Deleted::Address { .. }) && other.deletes(&event, request)
                });
        }
        found.push(placement);
    }
    // An address is known wherever one of its versions is.
    let topics: BTreeSet<_> = found.iter().flat_map(|version| version.topics.clone()).collect();
    let widest = found.into_iter().max_by_key(|Placement { audience, .. }| {
        (*audience == Audience::Public, *audience == Audience::Private, audience.is_private())
    });
    Ok(widest.map(|widest| Placement { topics: Vec::from_iter(topics), ..widest }))
}

/// The placement of a target that is held, rejected or no longer stored, or that only another replica has.
fn former(
    connection: &Connection,
    author: &PublicKey,
    named: &Deleted<'_>,
) -> rusqlite::Result<Option<Placement>> {
    if is_saved_reader(connection, author, named, author)? {
        return Ok(Some(Placement::new(Audience::Parties, Vec::new())));
    }
    let Deleted::Id(id) = named else {
        return removed_private::find(connection, &mark_id(author, named));
    };
    let Some(former) = discarded::former_placement(connection, id)? else {
        let withheld = removed_private::find(connection, &removed_private::author_key(author, id))?;
        return Ok(withheld.or(private_events::find_of_author(connection, id, author)?));
    };
    if let Some(recorded) = discarded::author_of(connection, id)? {
        return Ok((recorded == prefix(&author.0)).then_some(former));
    }
    for topic in former.topics.iter().filter(|_| former.audience.is_private()) {
        if has_written(connection, author, topic)? {
            return Ok(Some(former.clone()));
        }
    }
    Ok(None)
}

/// Whether no member of any topic has got the event from here.
fn is_unshared(event: &Event, audience: Audience) -> bool {
    match audience {
        Audience::Private => false,
        Audience::Parties | Audience::Isolated => true,
        Audience::Local(_) | Audience::Public => kinds::barred_for_good(event).is_some(),
    }
}

/// Whether this author has an event in the topic. Old rows of `gone` have no author.
fn has_written(
    connection: &Connection,
    author: &PublicKey,
    topic: &TopicName,
) -> rusqlite::Result<bool> {
    connection
        .prepare_cached(
            "SELECT 1 FROM events INDEXED BY events_by_author \
             JOIN memberships ON memberships.topic = (SELECT topic FROM topics WHERE name = ?2) \
             AND memberships.created_at = events.created_at AND memberships.event = events.row \
             WHERE events.author = (SELECT author FROM authors WHERE pubkey = ?1)",
        )?
        .exists(params![author.0, topic.as_str()])
}

/// Saves who could read an event that a request from `deleted_at` is about to delete, unless the table `gone`
/// shows it.
///
/// The rows are in `deleted_ids`, each with the complement of a reader's key. Such a key cannot sign events,
/// so these rows delete nothing.
pub(crate) fn remember(
    connection: &Connection,
    row: i64,
    event: &Event,
    deleted_at: u64,
) -> rusqlite::Result<()> {
    let audience = audience::of_row(connection, row)?;
    let is_unshared = is_unshared(event, audience);
    if is_unshared {
        for reader in readers(event).take(MAX_READERS) {
            tombstones::delete_id(connection, &event.id, &complement(&reader), deleted_at, None)?;
        }
    }
    if let Some(identifier) = event.identifier()
        && (is_unshared || audience.is_private())
    {
        let address = Deleted::Address { kind: event.kind, identifier };
        let id = mark_id(&event.pubkey, &address);
        tombstones::delete_id(connection, &id, &complement(&event.pubkey), deleted_at, None)?;
    }
    Ok(())
}

/// The [`other_parties`] that the request does not name, and that another replica therefore may not know.
pub(crate) fn unnamed_parties(
    connection: &Connection,
    request: &Event,
    audience: Audience,
) -> rusqlite::Result<Vec<PublicKey>> {
    let named = BTreeSet::from_iter(named_readers(request));
    let parties = other_parties(connection, request, audience)?.into_iter();
    Ok(parties.filter(|key| !named.contains(key)).take(MAX_READERS).collect())
}

/// Like [`remember`] for the [`unnamed_parties`] of another replica. The targets may never have been here.
pub(crate) fn remember_parties(
    connection: &Connection,
    request: &Event,
    parties: &[PublicKey],
) -> rusqlite::Result<()> {
    for reader in parties.iter().take(MAX_READERS) {
        for target in tombstones::named(request).take(MAX_SHARED_TARGETS) {
            let id = mark_id(&request.pubkey, &target);
            tombstones::delete_id(connection, &id, &complement(reader), request.created_at, None)?;
        }
    }
    Ok(())
}

/// The keys that could read an event that never leaves this gateway, and that its deletion concerns.
fn readers(event: &Event) -> impl Iterator<Item = PublicKey> {
    let is_message = kinds::is_for_parties_only(event.kind);
    let author = (!is_message).then_some(event.pubkey);
    author.into_iter().chain(parties(event).filter(move |_| is_message))
}

fn complement(key: &PublicKey) -> PublicKey {
    PublicKey(key.0.map(|byte| !byte))
}

/// The id under which the readers of a target are saved. For an address, it is a digest.
fn mark_id(author: &PublicKey, target: &Deleted<'_>) -> EventId {
    match target {
        Deleted::Id(id) => *id,
        Deleted::Address { kind, identifier } => {
            removed_private::address_key(author, *kind, identifier)
        }
    }
}

/// Whether `key` is a saved reader of a target that this author names.
fn is_saved_reader(
    connection: &Connection,
    author: &PublicKey,
    target: &Deleted<'_>,
    key: &PublicKey,
) -> rusqlite::Result<bool> {
    connection
        .prepare_cached("SELECT 1 FROM deleted_ids WHERE id = ?1 AND pubkey = ?2")?
        .exists(params![mark_id(author, target).0, complement(key).0])
}

/// Whether this key could read all targets of a request.
fn could_read_targets(
    connection: &Connection,
    request: &Event,
    key: &PublicKey,
) -> rusqlite::Result<bool> {
    let mut count = 0;
    for target in tombstones::named(request) {
        count += 1;
        if count > MAX_SHARED_TARGETS
            || !is_saved_reader(connection, &request.pubkey, &target, key)?
        {
            return Ok(false);
        }
    }
    Ok(count > 0)
}

/// Readers that a request about direct messages names itself, as these messages do.
fn named_readers(request: &Event) -> impl Iterator<Item = PublicKey> {
    let is_confidential = kinds::deletes_confidential(request);
    request.tag_values("p").filter_map(PublicKey::parse).filter(move |_| is_confidential)
}

/// Keys other than the author's that may read a request without topics. Some are missing if more than
/// [`MAX_ROWS`] keys asked to delete the same target. [`is_party`] has no such limit.
pub(crate) fn other_parties(
    connection: &Connection,
    request: &Event,
    audience: Audience,
) -> rusqlite::Result<Vec<PublicKey>> {
    if request.kind != kinds::DELETION || audience != Audience::Parties {
        return Ok(Vec::new());
    }
    let mut statement =
        connection.prepare_cached("SELECT pubkey FROM deleted_ids WHERE id = ?1 LIMIT ?2")?;
    let mut common: Option<BTreeSet<PublicKey>> = None;
    for (n, target) in tombstones::named(request).enumerate() {
        let id = mark_id(&request.pubkey, &target);
        let rows = statement
            .query_map(params![id.0, MAX_ROWS], |row| Ok(complement(&PublicKey(row.get(0)?))))?;
        let mut readers = rows.collect::<rusqlite::Result<BTreeSet<_>>>()?;
        // The author's own tombstone is also in these rows.
        readers.remove(&complement(&request.pubkey));
        readers.remove(&request.pubkey);
        let shared = common.map_or_else(|| readers.clone(), |common| &common & &readers);
        let is_over = shared.is_empty() || n >= MAX_SHARED_TARGETS;
        common = Some(if is_over { BTreeSet::new() } else { shared });
        if is_over {
            break;
        }
    }
    let mut others = common.unwrap_or_default();
    others.extend(named_readers(request));
    others.remove(&request.pubkey);
    Ok(others.into_iter().collect())
}

/// Whether one of the viewer's keys made the request, or could read all of its targets.
pub(crate) fn is_party(
    connection: &Connection,
    viewer: &Viewer,
    request: &Event,
) -> rusqlite::Result<bool> {
    let keys = viewer.keys();
    if keys.contains(&request.pubkey) || named_readers(request).any(|key| keys.contains(&key)) {
        return Ok(true);
    }
    for key in keys {
        if could_read_targets(connection, request, key)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Restricts a stored request that an earlier version made public.
pub(crate) fn restrict_stored(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
    request: &Event,
) -> rusqlite::Result<()> {
    let is_confidential = kinds::deletes_confidential(request);
    let targets = of_targets(connection, request)?.affected;
    let Some(mut limit) = limit_of_deletion(request, &targets) else { return Ok(()) };
    let place = (request.created_at.cast_signed(), row);
    let origin = event_rows::origin_of(connection, row)?;
    let brought_by = Origin::of_log_name(&origin).topic().cloned();
    // If another topic delivered the request, all members of that topic already know it.
    if !is_confidential && brought_by.is_some_and(|topic| !limit.topics.contains(&topic)) {
        return Ok(());
    }
    let topics = event_rows::topics_of(connection, place)?;
    if !limit.topics.iter().any(|topic| topics.contains(topic)) {
        limit.audience = Audience::Parties;
    }
    for topic in topics {
        if limit.topics.contains(&topic) {
            continue;
        }
        let number: i64 = connection
            .prepare_cached("SELECT topic FROM topics WHERE name = ?1")?
            .query_row([topic.as_str()], |found| found.get(0))?;
        connection
            .prepare_cached(
                "DELETE FROM memberships WHERE topic = ?1 AND created_at = ?2 AND event = ?3",
            )?
            .execute(params![number, place.0, place.1])?;
        connection
            .prepare_cached("UPDATE events SET topic = NULL WHERE row = ?1 AND topic = ?2")?
            .execute([row, number])?;
        // Other members have the request and would offer it again and again.
        discarded::add(connection, changed, number, request, false, DiscardReason::Refused)?;
    }
    audience::set(connection, row, &limit)
}
