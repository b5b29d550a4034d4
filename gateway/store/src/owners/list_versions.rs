//! The table `list_versions`: replaced versions of the owners' lists.

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::{Event, PublicKey, lists};
use rusqlite::Connection;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Store,
    events::{
        audience,
        event_rows::{parse, read_event},
        versions,
    },
    write::tombstones::Deleted,
};

/// Versions of each list that are always kept. Of older ones, the longest of each day is kept for 90 days.
const MAX_RECENT: u32 = 20;
/// Limit on all versions together. Beyond it, the oldest are deleted.
const MAX_BYTES: i64 = 100 << 20;

/// A replaced version, without its content.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ListVersion {
    pub version: i64,
    pub created_at: i64,
    pub entries: u32,
}

/// Saves a version that a newer one replaces. Returns whether it was not saved before.
pub(crate) fn save(connection: &Connection, old: &Event) -> rusqlite::Result<bool> {
    let (key, identifier, created_at) =
        (old.pubkey.0, old.identifier(), old.created_at.cast_signed());
    let added = connection
        .prepare_cached(
            "INSERT INTO list_versions SELECT NULL, ?1, ?2, ?3, ?4, ?5, ?6, ?7 \
             WHERE NOT EXISTS (SELECT 1 FROM list_versions WHERE id = ?1)",
        )?
        .execute((
            old.id.0,
            key,
            old.kind,
            identifier,
            created_at,
            lists::entries(old),
            &**old.json(),
        ))?;
    if added == 0 {
        return Ok(false);
    }
    connection.execute(
        "DELETE FROM list_versions WHERE version IN (SELECT version FROM (SELECT version, created_at, \
         row_number() OVER (ORDER BY created_at DESC) AS place, \
         row_number() OVER (PARTITION BY created_at / 86400 ORDER BY entries DESC, created_at DESC) AS of_day \
         FROM list_versions WHERE pubkey = ?1 AND kind = ?2 AND identifier = ?3) \
         WHERE place > ?4 AND (of_day > 1 OR created_at < unixepoch('now', '-90 days')))",
        (key, old.kind, identifier, MAX_RECENT),
    )?;
    // Only now and then, because it reads the whole table.
    if connection.last_insert_rowid() % 16 == 0 {
        connection.execute(
            "DELETE FROM list_versions WHERE version IN (SELECT version FROM (SELECT version, \
             sum(octet_length(json)) OVER (ORDER BY version DESC) AS bytes FROM list_versions) \
             WHERE bytes > ?1)",
            [MAX_BYTES],
        )?;
    }
    Ok(true)
}

/// Saves the stored version that `new` replaces, and warns if the list has shrunk.
pub(crate) fn replace(connection: &Connection, old: &Event, new: &Event) -> rusqlite::Result<()> {
    if save(connection, old)? && lists::has_lost_much(old, new) {
        tracing::warn!(
            owner = new.pubkey.npub(),
            kind = new.kind,
            before = lists::entries(old),
            after = lists::entries(new),
            kept = lists::kept_entries(old, new),
            "a list has shrunk; `nostr-gateway lists` shows its previous versions"
        );
    }
    Ok(())
}

/// Deletes the versions that a target of a deletion request names.
pub(crate) fn delete(
    connection: &Connection,
    request: &Event,
    target: &Deleted<'_>,
) -> rusqlite::Result<usize> {
    match target {
        Deleted::Id(id) => connection
            .prepare_cached("DELETE FROM list_versions WHERE id = ?1 AND pubkey = ?2")?
            .execute([id.0, request.pubkey.0]),
        Deleted::Address { kind, identifier } => connection
            .prepare_cached(
                "DELETE FROM list_versions \
                 WHERE pubkey = ?1 AND kind = ?2 AND identifier = ?3 AND created_at <= ?4",
            )?
            .execute((request.pubkey.0, kind, identifier, request.created_at.cast_signed())),
    }
}

/// Deletes the versions of an author who vanishes.
pub(crate) fn vanish(connection: &Connection, request: &Event) -> rusqlite::Result<usize> {
    let sql = "DELETE FROM list_versions WHERE pubkey = ?1 AND created_at <= ?2";
    connection.execute(sql, (request.pubkey.0, request.created_at.cast_signed()))
}

impl Store {
    /// The replaced versions of an author's lists, each with kind and `d` tag; newest first.
    pub async fn list_versions(
        &self,
        author: PublicKey,
    ) -> Result<Vec<((u16, String), ListVersion)>, StoreError> {
        let sql = "SELECT kind, identifier, version, created_at, entries FROM list_versions \
                   WHERE pubkey = ?1 ORDER BY created_at DESC, id";
        self.select(sql, [author.0], |row| {
            let version =
                ListVersion { version: row.get(2)?, created_at: row.get(3)?, entries: row.get(4)? };
            Ok(((row.get(0)?, row.get(1)?), version))
        })
        .await
    }

    pub async fn list_version(&self, version: i64) -> Result<Option<Event>, StoreError> {
        let sql = "SELECT json FROM list_versions WHERE version = ?1";
        Ok(self.select(sql, [version], |row| parse(&row.get::<_, String>(0)?)).await?.pop())
    }

    /// The newest stored version of a replaceable or addressable event.
    pub async fn current_version(
        &self,
        author: PublicKey,
        kind: u16,
        identifier: &str,
    ) -> Result<Option<Event>, StoreError> {
        let sql = "SELECT json FROM events JOIN authors USING (author) \
                   WHERE pubkey = ?1 AND kind = ?2 AND identifier = ?3 ORDER BY +created_at, id DESC";
        let address = (author.0, kind, identifier.to_owned());
        Ok(self.select(sql, address, |row| parse(&row.get::<_, String>(0)?)).await?.pop())
    }

    /// The newest such version that is no secret: it was not written only to a private topic.
    pub async fn published_version(
        &self,
        author: PublicKey,
        kind: u16,
        identifier: &str,
    ) -> Result<Option<Event>, StoreError> {
        let identifier = identifier.to_owned();
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            for row in versions::rows(&snapshot, &author, kind, &identifier)? {
                if versions::is_published(&audience::placement_of(&snapshot, row)?) {
                    return Ok(Some(read_event(&snapshot, row)?));
                }
            }
            Ok(None)
        })
        .await
    }

    /// An author's ten newest events of a kind.
    pub async fn newest_of_kind(
        &self,
        author: PublicKey,
        kind: u16,
    ) -> Result<Vec<Event>, StoreError> {
        let sql = "SELECT json FROM events INDEXED BY events_by_author \
                   WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) AND kind = ?2 \
                   ORDER BY created_at DESC LIMIT 10";
        self.select(sql, (author.0, kind), |row| parse(&row.get::<_, String>(0)?)).await
    }
}
