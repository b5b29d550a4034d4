//! Lets limits take the events last that have yet to leave the gateway.

use std::{
    cell::{OnceCell, RefCell},
    collections::HashMap,
};

use nostr_gateway_pipeline::sending::LiveProgress;
use rusqlite::Connection;

use crate::sending::owed::{OwedEvents, OwedTo};

/// A step that has passed over this many owed events looks no further for others. Otherwise a relay that is away for
/// long would make each step read all that waits for it.
pub(super) const MAX_PASSED: usize = 20_000;

/// What is owed, for one round of maintenance. Limits must work whatever else fails, so an event that cannot be looked
/// up is not owed.
#[derive(Default)]
pub(super) struct OwedRows {
    /// Loaded on first use, because most rounds remove nothing.
    events: OnceCell<OwedEvents>,
    known: RefCell<HashMap<i64, bool>>,
}

impl OwedRows {
    /// Where the event has yet to go now.
    pub fn destinations(
        &self,
        database: &Connection,
        live: &LiveProgress,
        row: i64,
    ) -> Vec<OwedTo> {
        if self.known.borrow().get(&row) == Some(&false) {
            return Vec::new();
        }
        let events =
            self.events.get_or_init(|| OwedEvents::load(database, live).unwrap_or_default());
        events.of_row(database, row).unwrap_or_default()
    }

    /// Whether the event was owed when this was first asked.
    pub fn contains(&self, database: &Connection, live: &LiveProgress, row: i64) -> bool {
        if let Some(is_owed) = self.known.borrow().get(&row) {
            return *is_owed;
        }

        let is_owed = !self.destinations(database, live, row).is_empty();
        let mut known = self.known.borrow_mut();
        if known.len() >= 4 * MAX_PASSED {
            known.clear();
        }
        known.insert(row, is_owed);
        is_owed
    }
}

/// Yields the candidates in their order, but the owed ones after the others.
pub(super) fn owed_last<T>(
    candidates: impl Iterator<Item = T>,
    is_owed: impl Fn(&T) -> bool,
) -> impl Iterator<Item = T> {
    let mut candidates = candidates.fuse();
    let mut passed = std::collections::VecDeque::new();
    std::iter::from_fn(move || {
        while passed.len() < MAX_PASSED
            && let Some(candidate) = candidates.next()
        {
            if !is_owed(&candidate) {
                return Some(candidate);
            }
            passed.push_back(candidate);
        }
        passed.pop_front()
    })
}
