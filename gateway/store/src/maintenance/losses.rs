//! What limits have removed: the problem that reports it, and its return when they change.

use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode},
    refetch::Rule,
};

use super::{
    Maintenance,
    size::{EXCEEDED_LIMIT, EXEMPT_KINDS, LIMIT, ORDINARY},
};
use crate::{
    Store,
    sending::{remembered, removed_unsent},
    tables::refetch,
    write::queue::WriteCommand,
};

/// Names in the table `state`: the size limit whose problem the operator has dismissed, and the digest of all limits.
const ACCEPTED_LIMIT: &str = "size_limit_accepted";
const LIMITS: &str = "limits";

impl Maintenance {
    /// Records which of the events that a limit is about to remove have yet to leave.
    pub(super) fn record_unsent(&self, rows: &[i64]) -> Result<(), StoreError> {
        let mut unsent = Vec::new();
        for &row in rows {
            let destinations = self.owed.destinations(&self.database, &self.memory.senders, row);
            unsent.extend(destinations.into_iter().map(|to| (row, to)));
        }
        if unsent.is_empty() {
            return Ok(());
        }

        // It does not wait: on a full disk, the removal must go on without the record.
        tracing::warn!(deliveries = unsent.len(), "a limit removes events that were not sent yet");
        self.writes.send(WriteCommand::Run(
            Box::new(move |connection, _| Ok(removed_unsent::add(connection, &unsent)? as u64)),
            Box::new(drop),
        ))
    }
}

impl Store {
    /// The problem that the limit removes kept events or cannot be met, unless it was dismissed for this limit.
    pub(crate) async fn size_limit_problem(&self) -> Result<Option<Problem>, StoreError> {
        if let Some(effect) = self.config.size_limit_fault() {
            let problem = Problem::new(ProblemCode::SizeLimitTooSmall, "", effect);
            let remedy = "write the size with a unit, like 500MB, and restart";
            return Ok(Some(problem.remedy(remedy, "config set storage.max_bytes BYTES")));
        }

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

    /// Dismisses that problem until a limit changes.
    pub(crate) async fn accept_size_limit(&self) -> Result<(), StoreError> {
        let values = (ACCEPTED_LIMIT, self.config.max_bytes.cast_signed());
        let sql = "REPLACE INTO state (name, value) VALUES (?1, ?2)";
        self.change(move |connection| connection.execute(sql, values)).await.map(drop)
    }

    /// Records the limits, given as text. If they have changed, what the former ones have refused or removed is fetched
    /// again. Call it before the maintenance starts.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub async fn set_limits(&self, limits: String) -> Result<(), StoreError> {
        let saved = self.writes.change(move |connection, changed| {
            let former = remembered::replace_digest(connection, LIMITS, &limits)?;
            if former.is_some_and(|former| former != remembered::digest(&limits)) {
                refetch::lift(connection, changed, Rule::Limit, &[])?;
                connection.execute("DELETE FROM state WHERE name = ?1", [ACCEPTED_LIMIT])?;
            }
            Ok(1)
        });
        saved.await.map(drop)
    }

    /// A value of the table `state`; 0 if there is none.
    async fn saved_number(&self, name: &'static str) -> Result<u64, StoreError> {
        let sql = "SELECT value FROM state WHERE name = ?1";
        let mut values = self.select(sql, [name], |row| row.get(0)).await?;
        Ok(values.pop().map_or(0, i64::cast_unsigned))
    }
}
