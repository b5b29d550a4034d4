//! The table of events that wait for the operator's review, or for jobs of plugins.

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    Audience, Origin, Placement, StoreError,
    refetch::retry::StreamRetry,
    traits::store::review::{PendingReview, Queued, ReviewQueue, Waiting},
};
use nostr_gateway_protocol::{Event, EventId, Filter};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::{
    Store,
    events::{audience, discarded, event_rows, removed_private},
    files,
    memory::topic_versions::ChangeTracker,
    owners::deliveries,
    replicas::private_events,
    sending::kept_back,
    tables::stream_retries,
    write::queue::WriteCommand,
};

/// Limits of the queue for review: more than a person reviews.
const MAX_EVENTS: i64 = 2_000;
const MAX_BYTES: i64 = 16 << 20;
/// Limits of the queue for jobs. A source may use as much as it leaves free, so the first gets half, the second
/// a quarter, and a newcomer always finds room.
const MAX_JOB_EVENTS: i64 = 2 * MAX_EVENTS;
const MAX_JOB_BYTES: i64 = 2 * MAX_BYTES;
/// An author may use one of this many parts of the smaller limits.
const PARTS: i64 = 20;
/// With fewer free bytes, ordinary events no longer fit.
const MIN_FREE_BYTES: i64 = 64 << 10;

/// How much of the queue for review, or of that for jobs, is used.
pub(crate) struct QueueUse {
    pub is_for_jobs: bool,
    pub events: u64,
    /// For jobs: a source has used its share.
    pub is_full: bool,
    /// When its oldest event was received, in Unix seconds.
    pub oldest: u64,
}

impl Store {
    pub(crate) fn queue_review(&self, review: PendingReview, done: Queued) {
        if self.failing.is_disk_full() {
            return done(Err(StoreError::DiskFull));
        }
        self.memory.note_audience(review.placement.audience);
        // If the store is closed, the submitter sees that the answer was dropped.
        let _ = self.writes.send(WriteCommand::Run(
            Box::new(move |connection, changed| {
                insert(connection, changed, &review).map(u64::from)
            }),
            Box::new(|queued| done(queued.map(|count| count > 0))),
        ));
    }

    /// The queues that have events.
    pub(crate) async fn queue_use(&self) -> Result<Vec<QueueUse>, StoreError> {
        let sql = "SELECT is_for_jobs, sum(events), iif(is_for_jobs, \
                   sum(events) + max(events) >= ?3 OR sum(bytes) + max(bytes) > ?4, \
                   sum(events) >= ?1 OR sum(bytes) > ?2), min(oldest) FROM ( \
                   SELECT waiting IS NOT NULL AS is_for_jobs, count(*) AS events, total(bytes) AS bytes, \
                   min(received_at) AS oldest FROM review_queue GROUP BY 1, waiting ->> 'source') \
                   GROUP BY 1";
        let limits = [
            MAX_EVENTS,
            MAX_BYTES - MIN_FREE_BYTES,
            MAX_JOB_EVENTS,
            MAX_JOB_BYTES - MIN_FREE_BYTES,
        ];
        self.select(sql, limits, |row| {
            Ok(QueueUse {
                is_for_jobs: row.get(0)?,
                events: row.get::<_, i64>(1)?.cast_unsigned(),
                is_full: row.get(2)?,
                oldest: row.get::<_, i64>(3)?.cast_unsigned(),
            })
        })
        .await
    }

    /// The number of events that wait for each plugin, by the name under which it stores its data.
    pub async fn waiting_counts(&self) -> Result<Vec<(String, u32)>, StoreError> {
        let sql =
            "SELECT key, count(*) FROM review_queue, json_each(waiting, '$.jobs') GROUP BY key";
        self.select(sql, (), |row| row.try_into()).await
    }
}

/// Removes an event that the operator deletes, with the records of a stored one. Returns whether it was there.
pub(crate) fn remove_deleted(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<bool> {
    let Some(event) = remove_unstored(connection, id)? else { return Ok(false) };
    discarded::add_removed(connection, &event)?;
    discarded::end_hold(connection, changed, id)?;
    Ok(true)
}

/// Removes an event that will not be stored. If it is private, answers to it stay so.
fn remove_unstored(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<Event>> {
    let mut delete =
        connection.prepare_cached("DELETE FROM review_queue WHERE id = ?1 RETURNING *")?;
    let Some(PendingReview { event, placement, .. }) = delete.query_row([id.0], read).optional()?
    else {
        return Ok(None);
    };
    if placement.audience == Audience::Private && !placement.is_from_relay {
        removed_private::add_unstored(connection, &event, &placement)?;
    }
    Ok(Some(event))
}

/// Returns whether the event is in the queue now.
fn insert(
    connection: &Connection,
    changed: &ChangeTracker,
    review: &PendingReview,
) -> rusqlite::Result<bool> {
    let PendingReview { event, origin, .. } = review;
    if let Some(queued) = placement_of(connection, &event.id)? {
        let placement = merge(&queued, review);
        let topics = serde_json::json!(placement.topics).to_string();
        let audience = audience::encode(placement.audience, placement.is_from_relay);
        let mut update = connection.prepare_cached(
            "UPDATE review_queue SET audience = ?2, topics = ?3, origin = iif(?4, ?5, origin) WHERE id = ?1",
        )?;
        let was_local = matches!(queued.audience, Audience::Local(_));
        update.execute((event.id.0, audience, &topics, was_local, origin))?;
        let of_operator = || Waiting { needs_review: true, ..Waiting::default() };
        let mut waiting = waiting_of(connection, &event.id)?.unwrap_or_else(of_operator);
        let more = review.waiting.clone().unwrap_or_else(of_operator);
        waiting.jobs.extend(more.jobs);
        waiting.needs_review |= more.needs_review;
        set_waiting(connection, &event.id, &waiting)?;
        files::notes::add_held(connection, changed, review)?;
        return Ok(true);
    }
    let has_room = has_room(connection, review)?;
    if has_room {
        put(connection, changed, review)?;
    }
    Ok(has_room)
}

fn has_room(connection: &Connection, review: &PendingReview) -> rusqlite::Result<bool> {
    let PendingReview { event, origin, waiting, .. } = review;
    let new_bytes = event.json().len() as i64;
    let (events, bytes, author_events, author_bytes): (i64, i64, i64, i64) = connection
        .prepare_cached(
            "SELECT count(*), coalesce(sum(bytes), 0), coalesce(sum(pubkey = ?1), 0), \
             coalesce(sum(bytes * (pubkey = ?1)), 0) FROM review_queue WHERE (waiting IS NULL) = ?2",
        )?
        .query_row(params![event.pubkey.0, waiting.is_none()], |row| row.try_into())?;
    let author_has_room = author_events < MAX_EVENTS / PARTS && author_bytes < MAX_BYTES / PARTS;
    let Some(waiting) = waiting else {
        return Ok(author_has_room && events < MAX_EVENTS && bytes + new_bytes <= MAX_BYTES);
    };
    let (source_events, source_bytes): (i64, i64) = connection
        .prepare_cached(
            "SELECT count(*), coalesce(sum(bytes), 0) FROM review_queue WHERE waiting ->> 'source' = ?1",
        )?
        .query_row([waiting.source], |row| row.try_into())?;
    // One page of a backfill may be all by one author, and the stream slows down by itself.
    let is_from_stream = matches!(Origin::of_log_name(origin), Origin::Upstream { .. });
    Ok((author_has_room || is_from_stream)
        && events + source_events < MAX_JOB_EVENTS
        && bytes + source_bytes + new_bytes <= MAX_JOB_BYTES)
}

/// Adds an event whatever the limits are, unless it is in the queue.
pub(crate) fn put(
    connection: &Connection,
    changed: &ChangeTracker,
    review: &PendingReview,
) -> rusqlite::Result<()> {
    let PendingReview { event, reason, origin, placement, received_at, is_trusted, waiting } =
        review;
    let sql = "INSERT OR IGNORE INTO review_queue VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)";
    connection.prepare_cached(sql)?.execute((
        event.id.0,
        event.pubkey.0,
        event.json().len() as i64,
        received_at.cast_signed(),
        reason,
        origin,
        serde_json::json!(placement.topics).to_string(),
        audience::encode(placement.audience, placement.is_from_relay),
        &**event.json(),
        placement.writer.map(|writer| writer.0),
        waiting.as_ref().map(|waiting| serde_json::json!(waiting).to_string()),
        is_trusted,
    ))?;
    private_events::add_if_secret(connection, changed, event, placement)?;
    files::notes::add_held(connection, changed, review)
}

/// Makes an event that waits for jobs wait for the operator afterwards.
pub(crate) fn require_review(connection: &Connection, id: &EventId) -> rusqlite::Result<()> {
    match waiting_of(connection, id)? {
        Some(waiting) => set_waiting(connection, id, &Waiting { needs_review: true, ..waiting }),
        None => Ok(()),
    }
}

fn waiting_of(connection: &Connection, id: &EventId) -> rusqlite::Result<Option<Waiting>> {
    let mut select = connection.prepare_cached("SELECT waiting FROM review_queue WHERE id = ?1")?;
    Ok(select.query_row([id.0], waiting).optional()?.flatten())
}

fn waiting(row: &Row<'_>) -> rusqlite::Result<Option<Waiting>> {
    Ok(row.get_ref("waiting")?.as_str_or_null()?.and_then(|json| serde_json::from_str(json).ok()))
}

fn set_waiting(connection: &Connection, id: &EventId, waiting: &Waiting) -> rusqlite::Result<()> {
    let json = (!waiting.jobs.is_empty()).then(|| serde_json::json!(waiting).to_string());
    connection.execute("UPDATE review_queue SET waiting = ?2 WHERE id = ?1", (id.0, json)).map(drop)
}

/// The placement after a further copy, which adds its topics. The pipeline has already kept a private event
/// from becoming public. A public one has not left yet, so a client can still send it to a private topic instead.
fn merge(queued: &Placement, copy: &PendingReview) -> Placement {
    let (origin, mut merged) = (Origin::of_log_name(&copy.origin), copy.placement.clone());
    match (queued.audience, merged.audience) {
        (_, Audience::Local(_)) => return queued.clone(),
        (Audience::Public, Audience::Private) if origin.is_explicit() && !queued.is_from_relay => {
            return merged;
        }
        (Audience::Public, _) => merged.audience = Audience::Public,
        _ => {}
    }
    let more = queued.topics.iter().filter(|topic| !copy.placement.topics.contains(topic));
    merged.topics.extend(more.cloned());
    merged
}

/// Takes a client's public event out of its topics, because it was also meant for a private one.
pub(crate) fn isolate_unpublished(connection: &Connection, id: &EventId) -> rusqlite::Result<()> {
    let is_unpublished =
        |queued: Placement| queued.audience == Audience::Public && !queued.is_from_relay;
    if placement_of(connection, id)?.is_some_and(is_unpublished) {
        let sql = "UPDATE review_queue SET audience = ?2, topics = '[]' WHERE id = ?1";
        connection.prepare_cached(sql)?.execute((id.0, audience::ISOLATED))?;
    }
    Ok(())
}

/// Where an event in the queue goes if it is approved.
pub(crate) fn placement_of(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Option<Placement>> {
    let sql =
        "SELECT audience, writer, topics, origin, json ->> 'kind' FROM review_queue WHERE id = ?1";
    connection.prepare_cached(sql)?.query_row([id.0], |row| placement(row, row.get(4)?)).optional()
}

/// Like [`placement_of`], only for a private event that has not come from a relay in the first place. The origin tells
/// that, because [`Placement::is_from_relay`] is also set by a relay's later copy.
pub(crate) fn private_placement_of(
    connection: &Connection,
    id: &EventId,
) -> rusqlite::Result<Option<Placement>> {
    let Some(held) = placement_of(connection, id)? else { return Ok(None) };

    let mut select = connection.prepare_cached("SELECT origin FROM review_queue WHERE id = ?1")?;
    let origin: String = select.query_row([id.0], |row| row.get(0))?;
    let came_from_relay = matches!(Origin::of_log_name(&origin), Origin::Upstream { .. });
    Ok((held.audience == Audience::Private && !came_from_relay).then_some(held))
}

fn placement(row: &Row<'_>, kind: u16) -> rusqlite::Result<Placement> {
    let mut placement = audience::placement(row.get("audience")?, kind, row.get("writer")?);
    placement.topics = serde_json::from_str(row.get_ref("topics")?.as_str()?).unwrap_or_default();
    // What others have delivered in public is known to them.
    let is_delivered = !Origin::of_log_name(row.get_ref("origin")?.as_str()?).is_explicit();
    placement.is_from_relay |= is_delivered && placement.audience == Audience::Public;
    Ok(placement)
}

pub(crate) fn read(row: &Row<'_>) -> rusqlite::Result<PendingReview> {
    let event = event_rows::parse(row.get_ref("json")?.as_str()?)?;
    Ok(PendingReview {
        placement: placement(row, event.kind)?,
        reason: row.get("reason")?,
        origin: row.get("origin")?,
        received_at: row.get::<_, i64>("received_at")?.cast_unsigned(),
        // A restore may set aside a database of an earlier format.
        is_trusted: row.get("is_trusted").unwrap_or(false),
        waiting: waiting(row)?,
        event,
    })
}

impl ReviewQueue for Store {
    fn pending(
        &self,
        id: Option<EventId>,
    ) -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>> {
        let sql = match id {
            Some(_) => "SELECT * FROM review_queue WHERE id = ?1",
            None => "SELECT * FROM review_queue WHERE waiting IS ?1 ORDER BY rowid",
        };
        self.select(sql, [id.map(|id| id.0)], read).boxed()
    }

    fn awaited_jobs(&self) -> BoxFuture<'_, Result<Vec<(String, String)>, StoreError>> {
        let sql = "SELECT DISTINCT key, value FROM review_queue, json_each(waiting, '$.jobs')";
        self.select(sql, (), |row| row.try_into()).boxed()
    }

    fn waiting_for(
        &self,
        plugin: &str,
        job: &str,
    ) -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>> {
        let sql = "SELECT * FROM review_queue WHERE rowid IN (SELECT rowid FROM review_queue \
                   INDEXED BY review_queue_by_author WHERE waiting ->> ?1 = ?2) ORDER BY rowid LIMIT 100";
        self.select(sql, [format!("$.jobs.\"{plugin}\""), job.to_owned()], read).boxed()
    }

    fn end_wait(
        &self,
        id: EventId,
        plugin: String,
        needs_review: bool,
    ) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.change(move |connection| {
            let Some(mut waiting) = waiting_of(connection, &id)? else { return Ok(0) };
            waiting.jobs.remove(&plugin);
            waiting.needs_review |= needs_review;
            if waiting.jobs.is_empty() && !waiting.needs_review {
                return Ok(1);
            }
            set_waiting(connection, &id, &waiting).map(|()| 0)
        })
        .map_ok(|count| count > 0)
        .boxed()
    }

    fn record_stream_refusal(
        &self,
        id: EventId,
        plugin: String,
        retry: StreamRetry,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        self.change(move |connection| stream_retries::record(connection, &id, &plugin, retry))
            .map_ok(drop)
            .boxed()
    }

    fn retry_stream_refusals(
        &self,
        plugin: String,
        filter: Filter,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        self.make_stream_refusals_due(plugin, filter).boxed()
    }

    fn running_since(&self, since: u64) -> BoxFuture<'_, Result<u64, StoreError>> {
        self.downtimes().map_ok(move |downtimes| downtimes.running_since(since)).boxed()
    }

    fn end_approved(&self, id: EventId) -> BoxFuture<'_, Result<(), StoreError>> {
        let ended = self.writes.change(move |connection, changed| {
            kept_back::end(connection, changed, "item = ?1 AND cause = 'review'", [id.0])?;
            deliveries::restart(connection, &id)?;
            connection.execute("DELETE FROM review_queue WHERE id = ?1", [id.0])
        });
        ended.map_ok(drop).boxed()
    }

    fn dismiss(&self, id: EventId) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.change(move |connection| Ok(usize::from(remove_unstored(connection, &id)?.is_some())))
            .map_ok(|count| count > 0)
            .boxed()
    }
}
