//! Releases the events that plugins did not accept, so that they are fetched again.
//!
//! That happens when an event's backoff ends, or its plugin asks for it, both within a daily quota. It also happens
//! when the author becomes known, without a quota.

use std::{collections::HashSet, sync::atomic::Ordering};

use nostr_gateway_pipeline::{DiscardReason, StoreError, refetch::retry::RetryRequest};
use nostr_gateway_protocol::{Filter, PublicKey};
use rusqlite::Connection;

use super::{Maintenance, selection::Evictor};
use crate::{
    events::discarded::release::{DiscardedRow, Occasion, RETRY_BYTES, release},
    memory::{bloom::prefix, topic_versions::ChangeTracker},
    tables::stream_retries,
    write::queue::WriteCommand,
};

/// The quota is granted in equal parts, so that one flood does not use up a day.
const PERIOD_S: u64 = 6 * 3_600;
const BYTES_PER_PERIOD: u64 = RETRY_BYTES * PERIOD_S / 86_400;

/// The bytes of retries in the present period. Known authors have their own quota, which no stranger can use up.
#[derive(Clone, Copy, Default)]
pub(super) struct RetryQuota {
    period: u64,
    of_strangers: u64,
    of_known: u64,
}

fn is_requested(RetryRequest { plugin, filter }: &RetryRequest, row: &DiscardedRow) -> bool {
    if row.plugin.as_ref() != Some(plugin) {
        return false;
    }
    let Some(filter) = filter else { return row.reason == DiscardReason::Failed };
    let is_author = |key: &PublicKey| row.author == Some(prefix(&key.0));
    filter.ids.as_ref().is_none_or(|ids| ids.contains(&row.id))
        && filter.authors.as_ref().is_none_or(|keys| keys.iter().any(is_author))
        && filter.since.is_none_or(|since| row.created_at >= since)
        && filter.until.is_none_or(|until| row.created_at <= until)
}

impl Maintenance {
    /// Reads the table only if a pause has ended, or a plugin has made a request. `now` is in Unix seconds.
    pub(super) fn retry(&mut self, now: u64) -> Result<(), StoreError> {
        let requests = self.memory.retries.take_requests();
        self.retry_at_streams(&requests, now)?;

        let next = &self.memory.next_retry;
        let due = next.load(Ordering::Acquire);
        let has_refusals = due != u64::MAX;
        let has_work = now >= due || !requests.is_empty();
        if !has_refusals || !has_work {
            return Ok(());
        }
        let quota = &mut self.retry_quota;
        let period = now / PERIOD_S;
        if quota.period != period {
            *quota = RetryQuota { period, ..RetryQuota::default() };
        }
        let next_period = (period + 1) * PERIOD_S;
        // Resets the time of the next retry. Each row that is not released below lowers it again.
        next.store(u64::MAX, Ordering::Release);
        let follows = self.memory.budgets.authors().follows().borrow().clone();
        let is_known =
            |author| follows.known.binary_search_by_key(&author, |key| prefix(&key.0)).is_ok();
        let is_selected = |row: &DiscardedRow| {
            let used = if row.author.is_some_and(is_known) {
                &mut quota.of_known
            } else {
                &mut quota.of_strangers
            };
            let retry_at = row.retry_at.unwrap_or(0);
            if *used + row.cost > BYTES_PER_PERIOD {
                next.fetch_min(retry_at.max(next_period), Ordering::AcqRel);
                return false;
            }
            let is_due =
                retry_at <= now || requests.iter().any(|request| is_requested(request, row));
            if is_due {
                *used += row.cost;
            } else {
                next.fetch_min(retry_at, Ordering::AcqRel);
            }
            is_due
        };
        let released = release(
            &self.database,
            &self.writes,
            Occasion::Retry,
            "retry_at NOT NULL",
            is_selected,
        );
        if released.is_err() {
            next.fetch_min(next_period, Ordering::AcqRel);
        }
        released.map(drop)
    }

    /// Passes the requests for all of a plugin's refusals on to the streams. Jobs tell them of their own requests.
    fn retry_at_streams(&self, requests: &[RetryRequest], now: u64) -> Result<(), StoreError> {
        for request in requests.iter().filter(|request| request.filter == Some(Filter::default())) {
            let plugin = request.plugin.clone();
            let change = Box::new(move |connection: &Connection, _: &ChangeTracker| {
                Ok(stream_retries::make_all_due(connection, &plugin, now)? as u64)
            });
            if self.writes.send_and_wait(|answer| WriteCommand::Run(change, answer))? > 0 {
                self.memory.retries.wake_streams();
            }
        }
        Ok(())
    }

    /// Releases the events of authors that have become known. Only the refusals of plugins have a `step`.
    pub(super) fn retry_authors<'k>(
        &self,
        authors: impl Iterator<Item = &'k PublicKey>,
    ) -> Result<(), StoreError> {
        let authors: HashSet<_> = authors.map(|key| Some(prefix(&key.0))).collect();
        if !authors.is_empty() && !self.is_stopped() {
            let is_selected = |row: &DiscardedRow| authors.contains(&row.author);
            release(&self.database, &self.writes, Occasion::Known, "step > 0", is_selected)?;
        }
        Ok(())
    }
}
