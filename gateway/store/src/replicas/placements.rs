//! Computes the [`PlacementItem`]s by which replicas find the events that they have placed differently.

use std::collections::HashMap;

use nostr_gateway_pipeline::{Audience, PrivateTopics, Span, TopicIds, replicas::PlacementItem};
use nostr_gateway_protocol::{EventId, TopicName};
use rusqlite::{Connection, OptionalExtension};

use crate::{
    events::{audience, event_rows, topic_members::is_member},
    query::topic_number,
    tables::number,
};

/// The items of a span, newest first and in whole seconds.
pub(super) fn in_span(
    connection: &Connection,
    topic: &TopicName,
    span: Span,
    max: usize,
    private: &PrivateTopics,
) -> rusqlite::Result<TopicIds> {
    let snapshot = connection.unchecked_transaction()?;
    let (mut from, until) = (number(span.from), number(span.until));

    let mut select = snapshot.prepare_cached(
        "SELECT memberships.created_at, row, id FROM memberships CROSS JOIN events ON row = event \
         WHERE memberships.topic = ?1 AND memberships.created_at BETWEEN ?2 AND ?3 \
         AND (audience = 0 OR audience > 1) ORDER BY memberships.created_at DESC",
    )?;
    let mut rows = select.query((topic_number(&snapshot, topic)?, from, until))?;
    let mut events: Vec<(i64, i64, [u8; 32])> = Vec::new();
    while let Some(row) = rows.next()? {
        let event: (i64, i64, [u8; 32]) = row.try_into()?;
        if events.len() >= max && events.last().is_some_and(|last| last.0 > event.0) {
            from = event.0 + 1;
            break;
        }
        events.push(event);
    }

    let hashes = hashes_of_topics(&snapshot, (from, until), private)?;
    let items = events.into_iter().map(|(created_at, row, id)| {
        let item = PlacementItem::new(EventId(id), hashes.get(&row).copied().unwrap_or(0));
        (created_at.cast_unsigned(), item.0)
    });
    let mut ids = Vec::from_iter(items);
    ids.sort_unstable();
    Ok(TopicIds { ids, from: from.cast_unsigned() })
}

/// The hash of the public topics of each event of a time, by its row. One pass through each topic costs much less
/// than a lookup for each event and topic.
fn hashes_of_topics(
    connection: &Connection,
    (from, until): (i64, i64),
    private: &PrivateTopics,
) -> rusqlite::Result<HashMap<i64, u64>> {
    let mut topics = connection.prepare_cached("SELECT topic, name FROM topics")?;
    let mut members = connection.prepare_cached(
        "SELECT event FROM memberships WHERE topic = ?1 AND created_at BETWEEN ?2 AND ?3",
    )?;

    let mut hashes = HashMap::new();
    for topic in topics.query_map([], |row| <(i64, String)>::try_from(row))? {
        let (topic, name) = topic?;
        let Some(name) = TopicName::new(&name).ok().filter(|name| !private.contains(name)) else {
            continue;
        };

        let hash = PlacementItem::hash_of(&name);
        for row in members.query_map([topic, from, until], |row| row.get(0))? {
            *hashes.entry(row?).or_default() ^= hash;
        }
    }
    Ok(hashes)
}

fn item_of(id: EventId, topics: &[TopicName], private: &PrivateTopics) -> PlacementItem {
    let public = topics.iter().filter(|topic| !private.contains(topic));
    PlacementItem::new(id, public.fold(0, |hash, topic| hash ^ PlacementItem::hash_of(topic)))
}

pub(super) fn of_events(
    connection: &Connection,
    ids: &[EventId],
    private: &PrivateTopics,
) -> rusqlite::Result<Vec<PlacementItem>> {
    let snapshot = connection.unchecked_transaction()?;
    let mut items = Vec::new();
    for id in ids {
        let Some(row) = event_rows::row_of(&snapshot, id)? else { continue };
        let placement = audience::placement_of(&snapshot, row)?;
        if placement.audience == Audience::Public {
            items.push(item_of(*id, &placement.topics, private));
        }
    }
    Ok(items)
}

/// See [`nostr_gateway_pipeline::replicas::ReplicaReader::placed_otherwise`].
pub(super) fn differing(
    connection: &Connection,
    topic: &TopicName,
    items: &[PlacementItem],
    private: &PrivateTopics,
) -> rusqlite::Result<Vec<EventId>> {
    let snapshot = connection.unchecked_transaction()?;
    let Some(topic) = topic_number(&snapshot, topic)? else { return Ok(Vec::new()) };
    let mut select = snapshot.prepare_cached(
        "SELECT row, created_at, id FROM events WHERE substr(id, 1, 8) = ?1 AND substr(id, 1, ?3) = ?2",
    )?;

    let mut ids = Vec::new();
    for item in items {
        let beginning = &item.0.0[..PlacementItem::ID_BYTES];
        let values = (&beginning[..8], beginning, number(beginning.len()));
        let found = select.query_row(values, |row| <(i64, i64, [u8; 32])>::try_from(row));
        let Some((row, created_at, id)) = found.optional()? else { continue };
        if !is_member(&snapshot, topic, created_at, row)? {
            continue;
        }

        let placement = audience::placement_of(&snapshot, row)?;
        let differs = match placement.audience {
            Audience::Public => item_of(EventId(id), &placement.topics, private) != *item,
            Audience::Local(_) | Audience::Private => true,
            Audience::Parties | Audience::Isolated => false,
        };
        if differs {
            ids.push(EventId(id));
        }
    }
    Ok(ids)
}
