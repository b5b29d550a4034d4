//! Ends refusals, so that their events are fetched again. That is called releasing them.
//!
//! The table `gone` has a row for each discarded event. A released row is deleted, or marked as `wanted`. A marked row
//! keeps its `step` in the backoff, so an event that a plugin refuses again waits longer. Only when its author
//! becomes known does the backoff start again.
//!
//! No index has the causes or authors, so finding rows is slow. A reader does that, and short writer commands
//! change them.

use nostr_gateway_pipeline::{DiscardReason, StoreError, sending::PluginScopes};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::tasks;
use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{NO_TOPIC, is_retried, number, reason_of};
use crate::{
    Store,
    events::expired_versions::HAS_NO_PROOF,
    memory::topic_versions::ChangeTracker,
    sending::remembered,
    write::queue::{WriteCommand, WriteQueue},
};

/// Rows of one writer command, which takes about two milliseconds.
const CHUNK: usize = 400;
/// The bytes of events that are retried in a day, and for one `topic sync`.
pub(crate) const RETRY_BYTES: u64 = 20_000_000;
/// A smaller event counts this much, so that the number of retries is limited too.
const MIN_RETRY_BYTES: u64 = 2_000;

const COLUMNS: &str =
    "topic, part, created_at, id, cause, author, plugin, bytes, queried, retry_at";

/// The SQL condition for [`release`] that leaves out no row.
const ALL_ROWS: &str = "TRUE";

/// A row of `gone`.
pub(crate) struct DiscardedRow {
    topic: i64,
    part: i64,
    pub created_at: u64,
    pub id: EventId,
    pub reason: DiscardReason,
    /// The prefix of the author's key; `None` in the rows of earlier releases.
    pub author: Option<u64>,
    pub plugin: Option<String>,
    /// What a retry counts, in bytes.
    pub cost: u64,
    /// A query has brought the event, so reconciliation may not find it again.
    is_queried: bool,
    /// The end of the backoff, in Unix seconds.
    pub retry_at: Option<u64>,
}

/// What has ended a refusal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The rules have changed, or there is space for the event again. The row is deleted.
    Changed,
    /// The author has become known. Plugins may notice that late and refuse the event again, so the backoff is reset.
    Known,
    /// The backoff has ended, or the plugin has asked for a retry.
    Retry,
    /// `topic sync`, which reconciles by itself.
    Command,
}

impl DiscardedRow {
    fn read(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        let optional = |n| row.get(n).map(|value: Option<i64>| value.map(i64::cast_unsigned));
        Ok(Self {
            topic: row.get(0)?,
            part: row.get(1)?,
            created_at: optional(2)?.unwrap_or_default(),
            id: EventId(row.get(3)?),
            reason: reason_of(row.get(4)?),
            author: optional(5)?,
            plugin: row.get(6)?,
            cost: optional(7)?.unwrap_or_default().max(MIN_RETRY_BYTES),
            is_queried: row.get(8)?,
            retry_at: optional(9)?,
        })
    }

    fn release(
        &self,
        connection: &Connection,
        changed: &ChangeTracker,
        occasion: Occasion,
    ) -> rusqlite::Result<usize> {
        let action = match occasion {
            Occasion::Changed => "DELETE FROM gone",
            Occasion::Known => "UPDATE gone SET wanted = 1, retry_at = NULL, step = 0",
            Occasion::Retry | Occasion::Command => "UPDATE gone SET wanted = 1, retry_at = NULL",
        };
        changed.topic(self.topic);
        if occasion == Occasion::Changed {
            changed.has_revoked.set(true);
        }
        if occasion != Occasion::Command {
            changed.release_topic(self.topic, self.created_at);
        }
        // Marks the author for a new query. That lists all of the author's events, so a retry omits it if
        // reconciliation will find the event.
        if self.is_queried || occasion != Occasion::Retry {
            changed.released_authors.borrow_mut().insert(self.author);
        }
        // The row may have got another reason since it was read. The reason is the lowest four bits of `cause`.
        let key = "topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4 AND cause & 15 = ?5";
        let at = self.created_at.cast_signed();
        let cause = number(self.reason);
        let mut statement = connection.prepare_cached(&format!("{action} WHERE {key}"))?;
        statement.execute(params![self.topic, self.part, at, self.id.0, cause])
    }
}

fn commit(
    writes: &WriteQueue,
    rows: Vec<DiscardedRow>,
    occasion: Occasion,
) -> Result<u64, StoreError> {
    if rows.is_empty() {
        return Ok(0);
    }
    let change = move |connection: &Connection, changed: &ChangeTracker| {
        let mut released = 0;
        for row in &rows {
            released += row.release(connection, changed, occasion)? as u64;
        }
        Ok(released)
    };
    writes.send_and_wait(|answer| WriteCommand::Run(Box::new(change), answer))
}

/// Releases the selected rows among those that meet an SQL condition. Returns their number.
pub(crate) fn release(
    connection: &Connection,
    writes: &WriteQueue,
    occasion: Occasion,
    condition: &str,
    mut is_selected: impl FnMut(&DiscardedRow) -> bool,
) -> Result<u64, StoreError> {
    let mut next = connection.prepare(&format!(
        "SELECT {COLUMNS} FROM gone WHERE (topic, part, created_at, id) > (?1, ?2, ?3, ?4) \
         AND {condition} AND {HAS_NO_PROOF} ORDER BY topic, part, created_at, id"
    ))?;
    let mut released = 0;
    let mut after = (0, 0, 0, [0; 32]);
    loop {
        // One query for each chunk, so that no snapshot is held during the commits.
        let mut chunk = Vec::new();
        for row in next.query_map(after, DiscardedRow::read)? {
            let row = row?;
            after = (row.topic, row.part, row.created_at.cast_signed(), row.id.0);
            if is_selected(&row) {
                chunk.push(row);
            }
            if chunk.len() == CHUNK {
                break;
            }
        }
        let is_last = chunk.len() < CHUNK;
        released += commit(writes, chunk, occasion)?;
        if is_last {
            return Ok(released);
        }
    }
}

/// Deletes the rows that meet an SQL condition, within a writer command.
pub(crate) fn forget(
    connection: &Connection,
    changed: &ChangeTracker,
    condition: &str,
    values: impl Params,
) -> rusqlite::Result<usize> {
    let sql = format!("DELETE FROM gone WHERE {condition} RETURNING {COLUMNS}");
    let mut count = 0;
    for row in connection.prepare(&sql)?.query_map(values, DiscardedRow::read)? {
        let row = row?;
        changed.has_revoked.set(true);
        changed.release_topic(row.topic, row.created_at);
        changed.released_authors.borrow_mut().insert(row.author);
        count += 1;
    }
    Ok(count)
}

/// Releases the events that were evicted from a topic, or from all, because there is room for them again.
pub(crate) fn forget_evicted(
    connection: &Connection,
    writes: &WriteQueue,
    topic: Option<&str>,
) -> Result<u64, StoreError> {
    let sql = "SELECT topic FROM topics WHERE name = ?1";
    let id: Option<i64> = connection.query_row(sql, [topic], |row| row.get(0)).optional()?;
    release(connection, writes, Occasion::Changed, ALL_ROWS, |row| {
        matches!(row.reason, DiscardReason::Evicted | DiscardReason::EvictedStranger)
            && (topic.is_none() || row.topic == NO_TOPIC || Some(row.topic) == id)
    })
}

/// Releases refused and evicted events once after limits, plugins or retention have changed. `rules` is a
/// fingerprint of these settings.
pub(crate) fn set_rules_fingerprint(
    connection: &Connection,
    writes: &WriteQueue,
    rules: i64,
    enforced: PluginScopes,
) -> Result<u64, StoreError> {
    use DiscardReason::{Evicted, EvictedStranger, Held, Refused};
    let sql = "SELECT 1 FROM state WHERE name = 'rules' AND value = ?1";
    if connection.prepare(sql)?.exists([rules])? {
        return Ok(0);
    }

    // This also commits the queued refusals of the old rules.
    let keep_back = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
        Ok(remembered::apply_scopes(connection, changed, &enforced)? as u64)
    });
    writes.send_and_wait(|answer| WriteCommand::Run(keep_back, answer))?;

    let released = release(connection, writes, Occasion::Changed, ALL_ROWS, |row| {
        is_retried(row.reason) || matches!(row.reason, Refused | Held | Evicted | EvictedStranger)
    })?;
    // Saved last, so that an interrupted run starts over at the next start.
    let done = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
        changed.all();
        connection.execute("REPLACE INTO state (name, value) VALUES ('rules', ?1)", [rules])?;
        Ok(1)
    });
    writes.send_and_wait(|answer| WriteCommand::Run(done, answer))?;
    Ok(released)
}

impl Store {
    /// Releases up to [`RETRY_BYTES`] of the events that plugins did not accept in a topic: first those that
    /// were tried least often, so that repeated calls reach all.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub async fn retry_refused(&self, topic: TopicName) -> Result<(), StoreError> {
        self.refusals.flush(&self.writes).await;
        let selecting = self.query_on(&self.readers.long, None, move |connection, _| {
            let mut select = connection.prepare(&format!(
                "SELECT {COLUMNS} FROM gone WHERE retry_at NOT NULL \
                 AND topic IN (?2, (SELECT topic FROM topics WHERE name = ?1)) \
                 ORDER BY step, created_at DESC LIMIT ?3"
            ))?;
            let values = (topic.as_str(), NO_TOPIC, (RETRY_BYTES / MIN_RETRY_BYTES).cast_signed());
            Ok(select.query_map(values, DiscardedRow::read)?.collect::<Result<Vec<_>, _>>()?)
        });
        let mut rows = selecting.await?;
        let mut used = 0;
        let writes = self.writes.clone();
        rows.retain(|row| {
            used += row.cost;
            used <= RETRY_BYTES
        });
        let releasing = tasks::blocking(move || {
            while !rows.is_empty() {
                let chunk = rows.split_off(rows.len().saturating_sub(CHUNK));
                commit(&writes, chunk, Occasion::Command)?;
            }
            Ok(())
        });
        releasing.await.map_err(|_| StoreError::Closed)?
    }
}
