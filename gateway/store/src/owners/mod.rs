//! Tables about the owners and their events. Changes go through the writer, so they share its group commits.

pub mod client_facts;
pub mod deferred_sharing;
pub mod deliveries;
pub mod delivery_backlog;
pub mod list_versions;
mod relay_copies;
pub(super) mod unfetched;

use nostr_gateway_pipeline::{Owners, StoreError};
use rusqlite::Connection;

use super::Store;

impl Store {
    pub fn owners(&self) -> &Owners {
        self.memory.owners()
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
