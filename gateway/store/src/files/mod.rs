//! The tables with the facts about files: uploads, the notes that name hashes, and the topics of each file.

pub(crate) mod absent;
mod facts;
pub(crate) mod notes;
mod restore;

use std::collections::BTreeSet;

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    budget::DiskPressure,
    traits::files::{
        FileChange, FileFacts, FileHash, FileStore, LinkSecret, NamingTopic, Notes, Stored,
        TopicFile,
    },
};
use nostr_gateway_protocol::{Event, PublicKey, TopicName, hex};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use rusqlite::{Connection, Params, Row, types::FromSqlError};
use tokio::sync::Notify;

use crate::{Store, write::disk_space};

/// The files that have gained or lost a note. They are collected only once the crate `files` has asked for them.
#[derive(Debug, Default)]
pub(crate) struct ChangedFiles {
    hashes: Mutex<Option<BTreeSet<FileHash>>>,
    has_new: Notify,
}

impl ChangedFiles {
    /// Must be called after the commit.
    pub fn publish(&self, new: Vec<FileHash>) {
        if !new.is_empty()
            && let Some(hashes) = &mut *self.hashes.lock()
        {
            hashes.extend(new);
            self.has_new.notify_one();
        }
    }
}

fn execute(connection: &Connection, sql: &str, values: impl Params) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute(values).map(drop)
}

fn topic(row: &Row<'_>) -> rusqlite::Result<TopicName> {
    Ok(TopicName::new(row.get_ref("topic")?.as_str()?).map_err(FromSqlError::other)?)
}

/// Lets an upload enter the topics in which its uploader has named it already.
fn enter_named_topics(
    connection: &Connection,
    hash: &FileHash,
    uploader: &PublicKey,
) -> rusqlite::Result<()> {
    let enter = "INSERT OR IGNORE INTO file_topics (hash, topic) \
                 SELECT hash, topic FROM file_notes WHERE hash = ?1 AND author = ?2 AND is_stored";
    execute(connection, enter, (hash, uploader.0))?;
    let mark = "UPDATE file_uploads SET is_named = 1 WHERE hash = ?1 AND uploader = ?2 \
                AND EXISTS (SELECT 1 FROM file_notes WHERE hash = ?1 AND author = ?2 AND is_stored)";
    execute(connection, mark, (hash, uploader.0))
}

fn apply(connection: &Connection, change: &FileChange) -> rusqlite::Result<()> {
    match change {
        FileChange::Uploaded { hash, uploader, is_guest } => {
            let sql = "INSERT INTO file_uploads VALUES (?1, ?2, ?3, unixepoch(), 0, 1) ON CONFLICT DO UPDATE \
                       SET is_guest = is_guest AND ?3, uploaded_at = unixepoch(), claims = claims + 1";
            execute(connection, sql, (hash, uploader.0, is_guest))?;
            enter_named_topics(connection, hash, uploader)
        }
        FileChange::Withdrawn(hash, uploader) => {
            let sql = "UPDATE file_uploads SET claims = 0 WHERE hash = ?1 AND uploader = ?2";
            execute(connection, sql, (hash, uploader.0))
        }
        FileChange::Delivered(TopicFile { topic, hash }, keeper) => {
            // Also if its note has just been deleted, because only a listed file is cleaned up.
            let sql = "INSERT INTO file_topics VALUES (?1, ?2, ?3) \
                       ON CONFLICT DO UPDATE SET keeper = coalesce(?3, keeper)";
            execute(connection, sql, (hash, topic.as_str(), keeper.map(|peer| peer.0)))
        }
        FileChange::Pruned(hash) => facts::delete_ended_notes(connection, hash),
        FileChange::Left(TopicFile { topic, hash }) => {
            let sql = "DELETE FROM file_topics WHERE hash = ?1 AND topic = ?2 \
                       AND NOT EXISTS (SELECT 1 FROM file_notes WHERE hash = ?1 AND topic = ?2)";
            execute(connection, sql, (hash, topic.as_str()))
        }
        FileChange::Dropped(hash) => {
            execute(connection, "DELETE FROM file_uploads WHERE hash = ?1", [hash])
        }
        FileChange::DismissedOrphans(count) => {
            let sql = "REPLACE INTO state (name, value) VALUES ('dismissed_orphans', ?1)";
            execute(connection, sql, [count.cast_signed()])
        }
    }
}

impl FileStore for Store {
    fn complete_file_index(&self) -> Stored<'_, ()> {
        notes::complete_index(self).boxed()
    }

    fn files_after(&self, hash: Option<FileHash>) -> Stored<'_, Vec<FileHash>> {
        let sql = "SELECT hash FROM file_notes WHERE hash > ?1 UNION SELECT hash FROM file_uploads WHERE hash > ?1 \
                   UNION SELECT hash FROM file_topics WHERE hash > ?1 ORDER BY hash LIMIT 1000";
        self.select(sql, [hash.map(Vec::from).unwrap_or_default()], |row| row.get(0)).boxed()
    }

    fn file_facts(&self, hashes: Vec<FileHash>) -> Stored<'_, Vec<FileFacts>> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            hashes.iter().map(|hash| Ok(facts::read(&snapshot, hash)?)).collect()
        })
        .boxed()
    }

    fn change_files(&self, changes: Vec<FileChange>) -> Stored<'_, ()> {
        let committed = self.change(move |connection| {
            for change in &changes {
                apply(connection, change)?;
            }
            Ok(changes.len())
        });
        committed.map_ok(drop).boxed()
    }

    fn take_changed_files(&self) -> BTreeSet<FileHash> {
        self.memory.changed_files.hashes.lock().replace(BTreeSet::new()).unwrap_or_default()
    }

    fn has_changed_files(&self) -> BoxFuture<'_, ()> {
        self.memory.changed_files.has_new.notified().boxed()
    }

    fn topics_of(&self, hash: FileHash, notes: Notes) -> Stored<'_, Vec<NamingTopic>> {
        let sql = "SELECT DISTINCT topic, topic IN (SELECT topic FROM file_topics WHERE hash = ?1) \
             FROM file_notes AS note WHERE hash = ?1 AND is_stored AND NOT (?2 AND EXISTS ( \
               SELECT 1 FROM events CROSS JOIN hidden \
               WHERE substr(events.id, 1, 8) = substr(note.id, 1, 8) AND events.id = note.id \
               AND hidden.event = events.row AND place IN ('', note.topic)))";
        self.select(sql, (hash, notes == Notes::Shown), |row| {
            Ok(NamingTopic { topic: topic(row)?, has_entered: row.get(1)? })
        })
        .boxed()
    }

    fn is_linked(&self, file: TopicFile, secret: LinkSecret) -> Stored<'_, bool> {
        let sql = "SELECT json FROM file_notes AS note CROSS JOIN events \
             WHERE hash = ?1 AND note.topic = ?2 AND is_stored \
             AND substr(events.id, 1, 8) = substr(note.id, 1, 8) AND events.id = note.id AND instr(json, ?3) \
             AND NOT EXISTS (SELECT 1 FROM hidden WHERE event = events.row AND place IN ('', ?2))";
        self.query(move |connection| {
            let mut select = connection.prepare_cached(sql)?;
            let values = (file.hash, file.topic.as_str(), hex::encode(&secret.0));
            for json in select.query_map(values, |row| row.get::<_, String>(0))? {
                if let Ok(note) = Event::parse(&json?)
                    && !note.is_expired(unix_now())
                    && secret.is_in(&note, &file.hash)
                {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .boxed()
    }

    fn dismissed_orphans(&self) -> Stored<'_, u64> {
        let sql = "SELECT value FROM state WHERE name = 'dismissed_orphans'";
        let saved = self.select(sql, (), |row| row.get(0));
        saved.map_ok(|mut saved| saved.pop().map_or(0, i64::cast_unsigned)).boxed()
    }

    fn room(&self) -> u64 {
        let room = disk_space::update_pressure(&self.data_dir, &self.memory.budgets);
        if self.memory.budgets.disk_pressure() == DiskPressure::None { room } else { 0 }
    }
}
