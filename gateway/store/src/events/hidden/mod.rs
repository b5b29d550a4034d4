//! The tables `hidden` and `unhidden`.
//!
//! They stand beside `events`, so that hiding rewrites no event, and a query on a store without hidden events
//! pays for one lookup in an empty table.

mod by_id;
pub(crate) mod operator;
mod plugins;
mod reposts;

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    LogEntry, Origin, Write, WriteOutcome,
    event::hiding::{Hidden, Hide},
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, Params, params};

use super::event_rows;
use crate::{
    memory::{MemoryIndex, topic_versions::ChangeTracker},
    sending::{kept_back, marks, remembered},
};

/// Whether any event is hidden.
pub(crate) fn any(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM hidden")?.exists([])
}

/// How many events a plugin hides.
pub(crate) fn count_of_plugin(connection: &Connection, plugin: &str) -> rusqlite::Result<u64> {
    let sql = "SELECT count(DISTINCT event) FROM hidden WHERE plugin = ?1";
    connection.query_row(sql, [plugin], |row| row.get(0).map(i64::cast_unsigned))
}

/// Whether the event with this `created_at` and row is hidden from a query in one topic, or in all.
pub(crate) fn is_hidden(
    connection: &Connection,
    position: (i64, i64),
    topic: Option<i64>,
) -> rusqlite::Result<bool> {
    let Some(topic) = topic else { return Ok(of_entry(connection, position, None)?.in_all) };
    let mut select = connection.prepare_cached(
        "SELECT max(place = '' OR place = (SELECT name FROM topics WHERE topic = ?2)) \
         FROM hidden WHERE event = ?1",
    )?;

    // The topic of replicas shows no more than the whole relay does.
    match select.query_row([position.1, topic], |row| row.get(0))? {
        Some(false) if crate::replicas::is_replica_topic(connection, topic)? => {
            is_hidden(connection, position, None)
        }
        is_hidden_there => Ok(is_hidden_there == Some(true)),
    }
}

/// Where the event with this `created_at` and row is hidden, for a log entry in this topic.
pub(crate) fn of_entry(
    connection: &Connection,
    position: (i64, i64),
    topic: Option<&TopicName>,
) -> rusqlite::Result<Hidden> {
    let mut select = connection.prepare_cached("SELECT place FROM hidden WHERE event = ?1")?;
    let places: Vec<String> =
        select.query_map([position.1], |row| row.get(0))?.collect::<Result<_, _>>()?;
    if places.is_empty() {
        return Ok(Hidden::NOWHERE);
    }
    if places.iter().any(String::is_empty) {
        return Ok(Hidden { in_topic: true, in_all: true });
    }
    let is_listed = |topic: &TopicName| places.iter().any(|place| place == topic.as_str());
    let topics = event_rows::topics_of(connection, position)?;
    let in_all = if topics.is_empty() {
        // A lookup can bring an event back without the topic in which the operator hid it.
        decisions(connection, position.1)?.iter().any(|(hide, _)| hide.plugin.is_none())
    } else {
        topics.iter().all(is_listed)
    };

    // The topic of replicas is not among the event's own.
    let in_topic = topic.is_some_and(|topic| is_listed(topic) || in_all && !topics.contains(topic));
    Ok(Hidden { in_topic, in_all })
}

/// The topics of the event with this `created_at` and row that do not hide it.
pub(crate) fn shown_in(
    connection: &Connection,
    position: (i64, i64),
) -> rusqlite::Result<Vec<TopicName>> {
    let mut topics = Vec::new();
    for topic in event_rows::topics_of(connection, position)? {
        if !is_hidden_in(connection, position.1, topic.as_str())? {
            topics.push(topic);
        }
    }
    Ok(topics)
}

/// The rows of the events that no other decision hides in the place of an ended one.
pub(crate) fn shown_again(
    connection: &Connection,
    ended: Vec<(i64, String)>,
) -> rusqlite::Result<BTreeSet<i64>> {
    let mut rows = BTreeSet::new();
    for (row, place) in ended {
        if !is_hidden_in(connection, row, &place)? {
            rows.insert(row);
        }
    }
    Ok(rows)
}

/// Whether a decision hides the event in this place, or everywhere.
fn is_hidden_in(connection: &Connection, row: i64, place: &str) -> rusqlite::Result<bool> {
    connection
        .prepare_cached("SELECT 1 FROM hidden WHERE event = ?1 AND place IN ('', ?2)")?
        .exists((row, place))
}

/// Saves how plugins and the operator hide the event of a write, and marks its new log entries.
pub(crate) fn apply(
    connection: &Connection,
    memory: &MemoryIndex,
    changed: &ChangeTracker,
    write: &Write,
    outcome: WriteOutcome,
    entries: &mut [LogEntry],
) -> rusqlite::Result<()> {
    let may_be_hidden = match outcome {
        WriteOutcome::New(row) => {
            let row = row.cast_signed();
            kept_back::add_if_held(connection, write)?;
            remembered::end_left_out(connection, write)?;
            let is_marked = write.origin == Origin::Import
                && marks::hide_imported(connection, changed, row, &write.event.id)?;
            by_id::restore(connection, memory, row, &write.event)?
                || is_marked
                || !write.hides.is_empty()
        }
        WriteOutcome::Duplicate => !write.hides.is_empty(),
        WriteOutcome::AddedToTopic(_) => !write.hides.is_empty() || any(connection)?,
        _ => false,
    };
    if !may_be_hidden {
        return Ok(());
    }
    let Some(row) = event_rows::row_of(connection, &write.event.id)? else { return Ok(()) };
    for hide in &write.hides {
        add(connection, row, hide)?;
    }
    let position = (write.event.created_at.cast_signed(), row);
    for entry in entries {
        entry.reach.hidden = of_entry(connection, position, entry.topic.as_ref())?;
    }
    Ok(())
}

/// Deletes the decisions about an event that is removed. Those of the operator stay in `hidden_ids`.
pub(crate) fn clear(connection: &Connection, row: i64) -> rusqlite::Result<()> {
    connection.prepare_cached("DELETE FROM unhidden WHERE event = ?1")?.execute([row])?;
    connection.prepare_cached("DELETE FROM hidden WHERE event = ?1")?.execute([row]).map(drop)
}

/// The columns `place` and `plugin`.
fn key(hide: &Hide) -> (&str, &str) {
    (hide.topic.as_ref().map_or("", TopicName::as_str), hide.plugin.as_deref().unwrap_or_default())
}

/// Saves a decision, unless the event is gone or exempt from plugins.
fn add(connection: &Connection, row: i64, hide: &Hide) -> rusqlite::Result<()> {
    if reposts::is_overruled(connection, row, hide)? {
        return Ok(());
    }

    let (place, plugin) = key(hide);
    let (by, now) = (hide.by.map(|key| key.0), unix_now().cast_signed());
    connection
        .prepare_cached(
            "INSERT INTO hidden SELECT row, ?2, ?3, ?4, ?5, ?6 FROM events WHERE row = ?1 \
             AND (?3 = '' OR NOT EXISTS (SELECT 1 FROM unhidden WHERE event = ?1)) \
             ON CONFLICT DO UPDATE SET reason = ?4, moderator = ?5",
        )?
        .execute(params![row, place, plugin, hide.reason, by, now])
        .map(drop)
}

/// Deletes the decisions that meet an SQL condition, for events that stay. Returns their number.
fn end(
    connection: &Connection,
    changed: &ChangeTracker,
    condition: &str,
    values: impl Params,
) -> rusqlite::Result<u64> {
    let sql = format!("DELETE FROM hidden WHERE {condition} RETURNING event, place");
    let mut count = 0;
    for ended in connection.prepare_cached(&sql)?.query_map(values, |row| row.try_into())? {
        changed.ended_hides.borrow_mut().push(ended?);
        count += 1;
    }
    Ok(count)
}

/// Deletes one decision about an event that stays. It no longer keeps the event back, either.
fn end_one(
    connection: &Connection,
    changed: &ChangeTracker,
    row: i64,
    hide: &Hide,
) -> rusqlite::Result<u64> {
    let (place, plugin) = key(hide);
    let is_same =
        "item = (SELECT id FROM events WHERE row = ?1) AND place IN ('', ?2) AND plugin = ?3";
    kept_back::end(connection, changed, is_same, (row, place, plugin))?;
    end(connection, changed, "event = ?1 AND place = ?2 AND plugin = ?3", (row, place, plugin))
}

/// The decisions about an event, with their Unix times.
fn decisions(connection: &Connection, row: i64) -> rusqlite::Result<Vec<(Hide, u64)>> {
    let mut select = connection.prepare_cached(
        "SELECT place, plugin, reason, moderator, hidden_at FROM hidden WHERE event = ?1",
    )?;
    let found = select.query_map([row], |found| {
        let (place, plugin, reason, by, at): (String, String, String, Option<[u8; 32]>, i64) =
            found.try_into()?;
        let (topic, plugin) =
            (TopicName::new(&place).ok(), Some(plugin).filter(|id| !id.is_empty()));
        Ok((Hide { topic, plugin, reason, by: by.map(PublicKey) }, at.cast_unsigned()))
    })?;
    found.collect()
}
