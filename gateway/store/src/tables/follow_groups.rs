//! The table of streams that follow public keys: which authors are read at which relay.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    follow_store::{FollowStore, MAX_GROUPS, SavedGroup},
};
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::clock::unix_now;

use super::{SmallTables, number, read_failed};

/// The table `upstream_groups` of `gateway.db`.
pub struct FollowTable(pub(super) SmallTables);

impl FollowTable {
    async fn read(&self, stream: Arc<str>) -> Result<Vec<SavedGroup>, StoreError> {
        let query = sqlx::query_as(
            "SELECT url, lists, open, id, authors FROM upstream_groups WHERE stream = ?1 \
             ORDER BY url, lists, id",
        )
        .bind(stream.to_string());
        let rows: Vec<(String, bool, bool, i64, Vec<u8>)> =
            query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let group = |(url, lists, open, id, authors): (String, bool, bool, i64, Vec<u8>)| {
            let (keys, _) = authors.as_chunks::<32>();
            let authors = keys.iter().map(|key| PublicKey(*key)).collect();
            SavedGroup { url: url.into(), lists, open, id: id.cast_unsigned(), authors }
        };
        Ok(rows.into_iter().map(group).collect())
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
                "REPLACE INTO upstream_groups (stream, url, lists, open, id, authors, written_at) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
            )?;
            for SavedGroup { url, lists, open, id, authors } in &groups {
                let (id, authors) = (id.cast_signed(), blob(authors));
                insert.execute((&*stream, &**url, lists, open, id, authors, now))?;
            }
            connection.execute(
                "DELETE FROM upstream_groups WHERE (stream, url, lists, id) IN (SELECT stream, \
                 url, lists, id FROM upstream_groups \
                 ORDER BY written_at > unixepoch(), written_at DESC, stream, url, lists, id \
                 LIMIT -1 OFFSET ?1)",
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
}

fn blob(authors: &BTreeSet<PublicKey>) -> Vec<u8> {
    authors.iter().flat_map(|author| author.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    fn group(url: &str, lists: bool, id: u64, authors: &[u8]) -> SavedGroup {
        let authors = authors.iter().map(|number| PublicKey([*number; 32])).collect();
        SavedGroup { url: url.into(), lists, open: id % 2 == 1, id, authors }
    }

    #[tokio::test]
    async fn groups_are_saved_per_relay_and_stream() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.follow_groups();
        let (a, b): (Arc<str>, Arc<str>) = ("wss://a".into(), "wss://b".into());
        let all = vec![
            group("wss://a", false, 1, &[1, 2]),
            group("wss://a", true, 1, &[1, 2, 3]),
            group("wss://b", false, u64::MAX, &[4]),
        ];
        table.regrouped("s".into(), vec![a.clone(), b.clone()], all.clone()).await.unwrap();
        let mut read = table.groups("s".into()).await.unwrap();
        read.sort_by_key(|group| (group.url.clone(), group.lists));
        assert_eq!(read, all);
        assert!(table.groups("t".into()).await.unwrap().is_empty());

        let less = vec![group("wss://a", false, 1, &[1])];
        table.regrouped("s".into(), vec![a], less.clone()).await.unwrap();
        table.regrouped("t".into(), vec![b], Vec::new()).await.unwrap();
        assert_eq!(table.groups("s".into()).await.unwrap(), [less[0].clone(), all[2].clone()]);
    }
}
