//! Lets limits take the events last that have yet to leave the gateway.

use std::{
    cell::{OnceCell, RefCell},
    collections::{HashMap, VecDeque},
};

use nostr_gateway_pipeline::{budget::Class, sending::LiveProgress};
use rusqlite::Connection;

use super::{
    rule::{Found, Rule},
    selection::Evictor,
};
use crate::sending::owed::{OwedEvents, OwedTo};

/// A step that has passed over this many owed events looks no further for others. Otherwise a relay that is away for
/// long would make each step read all that waits for it.
const MAX_PASSED: usize = 20_000;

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
    let mut passed = VecDeque::new();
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

/// Finds the oldest events of a class from a Unix time on that are not owed. Only if there are none, it finds the owed
/// ones, and those that earlier steps have left behind that time.
pub(super) fn oldest(
    evictor: &impl Evictor,
    rule: &Rule,
    class: Class,
    from: i64,
    max: usize,
    skips: impl Fn(i64) -> bool,
) -> rusqlite::Result<Vec<Found>> {
    let left_since = &rule.left_behind[class as usize];
    let mut found = search(evictor, rule, from, max, &skips)?;
    if found.others.is_empty()
        && let Some(earlier) = left_since.take()
        && earlier < from
    {
        found = search(evictor, rule, earlier, max, &skips)?;
        left_since.set(found.others.first().map(|(created_at, _)| *created_at));
    }

    let oldest_owed = found.owed.first().map(|(created_at, _)| *created_at);
    left_since.set(left_since.get().into_iter().chain(oldest_owed).min());
    found.owed.truncate(max);
    Ok(if found.others.is_empty() { found.owed } else { found.others })
}

/// Both oldest first.
struct Candidates {
    owed: Vec<Found>,
    others: Vec<Found>,
}

fn search(
    evictor: &impl Evictor,
    rule: &Rule,
    from: i64,
    max: usize,
    skips: impl Fn(i64) -> bool,
) -> rusqlite::Result<Candidates> {
    let mut owed = Vec::new();
    let mut others =
        rule.oldest(evictor.database(), from..i64::MAX, max, |(created_at, row)| {
            if skips(row) {
                return true;
            }
            let is_passed = owed.len() < MAX_PASSED && evictor.is_owed(row);
            if is_passed {
                owed.push((created_at, row));
            }
            is_passed
        })?;

    owed.extend(others.extract_if(.., |(_, row)| evictor.is_owed(*row)));
    owed.sort_unstable();
    Ok(Candidates { owed, others })
}
