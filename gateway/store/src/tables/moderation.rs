//! The table of the operator's rules (NIP-86).

use std::{path::Path, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    moderation::{Change, ModerationStore, RuleList, Stored},
};
use nostr_gateway_protocol::EventId;
use sqlx::SqliteConnection;

use super::SmallTables;
use crate::{discarded::BANNED, memory::MemoryIndex};

/// The table `moderation` of `gateway.db`.
pub struct ModerationTable {
    tables: SmallTables,
    memory: Arc<MemoryIndex>,
}

impl ModerationTable {
    /// Opens the table in the data directory of an open store, which has created it.
    pub(crate) fn new(data_dir: &Path, memory: Arc<MemoryIndex>) -> Self {
        Self { tables: SmallTables::new(data_dir), memory }
    }

    async fn read(&self) -> Result<Vec<Stored>, StoreError> {
        let question = "SELECT list, item, text FROM moderation";
        self.tables.read(|c| Box::pin(sqlx::query_as(question).fetch_all(c))).await
    }

    async fn write(&self, change: Change) -> Result<(), StoreError> {
        let is_again = !newly_allowed(&change).is_empty();
        let _raised = is_again.then(|| RaisesAll(&self.memory));
        self.tables.change(|c| Box::pin(write(c, change))).await
    }
}

/// Increases the version of every topic when dropped, even if the caller stops waiting for the change.
struct RaisesAll<'m>(&'m MemoryIndex);

impl Drop for RaisesAll<'_> {
    fn drop(&mut self) {
        self.0.versions.raise_all();
    }
}

async fn write(connection: &mut SqliteConnection, change: Change) -> sqlx::Result<()> {
    for statement in newly_allowed(&change) {
        match statement {
            Unblocked::Banned => {
                sqlx::query("DELETE FROM gone WHERE cause & 15 = ?1")
                    .bind(BANNED)
                    .execute(&mut *connection)
                    .await?;
            }
            Unblocked::Event(id) => {
                sqlx::query("DELETE FROM gone WHERE substr(id, 1, 8) = ?1 AND id = ?2")
                    .bind(&id.0[..8])
                    .bind(&id.0[..])
                    .execute(&mut *connection)
                    .await?;
            }
        }
    }
    for (list, item) in change.take {
        sqlx::query("DELETE FROM moderation WHERE list = ?1 AND item = ?2")
            .bind(list.name())
            .bind(item)
            .execute(&mut *connection)
            .await?;
    }
    for (list, item, text) in change.put {
        sqlx::query("INSERT OR REPLACE INTO moderation (list, item, text) VALUES (?1, ?2, ?3)")
            .bind(list.name())
            .bind(item)
            .bind(text)
            .execute(&mut *connection)
            .await?;
    }
    Ok(())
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
