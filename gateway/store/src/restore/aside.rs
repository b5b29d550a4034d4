//! Reads the database that a restore has set aside.

use std::{collections::BTreeSet, path::Path};

use nostr_gateway_pipeline::{
    JoinSource, PendingReview, Placement, SavedPrivateTopic, SavedTopic, StoreError,
    rights::SavedRights,
};
use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName, kinds,
    kinds::{DELETION, VANISH},
};
use rusqlite::{Connection, Row};

use crate::{
    database::open,
    events::{
        audience::{self, ISOLATED, PRIVATE},
        removed_private::address_key,
    },
    waiting::review_queue,
};

const PAGE: usize = 1_000;

/// The previous database. All its functions block, and fail if it is damaged or has an early format.
pub struct Aside(pub(super) Connection);

/// A request to delete or to vanish.
pub struct StoredRequest {
    pub row: i64,
    pub event: Event,
    pub placement: Placement,
    /// No budget counts it.
    pub is_kept: bool,
}

impl Aside {
    pub fn open(folder: &Path) -> Result<Self, StoreError> {
        Ok(Self(open::reader(&folder.join("gateway.db"))?))
    }

    /// Reads all rows of a query, except those for which `read` returns `None`.
    pub(crate) fn select<T>(
        &self,
        sql: &str,
        read: impl Fn(&Row<'_>) -> rusqlite::Result<Option<T>>,
    ) -> Result<Vec<T>, StoreError> {
        let mut statement = self.0.prepare(sql)?;
        let mut values = Vec::new();
        for value in statement.query_map([], read)? {
            values.extend(value?);
        }
        Ok(values)
    }

    /// See [`crate::Store::access_versions`]. For earlier formats, it is what their migration would write.
    pub fn access_versions(&self) -> Result<BTreeSet<i64>, StoreError> {
        let sql = if self.0.table_exists(None::<&str>, "access_versions")? {
            "SELECT version FROM access_versions"
        } else {
            "SELECT (unixepoch(installed_on) << 30) + execution_time % (1 << 30) \
             FROM _sqlx_migrations WHERE version = 1"
        };
        Ok(self.select(sql, |row| row.get(0).map(Some))?.into_iter().collect())
    }

    pub fn rights(&self) -> Result<SavedRights, StoreError> {
        Ok(crate::tables::rights::read(&self.0)?)
    }

    /// The events that wait for a review or a job.
    pub fn reviews(&self) -> Result<Vec<PendingReview>, StoreError> {
        self.select("SELECT * FROM review_queue", |row| review_queue::read(row).map(Some))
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

    /// See [`crate::Store::reserved_topics`].
    pub fn reserved_topics(&self) -> Result<Vec<TopicName>, StoreError> {
        self.select(crate::tables::joined_topics::RESERVED_TOPICS, |row| {
            Ok(TopicName::new(row.get_ref(0)?.as_str()?).ok())
        })
    }

    pub fn public_topics(&self) -> Result<Vec<SavedTopic>, StoreError> {
        self.select("SELECT name, how, joined_at FROM joined_topics WHERE NOT private", |row| {
            let name = TopicName::new(row.get_ref(0)?.as_str()?).ok();
            let how = JoinSource::named(row.get_ref(1)?.as_str()?);
            let joined_at = row.get::<_, i64>(2)?.unsigned_abs();
            Ok(name.zip(how).map(|(name, how)| SavedTopic { name, how, joined_at, private: false }))
        })
    }

    /// The id of each banned peer, with the reason.
    pub fn banned_peers(&self) -> Result<Vec<(String, String)>, StoreError> {
        self.select("SELECT item, text FROM moderation WHERE list = 'banned_peers'", |row| {
            row.try_into().map(Some)
        })
    }

    /// The next page of requests after a row.
    pub fn requests(&self, after: i64) -> Result<Vec<StoredRequest>, StoreError> {
        let sql = format!(
            "SELECT row, json, account ISNULL FROM events NOT INDEXED \
                WHERE row > {after} AND kind IN ({DELETION}, {VANISH}) LIMIT {PAGE}"
        );
        self.select(&sql, |found| {
            let row = found.get(0)?;
            let Ok(event) = Event::parse(found.get_ref(1)?.as_str()?) else { return Ok(None) };
            let placement = audience::placement_of(&self.0, row)?;
            Ok(Some(StoredRequest { row, event, placement, is_kept: found.get(2)? }))
        })
    }

    /// The ids and address keys of private events, with their topics. They keep answers to these events private,
    /// although the backup may lack the events.
    pub fn private_ids(&self) -> Result<Vec<(EventId, Vec<TopicName>)>, StoreError> {
        let sql = format!(
            "SELECT key, topics FROM removed_private UNION ALL \
                SELECT id, topics FROM review_queue WHERE audience IN ({PRIVATE}, {ISOLATED})"
        );
        let mut keys = self.select(&sql, |row| {
            let topics = serde_json::from_str(row.get_ref(1)?.as_str()?).unwrap_or_default();
            Ok(Some((EventId(row.get(0)?), topics)))
        })?;
        let mut statement = self.0.prepare(&format!(
            "SELECT row, id, pubkey, kind, identifier FROM events JOIN authors USING (author) \
                WHERE audience IN ({PRIVATE}, {ISOLATED})"
        ))?;
        let mut events = statement.query([])?;
        while let Some(event) = events.next()? {
            let placement = audience::placement_of(&self.0, event.get("row")?)?;
            // What a relay has delivered is no secret.
            if placement.is_from_relay {
                continue;
            }
            let kind = event.get("kind")?;
            let identifier: Option<String> = event.get("identifier")?;
            // The address of a list or profile can be guessed, so naming it reveals nothing.
            if let Some(identifier) = identifier
                && !kinds::is_list_or_profile(kind)
            {
                let author = PublicKey(event.get("pubkey")?);
                keys.push((address_key(&author, kind, &identifier), placement.topics.clone()));
            }
            keys.push((EventId(event.get("id")?), placement.topics));
        }
        Ok(keys)
    }
}
