//! The table of the operator's rules (NIP-86).

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    DiscardReason, StoreError,
    moderation::{Change, ModerationStore, RuleList, Stored},
};
use nostr_gateway_protocol::EventId;
use rusqlite::Connection;

use super::{
    SmallTables, read_failed,
    rights::{BANNED_ADDRESSES, BANNED_KEYS, LISTED_KEYS},
};
use crate::{
    discarded::{number, release::forget},
    memory::topic_versions::ChangeTracker,
};

/// Streams find the events of older ones when they next read their whole history.
const MAX_LIFTED_BANS: i64 = 1_000;

pub(super) const PUT_ITEM: &str = "REPLACE INTO moderation (list, item, text) VALUES (?1, ?2, ?3)";
pub(super) const DELETE_ITEM: &str = "DELETE FROM moderation WHERE list = ?1 AND item = ?2";

/// The table `moderation` of `gateway.db`, without the lists of `rights.rs`.
pub struct ModerationTable(pub(super) SmallTables);

impl ModerationTable {
    async fn read(&self) -> Result<Vec<Stored>, StoreError> {
        let sql = "SELECT list, item, text FROM moderation WHERE list NOT IN (?1, ?2, ?3)";
        let query = sqlx::query_as(sql).bind(LISTED_KEYS).bind(BANNED_KEYS).bind(BANNED_ADDRESSES);
        query.fetch_all(&self.0.readers).await.map_err(read_failed)
    }

    async fn write(&self, change: Change) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, changed| apply(connection, changed, &change));
        saved.await.map(drop)
    }
}

fn apply(
    connection: &Connection,
    changed: &ChangeTracker,
    change: &Change,
) -> rusqlite::Result<usize> {
    let mut rows = 0;
    for unblocked in newly_allowed(change) {
        changed.all();
        rows += match unblocked {
            Unblocked::Banned => forget_banned(connection, changed)?,
            Unblocked::Event(id) => forget(
                connection,
                changed,
                "substr(id, 1, 8) = ?1 AND id = ?2",
                (&id.0[..8], id.0),
            )?,
        };
    }

    for (list, item) in &change.take {
        let deleted = connection.execute(DELETE_ITEM, (list.name(), item))?;
        if deleted > 0 && *list == RuleList::BannedEvents {
            record_lifted_ban(connection, list.name(), item)?;
        }
        rows += deleted;
    }
    for (list, item, text) in &change.put {
        rows += connection.execute(PUT_ITEM, (list.name(), item, text))?;
    }
    Ok(rows)
}

/// Lets peers deliver again what a ban has refused.
pub(super) fn forget_banned(
    connection: &Connection,
    changed: &ChangeTracker,
) -> rusqlite::Result<usize> {
    changed.all();
    forget(connection, changed, "cause & 15 = ?1", [number(DiscardReason::Banned)])
}

pub(super) fn record_lifted_ban(
    connection: &Connection,
    list: &str,
    item: &str,
) -> rusqlite::Result<()> {
    connection.execute("INSERT INTO lifted_bans (list, item) VALUES (?1, ?2)", (list, item))?;
    let sql = "DELETE FROM lifted_bans WHERE number <= last_insert_rowid() - ?1";
    connection.execute(sql, [MAX_LIFTED_BANS]).map(drop)
}

/// Records in the table `gone` that a change of rules deletes.
enum Unblocked {
    /// All events refused by a rule, because the table does not show which rule it was.
    Banned,
    Event(EventId),
}

/// What a change of rules may allow that was refused before.
fn newly_allowed(change: &Change) -> Vec<Unblocked> {
    use RuleList::{AllowedEvents, AllowedKinds, BannedEvents, DisallowedKinds};
    let lifts = |list| matches!(list, BannedEvents | DisallowedKinds | AllowedKinds);
    let lifted = change.take.iter().any(|(list, _)| lifts(*list))
        || change.put.iter().any(|(list, ..)| matches!(list, AllowedKinds | AllowedEvents));
    let events = change.put.iter().filter(|(list, ..)| *list == AllowedEvents);
    let events = events.filter_map(|(_, item, _)| EventId::parse(item).map(Unblocked::Event));
    lifted.then_some(Unblocked::Banned).into_iter().chain(events).collect()
}

impl ModerationStore for ModerationTable {
    fn load(&self) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>> {
        Box::pin(self.read())
    }

    fn save(&self, change: Change) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write(change))
    }
}
