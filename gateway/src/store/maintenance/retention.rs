//! Retention rules: limits on age, number and size, for some or all kinds, in one topic or all.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use rusqlite::{Connection, OptionalExtension, params_from_iter};

use super::{Maintenance, retention_filter::RetentionCutoff, spared::SparedEvents};
use crate::{
    clock::unix_now,
    pipeline::StoreError,
    store::{
        config::RetentionConfig,
        discarded,
        memory::topic_versions::ChangeTracker,
        totals::{self, Total, WHOLE_STORE},
        write::queue::WriteCommand,
    },
};

/// A rule with its current cutoff.
pub(super) struct Rule {
    pub config: RetentionConfig,
    pub entry: Arc<RetentionCutoff>,
    pub cause: &'static str,
}

/// `created_at` and row of an event to be removed.
type Found = (i64, i64);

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
        });
        Self { config, entry, cause }
    }

    /// The part of the rule that is checked for new events.
    pub fn entry(&self) -> Arc<RetentionCutoff> {
        self.entry.clone()
    }

    /// The id of the rule's topic, or that of the whole store; `None` for a topic that never had an event.
    fn topic(&self, connection: &Connection) -> rusqlite::Result<Option<i64>> {
        if self.config.topic.is_empty() {
            return Ok(Some(WHOLE_STORE));
        }
        let sql = "SELECT topic FROM topics WHERE name = ?1";
        connection.query_row(sql, [&self.config.topic], |row| row.get(0)).optional()
    }

    /// Number and size of the events that the rule covers.
    fn total(&self, connection: &Connection, spared: Total) -> rusqlite::Result<Total> {
        let Some(topic) = self.topic(connection)? else { return Ok(Total::default()) };
        let Total { events, bytes } =
            totals::total(connection, topic, |kind| self.config.covers(kind))?;
        Ok(Total {
            events: events.saturating_sub(spared.events),
            bytes: bytes.saturating_sub(spared.bytes),
        })
    }

    /// The oldest covered events before a time, oldest first.
    fn oldest(
        &self,
        connection: &Connection,
        before: i64,
        max: usize,
        spared: &SparedEvents,
    ) -> rusqlite::Result<Vec<Found>> {
        let Some(topic) = self.topic(connection)? else { return Ok(Vec::new()) };
        let mut found: Vec<Found> = Vec::new();
        let mut read = |sql: &str, values: &[i64]| -> rusqlite::Result<()> {
            let mut statement = connection.prepare_cached(sql)?;
            let rows = statement.query_map(params_from_iter(values), |row| {
                Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?))
            })?;
            for row in
                rows.filter(|row| !matches!(row, Ok((_, row)) if spared.contains(*row))).take(max)
            {
                found.push(row?);
            }
            Ok(())
        };
        if topic != WHOLE_STORE && self.config.kinds.is_empty() {
            read(OLDEST_OF_TOPIC, &[before, topic])?;
            return Ok(found);
        }
        // Kind by kind, so that old events of other kinds are not read again in every round.
        for kind in totals::kinds(connection, topic)? {
            if !self.config.covers(kind) {
                continue;
            }
            if topic == WHOLE_STORE {
                read(OLDEST_OF_KIND, &[before, kind.into()])?;
            } else {
                read(OLDEST_OF_KIND_IN_TOPIC, &[before, kind.into(), topic])?;
            }
        }
        found.sort_unstable();
        found.truncate(max);
        Ok(found)
    }
}

pub(in crate::store) const OLDEST_OF_KIND: &str = "SELECT created_at, row FROM events INDEXED BY events_by_kind \
     WHERE kind = ?2 AND created_at < ?1 ORDER BY created_at";
/// Part 2 contains inbox cards, and all kinds that are not in `EXEMPT` (`store/config.rs`).
pub(in crate::store) const OLDEST_OF_TOPIC: &str = "SELECT created_at, event FROM memberships \
     WHERE topic = ?2 AND part = 2 AND created_at < ?1 ORDER BY created_at";
pub(in crate::store) const OLDEST_OF_KIND_IN_TOPIC: &str = "SELECT memberships.created_at, event \
     FROM memberships CROSS JOIN events ON events.row = memberships.event \
     WHERE memberships.topic = ?3 AND kind = ?2 AND memberships.created_at < ?1 \
     ORDER BY memberships.created_at";

/// Whether more than a tenth of a limit is free, so that older events can be accepted again.
pub(super) const fn leaves_room(held: u64, max: u64) -> bool {
    held < max - max / 10
}

pub(in crate::store) const SIZE: &str = "SELECT octet_length(json) FROM events WHERE row = ?1";

/// Size of this event's JSON, in bytes.
fn size(connection: &Connection, row: i64) -> rusqlite::Result<u64> {
    let size: Option<i64> =
        connection.prepare_cached(SIZE)?.query_row([row], |found| found.get(0)).optional()?;
    Ok(size.unwrap_or(0).unsigned_abs())
}

impl Maintenance {
    pub(super) fn retain(&mut self) -> Result<(), StoreError> {
        for rule in &self.rules {
            if self.is_stopped() {
                return Ok(());
            }
            self.apply(rule)?;
        }
        self.keep_size()
    }

    fn spared(&self, rule: &Rule) -> rusqlite::Result<SparedEvents> {
        let Some(topic) = rule.topic(&self.database)? else { return Ok(SparedEvents::default()) };
        SparedEvents::find(&self.database, &self.memory.owners.all(), &rule.entry, topic)
    }

    fn apply(&self, rule: &Rule) -> Result<(), StoreError> {
        let mut removed = 0;
        if rule.config.max_age_s != 0 {
            let before = unix_now().saturating_sub(rule.config.max_age_s);
            removed += self.remove_oldest(rule, before, u64::MAX, u64::MAX)?;
        }
        let (max_events, max_bytes) = (rule.config.max_events, rule.config.max_bytes);
        if max_events != 0 || max_bytes != 0 {
            let spared = self.spared(rule)?.total;
            let Total { events, bytes } = rule.total(&self.database, spared)?;
            // Whether all configured limits have free space again.
            let mut lack = true;
            if max_events != 0 {
                lack &= leaves_room(events, max_events);
                let over = events.saturating_sub(max_events);
                removed += self.remove_oldest(rule, u64::MAX, over, u64::MAX)?;
            }
            if max_bytes != 0 {
                lack &= leaves_room(bytes, max_bytes);
                let left = rule.total(&self.database, spared)?.bytes;
                let over = left.saturating_sub(max_bytes);
                removed += self.remove_oldest(rule, u64::MAX, u64::MAX, over)?;
            }
            if lack && rule.entry.removed_before.swap(0, Ordering::AcqRel) > 0 {
                let topic = Some(&*rule.config.topic).filter(|topic| !topic.is_empty());
                self.let_in_again(topic, rule.cause)?;
            }
        }
        if removed > 0 {
            tracing::info!(events = removed, cause = rule.cause, "removed by retention");
        }
        Ok(())
    }

    /// Allows events again that retention removed from a topic, or from all, because there is space for them.
    pub(super) fn let_in_again(
        &self,
        topic: Option<&str>,
        cause: &'static str,
    ) -> Result<(), StoreError> {
        let events = discarded::forget_evicted(&self.database, &self.writes, topic)?;
        // Older events are now requested again, also in topics without evicted ones.
        let widened = Box::new(|_: &Connection, changed: &ChangeTracker| {
            changed.all();
            Ok(0)
        });
        self.writes.send_and_wait(|answer| WriteCommand::Run(widened, answer))?;
        tracing::info!(
            events,
            cause,
            "below the retention limit again; removed events may be fetched again"
        );
        Ok(())
    }

    /// Removes the oldest events that a rule covers: those before a time, at most `events`, and about `bytes`
    /// bytes.
    pub(super) fn remove_oldest(
        &self,
        rule: &Rule,
        before: u64,
        events: u64,
        bytes: u64,
    ) -> Result<u64, StoreError> {
        if events == 0 || bytes == 0 {
            return Ok(0);
        }
        let (mut owners, mut spared) = (self.memory.owners.all(), self.spared(rule)?);
        let by_time = before != u64::MAX;
        let before = i64::try_from(before).unwrap_or(i64::MAX);
        let (mut left, mut bytes_left, mut removed) = (events, bytes, 0);
        while left > 0 && bytes_left > 0 && !self.is_stopped() {
            if owners != self.memory.owners.all() {
                (owners, spared) = (self.memory.owners.all(), self.spared(rule)?);
            }
            let max = usize::try_from(left).unwrap_or(usize::MAX).min(self.chunk());
            let mut rows = Vec::new();
            let (mut newest, mut freed) = (0, 0);
            for (created_at, row) in rule.oldest(&self.database, before, max, &spared)? {
                if freed >= bytes_left {
                    break;
                }
                if bytes != u64::MAX {
                    freed += size(&self.database, row)?;
                }
                newest = created_at.cast_unsigned();
                rows.push(row);
            }
            let found = rows.len();
            if found == 0 {
                break;
            }
            if !by_time {
                // Set the cutoff first, so that removed events are refused.
                rule.entry.removed_before.fetch_max(newest, Ordering::AcqRel);
            }
            removed += self.evict(rows, rule.cause)?;
            bytes_left = if bytes == u64::MAX { bytes } else { bytes_left.saturating_sub(freed) };
            left -= found as u64;
            if by_time && found < max {
                break;
            }
        }
        Ok(removed)
    }
}
