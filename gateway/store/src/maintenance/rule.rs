//! A retention rule: limits on age, number and size, for some or all kinds, in one topic or all.

use std::{
    cell::Cell,
    ops::Range,
    sync::{Arc, atomic::AtomicU64},
};

use rusqlite::{Connection, OptionalExtension, params_from_iter};

use super::retention_filter::RetentionCutoff;
use crate::{
    config::RetentionConfig,
    events::totals::{self, WHOLE_STORE},
    replicas::IS_REPLICA_TOPIC,
};

/// A rule with its current cutoff.
pub(super) struct Rule {
    pub config: RetentionConfig,
    pub entry: Arc<RetentionCutoff>,
    pub cause: &'static str,
    /// For each class, the `created_at` of the oldest owed event that its cutoff may have passed.
    pub left_behind: [Cell<Option<i64>>; 4],
}

/// `created_at` and row of an event to be removed.
pub(super) type Found = (i64, i64);

impl Rule {
    pub fn new(config: RetentionConfig) -> Self {
        Self::with_cause(config, "rule")
    }

    pub fn with_cause(config: RetentionConfig, cause: &'static str) -> Self {
        // Strangers can send messages, so rules that list their kind must cover them.
        let spares_messages = config.kinds.is_empty();
        let entry = Arc::new(RetentionCutoff {
            rule: config.clone(),
            spares_messages,
            removed_before: AtomicU64::new(0),
            lower_classes: Default::default(),
        });
        Self { config, entry, cause, left_behind: Default::default() }
    }

    /// The part of the rule that is checked for new events.
    pub fn entry(&self) -> Arc<RetentionCutoff> {
        self.entry.clone()
    }

    /// The id of the rule's topic, or that of the whole store; `None` for a topic that never had an event.
    ///
    /// Also for a topic of replicas. It contains nearly all events, so a rule from 0.4.0 would delete more than it did.
    pub fn topic(&self, connection: &Connection) -> rusqlite::Result<Option<i64>> {
        if self.config.topic.is_empty() {
            return Ok(Some(WHOLE_STORE));
        }
        let sql = format!("SELECT topic FROM topics WHERE name = ?1 AND NOT {IS_REPLICA_TOPIC}");
        connection.query_row(&sql, [&self.config.topic], |row| row.get(0)).optional()
    }

    /// Finds the oldest events that the rule covers in a range of `created_at`, oldest first.
    pub fn oldest(
        &self,
        connection: &Connection,
        Range { start: from, end: before }: Range<i64>,
        max: usize,
        mut skips: impl FnMut(Found) -> bool,
    ) -> rusqlite::Result<Vec<Found>> {
        let Some(topic) = self.topic(connection)? else { return Ok(Vec::new()) };
        let mut found: Vec<Found> = Vec::new();
        let mut read = |sql: &str, values: &[i64]| -> rusqlite::Result<()> {
            let mut statement = connection.prepare_cached(sql)?;
            let rows = statement.query_map(params_from_iter(values), |row| {
                Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?))
            })?;
            for row in rows.filter(|row| !matches!(row, Ok(found) if skips(*found))).take(max) {
                found.push(row?);
            }
            Ok(())
        };
        if topic != WHOLE_STORE && self.config.kinds.is_empty() {
            read(OLDEST_OF_TOPIC, &[before, topic, from])?;
            return Ok(found);
        }
        // Kind by kind, so that old events of other kinds are not read again in every round.
        for kind in totals::kinds(connection, topic)? {
            if !self.config.covers(kind) {
                continue;
            }
            if topic == WHOLE_STORE {
                read(OLDEST_OF_KIND, &[before, kind.into(), from])?;
            } else {
                read(OLDEST_OF_KIND_IN_TOPIC, &[before, kind.into(), topic, from])?;
            }
        }
        found.sort_unstable();
        found.truncate(max);
        Ok(found)
    }
}

pub(crate) const OLDEST_OF_KIND: &str = "SELECT created_at, row FROM events INDEXED BY events_by_kind \
     WHERE kind = ?2 AND created_at >= ?3 AND created_at < ?1 ORDER BY created_at";
/// Part 2 contains inbox cards, and all kinds that are not in `EXEMPT` (`config.rs`).
pub(crate) const OLDEST_OF_TOPIC: &str = "SELECT created_at, event FROM memberships \
     WHERE topic = ?2 AND part = 2 AND created_at >= ?3 AND created_at < ?1 ORDER BY created_at";
pub(crate) const OLDEST_OF_KIND_IN_TOPIC: &str = "SELECT memberships.created_at, event \
     FROM memberships CROSS JOIN events ON events.row = memberships.event \
     WHERE memberships.topic = ?3 AND kind = ?2 AND memberships.created_at >= ?4 \
     AND memberships.created_at < ?1 \
     ORDER BY memberships.created_at";

/// Whether more than a tenth of a limit is free, so that older events can be accepted again.
pub(super) const fn leaves_room(stored: u64, max: u64) -> bool {
    stored < max - max / 10
}
