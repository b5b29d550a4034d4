//! Tombstones keep deleted events and events of vanished authors away (NIP-09, NIP-62).

use nostr_gateway_pipeline::{Audience, Placement, StoreError, Tombstone, budget::Pool};
use nostr_gateway_protocol::{Event, EventId, PublicKey, kinds};
use rusqlite::{Connection, OptionalExtension, params};

use super::queue::{WriteCommand, WriteQueue};
use crate::{
    events::{accounts, versions},
    memory::{
        bloom::{BloomFilter, prefix},
        topic_versions::ChangeTracker,
    },
};

/// Limit on the ids, and on the addresses, of one known author whose tombstones outlive their requests.
const MAX_OUTLIVING: i64 = 10_000;

/// The tombstone that a request has left for an event. `known` contains the ids of stored and deleted events,
/// `vanished` the authors who vanished; these filters avoid queries for nearly every event.
pub(crate) fn find(
    connection: &Connection,
    event: &Event,
    known: &BloomFilter,
    vanished: &BloomFilter,
) -> rusqlite::Result<Option<Tombstone>> {
    let created_at = event.created_at.cast_signed();
    if vanished.may_contain(prefix(&event.pubkey.0))
        && vanished_until(connection, &event.pubkey)?.is_some_and(|until| created_at <= until)
        && !is_lost_request(connection, event)?
    {
        return Ok(Some(Tombstone::Vanished));
    }
    if event.kind == kinds::GIFT_WRAP {
        for recipient in recipients(event) {
            if vanished.may_contain(prefix(&recipient.0))
                && vanished_until(connection, &recipient)?.is_some_and(|until| created_at <= until)
            {
                return Ok(Some(Tombstone::Vanished));
            }
        }
    }
    // Requests to delete (NIP-09) and to vanish (NIP-62) cannot be deleted.
    if is_lasting(event.kind) {
        return Ok(None);
    }
    if known.may_contain(prefix(&event.id.0)) {
        let mut statement =
            connection.prepare_cached("SELECT pubkey FROM deleted_ids WHERE id = ?1")?;
        let mut rows = statement.query([event.id.0])?;
        while let Some(row) = rows.next()? {
            if may_delete(event, &PublicKey(row.get(0)?)) {
                return Ok(Some(Tombstone::Deleted));
            }
        }
    }
    let public = Placement::new(Audience::Public, Vec::new());
    Ok(covers(connection, event, &public)?.then_some(Tombstone::Deleted))
}

/// Whether the tombstones of its address keep a version away from this audience.
pub(crate) fn covers(
    connection: &Connection,
    event: &Event,
    placement: &Placement,
) -> rusqlite::Result<bool> {
    let Some(identifier) = event.identifier() else { return Ok(false) };
    let mut statement = connection.prepare_cached(
        "SELECT scope FROM deleted_addresses \
         WHERE pubkey = ?1 AND kind = ?2 AND identifier = ?3 AND until >= ?4",
    )?;
    let version = (event.pubkey.0, event.kind, identifier, event.created_at.cast_signed());
    let scopes: Vec<String> =
        statement.query_map(version, |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
    Ok(versions::covers(&scopes, placement))
}

/// Whether deletion requests do not apply to this kind.
pub(crate) const fn is_lasting(kind: u16) -> bool {
    matches!(kind, kinds::DELETION | kinds::VANISH)
}

/// Whether it is the last request to vanish of its author, and was removed, as by a ban.
fn is_lost_request(connection: &Connection, event: &Event) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM vanished WHERE pubkey = ?1 AND until = ?2 AND NOT EXISTS (SELECT 1 FROM events \
         WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) AND kind = 62 AND created_at = ?2)";
    let request = (event.pubkey.0, event.created_at.cast_signed());
    Ok(event.kind == kinds::VANISH && connection.prepare_cached(sql)?.exists(request)?)
}

fn vanished_until(connection: &Connection, key: &PublicKey) -> rusqlite::Result<Option<i64>> {
    connection
        .prepare_cached("SELECT until FROM vanished WHERE pubkey = ?1")?
        .query_row([key.0], |row| row.get(0))
        .optional()
}

/// Whether this key may delete the event: its author, or the recipient of a gift wrap, whose author is a
/// throwaway key (NIP-59).
pub(crate) fn may_delete(event: &Event, key: &PublicKey) -> bool {
    event.pubkey == *key
        || (event.kind == kinds::GIFT_WRAP && recipients(event).any(|recipient| recipient == *key))
}

fn recipients(event: &Event) -> impl Iterator<Item = PublicKey> {
    event.tag_values("p").filter_map(PublicKey::parse)
}

/// A target of a deletion request: an id, or an address of its own author.
pub(crate) enum Deleted<'e> {
    Id(EventId),
    Address { kind: u16, identifier: &'e str },
}

impl Deleted<'_> {
    /// Whether this target of the request deletes the event.
    pub(crate) fn deletes(&self, event: &Event, request: &Event) -> bool {
        let is_named = match *self {
            Self::Id(id) => id == event.id && !is_lasting(event.kind),
            Self::Address { kind, identifier } => {
                kind == event.kind
                    && event.identifier() == Some(identifier)
                    && event.created_at <= request.created_at
            }
        };
        is_named && may_delete(event, &request.pubkey)
    }
}

/// The `e` and `a` tags of a deletion request (NIP-09). Skips addresses of other authors, which the request
/// may not delete.
pub(crate) fn named(request: &Event) -> impl Iterator<Item = Deleted<'_>> {
    request.tags.iter().filter_map(|tag| match tag.as_slice() {
        [name, value, ..] if name == "e" => EventId::parse(value).map(Deleted::Id),
        [name, value, ..] if name == "a" => {
            let mut parts = value.splitn(3, ':');
            let kind: u16 = parts.next()?.parse().ok()?;
            let pubkey = PublicKey::parse(parts.next()?)?;
            let identifier = parts.next().unwrap_or("");
            let class = kinds::class(kind);
            let addressable = class == kinds::Class::Addressable
                || (class == kinds::Class::Replaceable && identifier.is_empty());
            (pubkey == request.pubkey && addressable)
                .then_some(Deleted::Address { kind, identifier })
        }
        _ => None,
    })
}

// In the next three functions, `request` is the row of the event with which the tombstone is evicted. With
// `None` it stays, whatever requests follow.

pub(crate) fn delete_id(
    connection: &Connection,
    id: &EventId,
    by: &PublicKey,
    at: u64,
    request: Option<i64>,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "INSERT INTO deleted_ids (id, pubkey, deleted_at, request) VALUES (?1, ?2, ?3, ?4) \
             ON CONFLICT DO UPDATE SET request = max(request, excluded.request)",
        )?
        .execute(params![id.0, by.0, at.cast_signed(), request])?;
    Ok(())
}

pub(crate) fn delete_address(
    connection: &Connection,
    by: &PublicKey,
    kind: u16,
    identifier: &str,
    scope: &str,
    until: u64,
    request: Option<i64>,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "INSERT INTO deleted_addresses (pubkey, kind, identifier, scope, until, request) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO UPDATE \
             SET until = max(until, excluded.until), request = max(request, excluded.request)",
        )?
        .execute(params![by.0, kind, identifier, scope, until.cast_signed(), request])?;
    Ok(())
}

pub(crate) fn vanish(
    connection: &Connection,
    key: &PublicKey,
    until: u64,
    request: Option<i64>,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "INSERT INTO vanished (pubkey, until, request) VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE \
             SET until = max(until, excluded.until), request = max(request, excluded.request)",
        )?
        .execute(params![key.0, until.cast_signed(), request])?;
    Ok(())
}

/// Deletes the tombstones that are evicted with the event in this row, so that they count for its budget.
/// Those of a known author stay with 0 as their request, up to [`MAX_OUTLIVING`].
pub(crate) fn evict(connection: &Connection, event: &Event, row: i64) -> rusqlite::Result<()> {
    if !is_lasting(event.kind) {
        return Ok(());
    }
    let is_known =
        accounts::of_row(connection, row)?.is_some_and(|account| account.pool == Pool::Known);
    let release = |table: &str, column: &str, value: [u8; 32]| {
        let verb = if is_known {
            format!("UPDATE {table} SET request = 0")
        } else {
            format!("DELETE FROM {table}")
        };
        connection
            .prepare_cached(&format!("{verb} WHERE {column} = ?1 AND request = ?2"))?
            .execute((value, row))
    };
    release("deleted_addresses", "pubkey", event.pubkey.0)?;
    release("vanished", "pubkey", event.pubkey.0)?;
    for id in event.tag_values("e").filter_map(EventId::parse) {
        release("deleted_ids", "id", id.0)?;
    }
    for (table, time) in TABLES.into_iter().filter(|_| is_known) {
        let key = key_of(table);
        let sql = format!(
            "DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} \
             WHERE pubkey = ?1 AND request = 0 ORDER BY {time} DESC LIMIT -1 OFFSET ?2)"
        );
        connection.prepare_cached(&sql)?.execute((event.pubkey.0, MAX_OUTLIVING))?;
    }
    Ok(())
}

fn key_of(table: &str) -> &'static str {
    match table {
        "deleted_ids" => "id, pubkey",
        "deleted_addresses" => "pubkey, kind, identifier, scope",
        _ => "pubkey",
    }
}

/// Limit per table; beyond it the oldest tombstones are deleted.
const MAX: u64 = 1_000_000;
/// Rows deleted per transaction.
const CHUNK: i64 = 2_000;
/// The tables, and the column with the age of a tombstone.
const TABLES: [(&str, &str); 3] =
    [("deleted_ids", "deleted_at"), ("deleted_addresses", "until"), ("vanished", "until")];

/// Deletes the oldest tombstones of tables that have too many. Returns their number.
pub(crate) fn trim(connection: &Connection, writes: &WriteQueue) -> Result<u64, StoreError> {
    trim_to(connection, writes, MAX)
}

fn trim_to(connection: &Connection, writes: &WriteQueue, max: u64) -> Result<u64, StoreError> {
    let mut dropped = 0;
    for (table, time) in TABLES {
        let count = format!("SELECT count(*) FROM {table}");
        let count: i64 = connection.query_row(&count, [], |row| row.get(0))?;
        if count.unsigned_abs() > max {
            // Deletes an extra tenth, because this query sorts the whole table.
            let sql = format!("SELECT {time} FROM {table} ORDER BY {time} DESC LIMIT 1 OFFSET ?1");
            let kept = (max - max / 10).cast_signed();
            let newest: i64 = connection.query_row(&sql, [kept], |row| row.get(0))?;
            dropped += drop_before(writes, table, time, newest.saturating_add(1))?;
        }
    }
    Ok(dropped)
}

/// Deletes all tombstones from before a time. Valid only if older events are refused anyway.
pub(crate) fn drop_older(writes: &WriteQueue, before: u64) -> Result<u64, StoreError> {
    let before = i64::try_from(before).unwrap_or(i64::MAX);
    let mut dropped = 0;
    for (table, time) in TABLES {
        dropped += drop_before(writes, table, time, before)?;
    }
    Ok(dropped)
}

/// Keeps the tombstones of owners, because retention never refuses their events.
fn drop_before(
    writes: &WriteQueue,
    table: &'static str,
    time: &'static str,
    before: i64,
) -> Result<u64, StoreError> {
    let mut total = 0;
    loop {
        let change = Box::new(move |connection: &Connection, _: &ChangeTracker| {
            let key = key_of(table);
            let sql = format!(
                "DELETE FROM {table} WHERE ({key}) IN \
                 (SELECT {key} FROM {table} WHERE {time} < ?1 \
                 AND pubkey NOT IN (SELECT pubkey FROM owners) LIMIT ?2)"
            );
            Ok(connection.prepare_cached(&sql)?.execute([before, CHUNK])? as u64)
        });
        let dropped = writes.send_and_wait(|answer| WriteCommand::Run(change, answer))?;
        total += dropped;
        if dropped < CHUNK.unsigned_abs() {
            return Ok(total);
        }
    }
}
