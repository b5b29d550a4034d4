//! Ids of verified events that are deliberately not stored, so that they are not fetched again and again.
//!
//! Removed events are recorded in the transaction that removes them; refused ones a little later, in batches.
//!
//! Reconciliation counts these ids as present, unless their row is *wanted*. That is so after a failure, once a
//! refusal has ended ([`release`]), and for a removed event that is obsolete: a neighbor that still has it then
//! sends it once, and is answered with the request or the newer version.

mod pruning;
mod queue;
pub(crate) mod release;
mod tally;

use nostr_gateway_pipeline::{
    Audience, DiscardReason, LocalReason, Placement, refetch::retry::Discard,
};
use nostr_gateway_protocol::{Event, EventId, TopicName, kinds::TopicPart};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension, params};

use super::audience;
use crate::{
    memory::{bloom::prefix, topic_versions::ChangeTracker},
    replicas::IS_REPLICA_TOPIC,
};

pub(crate) use pruning::{MAX_PER_TOPIC, drop_older, drop_oldest, of_public_topics, trim};
pub(crate) use queue::{DiscardQueue, Refused};
pub(crate) use release::{forget_evicted, set_rules_fingerprint};
pub use tally::Tally;
pub(crate) use tally::TallyCache;

/// The pauses before an event is fetched again that a plugin did not accept. The last one repeats.
const PAUSES_S: [u64; 9] = [5, 10, 15, 15, 60, 600, 7_200, 86_400, 7 * 86_400];
/// Strangers skip the short ones, which give plugins time to notice a new follow.
const FIRST_STEP_OF_STRANGERS: u8 = 4;

/// In the order of their values in the column `cause`, from 1. Only append.
const REASONS: [DiscardReason; 12] = {
    use DiscardReason::*;
    [
        Refused,
        Banned,
        Superseded,
        Deleted,
        Vanished,
        Evicted,
        Removed,
        EvictedStranger,
        Rejected,
        RateLimited,
        Failed,
        Held,
    ]
};

pub(crate) fn number(reason: DiscardReason) -> i64 {
    (1..).zip(REASONS).find(|(_, other)| *other == reason).map_or(0, |(number, _)| number)
}

fn reason_of(cause: i64) -> DiscardReason {
    let found = (1..).zip(REASONS).find(|(number, _)| *number == cause % PRIVATE);
    found.map_or(DiscardReason::Refused, |(_, reason)| reason)
}

const fn is_retried(reason: DiscardReason) -> bool {
    matches!(reason, DiscardReason::Rejected | DiscardReason::RateLimited | DiscardReason::Failed)
}

const fn is_obsolete(reason: DiscardReason) -> bool {
    matches!(reason, DiscardReason::Superseded | DiscardReason::Deleted | DiscardReason::Vanished)
}

/// Used as topic id for events that the operator deleted, whatever their topics. Real ids start at 1.
const ALL_TOPICS: i64 = 0;
/// Used as topic id for events that were fetched outside any topic. Negative ids are accounts in `totals`.
const NO_TOPIC: i64 = i64::MAX;
/// Added to the cause if the event was only in private topics.
const PRIVATE: i64 = 16;

/// Members of a topic may learn only of rows with a lower cause than this, because a public topic may have
/// been private once.
pub(crate) const fn visible_causes(topic_is_private: bool) -> i64 {
    if topic_is_private { i64::MAX } else { PRIVATE }
}

/// What is saved of a discarded event.
pub(crate) struct Record {
    part: TopicPart,
    created_at: i64,
    id: EventId,
    author: i64,
    reason: DiscardReason,
    is_private: bool,
    plugin: Option<String>,
    bytes: u32,
    is_queried: bool,
    first_step: u8,
}

impl Record {
    pub fn new(event: &Event, discard: &Discard, is_private: bool, is_stranger: bool) -> Self {
        Self {
            part: TopicPart::of(event.kind),
            created_at: event.created_at.cast_signed(),
            id: event.id,
            author: prefix(&event.pubkey.0).cast_signed(),
            reason: discard.reason,
            is_private,
            plugin: discard.plugin.clone(),
            bytes: u32::try_from(event.json().len()).unwrap_or(u32::MAX),
            is_queried: discard.is_queried,
            first_step: if is_stranger { FIRST_STEP_OF_STRANGERS } else { 0 },
        }
    }
}

/// Records that an arriving event is not stored, in one topic with a known id.
pub(crate) fn add(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    event: &Event,
    is_private: bool,
    reason: DiscardReason,
) -> rusqlite::Result<()> {
    let record = Record::new(event, &Discard::new(None, reason), is_private, true);
    insert(connection, changed, topic, &record)
}

fn insert(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    record: &Record,
) -> rusqlite::Result<()> {
    let Record { part, created_at, id, author, reason, ref plugin, bytes, is_queried, .. } =
        *record;
    let before: Option<(i64, u8, bool)> = connection
        .prepare_cached(
            "SELECT cause, step, wanted AND retry_at IS NULL FROM gone \
             WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4",
        )?
        .query_row((topic, part.number(), created_at, id.0), |row| row.try_into())
        .optional()?;
    let (old_cause, step, was_released) = before.unwrap_or((PRIVATE, 0, true));
    // An event that has arrived in public is no longer confidential.
    let cause = number(reason) + if record.is_private { old_cause & PRIVATE } else { 0 };
    if cause == old_cause && !was_released {
        return Ok(());
    }
    let (mut step, mut retry_at) = (step.max(record.first_step), None);
    if is_retried(reason) {
        let pause = PAUSES_S[usize::from(step).min(PAUSES_S.len() - 1)];
        // Rounded, so that many events share one retry.
        let at = (unix_now() + pause).next_multiple_of((pause / 4).min(3_600));
        changed.next_retry.set(changed.next_retry.get().into_iter().chain([at]).min());
        (step, retry_at) = (step.saturating_add(1), Some(at.cast_signed()));
    } else {
        step = 0;
    }
    let is_wanted = matches!(reason, DiscardReason::RateLimited | DiscardReason::Failed);
    connection
        .prepare_cached(
            "INSERT INTO gone (topic, part, created_at, id, cause, author, wanted, plugin, bytes, \
             queried, step, retry_at) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12) \
             ON CONFLICT DO UPDATE SET cause = ?5, author = ?6, wanted = ?7, plugin = ?8, bytes = ?9, \
             queried = queried OR ?10, step = ?11, retry_at = ?12",
        )?
        .execute(params![
            topic, part.number(), created_at, id.0, cause, author, is_wanted, plugin, bytes,
            is_queried, step, retry_at
        ])?;
    changed.topic(topic);
    Ok(())
}

/// Deletes the record of an event that enters the topic after all.
pub(crate) fn forget_stored(
    connection: &Connection,
    changed: &ChangeTracker,
    topic: i64,
    event: &Event,
) -> rusqlite::Result<()> {
    let key =
        (topic, TopicPart::of(event.kind).number(), event.created_at.cast_signed(), event.id.0);
    // Reading first is cheaper, because a deletion prepares for the table's trigger.
    let sql = "SELECT 1 FROM gone WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4";
    if connection.prepare_cached(sql)?.exists(key)? {
        let sql = "DELETE FROM gone WHERE topic = ?1 AND part = ?2 AND created_at = ?3 AND id = ?4";
        connection.prepare_cached(sql)?.execute(key)?;
        changed.has_revoked.set(true);
    }
    Ok(())
}

/// Deletes the records of a version that was replaced in private topics, and is stored after all, because it has
/// arrived with a wider audience. It is then fetched for these topics, too.
pub(crate) fn forget_replaced(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
) -> rusqlite::Result<()> {
    let mut delete = connection.prepare_cached(
        "DELETE FROM gone INDEXED BY gone_by_id \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND cause & 15 = ?3 RETURNING topic",
    )?;
    let values = (&event.id.0[..8], event.id.0, number(DiscardReason::Superseded));
    for topic in delete.query_map(values, |row| row.get(0))? {
        let topic = topic?;
        changed.topic(topic);
        changed.release_topic(topic, event.created_at);
        changed.has_revoked.set(true);
    }
    Ok(())
}

/// Records an event that the operator deletes, for all topics and for events without one.
pub(crate) fn add_removed(connection: &Connection, event: &Event) -> rusqlite::Result<()> {
    add_outside_topics(connection, ALL_TOPICS, event, DiscardReason::Removed)
}

/// Changes the cause in the topics that have delivered a held event, because the operator deletes it.
pub(crate) fn end_hold(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<()> {
    let mut update = connection.prepare_cached(
        "UPDATE gone INDEXED BY gone_by_id SET cause = cause - ?3 + ?4, plugin = NULL \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND cause & 15 = ?3 RETURNING topic",
    )?;
    let values = (&id.0[..8], id.0, number(DiscardReason::Held), number(DiscardReason::Removed));
    for topic in update.query_map(values, |row| row.get(0))? {
        changed.topic(topic?);
    }
    Ok(())
}

/// Deletes the records of a held event, so that it is fetched from a peer that has it.
pub(crate) fn forget_held(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<()> {
    let mut delete = connection.prepare_cached(
        "DELETE FROM gone INDEXED BY gone_by_id \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND cause & 15 = ?3",
    )?;
    delete.execute((&id.0[..8], id.0, number(DiscardReason::Held)))?;
    changed.has_revoked.set(true);
    Ok(())
}

fn add_outside_topics(
    connection: &Connection,
    reserved: i64,
    event: &Event,
    gone: DiscardReason,
) -> rusqlite::Result<()> {
    connection
        .prepare_cached(
            "INSERT INTO gone (topic, part, created_at, id, cause, author) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6) \
             ON CONFLICT DO UPDATE SET cause = ?5, wanted = 0, step = 0, retry_at = NULL",
        )?
        .execute(params![
            reserved,
            TopicPart::of(event.kind).number(),
            event.created_at.cast_signed(),
            event.id.0,
            number(gone),
            prefix(&event.pubkey.0).cast_signed()
        ])?;
    Ok(())
}

/// Whether the operator deleted this event.
pub(crate) fn is_removed(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    connection
        .prepare_cached(
            "SELECT 1 FROM gone INDEXED BY gone_by_id \
             WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND topic = ?3",
        )?
        .exists(params![&id.0[..8], id.0, ALL_TOPICS])
}

/// Deletes the record of an operator's deletion, because the event is stored again. Returns whether there was one.
pub(crate) fn forget_removed(connection: &Connection, id: &EventId) -> rusqlite::Result<bool> {
    let mut delete = connection.prepare_cached(
        "DELETE FROM gone INDEXED BY gone_by_id WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND topic = ?3",
    )?;
    Ok(delete.execute(params![&id.0[..8], id.0, ALL_TOPICS])? > 0)
}

/// Records the operator's deletion of an event that this gateway has not seen.
pub(crate) fn add_removed_id(connection: &Connection, id: &EventId) -> rusqlite::Result<()> {
    let (part, cause) = (TopicPart::Rest.number(), number(DiscardReason::Removed));
    let sql = "INSERT INTO gone (topic, part, created_at, id, cause) VALUES (?1, ?2, ?3, ?4, ?5)";
    let values = params![ALL_TOPICS, part, unix_now().cast_signed(), id.0, cause];
    connection.prepare_cached(sql)?.execute(values).map(drop)
}

/// Lets peers deliver an event again that the operator has deleted, because another replica stores it again.
pub(crate) fn release_removed(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<()> {
    changed.all();
    let is_removed = "substr(id, 1, 8) = ?1 AND id = ?2 AND cause & 15 = ?3";
    let values = (&id.0[..8], id.0, number(DiscardReason::Removed));
    release::forget(connection, changed, is_removed, values).map(drop)
}

/// An SQL condition: a request has taken the event from a topic of replicas. [`of_deleted`] gives its values.
const IS_DELETED_AT_REPLICAS: &str = "substr(id, 1, 8) = ?1 AND id = ?2 AND cause & 15 IN (?3, ?4) \
     AND EXISTS (SELECT 1 FROM state WHERE name = 'replicas/' || gone.topic)";

fn of_deleted(id: &EventId) -> (&[u8], [u8; 32], i64, i64) {
    (&id.0[..8], id.0, number(DiscardReason::Deleted), number(DiscardReason::Vanished))
}

/// Whether a request to delete or vanish has taken this event from the replicas.
pub(crate) fn was_deleted_at_replicas(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<bool> {
    let sql = format!("SELECT 1 FROM gone INDEXED BY gone_by_id WHERE {IS_DELETED_AT_REPLICAS}");
    connection.prepare_cached(&sql)?.exists(of_deleted(id))
}

/// Lets replicas deliver such an event again. A tombstone that is left still refuses it.
pub(crate) fn release_deleted(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<()> {
    changed.all();
    release::forget(connection, changed, IS_DELETED_AT_REPLICAS, of_deleted(id)).map(drop)
}

/// The ids for which [`is_removed`] is true, in index order.
pub(crate) const REMOVED_IDS: &str = "SELECT substr(id, 1, 8) FROM gone WHERE topic = 0";

/// Records a stored event that is about to be removed, in all of its topics. The caller marks these topics as
/// changed.
pub(crate) fn add_row(
    connection: &Connection,
    row: i64,
    event: &Event,
    gone: DiscardReason,
) -> rusqlite::Result<()> {
    let audience = audience::of_row(connection, row)?;
    if matches!(gone, DiscardReason::Evicted | DiscardReason::Banned)
        && audience == Audience::Local(LocalReason::Fetched)
    {
        add_outside_topics(connection, NO_TOPIC, event, gone)?;
    }
    let private = if audience.is_private() { PRIVATE } else { 0 };
    connection
        .prepare_cached(
            "INSERT OR IGNORE INTO gone (topic, part, created_at, id, cause, author, wanted) \
             SELECT topic, ?3, ?1, ?4, ?5 + ?6, ?7, ?8 FROM memberships \
             WHERE topic IN (SELECT topic FROM topics) AND created_at = ?1 AND event = ?2",
        )?
        .execute(params![
            event.created_at.cast_signed(),
            row,
            TopicPart::of(event.kind).number(),
            event.id.0,
            number(gone),
            private,
            prefix(&event.pubkey.0).cast_signed(),
            is_obsolete(gone)
        ])?;
    Ok(())
}

/// Whether a query should skip an event, because it was discarded in public for a reason that still holds, also
/// for known authors.
pub(crate) fn is_unwanted(
    connection: &Connection,
    id: &EventId,
    skips_evicted: bool,
) -> rusqlite::Result<bool> {
    let mut select = connection.prepare_cached(
        "SELECT cause FROM gone INDEXED BY gone_by_id \
         WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND cause < ?3 AND topic <> ?4 AND NOT wanted",
    )?;
    for cause in
        select.query_map(params![&id.0[..8], id.0, PRIVATE, ALL_TOPICS], |row| row.get(0))?
    {
        match reason_of(cause?) {
            DiscardReason::EvictedStranger => {}
            DiscardReason::Evicted if !skips_evicted => {}
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// The [`prefix`] of a discarded event's author, if it was saved.
pub(crate) fn author_of(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<u64>> {
    connection
        .prepare_cached(
            "SELECT author FROM gone INDEXED BY gone_by_id \
             WHERE substr(id, 1, 8) = ?1 AND id = ?2 AND author NOT NULL",
        )?
        .query_row(params![&id.0[..8], id.0], |row| row.get(0).map(i64::cast_unsigned))
        .optional()
}

/// Where an event was that is no longer stored. A topic of replicas has events of all audiences, so it tells nothing.
pub(crate) fn former_placement(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Option<Placement>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT topics.name, gone.cause < ?3 FROM gone INDEXED BY gone_by_id \
         JOIN topics ON topics.topic = gone.topic \
         WHERE substr(gone.id, 1, 8) = ?1 AND gone.id = ?2 AND NOT {IS_REPLICA_TOPIC}"
    ))?;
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

/// The given ids that were discarded from the topic.
pub(crate) fn find(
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
