//! Ids of verified events that are deliberately not stored, so that they are not fetched again and again.
//!
//! Removed events are recorded in the transaction that removes them; refused ones a little later, in batches.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Audience, DiscardReason, LocalReason, Placement, StoreError};
use nostr_gateway_protocol::{Event, EventId, TopicName, VerifiedEvent, kinds::TopicPart};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    audience,
    memory::topic_versions::ChangeTracker,
    totals,
    write::{
        name_ids::NameIds,
        queue::{WriteCommand, WriteQueue},
    },
};

/// Limit on the rows of one topic. Beyond it the oldest are deleted, those of [`TopicPart::Rest`] first.
pub(super) const MAX_PER_TOPIC: u64 = 1_000_000;
/// Rows deleted by one writer command.
const CHUNK: u64 = 2_000;
/// Maximum time of one cleanup command while events wait, and rows between two clock reads.
const MAX_STEP_TIME: Duration = Duration::from_millis(2);
const STEP: u64 = 100;
/// Limit on refused events that wait to be recorded.
const QUEUE_LEN: usize = 10_000;

/// The value in the column `cause`.
const fn number(gone: DiscardReason) -> i64 {
    match gone {
        DiscardReason::Refused => 1,
        DiscardReason::Banned => 2,
        DiscardReason::Replaced => 3,
        DiscardReason::Deleted => 4,
        DiscardReason::Vanished => 5,
        DiscardReason::Evicted => 6,
        DiscardReason::Removed => 7,
        DiscardReason::EvictedStranger => 8,
    }
}

/// Used as topic id for events that the operator deleted, whatever their topics. Real ids start at 1.
const ALL_TOPICS: i64 = 0;
/// Used as topic id for evicted events that were fetched outside any topic. Negative ids are accounts in `totals`.
const NO_TOPIC: i64 = i64::MAX;
/// Limit on its rows. It is low because no topic's budget trims them.
const MAX_WITHOUT_TOPIC: u64 = 100_000;
/// The cause that a change of the operator's rules can revoke.
pub(super) const BANNED: i64 = number(DiscardReason::Banned);
/// Added to the cause if the event was only in private topics.
const PRIVATE: i64 = 16;

/// Members of a topic may learn only of rows with a lower cause than this, because a public topic may have
/// been private once.
pub(super) const fn visible_causes(topic_is_private: bool) -> i64 {
    if topic_is_private { i64::MAX } else { PRIVATE }
}

/// Records that an event is not stored, in one topic with a known id.
pub(super) fn add(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    event: &Event,
    is_private: bool,
    gone: DiscardReason,
) -> rusqlite::Result<()> {
    let cause = number(gone) + if is_private { PRIVATE } else { 0 };
    insert(
        connection,
        changed,
        topic,
        TopicPart::of(event.kind),
        event.created_at,
        &event.id,
        cause,
    )
}

fn insert(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    part: TopicPart,
    created_at: u64,
    id: &EventId,
    cause: i64,
) -> rusqlite::Result<()> {
    // An event that arrives again in public is no longer confidential.
    let inserted = connection
        .prepare_cached(
            "INSERT INTO gone (topic, part, created_at, id, cause) VALUES (?1, ?2, ?3, ?4, ?5) \
             ON CONFLICT DO UPDATE SET cause = excluded.cause \
             WHERE cause >= 16 AND excluded.cause < 16",
        )?
        .execute(params![topic, part.number(), created_at.cast_signed(), id.0, cause])?;
    if inserted > 0 {
        changed.topic(topic);
    }
    Ok(())
}

/// Records an event that the operator deletes, for all topics and for events without one.
pub(super) fn add_removed(connection: &Connection, event: &Event) -> rusqlite::Result<()> {
    add_outside_topics(connection, ALL_TOPICS, event, DiscardReason::Removed)
}

fn add_outside_topics(
    connection: &Connection,
    reserved: i64,
    event: &Event,
    gone: DiscardReason,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "INSERT OR IGNORE INTO gone (topic, part, created_at, id, cause) \
             VALUES (?1, ?2, ?3, ?4, ?5)",
        )?
        .execute(params![
            reserved,
            TopicPart::of(event.kind).number(),
            event.created_at.cast_signed(),
            event.id.0,
            number(gone)
        ])?;
    Ok(())
}

/// Whether the operator deleted this event.
pub(super) fn is_removed(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    connection
        .prepare_cached(
            "SELECT 1 FROM gone INDEXED BY gone_by_id \
             WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND topic = ?3",
        )?
        .exists(params![&id.0[..8], id.0, ALL_TOPICS])
}

/// Deletes the record of an operator's deletion, because the event is stored again.
pub(super) fn forget_removed(connection: &Connection, event: &Event) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "DELETE FROM gone WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4",
        )?
        .execute(params![
            ALL_TOPICS,
            TopicPart::of(event.kind).number(),
            event.created_at.cast_signed(),
            event.id.0
        ])?;
    Ok(())
}

/// The ids for which [`is_removed`] is true, in index order.
pub(super) const REMOVED_IDS: &str = "SELECT substr(id, 1, 8) FROM gone WHERE topic = 0";

/// Records a stored event that is about to be removed, in all of its topics. The caller marks these topics as
/// changed.
pub(super) fn add_row(
    connection: &Connection,
    row: i64,
    event: &Event,
    gone: DiscardReason,
) -> rusqlite::Result<()> {
    let audience = audience::of_row(connection, row)?;
    if gone == DiscardReason::Evicted && audience == Audience::Local(LocalReason::Fetched) {
        add_outside_topics(connection, NO_TOPIC, event, gone)?;
    }
    let private = if audience.is_private() { PRIVATE } else { 0 };
    connection
        .prepare_cached(
            "INSERT OR IGNORE INTO gone (topic, part, created_at, id, cause) \
             SELECT topic, ?3, ?1, ?4, ?5 + ?6 FROM memberships \
             WHERE topic IN (SELECT topic FROM topics) AND created_at = ?1 AND event = ?2",
        )?
        .execute(params![
            event.created_at.cast_signed(),
            row,
            TopicPart::of(event.kind).number(),
            event.id.0,
            number(gone),
            private
        ])?;
    Ok(())
}

/// Whether an event was discarded from a public topic for a reason that holds for known authors, too, or
/// evicted without a topic.
pub(super) fn is_unwanted(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    connection
        .prepare_cached(
            "SELECT 1 FROM gone INDEXED BY gone_by_id \
             WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND cause < ?3 AND topic <> ?4",
        )?
        .exists(params![&id.0[..8], id.0, number(DiscardReason::EvictedStranger), ALL_TOPICS])
}

/// Where an event was that is no longer stored.
pub(super) fn former_placement(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Option<Placement>> {
    let mut statement = connection.prepare_cached(
        "SELECT topics.name, gone.cause < ?3 FROM gone INDEXED BY gone_by_id \
         JOIN topics ON topics.topic = gone.topic WHERE substr(gone.id, 1, 8) = ?1 AND gone.id = ?2",
    )?;
    let mut rows = statement.query(params![&id.0[..8], id.0, PRIVATE])?;
    let (mut public, mut private) = (Vec::new(), Vec::new());
    while let Some(row) = rows.next()? {
        let topics = if row.get(1)? { &mut public } else { &mut private };
        topics.extend(TopicName::new(&row.get::<_, String>(0)?).ok());
    }
    Ok(match (public.is_empty(), private.is_empty()) {
        (false, _) => Some(Placement::new(Audience::Public, public)),
        (true, false) => Some(Placement::private(private)),
        (true, true) => None,
    })
}

struct Refused {
    topic: TopicName,
    part: TopicPart,
    created_at: u64,
    id: EventId,
    cause: i64,
}

/// Refused events that wait to be recorded.
#[derive(Default)]
pub(super) struct DiscardQueue(Arc<Queue>);

#[derive(Default)]
struct Queue {
    pending: Mutex<Vec<Refused>>,
    /// A writer command to record them is queued.
    ordered: AtomicBool,
}

impl DiscardQueue {
    /// Queues an event without blocking. Each topic comes with whether it is private.
    pub fn add(
        &self,
        writes: &WriteQueue,
        event: &VerifiedEvent,
        topics: impl ExactSizeIterator<Item = (TopicName, bool)>,
        why: DiscardReason,
    ) {
        let queue = &self.0;
        {
            let mut pending = queue.pending.lock();
            if pending.len() + topics.len() > QUEUE_LEN {
                return;
            }
            pending.extend(topics.map(|(topic, is_private)| Refused {
                topic,
                part: TopicPart::of(event.kind),
                created_at: event.created_at,
                id: event.id,
                cause: number(why) + if is_private { PRIVATE } else { 0 },
            }));
        }
        if queue.ordered.swap(true, Ordering::AcqRel) {
            return;
        }
        let taken = queue.clone();
        let change = Box::new(move |connection: &Connection, changed: &ChangeTracker| {
            taken.ordered.store(false, Ordering::Release);
            let pending = std::mem::take(&mut *taken.pending.lock());
            let mut topics = NameIds::topics();
            for refused in pending {
                let Refused { topic, part, created_at, id, cause } = refused;
                let topic = topics.get_or_insert(connection, topic.as_str())?;
                insert(connection, changed, topic, part, created_at, &id, cause)?;
            }
            Ok(0)
        });
        // Do not wait for a busy writer: the next refusal tries again.
        if !writes.try_send(WriteCommand::Run(change, Box::new(|_| {}))) {
            queue.ordered.store(false, Ordering::Release);
        }
    }
}

/// The given ids that were discarded from the topic.
pub(super) fn find(
    connection: &Connection,
    topic: i64,
    is_private: bool,
    ids: &[EventId],
) -> rusqlite::Result<Vec<(u64, EventId)>> {
    let mut statement = connection.prepare_cached(
        "SELECT created_at FROM gone INDEXED BY gone_by_id \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND topic = ?3 AND cause < ?4",
    )?;
    let mut found = Vec::new();
    for id in ids {
        let parameters = params![&id.0[..8], id.0, topic, visible_causes(is_private)];
        let at: Option<i64> = statement.query_row(parameters, |row| row.get(0)).optional()?;
        found.extend(at.map(|at| (at.cast_unsigned(), *id)));
    }
    Ok(found)
}

/// Deletes the oldest rows of topics that have too many. Returns the number of rows left in all topics.
pub(super) fn trim(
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
pub(super) fn of_public_topics(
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
pub(super) fn drop_oldest(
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
pub(super) fn drop_older(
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
pub(super) fn forget_evicted(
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
pub(super) fn set_rules_fingerprint(writes: &WriteQueue, rules: i64) -> Result<u64, StoreError> {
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
