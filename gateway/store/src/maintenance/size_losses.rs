//! What `storage.max_bytes` has removed: the problem that reports it, and its return when the limit is raised.

use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode},
};

use super::size::{EXCEEDED_LIMIT, EXEMPT_KINDS, LIMIT, LIMIT_OF_REMOVALS, ORDINARY};
use crate::Store;

/// The name in `state` of the limit whose problem the operator has dismissed.
const ACCEPTED_LIMIT: &str = "size_limit_accepted";

impl Store {
    /// The problem that the limit removes kept events or cannot be met, unless it was dismissed for this limit.
    pub(crate) async fn size_limit_problem(&self) -> Result<Option<Problem>, StoreError> {
        let max_bytes = self.config.max_bytes;
        if max_bytes == 0 || self.saved_number(ACCEPTED_LIMIT).await? == max_bytes {
            return Ok(None);
        }
        let is_raised = self.saved_number(LIMIT).await? < max_bytes;
        let cutoff = self.saved_number(ORDINARY).await?.max(self.saved_number(EXEMPT_KINDS).await?);
        let effect = if self.saved_number(EXCEEDED_LIMIT).await? == max_bytes {
            "the events of owners need more than storage.max_bytes, so all other events are removed"
        } else if cutoff > 0 && !is_raised {
            "storage.max_bytes has no room for your people's events and those of private topics, so it \
             removes the oldest of them"
        } else {
            return Ok(None);
        };
        let problem = Problem::new(ProblemCode::SizeLimitReached, "", effect).dismissible();
        let remedy = "dismiss this, or raise the limit and restart";
        Ok(Some(problem.remedy(remedy, "config set storage.max_bytes BYTES")))
    }

    /// Dismisses that problem until the limit changes.
    pub(crate) async fn accept_size_limit(&self) -> Result<(), StoreError> {
        let values = (ACCEPTED_LIMIT, self.config.max_bytes.cast_signed());
        let sql = "REPLACE INTO state (name, value) VALUES (?1, ?2)";
        self.change(move |connection| connection.execute(sql, values)).await.map(drop)
    }

    /// Makes all streams read their history again if a lower limit has removed events. Call it before they start.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub async fn restart_backfills_if_limit_is_raised(&self) -> Result<(), StoreError> {
        let former = self.saved_number(LIMIT_OF_REMOVALS).await?;
        if former == 0 || (1..=former).contains(&self.config.max_bytes) {
            return Ok(());
        }
        tracing::info!("storage.max_bytes was raised; streams read their history again");
        let restarted = self.change(|connection| {
            connection.execute("DELETE FROM upstream_down", [])?;
            connection.execute("DELETE FROM state WHERE name = ?1", [LIMIT_OF_REMOVALS])
        });
        restarted.await.map(drop)
    }

    /// A value of the table `state`; 0 if there is none.
    async fn saved_number(&self, name: &'static str) -> Result<u64, StoreError> {
        let sql = "SELECT value FROM state WHERE name = ?1";
        let mut values = self.select(sql, [name], |row| row.get(0)).await?;
        Ok(values.pop().map_or(0, i64::unsigned_abs))
    }
}
