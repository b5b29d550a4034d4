//! Small, rarely used tables: moderation rules, joined topics, saved peers and the state of streams. The writer
//! changes them, so on a full disk they can use its reserve. One pool of sqlx connections reads them.
//!
//! Bounded tables keep their newest rows. Rows from the future count as the oldest, because those of a clock
//! that was ahead would otherwise displace every new one.

pub(super) mod follow_groups;
pub(super) mod joined_topics;
pub(super) mod moderation;
mod peer_names;
pub(super) mod peers;
pub(super) mod plugin_kv;
pub(crate) mod refetch;
pub(crate) mod rights;
pub(crate) mod stream_retries;
pub(super) mod unconfirmed_events;
pub(super) mod upstream;
mod upstream_settings;

use std::{path::Path, sync::Arc, time::Duration};

use nostr_gateway_pipeline::StoreError;
use rusqlite::{Connection, ErrorCode};
use sqlx::{
    ConnectOptions,
    sqlite::{SqliteConnectOptions, SqlitePool, SqlitePoolOptions},
};

use self::{
    follow_groups::FollowTable, joined_topics::JoinedTable, moderation::ModerationTable,
    peers::PeerTable, upstream::UpstreamTables,
};
use crate::{
    Store,
    database::{damage, sqlite::BUSY_TIMEOUT},
    memory::topic_versions::ChangeTracker,
    write::queue::WriteQueue,
};

/// Limit on simultaneous reads. Each connection has its own thread and memory, and hundreds of upstream
/// relays may need one at the same time.
const MAX_READ_CONNECTIONS: u32 = 4;
/// sqlx requires a limit, but a read must not fail because others are ahead of it.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(86_400);

impl Store {
    pub fn moderation(&self) -> ModerationTable {
        ModerationTable(self.tables.clone())
    }

    pub fn joined_topics(&self) -> JoinedTable {
        JoinedTable(self.tables.clone())
    }

    pub fn saved_peers(&self) -> PeerTable {
        PeerTable(self.tables.clone())
    }

    pub fn upstream_tables(&self) -> UpstreamTables {
        UpstreamTables(self.tables.clone())
    }

    pub fn follow_groups(&self) -> FollowTable {
        FollowTable(self.tables.clone())
    }
}

/// Access to the small tables in `gateway.db`. Cheap to clone.
#[derive(Clone)]
pub(super) struct SmallTables {
    pub readers: SqlitePool,
    writes: Arc<WriteQueue>,
}

impl SmallTables {
    pub fn new(database: &Path, writes: Arc<WriteQueue>) -> Self {
        let options = SqliteConnectOptions::new()
            .filename(database)
            .read_only(true)
            .busy_timeout(BUSY_TIMEOUT)
            .disable_statement_logging();
        let readers = SqlitePoolOptions::new()
            .max_connections(MAX_READ_CONNECTIONS)
            .acquire_timeout(ACQUIRE_TIMEOUT)
            .acquire_slow_threshold(ACQUIRE_TIMEOUT)
            // Either limit would make sqlx run a periodic task.
            .idle_timeout(None)
            .max_lifetime(None)
            .connect_lazy_with(options);
        Self { readers, writes }
    }

    /// Commits a change, and returns its number of rows. It is then on disk with every `storage.durability`,
    /// because a private topic acts on the state that it has saved.
    ///
    /// # Errors
    /// When the commit fails. If only the sync to disk fails, the change stays in effect.
    pub async fn change(
        &self,
        change: impl Fn(&Connection, &ChangeTracker) -> rusqlite::Result<usize> + Send + 'static,
    ) -> Result<u64, StoreError> {
        let committed = self.writes.change(move |connection, changed| {
            changed.must_sync.set(true);
            change(connection, changed)
        });
        committed
            .await
            .map_err(|error| if let StoreError::Busy(_) = error { locked() } else { error })
    }

    /// Waits for the reads in flight, and closes their connections.
    pub async fn close(&self) {
        self.readers.close().await;
    }
}

pub(crate) fn read_failed(error: sqlx::Error) -> StoreError {
    match damage::result_code(&error) {
        Some(ErrorCode::DatabaseBusy) => locked(),
        code if damage::is_corruption_code(code) => StoreError::damaged(error),
        _ => StoreError::Other(error.to_string()),
    }
}

fn locked() -> StoreError {
    StoreError::Busy(format!(
        "the database was locked for {BUSY_TIMEOUT:?} by another program or a long deletion; try again"
    ))
}

/// Converts to SQLite's signed integers. Real times, sequence numbers and limits never exceed them.
pub(crate) fn number(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    const INSERT: &str = "INSERT INTO joined_topics VALUES (?1, 'command', 1, 0)";

    async fn put(store: &Store, name: &'static str) -> Result<u64, StoreError> {
        store.tables.change(move |connection, _| connection.execute(INSERT, [name])).await
    }

    async fn names(store: &Store) -> Vec<String> {
        let query = sqlx::query_scalar("SELECT name FROM joined_topics ORDER BY name");
        query.fetch_all(&store.tables.readers).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_waits_for_a_locked_database_until_the_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let lock = || {
            let holder = Connection::open(dir.path().join("gateway.db")).unwrap();
            holder.execute_batch("BEGIN IMMEDIATE").unwrap();
            holder
        };

        let holder = lock();
        let let_go = async {
            tokio::time::sleep(Duration::from_millis(700)).await;
            holder.execute_batch("COMMIT").unwrap();
        };
        let (made, ()) = tokio::join!(put(&store, "waited"), let_go);
        made.unwrap();
        assert_eq!(names(&store).await, ["waited"]);

        let holder = lock();
        let error = put(&store, "late").await.unwrap_err();
        assert!(
            matches!(&error, StoreError::Busy(text) if text.contains("locked for 5s")),
            "{error}"
        );
        assert_eq!(names(&store).await, ["waited"], "reads do not wait for the lock");
        holder.execute_batch("COMMIT").unwrap();
        put(&store, "late").await.unwrap();
        assert_eq!(names(&store).await, ["late", "waited"]);

        store.close().await;
        assert_eq!(put(&store, "closed").await, Err(StoreError::Closed));
    }

    #[tokio::test]
    async fn a_failed_change_is_rolled_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let halfway = store.tables.change(|connection, _| {
            connection.execute(INSERT, ["half"])?;
            connection.execute("INSERT INTO nowhere VALUES (1)", [])
        });
        let error = halfway.await.unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
        assert!(names(&store).await.is_empty());
    }
}
