//! Collects the ids for a reconciliation (NIP-77).

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::{IdSet, Scope, StoreError, Viewer};
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget, TimeAndRowLimit},
    lookup::topic_number,
    matches::{Matches, Wanted},
};
use crate::{memory::MemoryIndex, tag_index::TagIndex};

/// Queries that take longer are refused.
const TIMEOUT: Duration = Duration::from_secs(20);

/// `created_at` and id of the matching events. `gone` returns whether the caller has stopped waiting.
pub(crate) fn ids(
    connection: &Connection,
    memory: &MemoryIndex,
    filter: &Filter,
    scope: &Scope,
    viewer: &Viewer,
    max: usize,
    gone: impl Fn() -> bool,
) -> Result<IdSet, StoreError> {
    let bounds = TimeAndRowLimit::new(gone, Some(Instant::now() + TIMEOUT), u64::MAX);
    run(connection, memory, filter, scope, viewer, max, ScanBudget::USUAL, &bounds)
}

#[allow(clippy::too_many_arguments, reason = "the query and its limits")]
pub(super) fn run(
    connection: &Connection,
    memory: &MemoryIndex,
    filter: &Filter,
    scope: &Scope,
    viewer: &Viewer,
    max: usize,
    scan_budget: ScanBudget,
    stop: &impl QueryLimits,
) -> Result<IdSet, StoreError> {
    let limit =
        filter.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let mut found = Vec::new();
    let snapshot = connection.unchecked_transaction()?;
    let topic = match scope {
        Scope::All => None,
        Scope::Topic(name) => match topic_number(&snapshot, name)? {
            Some(number) => Some(number),
            None => return Ok(IdSet::All(found)),
        },
    };
    if filter.matches_nothing() || limit == 0 {
        return Ok(IdSet::All(found));
    }
    let tags = TagIndex::new(&snapshot, &memory.tags);
    let conditions = Conditions::new(&snapshot, memory, filter, topic)?;
    let wanted = Wanted {
        events: limit.min(max),
        text: false,
        // With a limit, the lowest ids of the last second are included.
        in_order: filter.limit.is_some(),
        now: unix_now(),
        scan_budget,
    };
    let mut collect = || -> Result<bool, QueryEnd> {
        let mut matches =
            Matches::new(&snapshot, memory, &tags, &conditions, viewer, wanted, stop)?;
        while found.len() < limit {
            match matches.next(stop)? {
                None => break,
                Some(_) if found.len() == max => return Ok(false),
                Some((_, event)) => found.push((event.created_at.cast_unsigned(), event.id)),
            }
        }
        Ok(true)
    };
    match collect() {
        Ok(true) => Ok(IdSet::All(found)),
        Ok(false) => Ok(IdSet::TooMany),
        Err(QueryEnd::OutOfBounds) => Err(StoreError::Other("the query took too long".to_owned())),
        Err(QueryEnd::Stopped) => Err(StoreError::Other("the query was cancelled".to_owned())),
        Err(QueryEnd::Failed(error)) => Err(error),
    }
}
