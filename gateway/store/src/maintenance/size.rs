//! Enforces `storage.max_bytes`, the maximum size of the whole database.
//!
//! Removes data in this order: ids of discarded events that are refused anyway, strangers' events, those of
//! known authors, those of streams, kept ordinary events, messages of owners, then kept profiles, lists and requests
//! ([`EXEMPT`]) together with tombstones. Within a class, hidden events go first.
//! From then on, events of that class that are older than the newest removed one are refused.
//! So a tombstone can be deleted when all events that it could apply to are older than this cutoff. The
//! cutoffs are saved in the table `state`, because they must survive a restart.

use std::{path::Path, sync::atomic::Ordering};

use nostr_gateway_pipeline::{
    StoreError,
    budget::{Class, Pool},
};
use nostr_gateway_protocol::kinds::GIFT_WRAP;
use nostr_gateway_sys::clock::unix_now;
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    CHUNK, Maintenance,
    eviction::evict_by_arrival,
    excess_messages,
    hidden_first::HiddenPass,
    rule::{Rule, leaves_room},
    selection::{Evictor, remove_oldest},
    stored_class::CLASSES,
    vacuum,
};
use crate::{
    config::{EXEMPT, RetentionConfig},
    database::open,
    events::{accounts, discarded, expired_versions, totals::Total},
    memory::topic_versions::ChangeTracker,
    search,
    write::{queue::WriteCommand, tombstones},
};

/// The limit, with the cutoffs of removed data.
pub(super) struct SizeLimit {
    max_bytes: u64,
    ordinary: Rule,
    exempt: Rule,
    /// Tombstones older than this were deleted, so older events are refused until the limit is raised.
    tombstones_since: u64,
    /// Events were evicted without a cutoff: hidden ones, or strangers' by arrival.
    has_evicted: bool,
    /// What cannot be removed needs more than the limit.
    is_exceeded: bool,
}

/// The cutoffs that survive a restart.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cutoffs {
    ordinary: u64,
    exempt: u64,
    tombstones: u64,
    streams: u64,
}

/// Names in the table `state`.
pub(super) const ORDINARY: &str = "size_cutoff";
pub(super) const EXEMPT_KINDS: &str = "size_cutoff_exempt";
const STREAMS: &str = "size_cutoff_streams";
const TOMBSTONES: &str = "size_cutoff_tombstones";
/// The limit that has caused the cutoffs. Version 0.1.0 did not save it.
pub(super) const LIMIT: &str = "size_limit";
/// The limit that cannot be met; 0 if there is none.
pub(super) const EXCEEDED_LIMIT: &str = "size_limit_exceeded";

impl SizeLimit {
    /// Loads the cutoffs of the last run.
    pub fn load(connection: &Connection, max_bytes: u64) -> rusqlite::Result<Self> {
        let read = |name: &str| -> rusqlite::Result<u64> {
            let value: Option<i64> = connection
                .query_row("SELECT value FROM state WHERE name = ?1", [name], |row| row.get(0))
                .optional()?;
            Ok(value.unwrap_or(0).unsigned_abs())
        };
        let is_exceeded = read(EXCEEDED_LIMIT)? == max_bytes;
        let is_raised = match read(LIMIT)? {
            0 => leaves_room(vacuum::file_size(connection)?.used(), max_bytes),
            saved => saved < max_bytes,
        };
        let read = |name| {
            Ok::<_, rusqlite::Error>(if is_raised { 0 } else { read(name)?.min(unix_now()) })
        };
        let rule = |kinds: Vec<u16>, name: &'static str| -> rusqlite::Result<Rule> {
            let rule =
                Rule::with_cause(RetentionConfig { kinds, ..RetentionConfig::default() }, "size");
            rule.entry.removed_before.store(read(name)?, Ordering::Release);
            Ok(rule)
        };
        let ordinary = rule(Vec::new(), ORDINARY)?;
        ordinary.entry.of(Class::Streamed).store(read(STREAMS)?, Ordering::Release);
        Ok(Self {
            max_bytes,
            ordinary,
            exempt: rule(EXEMPT.to_vec(), EXEMPT_KINDS)?,
            tombstones_since: read(TOMBSTONES)?,
            has_evicted: false,
            is_exceeded,
        })
    }

    pub fn rules(&self) -> [&Rule; 2] {
        [&self.ordinary, &self.exempt]
    }

    pub fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Lowers the cutoffs to what can be set at this Unix time.
    pub fn limit_to(&mut self, now: u64) {
        self.ordinary.entry.limit_to(now);
        self.exempt.entry.limit_to(now);
        self.tombstones_since = self.tombstones_since.min(now);
    }

    fn cutoffs(&self) -> Cutoffs {
        Cutoffs {
            ordinary: Self::cutoff(&self.ordinary),
            exempt: Self::cutoff(&self.exempt),
            tombstones: self.tombstones_since,
            streams: self.ordinary.entry.of(Class::Streamed).load(Ordering::Acquire),
        }
    }

    fn cutoff(rule: &Rule) -> u64 {
        rule.entry.removed_before.load(Ordering::Acquire)
    }
}

impl Maintenance {
    /// Brings the database below its limit. The file keeps its free pages for new data.
    pub(super) fn keep_size(&mut self) -> Result<(), StoreError> {
        let Some(mut limit) = self.size_limit.take() else { return Ok(()) };
        let result = self.apply_size(&mut limit);
        self.size_limit = Some(limit);
        result
    }

    fn apply_size(&self, limit: &mut SizeLimit) -> Result<(), StoreError> {
        let before = limit.cutoffs();
        let mut hidden = CLASSES.map(HiddenPass::new);
        let (mut removed, mut has_room) = (0, false);
        let mut is_exceeded = false;
        // The search index shrinks later and keeps its file size, so assume that it shrinks in proportion.
        let search_before = search_bytes(&self.data_dir);
        let database_before = vacuum::file_size(&self.database)?.used().max(1);
        while !self.is_stopped() {
            let database = vacuum::file_size(&self.database)?.used();
            let search = u128::from(search_before) * u128::from(database);
            let search = search / u128::from(database_before);
            let used = database + u64::try_from(search).unwrap_or(u64::MAX);
            has_room = leaves_room(used, limit.max_bytes);
            if used <= limit.max_bytes {
                break;
            }
            let step = self.evict_step(limit, &mut hidden, used - limit.max_bytes)?;
            removed += step;
            if step == 0 {
                is_exceeded = true;
                break;
            }
        }
        if is_exceeded != limit.is_exceeded {
            if is_exceeded {
                tracing::warn!(
                    max = limit.max_bytes,
                    "the database exceeds storage.max_bytes, and nothing more can be removed"
                );
            }
            let exceeded_limit = if is_exceeded { limit.max_bytes } else { 0 };
            self.save_numbers(vec![(EXCEEDED_LIMIT, exceeded_limit)])?;
            limit.is_exceeded = is_exceeded;
        }
        let has_lower_cutoffs = has_room
            && (limit.ordinary.entry.lift_lower()
                | limit.exempt.entry.lift_lower()
                | std::mem::take(&mut limit.has_evicted));
        if has_lower_cutoffs
            || has_room && [before.ordinary, before.exempt] != [limit.tombstones_since; 2]
        {
            for rule in limit.rules() {
                rule.entry.removed_before.store(limit.tombstones_since, Ordering::Release);
            }
            self.readmit(None, "size")?;
        }
        if limit.cutoffs() != before {
            self.save_cutoffs(limit)?;
        }
        if removed > 0 {
            tracing::info!(rows = removed, cause = "size", "removed by retention");
        }
        Ok(())
    }

    /// Runs one step, for a database that is `over` bytes too large. Returns the number of removed rows.
    fn evict_step(
        &self,
        limit: &mut SizeLimit,
        hidden: &mut [HiddenPass; 4],
        over: u64,
    ) -> Result<u64, StoreError> {
        let max_bytes = limit.max_bytes;
        // Also limits the bytes, because a whole chunk of large events would free far too much. With its
        // indexes, an event takes about twice the size of its JSON.
        let step = Total { events: CHUNK as u64, bytes: (over / 2).max(max_bytes / 100) };
        let remove = |rule: &Rule, class| {
            remove_oldest(self, rule, class, u64::MAX, step).map(|total| total.events)
        };
        let mut remove_hidden = |limit: &mut SizeLimit, class: Class| {
            let events = hidden[class as usize].remove(self, &limit.ordinary, step)?.events;
            limit.has_evicted |= events > 0;
            Ok::<_, StoreError>(events)
        };
        // Ids of events that are refused anyway.
        let ordinary = SizeLimit::cutoff(&limit.ordinary);
        let discarded = discarded::drop_older(&self.database, &self.writes, ordinary)?;
        if discarded > 0 {
            return Ok(discarded);
        }
        let events = remove_hidden(limit, Class::Stranger)?;
        if events > 0 {
            return Ok(events);
        }
        let evict = |pool, above: u64| {
            let mut accounts = accounts::all(&self.database)?;
            accounts.retain(|used| used.account.pool == pool);
            let excess = accounts.iter().map(|used| used.bytes).sum::<u64>().saturating_sub(above);
            evict_by_arrival(self, accounts, over.max(max_bytes / 100).min(excess), "size")
        };
        // Anyone can send messages, so those beyond their share of the limit are evicted early.
        let share = excess_messages::share_of(max_bytes);
        let pools = [(Pool::Existing, 0), (Pool::Strangers, 0), (Pool::Messages, share)];
        for (pool, above) in pools {
            let events = evict(pool, above)?;
            if events > 0 {
                limit.has_evicted = true;
                return Ok(events);
            }
        }
        // Limits the ids of discarded events, so that those of a flood do not displace stored events.
        let discarded = self.trim_discarded(max_bytes / 20)?;
        if discarded > 0 {
            return Ok(discarded);
        }
        let expired = expired_versions::trim(&self.database, &self.writes, max_bytes / 100)?;
        if expired > 0 {
            return Ok(expired);
        }
        for class in [Class::Stranger, Class::Known, Class::Streamed] {
            let events = remove_hidden(limit, class)?;
            if events > 0 {
                return Ok(events);
            }
            for rule in [&limit.ordinary, &limit.exempt] {
                let events = remove(rule, class)?;
                if events > 0 {
                    return Ok(events);
                }
            }
        }
        let events = remove_hidden(limit, Class::Kept)?;
        if events > 0 {
            return Ok(events);
        }
        let events = remove(&limit.ordinary, Class::Kept)?;
        if events > 0 {
            return Ok(events);
        }
        let discarded = discarded::drop_older(&self.database, &self.writes, u64::MAX)?;
        if discarded > 0 {
            return Ok(discarded);
        }
        let events = remove(&messages_rule(), Class::Kept)?;
        if events > 0 {
            return Ok(events);
        }
        let events = remove(&limit.exempt, Class::Kept)?;
        let exempt = SizeLimit::cutoff(&limit.exempt);
        // No ordinary events are left, so nothing older than this is stored.
        limit.ordinary.entry.removed_before.fetch_max(exempt, Ordering::AcqRel);
        limit.tombstones_since = limit.tombstones_since.max(exempt);
        // Save the cutoff first: after a crash, events whose tombstones were deleted are still refused.
        self.save_cutoffs(limit)?;
        Ok(events + tombstones::drop_older(&self.writes, limit.tombstones_since)?)
    }

    fn save_cutoffs(&self, limit: &SizeLimit) -> Result<(), StoreError> {
        let Cutoffs { ordinary, exempt, tombstones, streams } = limit.cutoffs();
        self.save_numbers(vec![
            (ORDINARY, ordinary),
            (EXEMPT_KINDS, exempt),
            (TOMBSTONES, tombstones),
            (STREAMS, streams),
            (LIMIT, limit.max_bytes),
        ])
    }

    /// Saves values in the table `state`.
    pub(super) fn save_numbers(&self, numbers: Vec<(&'static str, u64)>) -> Result<(), StoreError> {
        let save = move |connection: &Connection, _: &ChangeTracker| {
            let mut insert = connection
                .prepare_cached("INSERT OR REPLACE INTO state (name, value) VALUES (?1, ?2)")?;
            for (name, value) in &numbers {
                insert.execute(params![name, value.cast_signed()])?;
            }
            Ok(0)
        };
        self.writes.send_and_wait(|answer| WriteCommand::Run(Box::new(save), answer)).map(drop)
    }
}

/// Covers the messages of owners, which the rule for ordinary events spares.
pub(super) fn messages_rule() -> Rule {
    let messages = RetentionConfig { kinds: vec![GIFT_WRAP], ..RetentionConfig::default() };
    Rule::with_cause(messages, "size")
}

/// Used size of `search.db`, in bytes.
pub(super) fn search_bytes(data_dir: &Path) -> u64 {
    let path = search::path(data_dir);
    let size = || vacuum::file_size(&open::reader(&path)?);
    if path.exists() { size().map_or(0, |size| size.used()) } else { 0 }
}
