//! REQ: sends the matching stored events, newest first. Those of a [search](super::search) are ranked.

use std::{cell::Cell, collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{ScanSender, Scope, Seq, Viewer};
use nostr_gateway_protocol::{Filter, client_message::Completeness};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, RowLimit, ScanBudget},
    lookup::topic_number,
    matches::{Matches, Wanted},
    search::RankedPage,
};
use crate::{
    database::open,
    memory::{MemoryIndex, event_cache::EventRow},
    tag_index::TagIndex,
};

pub(super) const ANY_MESSAGE: &str =
    "SELECT 1 FROM events INDEXED BY events_by_kind WHERE kind IN (4, 1059)";
/// Candidates that are checked beyond a limit, to find out whether it cut the result (NIP-67).
const LOOKAHEAD: u64 = 64;

/// Runs the filters on one snapshot and reports its log position.
pub(crate) fn scan(
    connection: &Connection,
    memory: &MemoryIndex,
    filters: &[Filter],
    scope: &Scope,
    viewer: &Viewer,
    out: ScanSender,
) {
    let sent = Cell::new(0);
    let send = |json| {
        sent.set(sent.get() + 1);
        Ok(out.event(json)?)
    };
    let has_all_ids =
        || matches!(filters, [Filter { ids: Some(ids), .. }] if ids.len() == sent.get());
    let ended = run(connection, memory, filters, scope, viewer, ScanBudget::USUAL, &out, send);
    match ended {
        Ok((at, Completeness::Finish))
            if *scope == Scope::All
                && !has_all_ids()
                && may_withhold(connection, filters, viewer) =>
        {
            out.end(at, Completeness::Unknown)
        }
        Ok((at, completeness)) => out.end(at, completeness),
        Err(QueryEnd::Stopped | QueryEnd::OutOfBounds) => {}
        Err(QueryEnd::Failed(error)) => {
            tracing::error!(%error, "a query failed");
            memory.damage.note(&error);
            out.fail(error);
        }
    }
}

/// Whether direct messages of others could match a filter without kinds. It must not depend on whether one does,
/// or the hint would reveal who has messages.
fn may_withhold(connection: &Connection, filters: &[Filter], viewer: &Viewer) -> bool {
    filters.iter().any(|filter| filter.kinds.is_none() && !viewer.reads_all_messages_in(filter))
        && connection.prepare_cached(ANY_MESSAGE).and_then(|mut any| any.exists([])).unwrap_or(true)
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
) -> Result<(Seq, Completeness), QueryEnd> {
    // The first read of the transaction fixes the snapshot for all filters and the log position.
    let snapshot = connection.unchecked_transaction()?;
    let at = open::head(&snapshot)?;
    let topic = match scope {
        Scope::All => None,
        Scope::Topic(name) => match topic_number(&snapshot, name)? {
            Some(number) => Some(number),
            None => return Ok((at, Completeness::Finish)),
        },
    };
    let now = unix_now();
    let tags = TagIndex::new(&snapshot, &memory.tags);
    let mut completeness = Completeness::Finish;
    let (mut sent, mut further) = (HashSet::new(), Vec::new());
    for filter in filters {
        if filter.matches_nothing() {
            continue;
        }
        let mut left = filter.limit.unwrap_or(u64::MAX);
        if left == 0 {
            completeness = completeness.max(Completeness::Unknown);
            continue;
        }
        let conditions = Conditions::new(&snapshot, memory, filter, topic)?;
        let events = usize::try_from(left).unwrap_or(usize::MAX).min(10_000);
        let wanted = Wanted { events, text: true, in_order: true, now, scan_budget };
        let mut matches =
            Matches::new(&snapshot, memory, &tags, &conditions, viewer, wanted, stop)?;
        let mut ranked = RankedPage::of(&matches)?;
        while left > 0 {
            let Some((row, EventRow { json: Some(json), .. })) = matches.next(stop)? else { break };
            left -= 1;
            if filters.len() == 1 || sent.insert(row) {
                match &mut ranked {
                    Some(page) => page.add(row, json, stop)?,
                    None => send(json)?,
                }
            }
        }
        for json in ranked.into_iter().flat_map(RankedPage::into_events) {
            send(json?)?;
        }
        if left == 0 {
            let few = RowLimit::new(stop, LOOKAHEAD);
            completeness = match matches.next(&few) {
                Ok(None) => completeness,
                // With several filters, another one may send that event.
                Ok(Some((row, _))) => {
                    further.push(row);
                    Completeness::Unknown
                }
                Err(QueryEnd::OutOfBounds) => Completeness::Unknown,
                Err(end) => return Err(end),
            };
        }
    }
    // The search index may be slightly behind.
    let is_behind = || memory.search.get().is_none_or(|search| search.cursor() < at);
    if filters.iter().any(|filter| filter.words().is_some()) && is_behind() {
        completeness = completeness.max(Completeness::Unknown);
    }
    if further.iter().any(|row| !sent.contains(row)) {
        completeness = Completeness::More;
    }
    Ok((at, completeness))
}
