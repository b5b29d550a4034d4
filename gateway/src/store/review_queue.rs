//! The table of events that wait for the operator's review.

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use rusqlite::{Connection, params};

use super::{
    Store,
    write::{queue::WriteCommand, remove},
};
use crate::{
    pipeline::{
        StoreError,
        review::{PendingReview, Queued, ReviewQueue},
    },
    protocol::EventId,
};

/// Limits of the queue: more than a person reviews, and one author cannot fill it.
const MAX_EVENTS: i64 = 2_000;
const MAX_BYTES: i64 = 16 << 20;
/// An author may use one of this many parts.
const PARTS: i64 = 20;

impl Store {
    pub(super) fn queue_review(&self, review: PendingReview, done: Queued) {
        if self.failing.is_disk_full() {
            return done(Err(StoreError(StoreError::DISK_FULL.to_owned())));
        }
        // If the store is closed, the submitter sees that the answer was dropped.
        let _ = self.writes.send(WriteCommand::Run(
            Box::new(move |connection, _| insert(connection, &review).map(u64::from)),
            Box::new(|queued| done(queued.map(|count| count > 0))),
        ));
    }
}

/// Returns whether the event is in the queue now.
fn insert(connection: &Connection, review: &PendingReview) -> rusqlite::Result<bool> {
    let PendingReview { event, reason, origin, topics, private, received_at } = review;
    let topics = serde_json::json!(topics).to_string();
    // A further arrival adds its topics. Those of a local copy do not count beside a real publication.
    let mut merge = connection.prepare_cached(
        "UPDATE review_queue SET private = private AND (?4 OR ?2 GLOB 'local/*'), \
         origin = iif(origin GLOB 'local/*', ?2, origin), \
         topics = (SELECT json_group_array(value) FROM ( \
             SELECT value FROM json_each(topics) WHERE origin NOT GLOB 'local/*' OR ?2 GLOB 'local/*' \
             UNION SELECT value FROM json_each(?3) WHERE ?2 NOT GLOB 'local/*')) \
         WHERE id = ?1",
)?;
    if merge.execute((event.id.0, origin, &topics, private))? > 0 {
        return Ok(true);
    }
    let bytes = event.json().len() as i64;
    let has_room = connection
        .prepare_cached(
            "SELECT count(*) < ?3 AND total(bytes) + ?2 <= ?4 AND total(pubkey = ?1) < ?3 / ?5 \
             AND total(bytes * (pubkey = ?1)) < ?4 / ?5 FROM review_queue",
        )?
        .query_row(params![event.pubkey.0, bytes, MAX_EVENTS, MAX_BYTES, PARTS], |row| {
            row.get(0)
        })?;
    if has_room {
        let (at, json) = (received_at.cast_signed(), &**event.json());
        connection
            .prepare_cached("INSERT INTO review_queue VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)")?
            .execute((
                event.id.0,
                event.pubkey.0,
                bytes,
                at,
                reason,
                origin,
                topics,
                private,
                json,
            ))?;
    }
    Ok(has_room)
}

impl ReviewQueue for Store {
    fn pending(
        &self,
        id: Option<EventId>,
    ) -> BoxFuture<'_, Result<Vec<PendingReview>, StoreError>> {
        let sql = "SELECT json, reason, origin, topics, private, received_at FROM review_queue \
                   WHERE ?1 IS NULL OR id = ?1 ORDER BY rowid";
        self.select(sql, [id.map(|id| id.0)], |row| {
            Ok(PendingReview {
                event: remove::parse(row.get_ref(0)?.as_str()?)?,
                reason: row.get(1)?,
                origin: row.get(2)?,
                topics: serde_json::from_str(row.get_ref(3)?.as_str()?).unwrap_or_default(),
                private: row.get(4)?,
                received_at: row.get::<_, i64>(5)?.cast_unsigned(),
            })
        })
        .boxed()
    }

    fn dismiss(&self, id: EventId) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.change(move |connection| {
            connection.execute("DELETE FROM review_queue WHERE id = ?1", [id.0])
        })
        .map_ok(|count| count > 0)
        .boxed()
    }
}
