//! Reads the facts about one file.

use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileFacts, FileHash, FileNote, NoteState, NoteTime, Upload},
};
use nostr_gateway_protocol::PublicKey;
use rusqlite::{Connection, Row};

use super::{execute, topic};

/// An SQL condition: the note of this row of `file_notes` may still be stored. A lost one gets 90 days, unless its
/// author has deleted it.
macro_rules! is_expected {
    () => {
        "(EXISTS (SELECT 1 FROM review_queue WHERE id = file_notes.id) \
          OR lost_at IS NOT NULL AND lost_at > unixepoch() - 90 * 86400 \
            AND NOT EXISTS (SELECT 1 FROM deleted_ids WHERE id = file_notes.id AND pubkey = file_notes.author) \
            AND NOT EXISTS (SELECT 1 FROM vanished WHERE pubkey = file_notes.author AND until >= created_at))"
    };
}

pub(super) fn read(connection: &Connection, hash: &FileHash) -> rusqlite::Result<FileFacts> {
    let uploads = "SELECT * FROM file_uploads WHERE hash = ?1";
    let notes = concat!(
        "SELECT *, rowid, iif(is_stored, 0, ",
        is_expected!(),
        ") AS is_expected FROM file_notes WHERE hash = ?1"
    );
    let topics = "SELECT topic, keeper FROM file_topics WHERE hash = ?1";
    Ok(FileFacts {
        uploads: rows(connection, uploads, hash, upload)?,
        notes: rows(connection, notes, hash, note)?,
        entered: rows(connection, topics, hash, |row| {
            Ok((topic(row)?, row.get("keeper").ok().map(PeerId)))
        })?,
    })
}

pub(super) fn delete_ended_notes(connection: &Connection, hash: &FileHash) -> rusqlite::Result<()> {
    let sql = concat!(
        "DELETE FROM file_notes WHERE hash = ?1 AND NOT is_stored AND NOT ",
        is_expected!()
    );
    execute(connection, sql, [hash])
}

fn rows<T>(
    connection: &Connection,
    sql: &str,
    hash: &FileHash,
    read: fn(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    // A repair may have salvaged a row whose topic is no valid name.
    let is_garbled = |row: &rusqlite::Result<T>| {
        matches!(row, Err(rusqlite::Error::FromSqlConversionFailure(..)))
    };
    connection
        .prepare_cached(sql)?
        .query_map([hash], read)?
        .filter(|row| !is_garbled(row))
        .collect()
}

fn upload(row: &Row<'_>) -> rusqlite::Result<Upload> {
    Ok(Upload {
        uploader: PublicKey(row.get("uploader")?),
        is_guest: row.get("is_guest")?,
        claims: row.get("claims")?,
        uploaded_at: row.get::<_, i64>("uploaded_at")?.cast_unsigned(),
        is_named: row.get("is_named")?,
    })
}

fn note(row: &Row<'_>) -> rusqlite::Result<FileNote> {
    let state = if row.get("is_stored")? {
        NoteState::Stored
    } else if row.get("is_expected")? {
        NoteState::Expected
    } else {
        NoteState::Ended
    };
    Ok(FileNote {
        topic: topic(row)?,
        author: PublicKey(row.get("author")?),
        time: NoteTime {
            created_at: row.get::<_, i64>("created_at")?.cast_unsigned(),
            arrival: row.get("rowid")?,
        },
        state,
        is_local: row.get("is_local")?,
        has_web_link: row.get("has_web_link")?,
    })
}
