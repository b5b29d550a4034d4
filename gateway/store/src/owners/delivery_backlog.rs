//! Sums up the deliveries that have not succeeded, and retries or dismisses the failed ones.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{StoreError, problems::Resolution};
use nostr_gateway_protocol::{EventId, PublicKey};
use rusqlite::{Connection, Row};

use super::deliveries::{self, Channel, Destination};
use crate::{Store, waiting::IS_STORED};

/// The pending or the failed deliveries of stored events to one destination.
#[derive(Debug, Clone)]
pub struct Backlog {
    pub to: Destination,
    pub events: u64,
    /// When the oldest was queued, in Unix seconds.
    pub since: u64,
    /// Why an attempt has failed; empty if there was none yet.
    pub detail: String,
    /// The relay was sent an event, and has not taken it.
    pub was_refused: bool,
    /// One of the events has reached no inbox and none of the owners' relays.
    pub has_stranded: bool,
}

/// The backlogs of all inboxes, of the outbox, and of the owners' relays.
#[derive(Debug, Default)]
pub struct Backlogs {
    pub pending: Vec<Backlog>,
    pub failed: Vec<Backlog>,
}

fn read(connection: &Connection, state: &str, own_relays: &str) -> rusqlite::Result<Vec<Backlog>> {
    // The state is part of the text, because each has a partial index.
    let sql = format!(
        "SELECT channel, target, count(*) AS events, min(queued_at) AS since, max(detail) AS detail, \
         max(attempts) > 0 AS was_refused, \
         max(NOT EXISTS (SELECT 1 FROM deliveries WHERE id = waiting.id AND state = 'delivered' \
             AND (channel = 'inbox' OR target IN (SELECT value FROM json_each(?1))))) AS has_stranded \
         FROM deliveries AS waiting WHERE state = '{state}' AND channel <> 'stream' \
         AND (channel <> 'relay' OR target IN (SELECT value FROM json_each(?1))) AND {IS_STORED} \
         GROUP BY channel, target"
    );
    connection.prepare_cached(&sql)?.query_map([own_relays], backlog)?.collect()
}

fn backlog(row: &Row<'_>) -> rusqlite::Result<Backlog> {
    Ok(Backlog {
        to: deliveries::destination(row)?,
        events: row.get::<_, i64>("events")?.cast_unsigned(),
        since: row.get::<_, i64>("since")?.cast_unsigned(),
        detail: row.get("detail")?,
        was_refused: row.get("was_refused")?,
        has_stranded: row.get("has_stranded")?,
    })
}

impl Store {
    pub async fn backlogs(&self, own_relays: &BTreeSet<String>) -> Result<Backlogs, StoreError> {
        let own_relays = serde_json::json!(own_relays).to_string();
        self.query(move |connection| {
            Ok(Backlogs {
                pending: read(connection, "pending", &own_relays)?,
                failed: read(connection, "failed", &own_relays)?,
            })
        })
        .await
    }

    /// The author's events that wait for a relay or have failed at one, and that none of `own_relays` has.
    pub async fn stranded_events(
        &self,
        author: PublicKey,
        own_relays: &[String],
    ) -> Result<Vec<EventId>, StoreError> {
        let sql = "SELECT id FROM deliveries AS waiting \
            WHERE channel = 'relay' AND state IN ('pending', 'failed') \
            AND EXISTS (SELECT 1 FROM deliveries WHERE id = waiting.id AND channel = 'outbox' AND target = ?1) \
            AND NOT EXISTS (SELECT 1 FROM deliveries WHERE id = waiting.id AND state = 'delivered' \
                AND target IN (SELECT value FROM json_each(?2))) \
            GROUP BY id ORDER BY min(number)";
        let values = [author.to_string(), serde_json::json!(own_relays).to_string()];
        self.select(sql, values, |row| row.get(0).map(EventId)).await
    }

    /// Retries or dismisses the failed deliveries of a channel: those to one target, or all.
    pub async fn resolve_failed_deliveries(
        &self,
        channel: Channel,
        target: Option<String>,
        resolution: Resolution,
    ) -> Result<(), StoreError> {
        let change = match resolution {
            Resolution::Retry => {
                "state = 'pending', detail = '', queued_at = unixepoch(), due_at = 0, attempts = 0"
            }
            Resolution::Dismiss => "state = 'dismissed'",
        };
        let sql = format!(
            "UPDATE deliveries SET {change} \
             WHERE state = 'failed' AND channel = ?1 AND coalesce(target = ?2, true)"
        );
        let changed =
            self.change(move |connection| connection.execute(&sql, (channel.name(), &target)));
        changed.await.map(drop)
    }
}
