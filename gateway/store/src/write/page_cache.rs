//! The writer's page cache: small as a rule, large while commits are, and empty when nothing is written.

use std::time::{Duration, Instant};

use nostr_gateway_sys::allocator;
use rusqlite::Connection;

/// For pages that consecutive commits change. The kernel caches the others.
const USUAL_KIB: i64 = 4_000;
/// For commits of more than [`LARGE_GROUP`] commands, as in an import. In a large store, their pages would spill.
const LARGE_KIB: i64 = 32_000;
const LARGE_GROUP: usize = 1_024;
/// A commit may hold this much in changed pages, because those that spill to the log are often written twice.
const SPILL_KIB: i64 = 8_000;
/// Memory is released after this many commands, and this long without any. A large cache is also released this long
/// after the last large commit.
const RELEASE_AFTER_WRITES: usize = 4_096;
const RELEASE_DELAY: Duration = Duration::from_secs(2);

/// Adapts the size of the cache to the commits.
#[derive(Default)]
pub(crate) struct PageCache {
    /// Commands since the last release.
    writes: usize,
    /// The time of the last large commit, while the cache is large.
    large_at: Option<Instant>,
}

impl PageCache {
    /// Gives a new connection the usual sizes.
    pub fn configure(connection: &Connection) -> rusqlite::Result<()> {
        connection.pragma_update(None, "cache_size", -USUAL_KIB)?;
        connection.pragma_update(None, "cache_spill", -SPILL_KIB)
    }

    /// Notes a commit of this many commands.
    pub(super) fn committed(&mut self, connection: &Connection, commands: usize, now: Instant) {
        self.writes += commands;
        if commands > LARGE_GROUP {
            if self.large_at.replace(now).is_none() {
                resize(connection, LARGE_KIB);
            }
        } else if self.large_at.is_some_and(|at| now >= at + RELEASE_DELAY) {
            self.release(connection);
        }
    }

    /// After how long without a command to call [`Self::release`], if that is worthwhile.
    pub(super) fn release_delay(&self) -> Option<Duration> {
        (self.large_at.is_some() || self.writes >= RELEASE_AFTER_WRITES).then_some(RELEASE_DELAY)
    }

    /// Empties the cache and returns free memory of this process to the system. Takes milliseconds; pages are
    /// read again when needed.
    pub(super) fn release(&mut self, connection: &Connection) {
        if std::mem::take(self).large_at.is_some() {
            resize(connection, USUAL_KIB);
        }
        if let Err(error) = connection.execute_batch("PRAGMA shrink_memory") {
            tracing::debug!(%error, "cannot shrink the page cache");
        }
        allocator::release_now();
    }
}

fn resize(connection: &Connection, kib: i64) {
    if let Err(error) = connection.pragma_update(None, "cache_size", -kib) {
        tracing::debug!(%error, "cannot resize the page cache");
    }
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
    fn the_cache_is_large_only_while_commits_are() {
        let dir = tempfile::tempdir().unwrap();
        let connection = Connection::open(dir.path().join("db")).unwrap();
        PageCache::configure(&connection).unwrap();
        connection
            .execute_batch("CREATE TABLE t (x); INSERT INTO t VALUES (zeroblob(20000000))")
            .unwrap();
        let cached_after_a_commit = || {
            connection.execute("UPDATE t SET x = randomblob(20000000)", []).unwrap();
            cached(&connection)
        };
        let (mut cache, now) = (PageCache::default(), Instant::now());
        cache.committed(&connection, LARGE_GROUP, now);
        assert_eq!(cache.release_delay(), None);
        assert!(cached_after_a_commit() < 10_000_000);

        cache.committed(&connection, LARGE_GROUP + 1, now);
        assert_eq!(cache.release_delay(), Some(RELEASE_DELAY));
        assert!(cached_after_a_commit() > 20_000_000);

        cache.release(&connection);
        assert_eq!(cache.release_delay(), None);
        assert!(cached(&connection) < 200_000);
        assert!(cached_after_a_commit() < 10_000_000);

        // Small commits do not keep it large.
        cache.committed(&connection, LARGE_GROUP + 1, now);
        cache.committed(&connection, 1, now + RELEASE_DELAY / 2);
        assert!(cached_after_a_commit() > 20_000_000);
        cache.committed(&connection, 1, now + RELEASE_DELAY);
        assert!(cached_after_a_commit() < 10_000_000);
    }
}
