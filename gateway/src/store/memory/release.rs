//! Releases memory after a burst of events.

use rusqlite::Connection;

use crate::allocator;

/// Empties the page cache of a connection and returns free memory of this process to the system. Takes
/// milliseconds; pages are read again when needed.
pub(in crate::store) fn release_memory(connection: &Connection) {
    if let Err(error) = connection.execute_batch("PRAGMA shrink_memory") {
        tracing::debug!(%error, "cannot shrink the page cache");
    }
    allocator::release_now();
}

#[cfg(test)]
mod tests {
    #![allow(unsafe_code, reason = "the only way to read the size of a cache")]

    use rusqlite::ffi;

    use super::*;

    fn cached(connection: &Connection) -> i32 {
        let (mut now, mut max) = (0, 0);
        // SAFETY: the connection is open, and both pointers refer to local variables.
        let code = unsafe {
            let (handle, what) = (connection.handle(), ffi::SQLITE_DBSTATUS_CACHE_USED);
            ffi::sqlite3_db_status(handle, what, &mut now, &mut max, 0)
        };
        assert_eq!(code, ffi::SQLITE_OK);
        now
    }

    #[test]
    fn shrinking_the_page_cache_loses_no_data() {
        let dir = tempfile::tempdir().unwrap();
        let connection = Connection::open(dir.path().join("db")).unwrap();
        connection.pragma_update(None, "cache_size", -16_000).unwrap();
        connection
            .execute_batch("CREATE TABLE t (x); INSERT INTO t VALUES (zeroblob(8000000))")
            .unwrap();
        assert!(cached(&connection) > 4_000_000, "{}", cached(&connection));
        release_memory(&connection);
        assert!(cached(&connection) < 200_000, "{}", cached(&connection));
        let sum = "SELECT length(x) FROM t";
        assert_eq!(connection.query_row(sum, [], |row| row.get::<_, i64>(0)), Ok(8_000_000));
    }
}
