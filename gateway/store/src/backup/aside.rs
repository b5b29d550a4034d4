//! Reads what only moves forward from the database that a restore has set aside.

use std::{collections::BTreeSet, path::Path};

use nostr_gateway_pipeline::{Placement, SavedPrivateTopic, StoreError, files::Upload};
use nostr_gateway_protocol::{Event, EventId, PublicKey, TopicName, kinds};
use rusqlite::{Connection, Row};

use crate::{Store, audience, open, removed_private::address_key};

const PAGE: usize = 1_000;

/// All its functions block. They fail if the database is damaged, or has an early format.
pub struct Aside(Connection);

impl Aside {
    pub fn open(folder: &Path) -> Result<Self, StoreError> {
        Ok(Self(open::reader(&folder.join("gateway.db"))?))
    }

    fn select<T>(
        &self,
        sql: &str,
        read: impl Fn(&Row<'_>) -> rusqlite::Result<Option<T>>,
    ) -> Result<Vec<T>, StoreError> {
        Ok(self
            .0
            .prepare(sql)?
            .query_map([], read)?
            .filter_map(Result::transpose)
            .collect::<Result<_, _>>()?)
    }

    pub fn uploads(&self) -> Result<Vec<Upload>, StoreError> {
        self.select("SELECT hash, uploader, is_guest FROM file_uploads", |row| {
            let (hash, uploader, is_guest) = row.try_into()?;
            Ok(Some(Upload { hash, uploader: PublicKey(uploader), is_guest, is_named: false }))
        })
    }

    pub fn private_topics(&self) -> Result<Vec<SavedPrivateTopic>, StoreError> {
        self.select("SELECT * FROM private_topics", |row| {
            let Ok(name) = TopicName::new(row.get_ref("name")?.as_str()?) else { return Ok(None) };
            Ok(Some(SavedPrivateTopic {
                name,
                joined_at: row.get::<_, i64>("joined_at")?.unsigned_abs(),
                state: row.get("state")?,
                peers: row.get_ref("peers")?.as_str()?.lines().map(str::to_owned).collect(),
                seen: row.get("seen")?,
                is_left: row.get("is_left")?,
                details: row.get("details").unwrap_or_default(),
            }))
        })
    }

    /// With the reasons.
    pub fn banned_peers(&self) -> Result<Vec<(String, String)>, StoreError> {
        self.select("SELECT item, text FROM moderation WHERE list = 'banned_peers'", |row| {
            row.try_into().map(Some)
        })
    }

    /// Each topic with each web site or guest.
    pub fn sites(&self) -> Result<Vec<(String, String)>, StoreError> {
        self.select("SELECT topic, site FROM topic_sites", |row| row.try_into().map(Some))
    }

    /// The next requests to delete or vanish after a row, each with its row and whether no budget counts it.
    pub fn requests(&self, after: i64) -> Result<Vec<(i64, Event, Placement, bool)>, StoreError> {
        let sql = format!(
            "SELECT row, json, account ISNULL FROM events NOT INDEXED WHERE row > {after} AND kind IN (5, 62) LIMIT {PAGE}"
        );
        self.select(&sql, |row| {
            let Ok(event) = Event::parse(row.get_ref(1)?.as_str()?) else { return Ok(None) };
            Ok(Some((
                row.get(0)?,
                event,
                audience::placement_of(&self.0, row.get(0)?)?,
                row.get(2)?,
            )))
        })
    }

    /// The ids and address keys of private events, with their topics.
    pub fn private_keys(&self) -> Result<Vec<(EventId, Vec<TopicName>)>, StoreError> {
        let sql = "SELECT key, topics FROM removed_private UNION ALL SELECT id, topics FROM review_queue WHERE audience IN (1, -2)";
        let mut keys = self.select(sql, |row| {
            Ok(Some((
                EventId(row.get(0)?),
                serde_json::from_str(row.get_ref(1)?.as_str()?).unwrap_or_default(),
            )))
        })?;
        let sql = "SELECT row, id, pubkey, kind, identifier FROM events JOIN authors USING (author) WHERE audience IN (1, -2)";
        for (row, id, author, kind, name) in
            self.select(sql, |row| <(_, _, _, _, Option<String>)>::try_from(row).map(Some))?
        {
            let placement = audience::placement_of(&self.0, row)?;
            let address = name
                .filter(|_| !kinds::is_list_or_profile(kind))
                .map(|name| address_key(&PublicKey(author), kind, &name));
            keys.extend(
                address
                    .into_iter()
                    .chain([EventId(id)])
                    .filter(|_| !placement.is_from_relay)
                    .map(|key| (key, placement.topics.clone())),
            );
        }
        Ok(keys)
    }
}

impl Store {
    /// Saves [`Aside::private_keys`] with those of their topics that are the `same` here. It applies from the next start.
    pub async fn keep_private(
        &self,
        mut keys: Vec<(EventId, Vec<TopicName>)>,
        same: &BTreeSet<TopicName>,
    ) -> Result<(), StoreError> {
        keys.iter_mut().for_each(|(_, topics)| topics.retain(|topic| same.contains(topic)));
        let saved = self.change(move |connection| {
            let mut insert = connection
                .prepare("INSERT OR IGNORE INTO removed_private (key, topics) VALUES (?1, ?2)")?;
            for (key, topics) in &keys {
                if crate::event_rows::row_of(connection, key)?.is_none() {
                    insert.execute((key.0, serde_json::json!(topics).to_string()))?;
                }
            }
            Ok(keys.len())
        });
        saved.await.map(drop)
    }
}
