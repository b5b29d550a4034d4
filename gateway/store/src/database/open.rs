//! Opens the database file: migrations, read-only connections, and the newest sequence number.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use nostr_gateway_pipeline::{Seq, StoreError};
use nostr_gateway_sys::tasks;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use sqlx::{
    ConnectOptions, Connection as _, SqlStr, SqliteConnection,
    migrate::{Migration, MigrationType, Migrator},
    sqlite::{SqliteAutoVacuum, SqliteConnectOptions, SqliteJournalMode},
};

use super::{damage, sqlite};
use crate::write::wal_sync::{self, Unsettled};

/// Why the store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the database {}: {why}", path.display())]
    Database { path: PathBuf, why: String },
}

impl OpenError {
    fn new(path: &Path, why: impl ToString) -> Self {
        Self::Database { path: path.to_owned(), why: why.to_string() }
    }

    fn with_code(path: &Path, code: Option<ErrorCode>, why: impl ToString) -> Self {
        if damage::is_corruption_code(code) {
            Self::new(path, StoreError::damaged(why))
        } else {
            Self::new(path, why)
        }
    }

    pub(crate) fn sqlite(path: &Path, error: &rusqlite::Error) -> Self {
        Self::with_code(path, error.sqlite_error_code(), error)
    }

    fn sqlx(path: &Path, error: &sqlx::Error) -> Self {
        let Some(why) = error.as_database_error().map(|error| error.message()) else {
            return Self::new(path, error);
        };
        match damage::result_code(error) {
            Some(ErrorCode::CannotOpen) => {
                Self::new(path, format!("{why}; is the data directory writable?"))
            }
            code => Self::with_code(path, code, why),
        }
    }

    pub(crate) fn system(path: &Path, error: &io::Error) -> Self {
        Self::new(path, error)
    }
}

/// The files in `/migrations`, as `build.rs` lists them.
pub(crate) fn migrations() -> Migrator {
    let files = include!(concat!(env!("OUT_DIR"), "/migrations.rs"));
    let migrations = files.map(|(version, name, sql)| {
        Migration::new(version, name.into(), MigrationType::Simple, SqlStr::from_static(sql), false)
    });
    Migrator::with_migrations(migrations.into())
}

/// Applies the migrations and returns the number of stored events.
pub(crate) async fn migrate(path: &Path) -> Result<u64, OpenError> {
    sqlite::check_version(rusqlite::version_number()).map_err(|why| OpenError::new(path, why))?;
    if damage::was_emptied(path) {
        return Err(OpenError::new(path, StoreError::damaged(damage::EMPTY)));
    }
    if path.metadata().is_ok_and(|found| found.len() == 0) {
        tracing::warn!(path = %path.display(), "the database is an empty file; creating a new one");
    }
    let settled = {
        let path = path.to_owned();
        tasks::blocking(move || {
            damage::preserve_log(&path);
            wal_sync::settle_at_start(&path)
        })
    };
    match settled.await.map_err(|error| OpenError::system(path, &error))? {
        Ok(()) => {}
        // Opening the database would copy a log of which the disk may lack a part.
        Err(error @ Unsettled::Disk(_)) => return Err(OpenError::new(path, error)),
        // Not fatal here: a lasting problem also prevents opening the database, with a better message.
        Err(error) => {
            tracing::warn!(%error, "cannot rewrite the write-ahead log of the previous run");
        }
    }
    let failed = |error: sqlx::Error| OpenError::sqlx(path, &error);
    let mut connection = connect_migrated(path, i64::MAX).await?;
    let stored = "SELECT coalesce(sum(events), 0) FROM totals WHERE topic = 0 AND kind >= 0";
    let count: i64 = sqlx::query_scalar(stored).fetch_one(&mut connection).await.map_err(failed)?;
    connection.close().await.map_err(failed)?;
    Ok(count.unsigned_abs())
}

/// Applies the migrations up to a version, to a database that is not in use.
pub(crate) async fn migrate_to(path: &Path, version: i64) -> Result<(), OpenError> {
    let connection = connect_migrated(path, version).await?;
    connection.close().await.map_err(|error| OpenError::sqlx(path, &error))
}

async fn connect_migrated(path: &Path, version: i64) -> Result<SqliteConnection, OpenError> {
    let mut connection = SqliteConnectOptions::new()
        .filename(path)
        .create_if_missing(true)
        // Existing files keep theirs.
        .page_size(sqlite::PAGE_SIZE as u32)
        // Only affects new files. Older ones change when they are compacted.
        .auto_vacuum(SqliteAutoVacuum::Incremental)
        .journal_mode(SqliteJournalMode::Wal)
        // Without it, macOS may lose the checkpoint of a migration in a power failure.
        .pragma("checkpoint_fullfsync", "ON")
        .busy_timeout(Duration::from_secs(5))
        .disable_statement_logging()
        .connect()
        .await
        .map_err(|error| OpenError::sqlx(path, &error))?;
    migrations().run_to(version, &mut connection).await.map_err(|error| {
        use sqlx::migrate::MigrateError::{
            Execute, ExecuteMigration, VersionMismatch, VersionMissing,
        };
        match error {
            VersionMissing(_) | VersionMismatch(_) => OpenError::new(
                path,
                format!("{error}; it was created by a different version of nostr-gateway"),
            ),
            Execute(ref cause) | ExecuteMigration(ref cause, _) => {
                OpenError::with_code(path, damage::result_code(cause), &error)
            }
            error => OpenError::new(path, error),
        }
    })?;
    Ok(connection)
}

/// Opens a read-only connection.
pub(crate) fn reader(path: &Path) -> Result<Connection, rusqlite::Error> {
    let read = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    read.busy_timeout(Duration::from_secs(5))?;
    read.pragma_update(None, "query_only", true)?;
    // Reader threads map the database file into memory, and need this only for the write-ahead log.
    read.pragma_update(None, "cache_size", -2_000)?;
    sqlite::reuse_statements(&read)?;
    Ok(read)
}

/// The newest sequence number of the event log.
pub(crate) fn head(connection: &Connection) -> Result<Seq, rusqlite::Error> {
    connection
        .prepare_cached("SELECT value FROM state WHERE name = 'head'")?
        .query_row([], |row| row.get::<_, i64>(0))
        .map(i64::cast_unsigned)
}

/// Saves the newest sequence number, in the transaction that assigned it.
pub(crate) fn set_head(connection: &Connection, head: Seq) -> Result<(), rusqlite::Error> {
    connection
        .prepare_cached("UPDATE state SET value = ?1 WHERE name = 'head'")?
        .execute([head.cast_signed()])?;
    Ok(())
}
