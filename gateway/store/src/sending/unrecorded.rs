//! The time until which relays may have got events without a record of that.
//!
//! A stream's position shows what its present relays have got. Everything else has only receipts, which are few, and
//! are missing if an answer is lost.

use nostr_gateway_pipeline::StoreError;
use rusqlite::Connection;

use crate::Store;

/// Moves that time to now. Call it when a stream loses a relay, before a `sync` sends, and after a restore.
pub(super) fn extend(connection: &Connection) -> rusqlite::Result<usize> {
    let sql = "INSERT INTO state (name, value) VALUES ('unrecorded_until', unixepoch()) \
               ON CONFLICT DO UPDATE SET value = max(value, excluded.value)";
    connection.execute(sql, [])
}

impl Store {
    /// Whether a relay may have got an event of this creation time without a record of that.
    pub async fn may_have_sent_unrecorded(&self, created_at: u64) -> Result<bool, StoreError> {
        // Earlier releases have not saved the time, so the upgrade counts, too. A repair renews its date.
        let sql = "SELECT 1 FROM state WHERE name = 'unrecorded_until' AND ?1 <= value \
                   UNION ALL SELECT 1 FROM _sqlx_migrations \
                   WHERE version = 33 AND ?1 < unixepoch(installed_on)";
        Ok(!self.select(sql, [created_at.cast_signed()], |_| Ok(())).await?.is_empty())
    }
}
