//! The table of the operator's rules (NIP-86).

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    DiscardReason, StoreError,
    moderation::{Change, ModerationStore, RuleList, Stored},
};
use nostr_gateway_protocol::EventId;
use rusqlite::Connection;

use super::{SmallTables, read_failed};
use crate::{
    access,
    discarded::{number, release::forget},
    memory::topic_versions::ChangeTracker,
};

/// Streams find the events of older ones when they next read their whole history.
const MAX_LIFTED_BANS: i64 = 1_000;

/// The table `moderation` of `gateway.db`.
pub struct ModerationTable(pub(super) SmallTables);

impl ModerationTable {
    async fn read(&self) -> Result<Vec<Stored>, StoreError> {
        let query = "SELECT list, item, text FROM moderation";
        sqlx::query_as(query).fetch_all(&self.0.readers).await.map_err(read_failed)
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
            Unblocked::Banned => {
                forget(connection, changed, "cause & 15 = ?1", [number(DiscardReason::Banned)])?
            }
            Unblocked::Event(id) => forget(
                connection,
                changed,
                "substr(id, 1, 8) = ?1 AND id = ?2",
                (&id.0[..8], id.0),
            )?,
        };
    }
    let mut changes_access = false;
    for (list, item) in &change.take {
        let sql = "DELETE FROM moderation WHERE list = ?1 AND item = ?2";
        let deleted = connection.execute(sql, (list.name(), item))?;
        changes_access |= deleted > 0 && *list == RuleList::AllowedPubkeys;
        if deleted > 0 && list.bans_events() {
            record_lifted_ban(connection, *list, item)?;
        }
        rows += deleted;
    }
    for (list, item, text) in &change.put {
        let sql = "INSERT OR REPLACE INTO moderation (list, item, text) VALUES (?1, ?2, ?3)";
        rows += connection.execute(sql, (list.name(), item, text))?;
        changes_access |= *list == RuleList::AllowedPubkeys;
    }
    if changes_access {
        access::add_version(connection)?;
    }
    Ok(rows)
}

fn record_lifted_ban(connection: &Connection, list: RuleList, item: &str) -> rusqlite::Result<()> {
    let sql = "INSERT INTO lifted_bans (list, item) VALUES (?1, ?2)";
    connection.execute(sql, (list.name(), item))?;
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
    use RuleList::{AllowedEvents, AllowedKinds, BannedEvents, BannedPubkeys, DisallowedKinds};
    let lifts =
        |list| matches!(list, BannedPubkeys | BannedEvents | DisallowedKinds | AllowedKinds);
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
