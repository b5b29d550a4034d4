//! The time at which the last event of each origin was stored, for the metrics.
//!
//! Each commit saves it in the table `state`, on the page that it changes anyway. So the time survives a
//! crash, and the removal of the event.

use nostr_gateway_pipeline::{
    Origin, Write,
    metrics::{Metrics, OriginLabels},
};
use nostr_gateway_protocol::kinds;
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension};

const SAVE: &str = "INSERT OR REPLACE INTO state (name, value) VALUES ('last_event_' || ?1, ?2)";
const LOAD: &str = "SELECT value FROM state WHERE name = 'last_event_' || ?1";

/// The origins of the new events of one commit, and its time.
#[derive(Default)]
pub(crate) struct LastEvents {
    origins: Vec<&'static str>,
    at: i64,
}

impl LastEvents {
    /// Sets the metrics to the saved times; 0 for an origin without one.
    pub fn load(connection: &Connection, metrics: &Metrics) -> rusqlite::Result<()> {
        for origin in Origin::KINDS {
            let at = connection.query_row(LOAD, [origin], |row| row.get(0)).optional()?;
            metrics.last_event.get_or_create(&OriginLabels { origin }).set(at.unwrap_or(0));
        }
        Ok(())
    }

    /// Records a new event, unless its time would tell when a private message came.
    pub fn add(&mut self, write: &Write) {
        let (event, origin) = (&write.event, write.origin.kind());
        let is_secret = write.placement.audience.is_private()
            || kinds::is_confidential(event.kind)
            || kinds::deletes_confidential(event);
        if !is_secret && !self.origins.contains(&origin) {
            self.origins.push(origin);
        }
    }

    /// Saves the time as part of the transaction.
    pub fn save(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        self.at = unix_now().cast_signed();
        for origin in &self.origins {
            connection.prepare_cached(SAVE)?.execute((origin, self.at))?;
        }
        Ok(())
    }

    /// Updates the metrics after the commit.
    pub fn publish(&self, metrics: &Metrics) {
        for origin in &self.origins {
            metrics.last_event.get_or_create(&OriginLabels { origin }).set(self.at);
        }
    }
}
