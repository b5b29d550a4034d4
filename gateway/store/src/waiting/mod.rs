//! One view of the queues in which events wait: review, jobs, deferred sharing and deliveries. Each keeps its
//! own table. Streams have cursors instead of rows, so `upstream` adds what waits for them.

mod downtimes;
pub(crate) mod review_queue;

use nostr_gateway_pipeline::{
    Audience, Awaited, LocalReason, Namespace, PendingReview, Removal, StoreError,
};
use nostr_gateway_protocol::EventId;
use rusqlite::{Connection, Row};

pub use downtimes::Downtimes;
pub(crate) use downtimes::RunningTime;

use crate::{
    Store,
    events::audience,
    owners::{
        deferred_sharing,
        deliveries::{self, Destination},
    },
};

/// What an event waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// The operator's decision. `reason` names the plugin that holds it.
    Review {
        reason: String,
    },
    Job {
        plugin: String,
    },
    /// Evidence that the client of a new author is no cache.
    NewAuthor,
    /// A copy for a private topic.
    PrivateCopy,
    /// It may answer a private event.
    Answer(Awaited),
    /// `detail` says why the last attempt failed.
    Delivery {
        to: Destination,
        detail: String,
    },
}

/// An event in one queue. It can be in several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingEvent {
    pub id: EventId,
    pub wait: Wait,
    /// Unix seconds.
    pub since: u64,
}

/// An SQL condition: the event with the id `waiting.id` is stored. A deferral or a delivery outlives an event that
/// was replaced or evicted, until its turn comes.
pub(crate) const IS_STORED: &str = "EXISTS (SELECT 1 FROM events \
    WHERE substr(events.id, 1, 8) = substr(waiting.id, 1, 8) AND events.id = waiting.id)";

/// The rows of one queue, which has the alias `waiting`.
struct Queue {
    rows: &'static str,
    /// Whether its events are in the store while they wait.
    is_stored: bool,
    wait: fn(&Row<'_>) -> rusqlite::Result<Wait>,
}

const QUEUES: [Queue; 4] = [
    Queue {
        rows: "SELECT id, received_at AS since, reason FROM review_queue AS waiting \
               WHERE waiting.waiting IS NULL",
        is_stored: false,
        wait: |row| Ok(Wait::Review { reason: row.get("reason")? }),
    },
    Queue {
        rows: "SELECT waiting.id, received_at AS since, key \
               FROM review_queue AS waiting, json_each(waiting.waiting, '$.jobs') WHERE true",
        is_stored: false,
        wait: |row| {
            let name: String = row.get("key")?;
            Ok(Wait::Job { plugin: Namespace::parse(&name).plugin.to_owned() })
        },
    },
    Queue {
        rows: "SELECT id, since_ms / 1000 AS since, audience, awaits FROM held_events AS waiting WHERE true",
        is_stored: true,
        wait: |row| {
            if let Some(awaited) = deferred_sharing::awaited(row)? {
                return Ok(Wait::Answer(awaited));
            }
            Ok(match audience::decode(row.get("audience")?, 1) {
                Audience::Local(LocalReason::NewAuthor) => Wait::NewAuthor,
                _ => Wait::PrivateCopy,
            })
        },
    },
    Queue {
        rows: "SELECT id, queued_at AS since, channel, target, detail FROM deliveries AS waiting \
               WHERE state = 'pending'",
        is_stored: true,
        wait: |row| {
            Ok(Wait::Delivery { to: deliveries::destination(row)?, detail: row.get("detail")? })
        },
    },
];

impl Queue {
    fn read(
        &self,
        connection: &Connection,
        only: Option<EventId>,
    ) -> rusqlite::Result<Vec<WaitingEvent>> {
        let mut sql = self.rows.to_owned();
        if self.is_stored {
            sql += &format!(" AND {IS_STORED}");
        }
        if only.is_some() {
            sql += " AND waiting.id = ?1";
        }
        let mut select = connection.prepare_cached(&sql)?;
        let rows = select.query_map(rusqlite::params_from_iter(only.map(|id| id.0)), |row| {
            Ok(WaitingEvent {
                id: EventId(row.get("id")?),
                wait: (self.wait)(row)?,
                since: row.get::<_, i64>("since")?.cast_unsigned(),
            })
        })?;
        rows.collect()
    }
}

impl Store {
    /// All waits, or those of one event, oldest first.
    pub async fn waiting_events(
        &self,
        only: Option<EventId>,
    ) -> Result<Vec<WaitingEvent>, StoreError> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let mut all = Vec::new();
            for queue in &QUEUES {
                all.extend(queue.read(&snapshot, only)?);
            }
            all.sort_by_key(|event| event.since);
            Ok(all)
        })
        .await
    }

    /// The waiting events that no query finds, because they are held for review or for a job.
    pub async fn held_events(&self) -> Result<Vec<PendingReview>, StoreError> {
        self.select("SELECT * FROM review_queue", (), review_queue::read).await
    }

    /// Whether this event is held for review or for a job.
    pub async fn is_held(&self, id: EventId) -> Result<bool, StoreError> {
        let rows = self.select("SELECT 1 FROM review_queue WHERE id = ?1", [id.0], |_| Ok(()));
        Ok(!rows.await?.is_empty())
    }
}

fn any(connection: &Connection) -> rusqlite::Result<bool> {
    for queue in &QUEUES {
        if connection.prepare_cached(queue.rows)?.exists([])? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Ends all waits of the events that the operator has deleted or banned, after the stored ones are removed.
pub(crate) fn end_removed(connection: &Connection, removal: &Removal) -> rusqlite::Result<()> {
    let ids = match removal {
        Removal::Event(id) => vec![*id],
        Removal::Events(ids) => ids.clone(),
        Removal::Author { key, .. } => {
            connection.execute("DELETE FROM review_queue WHERE pubkey = ?1", [key.0])?;
            no_longer_stored(connection)?
        }
    };
    let mut end_hold = connection.prepare_cached("DELETE FROM review_queue WHERE id = ?1")?;
    for id in &ids {
        end_hold.execute([id.0])?;
        deferred_sharing::cancel(connection, id)?;
        deliveries::end_removed(connection, id)?;
    }
    Ok(())
}

/// The events that wait in a queue for stored events, but are gone. A held message is queued before it is stored.
fn no_longer_stored(connection: &Connection) -> rusqlite::Result<Vec<EventId>> {
    let mut ids = Vec::new();
    for queue in QUEUES.iter().filter(|queue| queue.is_stored) {
        let is_gone =
            format!("NOT {IS_STORED} AND waiting.id NOT IN (SELECT id FROM review_queue)");
        let mut select = connection.prepare(&format!("{} AND {is_gone}", queue.rows))?;
        for id in select.query_map([], |row| row.get("id"))? {
            ids.push(EventId(id?));
        }
    }
    Ok(ids)
}
