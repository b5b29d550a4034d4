//! Cleans up after many removals: deletes authors without events and rebuilds the in-memory indexes, which
//! cannot remove single entries. The cost depends on what is still stored, so this waits until about half as
//! much was removed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::StoreError;
use parking_lot::Mutex;
use rusqlite::{Connection, params};

use super::{Maintenance, selection::Evictor};
use crate::{
    database::open,
    events::totals::{self, WHOLE_STORE},
    memory::{Rebuilding, topic_versions::ChangeTracker},
    replicas::decisions,
    write::{queue::WriteCommand, tombstones},
};

/// A cleanup needs at least this many removed events.
pub(crate) const MIN_REMOVED: u64 = 10_000;
/// Authors checked per step.
const AUTHORS: i64 = 2_000;
/// The newest author is never removed, because SQLite would give its id to the next one.
pub(crate) const AUTHORS_SQL: &str = "SELECT author, EXISTS (SELECT 1 FROM events \
     INDEXED BY events_by_author WHERE events.author = authors.author) FROM authors \
     WHERE author > ?1 AND author < (SELECT max(author) FROM authors) ORDER BY author LIMIT ?2";

/// Interval between checks of the number of tombstones, and of decisions for replicas.
const TOMBSTONE_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

impl Maintenance {
    pub(super) fn clean_up(&mut self) -> Result<(), StoreError> {
        let stored = totals::total(&self.database, WHOLE_STORE, |_| true)?.events;
        let mut removed = self.memory.removed();
        if self.tombstones_checked.is_none_or(|at| at.elapsed() >= TOMBSTONE_CHECK_INTERVAL) {
            self.writes.backpressure.release();
            tombstones::trim(&self.database, &self.writes)?;
            decisions::trim(&self.database, &self.writes, decisions::MAX_PER_GROUP)?;
            self.tombstones_checked = Some(Instant::now());
            // Also count removals of earlier runs: there are at most as many authors as events.
            let count = "SELECT count(*) FROM authors";
            let authors: i64 = self.database.query_row(count, [], |row| row.get(0))?;
            removed = removed.max(authors.unsigned_abs().saturating_sub(stored));
        }
        if removed < stored / 2 + MIN_REMOVED {
            return Ok(());
        }
        let authors = self.remove_unused_authors()?;
        self.writes.backpressure.release();
        self.rebuild_memory(stored)?;
        tracing::debug!(authors, "cleaned up after removed events");
        Ok(())
    }

    fn remove_unused_authors(&self) -> Result<u64, StoreError> {
        let mut statement = self.database.prepare_cached(AUTHORS_SQL)?;
        let (mut reached, mut removed) = (0, 0);
        while !self.is_stopped() {
            let seen: Vec<(i64, bool)> = statement
                .query_map([reached, AUTHORS], |row| Ok((row.get(0)?, row.get(1)?)))?
                .collect::<rusqlite::Result<_>>()?;
            let Some((last, _)) = seen.last() else { break };
            reached = *last;
            let unused: Vec<i64> =
                seen.iter().filter(|(_, is_used)| !is_used).map(|(author, _)| *author).collect();
            if unused.is_empty() {
                self.writes.backpressure.release();
                continue;
            }
            self.writes.backpressure.removing(unused.len());
            // Check again, because events may have been stored meanwhile.
            let remove = move |connection: &Connection, changed: &ChangeTracker| {
                let mut delete = connection.prepare_cached(
                    "DELETE FROM authors WHERE author = ?1 AND NOT EXISTS (SELECT 1 FROM events \
                     INDEXED BY events_by_author WHERE events.author = ?1)",
                )?;
                let mut removed = 0;
                for author in &unused {
                    removed += delete.execute(params![author])? as u64;
                }
                changed.authors_removed.set(true);
                Ok(removed)
            };
            let started = Instant::now();
            removed +=
                self.writes.send_and_wait(|answer| WriteCommand::Run(Box::new(remove), answer))?;
            self.pause_after(started.elapsed());
        }
        Ok(removed)
    }

    fn rebuild_memory(&self, stored: u64) -> Result<(), StoreError> {
        // The writer starts the rebuild. Everything that it committed before is then in the database, and it
        // adds later events itself.
        let started: Arc<Mutex<Option<Rebuilding>>> = Arc::default();
        let (begin, memory) = (started.clone(), self.memory.clone());
        let begin = move |_: &Connection, _: &ChangeTracker| {
            let mut started = begin.lock();
            *started = Some(memory.begin_rebuild(stored));
            Ok(0)
        };
        self.writes.send_and_wait(|answer| WriteCommand::Run(Box::new(begin), answer))?;
        let started = started.lock().take();
        if let Some(rebuilding) = started {
            let connection = open::reader(&self.data_dir.join("gateway.db"))?;
            self.memory.load(&connection, &rebuilding, || self.is_stopped())?;
        }
        Ok(())
    }
}
