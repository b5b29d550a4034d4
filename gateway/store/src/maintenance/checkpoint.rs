//! The checkpoint thread: copies the write-ahead log into the database file, so that commits do not have to.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Seq, metrics::Metrics};
use nostr_gateway_sys::tasks;
use rusqlite::{Connection, OpenFlags, config::DbConfig};

use super::{database_flush::DatabaseFlush, vacuum::file_size};
use crate::{
    config::Durability,
    database::sqlite,
    memory::{notify::StopFlag, recent_log::RecentLog},
    read::long_query_throttle::LongQueryThrottle,
    write::{
        wal_file,
        wal_sync::{DurableSeq, Unsettled},
    },
};

/// A checkpoint starts when this many bytes are not copied yet.
const CHECKPOINT_BYTES: u64 = 8 << 20;
/// At this length in bytes, the log is restarted from its beginning.
const RESTART_BYTES: u64 = 16 << 20;
/// The restart blocks the writer while it copies and flushes the rest of the log. So passes that do not block
/// reduce the rest to this many bytes first. Each takes less time than the one before, unless the disk is too slow.
const MAX_BLOCKING_BYTES: u64 = 4 << 20;
const MAX_PASSES: u32 = 6;
/// Under load, both wait for up to this time and length, because a checkpoint writes a page only once, however
/// many commits have changed it. Otherwise the log stays short, which makes queries faster.
const MAX_DEFERRAL: Duration = Duration::from_secs(10);
const MAX_DEFERRED_BYTES: u64 = 64 << 20;
/// A longer log file is truncated after a restart. That delays a commit, so it should not happen under load.
pub(crate) const MAX_LOG_FILE_BYTES: i64 = 2 * MAX_DEFERRED_BYTES.cast_signed();
/// Number of attempts to restart the log before a longer break, and the delay between them. Together they
/// take less time than long queries pause.
const TRIES_IN_A_ROW: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval between checks while events arrive.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// After this time without commits, memory is released, and disk space if there is much to gain.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// After this time, even a short log is copied and truncated. Doing it sooner writes each lone event twice.
const TRUNCATE_AFTER: Duration = Duration::from_secs(300);
/// Delay after a failure.
const FAILURE_DELAY: Duration = Duration::from_secs(10);
/// Number of attempts to get a lock, [`POLL_INTERVAL`] apart: about ten milliseconds in total.
const TRIES: i32 = 50;
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// A handle to the running thread.
pub(crate) struct Checkpointing {
    stop: StopFlag,
    recent_log: Arc<RecentLog>,
    thread: Option<JoinHandle<()>>,
}

impl Checkpointing {
    /// Asks the thread to stop after the current checkpoint.
    pub fn stop(&mut self) -> Option<JoinHandle<()>> {
        self.stop.set();
        self.recent_log.notifier.notify();
        self.thread.take().inspect(|thread| thread.thread().unpark())
    }
}

impl Drop for Checkpointing {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts the thread.
pub(crate) fn start(
    database: &Path,
    durability: Durability,
    on_disk: DurableSeq,
    recent_log: Arc<RecentLog>,
    query_throttle: LongQueryThrottle,
    metrics: Arc<Metrics>,
) -> io::Result<Checkpointing> {
    let stop = StopFlag::default();
    let checkpoints = Checkpointer {
        database: database.to_owned(),
        durability,
        on_disk,
        recent_log: recent_log.clone(),
        query_throttle,
        metrics,
        stop: stop.clone(),
    };
    let thread = tasks::thread("store-checkpoint", move || checkpoints.run())?;
    Ok(Checkpointing { stop, recent_log, thread: Some(thread) })
}

struct Checkpointer {
    database: PathBuf,
    durability: Durability,
    on_disk: DurableSeq,
    recent_log: Arc<RecentLog>,
    /// Pauses long queries, whose snapshots could otherwise prevent a restart of the log forever.
    query_throttle: LongQueryThrottle,
    metrics: Arc<Metrics>,
    stop: StopFlag,
}

impl Checkpointer {
    fn run(&self) {
        let mut database = DatabaseFlush::new(&self.database);
        while !self.stop.is_set() && !self.on_disk.needs_restart() {
            let followed = self.run_loop(&mut database);
            self.query_throttle.set_paused(false);
            let Err(error) = followed else { continue };
            if error.is_disk_full() {
                // The writer reports this and frees space.
                tracing::debug!(%error, "cannot copy the write-ahead log into the database");
            } else if self.on_disk.needs_restart() {
                tracing::error!(%error, "checkpoint failed");
            } else {
                tracing::error!(%error, "checkpoint failed; the write-ahead log keeps growing");
            }
            self.stop.sleep(FAILURE_DELAY);
        }
    }

    fn run_loop(&self, database: &mut DatabaseFlush) -> Result<(), Unsettled> {
        let connection = connect(&self.database, self.durability, &self.on_disk)?;
        let (mut refused_at, mut seen) = (0, 0);
        let mut wal_restart = WalRestart::default();
        let (mut last_commit, mut last_copy) = (Instant::now(), Instant::now());
        while !self.stop.is_set() && !self.on_disk.needs_restart() {
            let committed =
                self.committed(seen, if wal_restart.wanted { RETRY_DELAY } else { IDLE_AFTER });
            if committed {
                seen = self.recent_log.newest();
                last_commit = Instant::now();
            }
            let log = checkpoint(&connection, "NOOP")?;
            let length = i64::try_from(log.length).unwrap_or(i64::MAX);
            self.metrics.wal_bytes.set(length);
            if !committed && last_commit.elapsed() >= IDLE_AFTER {
                self.recent_log.shrink();
                if log.length > 0
                    && (last_commit.elapsed() >= TRUNCATE_AFTER || self.frees_space(&connection)?)
                {
                    self.copy(&connection, "PASSIVE")?;
                    if self.restart_wal(&connection, "TRUNCATE", &mut wal_restart)? {
                        self.metrics.wal_bytes.set(0);
                    }
                    continue;
                }
            }
            let is_deferred = log.length >= CHECKPOINT_BYTES
                && last_copy.elapsed() < MAX_DEFERRAL
                && log.may_grow(size(&self.database), file_size(&connection)?.pages);
            let is_long = !is_deferred && log.length >= RESTART_BYTES;
            if !is_deferred && log.uncopied() >= CHECKPOINT_BYTES {
                self.copy(&connection, "PASSIVE")?;
                last_copy = Instant::now();
            }
            if is_long && log.length >= refused_at {
                self.catch_up(&connection, database)?;
                if self.restart_wal(&connection, "RESTART", &mut wal_restart)? {
                    refused_at = 0;
                } else if !wal_restart.wanted {
                    refused_at = log.length + CHECKPOINT_BYTES / 2;
                }
            } else if wal_restart.wanted && !is_long {
                // The restart was only wanted while no events arrived.
                wal_restart = WalRestart::default();
                self.query_throttle.set_paused(false);
            }
            if committed {
                self.stop.sleep(if wal_restart.wanted { RETRY_DELAY } else { BUSY_CHECK_INTERVAL });
            }
        }
        Ok(())
    }

    /// Flushes what is copied, and copies what was committed in that time, until little is left for the restart.
    fn catch_up(
        &self,
        connection: &Connection,
        database: &mut DatabaseFlush,
    ) -> Result<(), Unsettled> {
        for _ in 0..MAX_PASSES {
            self.on_disk.flush_database(|| database.flush())?;
            let log = checkpoint(connection, "NOOP")?;
            if log.uncopied() <= MAX_BLOCKING_BYTES || self.stop.is_set() {
                break;
            }
            // A reader's snapshot stops the pass.
            if self.copy(connection, "PASSIVE")?.copied <= log.copied {
                break;
            }
        }
        Ok(())
    }

    /// Whether the log file is large, or a vacuum needs a checkpoint to shrink the database file.
    fn frees_space(&self, connection: &Connection) -> rusqlite::Result<bool> {
        Ok(size(&sqlite::log_of(connection)) >= CHECKPOINT_BYTES
            || size(&self.database) > file_size(connection)?.pages)
    }

    /// Tries to restart the log, and pauses long queries until that succeeds or is given up.
    fn restart_wal(
        &self,
        connection: &Connection,
        mode: &str,
        wal_restart: &mut WalRestart,
    ) -> rusqlite::Result<bool> {
        wal_restart.wanted = true;
        self.query_throttle.set_paused(true);
        // Cannot succeed while a long query holds a snapshot.
        if !self.query_throttle.is_quiet() {
            return Ok(false);
        }
        let done = self.copy(connection, mode)?.done;
        wal_restart.refused += 1;
        // Another reader may hold a snapshot for longer, and further attempts would block the writer again.
        if done || wal_restart.refused >= TRIES_IN_A_ROW {
            *wal_restart = WalRestart::default();
            self.query_throttle.set_paused(false);
        }
        Ok(done)
    }

    /// Runs a checkpoint, unless a part of the log or of the database may be missing on disk.
    fn copy(&self, connection: &Connection, mode: &str) -> rusqlite::Result<WalStatus> {
        match self.on_disk.checkpoint(connection, || checkpoint(connection, mode))? {
            Some(log) => Ok(log),
            None => Ok(WalStatus { done: false, ..checkpoint(connection, "NOOP")? }),
        }
    }

    /// Waits for a commit. Returns false after the timeout.
    fn committed(&self, seen: Seq, time: Duration) -> bool {
        self.recent_log
            .notifier
            .wait(time, || self.stop.is_set() || self.recent_log.newest() > seen)
    }
}

/// The current attempts to restart the log.
#[derive(Default)]
struct WalRestart {
    wanted: bool,
    /// Failed attempts so far.
    refused: u32,
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

fn connect(
    path: &Path,
    durability: Durability,
    on_disk: &DurableSeq,
) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    // The writer runs the last checkpoint.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.busy_handler(Some(|tries| {
        thread::sleep(POLL_INTERVAL);
        tries < TRIES
    }))?;
    let synchronous = match durability {
        Durability::Full => "FULL",
        Durability::Normal => "NORMAL",
    };
    connection.pragma_update(None, "synchronous", synchronous)?;
    sqlite::flush_checkpoints(&connection)?;
    connection.pragma_update(None, "journal_size_limit", MAX_LOG_FILE_BYTES)?;
    connection.pragma_update(None, "cache_size", -256)?;
    wal_file::wrap(&connection, on_disk)?;
    Ok(connection)
}

/// The state of the write-ahead log, in bytes.
#[derive(Debug, Clone, Copy)]
struct WalStatus {
    /// The checkpoint was not blocked by another connection.
    done: bool,
    length: u64,
    copied: u64,
}

impl WalStatus {
    const fn uncopied(self) -> u64 {
        self.length.saturating_sub(self.copied)
    }

    /// Whether the log may get longer, given the size of the database file before and after a checkpoint. In a
    /// large database, it takes more commits until they change the same pages again.
    fn may_grow(self, before: u64, after: u64) -> bool {
        // On a full disk, the reserve must hold what the checkpoint adds to the file.
        let fits_reserve = after < before + CHECKPOINT_BYTES;
        self.copied == 0 && self.length < MAX_DEFERRED_BYTES.min(before / 4) && fits_reserve
    }
}

/// Runs a checkpoint. The mode `NOOP` only returns the state.
fn checkpoint(connection: &Connection, mode: &str) -> rusqlite::Result<WalStatus> {
    let started = Instant::now();
    let (busy, length, copied) = connection
        .prepare_cached(&format!("PRAGMA wal_checkpoint({mode})"))?
        .query_row([], |row| {
            Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?, row.get::<_, i64>(2)?))
        })?;
    let page = sqlite::page_size(connection)?;
    let bytes = |frames: i64| frames.max(0).unsigned_abs() * page;
    let log = WalStatus { done: busy == 0, length: bytes(length), copied: bytes(copied) };
    tracing::trace!(mode, ?log, elapsed = ?started.elapsed(), "checkpoint");
    Ok(log)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::wal_sync::WalSync;

    /// A database with a commit that is only in its log.
    fn with_log(database: &Path) -> Connection {
        let writer = Connection::open(database).unwrap();
        let sql = format!(
            "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; \
             CREATE TABLE t AS SELECT zeroblob({RESTART_BYTES})"
        );
        writer.execute_batch(&sql).unwrap();
        writer
    }

    fn checkpointer(database: PathBuf) -> Checkpointer {
        Checkpointer {
            database,
            durability: Durability::Full,
            on_disk: DurableSeq::default(),
            recent_log: Arc::new(RecentLog::new(1)),
            query_throttle: LongQueryThrottle::default(),
            metrics: Arc::default(),
            stop: StopFlag::default(),
        }
    }

    /// The kernel reports a lost page once, so the checkpoint's own flush would succeed.
    #[test]
    fn a_checkpoint_that_begins_during_a_failing_flush_copies_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let checkpointer = checkpointer(dir.path().join("db"));
        let mut writer = with_log(&checkpointer.database);
        let connection =
            connect(&checkpointer.database, Durability::Full, &checkpointer.on_disk).unwrap();

        // The flush fails when the checkpoint has ended, or has had time to start and to wait for the flush.
        let (report_start, started) = crossbeam_channel::bounded(1);
        let (report_end, ended) = crossbeam_channel::bounded::<()>(1);
        let flush = move || {
            report_start.send(()).unwrap();
            let _ = ended.recv_timeout(Duration::from_secs(1));
            Err(io::Error::other("no"))
        };
        let disk = WalSync::with(flush, checkpointer.on_disk.clone());
        let disk = thread::scope(|scope| {
            let flushing = scope.spawn(move || {
                disk.flush(1).unwrap_err();
                disk
            });
            started.recv().unwrap();
            let _ = checkpointer.copy(&connection, "PASSIVE");
            drop(report_end);
            flushing.join().unwrap()
        });
        assert_eq!(checkpoint(&connection, "NOOP").unwrap().copied, 0);

        disk.recover_after_failure(&mut writer).unwrap();
        assert_eq!(checkpointer.copy(&connection, "PASSIVE").unwrap().uncopied(), 0);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_database_is_flushed_before_a_restart_and_a_failure_keeps_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let checkpointer = checkpointer(dir.path().join("db"));
        let _writer = with_log(&checkpointer.database);
        let ended = thread::scope(|scope| {
            // This file cannot be flushed.
            let run = scope
                .spawn(|| checkpointer.run_loop(&mut DatabaseFlush::new("/dev/null".as_ref())));
            let deadline = Instant::now() + Duration::from_secs(60);
            while !run.is_finished() && Instant::now() < deadline {
                thread::sleep(RETRY_DELAY);
            }
            checkpointer.stop.set();
            run.join().unwrap()
        });
        assert!(matches!(ended, Err(Unsettled::Disk(_))), "{ended:?}");
        assert!(checkpointer.on_disk.needs_restart());
    }

    #[test]
    fn only_a_large_database_that_grows_slowly_gets_a_long_log() {
        let longest = |copied: u64, before: u64, after: u64| {
            let log = |length: u64| WalStatus { done: true, length: length << 20, copied };
            (8..).find(|length| !log(*length).may_grow(before << 20, after << 20)).unwrap()
        };
        assert_eq!([20, 100, 5_000].map(|size| longest(0, size, size + 7)), [8, 25, 64]);
        assert_eq!(longest(0, 5_000, 5_008), 8, "the reserve is too small for more");
        assert_eq!(longest(1, 5_000, 5_000), 8, "a restart is pending");
    }
}
