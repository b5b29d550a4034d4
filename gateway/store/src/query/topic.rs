//! Lists the ids of one topic, for reconciliation with peers and for mail.

use std::collections::HashMap;

use nostr_gateway_pipeline::{Span, StoreError, TopicIds};
use nostr_gateway_protocol::{
    EventId, TopicName,
    kinds::{self, TopicPart},
    private::mailbox::LoggedEvent,
};
use rusqlite::{Connection, Row, params};

use super::lookup::topic_number;
use crate::{events::discarded, replicas};

/// Newest first, from the topic's own index, without reading other topics.
pub(super) const REST: &str = "SELECT memberships.created_at, events.id, events.kind FROM memberships \
         CROSS JOIN events ON events.row = memberships.event \
         WHERE memberships.topic = ?1 AND memberships.part = ?5 \
         AND memberships.created_at BETWEEN ?2 AND ?3 AND (?4 OR events.audience = 0 OR events.audience > 1) \
         ORDER BY memberships.created_at DESC";

/// The same for the two small parts, from an index that contains only these.
pub(super) const SMALL: &str = "SELECT memberships.created_at, events.id, events.kind \
         FROM memberships INDEXED BY memberships_of_part \
         CROSS JOIN events ON events.row = memberships.event \
         WHERE memberships.topic = ?1 AND memberships.part = ?5 AND memberships.part < 2 \
         AND memberships.created_at BETWEEN ?2 AND ?3 AND (?4 OR events.audience = 0 OR events.audience > 1) \
         ORDER BY memberships.created_at DESC";

pub(super) const GONE: &str = "SELECT created_at, id, NULL FROM gone \
         WHERE topic = ?1 AND part = ?5 AND created_at BETWEEN ?2 AND ?3 AND cause < ?4 AND NOT wanted \
     ORDER BY created_at DESC";

pub(super) const NEWEST: &str = "SELECT row, memberships.created_at, id, octet_length(json), memberships.part \
         FROM memberships CROSS JOIN events ON events.row = memberships.event \
         WHERE memberships.topic = ?1 ORDER BY memberships.created_at DESC LIMIT ?2";

/// The events that were added to the topic after they were stored.
pub(super) const ADDED: &str =
    "SELECT event, seq FROM joins WHERE seq > ?2 AND topic = ?1 ORDER BY seq";

/// A single second may have this many times `max` ids.
const CROWDED: usize = 8;

/// See [`nostr_gateway_pipeline::EventReader::topic_ids`]. Includes expired events until they are removed, although
/// peers may have removed them already. Includes events that are only in private topics only if the topic
/// `is_private`.
pub(crate) fn topic_ids(
    connection: &Connection,
    topic: &TopicName,
    is_private: bool,
    part: TopicPart,
    span: Span,
    max: usize,
    with_discarded: bool,
) -> Result<TopicIds, StoreError> {
    let snapshot = connection.unchecked_transaction()?;
    let Some(topic) = topic_number(&snapshot, topic)? else {
        return Ok(TopicIds { ids: Vec::new(), from: span.from });
    };
    let until = i64::try_from(span.until).unwrap_or(i64::MAX);
    let mut from = i64::try_from(span.from).unwrap_or(i64::MAX);
    let mut ids = Vec::new();

    // The members of a private topic never get its direct messages, so they must not miss them.
    let keeps_messages = is_private && !replicas::is_replica_topic(&snapshot, topic)?;
    let is_listed = |kind: u16| !(keeps_messages && kinds::is_confidential(kind));

    // If one query drops older ids because of `max`, the next one does not read them.
    let mut read = |sql: &str, visible: i64| -> rusqlite::Result<()> {
        let mut statement = snapshot.prepare_cached(sql)?;
        let mut rows = statement.query(params![topic, from, until, visible, part.number()])?;
        from = newest(&mut rows, max, from, is_listed, &mut ids)?;
        Ok(())
    };
    read(if part == TopicPart::Rest { REST } else { SMALL }, is_private.into())?;
    if with_discarded {
        read(GONE, discarded::visible_causes(is_private))?;
    }
    let mut ids: Vec<_> = ids.into_iter().filter(|(at, _)| *at >= from).collect();
    ids.sort_unstable();
    ids.dedup();
    // Together they may exceed `max` again.
    if let Some(cut) = ids.len().checked_sub(max + 1).and_then(|at| ids.get(at))
        && ids.last().is_some_and(|newest| newest.0 > cut.0)
    {
        from = cut.0 + 1;
        ids.retain(|(at, _)| *at >= from);
    }
    let ids = ids.into_iter().map(|(at, id)| (at.cast_unsigned(), id)).collect();
    Ok(TopicIds { ids, from: from.cast_unsigned() })
}

/// See [`nostr_gateway_pipeline::EventReader::topic_log`].
pub(crate) fn topic_log(
    connection: &Connection,
    topic: &TopicName,
    max: usize,
) -> Result<Vec<LoggedEvent>, StoreError> {
    let snapshot = connection.unchecked_transaction()?;
    let Some(topic) = topic_number(&snapshot, topic)? else { return Ok(Vec::new()) };
    let mut by_row = HashMap::new();
    let mut newest = snapshot.prepare_cached(NEWEST)?;
    let mut rows = newest.query(params![topic, max as i64])?;
    while let Some(row) = rows.next()? {
        let first_seq: i64 = row.get(0)?;
        let event = LoggedEvent {
            seq: first_seq.cast_unsigned(),
            created_at: row.get::<_, i64>(1)?.cast_unsigned(),
            id: EventId(row.get(2)?),
            bytes: row.get::<_, u32>(3)? as usize,
            is_request: row.get::<_, u8>(4)? == TopicPart::Requests.number(),
        };
        by_row.insert(first_seq, event);
    }
    let oldest_row = by_row.keys().min().copied().unwrap_or(i64::MAX);
    let mut added = snapshot.prepare_cached(ADDED)?;
    let mut rows = added.query(params![topic, oldest_row])?;
    while let Some(row) = rows.next()? {
        if let Some(event) = by_row.get_mut(&row.get(0)?) {
            event.seq = row.get::<_, i64>(1)?.cast_unsigned();
        }
    }
    Ok(by_row.into_values().collect())
}

/// Reads the newest `max` rows, in complete seconds, and returns the time from which on the result is
/// complete.
fn newest(
    rows: &mut rusqlite::Rows<'_>,
    max: usize,
    from: i64,
    is_listed: impl Fn(u16) -> bool,
    ids: &mut Vec<(i64, EventId)>,
) -> rusqlite::Result<i64> {
    let first = ids.len();
    while let Some(row) = rows.next()? {
        if !row.get::<_, Option<u16>>(2)?.is_none_or(&is_listed) {
            continue;
        }

        let next = pair(row)?;
        let taken = ids.len() - first;
        if taken >= max {
            let newest = ids.get(first).map_or(next.0, |newest| newest.0);
            if next.0 < newest || taken >= max.saturating_mul(CROWDED) {
                // Earlier rows may belong to the same second.
                return Ok((next.0 + 1).min(newest));
            }
        }
        ids.push(next);
    }
    Ok(from)
}

fn pair(row: &Row<'_>) -> rusqlite::Result<(i64, EventId)> {
    Ok((row.get(0)?, EventId(row.get(1)?)))
}
