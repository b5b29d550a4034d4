//! Indexes the notes that name files, in the transaction that stores, holds or removes them.

use nostr_gateway_pipeline::{
    Audience, LogEntry, Origin, PendingReview, StoreError, Write,
    event::origin::is_from_replica,
    traits::files::{FileHash, has_web_link, named_by},
};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use rusqlite::{Connection, OptionalExtension};

use super::{execute, topic};
use crate::{
    Store, events::event_rows, memory::topic_versions::ChangeTracker, replicas,
    waiting::review_queue,
};

/// Notes in one commit, which other writes wait for.
const BATCH: usize = 200;

/// A private note in one topic. Public ones do not count, because anyone can copy them into a topic.
struct Note<'a> {
    event: &'a Event,
    topic: &'a TopicName,
    /// As in the event log.
    origin: &'a str,
    is_stored: bool,
}

pub(crate) fn add_stored(
    connection: &Connection,
    changed: &ChangeTracker,
    replica_topics: &[TopicName],
    write: &Write,
    entries: &[LogEntry],
) -> rusqlite::Result<()> {
    for LogEntry { event, topic, reach, origin, .. } in entries {
        // The topic of replicas has nearly all events, and all clients read its files.
        if let Some(topic) = topic
            && if replica_topics.contains(topic) {
                reach.audience == Audience::Private || write.shares_files
            } else {
                reach.audience.is_private()
            }
        {
            add(connection, changed, &Note { event, topic, origin, is_stored: true })?;
        }
    }
    Ok(())
}

pub(crate) fn add_held(
    connection: &Connection,
    changed: &ChangeTracker,
    PendingReview { event, placement, origin, .. }: &PendingReview,
) -> rusqlite::Result<()> {
    if placement.audience.is_private() {
        for topic in &placement.topics {
            add(connection, changed, &Note { event, topic, origin, is_stored: false })?;
        }
    }
    Ok(())
}

/// Whether this note names any file in the topic.
pub(crate) fn has(
    connection: &Connection,
    id: &EventId,
    topic: &TopicName,
) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM file_notes WHERE id = ?1 AND topic = ?2";
    connection.prepare_cached(sql)?.exists((id.0, topic.as_str()))
}

pub(crate) fn remove(
    connection: &Connection,
    changed: &ChangeTracker,
    id: &EventId,
) -> rusqlite::Result<()> {
    let hashes: Vec<FileHash> = connection
        .prepare_cached("SELECT hash FROM file_notes WHERE id = ?1")?
        .query_map([id.0], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    if !hashes.is_empty() {
        execute(connection, "DELETE FROM file_notes WHERE id = ?1", [id.0])?;
        changed.files.borrow_mut().extend(hashes);
    }
    Ok(())
}

fn add(connection: &Connection, changed: &ChangeTracker, note: &Note<'_>) -> rusqlite::Result<()> {
    let Note { event, topic, origin, is_stored } = note;
    let hashes = named_by(event);
    if hashes.is_empty() {
        return Ok(());
    }
    let is_local = match Origin::of_log_name(origin) {
        // The notes of relays link public servers.
        Origin::Upstream { .. } => return Ok(()),
        // A public topic brings strangers' notes, which name no file of this relay.
        Origin::Gossip { topic: from, .. }
            if from != **topic && replicas::has(connection, topic)? =>
        {
            return Ok(());
        }
        Origin::Client { .. } => !is_from_replica(origin),
        _ => false,
    };
    // A note in several topics uses one claim.
    let was_stored = connection
        .prepare_cached("SELECT 1 FROM file_notes WHERE id = ?1 AND is_stored")?
        .exists([event.id.0])?;
    let mut insert = connection.prepare_cached(
        "INSERT INTO file_notes VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, NULL) ON CONFLICT DO UPDATE SET \
         created_at = ?5, is_local = is_local OR ?6, has_web_link = ?7, is_stored = is_stored OR ?8, lost_at = NULL",
    )?;
    let mut use_upload = connection.prepare_cached(
        "UPDATE file_uploads SET is_named = 1, claims = max(0, claims - ?3) WHERE hash = ?1 AND uploader = ?2",
    )?;
    for hash in &hashes {
        insert.execute((
            hash,
            topic.as_str(),
            event.id.0,
            event.pubkey.0,
            event.created_at.cast_signed(),
            is_local,
            has_web_link(event, hash),
            is_stored,
        ))?;
        if *is_stored && use_upload.execute((hash, event.pubkey.0, !was_stored))? > 0 {
            let enter = "INSERT OR IGNORE INTO file_topics (hash, topic) VALUES (?1, ?2)";
            execute(connection, enter, (hash, topic.as_str()))?;
        }
    }
    changed.files.borrow_mut().extend(hashes);
    Ok(())
}

/// Adds all private notes, stored and held, once after a repair or an upgrade. Earlier releases have not read the
/// links in all tags.
pub(super) async fn complete_index(store: &Store) -> Result<(), StoreError> {
    let saved = store.select("SELECT 1 FROM state WHERE name = 'file_links'", (), |_| Ok(()));
    if !saved.await?.is_empty() {
        return Ok(());
    }

    let sql = "SELECT row, topics.name AS topic, origins.name FROM ( \
                 SELECT row, topic, origin FROM events WHERE audience IN (1, -1, -2) UNION ALL \
                 SELECT row, joins.topic, joins.origin FROM joins CROSS JOIN events ON row = event \
                 WHERE audience IN (1, -1, -2) \
               ) JOIN topics USING (topic) JOIN origins USING (origin)";
    let entries: Vec<(i64, TopicName, String)> =
        store.select(sql, (), |row| Ok((row.get(0)?, topic(row)?, row.get(2)?))).await?;
    for batch in entries.chunks(BATCH) {
        let batch = batch.to_vec();
        let added = store.writes.change(move |connection, changed| {
            for (row, topic, origin) in &batch {
                if let Some(event) = &event_rows::read_event(connection, *row).optional()? {
                    add(connection, changed, &Note { event, topic, origin, is_stored: true })?;
                }
            }
            Ok(batch.len())
        });
        added.await?;
    }
    let finished = store.writes.change(|connection, changed| {
        let mut held = connection.prepare("SELECT * FROM review_queue")?;
        for review in held.query_map([], review_queue::read)?.flatten() {
            add_held(connection, changed, &review)?;
        }
        connection.execute("REPLACE INTO state (name, value) VALUES ('file_links', 1)", [])
    });
    finished.await.map(drop)
}
