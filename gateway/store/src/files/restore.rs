//! Keeps the facts about files through a restore. Notes that are newer than the backup return later, from members
//! or by an import, and no member may have their files.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{StoreError, traits::files::FileHash};
use nostr_gateway_protocol::{PublicKey, TopicName};
use rusqlite::Connection;

use super::{enter_named_topics, execute, topic};
use crate::{Store, restore::Aside};

/// The rows of the database that a restore has set aside.
pub struct PreviousFiles {
    uploads: Vec<PreviousUpload>,
    notes: Vec<PreviousNote>,
}

struct PreviousUpload {
    hash: FileHash,
    uploader: PublicKey,
    is_guest: bool,
    is_named: bool,
    claims: u32,
}

/// A note whose file has entered its topic.
struct PreviousNote {
    hash: FileHash,
    topic: TopicName,
    id: [u8; 32],
    author: [u8; 32],
    created_at: i64,
    is_local: bool,
    keeper: Option<[u8; 32]>,
}

impl Aside {
    /// All uploads, and the files in these topics. Formats before 28 lack some columns.
    pub fn files(&self, topics: &BTreeSet<TopicName>) -> Result<PreviousFiles, StoreError> {
        let uploads = self.select("SELECT * FROM file_uploads", |row| {
            let is_named: bool = row.get("is_named")?;
            Ok(Some(PreviousUpload {
                hash: row.get("hash")?,
                uploader: PublicKey(row.get("uploader")?),
                is_guest: row.get("is_guest")?,
                is_named,
                claims: row.get("claims").unwrap_or(u32::from(!is_named)),
            }))
        })?;
        let sql = "SELECT * FROM file_notes JOIN file_topics USING (hash, topic)";
        let mut notes = self.select(sql, |row| {
            Ok(Some(PreviousNote {
                hash: row.get("hash")?,
                topic: topic(row)?,
                id: row.get("id")?,
                author: row.get("author")?,
                created_at: row.get("created_at").unwrap_or(0),
                is_local: row.get("is_local").unwrap_or(false),
                keeper: row.get("keeper").ok(),
            }))
        })?;
        notes.retain(|note| topics.contains(&note.topic));
        Ok(PreviousFiles { uploads, notes })
    }
}

impl PreviousFiles {
    pub fn hashes(&self) -> BTreeSet<FileHash> {
        let uploaded = self.uploads.iter().map(|upload| upload.hash);
        uploaded.chain(self.notes.iter().map(|note| note.hash)).collect()
    }

    fn insert(&self, connection: &Connection) -> rusqlite::Result<usize> {
        for PreviousNote { hash, topic, id, author, created_at, is_local, keeper } in &self.notes {
            let sql = "INSERT INTO file_notes VALUES (?1, ?2, ?3, ?4, ?5, ?6, 0, 0, unixepoch()) \
                       ON CONFLICT DO UPDATE SET lost_at = unixepoch() WHERE NOT is_stored";
            execute(connection, sql, (hash, topic.as_str(), id, author, created_at, is_local))?;
            let sql = "INSERT INTO file_topics VALUES (?1, ?2, ?3) \
                       ON CONFLICT DO UPDATE SET keeper = coalesce(?3, keeper)";
            execute(connection, sql, (hash, topic.as_str(), keeper))?;
        }
        for PreviousUpload { hash, uploader, is_guest, is_named, claims } in &self.uploads {
            // An upload that is newer than the backup gets back the claim that its note has used.
            let sql = "INSERT INTO file_uploads VALUES (?1, ?2, ?3, unixepoch(), 0, ?4 + ?5) ON CONFLICT \
                       DO UPDATE SET claims = max(claims, ?4), uploaded_at = unixepoch() WHERE ?4 > 0";
            execute(connection, sql, (hash, uploader.0, is_guest, claims, is_named))?;
            enter_named_topics(connection, hash, uploader)?;
        }
        Ok(self.notes.len() + self.uploads.len())
    }
}

impl Store {
    pub async fn keep_files(&self, previous: PreviousFiles) -> Result<(), StoreError> {
        self.change(move |connection| previous.insert(connection)).await.map(drop)
    }
}
