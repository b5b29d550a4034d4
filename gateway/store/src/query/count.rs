//! COUNT (NIP-45): counts the matching events.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Count, Scope, StoreError, Viewer};
use nostr_gateway_protocol::{Filter, PublicKey, hyperloglog::HyperLogLog};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget, TimeAndRowLimit},
    lookup::topic_number,
    matches::{Matches, Wanted},
};
use crate::{
    memory::{MemoryIndex, event_cache::EventRow},
    search::Search,
    tag_index::TagIndex,
};

pub(super) const KEY_OF: &str = "SELECT pubkey FROM authors WHERE author = ?1";
/// After this time, the count so far is returned.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The same after this number of candidates.
const MAX_ROWS: u64 = 1_000_000;

/// Counts the distinct events that match at least one filter. `gone` returns whether the caller has stopped
/// waiting.
pub(crate) fn count(
    connection: &Connection,
    memory: &MemoryIndex,
    filters: &[Filter],
    scope: &Scope,
    viewer: &Viewer,
    gone: impl Fn() -> bool,
) -> Result<Count, StoreError> {
    let bounds = TimeAndRowLimit::new(gone, Some(Instant::now() + TIMEOUT), MAX_ROWS);
    run(connection, memory, filters, scope, viewer, ScanBudget::USUAL, &bounds)
}

pub(super) fn run(
    connection: &Connection,
    memory: &MemoryIndex,
    filters: &[Filter],
    scope: &Scope,
    viewer: &Viewer,
    scan_budget: ScanBudget,
    stop: &impl QueryLimits,
) -> Result<Count, StoreError> {
    let snapshot = connection.unchecked_transaction()?;
    let mut hll = HyperLogLog::for_filters(filters);
    let mut key_of = snapshot.prepare_cached(KEY_OF)?;
    let topic = match scope {
        Scope::All => None,
        Scope::Topic(name) => match topic_number(&snapshot, name)? {
            Some(number) => Some(number),
            None => return Ok(Count { count: 0, approximate: false, hll }),
        },
    };
    let now = unix_now();
    let tags = TagIndex::new(&snapshot, &memory.tags);
    let (mut count, mut counted, mut authors) = (0, HashSet::new(), HashSet::new());
    for filter in filters.iter().filter(|filter| !filter.matches_nothing()) {
        let conditions = Conditions::new(&snapshot, memory, filter, topic)?;
        let wanted = Wanted { events: usize::MAX, text: false, in_order: false, now, scan_budget };
        let mut each = || -> Result<(), QueryEnd> {
            let mut matches =
                Matches::new(&snapshot, memory, &tags, &conditions, viewer, wanted, stop)?;
            while let Some((row, EventRow { author, .. })) = matches.next(stop)? {
                match &mut hll {
                    Some(hll) if authors.insert(author) => {
                        hll.add(&PublicKey(key_of.query_row([author], |found| found.get(0))?))
                    }
                    // NDK would show the number of authors instead of the count.
                    Some(registers) if !registers.counts_authors => hll = None,
                    _ => {}
                }
                if filters.len() == 1 || counted.insert(row) {
                    count += 1;
                }
            }
            Ok(())
        };
        match each() {
            Ok(()) => {}
            Err(QueryEnd::OutOfBounds) => return Ok(Count { count, approximate: true, hll }),
            Err(QueryEnd::Stopped) => {
                return Err(StoreError::Other("the query was cancelled".to_owned()));
            }
            Err(QueryEnd::Failed(error)) => return Err(error),
        }
    }

    let has_search = filters.iter().any(|filter| filter.words().is_some());
    let approximate = has_search && memory.search.get().is_some_and(Search::is_far_behind);
    Ok(Count { count, approximate, hll })
}
