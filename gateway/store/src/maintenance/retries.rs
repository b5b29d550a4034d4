//! Releases the events that plugins did not accept: after their pauses and on request, within a daily quota,
//! and when their authors become known.

use std::{collections::HashSet, sync::atomic::Ordering};

use nostr_gateway_pipeline::{DiscardReason, StoreError, retry::RetryRequest};
use nostr_gateway_protocol::PublicKey;

use super::{Maintenance, selection::Evictor};
use crate::{
    discarded::release::{Occasion, RETRY_BYTES, Refusal, release},
    memory::bloom::prefix,
};

/// The quota is granted in equal parts, so that one flood does not use up a day.
const PERIOD_S: u64 = 6 * 3_600;
const BYTES_PER_PERIOD: u64 = RETRY_BYTES * PERIOD_S / 86_400;

/// The bytes of retries in the present period.
#[derive(Clone, Copy, Default)]
pub(super) struct RetryQuota {
    period: u64,
    of_strangers: u64,
    of_known: u64,
}

fn is_requested(RetryRequest { plugin, filter }: &RetryRequest, row: &Refusal) -> bool {
    let is_author = |key: &PublicKey| row.author == Some(prefix(&key.0));
    row.plugin.as_ref() == Some(plugin)
        && filter.as_ref().map_or(row.reason == DiscardReason::Failed, |filter| {
            filter.ids.as_ref().is_none_or(|ids| ids.contains(&row.id))
                && filter.authors.as_ref().is_none_or(|keys| keys.iter().any(is_author))
                && (filter.since.unwrap_or(0)..=filter.until.unwrap_or(u64::MAX))
                    .contains(&row.created_at)
        })
}

impl Maintenance {
    /// Reads the table only if a pause has ended, or a plugin has made a request. `now` is in Unix seconds.
    pub(super) fn retry(&mut self, now: u64) -> Result<(), StoreError> {
        let (requests, next) =
            (self.memory.budgets.retries().take_requests(), &self.memory.next_retry);
        let due = next.load(Ordering::Acquire);
        if due == u64::MAX || requests.is_empty() && now < due {
            return Ok(());
        }
        let (quota, period) = (&mut self.retry_quota, now / PERIOD_S);
        if quota.period != period {
            *quota = RetryQuota { period, ..RetryQuota::default() };
        }
        let next_period = (period + 1) * PERIOD_S;
        next.store(u64::MAX, Ordering::Release);
        let follows = self.memory.budgets.authors().follows().borrow().clone();
        let is_known = |author| follows.known.binary_search_by_key(&author, |key| prefix(&key.0));
        let is_selected = |row: &Refusal| {
            let used = match row.author.map(is_known) {
                Some(Ok(_)) => &mut quota.of_known,
                _ => &mut quota.of_strangers,
            };
            let (at, fits) = (row.retry_at.unwrap_or(0), *used + row.cost <= BYTES_PER_PERIOD);
            if fits && (at <= now || requests.iter().any(|request| is_requested(request, row))) {
                *used += row.cost;
                return true;
            }
            next.fetch_min(if fits { at } else { at.max(next_period) }, Ordering::AcqRel);
            false
        };
        release(&self.database, &self.writes, Occasion::Retry, "retry_at NOT NULL", is_selected)
            .inspect_err(|_| _ = next.fetch_min(next_period, Ordering::AcqRel))
            .map(drop)
    }

    pub(super) fn retry_authors<'k>(
        &self,
        authors: impl Iterator<Item = &'k PublicKey>,
    ) -> Result<(), StoreError> {
        let authors: HashSet<_> = authors.map(|key| Some(prefix(&key.0))).collect();
        if !authors.is_empty() && !self.is_stopped() {
            let is_selected = |row: &Refusal| authors.contains(&row.author);
            release(&self.database, &self.writes, Occasion::Known, "step > 0", is_selected)?;
        }
        Ok(())
    }
}
