//! Appends log entries for events that are no longer hidden or kept back, because streams have skipped them.

use nostr_gateway_pipeline::{Audience, LocalReason, LogEntry};
use rusqlite::{Connection, OptionalExtension};

use super::Committer;
use crate::{
    events::{audience, event_rows, hidden},
    query::{self, SHOWN_AGAIN},
    sending::streams,
};

impl Committer<'_> {
    /// Logs the events that the last command has shown again.
    pub(super) fn log_shown_again(
        &mut self,
        connection: &Connection,
        entries: &mut Vec<LogEntry>,
    ) -> rusqlite::Result<()> {
        let rows = hidden::shown_again(connection, self.changed.ended_hides.take())?;
        // A stream that starts later finds the first entries shown.
        if rows.is_empty() || !streams::any(connection)? {
            return Ok(());
        }
        for row in rows {
            let audience = audience::of_row(connection, row).optional()?;
            if !matches!(audience, Some(Audience::Public | Audience::Local(LocalReason::Mirrored)))
            {
                continue;
            }
            let origin = format!("{SHOWN_AGAIN}{}", event_rows::origin_of(connection, row)?);
            let seq = self.append_join(connection, row, None, &origin)?;
            // The event may be damaged, and must not keep the others hidden.
            entries.extend(query::log_at(connection, seq).ok().flatten());
        }
        Ok(())
    }
}
