//! Reads the event log, and events that a peer in a topic requests by id.

use std::sync::Arc;

use nostr_gateway_pipeline::{Audience, LogEntry, Previous, Reach, Seq, StoreError, WriterId};
use nostr_gateway_protocol::{Event, EventId, TopicName, VerifiedEvent};
use rusqlite::{Connection, Row};

use super::lookup::{place_of, places_of, topic_number};
use crate::{
    events::{audience, deletion_targets, event_rows::topics_of, hidden, topic_members::is_member},
    sending::kept_back,
};

pub(super) const FIRSTS: &str = "SELECT row, row, topics.name, origins.name, audience, json, writer FROM events \
         JOIN origins USING (origin) LEFT JOIN topics USING (topic) \
         WHERE row > ?1 ORDER BY row";

/// The topic is NULL in an entry that only widened the audience of the event, or showed it again.
pub(super) const JOINS: &str = "SELECT seq, event, topics.name, origins.name, audience, json, writer, first.name FROM joins \
         JOIN events ON events.row = joins.event \
         JOIN origins ON origins.origin = joins.origin \
         LEFT JOIN topics ON topics.topic = joins.topic \
         LEFT JOIN topics AS first ON first.topic = events.topic \
         WHERE seq > ?1 ORDER BY seq";

/// The topics that an event was added to before a log position.
pub(super) const JOINED_BEFORE: &str = "SELECT name FROM joins JOIN topics USING (topic) \
         WHERE seq > ?1 AND seq < ?2 AND event = ?1 ORDER BY seq";

/// The positions of an event's log entries after one.
pub(super) const POSITIONS: &str = "SELECT row FROM events WHERE row = ?1 AND row > ?2 \
         UNION ALL SELECT seq FROM joins WHERE event = ?1 AND seq > ?2";
pub(crate) const TEXT: &str = "SELECT json FROM events WHERE row = ?1";

/// Prefix of the saved origin in the log entry with which a local event becomes public.
pub(crate) const RELEASED: &str = "released/";
/// The same for the entry of an event that is no longer hidden.
pub(crate) const SHOWN_AGAIN: &str = "shown/";

/// Bytes of JSON after which a page of the log ends.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// Log entries after a position, oldest first. Merges the rows of events with their later additions to
/// topics.
pub(crate) fn log_after(
    connection: &Connection,
    seq: Seq,
    max: usize,
) -> Result<Vec<LogEntry>, StoreError> {
    // Both statements must see the same snapshot.
    let snapshot = connection.unchecked_transaction()?;
    let after = seq.cast_signed();
    let mut firsts = snapshot.prepare_cached(FIRSTS)?;
    let mut joins = snapshot.prepare_cached(JOINS)?;
    let (mut firsts, mut joins) = (firsts.query([after])?, joins.query([after])?);
    let (mut first, mut join) =
        (log_entry(&snapshot, firsts.next()?)?, log_entry(&snapshot, joins.next()?)?);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while entries.len() < max && bytes < PAGE_BYTES {
        let join_is_next = match (&first, &join) {
            (Some(first), Some(join)) => join.seq < first.seq,
            (None, Some(_)) => true,
            (Some(_), None) => false,
            (None, None) => break,
        };
        let next = if join_is_next {
            std::mem::replace(&mut join, log_entry(&snapshot, joins.next()?)?)
        } else {
            std::mem::replace(&mut first, log_entry(&snapshot, firsts.next()?)?)
        };
        bytes += next.as_ref().map_or(0, |entry| entry.event.json().len());
        entries.extend(next);
    }
    with_kept_back(&snapshot, entries)
}

/// The log entries of the event in this row that come after a position, oldest first.
pub(crate) fn entries_of(
    connection: &Connection,
    row: i64,
    after: Seq,
) -> Result<Vec<LogEntry>, StoreError> {
    let mut entries = Vec::new();
    for seq in connection
        .prepare_cached(POSITIONS)?
        .query_map([row, after.cast_signed()], |row| row.get(0))?
    {
        entries.extend(log_at(connection, i64::cast_unsigned(seq?))?);
    }
    with_kept_back(connection, entries)
}

fn with_kept_back(
    connection: &Connection,
    mut entries: Vec<LogEntry>,
) -> Result<Vec<LogEntry>, StoreError> {
    if !entries.is_empty() && kept_back::may_be_any(connection)? {
        for entry in &mut entries {
            entry.reach.kept_back = kept_back::of_event(connection, &entry.event)?;
        }
    }
    Ok(entries)
}

/// The log entry at a position. Reads no other one.
pub(crate) fn log_at(connection: &Connection, seq: Seq) -> Result<Option<LogEntry>, StoreError> {
    for sql in [FIRSTS, JOINS] {
        let mut statement = connection.prepare_cached(&sql.replace("> ?1", "= ?1"))?;
        let mut rows = statement.query([seq.cast_signed()])?;
        if let Some(entry) = log_entry(connection, rows.next()?)? {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Reads a row of [`FIRSTS`] or [`JOINS`].
fn log_entry(
    connection: &Connection,
    row: Option<&Row<'_>>,
) -> Result<Option<LogEntry>, StoreError> {
    let Some(row) = row else { return Ok(None) };
    let (event, topic) = (stored_event(row, 5)?.shared().clone(), topic_name(row, 2)?);
    let (seq, value): (i64, i64) = (row.get(0)?, row.get(4)?);
    let saved_origin: Box<str> = row.get(3)?;
    let released = saved_origin.strip_prefix(RELEASED);
    let shown_again = saved_origin.strip_prefix(SHOWN_AGAIN);
    let position = (event.created_at.cast_signed(), row.get(1)?);
    let audience = audience::decode_at(value, event.kind, seq, topic.is_some());
    let mut reach =
        Reach { writer: row.get::<_, Option<i64>>(6)?.map(WriterId), ..Reach::first(audience) };
    if seq == position.1 {
        reach.parties = deletion_targets::other_parties(connection, &event, audience)?;
    } else if shown_again.is_some() {
        let shown_in = hidden::shown_in(connection, position)?;
        reach.previous = Previous::Hidden { first: position.1.cast_unsigned(), shown_in };
    } else if audience == Audience::Private || audience::became_public_at(value, seq) {
        reach.previous = Previous::Private(topics_before(connection, row, &event)?);
    } else if matches!(audience, Audience::Local(_)) && topic.is_none() {
        reach.previous = Previous::Private(Vec::new());
    } else {
        reach.previous = if released.is_some() { Previous::Local } else { Previous::Same };
    }
    reach.hidden = hidden::of_entry(connection, position, topic.as_ref())?;
    let origin = released.or(shown_again).unwrap_or(&saved_origin).into();
    Ok(Some(LogEntry { seq: seq.cast_unsigned(), event, topic, reach, origin }))
}

fn topic_name(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<TopicName>> {
    let name: Option<String> = row.get(column)?;
    Ok(name.and_then(|name| TopicName::new(&name).ok()))
}

/// The topics that the event was in before this row of [`JOINS`].
fn topics_before(
    connection: &Connection,
    row: &Row<'_>,
    event: &Event,
) -> rusqlite::Result<Vec<TopicName>> {
    let (seq, of): (i64, i64) = (row.get(0)?, row.get(1)?);
    let (own, first) = (topic_name(row, 2)?, topic_name(row, 7)?);
    let mut others = topics_of(connection, (event.created_at.cast_signed(), of))?;
    for topic in own.iter().chain(&first) {
        others.remove(topic);
    }
    let mut before = Vec::from_iter(first);
    // Events are rarely in more than two topics, so the earlier log entries are rarely needed.
    if !others.is_empty() {
        let mut joined = connection.prepare_cached(JOINED_BEFORE)?;
        for name in joined.query_map([of, seq], |row| row.get::<_, String>(0))? {
            before.extend(TopicName::new(&name?).ok());
        }
    }
    Ok(before)
}

/// The given events that are in the topic, with their rows, oldest first. Skips events that are not
/// public, unless the topic `is_private` itself: a public one may have been private once.
pub(crate) fn fetch(
    connection: &Connection,
    topic: &TopicName,
    is_private: bool,
    ids: &[EventId],
) -> Result<Vec<(Seq, Arc<Event>)>, StoreError> {
    // Prevents the removal of found events before they are read.
    let snapshot = connection.unchecked_transaction()?;
    let Some(topic) = topic_number(&snapshot, topic)? else { return Ok(Vec::new()) };
    let mut text = snapshot.prepare_cached(TEXT)?;
    let mut found = Vec::new();
    for place in places_of(&snapshot, ids)? {
        if is_member(&snapshot, topic, place.created_at, place.row)?
            && (is_private || audience::of_row(&snapshot, place.row)? == Audience::Public)
        {
            let json: Box<str> = text.query_row([place.row], |row| row.get(0))?;
            // Skip unreadable events.
            let event = Event::parse(&json).ok().map(Arc::new);
            found.extend(event.map(|event| (place.row.cast_unsigned(), event)));
        }
    }
    Ok(found)
}

/// The given ids that are not in the topic.
pub(crate) fn missing(
    connection: &Connection,
    topic: &TopicName,
    ids: Vec<EventId>,
) -> Result<Vec<EventId>, StoreError> {
    let Some(topic) = topic_number(connection, topic)? else { return Ok(ids) };
    let mut missing = Vec::new();
    for id in ids {
        let is_stored = match place_of(connection, &id)? {
            Some(place) => is_member(connection, topic, place.created_at, place.row)?,
            None => false,
        };
        if !is_stored {
            missing.push(id);
        }
    }
    Ok(missing)
}

fn stored_event(row: &Row<'_>, column: usize) -> Result<VerifiedEvent, StoreError> {
    let json = row.get_ref(column)?.as_str().map_err(StoreError::damaged)?;
    VerifiedEvent::from_store(json)
        .map_err(|error| StoreError::damaged(format!("invalid event: {error}")))
}
