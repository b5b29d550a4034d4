//! Deletes discarded ids in short writer commands when there are too many.

use std::sync::Arc;

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::{TopicName, kinds::TopicPart};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, params};

use super::{ALL_TOPICS, NO_TOPIC, PRIVATE};
use crate::{
    events::totals,
    memory::topic_versions::ChangeTracker,
    write::queue::{WriteCommand, WriteQueue},
};

/// Limit on the rows of one topic. Beyond it the oldest are deleted, those of [`TopicPart::Rest`] first.
pub(crate) const MAX_PER_TOPIC: u64 = 1_000_000;
/// Rows deleted by one writer command.
const CHUNK: u64 = 2_000;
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
