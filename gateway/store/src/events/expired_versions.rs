//! The table `expired_versions`. A version that has expired (NIP-40) still replaces the older ones of its address.
//!
//! Its row is a tombstone for them. For a while, the row also has the signed event as *proof*: a member that was away
//! still stores an older version, and drops it only for its author's signature. Clients never get a proof.

use nostr_gateway_pipeline::{
    DiscardReason, Placement, StoreError,
    budget::{Account, Class},
};
use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, TopicName};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    accounts, audience,
    discarded::release::{Occasion, release},
    event_rows,
    removed_private::address_key,
    versions,
};
use crate::{
    memory::topic_versions::ChangeTracker,
    replicas,
    write::{
        queue::{WriteCommand, WriteQueue},
        tombstones::Deleted,
    },
};

/// Limit on the size of the table, which no budget counts.
pub(crate) const MAX_BYTES: u64 = 32_000_000;
/// The size of a row without its proof, with indexes.
const ROW_BYTES: i64 = 300;
/// How long a proof outlives its expiration. Its author wants it gone, so it does not stay forever.
const PROOF_LIFETIME_S: u64 = 90 * 86_400;
/// Rows changed by one writer command.
const CHUNK: usize = 500;

/// An SQL condition for the table `gone`. Members find a proof only while reconciliation lists its id. An event
/// that a wrong clock has removed too early is no proof, and may be fetched again.
pub(crate) const HAS_NO_PROOF: &str = "NOT EXISTS (SELECT 1 FROM expired_versions AS expired \
     WHERE expired.id = gone.id AND json NOT NULL AND expires_at <= unixepoch())";

/// A version that has expired.
pub(crate) struct ExpiredVersion<'a> {
    pub event: &'a Event,
    pub placement: &'a Placement,
    pub account: Option<&'a Account>,
    /// Whether this gateway has stored it, or a version that it replaces. Only then does it pass the event on.
    pub is_proof: bool,
}

impl ExpiredVersion<'_> {
    /// Records it in each of its scopes that has no newer one.
    pub fn save(&self, connection: &Connection) -> rusqlite::Result<()> {
        let Self { event, placement, account, is_proof } = *self;
        let Some(address) = address_of(event) else { return Ok(()) };
        // Outside topics, there is no member that could need a proof.
        let has_members = !placement.topics.is_empty() || replicas::any(connection)?;
        let json = has_members.then_some(&**event.json());
        let class = match account.map(|account| account.pool.class()) {
            Some(Class::Stranger) => 0,
            Some(Class::Known) => 1,
            Some(Class::Streamed | Class::Kept) | None => 2,
        };

        // With equal `created_at`, the lower id is the newer version (NIP-01). One that replaces a proof becomes
        // the proof.
        let mut upsert = connection.prepare_cached(
            "INSERT INTO expired_versions (address, scope, pubkey, created_at, id, expires_at, class, json) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, iif(?9, ?8, NULL)) ON CONFLICT DO UPDATE \
             SET created_at = ?4, id = ?5, expires_at = ?6, class = max(class, ?7), \
             json = iif(?9 OR json NOT NULL, ?8, NULL) \
             WHERE (?4, id) >= (created_at, ?5)",
        )?;
        for scope in versions::scopes(placement) {
            upsert.execute(params![
                address.0,
                scope,
                event.pubkey.0,
                event.created_at.cast_signed(),
                event.id.0,
                event.expires_at().map(u64::cast_signed),
                class,
                json,
                is_proof,
            ])?;
        }
        Ok(())
    }
}

/// Records a stored version that has expired, and is about to be removed.
pub(crate) fn save_row(connection: &Connection, row: i64, event: &Event) -> rusqlite::Result<()> {
    let placement = audience::placement_of(connection, row)?;
    let account = accounts::of_row(connection, row)?;
    let expired =
        ExpiredVersion { event, placement: &placement, account: account.as_ref(), is_proof: true };
    expired.save(connection)
}

fn address_of(event: &Event) -> Option<EventId> {
    Some(address_key(&event.pubkey, event.kind, event.identifier()?))
}

/// The scopes in which a newer version of this event has expired.
pub(crate) fn newer_scopes(
    connection: &Connection,
    event: &Event,
) -> rusqlite::Result<Vec<String>> {
    let Some(address) = address_of(event) else { return Ok(Vec::new()) };
    let mut select = connection.prepare_cached(
        "SELECT scope FROM expired_versions \
         WHERE pubkey = ?1 AND address = ?2 AND (created_at, ?4) > (?3, id)",
    )?;
    let version = (event.pubkey.0, address.0, event.created_at.cast_signed(), event.id.0);
    select.query_map(version, |row| row.get(0))?.collect()
}

/// The proofs with these ids whose audience includes the topic's members.
pub(crate) fn proofs(
    connection: &Connection,
    topic: &TopicName,
    is_private: bool,
    ids: impl IntoIterator<Item = EventId>,
) -> rusqlite::Result<Vec<Event>> {
    let mut select = connection.prepare_cached(
        "SELECT json FROM expired_versions \
         WHERE id = ?1 AND json NOT NULL AND (scope = ?2 OR ?3 AND scope = ?4)",
    )?;
    let private_scope = versions::scope_of_private(topic);

    let mut proofs = Vec::new();
    for id in ids {
        let values = (id.0, versions::EVERYWHERE, is_private, &private_scope);
        let json: Option<Box<str>> = select.query_row(values, |row| row.get(0)).optional()?;
        if let Some(json) = json {
            proofs.push(event_rows::parse(&json)?);
        }
    }
    Ok(proofs)
}

/// The proofs that a filter selects, each with whether it is private. With a topic, only those that were in it.
/// Stored versions count too if they have expired, because they are about to become proofs.
pub(crate) fn matching_proofs(
    connection: &Connection,
    filter: &Filter,
    topic: Option<&TopicName>,
) -> rusqlite::Result<Vec<(Event, bool)>> {
    let mut select = connection.prepare_cached(
        "SELECT json, NOT max(scope = ?1) FROM expired_versions AS expired WHERE json NOT NULL \
         AND (?2 IS NULL OR EXISTS (SELECT 1 FROM gone INDEXED BY gone_by_id JOIN topics USING (topic) \
         WHERE substr(gone.id, 1, 8) = substr(expired.id, 1, 8) AND gone.id = expired.id AND name = ?2)) \
         GROUP BY id",
    )?;
    let values = (versions::EVERYWHERE, topic.map(TopicName::as_str));

    let mut proofs = Vec::new();
    for row in select.query_map(values, |row| <(Box<str>, bool)>::try_from(row))? {
        let (json, is_private) = row?;
        let event = event_rows::parse(&json)?;
        if filter.selects(&event) {
            proofs.push((event, is_private));
        }
    }

    let mut select = connection.prepare_cached(
        "SELECT row FROM events INDEXED BY events_by_expiry \
         WHERE expires_at <= unixepoch() AND identifier NOT NULL",
    )?;
    for row in select.query_map([], |row| row.get(0))? {
        let row = row?;
        let event = event_rows::read_event(connection, row)?;
        let placement = audience::placement_of(connection, row)?;
        if filter.selects(&event) && topic.is_none_or(|topic| placement.topics.contains(topic)) {
            proofs.push((event, placement.audience.is_private()));
        }
    }
    Ok(proofs)
}

/// Deletes a proof for the operator. Its tombstone stays. Returns whether there was one.
pub(crate) fn remove_proof(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    let sql = "UPDATE expired_versions SET json = NULL WHERE id = ?1 AND json NOT NULL";
    Ok(connection.prepare_cached(sql)?.execute([id.0])? > 0)
}

/// The ids of an author's proofs.
pub(crate) fn proofs_by(
    connection: &Connection,
    key: &PublicKey,
) -> rusqlite::Result<Vec<EventId>> {
    connection
        .prepare_cached("SELECT id FROM expired_versions WHERE pubkey = ?1 AND json NOT NULL")?
        .query_map([key.0], |row| row.get(0).map(EventId))?
        .collect()
}

/// Deletes the proofs that one target of a deletion request names. Their tombstones stay.
pub(crate) fn delete(
    connection: &Connection,
    request: &Event,
    target: &Deleted<'_>,
) -> rusqlite::Result<()> {
    let author = &request.pubkey;
    match target {
        Deleted::Id(id) => {
            let sql = "UPDATE expired_versions INDEXED BY expired_versions_by_id SET json = NULL \
                 WHERE pubkey = ?1 AND id = ?2";
            connection.prepare_cached(sql)?.execute((author.0, id.0))?;
        }
        Deleted::Address { kind, identifier } => {
            let sql = "UPDATE expired_versions SET json = NULL \
                 WHERE pubkey = ?1 AND address = ?2 AND created_at <= ?3";
            let address = address_key(author, *kind, identifier);
            let until = request.created_at.cast_signed();
            connection.prepare_cached(sql)?.execute((author.0, address.0, until))?;
        }
    }
    Ok(())
}

/// Deletes the rows of an author who vanishes.
pub(crate) fn vanish(connection: &Connection, request: &Event) -> rusqlite::Result<()> {
    connection
        .prepare_cached("DELETE FROM expired_versions WHERE pubkey = ?1 AND created_at <= ?2")?
        .execute((request.pubkey.0, request.created_at.cast_signed()))
        .map(drop)
}

/// Lets the versions be fetched again that have expired only by a clock that was ahead.
pub(crate) fn release_unexpired(
    connection: &Connection,
    writes: &WriteQueue,
) -> Result<u64, StoreError> {
    const UNEXPIRED: &str = "SELECT id FROM expired_versions WHERE expires_at > unixepoch()";
    if !connection.prepare_cached(UNEXPIRED)?.exists([])? {
        return Ok(0);
    }
    release(connection, writes, Occasion::Changed, &format!("id IN ({UNEXPIRED})"), |row| {
        matches!(row.reason, DiscardReason::Evicted | DiscardReason::EvictedStranger)
    })
}

const DROP_PROOF: &str = "UPDATE expired_versions SET json = NULL WHERE rowid = ?1";
const DROP_ROW: &str = "DELETE FROM expired_versions WHERE rowid = ?1";

/// Deletes the proofs whose lifetime has ended at this Unix time.
pub(crate) fn drop_old_proofs(
    connection: &Connection,
    writes: &WriteQueue,
    now: u64,
) -> Result<u64, StoreError> {
    let expired_before = now.saturating_sub(PROOF_LIFETIME_S).cast_signed();
    let rows: Vec<i64> = connection
        .prepare_cached(
            "SELECT rowid FROM expired_versions WHERE expires_at < ?1 AND json NOT NULL",
        )?
        .query_map([expired_before], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    change_rows(writes, DROP_PROOF, &rows)
}

/// Brings the table down to a size. The lowest class goes first, and within a class the proofs, oldest first.
/// Returns the number of changes.
pub(crate) fn trim(
    connection: &Connection,
    writes: &WriteQueue,
    max_bytes: u64,
) -> Result<u64, StoreError> {
    let sql = "SELECT count(*) * ?1 + coalesce(sum(octet_length(json)), 0) FROM expired_versions";
    let used: i64 = connection.prepare_cached(sql)?.query_row([ROW_BYTES], |row| row.get(0))?;
    let mut excess = used.cast_unsigned().saturating_sub(max_bytes);
    if excess == 0 {
        return Ok(0);
    }

    let mut select = connection.prepare_cached(
        "SELECT rowid, TRUE AS is_proof, octet_length(json), class, expires_at \
         FROM expired_versions WHERE json NOT NULL \
         UNION ALL SELECT rowid, FALSE, ?1, class, expires_at FROM expired_versions \
         ORDER BY class, is_proof DESC, expires_at",
    )?;
    let mut proofs = Vec::new();
    let mut tombstones = Vec::new();
    for part in select.query_map([ROW_BYTES], |row| <(i64, bool, u32)>::try_from(row))? {
        let (row, is_proof, bytes) = part?;
        if is_proof {
            proofs.push(row);
        } else {
            tombstones.push(row);
        }
        excess = excess.saturating_sub(bytes.into());
        if excess == 0 {
            break;
        }
    }

    Ok(change_rows(writes, DROP_PROOF, &proofs)? + change_rows(writes, DROP_ROW, &tombstones)?)
}

/// Runs a statement for each row, in short writer commands.
fn change_rows(writes: &WriteQueue, sql: &'static str, rows: &[i64]) -> Result<u64, StoreError> {
    for chunk in rows.chunks(CHUNK).map(<[i64]>::to_vec) {
        let change = Box::new(move |connection: &Connection, _: &ChangeTracker| {
            let mut statement = connection.prepare_cached(sql)?;
            for row in &chunk {
                statement.execute([row])?;
            }
            Ok(0)
        });
        writes.send_and_wait(|answer| WriteCommand::Run(change, answer))?;
    }
    Ok(rows.len() as u64)
}
