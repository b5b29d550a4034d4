//! Ids of verified events that are deliberately not stored, so that they are not fetched again and again.
//!
//! Removed events are recorded in the transaction that removes them; refused ones a little later, in batches.

mod pruning;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use nostr_gateway_pipeline::{Audience, DiscardReason, LocalReason, Placement};
use nostr_gateway_protocol::{Event, EventId, TopicName, VerifiedEvent, kinds::TopicPart};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, params};

pub(super) use pruning::{
    MAX_PER_TOPIC, drop_older, drop_oldest, forget_evicted, of_public_topics,
    set_rules_fingerprint, trim,
};

use super::{
    audience,
    memory::topic_versions::ChangeTracker,
    write::{
        name_ids::NameIds,
        queue::{WriteCommand, WriteQueue},
    },
};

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
