//! Files of SQLite databases: names, syncing, and which of them are live.
//!
//! **Only SQLite may open a live database.** POSIX record locks belong to the process: when it closes any
//! descriptor of a file, it loses all its locks on that file. The next program that closes the database then
//! assumes that it was the last user and deletes the write-ahead log, while the gateway still writes to it. In
//! this package, `clippy.toml` demands a reason wherever other files are opened. The one exception, in
//! `maintenance/database_flush.rs`, never closes its descriptor.

use std::{
    ffi::{CStr, OsStr, OsString},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use nostr_gateway_sys::filesystem::identity;
use rusqlite::{Connection, OpenFlags, config::DbConfig, ffi};

pub use nostr_gateway_sys::filesystem::{flush, flush_folder};

/// How long the writer and the small tables wait for the lock of another program.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// The refusal log. It does not count for the size of the store.
pub(crate) const REFUSALS: &str = "refusals.db";
/// The databases with the events of a data directory.
const DATABASES: [&str; 2] = ["gateway.db", "search.db"];
/// The suffixes of the files that SQLite creates next to a database.
const COMPANIONS: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The page size of a new `gateway.db`, half of SQLite's default. An event changes a page in each index, and
/// each of them is written whole. Smaller pages would hold only one event.
pub(crate) const PAGE_SIZE: usize = 2_048;

/// Up to 3.51.2, SQLite may lose commits when the write-ahead log is reset, and before 3.51.0 it treats
/// `wal_checkpoint(NOOP)` as a real checkpoint.
const MIN_VERSION: i32 = 3_051_003;

/// Rejects a version of SQLite that is too old. Only a system library can be: the bundled one is new enough.
///
/// # Errors
/// With a sentence that says what to do.
pub fn check_version(version: i32) -> Result<(), String> {
    let text = |version: i32| {
        format!("{}.{}.{}", version / 1_000_000, version / 1_000 % 1_000, version % 1_000)
    };
    if version >= MIN_VERSION {
        return Ok(());
    }
    Err(format!(
        "the system's SQLite {} can lose stored events when it resets its write-ahead log; install \
         SQLite {} or newer, or build nostr-gateway without LIBSQLITE3_SYS_USE_PKG_CONFIG to use \
         the bundled SQLite",
        text(version),
        text(MIN_VERSION)
    ))
}

/// The path of an open database's write-ahead log, as used by SQLite.
#[allow(unsafe_code, reason = "rusqlite does not offer this function")]
pub fn log_of(connection: &Connection) -> PathBuf {
    // SAFETY: the connection is open, `sqlite3_filename_wal` accepts what `sqlite3_db_filename` returns, and
    // both strings live as long as the connection.
    let name = unsafe {
        let database = ffi::sqlite3_db_filename(connection.handle(), c"main".as_ptr());
        let log = ffi::sqlite3_filename_wal(database);
        if log.is_null() { c"" } else { CStr::from_ptr(log) }
    };
    // Database paths are UTF-8, because sqlx opens no others.
    name.to_string_lossy().into_owned().into()
}

/// The file that SQLite opens for a path, whether it exists or not. On Unix, SQLite follows links and keeps
/// the companion files next to the real file; on Windows, next to the link.
pub fn real_path(path: &Path) -> PathBuf {
    if cfg!(unix) { nostr_gateway_sys::filesystem::real_path(path) } else { path.to_owned() }
}

/// Appends a suffix to the last part of a path.
pub fn with_ending(path: &Path, ending: impl AsRef<OsStr>) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(ending);
    name.into()
}

/// The paths of a database file and its companions, without following links. The database comes last.
pub fn names(database: &Path) -> [PathBuf; 4] {
    let [log, memory, journal] = COMPANIONS.map(|ending| with_ending(database, ending));
    [log, memory, journal, database.to_owned()]
}

/// The paths that SQLite uses for a database file and its companions. The database comes last.
pub fn files(database: &Path) -> [PathBuf; 4] {
    names(&real_path(database))
}

/// The page size of an open database, in bytes.
pub(crate) fn page_size(connection: &Connection) -> rusqlite::Result<u64> {
    connection.query_row("PRAGMA page_size", [], |row| row.get::<_, u32>(0)).map(u64::from)
}

/// Size of a database and its write-ahead log, in bytes.
fn size(database: &Path) -> u64 {
    let [log, _, _, real] = files(database);
    [real, log].iter().filter_map(|file| fs::metadata(file).ok()).map(|found| found.len()).sum()
}

/// Size of the databases of a data directory in bytes, following links.
pub fn sizes(data_dir: &Path) -> u64 {
    DATABASES.iter().map(|name| size(&data_dir.join(name))).sum()
}

/// Deletes those of the files that exist. With [`files`], a link to the database remains, so that the next
/// database is created at its target.
///
/// # Errors
/// When a file cannot be deleted.
pub fn remove(files: [PathBuf; 4]) -> io::Result<()> {
    for file in files {
        match fs::remove_file(file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Whether a path leads to a file that SQLite may have open for a data directory, through any name, hard link
/// or symbolic link. On Windows locks belong to handles, so overlooking a hard link does no harm.
pub fn is_live(data_dir: &Path, path: &Path) -> bool {
    let Some(found) = identity(path) else { return false };
    let databases =
        DATABASES.iter().chain(&[REFUSALS]).flat_map(|name| files(&data_dir.join(name)));
    databases.filter_map(|file| identity(&file)).any(|live| live == found)
}

/// The SQLite VFS without locks.
const WITHOUT_LOCKS: &CStr = if cfg!(windows) { c"win32-none" } else { c"unix-none" };

/// Opens a private file to be filled from start to end. Uses no locks, because network shares often lack them
/// or have none that SQLite can use. Uses no journal on disk and does not sync, because an unfinished file is
/// useless.
///
/// # Errors
/// When it cannot be opened.
pub fn open_draft(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let draft = Connection::open_with_flags_and_vfs(path, flags, WITHOUT_LOCKS)?;
    // The copied database is in WAL mode at first, which needs locks and shared memory unless this is set.
    draft.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    draft.pragma_update(None, "journal_mode", "MEMORY")?;
    draft.pragma_update(None, "synchronous", "OFF")?;
    // Checking and filling indexes reads pages in any order, which is slow on a network share.
    draft.pragma_update(None, "cache_size", -16_000)?;
    Ok(draft)
}

/// Opens another program's database for reading. A finished backup is not in use and is read without locks,
/// which its file system may not support. A database in WAL mode may be in use and is read with locks.
///
/// # Errors
/// When it cannot be opened. An invalid database is detected only later.
pub fn open_foreign(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let backup = Connection::open_with_flags_and_vfs(path, flags, WITHOUT_LOCKS)?;
    // Fails for a database in WAL mode, which needs shared memory.
    if backup.query_row("PRAGMA schema_version", [], |_| Ok(())).is_ok() {
        return Ok(backup);
    }
    drop(backup);
    Connection::open_with_flags(path, flags)
}

/// Makes checkpoints of this connection durable. On macOS a plain `fsync` leaves data in the cache of the
/// drive, which may write it in any order: the log could be overwritten before its previous content is safe
/// in the database. Has no effect on other systems.
///
/// # Errors
/// When the connection fails.
pub fn flush_checkpoints(connection: &Connection) -> rusqlite::Result<()> {
    connection.pragma_update(None, "checkpoint_fullfsync", true)
}

/// Lets a connection prepare each statement once. By default, SQLite plans a statement again for every value that might
/// change its plan, such as a `LIMIT` or a column of an index. That costs more than most of our statements.
pub(crate) fn reuse_statements(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_prepared_statement_cache_capacity(64);
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rusqlite::StatementStatus;

    use super::*;

    #[test]
    fn new_values_do_not_prepare_a_statement_again() {
        let times_prepared_again = |connection: &Connection| {
            let mut statement = connection.prepare_cached("SELECT 1 LIMIT ?1").unwrap();
            for limit in 1..=3 {
                assert!(statement.exists([limit]).unwrap());
            }
            statement.get_status(StatementStatus::RePrepare)
        };
        assert_eq!(times_prepared_again(&Connection::open_in_memory().unwrap()), 3);

        let connection = Connection::open_in_memory().unwrap();
        reuse_statements(&connection).unwrap();
        assert_eq!(times_prepared_again(&connection), 0);
    }

    #[test]
    fn an_old_sqlite_is_rejected_with_instructions() {
        for version in [3_051_003, 3_052_000, 4_000_000, rusqlite::version_number()] {
            assert_eq!(check_version(version), Ok(()));
        }
        for (version, text) in [(3_051_002, "3.51.2"), (3_040_001, "3.40.1"), (3_049_000, "3.49.0")]
        {
            let refusal = check_version(version).unwrap_err();
            for part in [text, "SQLite 3.51.3 or newer", "LIBSQLITE3_SYS_USE_PKG_CONFIG"] {
                assert!(refusal.contains(part), "{refusal}");
            }
        }
    }

    fn open(path: &Path) -> Connection {
        let connection = Connection::open(path).unwrap();
        connection.pragma_update(None, "journal_mode", "WAL").unwrap();
        connection.execute_batch("CREATE TABLE IF NOT EXISTS t (x)").unwrap();
        connection
    }

    /// The data directory `data` with `gateway.db` as a link to a link to `disk/real.db`.
    #[cfg(unix)]
    fn linked() -> (tempfile::TempDir, PathBuf) {
        use std::os::unix::fs::symlink;
        let dir = tempfile::tempdir().unwrap();
        for folder in ["data", "disk"] {
            fs::create_dir(dir.path().join(folder)).unwrap();
        }
        symlink("../disk/link.db", dir.path().join("data/gateway.db")).unwrap();
        symlink(dir.path().join("disk/real.db"), dir.path().join("disk/link.db")).unwrap();
        let data = dir.path().join("data");
        (dir, data)
    }

    #[cfg(unix)]
    #[test]
    fn companion_paths_match_those_of_sqlite() {
        let (dir, data) = linked();
        let linked = data.join("gateway.db");
        let named = |path: &Path| path.canonicalize().unwrap();
        // Before the file exists, SQLite would create it at the end of the links.
        assert_eq!(named(real_path(&linked).parent().unwrap()), named(&dir.path().join("disk")));
        for path in [linked.clone(), dir.path().join("plain.db")] {
            let connection = open(&path);
            let [log, memory, _, real] = files(&path);
            assert_eq!(named(&log), named(&log_of(&connection)));
            assert_eq!(named(&real), named(&path));
            assert!(memory.exists());
            let length = |file: &Path| file.metadata().unwrap().len();
            assert!(length(&log) > 0 && length(&real) > 0);
            assert_eq!(size(&path), length(&log) + length(&real));
        }
        assert_eq!(sizes(&data), size(&linked));
        remove(files(&linked)).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("disk")).unwrap().count(), 1, "link.db");
        assert!(linked.is_symlink());
    }

    #[cfg(unix)]
    #[test]
    fn live_files_are_recognized_through_links() {
        let (dir, data) = linked();
        let connection = open(&data.join("gateway.db"));
        let real = dir.path().join("disk/real.db");
        fs::hard_link(&real, dir.path().join("hard.db")).unwrap();
        std::os::unix::fs::symlink("hard.db", dir.path().join("soft.db")).unwrap();
        for name in
            ["data/gateway.db", "disk/real.db", "disk/real.db-wal", "disk/real.db-shm", "soft.db"]
        {
            assert!(is_live(&data, &dir.path().join(name)), "{name}");
        }
        fs::copy(&real, dir.path().join("copy.db")).unwrap();
        for name in ["copy.db", "data", "absent"] {
            assert!(!is_live(&data, &dir.path().join(name)), "{name}");
        }
        drop(connection);
    }

    #[test]
    fn a_draft_needs_no_locks_and_creates_only_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let (source, path) = (open(&dir.path().join("source")), dir.path().join("draft"));
        fs::File::create(&path).unwrap();
        // Another connection locks the whole file, like an emulated `flock` on a network share.
        let locker = Connection::open(&path).unwrap();
        if cfg!(windows) {
            // There, the locker's own journal would remain, because an open one cannot be deleted.
            locker.pragma_update(None, "journal_mode", "MEMORY").unwrap();
        }
        locker.execute_batch("BEGIN EXCLUSIVE").unwrap();
        let mut draft = open_draft(&path).unwrap();
        rusqlite::backup::Backup::new(&source, &mut draft).unwrap().step(-1).unwrap();
        draft.pragma_update(None, "journal_mode", "MEMORY").unwrap();
        draft.execute_batch("CREATE TABLE more (x); INSERT INTO more VALUES (1)").unwrap();
        draft.close().unwrap();
        assert!(!with_ending(&path, "-wal").exists() && !with_ending(&path, "-journal").exists());
        let copied = open_foreign(&path).unwrap();
        let count = copied.query_row("SELECT count(*) FROM more", [], |row| row.get(0));
        assert_eq!(count, Ok(1));
        let mode = copied.query_row("PRAGMA journal_mode", [], |row| row.get(0));
        assert_eq!(mode, Ok("delete".to_owned()), "readable on read-only file systems");
    }

    #[test]
    fn a_database_in_use_is_read_including_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let writer = open(&path);
        writer.execute_batch("INSERT INTO t VALUES (1)").unwrap();
        let foreign = open_foreign(&path).unwrap();
        assert_eq!(foreign.query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(1));
    }
}
