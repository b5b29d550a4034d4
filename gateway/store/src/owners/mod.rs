//! Tables about the owners and their events. Changes go through the writer, so they share its group commits.

pub mod client_facts;
pub mod deferred_sharing;
pub mod deliveries;
pub mod delivery_backlog;
pub mod list_versions;
mod relay_copies;
pub(super) mod unfetched;

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{Owners, StoreError};
use nostr_gateway_protocol::PublicKey;
use rusqlite::Connection;

use super::{Store, access};

impl Store {
    pub fn owners(&self) -> &Owners {
        self.memory.owners()
    }

    /// Makes the configured keys and those added by command the owners.
    pub(crate) async fn load_owners(&self, configured: &[PublicKey]) -> Result<(), StoreError> {
        let saved: Vec<(PublicKey, bool)> = self
            .select("SELECT pubkey, added FROM owners", (), |row| {
                Ok((PublicKey(row.get(0)?), row.get(1)?))
            })
            .await?;
        let added = saved.iter().filter(|(_, added)| *added).map(|(key, _)| key);
        let owners: BTreeSet<_> = added.chain(configured).copied().collect();
        self.owners().set(owners.clone());
        self.memory.budgets.authors().mark_outdated();
        if owners != saved.iter().map(|(key, _)| *key).collect() {
            self.change(move |connection| {
                connection.execute("DELETE FROM owners WHERE NOT added", [])?;
                let mut insert =
                    connection.prepare("INSERT OR IGNORE INTO owners VALUES (?1, 0)")?;
                owners.iter().map(|key| insert.execute([key.0])).sum()
            })
            .await?;
        }
        Ok(())
    }

    /// Adds or removes an owner. The `configured` keys stay owners.
    pub async fn save_owner(
        &self,
        key: PublicKey,
        added: bool,
        configured: &[PublicKey],
    ) -> Result<(), StoreError> {
        let sql = "INSERT OR REPLACE INTO owners VALUES (?1, ?2)";
        let saved = self.change(move |connection| {
            access::add_version(connection)?;
            connection.execute(sql, (key.0, added))
        });
        saved.await?;
        self.load_owners(configured).await
    }

    /// Commits a change, and returns its number of rows.
    pub(super) async fn change(
        &self,
        change: impl Fn(&Connection) -> rusqlite::Result<usize> + Send + 'static,
    ) -> Result<u64, StoreError> {
        self.writes.change(move |connection, _| change(connection)).await
    }

    pub(super) async fn select<T: Send + 'static>(
        &self,
        sql: &'static str,
        values: impl rusqlite::Params + Send + 'static,
        read: fn(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, StoreError> {
        self.query(move |connection| {
            Ok(connection
                .prepare_cached(sql)?
                .query_map(values, read)?
                .collect::<Result<_, _>>()?)
        })
        .await
    }
}
