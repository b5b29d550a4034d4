//! The table `removed_unsent`: events that a limit or a restore has removed before they had left, and the problem that says so.

use std::{collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, Severity},
};
use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::{clock::unix_now, plural::pluralize};
use rusqlite::{Connection, Row};

use super::owed::OwedTo;
use crate::{Store, events::event_rows};

/// Few, because the table counts for the very limit that fills it.
const MAX_ROWS: u32 = 1_000;

/// Records the events in these rows, before they are removed.
pub(crate) fn add(connection: &Connection, events: &[(i64, OwedTo)]) -> rusqlite::Result<usize> {
    let mut insert = connection.prepare_cached(
        "INSERT INTO removed_unsent (id, way, target, at) SELECT id, ?2, ?3, ?4 FROM events WHERE row = ?1",
    )?;
    for (row, to) in events {
        let (way, target) = match to {
            OwedTo::Stream(url) => ("stream", &**url),
            OwedTo::Topic(name) => ("topic", name.as_str()),
            OwedTo::Delivery => ("delivery", ""),
        };
        insert.execute((row, way, target, unix_now().cast_signed()))?;
    }
    trim(connection)
}

/// Records those of these events that a restore has not kept, each with the URL of a stream's relay.
pub(crate) fn add_after_restore(
    connection: &Connection,
    events: &[(EventId, Arc<str>)],
) -> rusqlite::Result<usize> {
    let mut insert = connection.prepare(
        "INSERT INTO removed_unsent (id, way, target, at) VALUES (?1, 'restore', ?2, ?3)",
    )?;
    for (id, url) in events {
        if event_rows::row_of(connection, id)?.is_none() {
            insert.execute((id.0, url, unix_now().cast_signed()))?;
        }
    }
    trim(connection)
}

/// For each destination, so that a flood for one hides no loss of another.
fn trim(connection: &Connection) -> rusqlite::Result<usize> {
    let sql = "DELETE FROM removed_unsent WHERE number IN (SELECT number FROM (SELECT number, \
               row_number() OVER (PARTITION BY way, target ORDER BY number DESC) AS place \
               FROM removed_unsent) WHERE place > ?1)";
    connection.execute(sql, [MAX_ROWS])
}

/// Deletes the events that have reached this relay after all: they were in flight, or were fetched again.
pub(super) fn end(
    connection: &Connection,
    url: &str,
    accepted: &[EventId],
) -> rusqlite::Result<usize> {
    let mut select = connection.prepare_cached(
        "SELECT id FROM removed_unsent WHERE way IN ('stream', 'restore') AND target = ?1",
    )?;
    let removed: HashSet<EventId> =
        select.query_map([url], |row| row.get(0).map(EventId))?.collect::<Result<_, _>>()?;

    let sql = "DELETE FROM removed_unsent WHERE id = ?1 AND target = ?2";
    accepted
        .iter()
        .filter(|id| removed.contains(id))
        .map(|id| connection.execute(sql, (id.0, url)))
        .sum()
}

/// Says what has removed these events, and when.
fn removal(row: &Row<'_>, events: &str) -> rusqlite::Result<String> {
    let target: String = row.get("target")?;
    Ok(match row.get_ref("way")?.as_str()? {
        "restore" => format!("a restore has removed {events} before the delivery to {target}"),
        "stream" => format!("a limit has removed {events} before the delivery to {target}"),
        "topic" => format!(
            "a limit has removed {events} before a confirmation by another member of {target}"
        ),
        _ => {
            format!("a limit has removed {events} before the delivery to an inbox or by the outbox")
        }
    })
}

fn problem(row: &Row<'_>) -> rusqlite::Result<Problem> {
    let count: u32 = row.get("events")?;
    let events = pluralize(count.into(), "event", "events");
    let at_least = if count < MAX_ROWS { "" } else { "at least " };
    let effect = removal(row, &format!("{at_least}{events}"))?;

    let after_limit = "raise the limit, so that others can send back what they have; then";
    let (severity, remedy) = match row.get_ref("way")?.as_str()? {
        "restore" => (
            Severity::Warning,
            "they are sent when others send them back, or you import the previous data; otherwise",
        ),
        // Gossip may have delivered what no reconciliation has confirmed yet.
        "topic" => (Severity::Warning, after_limit),
        _ => (Severity::Serious, after_limit),
    };
    Ok(Problem::new(ProblemCode::UnsentRemoved, row.get::<_, String>("target")?, effect)
        .since(row.get::<_, i64>("since")?.cast_unsigned())
        .severity(severity)
        .dismissible()
        .remedy(remedy, "problem dismiss unsent_removed"))
}

impl Store {
    pub(crate) async fn removed_unsent_problems(&self) -> Result<Vec<Problem>, StoreError> {
        // The stream answers for an event that is back after a restore.
        let sql = "SELECT way, target, count(*) AS events, min(at) AS since FROM removed_unsent \
                   WHERE way <> 'restore' OR NOT EXISTS (SELECT 1 FROM events \
                       WHERE substr(events.id, 1, 8) = substr(removed_unsent.id, 1, 8) AND events.id = removed_unsent.id) \
                   GROUP BY way, target";
        self.select(sql, (), problem).await
    }

    pub(crate) async fn dismiss_removed_unsent(&self, target: String) -> Result<(), StoreError> {
        let sql = "DELETE FROM removed_unsent WHERE target = ?1";
        self.change(move |connection| connection.execute(sql, [&target])).await.map(drop)
    }

    /// A line for each destination that this event has missed by its removal.
    pub async fn missed_by_removal(&self, id: EventId) -> Result<Vec<String>, StoreError> {
        let sql = "SELECT DISTINCT way, target FROM removed_unsent WHERE id = ?1";
        self.select(sql, [id.0], |row| removal(row, "it")).await
    }
}
