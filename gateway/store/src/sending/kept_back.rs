//! The table `kept_back`: events that no relay gets until someone decides about them.
//!
//! It has ids and keys, not rows, because such an event may not be stored yet. A row without a cause keeps nothing
//! back; see [`super::remembered`].

use std::collections::HashSet;

use nostr_gateway_pipeline::{
    Origin, StoreError, Write,
    sending::{KeptBack, KeptBackCause},
    traits::store::review::FROM_REMOVED_MEMBER,
};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName,
    embedded::{REPOST_KINDS, originals},
    kinds,
};
use rusqlite::{Connection, Params, Row};

use crate::{Store, events::event_rows, memory::topic_versions::ChangeTracker};

/// Rows that are released per commit.
const RELEASE_CHUNK: u32 = 2_000;

/// The place of an event that a stream has left out. The URLs of the relays to which it was owed follow, each after a
/// space. No topic's name begins with a space.
pub(crate) const LEFT_OUT: &str = " left out";

/// An SQL condition: the row has the cause `?1`, and for a plugin, its id `?2`.
const HAS_CAUSE: &str = "cause = ?1 AND coalesce(plugin = ?2, true)";

/// What the operator lets go.
#[derive(Debug, Clone)]
pub enum Release {
    All(KeptBackCause),
    Event(EventId),
    Author(PublicKey),
}

fn columns(cause: &KeptBackCause) -> (&'static str, Option<String>) {
    match cause {
        KeptBackCause::Plugin(id) => ("plugin", Some(id.clone())),
        KeptBackCause::Review => ("review", None),
        KeptBackCause::NewOwner => ("owner", None),
        KeptBackCause::Restore => ("restore", None),
        KeptBackCause::Import => ("import", None),
    }
}

fn read_cause(row: &Row<'_>) -> rusqlite::Result<KeptBackCause> {
    Ok(match row.get_ref("cause")?.as_str()? {
        "plugin" => KeptBackCause::Plugin(row.get("plugin")?),
        "review" => KeptBackCause::Review,
        "owner" => KeptBackCause::NewOwner,
        "import" => KeptBackCause::Import,
        _ => KeptBackCause::Restore,
    })
}

/// False if nothing is kept back, as on most gateways.
pub(crate) fn may_be_any(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM kept_back")?.exists([])
}

/// The ids and keys by which an event can be kept back. A ban does not stop its author's requests to delete.
pub(super) fn items(event: &Event) -> Vec<[u8; 32]> {
    let mut items = vec![event.id.0];
    items.extend(originals(event).iter().map(|id| id.0));
    if !kinds::is_request(event.kind) {
        items.push(event.pubkey.0);
    }
    items
}

pub(crate) fn of_event(connection: &Connection, event: &Event) -> rusqlite::Result<Vec<KeptBack>> {
    let mut select = connection.prepare_cached(
        "SELECT place, plugin, cause FROM kept_back WHERE item = ?1 AND cause NOT NULL",
    )?;
    let mut all = Vec::new();
    for item in items(event) {
        let mut rows = select.query([item])?;
        while let Some(row) = rows.next()? {
            let place = row.get_ref("place")?.as_str()?;
            let urls = place.strip_prefix(LEFT_OUT).unwrap_or_default();
            all.push(KeptBack {
                topic: TopicName::new(place).ok(),
                except_urls: urls.split_whitespace().map(str::to_owned).collect(),
                cause: read_cause(row)?,
            });
        }
    }
    Ok(all)
}

pub(super) fn among(
    connection: &Connection,
    ids: &[EventId],
) -> rusqlite::Result<HashSet<EventId>> {
    let mut kept = HashSet::new();
    if !may_be_any(connection)? {
        return Ok(kept);
    }

    for id in ids {
        if let Some(row) = event_rows::row_of(connection, id)?
            && !of_event(connection, &event_rows::read_event(connection, row)?)?.is_empty()
        {
            kept.insert(*id);
        }
    }
    Ok(kept)
}

/// Keeps the event in this row back, where a plugin has hidden it until now.
pub(crate) fn add(
    connection: &Connection,
    row: i64,
    place: &str,
    plugin: &str,
) -> rusqlite::Result<usize> {
    let sql = "REPLACE INTO kept_back (item, place, plugin, cause) SELECT id, ?2, ?3, 'plugin' FROM events WHERE row = ?1";
    connection.prepare_cached(sql)?.execute((row, place, plugin))
}

/// Shows up to `max` events again that a plugin hides, and keeps them back instead. Returns how many decisions
/// that were.
pub(crate) fn replace_hiding(
    connection: &Connection,
    plugin: &str,
    max: u32,
) -> rusqlite::Result<usize> {
    const CHUNK: &str = "plugin = ?1 AND event IN (SELECT event FROM hidden WHERE plugin = ?1 ORDER BY event LIMIT ?2)";
    let keep = format!(
        "REPLACE INTO kept_back (item, place, plugin, cause) \
         SELECT id, place, plugin, 'plugin' FROM hidden CROSS JOIN events ON row = event WHERE {CHUNK}"
    );
    connection.execute(&keep, (plugin, max))?;
    connection.execute(&format!("DELETE FROM hidden WHERE {CHUNK}"), (plugin, max))
}

/// Keeps back what is hidden of an author who has become an owner. Call it before these events are shown again.
pub(crate) fn add_of_new_owner(connection: &Connection, owner: &PublicKey) -> rusqlite::Result<()> {
    let stored = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) \
        SELECT id, place, plugin, iif(plugin = '', 'owner', 'plugin') FROM authors \
        CROSS JOIN events INDEXED BY events_by_author USING (author) CROSS JOIN hidden ON event = row WHERE pubkey = ?1";
    let evicted = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) \
        SELECT id, place, '', 'owner' FROM hidden_ids WHERE pubkey = ?1";
    for sql in [stored, evicted] {
        connection.execute(sql, [owner.0])?;
    }
    Ok(())
}

/// Keeps a new event back if a peer, a relay or an import has delivered it again while it waits for review.
pub(crate) fn add_if_held(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    if !write.is_approved && !matches!(write.origin, Origin::Client { .. }) {
        let sql = "INSERT OR IGNORE INTO kept_back (item, place, plugin, cause) \
                   SELECT id, '', '', 'review' FROM review_queue WHERE id = ?1 AND reason <> ?2";
        connection.prepare_cached(sql)?.execute((write.event.id.0, FROM_REMOVED_MEMBER))?;
    }
    Ok(())
}

/// Deletes the rows that meet an SQL condition, and has the streams look at their events again.
pub(crate) fn end(
    connection: &Connection,
    changed: &ChangeTracker,
    condition: &str,
    values: impl Params,
) -> rusqlite::Result<usize> {
    let sql = format!(
        "DELETE FROM kept_back WHERE cause NOT NULL AND {condition} RETURNING item, place, hides"
    );
    let ended: Vec<([u8; 32], String, bool)> = connection
        .prepare_cached(&sql)?
        .query_map(values, |row| row.try_into())?
        .collect::<Result<_, _>>()?;

    for (item, place, hides) in &ended {
        for row in rows_of(connection, item)? {
            if *hides {
                let sql = "DELETE FROM hidden WHERE event = ?1 AND place = ?2 AND plugin = '' AND reason = ?3";
                connection.execute(sql, (row, place, super::marks::IMPORTED))?;
                super::marks::share_release(connection, changed, &EventId(*item), place)?;
                changed.has_withdrawn.set(true);
            }
            changed.ended_hides.borrow_mut().push((row, place.clone()));
        }
    }
    Ok(ended.len())
}

/// The stored event with this id, or the events of the author with this key.
fn rows_of(connection: &Connection, item: &[u8; 32]) -> rusqlite::Result<Vec<i64>> {
    if let Some(row) = event_rows::row_of(connection, &EventId(*item))? {
        return Ok(vec![row]);
    }
    let sql = "SELECT row FROM authors CROSS JOIN events INDEXED BY events_by_author USING (author) WHERE pubkey = ?1";
    connection.prepare_cached(sql)?.query_map([item], |row| row.get(0))?.collect()
}

/// The rows of the reposts that are kept back.
fn kept_reposts(connection: &Connection) -> rusqlite::Result<Vec<i64>> {
    let mut kept = Vec::new();
    if !connection.prepare("SELECT 1 FROM kept_back WHERE cause NOT NULL")?.exists([])? {
        return Ok(kept);
    }

    let mut select = connection.prepare(
        "SELECT row, json FROM events INDEXED BY events_by_kind WHERE kind IN (?1, ?2, ?3)",
    )?;
    let mut rows = select.query(REPOST_KINDS)?;
    while let Some(row) = rows.next()? {
        if !of_event(connection, &event_rows::parse(row.get_ref(1)?.as_str()?)?)?.is_empty() {
            kept.push(row.get(0)?);
        }
    }
    Ok(kept)
}

impl Store {
    /// Lets the streams send what was kept back. Returns for how many events and authors that has ended.
    pub async fn release(&self, release: Release) -> Result<u64, StoreError> {
        // A repost is kept back for its original, without a row of its own.
        let reposts = self
            .query_on(&self.readers.long, None, |connection, _| Ok(kept_reposts(connection)?))
            .await?;
        let released = self.end_in_chunks(release).await?;
        if released > 0 && !reposts.is_empty() {
            let logged = self.writes.change(move |_, changed| {
                changed
                    .ended_hides
                    .borrow_mut()
                    .extend(reposts.iter().map(|row| (*row, String::new())));
                Ok(0)
            });
            logged.await?;
        }
        Ok(released)
    }

    async fn end_in_chunks(&self, release: Release) -> Result<u64, StoreError> {
        let mut released = 0;
        loop {
            let release = release.clone();
            let step = self.writes.change(move |connection, changed| match &release {
                Release::Event(EventId(item)) | Release::Author(PublicKey(item)) => {
                    end(connection, changed, "item = ?1", [item])
                }
                Release::All(cause) => {
                    let chunk = format!("number IN (SELECT number FROM kept_back WHERE {HAS_CAUSE} LIMIT {RELEASE_CHUNK})");
                    end(connection, changed, &chunk, columns(cause))
                }
            });
            match step.await? {
                0 => return Ok(released),
                count => released += count,
            }
        }
    }

    /// For each cause, the number of events and authors that are kept back. They need not be stored.
    pub async fn kept_back_counts(&self) -> Result<Vec<(KeptBackCause, u64)>, StoreError> {
        let sql = "SELECT count(DISTINCT item), cause, plugin FROM kept_back WHERE cause NOT NULL \
                   GROUP BY cause, iif(cause = 'plugin', plugin, '')";
        self.select(sql, (), |row| Ok((read_cause(row)?, row.get::<_, i64>(0)?.cast_unsigned())))
            .await
    }

    /// The stored events that are kept back for this cause.
    pub async fn kept_back_events(&self, cause: KeptBackCause) -> Result<Vec<EventId>, StoreError> {
        self.query_on(&self.readers.long, None, move |connection, _| {
            let snapshot = connection.unchecked_transaction()?;
            let mut items =
                snapshot.prepare(&format!("SELECT item FROM kept_back WHERE {HAS_CAUSE}"))?;
            let mut id_of = snapshot.prepare("SELECT id FROM events WHERE row = ?1")?;
            let mut ids = HashSet::new();
            for item in items.query_map(columns(&cause), |row| row.get(0))? {
                for row in rows_of(&snapshot, &item?)? {
                    ids.insert(EventId(id_of.query_row([row], |row| row.get(0))?));
                }
            }
            Ok(Vec::from_iter(ids))
        })
        .await
    }
}
