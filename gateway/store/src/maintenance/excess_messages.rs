//! Anyone can send direct messages, and they count as kept. So a rule removes those beyond a quarter of its limit
//! before all other events. They can have any age, so this moves no cutoff.

use nostr_gateway_pipeline::{StoreError, budget::Pool};

use super::{
    rule::Rule,
    selection::{self, Evictor},
};
use crate::events::{accounts, totals::Total};

/// Each hour has its own account, so the last arrivals of the busiest hours come last.
const SELECT: &str = "SELECT row, kind, octet_length(json) \
     FROM accounts CROSS JOIN events USING (account) WHERE pool = ?1 \
     ORDER BY row_number() OVER (PARTITION BY account ORDER BY row), row DESC";

/// Returns the share of a limit within which messages count as kept.
pub(super) const fn share_of(limit: u64) -> u64 {
    limit / 4
}

/// Removes such messages until their number or size reaches `max`.
pub(super) fn remove(evictor: &impl Evictor, rule: &Rule, max: Total) -> Result<Total, StoreError> {
    let mut removed = Total::default();
    // Messages are in no topic.
    if max.events == 0 || max.bytes == 0 || !rule.config.topic.is_empty() {
        return Ok(removed);
    }
    let mut rows = Vec::new();
    for (row, size) in excess(evictor, rule)?.into_iter().rev() {
        if removed.events >= max.events || removed.bytes >= max.bytes {
            break;
        }
        rows.push(row);
        removed = removed.plus(size);
    }
    for chunk in rows.chunks(evictor.chunk()).take_while(|_| !evictor.is_stopped()) {
        evictor.evict(chunk.to_vec(), rule.cause)?;
    }
    Ok(removed)
}

/// The rows and sizes of the messages beyond the share, those to be removed first at the end.
fn excess(evictor: &impl Evictor, rule: &Rule) -> rusqlite::Result<Vec<(i64, Total)>> {
    let database = evictor.database();
    let exceeds = |used: u64, limit: u64| limit != 0 && used > share_of(limit);
    let is_beyond_share = |total: Total| {
        exceeds(total.events, rule.config.max_events) || exceeds(total.bytes, rule.config.max_bytes)
    };
    let mut in_pool = Total::default();
    for used in accounts::all(database)?.iter().filter(|used| used.account.pool == Pool::Messages) {
        in_pool = in_pool.plus(Total { events: used.events, bytes: used.bytes });
    }
    if !is_beyond_share(in_pool) {
        return Ok(Vec::new());
    }

    let spared = selection::spared(evictor, rule)?;
    let mut total = Total::default();
    let mut excess = Vec::new();
    let mut select = database.prepare_cached(SELECT)?;
    let mut found = select.query([Pool::Messages as u8])?;
    while let Some(next) = found.next()? {
        let (row, kind, bytes): (i64, u16, i64) = next.try_into()?;
        if rule.config.covers(kind) && !spared.contains(row) && !evictor.is_evicted(row) {
            let size = Total { events: 1, bytes: bytes.unsigned_abs() };
            total = total.plus(size);
            if is_beyond_share(total) {
                excess.push((row, size));
            }
        }
    }
    Ok(excess)
}
