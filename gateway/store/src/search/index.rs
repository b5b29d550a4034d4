//! The search index: the file `search.db` next to the database.
//!
//! It contains the positions of words (contentless FTS5) and the names of profiles, so it can be rebuilt from
//! the database at any time. It is divided into [parts](super::layout). So the cost of merging does not grow
//! with the store, and parts that retention has emptied are dropped as a whole.

use std::{io, path::Path, time::Duration};

use nostr_gateway_pipeline::{LogEntry, Seq};
use nostr_gateway_protocol::Event;
use rusqlite::{Connection, OpenFlags, OptionalExtension, params};

use super::{
    extract::{self, MAX_TEXT, Text},
    layout::{self, PROFILE_MARK, part_of},
};
use crate::{
    database::{damage::is_corruption, sqlite},
    events::event_rows::RowPosition,
};

/// Increased when the indexed words or their storage change; older files are then rebuilt.
const FORMAT: i64 = 3;
/// From this many entries at a time, merging is postponed until there is less to do, because it is a third of
/// the work. A part then has one segment per transaction, and looking up a word in each takes microseconds.
pub(super) const BULK: usize = 2_048;
/// Pages of 4 KiB written by one merge step of an old part, in a few hundredths of a second.
const STEP: u32 = 500;

/// The only writer of the index.
pub(super) struct Index {
    connection: Connection,
    cursor: Seq,
    newest_part: Option<i64>,
    /// Whether new entries are merged at once, and the setting of the newest part.
    merges: bool,
    applied_merges: Option<bool>,
    text: Text,
}

impl Index {
    /// Opens the file. Creates a new one if there is none, if it has another format or belongs to another
    /// database (`instance` differs), or if it is ahead of the database (`head`).
    pub fn open(path: &Path, instance: i64, head: Seq) -> rusqlite::Result<Self> {
        match Self::open_existing(path, instance, head) {
            Ok(Some(index)) => return Ok(index),
            Ok(None) => {}
            Err(error) if is_corruption(&error) => {
                tracing::warn!(%error, "search index damaged; rebuilding it");
            }
            Err(error) => return Err(error),
        }
        remove_file(path)
            .map_err(|error| rusqlite::Error::ToSqlConversionFailure(Box::new(error)))?;
        let connection = connect(path)?;
        connection.execute_batch(&format!(
            "BEGIN; \
             CREATE TABLE state (name TEXT PRIMARY KEY, value INTEGER NOT NULL) \
                 STRICT, WITHOUT ROWID; \
             INSERT INTO state VALUES ('cursor', 0), ('instance', {instance}); \
             CREATE TABLE parts (part INTEGER PRIMARY KEY, merged INTEGER NOT NULL, \
                 newest INTEGER NOT NULL) STRICT; \
             CREATE TABLE times (row INTEGER PRIMARY KEY, created_at INTEGER NOT NULL) STRICT; \
             CREATE TABLE profiles (row INTEGER PRIMARY KEY, author BLOB NOT NULL, \
                 names TEXT NOT NULL, addresses TEXT NOT NULL) STRICT; \
             PRAGMA user_version = {FORMAT}; \
             COMMIT;"
        ))?;
        Ok(Self::new(connection, 0))
    }

    fn new(connection: Connection, cursor: Seq) -> Self {
        Self {
            connection,
            cursor,
            newest_part: None,
            merges: true,
            applied_merges: None,
            text: Text::default(),
        }
    }

    fn open_existing(path: &Path, instance: i64, head: Seq) -> rusqlite::Result<Option<Self>> {
        if !path.exists() {
            return Ok(None);
        }
        let connection = connect(path)?;
        let format: i64 = connection.query_row("PRAGMA user_version", [], |row| row.get(0))?;
        if format != FORMAT {
            return Ok(None);
        }
        let state = |name: &str| -> rusqlite::Result<Option<i64>> {
            connection
                .query_row("SELECT value FROM state WHERE name = ?1", [name], |row| row.get(0))
                .optional()
        };
        let (cursor, of) = (state("cursor")?, state("instance")?);
        let cursor = cursor.map(i64::cast_unsigned).filter(|cursor| *cursor <= head);
        Ok(match cursor {
            Some(cursor) if of == Some(instance) => Some(Self::new(connection, cursor)),
            _ => None,
        })
    }

    /// All log entries up to this position are indexed.
    pub fn cursor(&self) -> Seq {
        self.cursor
    }

    /// Indexes log entries in order, up to the position `until`. Entries of a burst are merged after it.
    pub fn add(
        &mut self,
        entries: &[LogEntry],
        until: Seq,
        is_flood: bool,
    ) -> rusqlite::Result<()> {
        self.merges = !is_flood;
        self.connection.execute_batch("BEGIN IMMEDIATE")?;
        let added = self.add_all(entries, until);
        self.end(added)?;
        self.cursor = until;
        Ok(())
    }

    fn add_all(&mut self, entries: &[LogEntry], until: Seq) -> rusqlite::Result<()> {
        let is_new = |entry: &&LogEntry| entry.is_first() && extract::is_indexed(entry.event.kind);
        let with_position = |entry: &LogEntry| RowPosition {
            created_at: layout::time(entry.event.created_at),
            row: entry.seq.cast_signed(),
        };
        let mut events =
            Vec::from_iter(entries.iter().filter(is_new).map(|e| (with_position(e), &*e.event)));

        // FTS5 begins a new segment whenever a key is lower than the one before.
        events.sort_unstable_by_key(|(position, _)| (part_of(position.row), *position));
        for of_part in events.chunk_by(|(a, _), (b, _)| part_of(a.row) == part_of(b.row)) {
            self.add_to_part(of_part)?;
        }

        self.connection
            .prepare_cached("UPDATE state SET value = ?1 WHERE name = 'cursor'")?
            .execute([until.cast_signed()])?;
        Ok(())
    }

    /// Adds events of one part, oldest first.
    fn add_to_part(&mut self, events: &[(RowPosition, &Event)]) -> rusqlite::Result<()> {
        let Some((newest, _)) = events.last() else { return Ok(()) };
        let part = part_of(newest.row);
        if self.newest_part != Some(part) {
            self.begin_part(part)?;
        }
        if self.applied_merges != Some(self.merges) {
            self.configure_merging(part)?;
        }

        let Self { connection, text, .. } = self;
        let mut add_words = connection
            .prepare_cached(&format!("INSERT INTO part_{part} (rowid, words) VALUES (?1, ?2)"))?;
        let mut add_time = connection.prepare_cached("INSERT INTO times VALUES (?1, ?2)")?;
        for (position, event) in events {
            text.read(event, MAX_TEXT);
            if text.words.is_empty() {
                continue;
            }
            if let Some(profile) = &text.profile {
                connection
                    .prepare_cached("INSERT INTO profiles VALUES (?1, ?2, ?3, ?4)")?
                    .execute((position.row, event.pubkey.0, &profile.names, &profile.addresses))?;
                let marked = text.words.split_inclusive(' ').flat_map(|word| [PROFILE_MARK, word]);
                text.words = marked.collect();
            }
            add_words.execute(params![layout::key(part, *position), text.words])?;
            add_time.execute([position.row, position.created_at])?;
        }

        connection
            .prepare_cached("UPDATE parts SET newest = ?2 WHERE part = ?1 AND newest < ?2")?
            .execute([part, newest.created_at])?;
        Ok(())
    }

    fn begin_part(&mut self, part: i64) -> rusqlite::Result<()> {
        // Restore normal merging, which later removals rely on. The process may restart after a burst.
        if let Some(before) = self.newest_part
            && self.applied_merges != Some(true)
        {
            self.write_merge_settings(before, true)?;
        }
        // The words are already normalized (`protocol/search_words.rs`); the tokenizer splits at spaces.
        // Positions are stored (detail=full, the default), because phrases need them.
        self.connection.execute_batch(&format!(
            "CREATE VIRTUAL TABLE IF NOT EXISTS part_{part} USING fts5 (words, content='', \
             contentless_delete=1, tokenize=ascii); \
             INSERT OR IGNORE INTO parts (part, merged, newest) VALUES ({part}, 0, 0);"
        ))?;
        self.newest_part = Some(part);
        self.applied_merges = None;
        Ok(())
    }

    /// Configures merging: from how many segments on one level they are merged gradually (0: never), and from
    /// how many all at once. The first value of each pair below is FTS5's default. With it, the next
    /// transaction merges the segments of a burst.
    fn configure_merging(&mut self, part: i64) -> rusqlite::Result<()> {
        self.write_merge_settings(part, self.merges)?;
        self.applied_merges = Some(self.merges);
        Ok(())
    }

    fn write_merge_settings(&self, part: i64, merges: bool) -> rusqlite::Result<()> {
        let (little, all) = if merges { (4, 16) } else { (0, 64) };
        self.connection.execute_batch(&format!(
            "INSERT INTO part_{part} (part_{part}, rank) VALUES ('automerge', {little}); \
             INSERT INTO part_{part} (part_{part}, rank) VALUES ('crisismerge', {all});"
        ))
    }

    /// Removes rows. This is synced to disk on return, because the database then deletes its record of them.
    pub fn remove(&mut self, rows: &[i64]) -> rusqlite::Result<()> {
        self.synced(|index| {
            index.connection.execute_batch("BEGIN IMMEDIATE")?;
            let removed = index.remove_all(rows);
            index.end(removed)
        })
    }

    /// Runs `work` with synced commits, which also sync all earlier commits.
    fn synced<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        self.connection.pragma_update(None, "synchronous", "FULL")?;
        let done = work(self);
        self.connection.pragma_update(None, "synchronous", "NORMAL")?;
        done
    }

    fn remove_all(&self, rows: &[i64]) -> rusqlite::Result<()> {
        let connection = &self.connection;
        let mut time_of =
            connection.prepare_cached("SELECT created_at FROM times WHERE row = ?1")?;
        for &row in rows {
            let Some(created_at) = time_of.query_row([row], |found| found.get(0)).optional()?
            else {
                continue;
            };
            let part = part_of(row);
            connection
                .prepare_cached(&format!("DELETE FROM part_{part} WHERE rowid = ?1"))?
                .execute([layout::key(part, RowPosition { created_at, row })])?;
            connection.prepare_cached("DELETE FROM times WHERE row = ?1")?.execute([row])?;
            connection.prepare_cached("DELETE FROM profiles WHERE row = ?1")?.execute([row])?;
        }
        Ok(())
    }

    /// Commits, or rolls back after an error.
    fn end<T>(&mut self, result: rusqlite::Result<T>) -> rusqlite::Result<T> {
        match result {
            Ok(value) => self.connection.execute_batch("COMMIT").map(|()| value),
            Err(error) => {
                // The merge settings were rolled back, too.
                self.applied_merges = None;
                // Ignore a failed rollback and return the original error.
                let _ = self.connection.execute_batch("ROLLBACK");
                Err(error)
            }
        }
    }

    /// Runs one merge step on the oldest unmerged part that gets no more entries, and drops the part if it is
    /// empty. Returns whether there was such a part; there may then be more to do.
    pub fn merge_step(&mut self) -> rusqlite::Result<bool> {
        let now = part_of(self.cursor.cast_signed());
        let part: Option<i64> = self
            .connection
            .prepare_cached(
                "SELECT part FROM parts WHERE part < ?1 AND merged = 0 ORDER BY part LIMIT 1",
            )?
            .query_row([now], |row| row.get(0))
            .optional()?;
        let Some(part) = part else { return Ok(false) };
        self.connection.execute_batch("BEGIN IMMEDIATE")?;
        let merged = self.merge_some(part);
        if self.end(merged)? {
            self.drop_if_empty(part)?;
        }
        Ok(true)
    }

    /// Returns whether nothing is left to merge.
    fn merge_some(&self, part: i64) -> rusqlite::Result<bool> {
        let before = self.connection.total_changes();
        // The negative number merges the whole part into one segment, in steps. Each step continues the
        // previous one.
        self.connection.execute_batch(&format!(
            "INSERT INTO part_{part} (part_{part}, rank) VALUES ('merge', -{STEP})"
        ))?;
        // According to the FTS5 documentation, a step without work changes fewer than two rows.
        let is_merged = self.connection.total_changes() - before < 2;
        if is_merged {
            self.connection
                .prepare_cached("UPDATE parts SET merged = 1 WHERE part = ?1")?
                .execute([part])?;
        }
        Ok(is_merged)
    }

    /// Drops the parts that retention has emptied.
    pub fn drop_empty(&mut self) -> rusqlite::Result<()> {
        let now = part_of(self.cursor.cast_signed());
        let parts: Vec<i64> = self
            .connection
            .prepare_cached("SELECT part FROM parts WHERE part < ?1")?
            .query_map([now], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        for part in parts {
            self.drop_if_empty(part)?;
        }
        Ok(())
    }

    fn drop_if_empty(&mut self, part: i64) -> rusqlite::Result<()> {
        // The shadow table with one row per document, as documented in the file format of FTS5.
        let sql = format!("SELECT 1 FROM part_{part}_docsize LIMIT 1");
        if self.connection.prepare(&sql)?.exists([])? {
            return Ok(());
        }
        self.connection.flush_prepared_statement_cache();
        self.connection.execute_batch(&format!(
            "BEGIN IMMEDIATE; DROP TABLE part_{part}; \
             DELETE FROM parts WHERE part = {part}; COMMIT;"
        ))?;
        self.newest_part = None;
        Ok(())
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_CREATE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    connection.busy_timeout(Duration::from_secs(5))?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    // Synced at checkpoints, not at each commit: after a power failure the index may be older, but its cursor
    // matches. Removals are synced at once ([`Index::remove`]).
    connection.pragma_update(None, "synchronous", "NORMAL")?;
    sqlite::flush_checkpoints(&connection)?;
    connection.pragma_update(None, "cache_size", -4_000)?;
    connection.pragma_update(None, "wal_autocheckpoint", 1_000)?;
    connection.pragma_update(None, "journal_size_limit", 4 << 20)?;
    sqlite::reuse_statements(&connection)?;
    Ok(connection)
}

/// Opens a read-only connection.
pub(super) fn reader(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    connection.busy_timeout(Duration::from_secs(1))?;
    connection.pragma_update(None, "query_only", true)?;
    connection.pragma_update(None, "cache_size", -1_000)?;
    sqlite::reuse_statements(&connection)?;
    Ok(connection)
}

/// Deletes the file and its companions.
pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    sqlite::remove(sqlite::files(path))
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::{Audience, Reach};
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    /// The database deletes its record of removed rows once the index has removed them.
    #[test]
    fn removals_are_synced_and_additions_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = Index::open(&dir.path().join("search.db"), 1, 0).unwrap();
        let synchronous = |index: &Index| -> i64 {
            index.connection.query_row("PRAGMA synchronous", [], |row| row.get(0)).unwrap()
        };
        const NORMAL: i64 = 1;
        const FULL: i64 = 2;
        assert_eq!(synchronous(&index), NORMAL);
        let seen = index.synced(|index| Ok(synchronous(index))).unwrap();
        assert_eq!((seen, synchronous(&index)), (FULL, NORMAL));
        let failed: rusqlite::Result<()> = index.synced(|_| Err(rusqlite::Error::InvalidQuery));
        assert!(failed.is_err());
        assert_eq!(synchronous(&index), NORMAL);
        index.remove(&[1, 2]).unwrap();
        assert_eq!(synchronous(&index), NORMAL);
    }

    #[test]
    fn an_index_of_an_earlier_format_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Index::open(&dir.path().join("search.db"), 1, 3).unwrap();
        open().add(&entries(1, 3, "old"), 3, false).unwrap();
        assert_eq!(open().cursor(), 3);
        open().connection.pragma_update(None, "user_version", FORMAT - 1).unwrap();
        assert_eq!(open().cursor(), 0);
    }

    #[test]
    fn a_burst_is_merged_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = Index::open(&dir.path().join("search.db"), 1, 0).unwrap();
        let event =
            nostr_gateway_protocol::test_events::Author::new(1).verified(1, 1, &[], "a few words");
        let add = |index: &mut Index, count: usize| {
            let first = index.cursor() + 1;
            let until = first + count as u64 - 1;
            let entry = |seq| LogEntry {
                seq,
                event: event.shared().clone(),
                topic: None,
                reach: Reach::first(Audience::Public),
                origin: "client".into(),
            };
            index
                .add(&(first..=until).map(entry).collect::<Vec<_>>(), until, count >= BULK)
                .unwrap();
        };
        let query_number = |index: &Index, sql: &str| -> i64 {
            index.connection.query_row(sql, [], |row| row.get(0)).unwrap()
        };
        // Page ids as documented in FTS5's file format.
        let segments = "SELECT count(DISTINCT id >> 37) FROM part_0_data WHERE id >> 37 > 0";
        let found = "SELECT count(*) FROM part_0 WHERE part_0 MATCH 'words'";
        add(&mut index, 10);
        for _ in 0..20 {
            add(&mut index, BULK);
        }
        assert_eq!(query_number(&index, segments), 21);
        assert_eq!(query_number(&index, found), 10 + 20 * BULK as i64);
        add(&mut index, 10);
        assert!(query_number(&index, segments) <= 4, "{}", query_number(&index, segments));
        assert_eq!(query_number(&index, found), 20 + 20 * BULK as i64);
    }

    fn entries(first: Seq, count: u64, words: &str) -> Vec<LogEntry> {
        let author = Author::new(1);
        let entry = |seq: Seq| LogEntry {
            seq,
            event: author.verified(seq, 1, &[], &format!("{words} n{seq}")).shared().clone(),
            topic: None,
            reach: Reach::first(Audience::Public),
            origin: "client".into(),
        };
        (first..first + count).map(entry).collect()
    }

    fn number(index: &Index, sql: &str) -> i64 {
        index.connection.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn segments_of_a_burst_are_merged_in_steps_between_events() {
        let dir = tempfile::tempdir().unwrap();
        let mut index = Index::open(&dir.path().join("search.db"), 1, 0).unwrap();
        let words: String = (0..60).map(|n| format!("word{n} ")).collect();
        let mut next = 1;
        for _ in 0..3 {
            let batch = entries(next, BULK as u64, &words);
            next += batch.len() as u64;
            index.add(&batch, next - 1, true).unwrap();
        }
        let automerge = "SELECT v FROM part_0_config WHERE k = 'automerge'";
        let segments = "SELECT count(DISTINCT segid) FROM part_0_idx";
        assert_eq!(number(&index, automerge), 0);
        assert!(number(&index, segments) >= 3);
        assert!(!index.merge_step().unwrap(), "new entries still go to this part");

        // Start the next part.
        let later: Seq = 1 << layout::PART_BITS;
        index.add(&entries(later, 3, "later"), later + 2, false).unwrap();
        assert_eq!(number(&index, automerge), 4);
        let mut steps = 0;
        while index.merge_step().unwrap() {
            steps += 1;
            let at = later + 10 * steps;
            index.add(&entries(at, 1, "meanwhile"), at, false).unwrap();
            assert!(steps < 1_000);
        }
        assert!(steps >= 2, "{steps}");
        assert_eq!(number(&index, segments), 1);
        assert_eq!(number(&index, "SELECT merged FROM parts WHERE part = 0"), 1);
        let found = "SELECT count(*) FROM part_0 WHERE part_0 MATCH 'n100 OR n5000'";
        assert_eq!(number(&index, found), 2);
    }
}
