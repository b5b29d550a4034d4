//! Stands between a connection and the file of its write-ahead log (WAL), for two purposes.
//!
//! - SQLite flushes the log itself, above all before a checkpoint. These flushes take turns with the writer's, and fail
//!   after a failed one. Otherwise a checkpoint could copy a commit that the log on disk lacks, or the writer could
//!   acknowledge one (`wal_sync.rs`).
//! - The writes of a commit are joined (`wal_batch.rs`).

use std::{
    ffi::{c_int, c_void},
    io, ptr, slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rusqlite::{
    Connection,
    ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods},
};

use super::{wal_batch::PendingFrames, wal_sync::DurableSeq};

/// Wraps the log of a connection in WAL mode, until that is closed. Call it once. Returns the number of the running
/// commit, for a [`WalBatcher`](super::wal_batch::WalBatcher).
pub(crate) fn wrap(
    connection: &Connection,
    on_disk: &DurableSeq,
) -> rusqlite::Result<Arc<AtomicU64>> {
    // SQLite opens the log at the first read.
    connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    let page: u32 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;

    let commit = Arc::default();
    WalFile::put_before(connection, on_disk, &commit, page as usize)?;
    Ok(commit)
}

/// Wraps the methods of an open file. The file's method pointer refers to this until the file is closed.
#[repr(C)]
struct WalFile {
    /// Must be the first field: SQLite has a pointer to it.
    methods: sqlite3_io_methods,
    file: *const sqlite3_io_methods,
    on_disk: DurableSeq,
    commit: Arc<AtomicU64>,
    frames: PendingFrames,
}

/// Writes all buffered frames, then calls the file's own method.
macro_rules! pass_on {
    ($file:ident, $method:ident $(, $argument:ident)*) => {
        // SAFETY: SQLite calls this for a file that has these methods, one call at a time, with arguments
        // that are valid for the file's own method.
        unsafe {
            match Self::settled($file) {
                Ok(log) => match (*log.file).$method {
                    Some(method) => method($file $(, $argument)*),
                    None => ffi::SQLITE_IOERR,
                },
                Err(code) => code,
            }
        }
    };
}

#[allow(unsafe_code, reason = "SQLite has no safe interface for its files")]
impl WalFile {
    fn put_before(
        connection: &Connection,
        on_disk: &DurableSeq,
        commit: &Arc<AtomicU64>,
        page: usize,
    ) -> rusqlite::Result<()> {
        let mut file: *mut sqlite3_file = ptr::null_mut();
        // SAFETY: the connection is open and used by this thread only. SQLite returns the file of its log,
        // which keeps its methods while it is open and is not moved. `close` frees the allocation made here.
        unsafe {
            let (database, what) = (c"main".as_ptr(), ffi::SQLITE_FCNTL_JOURNAL_POINTER);
            let into = (&raw mut file).cast();
            let code = ffi::sqlite3_file_control(connection.handle(), database, what, into);
            if code != SQLITE_OK || file.is_null() || (*file).pMethods.is_null() {
                let text = "the database has no write-ahead log".to_owned();
                return Err(rusqlite::Error::SqliteFailure(
                    ffi::Error::new(ffi::SQLITE_CANTOPEN),
                    Some(text),
                ));
            }
            let methods = sqlite3_io_methods {
                xClose: Some(Self::close),
                xRead: Some(Self::read),
                xWrite: Some(Self::write),
                xTruncate: Some(Self::truncate),
                xSync: Some(Self::sync),
                xFileSize: Some(Self::size),
                ..*(*file).pMethods
            };
            let log = Self {
                methods,
                file: (*file).pMethods,
                on_disk: on_disk.clone(),
                commit: commit.clone(),
                frames: PendingFrames::new(page),
            };
            (*file).pMethods = Box::into_raw(Box::new(log)).cast();
        }
        Ok(())
    }

    /// # Safety
    /// Only for a file that [`Self::put_before`] has changed, and for one call at a time, as SQLite
    /// guarantees.
    unsafe fn of<'a>(file: *mut sqlite3_file) -> &'a mut Self {
        // SAFETY: the methods are the first field of a `WalFile`, which lives until the file is closed.
        let log = unsafe { &mut *(*file).pMethods.cast::<Self>().cast_mut() };
        log.frames.belongs_to(log.commit.load(Ordering::Relaxed));
        log
    }

    /// Writes the buffered frames, before any other operation on the file.
    ///
    /// # Safety
    /// As for [`Self::of`].
    unsafe fn settled<'a>(file: *mut sqlite3_file) -> Result<&'a mut Self, c_int> {
        // SAFETY: the caller guarantees what `of` requires.
        let log = unsafe { Self::of(file) };
        let Self { frames, file: methods, .. } = log;
        // SAFETY: these are the file's own methods, and the bytes are valid during the call.
        let code = frames.put(|bytes, at| unsafe { put(*methods, file, bytes, at) });
        if code == SQLITE_OK { Ok(log) } else { Err(code) }
    }

    unsafe extern "C" fn write(
        file: *mut sqlite3_file,
        bytes: *const c_void,
        count: c_int,
        at: i64,
    ) -> c_int {
        // SAFETY: SQLite passes `count` bytes, which are valid during the call.
        unsafe {
            let Self { frames, file: methods, .. } = Self::of(file);
            let bytes = slice::from_raw_parts(bytes.cast(), usize::try_from(count).unwrap_or(0));
            frames.write(bytes, at, |bytes, at| put(*methods, file, bytes, at))
        }
    }

    unsafe extern "C" fn read(
        file: *mut sqlite3_file,
        into: *mut c_void,
        count: c_int,
        at: i64,
    ) -> c_int {
        pass_on!(file, xRead, into, count, at)
    }

    unsafe extern "C" fn truncate(file: *mut sqlite3_file, size: i64) -> c_int {
        pass_on!(file, xTruncate, size)
    }

    unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
        // SAFETY: SQLite calls this for a file that has these methods, one call at a time.
        let on_disk = unsafe { Self::of(file) }.on_disk.clone();
        let flush = || match pass_on!(file, xSync, flags) {
            SQLITE_OK => Ok(()),
            code => Err(io::Error::other(ffi::Error::new(code))),
        };

        // Not `SQLITE_IOERR_FSYNC`, so that this code always means the database.
        on_disk.flush_log(flush).map_or(ffi::SQLITE_IOERR, |()| SQLITE_OK)
    }

    unsafe extern "C" fn size(file: *mut sqlite3_file, size: *mut i64) -> c_int {
        pass_on!(file, xFileSize, size)
    }

    unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
        // SAFETY: there is no other reference to the `WalFile`, and the file gets its own methods back before
        // it is freed.
        unsafe {
            let log = Box::from_raw((*file).pMethods.cast::<Self>().cast_mut());
            (*file).pMethods = log.file;
            (*log.file).xClose.map_or(SQLITE_OK, |close| close(file))
        }
    }
}

/// # Safety
/// `methods` must be the own methods of this file.
#[allow(unsafe_code, reason = "SQLite has no safe interface for its files")]
unsafe fn put(
    methods: *const sqlite3_io_methods,
    file: *mut sqlite3_file,
    bytes: &[u8],
    at: i64,
) -> c_int {
    #[cfg(test)]
    tests::WRITES.set(tests::WRITES.get() + 1);
    let Ok(count) = c_int::try_from(bytes.len()) else { return ffi::SQLITE_IOERR };
    // SAFETY: guaranteed by the caller; SQLite reads no more than `count` bytes.
    unsafe {
        match (*methods).xWrite {
            Some(write) => write(file, bytes.as_ptr().cast(), count, at),
            None => ffi::SQLITE_IOERR,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, fs, path::Path};

    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use rusqlite::{OpenFlags, TransactionBehavior::Immediate};

    use super::*;
    use crate::write::wal_batch::WalBatcher;

    thread_local! {
        /// Number of log writes on this thread.
        pub static WRITES: Cell<u32> = const { Cell::new(0) };
    }

    fn batcher(connection: &Connection) -> WalBatcher {
        WalBatcher::new(wrap(connection, &DurableSeq::default()).unwrap())
    }

    #[test]
    fn sqlite_copies_nothing_after_a_failed_flush() {
        let dir = tempfile::tempdir().unwrap();
        let writer = open(&dir.path().join("db"));
        let on_disk = DurableSeq::default();
        wrap(&writer, &on_disk).unwrap();
        let copied = |mode| {
            let sql = format!("PRAGMA wal_checkpoint({mode})");
            writer.query_row(&sql, [], |row| row.get::<_, i64>(2))
        };
        writer.execute_batch("CREATE TABLE t (x)").unwrap();

        on_disk.flush_log(|| Err(io::Error::other("no"))).unwrap_err();
        let error = copied("PASSIVE").unwrap_err();
        assert_eq!(error.sqlite_error().unwrap().extended_code, ffi::SQLITE_IOERR);
        assert_eq!(copied("NOOP"), Ok(0));
    }

    fn open(path: &Path) -> Connection {
        let connection = Connection::open(path).unwrap();
        connection.pragma_update(None, "journal_mode", "WAL").unwrap();
        connection.pragma_update(None, "synchronous", "NORMAL").unwrap();
        connection
    }

    /// Pages of 1 KiB, so that SQLite pads each commit to the sector size and syncs in the middle of it.
    #[test]
    fn padded_commits_are_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let flags = OpenFlags::default() | OpenFlags::SQLITE_OPEN_URI;
        let name = format!("file:{}?psow=0", path.display());
        let mut writer = Connection::open_with_flags(name, flags).unwrap();
        writer.pragma_update(None, "page_size", 1_024).unwrap();
        writer.pragma_update(None, "journal_mode", "WAL").unwrap();
        writer.pragma_update(None, "synchronous", "FULL").unwrap();
        writer.execute_batch("CREATE TABLE t (n INTEGER PRIMARY KEY, x)").unwrap();
        let mut frames = batcher(&writer);
        for n in 1..200 {
            let transaction = writer.transaction_with_behavior(Immediate).unwrap();
            transaction.execute("INSERT INTO t VALUES (?1, randomblob(?1 * 20))", [n]).unwrap();
            frames.commit(transaction).unwrap();
        }
        // Check a copy of the files.
        let copy = dir.path().join("copy");
        for end in ["", "-wal"] {
            let name = |path: &Path| format!("{}{end}", path.display());
            fs::copy(name(&path), name(&copy)).unwrap();
        }
        let copied = Connection::open(&copy).unwrap();
        assert_eq!(sum(&copied), sum(&writer));
        let fine: String =
            copied.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
        assert_eq!(fine, "ok");
    }

    fn sum(connection: &Connection) -> (i64, i64) {
        let query = "SELECT count(*), coalesce(sum(length(x) * n), 0) FROM t";
        connection.query_row(query, [], |row| Ok((row.get(0)?, row.get(1)?))).unwrap()
    }

    /// Batching depends on how SQLite writes, which another version may change.
    #[test]
    fn sqlite_writes_a_commit_in_one_call() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open(&dir.path().join("db"));
        writer.execute_batch("CREATE TABLE t (x)").unwrap();
        let commit = wrap(&writer, &DurableSeq::default()).unwrap();
        let mut frames = WalBatcher::new(commit.clone());
        for _ in 0..3 {
            let before = WRITES.get();
            let transaction = writer.transaction_with_behavior(Immediate).unwrap();
            transaction.execute("INSERT INTO t VALUES (randomblob(50000))", []).unwrap();
            frames.commit(transaction).unwrap();
            assert_eq!(WRITES.get() - before, 1);
        }
        drop((writer, frames));
        assert_eq!(Arc::strong_count(&commit), 1, "the wrapper of a closed file is leaked");
    }

    /// Commits of all sizes, rolled back and spilled transactions, other writers and copied logs: readers
    /// always see complete commits, also in a copy of the files.
    #[test]
    fn readers_and_copies_see_complete_commits() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("db"), dir.path().join("copy"));
        let (mut writer, other) = (open(&path), open(&path));
        writer.execute_batch("CREATE TABLE t (n INTEGER PRIMARY KEY, x)").unwrap();
        let mut frames = batcher(&writer);
        let mut random = StdRng::seed_from_u64(7);
        let mut below = |max| random.random_range(0..max);
        for round in 0..600 {
            // With the smaller cache, large transactions write to the log before they commit.
            let pages = [20, 2_000][below(2) as usize];
            writer.pragma_update(None, "cache_size", pages).unwrap();
            let transaction = writer.transaction_with_behavior(Immediate).unwrap();
            for _ in 0..[1, 3, 300][below(3) as usize] {
                let (n, size) = (below(2_000), below(6_000));
                let change = "INSERT OR REPLACE INTO t VALUES (?1, randomblob(?2))";
                transaction.execute(change, [n, size]).unwrap();
            }
            let expected = sum(&transaction);
            if below(4) == 0 {
                transaction.rollback().unwrap();
            } else {
                frames.commit(transaction).unwrap();
                assert_eq!(sum(&other), expected, "round {round}");
            }
            match below(12) {
                0 => {
                    other.execute("DELETE FROM t WHERE n % 3 = ?1", [round % 3]).unwrap();
                }
                1 => {
                    let connection = if round % 2 == 0 { &other } else { &writer };
                    connection.pragma_update(None, "wal_checkpoint", "RESTART").unwrap();
                }
                2 => {
                    for end in ["", "-wal"] {
                        let name = |path: &Path| format!("{}{end}", path.display());
                        fs::copy(name(&path), name(&copy)).unwrap();
                    }
                    let copied = Connection::open(&copy).unwrap();
                    assert_eq!(sum(&copied), sum(&writer), "round {round}");
                    let check = "PRAGMA integrity_check";
                    let fine: String = copied.query_row(check, [], |row| row.get(0)).unwrap();
                    assert_eq!(fine, "ok", "round {round}");
                }
                _ => {}
            }
        }
        let expected = sum(&writer);
        drop((writer, other));
        assert_eq!(sum(&open(&path)), expected);
    }
}
