//! Access to small, rarely used tables: moderation rules, joined topics, saved peers. Each read or change
//! opens its own connection with sqlx (see [`crate::store`]).
//!
//! Bounded tables keep their newest rows. Rows from the future count as the oldest, because those of a clock
//! that was ahead would otherwise displace every new one.

pub(super) mod follow_groups;
pub(super) mod joined_topics;
pub(super) mod moderation;
pub(super) mod peers;
pub(super) mod plugin_kv;
pub(super) mod upstream;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::StoreError;
use sqlx::{ConnectOptions, Connection, SqliteConnection, sqlite::SqliteConnectOptions};
use tokio::sync::Semaphore;

/// Limit on simultaneous reads. Each connection has its own thread and memory, and hundreds of upstream
/// relays may need one at the same time.
const MAX_READ_CONNECTIONS: usize = 4;
/// Limit on simultaneous changes. SQLite runs one at a time; the next one can open its connection meanwhile.
const MAX_WRITE_CONNECTIONS: usize = 2;

/// How long a change may wait for the write lock. The writer's commits take milliseconds; a long deletion or
/// another program that copies the file takes seconds.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// SQLite's result code for a lock timeout. Extended codes contain it in their lowest byte.
const BUSY: i32 = 5;

/// Access to the small tables in `gateway.db`.
pub(super) struct SmallTables {
    path: PathBuf,
    max_wait: Duration,
    questions: Semaphore,
    changes: Semaphore,
}

impl SmallTables {
    /// The store of this data directory must have been opened, because that creates the tables.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            path: data_dir.join("gateway.db"),
            max_wait: BUSY_TIMEOUT,
            questions: Semaphore::new(MAX_READ_CONNECTIONS),
            changes: Semaphore::new(MAX_WRITE_CONNECTIONS),
        }
    }

    /// Runs a query.
    ///
    /// # Errors
    /// When the database fails or stays locked.
    pub async fn read<T>(
        &self,
        question: impl for<'c> FnOnce(&'c mut SqliteConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, StoreError> {
        // The semaphore is never closed.
        let _turn = self.questions.acquire().await;
        let read = async {
            let mut connection = self.connect().await?;
            let answer = question(&mut connection).await?;
            // The result is complete, even if closing fails.
            let _ = connection.close().await;
            Ok(answer)
        };
        read.await.map_err(|error| self.failed(&error))
    }

    /// Runs a change in a durable transaction. Waits while the database is locked.
    ///
    /// # Errors
    /// When the database fails or stays locked. Nothing is changed then.
    pub async fn change<T>(
        &self,
        change: impl for<'c> FnOnce(&'c mut SqliteConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, StoreError> {
        // The semaphore is never closed.
        let _turn = self.changes.acquire().await;
        let made = async {
            let mut connection = self.connect().await?;
            // Takes the write lock at the start. A transaction that reads first may be refused the lock
            // later, and then waiting does not help.
            let mut transaction = connection.begin_with("BEGIN IMMEDIATE").await?;
            let result = change(&mut transaction).await?;
            transaction.commit().await?;
            // The change is committed, even if closing fails.
            let _ = connection.close().await;
            Ok(result)
        };
        made.await.map_err(|error| self.failed(&error))
    }

    async fn connect(&self) -> sqlx::Result<SqliteConnection> {
        SqliteConnectOptions::new()
            .filename(&self.path)
            // Without it, SQLite's flushes leave data in the cache of the drive on macOS.
            .pragma("fullfsync", "ON")
            // The checkpoint thread copies the log, because it knows when that is safe.
            .pragma("wal_autocheckpoint", "0")
            .busy_timeout(self.max_wait)
            .disable_statement_logging()
            .connect()
            .await
    }

    fn failed(&self, error: &sqlx::Error) -> StoreError {
        let code = error.as_database_error().and_then(|error| error.code());
        let is_busy =
            code.and_then(|code| code.parse::<i32>().ok()).is_some_and(|code| code & 0xff == BUSY);
        if is_busy {
            let max_wait = self.max_wait;
            return StoreError::Busy(format!(
                "the database was locked for {max_wait:?} by another program or a long deletion; \
                 try again"
            ));
        }
        if crate::damage::is_reported_in(&error.to_string()) {
            return StoreError::damaged(error);
        }
        StoreError::Other(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::super::open::migrate;
    use super::*;

    fn put(
        name: &'static str,
    ) -> impl for<'c> FnOnce(&'c mut SqliteConnection) -> BoxFuture<'c, sqlx::Result<()>> {
        move |connection| {
            Box::pin(async move {
                sqlx::query("INSERT INTO joined_topics (name, how, joined_at, private) VALUES (?1, 'command', 1, 0)")
                    .bind(name)
                    .execute(connection)
                    .await
                    .map(drop)
            })
        }
    }

    async fn names(tables: &SmallTables) -> Vec<String> {
        let read = tables.read(|connection| {
            Box::pin(
                sqlx::query_scalar("SELECT name FROM joined_topics ORDER BY name")
                    .fetch_all(connection),
            )
        });
        read.await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_waits_for_a_locked_database_until_the_timeout() {
        let dir = tempfile::tempdir().unwrap();
        migrate(&dir.path().join("gateway.db")).await.unwrap();
        let mut tables = SmallTables::new(dir.path());
        assert!(tables.max_wait >= Duration::from_secs(5));
        let lock = || {
            let holder = rusqlite::Connection::open(dir.path().join("gateway.db")).unwrap();
            holder.execute_batch("BEGIN IMMEDIATE").unwrap();
            holder
        };

        let holder = lock();
        let let_go = async {
            tokio::time::sleep(Duration::from_millis(700)).await;
            holder.execute_batch("COMMIT").unwrap();
        };
        let (made, ()) = tokio::join!(tables.change(put("waited")), let_go);
        made.unwrap();
        assert_eq!(names(&tables).await, ["waited"]);

        tables.max_wait = Duration::from_millis(200);
        let holder = lock();
        let error = tables.change(put("late")).await.unwrap_err();
        assert!(error.to_string().contains("locked for 200ms"), "{error}");
        assert_eq!(names(&tables).await, ["waited"], "reads do not wait for the lock");
        holder.execute_batch("COMMIT").unwrap();
        tables.change(put("late")).await.unwrap();
        assert_eq!(names(&tables).await, ["late", "waited"]);
    }

    #[tokio::test]
    async fn a_failed_change_is_rolled_back() {
        let dir = tempfile::tempdir().unwrap();
        migrate(&dir.path().join("gateway.db")).await.unwrap();
        let tables = SmallTables::new(dir.path());
        let halfway = tables.change(|connection| {
            Box::pin(async move {
                put("half")(connection).await?;
                sqlx::query("INSERT INTO nowhere VALUES (1)").execute(connection).await.map(drop)
            })
        });
        let error = halfway.await.unwrap_err();
        assert!(error.to_string().contains("nowhere"), "{error}");
        assert!(names(&tables).await.is_empty());
    }
}
