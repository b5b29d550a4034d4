//! Decides which events expiry and retention rules remove. The maintenance thread and the dry run both use
//! it, and differ only in what they do with the selected events.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use nostr_gateway_pipeline::{
    StoreError,
    budget::{Class, UsedLists},
};
use nostr_gateway_protocol::PublicKey;
use rusqlite::{Connection, OptionalExtension};

use super::{
    excess_messages,
    hidden_first::HiddenPass,
    owed_last,
    rule::{Rule, leaves_room},
    spared::SparedEvents,
    stored_class::{self, CLASSES},
};
use crate::{
    events::totals::{self, Total},
    tag_index::TagTail,
};

/// The cutoffs of the lower classes stay this far behind the present. Otherwise a flood that is dated
/// ahead would keep out new events, which take some time to arrive.
pub(super) const CUTOFF_MARGIN_S: u64 = 3_600;

/// Expired events (NIP-40), the earliest expiry first.
pub(crate) const EXPIRED: &str = "SELECT row FROM events INDEXED BY events_by_expiry \
     WHERE expires_at IS NOT NULL AND expires_at <= ?1 ORDER BY expires_at LIMIT ?2";
const NO_LIMIT: i64 = -1;

pub(crate) const SIZE: &str = "SELECT octet_length(json) FROM events WHERE row = ?1";

/// The stored events, and a way to remove them.
pub(super) trait Evictor {
    fn database(&self) -> &Connection;

    fn tag_tail(&self) -> &TagTail;

    fn owners(&self) -> Arc<BTreeSet<PublicKey>>;

    /// Whether the operator has let this author in.
    fn is_admitted(&self, author: &PublicKey) -> bool;

    /// All such authors.
    fn admitted(&self) -> BTreeSet<PublicKey>;

    fn used_lists(&self) -> Arc<Vec<UsedLists>>;

    /// The Unix time.
    fn now(&self) -> u64;

    /// Events to remove in the next step. The selection does not depend on it.
    fn chunk(&self) -> usize;

    fn is_stopped(&self) -> bool;
    /// Whether the event has yet to leave the gateway by some way.
    fn is_owed(&self, row: i64) -> bool;

    /// Removes events, and returns how many of them existed.
    fn evict(&self, rows: Vec<i64>, cause: &'static str) -> Result<u64, StoreError>;

    /// Whether an event was evicted although the database still has it.
    fn is_evicted(&self, _row: i64) -> bool {
        false
    }

    /// The total of such events in a topic, over the kinds that a rule covers.
    fn evicted(&self, _topic: i64, _rule: &Rule) -> Total {
        Total::default()
    }
}

/// The cause of the removal of expired events. All other causes are limits.
pub(super) const EXPIRY: &str = "expired";

/// The result of applying a rule.
pub(super) struct AppliedRule {
    pub removed: u64,
    /// Whether it limits number or size, and all these limits have free space.
    pub has_room: bool,
}

/// Removes expired events (NIP-40), at most `chunk` in one step.
pub(super) fn expire(evictor: &impl Evictor, chunk: usize) -> Result<u64, StoreError> {
    let mut statement = evictor.database().prepare_cached(EXPIRED)?;
    let now = evictor.now().cast_signed();
    let mut removed = 0;
    loop {
        let rows: Vec<i64> = statement
            .query_map([now, NO_LIMIT], |row| row.get(0))?
            .filter(|row| !matches!(row, Ok(row) if evictor.is_evicted(*row)))
            .take(chunk)
            .collect::<rusqlite::Result<_>>()?;
        let last = rows.len() < chunk;
        removed += evictor.evict(rows, EXPIRY)?;
        if last || evictor.is_stopped() {
            return Ok(removed);
        }
    }
}

/// Removes the events that exceed a rule's limits: first age, then number, then size.
pub(super) fn apply(evictor: &impl Evictor, rule: &Rule) -> Result<AppliedRule, StoreError> {
    let mut removed = 0;
    if rule.config.max_age_s != 0 {
        let before = evictor.now().saturating_sub(rule.config.max_age_s);
        removed += remove_oldest(evictor, rule, Class::Kept, before, Total::ALL)?.events;
    }
    let (max_events, max_bytes) = (rule.config.max_events, rule.config.max_bytes);
    if max_events == 0 && max_bytes == 0 {
        return Ok(AppliedRule { removed, has_room: false });
    }
    let spared = spared(evictor, rule)?.total;
    let Total { events, bytes } = total(evictor, rule)?.minus(spared);
    let mut has_room = true;
    if max_events != 0 {
        has_room &= leaves_room(events, max_events);
        let over = events.saturating_sub(max_events);
        removed += remove_by_class(evictor, rule, Total { events: over, ..Total::ALL })?;
    }
    if max_bytes != 0 {
        has_room &= leaves_room(bytes, max_bytes);
        let over = total(evictor, rule)?.minus(spared).bytes.saturating_sub(max_bytes);
        removed += remove_by_class(evictor, rule, Total { bytes: over, ..Total::ALL })?;
    }
    Ok(AppliedRule { removed, has_room })
}

/// Removes events that a rule covers until their number or size reaches `left`: lowest class first. Within
/// a class, hidden events go first, then the oldest, and owed ones last.
fn remove_by_class(
    evictor: &impl Evictor,
    rule: &Rule,
    mut left: Total,
) -> Result<u64, StoreError> {
    let messages = excess_messages::remove(evictor, rule, left)?;
    left = left.minus(messages);
    let mut events = messages.events;
    for class in CLASSES {
        let hidden = HiddenPass::new(class).remove(evictor, rule, left)?;
        left = left.minus(hidden);
        let oldest = remove_oldest(evictor, rule, class, u64::MAX, left)?;
        left = left.minus(oldest);
        events += hidden.events + oldest.events;
    }
    Ok(events)
}

/// Removes the oldest events that a rule covers, of `class` or a lower one. Stops at the Unix time `before`,
/// or when `max` is reached.
pub(super) fn remove_oldest(
    evictor: &impl Evictor,
    rule: &Rule,
    class: Class,
    before: u64,
    max: Total,
) -> Result<Total, StoreError> {
    let (database, cutoff) = (evictor.database(), rule.entry.of(class));
    let is_lower = class < Class::Kept;
    let mut removed = Total::default();
    if max.events == 0 || max.bytes == 0 || !stored_class::may_exist(database, class)? {
        return Ok(removed);
    }
    let (mut owners, mut spared_events) = (evictor.owners(), spared(evictor, rule)?);
    let by_time = before != u64::MAX;
    let before = i64::try_from(before).unwrap_or(i64::MAX);
    let latest_cutoff = evictor.now().saturating_sub(if is_lower { CUTOFF_MARGIN_S } else { 0 });
    // Starts at the cutoff of this class, because only owed events and those of higher classes are left before it.
    let mut from = if is_lower { cutoff.load(Ordering::Acquire).cast_signed() } else { i64::MIN };
    while removed.events < max.events && removed.bytes < max.bytes && !evictor.is_stopped() {
        if owners != evictor.owners() {
            (owners, spared_events) = (evictor.owners(), spared(evictor, rule)?);
        }
        let left = usize::try_from(max.events - removed.events).unwrap_or(usize::MAX);
        let is_higher = |row| stored_class::of_row(evictor, row).unwrap_or(Class::Kept) > class;
        let skips = |row| {
            spared_events.contains(row) || evictor.is_evicted(row) || is_lower && is_higher(row)
        };
        let chunk = left.min(evictor.chunk());
        let events = if by_time {
            rule.oldest(database, from..before, chunk, |(_, row)| skips(row))?
        } else {
            owed_last::oldest(evictor, rule, class, from, chunk, skips)?
        };

        let mut rows = Vec::new();
        let mut newest = 0;
        for (created_at, row) in events {
            if removed.bytes >= max.bytes {
                break;
            }
            if max.bytes != Total::ALL.bytes {
                removed.bytes += size(database, row)?;
            }
            newest = created_at;
            rows.push(row);
        }
        let found = rows.len();
        if found == 0 {
            if is_lower {
                cutoff.fetch_max(latest_cutoff, Ordering::AcqRel);
            }
            break;
        }
        if !by_time {
            // Set the cutoff first, so that removed events are refused.
            cutoff.fetch_max(newest.cast_unsigned().min(latest_cutoff), Ordering::AcqRel);
        }
        if is_lower {
            from = from.max(newest);
        }
        evictor.evict(rows, rule.cause)?;
        removed.events += found as u64;
        if by_time && found < chunk {
            break;
        }
    }
    Ok(removed)
}

pub(super) fn spared(evictor: &impl Evictor, rule: &Rule) -> rusqlite::Result<SparedEvents> {
    let Some(topic) = rule.topic(evictor.database())? else { return Ok(SparedEvents::default()) };
    SparedEvents::find(evictor, &rule.entry, topic)
}

/// Number and size of the events that a rule covers.
fn total(evictor: &impl Evictor, rule: &Rule) -> rusqlite::Result<Total> {
    let Some(topic) = rule.topic(evictor.database())? else { return Ok(Total::default()) };
    let stored = totals::total(evictor.database(), topic, |kind| rule.config.covers(kind))?;
    Ok(stored.minus(evictor.evicted(topic, rule)))
}

/// Size of this event's JSON, in bytes.
fn size(connection: &Connection, row: i64) -> rusqlite::Result<u64> {
    let size: Option<i64> =
        connection.prepare_cached(SIZE)?.query_row([row], |found| found.get(0)).optional()?;
    Ok(size.unwrap_or(0).unsigned_abs())
}
