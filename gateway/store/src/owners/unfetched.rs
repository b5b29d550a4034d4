//! The table `unfetched_messages`: gift wraps for owners that no client has fetched yet.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{Owners, StoreError, rights::viewer::parties};
use nostr_gateway_protocol::{Event, EventId, PublicKey, kinds};
use rusqlite::Connection;

use crate::Store;

/// Records a new event, if it is such a message.
pub(crate) fn add(connection: &Connection, event: &Event, owners: &Owners) -> rusqlite::Result<()> {
    if event.kind == kinds::GIFT_WRAP {
        let sql = "INSERT OR IGNORE INTO unfetched_messages VALUES (?1, ?2)";
        for owner in parties(event).filter(|key| owners.contains(key)) {
            connection.prepare_cached(sql)?.execute((event.id.0, owner.0))?;
        }
    }
    Ok(())
}

pub(crate) fn remove(connection: &Connection, id: &EventId) -> rusqlite::Result<usize> {
    connection.prepare_cached("DELETE FROM unfetched_messages WHERE id = ?1")?.execute([id.0])
}

impl Store {
    pub async fn count_unfetched(&self, owner: PublicKey) -> Result<u64, StoreError> {
        let sql = "SELECT count(*) FROM unfetched_messages WHERE owner = ?1";
        let counts = self.select(sql, [owner.0], |row| row.get::<_, i64>(0)).await?;
        Ok(counts.first().map_or(0, |count| count.unsigned_abs()))
    }

    pub async fn mark_fetched(&self, ids: BTreeSet<EventId>) -> Result<(), StoreError> {
        self.change(move |connection| ids.iter().map(|id| remove(connection, id)).sum())
            .await
            .map(drop)
    }
}
