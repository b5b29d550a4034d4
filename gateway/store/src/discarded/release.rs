//! Ends refusals, so that their events are fetched again.
//!
//! A reader selects the rows, because no index has their causes or authors. Short writer commands change them.

use nostr_gateway_pipeline::{DiscardReason, StoreError};
use nostr_gateway_protocol::{EventId, TopicName};
use nostr_gateway_sys::tasks;
use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{NO_TOPIC, is_retried, number, reason_of};
use crate::{
    Store,
    memory::topic_versions::ChangeTracker,
    write::queue::{WriteCommand, WriteQueue},
};

/// Rows of one writer command, which takes about two milliseconds.
const CHUNK: usize = 400;
/// The bytes of events that are retried in a day, and for one `topic sync`.
pub(crate) const RETRY_BYTES: u64 = 20_000_000;
/// The least that an event counts.
const MIN_RETRY_BYTES: u64 = 2_000;

const COLUMNS: &str =
    "topic, part, created_at, id, cause, author, plugin, bytes, queried, retry_at";

/// A row of `gone`.
pub(crate) struct Refusal {
    topic: i64,
    part: i64,
    pub created_at: u64,
    pub id: EventId,
    pub reason: DiscardReason,
    pub author: Option<u64>,
    pub plugin: Option<String>,
    /// What a retry counts, in bytes.
    pub cost: u64,
    is_queried: bool,
    pub retry_at: Option<u64>,
}

/// What has ended a refusal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// Rules or room have changed, so the row is deleted.
    Changed,
    /// The author has become known. Plugins may notice that a little later, so the pauses start again.
    Known,
    /// The pause is over, or the plugin asks for it.
    Retry,
    /// `topic sync`, which reconciles by itself.
    Command,
}

impl Refusal {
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
        changed.has_revoked.set(changed.has_revoked.get() || occasion == Occasion::Changed);
        if occasion != Occasion::Command {
            changed.release_topic(self.topic, self.created_at);
        }
        // A query lists all events of the author, so it is not used where reconciliation will do.
        if self.is_queried || occasion != Occasion::Retry {
            changed.released_authors.borrow_mut().insert(self.author);
        }
        let key = "topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4 AND cause & 15 = ?5";
        let (at, cause) = (self.created_at.cast_signed(), number(self.reason));
        let mut statement = connection.prepare_cached(&format!("{action} WHERE {key}"))?;
        statement.execute(params![self.topic, self.part, at, self.id.0, cause])
    }
}

fn commit(writes: &WriteQueue, rows: Vec<Refusal>, occasion: Occasion) -> Result<u64, StoreError> {
    if rows.is_empty() {
        return Ok(0);
    }
    let change = move |connection: &Connection, changed: &ChangeTracker| {
        rows.iter().map(|row| Ok(row.release(connection, changed, occasion)? as u64)).sum()
    };
    writes.send_and_wait(|answer| WriteCommand::Run(Box::new(change), answer))
}

/// Releases the selected rows among those that meet an SQL condition. Returns their number.
pub(crate) fn release(
    connection: &Connection,
    writes: &WriteQueue,
    occasion: Occasion,
    condition: &str,
    mut is_selected: impl FnMut(&Refusal) -> bool,
) -> Result<u64, StoreError> {
    let mut next = connection.prepare(&format!(
        "SELECT {COLUMNS} FROM gone WHERE (topic, part, created_at, id) > (?1, ?2, ?3, ?4) \
         AND {condition} ORDER BY topic, part, created_at, id"
    ))?;
    let (mut released, mut after) = (0, (0, 0, 0, [0; 32]));
    loop {
        // One query for each chunk, so that no snapshot is held during the commits.
        let rows = next.query_map(after, Refusal::read)?;
        let rows = rows.filter(|row| row.as_ref().map_or(true, &mut is_selected));
        let rows: Vec<Refusal> = rows.take(CHUNK).collect::<Result<_, _>>()?;
        let last = rows.get(CHUNK - 1);
        let last = last.map(|row| (row.topic, row.part, row.created_at.cast_signed(), row.id.0));
        released += commit(writes, rows, occasion)?;
        let Some(last) = last else { return Ok(released) };
        after = last;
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
    for row in connection.prepare(&sql)?.query_map(values, Refusal::read)? {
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
    release(connection, writes, Occasion::Changed, "true", |row| {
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
) -> Result<u64, StoreError> {
    use DiscardReason::{Evicted, EvictedStranger, Held, Refused};
    let sql = "SELECT 1 FROM state WHERE name = 'rules' AND value = ?1";
    if connection.prepare(sql)?.exists([rules])? {
        return Ok(0);
    }
    // Commits the queued refusals of the old rules.
    writes.send_and_wait(WriteCommand::flush)?;
    let released = release(connection, writes, Occasion::Changed, "true", |row| {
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
            Ok(select.query_map(values, Refusal::read)?.collect::<Result<Vec<_>, _>>()?)
        });
        let (mut rows, mut used, writes) = (selecting.await?, 0, self.writes.clone());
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
