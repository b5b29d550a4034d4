//! The file `refusals.db`: one table per tier, each limited to its newest rows. It is separate from
//! `gateway.db`, so that it does not use that database's writer, its disk syncs or its size limit.

use std::{
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

use nostr_gateway_pipeline::event::refusals::{Cause, Refusal};
use nostr_gateway_protocol::{EventId, PublicKey};
use nostr_gateway_sys::filesystem;
use rusqlite::{Connection, Row, params};

use super::bursts::Tier;
use crate::{database::sqlite, write::disk_space};

/// The tables of [`Tier::Sporadic`] and [`Tier::Burst`].
const TABLES: [&str; 2] = ["sporadic", "burst"];
/// `seq` orders the rows of both tables. `latest` is the highest `at` so far: unlike `at` it never decreases,
/// so a search for recent rows can stop early without an index.
const COLUMNS: &str = "seq INTEGER PRIMARY KEY, latest INTEGER NOT NULL, at INTEGER NOT NULL, id BLOB, \
                       author BLOB, kind INTEGER, verified INTEGER NOT NULL, source TEXT NOT NULL, \
                       cause TEXT NOT NULL, plugin TEXT, reason TEXT NOT NULL";
/// Longer sources and reasons are cut, so that rows have a maximum size.
const MAX_TEXT_BYTES: usize = 320;
/// Disk space that a row may need: the largest one, in the write-ahead log and in the database.
const MAX_ROW_BYTES: u64 = 2_048;

/// Conditions for refusals. All that are set must hold.
#[derive(Debug, Clone, Default)]
pub struct RefusalFilter {
    /// Unix seconds.
    pub since: Option<u64>,
    pub author: Option<PublicKey>,
    pub id: Option<EventId>,
    pub cause: Option<Cause>,
    /// [`RefusalPage::next`] of the previous page.
    pub before: Option<u64>,
    pub limit: usize,
}

/// A refusal as it was saved.
#[derive(
    Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
pub struct SavedRefusal {
    pub at: u64,
    pub id: Option<EventId>,
    pub author: Option<PublicKey>,
    pub kind: Option<u16>,
    pub verified: bool,
    pub source: String,
    pub cause: String,
    pub plugin: Option<String>,
    pub reason: String,
}

/// Matching refusals, newest first.
#[derive(Debug, Default)]
pub struct RefusalPage {
    pub refusals: Vec<SavedRefusal>,
    /// Set if older ones match, too.
    pub next: Option<u64>,
    pub dropped: Dropped,
}

/// Refusals that could not be recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dropped {
    pub count: u64,
    /// Unix seconds.
    pub last_at: Option<u64>,
}

impl Dropped {
    pub(super) fn add(&mut self, other: Self) {
        self.count += other.count;
        self.last_at = self.last_at.max(other.last_at);
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DatabaseError {
    #[error("the disk is nearly full")]
    DiskFull,
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(super) struct Database {
    data_dir: PathBuf,
    path: PathBuf,
    max_rows: u64,
    open: Option<OpenDatabase>,
}

struct OpenDatabase {
    connection: Connection,
    rows: [u64; 2],
    seq: i64,
    latest: i64,
}

impl Database {
    pub fn new(data_dir: &Path, max_rows: u64) -> Self {
        let path = data_dir.join(sqlite::REFUSALS);
        Self { data_dir: data_dir.to_owned(), path, max_rows, open: None }
    }

    pub fn close(&mut self) {
        self.open = None;
    }

    pub fn delete(&mut self) -> io::Result<()> {
        self.close();
        sqlite::remove(sqlite::files(&self.path))
    }

    /// Saves a batch and removes the oldest rows, in one transaction.
    pub fn append(
        &mut self,
        batch: &[(Tier, Refusal)],
        dropped: Dropped,
    ) -> Result<(), DatabaseError> {
        let real = sqlite::real_path(&self.path);
        let spare = disk_space::spare(real.parent().unwrap_or(&self.data_dir));
        if spare < batch.len() as u64 * MAX_ROW_BYTES {
            return Err(DatabaseError::DiskFull);
        }
        let max_rows = self.max_rows;
        self.with(|open| open.append(batch, dropped, max_rows))
    }

    pub fn find(&mut self, filter: &RefusalFilter) -> Result<RefusalPage, DatabaseError> {
        if self.open.is_none() && !self.path.exists() {
            return Ok(RefusalPage::default());
        }
        self.with(|open| open.find(filter))
    }

    /// The start and the count of each interval that has refusals, oldest first.
    pub fn count(&mut self, since: u64, step_s: u64) -> Result<Vec<(u64, u64)>, DatabaseError> {
        if self.open.is_none() && !self.path.exists() {
            return Ok(Vec::new());
        }
        let times = TABLES.map(|table| format!("SELECT at FROM {table} WHERE at >= ?1"));
        let times = times.join(" UNION ALL ");
        let select = format!("SELECT at / ?2 * ?2, count(*) FROM ({times}) GROUP BY 1 ORDER BY 1");
        self.with(|open| {
            let mut select = open.connection.prepare(&select)?;
            let rows = select.query_map([since.cast_signed(), step_s.cast_signed()], |row| {
                let (start, count): (i64, i64) = row.try_into()?;
                Ok((start.cast_unsigned(), count.cast_unsigned()))
            })?;
            rows.collect()
        })
    }

    /// Runs an operation on the open file. A damaged file is replaced with an empty one.
    fn with<T>(
        &mut self,
        operation: impl Fn(&mut OpenDatabase) -> rusqlite::Result<T>,
    ) -> Result<T, DatabaseError> {
        match self.attempt(&operation) {
            Err(DatabaseError::Sqlite(error)) if crate::database::damage::is_corruption(&error) => {
                tracing::warn!(%error, "refusals.db is damaged; starting an empty one");
                self.delete()?;
                self.attempt(&operation)
            }
            result => result,
        }
    }

    /// After an error the file is closed, because the counters may no longer match it.
    fn attempt<T>(
        &mut self,
        operation: &impl Fn(&mut OpenDatabase) -> rusqlite::Result<T>,
    ) -> Result<T, DatabaseError> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => {
                let connection = Connection::open(&self.path)?;
                filesystem::give_to_owner_of(&self.data_dir, &self.path)?;
                OpenDatabase::new(connection)?
            }
        };
        let result = operation(&mut open)?;
        self.open = Some(open);
        Ok(result)
    }
}

impl OpenDatabase {
    fn new(connection: Connection) -> rusqlite::Result<Self> {
        // With NORMAL, a power failure may lose the last batches but does not damage the file. Rows are only
        // added at the end and deleted at the start, so a small cache is enough.
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; \
             PRAGMA journal_size_limit = 4194304; PRAGMA cache_size = -128; \
             CREATE TABLE IF NOT EXISTS dropped \
             (one INTEGER PRIMARY KEY, count INTEGER NOT NULL, last_at INTEGER) STRICT",
        )?;
        let mut open = Self { connection, rows: [0; 2], seq: 0, latest: 0 };
        for (table, rows) in TABLES.iter().zip(&mut open.rows) {
            let create = format!("CREATE TABLE IF NOT EXISTS {table} ({COLUMNS}) STRICT");
            open.connection.execute_batch(&create)?;
            // `latest` comes from the row with the highest `seq`.
            let totals = format!("SELECT count(*), max(seq), latest FROM {table}");
            let (count, seq, latest): (i64, Option<i64>, Option<i64>) =
                open.connection.query_row(&totals, [], |row| row.try_into())?;
            *rows = count.cast_unsigned();
            open.seq = open.seq.max(seq.unwrap_or(0));
            open.latest = open.latest.max(latest.unwrap_or(0));
        }
        Ok(open)
    }

    fn append(
        &mut self,
        batch: &[(Tier, Refusal)],
        dropped: Dropped,
        max_rows: u64,
    ) -> rusqlite::Result<()> {
        let is_limit_lowered = self.rows.iter().any(|rows| *rows > max_rows);
        let transaction = self.connection.transaction()?;
        let insert = |table| {
            transaction
                .prepare_cached(&format!("INSERT INTO {table} VALUES (?,?,?,?,?,?,?,?,?,?,?)"))
        };
        let mut inserts = [insert(TABLES[0])?, insert(TABLES[1])?];
        let (mut source, mut reason, mut previous) = (String::new(), String::new(), None);
        for (tier, Refusal { at, subject, grounds }) in batch {
            // Most rows of a flood have the same source.
            if previous.replace(&subject.source) != Some(&subject.source) {
                format_into(&mut source, &subject.source);
            }
            format_into(&mut reason, &grounds.reason);
            self.seq += 1;
            self.latest = self.latest.max(at.cast_signed());
            self.rows[*tier as usize] += 1;
            inserts[*tier as usize].execute(params![
                self.seq,
                self.latest,
                at.cast_signed(),
                subject.id.map(|id| id.0),
                subject.author.map(|key| key.0),
                subject.kind,
                grounds.verified,
                source,
                grounds.cause.name(),
                grounds.plugin,
                reason,
            ])?;
        }
        drop(inserts);
        for (table, rows) in TABLES.iter().zip(&mut self.rows).filter(|(_, rows)| **rows > max_rows)
        {
            let trim = format!(
                "DELETE FROM {table} WHERE seq < (SELECT seq FROM {table} ORDER BY seq LIMIT 1 OFFSET ?)"
            );
            transaction.prepare_cached(&trim)?.execute([(*rows - max_rows).cast_signed()])?;
            *rows = max_rows;
        }
        if dropped.count > 0 {
            transaction.execute(
                "INSERT INTO dropped VALUES (1, ?1, ?2) \
                 ON CONFLICT DO UPDATE SET count = count + ?1, last_at = ?2",
                (dropped.count.cast_signed(), dropped.last_at.map(u64::cast_signed)),
            )?;
        }
        transaction.commit()?;
        if is_limit_lowered && let Err(error) = self.connection.execute_batch("VACUUM") {
            tracing::debug!(%error, "cannot shrink refusals.db");
        }
        Ok(())
    }

    fn find(&self, filter: &RefusalFilter) -> rusqlite::Result<RefusalPage> {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let since = filter.since.map_or(0, signed);
        let mut page = RefusalPage::default();
        // Rows from before `since` pass the conditions, so that the loop sees one and stops.
        let select = TABLES.map(|table| {
            format!(
                "SELECT * FROM {table} WHERE seq < ?1 AND (latest < ?2 OR at >= ?2 \
                 AND (?3 IS NULL OR author = ?3) AND (?4 IS NULL OR id = ?4) \
                 AND (?5 IS NULL OR cause = ?5))"
            )
        });
        let select = format!("{} ORDER BY seq DESC", select.join(" UNION ALL "));
        let mut select = self.connection.prepare_cached(&select)?;
        let mut rows = select.query(params![
            filter.before.map_or(i64::MAX, signed),
            since,
            filter.author.map(|key| key.0),
            filter.id.map(|id| id.0),
            filter.cause.map(Cause::name),
        ])?;
        while let Some(row) = rows.next()?
            && row.get::<_, i64>(1)? >= since
        {
            if page.refusals.len() == filter.limit {
                page.next = Some(row.get::<_, i64>(0)?.cast_unsigned() + 1);
                break;
            }
            page.refusals.push(saved(row)?);
        }
        let dropped = "SELECT coalesce(max(count), 0), max(last_at) FROM dropped";
        let (count, last_at): (i64, Option<i64>) =
            self.connection.query_row(dropped, [], |row| row.try_into())?;
        page.dropped =
            Dropped { count: count.cast_unsigned(), last_at: last_at.map(i64::cast_unsigned) };
        Ok(page)
    }
}

fn format_into(text: &mut String, value: &impl std::fmt::Display) {
    text.clear();
    // Writing to a string cannot fail.
    let _ = write!(text, "{value}");
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
}

fn saved(row: &Row<'_>) -> rusqlite::Result<SavedRefusal> {
    Ok(SavedRefusal {
        at: row.get::<_, i64>(2)?.cast_unsigned(),
        id: row.get::<_, Option<[u8; 32]>>(3)?.map(EventId),
        author: row.get::<_, Option<[u8; 32]>>(4)?.map(PublicKey),
        kind: row.get(5)?,
        verified: row.get(6)?,
        source: row.get(7)?,
        cause: row.get(8)?,
        plugin: row.get(9)?,
        reason: row.get(10)?,
    })
}
