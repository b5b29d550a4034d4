//! Enforces the budgets. Evicts from the largest topic first, and within it from the largest account: a
//! neighbor or a web page. The pool of known authors evicts from the largest authors.

use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap, HashSet},
};

use nostr_gateway_pipeline::{
    StoreError,
    budget::{Class, DISCARDED_ID_COST, Pool},
};
use nostr_gateway_protocol::{PublicKey, TopicName};

use super::{
    Maintenance,
    owed_last::owed_last,
    selection::{CUTOFF_MARGIN_S, Evictor},
    used_lists,
};
use crate::events::{
    accounts::{self, AccountUse},
    discarded,
};

/// The metric label.
const CAUSE: &str = "budget";
/// Thresholds in twentieths of a limit. Eviction begins above `START` and goes down to `END`. Below `ROOM`,
/// evicted events are accepted again.
const START: u64 = 19;
const END: u64 = 18;
const ROOM: u64 = 15;
/// Near a limit, a round begins after this share of it has arrived.
const STEP_SHARE: u64 = 40;
const MIN_STEP: u64 = 256 << 10;
/// The share of the strangers' budget that is set aside for discarded ids.
const DISCARDED_SHARE: u64 = 10;

/// The share of an account for profiles that outlast later arrivals, because their authors have other events.
const PROFILE_SHARE: u64 = 4;

const OLDEST: &str = "SELECT row, cost, created_at, CASE WHEN kind = 0 THEN EXISTS ( \
        SELECT 1 FROM events AS other INDEXED BY events_by_author \
        WHERE author = events.author AND kind NOT IN (0, 10002)) ELSE 0 END \
    FROM events INDEXED BY events_by_account WHERE account = ?1 AND row > ?2 ORDER BY row";
const NEWEST: &str = "SELECT row, cost, created_at, 0 FROM events INDEXED BY events_by_account \
    WHERE account = ?1 AND row > ?2 ORDER BY row DESC";

impl Maintenance {
    pub(super) fn keep_budgets(&self) -> Result<(), StoreError> {
        let limits = self.memory.budgets.limits();
        let groups = limits.topics().map(Some).chain([None]);
        let all = groups.flat_map(|group| Pool::ALL.map(|pool| limits.max_bytes(pool, group)));
        let size_step = self.size_limit.as_ref().map(|limit| limit.max_bytes() / STEP_SHARE);
        // The next round begins when this many bytes were charged, before any budget can overflow.
        let mut room = all.flatten().map(|max| max / 2).chain(size_step).min().unwrap_or(u64::MAX);
        let mut budgets: BTreeMap<_, Vec<AccountUse>> = BTreeMap::new();
        // Includes budgets that eviction has emptied, so that their events are readmitted below.
        budgets.extend(self.over_budget.borrow().iter().map(|budget| (budget.clone(), Vec::new())));
        for used in accounts::all(&self.database)? {
            let (pool, topic) = (used.account.pool, used.account.topic.as_ref());
            let group = limits.group(topic).filter(|_| pool == Pool::Strangers).cloned();
            if let Some(max) = limits.max_bytes(pool, topic) {
                let max = if pool == Pool::Strangers { max - max / DISCARDED_SHARE } else { max };
                budgets.entry((pool, group, max)).or_default().push(used);
            }
        }
        let stored = |accounts: &[AccountUse]| accounts.iter().map(|used| used.bytes).sum::<u64>();
        for ((_, _, max), accounts) in &budgets {
            room =
                room.min((max / 20 * START).saturating_sub(stored(accounts)).max(max / STEP_SHARE));
        }
        self.memory.charged.reset(room.max(MIN_STEP));
        for ((pool, group, max), accounts) in budgets {
            let stored = stored(&accounts);
            if stored > max / 20 * START {
                let over = stored - max / 20 * END;
                let events = match pool {
                    Pool::Known => self.evict_largest_authors(&accounts, over)?,
                    _ => evict_by_arrival(self, accounts, over, CAUSE)?,
                };
                tracing::debug!(events, pool = pool.name(), "evicted events to keep a budget");
                // Only these pools need readmission, because peers can deliver their events again.
                if matches!(pool, Pool::Strangers | Pool::Known) {
                    self.over_budget.borrow_mut().insert((pool, group, max));
                }
            } else if stored < max / 20 * ROOM
                && self.over_budget.borrow_mut().remove(&(pool, group.clone(), max))
            {
                self.readmit(group.as_ref().map(TopicName::as_str), CAUSE)?;
            }
        }
        self.trim_discarded(u64::MAX).map(drop)
    }

    /// Keeps the discarded ids of public topics within their share of the budgets, and within `max` bytes. The
    /// horizon of the topic moves past those that are deleted. Returns their number.
    pub(super) fn trim_discarded(&self, max: u64) -> Result<u64, StoreError> {
        let limits = self.memory.budgets.limits();
        let mut groups: BTreeMap<_, Vec<(u64, i64, TopicName)>> = BTreeMap::new();
        for (id, topic, rows) in discarded::of_public_topics(&self.database)? {
            let own = limits.max_bytes(Pool::Strangers, Some(&topic));
            let max = own.map_or(max, |own| max.min(own / DISCARDED_SHARE)) / DISCARDED_ID_COST;
            groups
                .entry((limits.group(Some(&topic)).cloned(), max))
                .or_default()
                .push((rows, id, topic));
        }
        let mut dropped = 0;
        for ((_, max), mut topics) in groups {
            while let Some(over) =
                topics.iter().map(|topic| topic.0).sum::<u64>().checked_sub(max + 1)
                && let Some((rows, id, topic)) = topics.iter_mut().max()
                && !self.is_stopped()
            {
                let count = (over + 1 + max / 20).min(*rows);
                let (deleted, newest) = discarded::drop_oldest(&self.writes, *id, count)?;
                *rows = if deleted == 0 { 0 } else { rows.saturating_sub(deleted) };
                dropped += deleted;
                self.raise_horizon(topic, newest);
            }
        }
        Ok(dropped)
    }

    fn raise_horizon(&self, topic: &TopicName, created_at: u64) {
        let mut horizons = self.horizons.write();
        let horizon = horizons.entry(topic.clone()).or_default();
        *horizon = created_at.min(self.now().saturating_sub(CUTOFF_MARGIN_S)).max(*horizon);
    }

    /// Frees about `over` bytes. Evicts the events of authors who are no longer known first. Then cuts the
    /// largest authors down to a common size, oldest events first.
    fn evict_largest_authors(&self, accounts: &[AccountUse], over: u64) -> Result<u64, StoreError> {
        let mut sizes: HashMap<i64, u64> = HashMap::new();
        let mut of_account = self.database.prepare_cached(
            "SELECT author, cost FROM events INDEXED BY events_by_account WHERE account = ?1",
        )?;
        for used in accounts {
            for found in of_account.query_map([used.id], |row| <(i64, u32)>::try_from(row))? {
                let (author, cost) = found?;
                *sizes.entry(author).or_default() += u64::from(cost);
            }
        }
        let mut key =
            self.database.prepare_cached("SELECT pubkey FROM authors WHERE author = ?1")?;
        let (mut cuts, mut known, mut left) = (Vec::new(), Vec::new(), over);
        for (author, size) in sizes {
            let key = key.query_row([author], |row| row.get(0).map(PublicKey))?;
            if left > 0 && self.memory.budgets.class_of(&key) == Class::Stranger {
                cuts.push((author, size.min(left)));
                left -= size.min(left);
            } else {
                known.push((author, size));
            }
        }
        let level = level(known.iter().map(|(_, size)| *size).collect(), left);
        known.retain(|(_, size)| *size > level);
        cuts.extend(known.into_iter().map(|(author, size)| (author, size - level)));
        // Profiles and lists come last, because their current version is often the author's oldest event.
        let mut oldest = self.database.prepare_cached(
            "SELECT row, account, cost FROM events INDEXED BY events_by_author \
             WHERE author = ?1 AND account IS NOT NULL \
             ORDER BY coalesce(identifier = '' AND kind IN (0, 3, 10002), 0), created_at",
        )?;
        let ids: HashSet<i64> = accounts.iter().map(|used| used.id).collect();
        let lists = used_lists::rows(self, |_| true)?;
        let mut rows = Vec::new();
        for (author, mut bytes) in cuts {
            let candidates = oldest.query_map([author], |row| <(i64, i64, u32)>::try_from(row))?;
            for found in
                owed_last(candidates, |found| matches!(found, Ok((row, ..)) if self.is_owed(*row)))
            {
                let (row, account, cost) = found?;
                if bytes == 0 {
                    break;
                }
                if ids.contains(&account) && !lists.contains(&row) {
                    bytes = bytes.saturating_sub(cost.into());
                    rows.push(row);
                }
            }
        }
        let chunks = rows.chunks(self.chunk()).take_while(|_| !self.is_stopped());
        chunks.map(|rows| self.evict(rows.to_vec(), CAUSE)).sum()
    }
}

/// The size to which all larger ones must be cut to free `over` bytes.
fn level(mut sizes: Vec<u64>, over: u64) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let mut sum = 0;
    for (count, size) in (1..).zip(&sizes) {
        sum += size;
        let next = sizes.get(count).copied().unwrap_or(0);
        if sum - next * count as u64 >= over {
            return (sum - over) / count as u64;
        }
    }
    0
}

/// Frees about `over` bytes of these accounts, and returns the number of evicted events. Each step evicts the
/// earliest arrivals of the largest account in the largest topic. Among messages it evicts the latest, so
/// that a flood cannot displace earlier ones, which cannot be fetched again.
pub(super) fn evict_by_arrival(
    maintenance: &Maintenance,
    mut accounts: Vec<AccountUse>,
    mut over: u64,
    cause: &'static str,
) -> Result<u64, StoreError> {
    let (step, mut removed) = (over.div_ceil(8), 0);
    let lists = used_lists::rows(maintenance, |_| true)?;
    // For each account: the row up to which only spared profiles are left, and the size of all spared ones.
    let mut spared: HashMap<i64, (i64, u64)> = HashMap::new();
    let mut spared_rows = HashSet::new();
    while over > 0 && !maintenance.is_stopped() {
        let mut topics: HashMap<_, u64> = HashMap::new();
        for used in &accounts {
            *topics.entry(used.account.topic.clone()).or_default() += used.bytes;
        }
        let size = |used: &&mut AccountUse| (topics[&used.account.topic], used.bytes);
        let Some(used) = accounts.iter_mut().filter(|used| used.bytes > 0).max_by_key(size) else {
            break;
        };
        let sql = if used.account.pool == Pool::Messages { NEWEST } else { OLDEST };
        let (mut rows, mut freed, mut newest) = (Vec::new(), 0, 0);
        let mut select = maintenance.database.prepare_cached(sql)?;
        let (after, spared) = spared.entry(used.id).or_default();
        let candidates =
            select.query_map([used.id, *after], |row| <(i64, u32, i64, bool)>::try_from(row))?;
        let has_passed_owed = Cell::new(false);
        let is_owed = |found: &rusqlite::Result<_>| {
            let is_owed = matches!(found, Ok((row, _, _, _)) if maintenance.is_owed(*row));
            has_passed_owed.set(has_passed_owed.get() || is_owed);
            is_owed
        };
        for found in owed_last(candidates, is_owed) {
            let (row, cost, created_at, is_in_use) = found?;
            if lists.contains(&row) || spared_rows.contains(&row) {
                continue;
            }
            if is_in_use
                && *spared + u64::from(cost) <= used.bytes.saturating_sub(over) / PROFILE_SHARE
            {
                if !has_passed_owed.get() {
                    *after = row;
                }
                spared_rows.insert(row);
                *spared += u64::from(cost);
                continue;
            }
            rows.push(row);
            (freed, newest) = (freed + u64::from(cost), newest.max(created_at));
            if freed >= step.min(over) || rows.len() >= maintenance.chunk() {
                break;
            }
        }
        used.bytes = if rows.is_empty() { 0 } else { used.bytes.saturating_sub(freed) };
        over = over.saturating_sub(freed);
        if let Some(topic) = &used.account.topic {
            maintenance.raise_horizon(topic, newest.cast_unsigned());
        }
        removed += maintenance.evict(rows, cause)?;
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::level;

    #[test]
    fn only_the_largest_are_cut() {
        assert_eq!(level(vec![10, 100, 20], 0), 100);
        assert_eq!(level(vec![10, 100, 20], 30), 70);
        assert_eq!(level(vec![10, 100, 20], 90), 15);
        assert_eq!(level(vec![10, 100, 20], 500), 0);
    }
}
