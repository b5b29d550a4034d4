//! The answers of relays to streams and `sync`, in the table `deliveries`, and how far that record is complete.

use nostr_gateway_pipeline::{Receipt, Receipts, StoreError};
use rusqlite::Connection;

use crate::Store;

/// The creation time of the newest event whose answer was left out.
const SAVE_LEFT_OUT: &str = "INSERT INTO state (name, value) VALUES ('receipts_left_out_until', ?1) \
     ON CONFLICT DO UPDATE SET value = max(value, ?1)";

/// The latest of three times. Releases before format 33 have recorded nothing of `sync`. A trigger keeps only the
/// last 10,000 rows.
const INCOMPLETE_UNTIL: &str = "SELECT max(time) FROM ( \
     SELECT value AS time FROM state WHERE name = 'receipts_left_out_until' \
     UNION ALL SELECT unixepoch(installed_on) - 1 FROM _sqlx_migrations WHERE version = 33 \
     UNION ALL SELECT * FROM (SELECT queued_at FROM deliveries \
         WHERE number > (SELECT max(number) - 10000 FROM deliveries HAVING max(number) > 10000) \
         ORDER BY number LIMIT 1))";

/// Returns the number of changed rows.
pub(crate) fn save(
    connection: &Connection,
    url: &str,
    receipts: &Receipts,
) -> rusqlite::Result<usize> {
    let mut changed = 0;
    if let Some(until) = receipts.left_out_until {
        changed += connection.execute(SAVE_LEFT_OUT, [until.cast_signed()])?;
    }

    let mut insert = connection.prepare_cached(
        "REPLACE INTO deliveries (id, channel, target, state, detail) \
         VALUES (?1, 'stream', ?2, iif(?3 IS NULL, 'delivered', 'failed'), coalesce(?3, ''))",
    )?;
    for Receipt { id, refusal } in &receipts.kept {
        changed += insert.execute((id.0, url, refusal))?;
    }
    Ok(changed)
}

impl Store {
    /// Whether a relay may have accepted a client's event of this creation time, although no receipt says so.
    pub async fn may_lack_receipts(&self, created_at: u64) -> Result<bool, StoreError> {
        let times = self.select(INCOMPLETE_UNTIL, (), |row| row.get::<_, Option<i64>>(0)).await?;
        Ok(times.into_iter().flatten().any(|until| created_at.cast_signed() <= until))
    }
}
