//! Writes all frames of a commit to the write-ahead log (WAL) in one system call.
//!
//! SQLite makes two calls per page: one for the 24-byte frame header, one for the page. An event changes
//! about eighteen pages, and live subscribers wait for these calls. Here the frames of a commit are buffered
//! and written together before SQLite makes the commit visible to readers. The resulting file is identical to
//! the byte (<https://sqlite.org/fileformat2.html#the_write_ahead_log>).

use std::{
    ffi::{c_int, c_void},
    ptr, slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rusqlite::{
    Connection, Transaction,
    ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods},
};

/// Size of the header before each page, in bytes.
const HEADER: usize = 24;
/// Size of the header at the start of the log, in bytes.
const LOG_HEADER: i64 = 32;
/// Maximum size of one write, in bytes; SQLite's own file method accepts no more.
const MAX_WRITE: usize = 0x1_ffff;

/// Batches the log writes of one connection. Outside of [`Self::commit()`], SQLite writes as usual.
pub(crate) struct WalBatcher {
    /// The number of the running commit, 0 if there is none.
    commit: Arc<AtomicU64>,
    commits: u64,
}

impl WalBatcher {
    /// Creates it for a connection in WAL mode that has read something.
    pub fn of(connection: &Connection) -> rusqlite::Result<Self> {
        let commit = Arc::default();
        let page: u32 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;
        WalFile::put_before(connection, &commit, page as usize);
        Ok(Self { commit, commits: 0 })
    }

    /// Disables batching (`storage.batch_log_writes`).
    pub fn off() -> Self {
        Self { commit: Arc::default(), commits: 0 }
    }

    /// Commits, and writes the new frames together.
    pub fn commit(&mut self, transaction: Transaction<'_>) -> rusqlite::Result<()> {
        self.commits += 1;
        self.commit.store(self.commits, Ordering::Relaxed);
        let done = transaction.commit();
        self.commit.store(0, Ordering::Relaxed);
        done
    }
}

/// Frames of a commit that are not in the file yet.
#[derive(Default)]
struct PendingFrames {
    /// Size of a page, in bytes.
    page: usize,
    /// Complete frames, perhaps followed by one header.
    bytes: Vec<u8>,
    /// Their offset in the file.
    at: i64,
    /// The last write was a header; its page comes next.
    in_frame: bool,
    /// That header marks the last frame of the commit.
    is_last: bool,
    /// The current commit has written nothing from this offset on. Writes before it are not buffered, because
    /// they overwrite data: SQLite updates checksums this way when a transaction did not fit into its cache.
    end: i64,
    commit: u64,
}

impl PendingFrames {
    /// Discards frames of a failed commit, because other connections may have written there since.
    fn belongs_to(&mut self, commit: u64) {
        if self.commit != commit {
            self.bytes.clear();
            let (page, bytes) = (self.page, std::mem::take(&mut self.bytes));
            *self = Self { page, bytes, commit, ..Self::default() };
        }
    }

    /// Buffers a write, or passes it on to the file if it must not be delayed.
    fn write(&mut self, bytes: &[u8], at: i64, mut put: impl FnMut(&[u8], i64) -> c_int) -> c_int {
        let follows = at == self.at + self.bytes.len() as i64;
        // Buffers only complete headers and pages at frame boundaries. SQLite also writes other pieces, for
        // example to pad a commit to the sector size of a disk. These go directly to the file.
        let in_frame = (at - LOG_HEADER).rem_euclid((HEADER + self.page) as i64);
        let is_header = bytes.len() == HEADER && in_frame == 0 && !self.in_frame;
        let is_page = bytes.len() == self.page && in_frame == HEADER as i64 && self.in_frame;
        let is_held = if self.bytes.is_empty() {
            is_header && self.commit != 0 && at >= self.end
        } else {
            follows && (is_header || is_page)
        };
        if !is_held {
            let code = self.put(&mut put);
            if code != SQLITE_OK {
                return code;
            }
            self.end = self.end.max(at + bytes.len() as i64);
            return put(bytes, at);
        }
        if self.bytes.is_empty() {
            self.at = at;
        }
        self.bytes.extend_from_slice(bytes);
        self.in_frame = is_header;
        if is_header {
            // The size of the database after the commit; 0 if more frames follow.
            self.is_last = bytes.get(4..8).is_some_and(|size| size != [0; 4]);
        } else if self.is_last || self.bytes.len() + HEADER + bytes.len() > MAX_WRITE {
            return self.put(&mut put);
        }
        SQLITE_OK
    }

    fn put(&mut self, mut put: impl FnMut(&[u8], i64) -> c_int) -> c_int {
        if self.bytes.is_empty() {
            return SQLITE_OK;
        }
        let code = put(&self.bytes, self.at);
        self.end = self.end.max(self.at + self.bytes.len() as i64);
        self.bytes.clear();
        (self.in_frame, self.is_last) = (false, false);
        code
    }
}

/// Wraps the methods of an open file. The file's method pointer refers to this until the file is closed.
#[repr(C)]
struct WalFile {
    /// Must be the first field: SQLite has a pointer to it.
    methods: sqlite3_io_methods,
    file: *const sqlite3_io_methods,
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
    fn put_before(connection: &Connection, commit: &Arc<AtomicU64>, page: usize) {
        let mut file: *mut sqlite3_file = ptr::null_mut();
        // SAFETY: the connection is open and used by this thread only. SQLite returns the file of its log,
        // which keeps its methods while it is open and is not moved. `close` frees the allocation made here.
        unsafe {
            let (database, what) = (c"main".as_ptr(), ffi::SQLITE_FCNTL_JOURNAL_POINTER);
            let into = (&raw mut file).cast();
            let code = ffi::sqlite3_file_control(connection.handle(), database, what, into);
            if code != SQLITE_OK || file.is_null() || (*file).pMethods.is_null() {
                tracing::debug!(code, "cannot batch writes to the write-ahead log");
                return;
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
            let (commit, frames) =
                (commit.clone(), PendingFrames { page, ..PendingFrames::default() });
            let log = Self { methods, file: (*file).pMethods, commit, frames };
            (*file).pMethods = Box::into_raw(Box::new(log)).cast();
        }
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
        pass_on!(file, xSync, flags)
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

    thread_local! {
        /// Number of log writes on this thread.
        pub static WRITES: Cell<u32> = const { Cell::new(0) };
    }

    fn header(pages: u32) -> [u8; HEADER] {
        let mut header = [7; HEADER];
        header[4..8].copy_from_slice(&pages.to_be_bytes());
        header
    }

    #[test]
    fn a_commit_is_one_write_except_for_overwrites() {
        let mut frames = PendingFrames { page: 512, ..PendingFrames::default() };
        let mut written = Vec::new();
        let mut write = |commit, bytes: &[u8], at| {
            frames.belongs_to(commit);
            written.clear();
            let put = |bytes: &[u8], at| {
                written.push((at, bytes.len()));
                SQLITE_OK
            };
            assert_eq!(frames.write(bytes, at, put), SQLITE_OK);
            written.clone()
        };
        let page = [1; 512];
        // Outside of a commit.
        assert_eq!(write(0, &header(0), 32), [(32, 24)]);
        assert_eq!(write(0, &page, 56), [(56, 512)]);
        // The log header, two frames, and an update of the first one's checksum.
        assert_eq!(write(1, &[0; 32], 0), [(0, 32)]);
        assert_eq!(write(1, &header(0), 32), []);
        assert_eq!(write(1, &page, 56), []);
        assert_eq!(write(1, &header(9), 568), []);
        assert_eq!(write(1, &page, 592), [(32, 1_072)]);
        assert_eq!(write(1, &header(0), 32), [(32, 24)]);
        assert_eq!(write(1, &header(9), 568), [(568, 24)]);
        // A page at another offset is written after the buffered frames.
        assert_eq!(write(2, &header(0), 1_104), []);
        assert_eq!(write(2, &page, 1_128), []);
        assert_eq!(write(2, &page, 56), [(1_104, 536), (56, 512)]);
        // Frames of a failed commit are discarded.
        assert_eq!(write(3, &header(0), 1_640), []);
        assert_eq!(write(4, &header(9), 1_104), []);
        assert_eq!(write(4, &page, 1_128), [(1_104, 536)]);
        // Parts of a frame, and 24 bytes in the middle of one.
        assert_eq!(write(5, &[0; 10], 1_640), [(1_640, 10)]);
        assert_eq!(write(5, &[0; 24], 1_650), [(1_650, 24)]);
        assert_eq!(write(6, &header(0), 1_640), []);
        assert_eq!(write(6, &[0; 24], 1_664), [(1_640, 24), (1_664, 24)]);
    }

    #[test]
    fn a_large_commit_is_written_in_pieces() {
        let mut frames = PendingFrames { page: 4_096, ..PendingFrames::default() };
        frames.belongs_to(1);
        let (mut at, mut max) = (32, 0);
        for _ in 0..1_000 {
            for bytes in [&header(0)[..], &[0; 4_096]] {
                let code = frames.write(bytes, at, |bytes, _| {
                    max = max.max(bytes.len());
                    SQLITE_OK
                });
                assert_eq!(code, SQLITE_OK);
                at += bytes.len() as i64;
            }
        }
        assert!((MAX_WRITE - 4_120..=MAX_WRITE).contains(&max), "{max}");
    }

    #[test]
    fn a_write_error_fails_the_commit() {
        let mut frames = PendingFrames { page: 512, ..PendingFrames::default() };
        frames.belongs_to(1);
        assert_eq!(frames.write(&header(3), 32, |_, _| ffi::SQLITE_FULL), SQLITE_OK);
        assert_eq!(frames.write(&[0; 512], 56, |_, _| ffi::SQLITE_FULL), ffi::SQLITE_FULL);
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
        let mut frames = WalBatcher::of(&writer).unwrap();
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
        let mut frames = WalBatcher::of(&writer).unwrap();
        for _ in 0..3 {
            let before = WRITES.get();
            let transaction = writer.transaction_with_behavior(Immediate).unwrap();
            transaction.execute("INSERT INTO t VALUES (randomblob(50000))", []).unwrap();
            frames.commit(transaction).unwrap();
            assert_eq!(WRITES.get() - before, 1);
        }
        drop(writer);
        assert_eq!(Arc::strong_count(&frames.commit), 1, "the wrapper of a closed file is leaked");
    }

    /// Commits of all sizes, rolled back and spilled transactions, other writers and copied logs: readers
    /// always see complete commits, also in a copy of the files.
    #[test]
    fn readers_and_copies_see_complete_commits() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("db"), dir.path().join("copy"));
        let (mut writer, other) = (open(&path), open(&path));
        writer.execute_batch("CREATE TABLE t (n INTEGER PRIMARY KEY, x)").unwrap();
        let mut frames = WalBatcher::of(&writer).unwrap();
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
