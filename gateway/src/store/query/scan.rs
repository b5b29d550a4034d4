//! REQ: sends the matching stored events, newest first.

use std::{collections::HashSet, sync::Arc};

use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, RowLimit, ScanBudget},
    lookup::topic_number,
    matches::{Matches, Wanted},
    row_filter,
};
use crate::{
    clock::unix_now,
    pipeline::{ScanSender, Scope, Seq, Viewer},
    protocol::Filter,
    store::{memory::MemoryIndex, open},
};

/// Candidates that are checked beyond a limit, to find out whether it cut the result (NIP-67).
const LOOK_FURTHER: u64 = 64;

/// Runs the filters on one snapshot and reports its log position.
pub(in crate::store) fn scan(
    connection: &Connection,
    memory: &MemoryIndex,
    filters: &[Filter],
    scope: &Scope,
    viewer: &Viewer,
    out: &ScanSender,
) {
    let send = |json| Ok(out.event(json)?);
    match run(connection, memory, filters, scope, viewer, ScanBudget::USUAL, out, send) {
        Ok((at, complete)) => out.end(at, complete),
        Err(QueryEnd::Stopped | QueryEnd::OutOfBounds) => {}
        Err(QueryEnd::Failed(error)) => {
            tracing::error!(%error, "a query failed");
            out.fail(error);
        }
    }
}

/// Returns the log position of the snapshot and whether every match was sent.
#[allow(clippy::too_many_arguments, reason = "the query and its output")]
pub(super) fn run(
    connection: &Connection,
    memory: &MemoryIndex,
    filters: &[Filter],
    scope: &Scope,
    viewer: &Viewer,
    scan_budget: ScanBudget,
    stop: &impl QueryLimits,
    send: impl Fn(Arc<str>) -> Result<(), QueryEnd>,
) -> Result<(Seq, bool), QueryEnd> {
    // The first read of the transaction fixes the snapshot for all filters and the log position.
    let snapshot = connection.unchecked_transaction()?;
    let at = open::head(&snapshot)?;
    let topic = match scope {
        Scope::All => None,
        Scope::Topic(name) => match topic_number(&snapshot, name)? {
            Some(number) => Some(number),
            None => return Ok((at, true)),
        },
    };
    let now = unix_now();
    let mut complete = true;
    let mut sent = HashSet::new();
    for filter in filters {
        if filter.matches_nothing() {
            continue;
        }
        let mut left = filter.limit.unwrap_or(u64::MAX);
        if left == 0 {
            complete = false;
            continue;
        }
        let conditions = Conditions::new(&snapshot, memory, filter, topic)?;
        let events = usize::try_from(left).unwrap_or(usize::MAX).min(10_000);
        let wanted = Wanted { events, text: true, in_order: true, now, scan_budget };
        let mut matches = Matches::new(&snapshot, memory, &conditions, viewer, wanted, stop)?;
        while left > 0 {
            let next = matches.next(stop, |row| row_filter::text(row).map(Arc::<str>::from))?;
            let Some((row, json)) = next else { break };
            left -= 1;
            if filters.len() == 1 || sent.insert(row) {
                send(json)?;
            }
        }
        if left == 0 && complete {
            let few = RowLimit::new(stop, LOOK_FURTHER);
            complete = match matches.next(&few, |_| Ok(())) {
                Ok(further) => further.is_none(),
                Err(QueryEnd::OutOfBounds) => false,
                Err(end) => return Err(end),
            };
        }
    }
    // The search index may be slightly behind.
    let is_behind = || memory.search.get().is_none_or(|search| search.cursor() < at);
    if complete && filters.iter().any(|filter| filter.words().is_some()) && is_behind() {
        complete = false;
    }
    Ok((at, complete))
}
