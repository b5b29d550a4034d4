//! Reads the event log: one entry, one page, or all new entries as they come.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};

use crate::{EventReader, LogEntry, Seq, StoreError};

const PAGE: usize = 500;
/// How long to wait for more entries to join a batch. Short, so that the entries are still in memory afterwards.
const BATCH_DELAY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The next entries of the log.
pub struct LogPage {
    /// Oldest first. Those of removed events are left out.
    pub entries: Vec<LogEntry>,
    /// The cursor after this page.
    pub end: Seq,
}

impl LogPage {
    /// Reads what follows `cursor`: from memory if it is still there, and otherwise up to `max` entries from the
    /// database. `head` must have been read before the call.
    pub async fn read(
        reader: &dyn EventReader,
        cursor: Seq,
        head: Seq,
        max: usize,
    ) -> Result<Self, StoreError> {
        let entries = match reader.recent_log_after(cursor) {
            Some(entries) => entries,
            None => reader.log_after(cursor, max).await?,
        };
        // Without entries, all events up to the head were removed again.
        let end = entries.last().map_or(head.max(cursor), |last| last.seq);
        Ok(Self { entries, end })
    }
}

impl LogEntry {
    /// Reads one entry from the database; `None` if its event was removed.
    pub async fn read(reader: &dyn EventReader, seq: Seq) -> Result<Option<Self>, StoreError> {
        let next = reader.log_after(seq - 1, 1).await?.pop();
        Ok(next.filter(|entry| entry.seq == seq))
    }
}

/// Follows the log, for consumers that work in batches and have no use for errors.
pub struct LogTail<'r> {
    reader: &'r dyn EventReader,
    /// A read waits until this is beyond the cursor.
    head: watch::Receiver<Seq>,
    /// Whether `head` moves with each commit, so that a read must wait for a batch itself.
    collects_batch: bool,
    /// The log is read up to here.
    pub cursor: Seq,
}

impl<'r> LogTail<'r> {
    /// Starts at the head.
    pub fn new(reader: &'r dyn EventReader) -> Self {
        Self { collects_batch: true, ..Self::following(reader, reader.head()) }
    }

    /// Starts at the head, and reads whenever `head` has moved. That may lag behind the log, to form batches.
    pub fn following(reader: &'r dyn EventReader, head: watch::Receiver<Seq>) -> Self {
        let cursor = *reader.head().borrow();
        Self { reader, head, collects_batch: false, cursor }
    }

    /// Waits for the next entries; forever once the store is closed. Safe to cancel.
    pub async fn read(&mut self) -> Vec<LogEntry> {
        if self.head.wait_for(|head| *head > self.cursor).await.is_err() {
            std::future::pending::<()>().await;
        }
        let newest = *self.head.borrow();
        if self.collects_batch && newest - self.cursor < PAGE as Seq {
            sleep(BATCH_DELAY).await;
        }
        loop {
            match LogPage::read(self.reader, self.cursor, newest, PAGE).await {
                Ok(page) => {
                    self.cursor = page.end;
                    return page.entries;
                }
                Err(error) => tracing::debug!(%error, "cannot read the event log; retrying"),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
