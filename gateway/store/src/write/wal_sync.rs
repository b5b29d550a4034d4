//! Syncs the write-ahead log (WAL) to disk after commits.
//!
//! With `synchronous = FULL`, SQLite would sync within the commit, and live subscriptions and topics would
//! wait for the disk. So SQLite runs with `NORMAL`, and this module syncs once the events are visible, but
//! before they are acknowledged. A power failure still loses only the newest commits, never earlier ones.
//!
//! The flush is delayed for commits that no acknowledgement depends on. Cursors in other tables need no care:
//! they are later in the same log, so they cannot survive without these commits.
//!
//! After a failed sync, the kernel considers the lost pages written, and the next sync succeeds without them.
//! So all syncs of the log take turns, also SQLite's own (`wal_file.rs`), and after a failure none succeeds until the
//! whole log is rewritten. If the database has lost pages that way, only the log has them, and SQLite copies them again
//! only at the next start. So nothing is written until then.

use std::{
    cell::Cell,
    fs::{self, File},
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::Seq;
use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags, TransactionBehavior, config::DbConfig, ffi};

use super::disk_space;
use crate::{config::Durability, database::sqlite};

/// SQLite continues to write to a deleted log, but a restart would not find it.
const DELETED: &str = "the write-ahead log (gateway.db-wal) was deleted by another program; restart the \
                       gateway, which saves its content";

const IN_DOUBT: &str = "an earlier flush of the write-ahead log has failed";

pub(crate) const NEEDS_RESTART: &str =
    "the disk has failed to write the database: events cannot be stored until the gateway restarts";

/// The number of hard links to a file.
#[cfg(unix)]
fn names(file: &File) -> io::Result<u64> {
    Ok(std::os::unix::fs::MetadataExt::nlink(&file.metadata()?))
}

/// On other systems, an open file cannot be deleted.
#[cfg(not(unix))]
fn names(_: &File) -> io::Result<u64> {
    Ok(0)
}

type Flush = Box<dyn Fn() -> io::Result<()> + Send>;

/// Bytes of the log that are rewritten at a time.
const REWRITE_CHUNK: usize = 256 << 10;
/// How long the start waits for another program's write lock.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits for commits that are not flushed: their age, and their number of log entries. A flush of megabytes
/// would stall the writer, and other programs on the same disk, for tens of milliseconds.
const MAX_FLUSH_DELAY: Duration = Duration::from_secs(5);
const MAX_UNFLUSHED: Seq = 16;

/// Syncs the writer's commits to disk.
pub(crate) struct WalSync {
    flush: Flush,
    pub durability: Durability,
    log: Option<Arc<Log>>,
    pub on_disk: DurableSeq,
    /// When the next flush is due; `None` while all commits are flushed.
    deadline: Cell<Option<Instant>>,
}

struct Log {
    file: File,
    /// Whether the file system counts hard links; some do not.
    counts_names: bool,
}

impl Log {
    fn is_deleted(&self) -> io::Result<bool> {
        Ok(self.counts_names && names(&self.file)? == 0)
    }
}

/// Which commits are on disk. Shared with the duplicate check and with everything that runs checkpoints.
#[derive(Clone, Default)]
pub(crate) struct DurableSeq(Arc<State>);

#[derive(Default)]
struct State {
    /// Everything up to this sequence number is on disk. 0 after a failure, until a flush succeeds.
    newest: AtomicU64,
    /// A flush has failed, and the log was not rewritten since.
    is_in_doubt: AtomicBool,
    /// A flush of the database has failed, so it may lack pages that SQLite counts as copied.
    needs_restart: AtomicBool,
    /// Locked from the start of a flush until its failure is recorded: of the log, and of the database.
    log_flush: Mutex<()>,
    database_flush: Mutex<()>,
}

impl DurableSeq {
    /// Everything up to this sequence number is on disk.
    pub fn newest(&self) -> Seq {
        self.0.newest.load(Ordering::Acquire)
    }

    pub fn set_newest(&self, newest: Seq) {
        self.0.newest.store(newest, Ordering::Release);
    }

    /// Whether this sequence number is on disk. Later events must not be acknowledged yet.
    pub fn has(&self, position: Seq) -> bool {
        position <= self.newest()
    }

    /// Whether the disk may lack a part of the log or of the database. A checkpoint could then damage the database.
    fn is_in_doubt(&self) -> bool {
        self.0.is_in_doubt.load(Ordering::Acquire) || self.needs_restart()
    }

    /// Runs a flush of the log, unless an earlier one has failed.
    pub fn flush_log(&self, flush: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _guard = self.0.log_flush.lock();
        if self.0.is_in_doubt.load(Ordering::Acquire) {
            return Err(io::Error::other(IN_DOUBT));
        }
        flush().inspect_err(|_| self.doubt())
    }

    /// Runs a flush of the database, between checkpoints.
    pub fn flush_database(&self, flush: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _guard = self.0.database_flush.lock();
        flush().inspect_err(|_| self.doubt_database())
    }

    /// Runs a checkpoint on this connection. `None` if a part of the log or of the database may be missing on disk, or
    /// if another thread is copying or flushing: the writer must not wait for that.
    pub fn checkpoint<T>(
        &self,
        connection: &Connection,
        run: impl FnOnce() -> rusqlite::Result<T>,
    ) -> rusqlite::Result<Option<T>> {
        let Some(_guard) = self.0.database_flush.try_lock() else { return Ok(None) };
        if self.is_in_doubt() {
            return Ok(None);
        }
        run().map(Some).inspect_err(|error| self.doubt_after(connection, error))
    }

    /// Copies the whole log into the database, and empties it. Returns false if a reader blocks that, or as
    /// [`Self::checkpoint`] does.
    pub fn truncate_log(&self, connection: &Connection) -> rusqlite::Result<bool> {
        let is_busy =
            || connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0));
        Ok(self.checkpoint(connection, is_busy)? == Some(false))
    }

    fn doubt(&self) {
        self.0.is_in_doubt.store(true, Ordering::Release);
    }

    /// Records that a flush of the database has failed.
    pub fn doubt_database(&self) {
        if !self.0.needs_restart.swap(true, Ordering::AcqRel) {
            tracing::error!("{NEEDS_RESTART}");
        }
    }

    pub fn needs_restart(&self) -> bool {
        self.0.needs_restart.load(Ordering::Acquire)
    }

    /// Records that a checkpoint has failed to flush the database. A failed flush of the log has another code.
    fn doubt_after(&self, connection: &Connection, error: &rusqlite::Error) {
        let is_flush = error
            .sqlite_error()
            .is_some_and(|error| error.extended_code == ffi::SQLITE_IOERR_FSYNC);

        // The next checkpoint copies the pages of the failed one again, but not those of earlier ones.
        let copied = || connection.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(2));
        if is_flush && copied() != Ok(0) {
            self.doubt_database();
        }
    }
}

/// Why a commit, a checkpoint, a flush or the rewriting of the log failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsettled {
    #[error("the database failed: {0}")]
    Database(#[from] rusqlite::Error),
    #[error("the disk failed: {0}")]
    Disk(#[from] io::Error),
}

impl Unsettled {
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Database(error) => disk_space::is_out_of_space(error),
            Self::Disk(error) => disk_space::is_full(error),
        }
    }
}

impl WalSync {
    /// Opens the write-ahead log of an open database.
    pub fn open(log: &Path, durability: Durability, on_disk: DurableSeq) -> io::Result<Self> {
        // Closing this handle drops the locks on the log, but there are none. SQLite
        // locks the database file and the shared memory (`-shm`) in WAL mode.
        #[allow(clippy::disallowed_methods, reason = "not a database")]
        let file = File::options().read(true).write(true).open(log)?;
        let log = Arc::new(Log { counts_names: names(&file)? > 0, file });
        let flushed = log.clone();
        let flush = move || {
            sqlite::flush(&flushed.file)?;
            if flushed.is_deleted()? {
                return Err(io::Error::other(DELETED));
            }
            Ok(())
        };
        Ok(Self {
            flush: Box::new(flush),
            durability,
            log: Some(log),
            on_disk,
            deadline: Cell::default(),
        })
    }

    /// Syncs all commits to disk, except with [`Durability::Normal`]; `newest` is the last sequence number.
    ///
    /// # Errors
    /// When that fails. Then call [`Self::recover_after_failure`] before the next commit.
    pub fn flush(&self, newest: Seq) -> io::Result<()> {
        self.flush_with(self.durability, newest)
    }

    /// Like [`Self::flush`], with this durability instead of the configured one.
    pub fn flush_with(&self, durability: Durability, newest: Seq) -> io::Result<()> {
        let flushed = match durability {
            Durability::Full => self.on_disk.flush_log(&self.flush),
            Durability::Normal => Ok(()),
        };
        self.on_disk.set_newest(if flushed.is_ok() { newest } else { 0 });
        // No delay after a failure, because only a flush shows that the disk works again.
        self.deadline.set(flushed.is_err().then(Instant::now));
        flushed
    }

    /// Delays the flush of the commits up to `newest`. Returns false if it is due now.
    pub fn delay_flush(&self, newest: Seq) -> bool {
        let now = Instant::now();
        let deadline = self.deadline.get().unwrap_or(now + MAX_FLUSH_DELAY);
        self.deadline.set(Some(deadline));
        now < deadline && newest.saturating_sub(self.on_disk.newest()) < MAX_UNFLUSHED
    }

    /// When the delayed flush is due.
    pub fn flush_deadline(&self) -> Option<Instant> {
        self.deadline.get()
    }

    /// Rewrites the log if a flush has failed.
    ///
    /// # Errors
    /// When that fails; the log is still in doubt then.
    pub fn recover_after_failure(&self, connection: &mut Connection) -> Result<(), Unsettled> {
        // A commit could build on an outdated page, and a checkpoint would drop the current one.
        if self.on_disk.needs_restart() {
            return Err(io::Error::other(NEEDS_RESTART).into());
        }
        if !self.on_disk.is_in_doubt() {
            return Ok(());
        }

        if let Some(log) = &self.log {
            rewrite(connection, &log.file)?;
        }
        self.on_disk.0.is_in_doubt.store(false, Ordering::Release);

        match &self.log {
            Some(log) if log.is_deleted().inspect_err(|_| self.on_disk.doubt())? => {
                self.save_deleted(connection).inspect_err(|_| self.on_disk.doubt())?;
            }
            _ => tracing::info!("committed events are synced to disk again"),
        }
        Ok(())
    }

    /// Copies a deleted log into the database.
    fn save_deleted(&self, connection: &Connection) -> rusqlite::Result<()> {
        if self.on_disk.truncate_log(connection)? {
            return Ok(());
        }
        Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None))
    }

    #[cfg(test)]
    pub fn with(flush: impl Fn() -> io::Result<()> + Send + 'static, on_disk: DurableSeq) -> Self {
        Self {
            flush: Box::new(flush),
            durability: Durability::Full,
            log: None,
            on_disk,
            deadline: Cell::default(),
        }
    }
}

/// Rewrites the log of a killed gateway, because its last flush may have failed. Must be called before SQLite
/// opens the database and copies the log.
pub(crate) fn settle_at_start(database: &Path) -> Result<(), Unsettled> {
    let [log, ..] = sqlite::files(database);
    if !fs::metadata(&log).is_ok_and(|found| found.len() > 0) {
        return Ok(());
    }
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(database, flags)?;
    connection.busy_timeout(START_TIMEOUT)?;
    sqlite::flush_checkpoints(&connection)?;
    // Closing the connection copies the log, which must not happen after a failure.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    #[allow(
        clippy::disallowed_methods,
        reason = "not a database: its log, which SQLite never locks"
    )]
    rewrite(&mut connection, &File::options().read(true).write(true).open(log)?)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
    Ok(())
}

/// Overwrites the log with its own content, so that the kernel writes all of it to disk again.
fn rewrite(connection: &mut Connection, log: &File) -> Result<(), Unsettled> {
    // Keeps other writers out.
    let lock = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut chunk = vec![0; REWRITE_CHUNK];
    let mut at = 0;
    loop {
        let length = read_at(log, &mut chunk, at)?;
        if length == 0 {
            break;
        }
        write_at(log, chunk.get(..length).unwrap_or_default(), at)?;
        at += length as u64;
    }
    sqlite::flush(log)?;
    Ok(lock.rollback()?)
}

#[cfg(unix)]
fn read_at(file: &File, chunk: &mut [u8], offset: u64) -> io::Result<usize> {
    std::os::unix::fs::FileExt::read_at(file, chunk, offset)
}

#[cfg(unix)]
fn write_at(file: &File, chunk: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, chunk, offset)
}

#[cfg(not(unix))]
fn read_at(mut file: &File, chunk: &mut [u8], offset: u64) -> io::Result<usize> {
    use io::{Read, Seek};
    file.seek(io::SeekFrom::Start(offset))?;
    file.read(chunk)
}

#[cfg(not(unix))]
fn write_at(mut file: &File, chunk: &[u8], offset: u64) -> io::Result<()> {
    use io::{Seek, Write};
    file.seek(io::SeekFrom::Start(offset))?;
    file.write_all(chunk)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn open(database: &Path) -> Connection {
        let connection = Connection::open(database).unwrap();
        connection.pragma_update(None, "journal_mode", "WAL").unwrap();
        connection.busy_timeout(Duration::ZERO).unwrap();
        connection
    }

    #[test]
    fn flushing_the_log_makes_commits_durable() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("db");
        let connection = open(&database);
        connection.execute_batch("CREATE TABLE t (x)").unwrap();
        let on_disk = DurableSeq::default();
        assert!(!on_disk.has(1));
        let log = sqlite::log_of(&connection);
        WalSync::open(&log, Durability::Full, on_disk.clone()).unwrap().flush(7).unwrap();
        assert!(on_disk.has(7) && !on_disk.has(8));
        WalSync::open(&log, Durability::Normal, on_disk.clone()).unwrap().flush(8).unwrap();
        assert!(on_disk.has(8));
        // A missing log is not created, because SQLite would not use it.
        let elsewhere = dir.path().join("elsewhere");
        for durability in [Durability::Full, Durability::Normal] {
            assert!(WalSync::open(&elsewhere, durability, on_disk.clone()).is_err());
        }
    }

    #[test]
    fn a_flush_is_delayed_within_limits_and_not_after_a_failure() {
        let disk = WalSync::with(|| Ok(()), DurableSeq::default());
        assert!(disk.delay_flush(1));
        let deadline = disk.flush_deadline();
        assert!(disk.delay_flush(MAX_UNFLUSHED - 1) && !disk.delay_flush(MAX_UNFLUSHED));
        assert_eq!(disk.flush_deadline(), deadline, "the oldest commit sets it");
        disk.flush(MAX_UNFLUSHED).unwrap();
        assert_eq!(disk.flush_deadline(), None);
        assert!(disk.delay_flush(MAX_UNFLUSHED + 1));

        let failing = WalSync::with(|| Err(io::Error::other("no")), DurableSeq::default());
        failing.flush(1).unwrap_err();
        assert!(!failing.delay_flush(2));
    }

    #[cfg(unix)]
    #[test]
    fn a_deleted_log_is_detected_and_saved() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("db");
        let mut writer = open(&database);
        writer.execute_batch("CREATE TABLE t (x)").unwrap();
        let (log, on_disk) = (sqlite::log_of(&writer), DurableSeq::default());
        let disk = WalSync::open(&log, Durability::Full, on_disk.clone()).unwrap();
        disk.flush(1).unwrap();
        std::fs::remove_file(log).unwrap();
        writer.execute_batch("INSERT INTO t VALUES (1)").unwrap();
        let error = disk.flush(2).unwrap_err().to_string();
        assert!(error.contains("was deleted") && !on_disk.has(2), "{error}");
        disk.recover_after_failure(&mut writer).unwrap();
        // Without the log, the database file is complete.
        let copy = dir.path().join("copy");
        std::fs::copy(&database, &copy).unwrap();
        let count = |row: &rusqlite::Row<'_>| row.get::<_, i64>(0);
        assert_eq!(open(&copy).query_row("SELECT count(*) FROM t", [], count).unwrap(), 1);
    }

    #[test]
    fn the_log_is_rewritten_after_a_failure_and_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("db");
        let mut writer = open(&database);
        writer.execute_batch("CREATE TABLE t (x); INSERT INTO t VALUES (1)").unwrap();
        let (log, on_disk) = (sqlite::log_of(&writer), DurableSeq::default());
        let disk = WalSync::open(&log, Durability::Full, on_disk.clone()).unwrap();
        let before = fs::read(&log).unwrap();
        let written = || {
            // Any write changes this time.
            File::options().write(true).open(&log).unwrap().set_modified(UNIX_EPOCH).unwrap();
            move |log: &Path| fs::metadata(log).unwrap().modified().unwrap() > UNIX_EPOCH
        };
        let is_written = written();
        disk.recover_after_failure(&mut writer).unwrap();
        assert!(!is_written(&log), "nothing has failed");
        on_disk.doubt();
        // Another writer blocks it, a reader does not.
        let other = open(&database);
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        assert!(
            disk.recover_after_failure(&mut writer).is_err()
                && on_disk.is_in_doubt()
                && !is_written(&log)
        );
        other.execute_batch("ROLLBACK; BEGIN; SELECT * FROM t").unwrap();
        disk.recover_after_failure(&mut writer).unwrap();
        assert!(!on_disk.is_in_doubt() && is_written(&log));
        assert_eq!(fs::read(&log).unwrap(), before);

        // The files of a killed gateway.
        let copy = dir.path().join("copy");
        for (from, to) in [(&database, copy.clone()), (&log, dir.path().join("copy-wal"))] {
            fs::copy(from, to).unwrap();
        }
        settle_at_start(&copy).unwrap();
        let count = |row: &rusqlite::Row<'_>| row.get::<_, i64>(0);
        assert_eq!(open(&copy).query_row("SELECT count(*) FROM t", [], count).unwrap(), 1);
        settle_at_start(&dir.path().join("absent")).unwrap();
    }

    #[test]
    fn after_a_failed_flush_the_log_is_in_doubt_until_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(&dir.path().join("db"));
        let on_disk = DurableSeq::default();
        let disk = WalSync::with(|| Err(io::Error::other("no")), on_disk.clone());
        disk.flush(10).unwrap_err();
        assert!(on_disk.is_in_doubt() && !on_disk.has(1));
        disk.recover_after_failure(&mut writer).unwrap();
        assert!(!on_disk.is_in_doubt() && !on_disk.has(1));
    }

    /// The checkpoint's flush has taken the error for pages that the writer is about to acknowledge.
    #[test]
    fn no_flush_succeeds_after_that_of_another_thread_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(&dir.path().join("db"));
        let on_disk = DurableSeq::default();
        let disk = WalSync::with(|| Ok(()), on_disk.clone());

        on_disk.flush_log(|| Err(io::Error::other("no"))).unwrap_err();
        disk.flush(1).unwrap_err();
        assert!(!on_disk.has(1));

        disk.recover_after_failure(&mut writer).unwrap();
        disk.flush(1).unwrap();
        assert!(on_disk.has(1));
    }

    #[test]
    fn a_failed_checkpoint_needs_a_restart_only_if_an_earlier_one_has_copied_pages() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("db");
        let (writer, reader) = (open(&database), open(&database));
        let error = rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR_FSYNC), None);
        let on_disk = DurableSeq::default();
        writer.execute_batch("CREATE TABLE t (x)").unwrap();
        on_disk.doubt_after(&writer, &error);
        assert!(!on_disk.needs_restart());

        // The reader stops the checkpoint before the end of the log, so that it flushes nothing.
        reader.execute_batch("BEGIN; SELECT * FROM t").unwrap();
        writer.execute_batch("CREATE TABLE u (x); PRAGMA wal_checkpoint(PASSIVE)").unwrap();
        on_disk.doubt_after(&writer, &error);
        assert!(on_disk.needs_restart());
    }
}
