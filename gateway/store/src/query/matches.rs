//! Yields the events that match a filter and that the viewer may see, newest first.

use nostr_gateway_pipeline::Viewer;
use rusqlite::{CachedStatement, Connection};

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget},
    plan::{Plan, Planner, Source},
    row_filter::RowFilter,
    time_scan::TimeScanStep,
};
use crate::{
    events::event_rows::RowPosition,
    memory::{MemoryIndex, event_cache::EventRow},
    tag_index::TagIndex,
};

pub(super) const ID_OF: &str = "SELECT id FROM events WHERE row = ?1";

/// What the caller needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    /// How many matches it will probably read.
    pub events: usize,
    /// It reads the JSON.
    pub text: bool,
    /// Events of one second must be ordered by id, lowest first (NIP-01); otherwise in any order.
    pub in_order: bool,
    /// The current Unix time. Events that have expired by then are skipped (NIP-40).
    pub now: u64,
    pub scan_budget: ScanBudget,
}

pub(super) struct Matches<'q> {
    planner: Planner<'q>,
    plan: Option<Plan<'q>>,
    check: RowFilter<'q>,
    ids: Option<CachedStatement<'q>>,
    /// The unchecked candidates of one second; the last one is next.
    second: Vec<RowPosition>,
    created_at: i64,
    /// Number of candidates from the current plan.
    candidates: u64,
}

impl<'q> Matches<'q> {
    pub fn new(
        connection: &'q Connection,
        memory: &'q MemoryIndex,
        tags: &'q TagIndex<'q>,
        conditions: &'q Conditions<'q>,
        viewer: &'q Viewer,
        wanted: Wanted,
        stop: &impl QueryLimits,
    ) -> Result<Self, QueryEnd> {
        let Wanted { events, text, in_order, now, scan_budget } = wanted;
        let planner = Planner {
            connection,
            memory,
            tags,
            conditions,
            viewer,
            wanted: events,
            in_order,
            scan_budget,
        };
        let ids = if in_order { Some(connection.prepare_cached(ID_OF)?) } else { None };
        let mut matches = Self {
            planner,
            plan: None,
            check: RowFilter::new(connection, &memory.events, tags, conditions, viewer, now, text)?,
            ids,
            second: Vec::new(),
            created_at: 0,
            candidates: 0,
        };
        matches.choose(conditions.until, false, stop)?;
        Ok(matches)
    }

    pub const fn planner(&self) -> Planner<'q> {
        self.planner
    }

    fn choose(&mut self, until: i64, again: bool, stop: &impl QueryLimits) -> Result<(), QueryEnd> {
        self.plan = self.planner.plan(until, again, stop)?;
        self.candidates = 0;
        if let Some(plan) = &self.plan {
            self.check.driven_by(plan.driver, &plan.beside);
        }
        Ok(())
    }

    /// The next match, with the number of its row. `None` at the end.
    pub fn next(&mut self, stop: &impl QueryLimits) -> Result<Option<(i64, EventRow)>, QueryEnd> {
        loop {
            while let Some(place) = self.second.pop() {
                stop.check()?;
                if self.is_beside(place, stop)?
                    && let Some(event) = self.check.take(place)?
                {
                    return Ok(Some((place.row, event)));
                }
            }
            if !self.next_second(stop)? {
                return Ok(None);
            }
            if self.second.len() > 1 {
                self.sort(stop)?;
            }
        }
    }

    /// Whether a candidate is also in the indexes that are scanned in step.
    fn is_beside(&mut self, place: RowPosition, stop: &impl QueryLimits) -> Result<bool, QueryEnd> {
        let Some(plan) = &mut self.plan else { return Ok(true) };
        let mut at = 0;
        while let Some((condition, beside)) = plan.beside.get_mut(at) {
            match beside.has(place, stop)? {
                Some(true) => at += 1,
                Some(false) => return Ok(false),
                None => {
                    self.check.look_up(*condition);
                    plan.beside.swap_remove(at);
                }
            }
        }
        Ok(true)
    }

    fn next_second(&mut self, stop: &impl QueryLimits) -> Result<bool, QueryEnd> {
        loop {
            let Some(plan) = &mut self.plan else { return Ok(false) };
            if plan.max_wait.is_some_and(|max_wait| self.candidates > max_wait) {
                self.choose(self.created_at - 1, true, stop)?;
                continue;
            }
            match &mut plan.source {
                Source::Merge(merge) => merge.next_second(&mut self.second, stop)?,
                // One at a time, because they are not ordered by time.
                Source::Ranked(profiles) => self.second.extend(profiles.next()),
                Source::Walk(walk) => {
                    if let TimeScanStep::GaveUp(until) = walk.next_second(&mut self.second, stop)? {
                        self.choose(until, true, stop)?;
                        continue;
                    }
                }
            }
            let Some(place) = self.second.first() else { return Ok(false) };
            self.created_at = place.created_at;
            self.candidates += self.second.len() as u64;
            return Ok(true);
        }
    }

    /// Sorts by id, lowest first. Reads only the ids, because a second may contain very many events.
    fn sort(&mut self, stop: &impl QueryLimits) -> Result<(), QueryEnd> {
        let Some(statement) = &mut self.ids else { return Ok(()) };
        let mut found: Vec<([u8; 32], RowPosition)> = Vec::with_capacity(self.second.len());
        for place in self.second.drain(..) {
            stop.check()?;
            let mut rows = statement.query([place.row])?;
            if let Some(row) = rows.next()? {
                found.push((row.get(0)?, place));
            }
        }
        found.sort_unstable_by(|a, b| b.cmp(a));
        self.second.extend(found.into_iter().map(|(_, place)| place));
        Ok(())
    }
}
