//! Follows the event log, for consumers that work in batches.

use std::time::Duration;

use tokio::time::sleep;

use crate::{EventReader, LogEntry, Seq};

const PAGE: usize = 500;
/// Entries of this time share a batch. It is short, so that they are still in memory.
const BATCH_DELAY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub struct LogTail<'r> {
    reader: &'r dyn EventReader,
    /// The log is read up to here.
    pub cursor: Seq,
}

impl<'r> LogTail<'r> {
    /// Starts at the head.
    pub fn new(reader: &'r dyn EventReader) -> Self {
        let cursor = *reader.head().borrow();
        Self { reader, cursor }
    }

    /// Waits for the next entries; forever once the store is closed. Safe to cancel.
    pub async fn read(&mut self) -> Vec<LogEntry> {
        let mut head = self.reader.head();
        if head.wait_for(|head| *head > self.cursor).await.is_err() {
            std::future::pending::<()>().await;
        }
        let newest = *head.borrow();
        if newest - self.cursor < PAGE as Seq {
            sleep(BATCH_DELAY).await;
        }
        let entries = loop {
            if let Some(entries) = self.reader.recent_log_after(self.cursor) {
                break entries;
            }
            match self.reader.log_after(self.cursor, PAGE).await {
                Ok(entries) => break entries,
                Err(error) => tracing::debug!(%error, "cannot read the event log; retrying"),
            }
            sleep(RETRY_DELAY).await;
        };
        self.cursor = entries.last().map_or(newest, |entry| entry.seq);
        entries
    }
}
