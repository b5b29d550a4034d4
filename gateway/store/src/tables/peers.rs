//! The table of peers that were reached before.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    PeerId, PeerStore, SavedPeer, StoreError,
    traits::store::peers::{MAX_PEERS_PER_TOPIC, MAX_SAVED_PEERS},
};
use nostr_gateway_protocol::TopicName;

use super::{SmallTables, number, read_failed};

/// The table `peers` of `gateway.db`.
pub struct PeerTable(pub(super) SmallTables);

type Row = (Vec<u8>, String, String, bool, i64, i64);

impl PeerTable {
    async fn read(&self, topic: TopicName) -> Result<Vec<SavedPeer>, StoreError> {
        let query = sqlx::query_as(
            "SELECT peer, addresses, found_by, over_relay, reached_at, failures FROM peers \
             WHERE topic = ?1 ORDER BY reached_at > unixepoch(), reached_at DESC, peer LIMIT ?2",
        )
        .bind(topic.to_string())
        .bind(number(MAX_PEERS_PER_TOPIC));
        let rows: Vec<Row> = query.fetch_all(&self.0.readers).await.map_err(read_failed)?;
        let peers = rows.into_iter().filter_map(|row| {
            let (peer, addresses, found_by, over_relay, reached_at, failures) = row;
            Some(SavedPeer {
                topic: topic.clone(),
                peer: PeerId(peer.try_into().ok()?),
                addresses: addresses.lines().map(str::to_owned).collect(),
                found_by,
                over_relay,
                reached_at: reached_at.unsigned_abs(),
                failures: u32::try_from(failures).unwrap_or(u32::MAX),
            })
        });
        Ok(peers.collect())
    }

    async fn insert(&self, peer: SavedPeer) -> Result<(), StoreError> {
        let saved = self.0.change(move |connection, _| {
            connection.execute(
                "INSERT OR REPLACE INTO peers \
                 (topic, peer, addresses, found_by, over_relay, reached_at, failures) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
                (
                    peer.topic.as_str(),
                    peer.peer.0,
                    peer.addresses.join("\n"),
                    &peer.found_by,
                    peer.over_relay,
                    number(peer.reached_at),
                    peer.failures,
                ),
            )?;
            connection.execute(
                "DELETE FROM peers WHERE topic = ?1 AND peer IN (SELECT peer FROM peers \
                 WHERE topic = ?1 \
                 ORDER BY reached_at > unixepoch(), reached_at DESC, peer LIMIT -1 OFFSET ?2)",
                (peer.topic.as_str(), number(MAX_PEERS_PER_TOPIC)),
            )?;
            connection.execute(
                "DELETE FROM peers WHERE (topic, peer) IN (SELECT topic, peer FROM peers \
                 ORDER BY reached_at > unixepoch(), reached_at DESC LIMIT -1 OFFSET ?1)",
                [number(MAX_SAVED_PEERS)],
            )
        });
        saved.await.map(drop)
    }

    async fn count(&self, topic: TopicName, peers: Vec<PeerId>) -> Result<(), StoreError> {
        let sql = "UPDATE peers SET failures = failures + 1 WHERE topic = ?1 AND peer = ?2";
        let saved = self.0.change(move |connection, _| {
            peers.iter().map(|peer| connection.execute(sql, (topic.as_str(), peer.0))).sum()
        });
        saved.await.map(drop)
    }
}

impl PeerStore for PeerTable {
    fn load(&self, topic: TopicName) -> BoxFuture<'_, Result<Vec<SavedPeer>, StoreError>> {
        Box::pin(self.read(topic))
    }

    fn save_peer(&self, peer: SavedPeer) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.insert(peer))
    }

    fn record_failures(
        &self,
        topic: TopicName,
        peers: Vec<PeerId>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.count(topic, peers))
    }
}

#[cfg(test)]
mod tests {
    use sqlx::{ConnectOptions, sqlite::SqliteConnectOptions};

    use super::*;
    use crate::tests::open;

    fn peer(topic: &str, number: u32, reached_at: u64) -> SavedPeer {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&number.to_be_bytes());
        SavedPeer {
            topic: TopicName::new(topic).unwrap(),
            peer: PeerId(id),
            addresses: vec!["192.0.2.1:4433".into(), "https://iroh.example/".into()],
            found_by: "dht".into(),
            over_relay: false,
            reached_at,
            failures: 0,
        }
    }

    #[tokio::test]
    async fn peers_saved_by_a_clock_that_was_ahead_come_last() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.saved_peers();
        let now = nostr_gateway_sys::clock::unix_now();
        let saved = [peer("town", 1, now - 60), peer("town", 2, now + 86_400)];
        for peer in saved.clone() {
            table.save_peer(peer).await.unwrap();
        }
        assert_eq!(table.load(TopicName::new("town").unwrap()).await.unwrap(), saved);
    }

    #[tokio::test]
    async fn peers_are_saved_per_topic_up_to_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let table = store.saved_peers();
        let town = TopicName::new("town").unwrap();
        assert_eq!(table.load(town.clone()).await.unwrap(), []);
        for number in 0..70 {
            table.save_peer(peer("town", number, 1_000 + u64::from(number))).await.unwrap();
        }
        table.save_peer(peer("village", 1, 5)).await.unwrap();
        let known = table.load(town.clone()).await.unwrap();
        assert_eq!(known.len(), MAX_PEERS_PER_TOPIC);
        assert_eq!(known[0], peer("town", 69, 1_069));
        assert_eq!(known.last().unwrap().reached_at, 1_006, "the oldest were deleted");
        assert_eq!(table.load(TopicName::new("village").unwrap()).await.unwrap().len(), 1);

        let (one, unknown) = (known[0].peer, PeerId([9; 32]));
        table.record_failures(town.clone(), vec![one, unknown]).await.unwrap();
        table.record_failures(town.clone(), vec![one]).await.unwrap();
        let known = table.load(town.clone()).await.unwrap();
        assert_eq!(
            (known[0].failures, known[1].failures, known.len()),
            (2, 0, MAX_PEERS_PER_TOPIC)
        );
        // Reaching the peer again resets its failures and makes it the newest.
        table.save_peer(peer("town", 30, 2_000)).await.unwrap();
        let known = table.load(town).await.unwrap();
        assert_eq!((known[0].reached_at, known.len()), (2_000, MAX_PEERS_PER_TOPIC));
    }

    #[tokio::test]
    async fn beyond_the_total_limit_the_oldest_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gateway.db");
        let store = open(&dir).await;
        let mut connection = SqliteConnectOptions::new().filename(&path).connect().await.unwrap();
        sqlx::query(
            "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 4999) \
             INSERT INTO peers SELECT 't' || (i / 50), randomblob(32), '', 'dht', 0, i, 0 FROM n",
        )
        .execute(&mut connection)
        .await
        .unwrap();
        store.saved_peers().save_peer(peer("new", 1, 9_000)).await.unwrap();
        let (count, oldest): (i64, i64) =
            sqlx::query_as("SELECT count(*), min(reached_at) FROM peers")
                .fetch_one(&mut connection)
                .await
                .unwrap();
        assert_eq!((count, oldest), (4_096, 905));
    }
}
