//! Tells replicas which events are in other private topics. One that lacks such an event would otherwise publish the
//! answers to it, and its copies.
//!
//! The decisions hold only digests, so a replica recognizes an id that a client names, but learns none.

use nostr_gateway_pipeline::{Audience, Placement, StoreError, replicas::DecisionList};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName, hex, kinds,
    room::{self, RoomId},
};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::decisions;
use crate::{
    Store,
    events::{event_rows, removed_private::address_key},
    memory::topic_versions::ChangeTracker,
    tables::number,
};

const LIST: DecisionList = DecisionList::Private;
/// Rows of `removed_private` in one commit.
const CHUNK: u32 = 10_000;

/// The text of the decision about an id, an address or a room.
#[derive(Clone, Default, Serialize, Deserialize)]
struct PrivateEvent {
    topics: Vec<TopicName>,
    /// For an address, that of its newest private version.
    #[serde(default)]
    created_at: u64,
    /// For an id, its [`author_digest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    author: Option<String>,
    /// A relay has delivered it since, so answers reveal nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    relayed: bool,
}

impl PrivateEvent {
    fn placement(self) -> Placement {
        Placement { is_from_relay: self.relayed, ..Placement::private(self.topics) }
    }
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

fn author_digest(id: &EventId, author: &PublicKey) -> String {
    digest(&[id.0, author.0].concat())
}

/// Answers follow an address only if it is no list or profile.
fn address_item(event: &Event) -> Option<String> {
    if kinds::is_list_or_profile(event.kind) {
        return None;
    }
    Some(digest(&address_key(&event.pubkey, event.kind, event.identifier()?).0))
}

fn room_item(id: RoomId) -> String {
    digest(id.to_string().as_bytes())
}

fn saved(connection: &Connection, item: &str) -> rusqlite::Result<Option<PrivateEvent>> {
    let text = decisions::saved(connection, LIST.name(), item)?.and_then(|(_, text)| text);

    // What this release cannot read is as private as possible.
    Ok(text.map(|text| serde_json::from_str(&text).unwrap_or_default()))
}

/// Records whether a stored event is a secret now.
pub(crate) fn update(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
    placement: &Placement,
) -> rusqlite::Result<()> {
    let is_public = placement.audience == Audience::Public;
    if !is_public && !placement.is_from_relay {
        return add_if_secret(connection, changed, event, placement);
    }

    for item in [digest(&event.id.0)].into_iter().chain(address_item(event)) {
        let Some(old) = saved(connection, &item)? else { continue };
        if old.created_at > event.created_at {
            continue;
        }

        if is_public {
            decisions::record(connection, changed, LIST, &item, None)?;
        } else if !old.relayed {
            record(connection, changed, &item, &PrivateEvent { relayed: true, ..old })?;
        }
    }
    Ok(())
}

/// Records an event that is stored or held, if this gateway has replicas, and their clients may not read it.
pub(crate) fn add_if_secret(
    connection: &Connection,
    changed: &ChangeTracker,
    event: &Event,
    Placement { audience, topics, is_from_relay, .. }: &Placement,
) -> rusqlite::Result<()> {
    if !matches!(audience, Audience::Private | Audience::Isolated) || *is_from_relay {
        return Ok(());
    }
    let replica_topics = super::topics(connection)?;
    if replica_topics.is_empty() || replica_topics.iter().any(|(_, name)| topics.contains(name)) {
        return Ok(());
    }

    let place = PrivateEvent { topics: topics.clone(), ..PrivateEvent::default() };
    let author = Some(author_digest(&event.id, &event.pubkey));
    add(connection, changed, &digest(&event.id.0), &PrivateEvent { author, ..place.clone() })?;

    if let Some(item) = address_item(event) {
        let version = PrivateEvent { created_at: event.created_at, ..place };
        add(connection, changed, &item, &version)?;
    }
    Ok(())
}

/// Each member stores the event, and only the first has anything to tell.
fn add(
    connection: &Connection,
    changed: &ChangeTracker,
    item: &str,
    new: &PrivateEvent,
) -> rusqlite::Result<()> {
    let is_news = saved(connection, item)?.is_none_or(|old| {
        let adds_topic = new.topics.iter().any(|topic| !old.topics.contains(topic));
        new.created_at > old.created_at || new.created_at == old.created_at && adds_topic
    });
    if is_news { record(connection, changed, item, new) } else { Ok(()) }
}

fn record(
    connection: &Connection,
    changed: &ChangeTracker,
    item: &str,
    new: &PrivateEvent,
) -> rusqlite::Result<()> {
    decisions::record(connection, changed, LIST, item, serde_json::to_string(new).ok().as_deref())
}

/// Records the next private events that were removed before there were replicas. Returns the last row that it has read
/// from `removed_private`, or 0 at the end.
pub(super) fn add_removed(
    connection: &Connection,
    changed: &ChangeTracker,
    after: u64,
) -> rusqlite::Result<usize> {
    let mut select = connection.prepare_cached(
        "SELECT row, key, topics FROM removed_private WHERE row > ?1 ORDER BY row LIMIT ?2",
    )?;

    let mut last = 0;
    for found in select.query_map((number(after), CHUNK), |row| row.try_into())? {
        let (row, key, topics): (i64, [u8; 32], String) = found?;
        let topics = serde_json::from_str(&topics).unwrap_or_default();
        add(connection, changed, &digest(&key), &PrivateEvent { topics, ..Default::default() })?;
        last = row;
    }
    Ok(usize::try_from(last).unwrap_or(0))
}

/// Where a replica has the private event with this id or address key.
pub(crate) fn find(connection: &Connection, key: &EventId) -> rusqlite::Result<Option<Placement>> {
    Ok(saved(connection, &digest(&key.0))?.map(PrivateEvent::placement))
}

/// Like [`find`] for an address, if the private version is newer than the one in this row.
pub(crate) fn find_newer(
    connection: &Connection,
    key: &EventId,
    row: i64,
) -> rusqlite::Result<Option<Placement>> {
    let Some(found) = saved(connection, &digest(&key.0))? else { return Ok(None) };
    let is_newer = found.created_at > event_rows::read_event(connection, row)?.created_at;
    Ok(is_newer.then(|| found.placement()))
}

/// Like [`find`], if this key has written the event.
pub(crate) fn find_of_author(
    connection: &Connection,
    id: &EventId,
    author: &PublicKey,
) -> rusqlite::Result<Option<Placement>> {
    let found = saved(connection, &digest(&id.0))?;
    let own = found.filter(|found| found.author == Some(author_digest(id, author)));
    Ok(own.map(PrivateEvent::placement))
}

/// Whether the event is for a room that some replica has.
pub(crate) fn is_for_room(connection: &Connection, event: &Event) -> rusqlite::Result<bool> {
    for id in room::ids_in(event) {
        if saved(connection, &room_item(id))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Store {
    /// Records the rooms of this gateway that no replica has told of yet.
    ///
    /// # Errors
    /// When the database cannot be read or written.
    pub async fn record_rooms(&self) -> Result<(), StoreError> {
        for topic in self.private.names() {
            let Some(id) = self.private.room(&topic).map(|room| room.id) else { continue };
            if self.query(move |connection| Ok(saved(connection, &room_item(id))?)).await?.is_some()
            {
                continue;
            }

            let recorded = self.writes.change(move |connection, changed| {
                add(connection, changed, &room_item(id), &PrivateEvent::default()).map(|()| 1)
            });
            recorded.await?;
        }
        Ok(())
    }
}
