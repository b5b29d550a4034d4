//! The tables of joined topics.

use std::path::Path;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    JoinSource, PeerId, SavedPrivateTopic, SavedTopic, StoreError, TopicStore, refetch::Source,
};
use nostr_gateway_protocol::TopicName;

use super::{SmallTables, number, read_failed, refetch, unconfirmed_events};
use crate::Store;
use crate::{database::open, query};

/// Name, how and when it was joined, whether it is private.
type Row = (String, String, i64, bool);
/// Name, when it was joined, state, peers, when members were seen, whether it was left, details.
type PrivateRow = (String, i64, Vec<u8>, String, Vec<u8>, bool, String);

/// Releases with an earlier format did not record the flags of a start, which may have named any topic.
const FIRST_FORMAT_WITH_RECORDED_STARTS: i64 = 30;

/// Whether the gateway of this data directory has joined a topic by a command, has had an event in it, or is too old
/// to tell. Changes nothing. Blocks.
///
/// # Errors
/// When the database cannot be read.
pub fn may_know_topic(data_dir: &Path, name: &TopicName) -> Result<bool, StoreError> {
    let database = data_dir.join("gateway.db");
    if !database.exists() {
        return Ok(false);
    }

    let connection = open::reader(&database)?;
    let format: i64 =
        connection.query_row("SELECT max(version) FROM _sqlx_migrations", [], |row| row.get(0))?;
    if format < FIRST_FORMAT_WITH_RECORDED_STARTS {
        return Ok(true);
    }

    let mut joined = connection.prepare("SELECT 1 FROM joined_topics WHERE name = ?1")?;
    Ok(joined.exists([name.as_str()])? || query::topic_number(&connection, name)?.is_some())
}

/// The private topics in this data directory, also those that were left. Changes nothing. Blocks.
///
/// # Errors
/// When there is no database, or it cannot be read.
pub fn private_topic_names(data_dir: &Path) -> Result<Vec<TopicName>, StoreError> {
    let connection = open::reader(&data_dir.join("gateway.db"))?;
    let mut select = connection.prepare("SELECT name FROM private_topics")?;
    let names: Vec<String> = select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    Ok(names.iter().flat_map(|name| TopicName::new(name)).collect())
}

pub(crate) const RESERVED_TOPICS: &str =
    "SELECT substr(name, length('reserved/') + 1) FROM state WHERE name GLOB 'reserved/*'";

impl Store {
    /// The names that a `[[private_topic]]` has had. They are in the table `state`.
    pub async fn reserved_topics(&self) -> Result<Vec<TopicName>, StoreError> {
        let names: Vec<String> = self.select(RESERVED_TOPICS, (), |row| row.get(0)).await?;
        Ok(names.iter().flat_map(|name| TopicName::new(name)).collect())
    }

    /// Replaces [`Self::reserved_topics`].
    pub async fn save_reserved_topics(&self, names: Vec<TopicName>) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            connection.execute("DELETE FROM state WHERE name GLOB 'reserved/*'", [])?;
            let mut insert =
                connection.prepare("INSERT INTO state VALUES ('reserved/' || ?1, 1)")?;
            names.iter().map(|name| insert.execute([name.as_str()])).sum()
        });
        saved.await.map(drop)
    }
}

/// The tables `joined_topics` and `private_topics` of `gateway.db`.
pub struct JoinedTable(pub(super) SmallTables);

impl JoinedTable {
    async fn read(&self) -> Result<Vec<SavedTopic>, StoreError> {
        let query = "SELECT name, how, joined_at, private FROM joined_topics \
                     ORDER BY joined_at, name";
        let rows: Vec<Row> =
            sqlx::query_as(query).fetch_all(&self.0.readers).await.map_err(read_failed)?;
        // Skips rows of a newer version that this one cannot read.
        let topics = rows.into_iter().filter_map(|(name, how, joined_at, private)| {
            let (name, how) = (TopicName::new(&name).ok()?, JoinSource::named(&how)?);
            Some(SavedTopic { name, how, joined_at: joined_at.unsigned_abs(), private })
        });
        Ok(topics.collect())
    }

    async fn insert(&self, topic: SavedTopic) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, _| {
            connection.execute(
                "INSERT OR REPLACE INTO joined_topics (name, how, joined_at, private) \
                 VALUES (?1, ?2, ?3, ?4)",
                (topic.name.as_str(), topic.how.name(), number(topic.joined_at), topic.private),
            )
        });
        saved.await.map(drop)
    }

    async fn read_private(&self) -> Result<Vec<SavedPrivateTopic>, StoreError> {
        let query = "SELECT name, joined_at, state, peers, seen, is_left, details FROM private_topics ORDER BY name";
        let rows: Vec<PrivateRow> =
            sqlx::query_as(query).fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let topics = rows.into_iter().filter_map(
            |(name, joined_at, state, peers, seen, is_left, details)| {
                let name = TopicName::new(&name).ok()?;
                let peers = peers.lines().map(str::to_owned).collect();
                let joined_at = joined_at.unsigned_abs();
                Some(SavedPrivateTopic { name, joined_at, state, peers, seen, is_left, details })
            },
        );
        Ok(topics.collect())
    }

    async fn insert_private(&self, topic: SavedPrivateTopic) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, _| {
            let SavedPrivateTopic { name, joined_at, state, peers, seen, is_left, details } = &topic;
            connection.execute(
                "INSERT OR REPLACE INTO private_topics \
                 (name, joined_at, state, peers, seen, is_left, details) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
                (name.as_str(), number(*joined_at), state, peers.join("\n"), seen, is_left, details),
            )
        });
        saved.await.map(drop)
    }

    async fn delete(&self, name: TopicName) -> Result<bool, StoreError> {
        let sql = "DELETE FROM joined_topics WHERE name = ?1";
        Ok(self.0.change(move |connection, _| connection.execute(sql, [name.as_str()])).await? > 0)
    }
}

impl TopicStore for JoinedTable {
    fn private(&self) -> BoxFuture<'_, Result<Vec<SavedPrivateTopic>, StoreError>> {
        Box::pin(self.read_private())
    }

    fn save_private(&self, topic: SavedPrivateTopic) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.insert_private(topic))
    }

    fn withdraw_events(
        &self,
        topic: TopicName,
        removed: Vec<(PeerId, u64)>,
    ) -> BoxFuture<'_, Result<u64, StoreError>> {
        Box::pin(unconfirmed_events::withdraw(&self.0, topic, removed))
    }

    fn last_refetch(&self, topic: TopicName) -> BoxFuture<'_, Result<u64, StoreError>> {
        Box::pin(async {
            let entries = refetch::entries(&self.0, Source::Mail(topic), 0).await?;
            Ok(entries.last().map_or(0, |entry| entry.number))
        })
    }

    fn load(&self) -> BoxFuture<'_, Result<Vec<SavedTopic>, StoreError>> {
        Box::pin(self.read())
    }

    fn save(&self, topic: SavedTopic) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.insert(topic))
    }

    fn forget(&self, name: TopicName) -> BoxFuture<'_, Result<bool, StoreError>> {
        Box::pin(self.delete(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    #[tokio::test]
    async fn topics_are_saved_in_order_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.joined_topics();
        let name = |text: &str| TopicName::new(text).unwrap();
        let topic = |text: &str, how, joined_at| SavedTopic {
            name: name(text),
            how,
            joined_at,
            private: false,
        };
        let (cats, dogs) =
            (topic("cats", JoinSource::Visit, 7), topic("dogs", JoinSource::Command, 5));
        table.save(cats.clone()).await.unwrap();
        table.save(dogs.clone()).await.unwrap();
        assert_eq!(table.load().await.unwrap(), [dogs.clone(), cats]);
        let cats = topic("cats", JoinSource::Command, 7);
        table.save(cats.clone()).await.unwrap();
        assert_eq!(table.load().await.unwrap(), [dogs, cats.clone()]);
        assert!(table.forget(name("dogs")).await.unwrap());
        assert!(!table.forget(name("dogs")).await.unwrap(), "it is already deleted");
        assert_eq!(table.load().await.unwrap(), [cats]);

        let den = SavedPrivateTopic {
            details: "{}".into(),
            name: name("den"),
            joined_at: 9,
            state: vec![1, 2, 3],
            peers: vec!["one".to_owned(), "two".to_owned()],
            seen: vec![4; 40],
            is_left: false,
        };
        table.save_private(den.clone()).await.unwrap();
        let left = SavedPrivateTopic { is_left: true, ..den };
        table.save_private(left.clone()).await.unwrap();
        assert_eq!(table.private().await.unwrap(), [left]);
        assert!(!table.forget(name("den")).await.unwrap(), "it is private");
    }
}
