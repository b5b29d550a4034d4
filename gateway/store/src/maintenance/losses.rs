//! What limits have removed: the problem that reports it, and its return when they change.

use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode},
};

use super::{
    Maintenance,
    size::{EXCEEDED_LIMIT, EXEMPT_KINDS, LIMIT, ORDINARY},
};
use crate::{Store, sending::removed_unsent, write::queue::WriteCommand};

/// Names in the table `state`: the size limit whose problem the operator has dismissed, the fingerprint of all limits,
/// and whether these have removed an event.
const ACCEPTED_LIMIT: &str = "size_limit_accepted";
const LIMITS: &str = "limits";
pub(super) const HAS_EVICTED: &str = "limits_have_evicted";

/// Of the progress with each member, only the time of the last report stays: the member ignores one that is not later.
const FORGET_MAIL_RECEIPTS: &str = "UPDATE private_topics \
     SET details = json_replace(details, '$.mailbox.progress', json(( \
         SELECT json_group_object(key, json_object('written_at', coalesce(value ->> 'written_at', 0))) \
         FROM json_each(details, '$.mailbox.progress')))) \
     WHERE json_valid(details)";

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

    /// Records the fingerprint of the limits. If it has changed, mailboxes forget their receipts, and so fetch what
    /// fits now. Streams read their history again if the former limits have removed events. Call it before any of
    /// these, or the maintenance, starts.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub async fn set_limits_fingerprint(&self, fingerprint: u64) -> Result<(), StoreError> {
        let former = self.saved_number(LIMITS).await?;
        if former == fingerprint {
            return Ok(());
        }
        let has_evicted = self.saved_number(HAS_EVICTED).await? != 0;
        if has_evicted {
            tracing::info!("the limits have changed; streams read their history again");
        }
        let has_events = self.stored_at_start() > 0;
        let saved = self.change(move |connection| {
            if has_evicted {
                connection.execute("DELETE FROM upstream_down", [])?;
            }
            connection.execute(FORGET_MAIL_RECEIPTS, [])?;
            let sql = "DELETE FROM state WHERE name IN (?1, ?2)";
            connection.execute(sql, [HAS_EVICTED, ACCEPTED_LIMIT])?;
            let sql = "REPLACE INTO state (name, value) VALUES (?1, ?2)";
            if former == 0 && has_events {
                // Earlier releases did not record whether a limit had removed events.
                connection.execute(sql, (HAS_EVICTED, 1))?;
            }
            connection.execute(sql, (LIMITS, fingerprint.cast_signed()))
        });
        saved.await.map(drop)
    }

    /// Makes members mail again what was refused or removed here. It has no effect on a running mailbox.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub async fn forget_mail_receipts(&self) -> Result<(), StoreError> {
        self.change(|connection| connection.execute(FORGET_MAIL_RECEIPTS, [])).await.map(drop)
    }

    /// A value of the table `state`; 0 if there is none.
    async fn saved_number(&self, name: &'static str) -> Result<u64, StoreError> {
        let sql = "SELECT value FROM state WHERE name = ?1";
        let mut values = self.select(sql, [name], |row| row.get(0)).await?;
        Ok(values.pop().map_or(0, i64::cast_unsigned))
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;
    use serde_json::{Value, json};

    use super::FORGET_MAIL_RECEIPTS;

    fn after_forgetting(details: &Value) -> Value {
        let database = Connection::open_in_memory().unwrap();
        database.execute("CREATE TABLE private_topics (details TEXT)", []).unwrap();
        database.execute("INSERT INTO private_topics VALUES (?1)", [details.to_string()]).unwrap();
        database.execute(FORGET_MAIL_RECEIPTS, []).unwrap();
        let saved: String =
            database.query_row("SELECT details FROM private_topics", [], |row| row.get(0)).unwrap();
        serde_json::from_str(&saved).unwrap()
    }

    #[test]
    fn forgetting_receipts_keeps_only_the_time_of_the_last_report() {
        let progress = json!({"a": {"written_at": 7, "collected_at": 5}, "b": {"collected_at": 3}});
        let details = json!({"mailbox": {"progress": progress, "other": 1}});
        let times = json!({"a": {"written_at": 7}, "b": {"written_at": 0}});
        assert_eq!(after_forgetting(&details), json!({"mailbox": {"progress": times, "other": 1}}));
    }

    #[test]
    fn forgetting_receipts_changes_no_topic_without_a_mailbox() {
        let details = json!({"other": 1});
        assert_eq!(after_forgetting(&details), details);
    }
}
