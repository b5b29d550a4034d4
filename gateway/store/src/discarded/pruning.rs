//! Deletes discarded ids in short writer commands: when there are too many, or their events may be accepted again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{DiscardReason, StoreError};
use nostr_gateway_protocol::{EventId, TopicName, kinds::TopicPart};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, params};

use super::{ALL_TOPICS, NO_TOPIC, PRIVATE, number};
use crate::{
    memory::topic_versions::ChangeTracker,
    totals,
    write::queue::{WriteCommand, WriteQueue},
};

/// Limit on the rows of one topic. Beyond it the oldest are deleted, those of [`TopicPart::Rest`] first.
pub(crate) const MAX_PER_TOPIC: u64 = 1_000_000;
/// Rows deleted by one writer command.
const CHUNK: u64 = 2_000;
/// Maximum time of one cleanup command while events wait, and rows between two clock reads.
const MAX_STEP_TIME: Duration = Duration::from_millis(2);
const STEP: u64 = 100;
/// Limit on the rows of [`NO_TOPIC`]. It is low because no topic's budget trims them.
const MAX_WITHOUT_TOPIC: u64 = 100_000;

/// Deletes the oldest rows of topics that have too many. Returns the number of rows left in all topics.
pub(crate) fn trim(
    connection: &Connection,
    writes: &WriteQueue,
    max: u64,
) -> Result<u64, StoreError> {
    let mut total = 0;
    for (topic, mut count) in totals::discarded(connection)? {
        let max = if topic == NO_TOPIC { max.min(MAX_WITHOUT_TOPIC) } else { max };
        while count > max {
            let (dropped, _) = drop_oldest(writes, topic, count - max)?;
            if dropped == 0 {
                break;
            }
            count = count.saturating_sub(dropped);
        }
        total += count;
    }
    Ok(total)
}

/// The topics whose rows are not private: id, name and number of rows.
pub(crate) fn of_public_topics(
    connection: &Connection,
) -> rusqlite::Result<Vec<(i64, TopicName, u64)>> {
    // One row tells, because a topic rarely changes between public and private.
    let mut name = connection.prepare_cached(
        "SELECT name FROM topics WHERE topic = ?1 AND (SELECT cause FROM gone WHERE topic = ?1) < ?2",
    )?;
    let mut topics = Vec::new();
    for (id, rows) in totals::discarded(connection)? {
        let name: Option<String> = name.query_row([id, PRIVATE], |row| row.get(0)).optional()?;
        topics
            .extend(name.and_then(|name| TopicName::new(&name).ok()).map(|name| (id, name, rows)));
    }
    Ok(topics)
}

/// Deletes the oldest rows of a topic, at most one chunk. Returns their number and their latest `created_at`.
pub(crate) fn drop_oldest(
    writes: &WriteQueue,
    topic: i64,
    count: u64,
) -> Result<(u64, u64), StoreError> {
    let newest = Arc::new(Mutex::new(0));
    let reached = newest.clone();
    let change = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
        changed.topic(topic);
        let mut delete = connection.prepare_cached(
            "DELETE FROM gone WHERE (topic, part, created_at, id) IN ( \
               SELECT topic, part, created_at, id FROM gone WHERE topic = ?1 \
               AND part = (SELECT max(part) FROM gone WHERE topic = ?1) \
               ORDER BY created_at LIMIT ?2) RETURNING created_at",
        )?;
        let times = delete.query_map([topic, count.min(CHUNK).cast_signed()], |row| row.get(0))?;
        let times: Vec<i64> = times.collect::<rusqlite::Result<_>>()?;
        *reached.lock() = times.iter().max().map_or(0, |at| at.cast_unsigned());
        Ok(times.len() as u64)
    });
    let dropped = writes.send_and_wait(|answer| WriteCommand::Run(change, answer))?;
    let newest = *newest.lock();
    Ok((dropped, newest))
}

/// Deletes some rows of events created before a time, except those that the operator deleted.
pub(crate) fn drop_older(
    connection: &Connection,
    writes: &WriteQueue,
    before: u64,
) -> Result<u64, StoreError> {
    let before = i64::try_from(before).unwrap_or(i64::MAX);
    for (topic, _) in totals::discarded(connection)? {
        // No cutoff keeps events without a topic away, so their rows go last.
        if topic == ALL_TOPICS || (topic == NO_TOPIC && before < i64::MAX) {
            continue;
        }
        let change = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
            let mut dropped = 0;
            for part in TopicPart::ALL {
                dropped += connection
                    .prepare_cached(
                        "DELETE FROM gone WHERE (topic, part, created_at, id) IN ( \
                         SELECT topic, part, created_at, id FROM gone \
                         WHERE topic = ?1 AND part = ?2 AND created_at < ?3 \
                         ORDER BY created_at LIMIT ?4)",
                    )?
                    .execute(params![topic, part.number(), before, CHUNK.cast_signed()])?;
            }
            if dropped > 0 {
                changed.topic(topic);
            }
            Ok(dropped as u64)
        });
        let dropped = writes.send_and_wait(|answer| WriteCommand::Run(change, answer))?;
        if dropped > 0 {
            return Ok(dropped);
        }
    }
    Ok(0)
}

/// The primary key of a row.
type Key = (i64, i64, i64, EventId);

/// Deletes the records of events that retention removed from a topic, or from all, chunk by chunk, because
/// there is space for them again. Peers can then deliver them again.
pub(crate) fn forget_evicted(
    connection: &Connection,
    writes: &WriteQueue,
    topic: Option<&str>,
) -> Result<u64, StoreError> {
    let [evicted, stranger] = [DiscardReason::Evicted, DiscardReason::EvictedStranger].map(number);
    let (mut forgotten, mut after) = (0, (0, 0, 0, EventId([0; 32])));
    loop {
        let mut next = connection.prepare_cached(
            "SELECT topic, part, created_at, id FROM gone \
             WHERE (topic, part, created_at, id) > (?1, ?2, ?3, ?4) AND cause & 15 IN (?5, ?8) \
             AND (?6 IS NULL OR topic = ?9 OR topic = (SELECT topic FROM topics WHERE name = ?6)) \
             ORDER BY topic, part, created_at, id LIMIT ?7",
        )?;
        let (number, part, at, id) = after;
        let parameters = params![
            number,
            part,
            at,
            id.0,
            evicted,
            topic,
            CHUNK.cast_signed(),
            stranger,
            NO_TOPIC
        ];
        let rows = next.query_map(parameters, |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?, EventId(row.get(3)?)))
        })?;
        let keys: Vec<Key> = rows.collect::<rusqlite::Result<_>>()?;
        let Some(last) = keys.last() else { return Ok(forgotten) };
        after = *last;
        let change = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
            let mut delete = connection.prepare_cached(
                "DELETE FROM gone WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4",
            )?;
            let mut deleted = 0;
            for (topic, part, at, id) in &keys {
                deleted += delete.execute(params![topic, part, at, id.0])? as u64;
                changed.topic(*topic);
            }
            Ok(deleted)
        });
        forgotten += writes.send_and_wait(|answer| WriteCommand::Run(change, answer))?;
    }
}

/// Deletes the records of refused and evicted events once after limits, plugins or retention have changed,
/// because they may be accepted now. `rules` is a fingerprint of these settings. Plugins can change while
/// events are stored, and there may be a million rows, so the work is split into short writer commands.
pub(crate) fn set_rules_fingerprint(writes: &WriteQueue, rules: i64) -> Result<u64, StoreError> {
    let known = Box::new(move |connection: &Connection, _: &ChangeTracker| {
        let known: Option<i64> = connection
            .query_row("SELECT value FROM state WHERE name = 'rules'", [], |row| row.get(0))
            .optional()?;
        Ok(u64::from(known == Some(rules)))
    });
    if writes.send_and_wait(|answer| WriteCommand::Run(known, answer))? == 1 {
        return Ok(0);
    }
    let mut forgotten = 0;
    let reached = Arc::new(Mutex::new(Some((0, 0, 0, EventId([0; 32])))));
    while reached.lock().is_some() {
        let reached = Arc::clone(&reached);
        let slice = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
            let mut after = reached.lock();
            forget_refused(connection, changed, &mut after)
        });
        forgotten += writes.send_and_wait(|answer| WriteCommand::Run(slice, answer))?;
    }
    // Saved last, so that an interrupted run starts over at the next start.
    let done = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
        changed.all();
        let done = connection
            .execute("INSERT OR REPLACE INTO state (name, value) VALUES ('rules', ?1)", [rules])?;
        Ok(done as u64)
    });
    writes.send_and_wait(|answer| WriteCommand::Run(done, answer))?;
    Ok(forgotten)
}

/// Works for [`MAX_STEP_TIME`], starting after this row. Sets `after` to `None` at the end of the table.
fn forget_refused(
    connection: &Connection,
    changed: &ChangeTracker,
    after: &mut Option<Key>,
) -> rusqlite::Result<u64> {
    let mut next = connection.prepare_cached(
        "SELECT topic, part, created_at, id, cause & 15 FROM gone \
         WHERE (topic, part, created_at, id) > (?1, ?2, ?3, ?4) \
         ORDER BY topic, part, created_at, id LIMIT ?5",
    )?;
    let mut delete = connection.prepare_cached(
        "DELETE FROM gone WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4",
    )?;
    use DiscardReason::{Evicted, EvictedStranger, Refused};
    let started_at = Instant::now();
    let mut forgotten = 0;
    while let Some((topic, part, at, id)) = *after
        && started_at.elapsed() < MAX_STEP_TIME
    {
        let parameters = params![topic, part, at, id.0, STEP.cast_signed()];
        let rows = next.query_map(parameters, |row| {
            let key = (row.get(0)?, row.get(1)?, row.get(2)?, EventId(row.get(3)?));
            Ok((key, row.get::<_, i64>(4)?))
        })?;
        let rows: Vec<(Key, i64)> = rows.collect::<rusqlite::Result<_>>()?;
        for ((topic, part, at, id), cause) in &rows {
            if [Refused, Evicted, EvictedStranger].map(number).contains(cause) {
                forgotten += delete.execute(params![topic, part, at, id.0])? as u64;
                changed.topic(*topic);
            }
        }
        *after = rows.last().filter(|_| rows.len() as u64 == STEP).map(|(key, _)| *key);
    }
    Ok(forgotten)
}
