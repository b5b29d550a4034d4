//! Finds the successor of an obsolete event: a stored request that deletes it, or a newer version.
//!
//! A topic that delivers an obsolete event lacks its successor. The pipeline adds the successor to that topic, so this
//! module also decides whether the topic's members may have it.

use nostr_gateway_pipeline::{Audience, LocalReason};
use nostr_gateway_protocol::{Event, TopicName, kinds};
use rusqlite::Connection;

use super::requests_by_tag;
use crate::{
    events::{audience, discarded, event_rows, versions},
    tag_index::{TagIndex, keys::tag_key},
    write::tombstones::{self, Deleted},
};

/// The limit on examined requests, separately for an id, for an address, and for an author.
const MAX_REQUESTS: u8 = 8;

/// See [`nostr_gateway_pipeline::EventWriter::successor`].
pub(crate) fn find(
    connection: &Connection,
    tags: &TagIndex<'_>,
    obsolete: &Event,
    topic: &TopicName,
    is_private: bool,
) -> rusqlite::Result<Option<Event>> {
    let mut successor = None;
    for row in candidates(connection, tags, obsolete)? {
        let event = event_rows::read_event(connection, row)?;
        let applies = match event.kind {
            kinds::DELETION => {
                tombstones::named(&event).any(|target| target.deletes(obsolete, &event))
            }
            kinds::VANISH => event.asks_all_relays_to_vanish(),
            _ => true,
        };
        if !applies {
            continue;
        }
        let placement = audience::placement_of(connection, row)?;
        if placement.topics.contains(topic) {
            // The members will get this one anyway.
            return Ok(None);
        }
        let may_enter = match placement.audience {
            Audience::Public => true,
            // Events fetched from relays stay local, except requests to delete or to vanish, which their authors want
            // spread.
            Audience::Local(LocalReason::Fetched) if placement.is_from_relay => {
                kinds::is_request(event.kind)
            }
            // It is no secret if a neighbor has served it as public.
            Audience::Local(_) => audience::found_in(connection, row)?.is_some(),
            Audience::Private | Audience::Parties | Audience::Isolated => {
                is_private && reveals_nothing(connection, &event, obsolete, topic)?
            }
        };
        if may_enter && successor.is_none() {
            successor = Some(event);
        }
    }
    Ok(successor)
}

/// The rows of the newer versions, and of the author's requests that may apply.
fn candidates(
    connection: &Connection,
    tags: &TagIndex<'_>,
    event: &Event,
) -> rusqlite::Result<Vec<i64>> {
    let newer = versions::of(connection, event)?.into_iter().filter(|version| version.is_newer);
    let mut rows: Vec<i64> = newer.map(|version| version.row).collect();
    let address = event
        .identifier()
        .map(|name| tag_key(b'a', &format!("{}:{}:{name}", event.kind, event.pubkey)));
    for key in address.into_iter().chain([tag_key(b'e', &event.id.to_string())]) {
        rows.extend(requests_by_tag::find(
            connection,
            tags,
            key,
            &event.pubkey,
            MAX_REQUESTS.into(),
        )?);
    }
    let mut to_vanish = connection.prepare_cached(
        "SELECT row FROM events INDEXED BY events_by_author WHERE created_at >= ?1 AND kind = ?2 \
         AND author = (SELECT author FROM authors WHERE pubkey = ?3) LIMIT ?4",
    )?;
    let values = (event.created_at.cast_signed(), kinds::VANISH, event.pubkey.0, MAX_REQUESTS);
    for row in to_vanish.query_map(values, |row| row.get(0))? {
        rows.push(row?);
    }
    Ok(rows)
}

/// Whether a private event is a request that names only what the members of the topic know.
fn reveals_nothing(
    connection: &Connection,
    request: &Event,
    obsolete: &Event,
    topic: &TopicName,
) -> rusqlite::Result<bool> {
    if !tombstones::is_lasting(request.kind) || kinds::deletes_confidential(request) {
        return Ok(false);
    }
    for target in tombstones::named(request).filter(|target| !target.deletes(obsolete, request)) {
        let Deleted::Id(id) = target else { return Ok(false) };
        let is_known = discarded::former_placement(connection, &id)?.is_some_and(|former| {
            former.audience == Audience::Public || former.topics.contains(topic)
        });
        if !is_known {
            return Ok(false);
        }
    }
    Ok(true)
}
