//! The tables with the rights to files: uploads, the notes that name hashes, and the topics of each file.

use futures_util::{FutureExt, TryFutureExt};
use nostr_gateway_pipeline::{
    Seq,
    budget::DiskPressure,
    files::{FileChange, FileHash, FileStore, Stored, TopicFile, Upload},
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use rusqlite::{Connection, Row};

use crate::{Store, write::disk_space};

/// A statement with the tables `live_notes`, whose events are stored, and `expired`, with the uploads of guests
/// that no note has named for a day.
macro_rules! with_views {
    ($sql:literal) => {
        concat!(
            "WITH live_notes AS NOT MATERIALIZED (SELECT rowid AS number, * FROM file_notes AS note WHERE EXISTS \
               (SELECT 1 FROM events WHERE substr(events.id, 1, 8) = substr(note.id, 1, 8) AND events.id = note.id)), \
             expired AS NOT MATERIALIZED (SELECT * FROM file_uploads \
               WHERE is_guest AND NOT is_named AND uploaded_at < unixepoch() - 86400) ",
            $sql
        )
    };
}

/// Lets a file enter the topics in which an uploader has named it.
const ENTER: &[&str] = &[
    with_views!(
        "INSERT OR IGNORE INTO file_topics SELECT hash, topic FROM live_notes JOIN file_uploads USING (hash) \
         WHERE hash = ?1 AND author = uploader"
    ),
    with_views!(
        "UPDATE file_uploads SET is_named = 1 WHERE hash = ?1 \
         AND uploader IN (SELECT author FROM live_notes WHERE hash = ?1)"
    ),
];

const END: &[&str] = &[
    with_views!(
        "DELETE FROM file_notes WHERE hash = ?1 AND id NOT IN (SELECT id FROM live_notes WHERE hash = ?1)"
    ),
    "DELETE FROM file_topics WHERE hash = ?1 AND topic NOT IN (SELECT topic FROM file_notes WHERE hash = ?1)",
    with_views!(
        "DELETE FROM file_uploads WHERE hash = ?1 AND (uploader IN (SELECT uploader FROM expired WHERE hash = ?1) \
         OR is_named AND hash NOT IN (SELECT hash FROM file_topics))"
    ),
];

fn apply(connection: &Connection, change: &FileChange) -> rusqlite::Result<()> {
    let run = |statements: &[&str], hash: &FileHash| {
        statements
            .iter()
            .try_for_each(|sql| connection.prepare_cached(sql)?.execute([hash]).map(drop))
    };
    match change {
        FileChange::Notes(notes, position) => {
            let mut insert = connection
                .prepare_cached("INSERT OR IGNORE INTO file_notes VALUES (?1, ?2, ?3, ?4)")?;
            let mut upload = connection
                .prepare_cached("SELECT 1 FROM file_uploads WHERE hash = ?1 AND uploader = ?2")?;
            for (TopicFile { topic, hash }, id, author) in notes {
                insert.execute((hash, topic.as_str(), id.0, author.0))?;
                if upload.exists((hash, author.0))? {
                    run(ENTER, hash)?;
                }
            }
            connection
                .execute(
                    "REPLACE INTO state (name, value) VALUES ('files', ?1)",
                    [position.cast_signed()],
                )
                .map(drop)
        }
        FileChange::Uploaded(Upload { hash, uploader, is_guest, is_named }) => {
            connection.execute(
                "REPLACE INTO file_uploads VALUES (?1, ?2, ?3, unixepoch(), ?4)",
                (hash, uploader.0, is_guest, is_named),
            )?;
            run(ENTER, hash)
        }
        FileChange::Withdrawn(hash, uploader) => {
            let sql = "DELETE FROM file_uploads WHERE hash = ?1 AND uploader = ?2 AND NOT is_named";
            connection.execute(sql, (hash, uploader.0)).map(drop)
        }
        FileChange::Delivered(TopicFile { topic, hash }) => {
            let sql = "INSERT OR IGNORE INTO file_topics SELECT hash, topic FROM file_notes WHERE hash = ?1 AND topic = ?2";
            connection.execute(sql, (hash, topic.as_str())).map(drop)
        }
        FileChange::Ended(hashes) => hashes.iter().try_for_each(|hash| run(END, hash)),
    }
}

fn topic(row: &Row<'_>) -> rusqlite::Result<TopicName> {
    Ok(TopicName::new(row.get_ref(0)?.as_str()?).map_err(rusqlite::types::FromSqlError::other)?)
}

impl FileStore for Store {
    fn position(&self) -> Stored<'_, Seq> {
        let saved =
            self.select("SELECT value FROM state WHERE name = 'files'", (), |row| row.get(0));
        saved.map_ok(|mut saved| saved.pop().map_or(0, i64::cast_unsigned)).boxed()
    }

    fn change_files(&self, change: FileChange) -> Stored<'_, ()> {
        self.change(move |connection| apply(connection, &change).map(|()| 1)).map_ok(drop).boxed()
    }

    fn topics_of(&self, hash: FileHash, for_client: bool) -> Stored<'_, Vec<(TopicName, bool)>> {
        let sql = with_views!(
            "SELECT DISTINCT topic, topic IN (SELECT topic FROM file_topics WHERE hash = ?1) \
             FROM live_notes AS note WHERE hash = ?1 AND NOT (?2 AND EXISTS (SELECT 1 FROM events CROSS JOIN hidden \
               WHERE substr(events.id, 1, 8) = substr(note.id, 1, 8) AND events.id = note.id \
               AND hidden.event = events.row AND place IN ('', note.topic)))"
        );
        self.select(sql, (hash, for_client), |row| Ok((topic(row)?, row.get(1)?))).boxed()
    }

    fn uploads(&self, hash: Option<FileHash>) -> Stored<'_, Vec<Upload>> {
        let sql = "SELECT hash, uploader, is_guest, is_named FROM file_uploads WHERE hash BETWEEN ?1 AND ?2";
        self.select(sql, hash.map_or([[0; 32], [0xff; 32]], |hash| [hash; 2]), |row| {
            let (hash, uploader, is_guest, is_named) = row.try_into()?;
            Ok(Upload { hash, uploader: PublicKey(uploader), is_guest, is_named })
        })
        .boxed()
    }

    fn wanted(&self) -> Stored<'_, Vec<TopicFile>> {
        let sql = with_views!(
            "SELECT DISTINCT topic, hash FROM live_notes AS note WHERE NOT EXISTS \
             (SELECT 1 FROM file_topics WHERE hash = note.hash AND topic = note.topic) ORDER BY number DESC LIMIT 500"
        );
        self.select(sql, (), |row| Ok(TopicFile { topic: topic(row)?, hash: row.get(1)? })).boxed()
    }

    fn outdated(&self) -> Stored<'_, Vec<FileHash>> {
        let sql = with_views!(
            "SELECT hash FROM file_notes WHERE rowid NOT IN (SELECT number FROM live_notes) \
             UNION SELECT hash FROM expired"
        );
        self.select(sql, (), |row| row.get(0)).boxed()
    }

    fn kept(&self) -> Stored<'_, Vec<FileHash>> {
        self.select("SELECT hash FROM file_uploads UNION SELECT hash FROM file_topics", (), |row| {
            row.get(0)
        })
        .boxed()
    }

    fn room(&self) -> u64 {
        let room = disk_space::update_pressure(&self.data_dir, &self.memory.budgets);
        if self.memory.budgets.disk_pressure() == DiskPressure::None { room } else { 0 }
    }
}
