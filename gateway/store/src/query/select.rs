//! Finds the rows of matching events for plugins, within a budget.

use std::cell::{Cell, RefCell};

use nostr_gateway_pipeline::{LookupBudget, LookupError, Viewer};
use nostr_gateway_protocol::{Filter, TopicName};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget},
    lookup::topic_number,
    matches::{Matches, Wanted},
};
use crate::{memory::MemoryIndex, tag_index::TagIndex};

/// Index entries that cost as much as reading a row.
const ENTRIES_OF_A_ROW: u64 = 16;

struct Charged<'b> {
    cost: RefCell<&'b mut LookupBudget>,
    entries: Cell<u64>,
}

impl QueryLimits for Charged<'_> {
    fn check(&self) -> Result<(), QueryEnd> {
        self.cost.borrow_mut().spend(1).map_err(|_| QueryEnd::OutOfBounds)
    }

    fn check_time(&self) -> Result<(), QueryEnd> {
        self.entries.set(self.entries.get() + 1);
        if self.entries.get().is_multiple_of(ENTRIES_OF_A_ROW) { self.check() } else { Ok(()) }
    }
}

/// Returns up to `max` rows, newest event first. The caller holds the transaction.
pub(crate) fn select(
    snapshot: &Connection,
    memory: &MemoryIndex,
    filter: &Filter,
    topic: Option<&TopicName>,
    viewer: &Viewer,
    max: usize,
    cost: &mut LookupBudget,
) -> Result<Vec<i64>, LookupError> {
    cost.spend(1 + filter.values() as u64)?;
    let number = topic.map(|name| topic_number(snapshot, name)).transpose()?;
    if number == Some(None) || filter.matches_nothing() || max == 0 {
        return Ok(Vec::new());
    }
    let limits = Charged { cost: RefCell::new(cost), entries: Cell::new(0) };
    let (now, scan_budget) = (unix_now(), ScanBudget::USUAL);
    let wanted = Wanted { events: max, text: false, in_order: false, now, scan_budget };
    let tags = TagIndex::new(snapshot, &memory.tags);
    let collect = || -> Result<Vec<i64>, QueryEnd> {
        let conditions = Conditions::new(snapshot, memory, filter, number.flatten())?;
        let mut matches =
            Matches::new(snapshot, memory, &tags, &conditions, viewer, wanted, &limits)?;
        let mut rows = Vec::new();
        while rows.len() < max {
            let Some((row, _)) = matches.next(&limits)? else { break };
            rows.push(row);
        }
        Ok(rows)
    };
    collect().map_err(|end| match end {
        QueryEnd::Failed(error) => LookupError::Store(error),
        QueryEnd::OutOfBounds | QueryEnd::Stopped => LookupError::Cost,
    })
}
