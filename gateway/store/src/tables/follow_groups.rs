//! The tables of streams that follow public keys: which authors are read at which relay, and what it has had.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    traits::store::follows::{
        FollowStore, GroupPurpose, MAX_GROUPS, PostTimes, RelayPostTimes, SavedGroup,
    },
};
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::clock::unix_now;

use super::{SmallTables, number, read_failed};

/// The tables `upstream_groups` and `upstream_latest_posts` of `gateway.db`.
pub struct FollowTable(pub(super) SmallTables);

impl FollowTable {
    async fn read(&self, stream: Arc<str>) -> Result<Vec<SavedGroup>, StoreError> {
        let query = sqlx::query_as(
            "SELECT url, purpose, open, id, authors FROM upstream_groups WHERE stream = ?1 \
             ORDER BY url, purpose, id",
        )
        .bind(stream.to_string());
        let rows: Vec<(String, i64, bool, i64, Vec<u8>)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let group = |(url, purpose, open, id, authors): (String, i64, bool, i64, Vec<u8>)| {
            let purpose = GroupPurpose::ALL.into_iter().find(|known| *known as i64 == purpose)?;
            let (keys, _) = authors.as_chunks::<32>();
            let authors = keys.iter().map(|key| PublicKey(*key)).collect();
            Some(SavedGroup { url: url.into(), purpose, open, id: id.cast_unsigned(), authors })
        };
        Ok(rows.into_iter().filter_map(group).collect())
    }

    async fn write(
        &self,
        stream: Arc<str>,
        relays: Vec<Arc<str>>,
        groups: Vec<SavedGroup>,
    ) -> Result<(), StoreError> {
        let now = number(unix_now());
        let saved = self.0.change(move |connection, _| {
            for url in &relays {
                let sql = "DELETE FROM upstream_groups WHERE stream = ?1 AND url = ?2";
                connection.execute(sql, (&*stream, &**url))?;
            }
            let mut insert = connection.prepare(
                "REPLACE INTO upstream_groups (stream, url, purpose, open, id, authors, written_at) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
            )?;
            for SavedGroup { url, purpose, open, id, authors } in &groups {
                let (id, authors) = (id.cast_signed(), blob(authors));
                insert.execute((&*stream, &**url, *purpose as i64, open, id, authors, now))?;
            }
            connection.execute(
                "DELETE FROM upstream_groups WHERE (stream, url, purpose, id) IN (SELECT stream, \
                 url, purpose, id FROM upstream_groups \
                 ORDER BY written_at > unixepoch(), written_at DESC, stream, url, purpose, id \
                 LIMIT -1 OFFSET ?1)",
                [number(MAX_GROUPS)],
            )
        });
        saved.await.map(drop)
    }

    async fn read_posts(&self, stream: Arc<str>) -> Result<RelayPostTimes, StoreError> {
        let query =
            sqlx::query_as("SELECT url, authors FROM upstream_latest_posts WHERE stream = ?1")
                .bind(stream.to_string());
        let rows: Vec<(String, Vec<u8>)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        Ok(rows.into_iter().map(|(url, authors)| (url.into(), decode_times(&authors))).collect())
    }

    async fn write_posts(
        &self,
        stream: Arc<str>,
        relays: RelayPostTimes,
    ) -> Result<(), StoreError> {
        let now = number(unix_now());
        let saved = self.0.change(move |connection, _| {
            for (url, times) in &relays {
                connection.execute(
                    "REPLACE INTO upstream_latest_posts (stream, url, authors, written_at) \
                     VALUES (?1, ?2, ?3, ?4)",
                    (&*stream, &**url, encode_times(times), now),
                )?;
            }
            connection.execute(
                "DELETE FROM upstream_latest_posts WHERE length(authors) = 0 OR rowid IN (\
                 SELECT rowid FROM upstream_latest_posts \
                 ORDER BY written_at > unixepoch(), written_at DESC LIMIT -1 OFFSET ?1)",
                [number(MAX_GROUPS)],
            )
        });
        saved.await.map(drop)
    }
}

impl FollowStore for FollowTable {
    fn groups(&self, stream: Arc<str>) -> BoxFuture<'_, Result<Vec<SavedGroup>, StoreError>> {
        Box::pin(self.read(stream))
    }

    fn regrouped(
        &self,
        stream: Arc<str>,
        relays: Vec<Arc<str>>,
        groups: Vec<SavedGroup>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write(stream, relays, groups))
    }

    fn latest_posts(&self, stream: Arc<str>) -> BoxFuture<'_, Result<RelayPostTimes, StoreError>> {
        Box::pin(self.read_posts(stream))
    }

    fn save_latest_posts(
        &self,
        stream: Arc<str>,
        relays: RelayPostTimes,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.write_posts(stream, relays))
    }
}

fn encode_times(times: &PostTimes) -> Vec<u8> {
    times.iter().flat_map(|(author, at)| author.0.into_iter().chain(at.to_be_bytes())).collect()
}

fn decode_times(blob: &[u8]) -> PostTimes {
    let (entries, _) = blob.as_chunks::<40>();
    let entry = |entry: &[u8; 40]| {
        Some((PublicKey(*entry.first_chunk()?), u64::from_be_bytes(*entry.last_chunk()?)))
    };
    entries.iter().filter_map(entry).collect()
}

fn blob(authors: &BTreeSet<PublicKey>) -> Vec<u8> {
    authors.iter().flat_map(|author| author.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    fn group(url: &str, purpose: GroupPurpose, id: u64, authors: &[u8]) -> SavedGroup {
        let authors = authors.iter().map(|number| PublicKey([*number; 32])).collect();
        SavedGroup { url: url.into(), purpose, open: id % 2 == 1, id, authors }
    }

    #[tokio::test]
    async fn groups_are_saved_per_relay_and_stream() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.follow_groups();
        let (a, b): (Arc<str>, Arc<str>) = ("wss://a".into(), "wss://b".into());
        let all = vec![
            group("wss://a", GroupPurpose::Notes, 1, &[1, 2]),
            group("wss://a", GroupPurpose::Lists, 1, &[1, 2, 3]),
            group("wss://b", GroupPurpose::Answers, u64::MAX, &[4]),
        ];
        table.regrouped("s".into(), vec![a.clone(), b.clone()], all.clone()).await.unwrap();
        let mut read = table.groups("s".into()).await.unwrap();
        read.sort_by_key(|group| (group.url.clone(), group.purpose));
        assert_eq!(read, all);
        assert!(table.groups("t".into()).await.unwrap().is_empty());

        let less = vec![group("wss://a", GroupPurpose::Notes, 1, &[1])];
        table.regrouped("s".into(), vec![a], less.clone()).await.unwrap();
        table.regrouped("t".into(), vec![b], Vec::new()).await.unwrap();
        assert_eq!(table.groups("s".into()).await.unwrap(), [less[0].clone(), all[2].clone()]);
    }

    #[tokio::test]
    async fn latest_posts_are_replaced_per_relay() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.follow_groups();
        let times = PostTimes::from([(PublicKey([1; 32]), 7), (PublicKey([2; 32]), u64::MAX)]);
        let both = vec![("wss://a".into(), times.clone()), ("wss://b".into(), times)];
        table.save_latest_posts("s".into(), both.clone()).await.unwrap();
        let emptied = vec![("wss://a".into(), PostTimes::new())];
        table.save_latest_posts("s".into(), emptied).await.unwrap();
        assert_eq!(table.latest_posts("s".into()).await.unwrap(), both[1..]);
        assert_eq!(table.latest_posts("t".into()).await.unwrap(), []);
    }
}
