//! The query planner: chooses the driving index of a filter.
//!
//! Any indexed condition can yield the candidates; the other conditions are then checked for each. The best
//! index has the fewest candidates *in the newest part*, where the results are. If this is unknown, the
//! planner samples each index and takes the one whose sample reaches furthest back in time. All indexes yield
//! newest first, so the plan can be changed during the scan.

use nostr_gateway_pipeline::Viewer;
use rusqlite::{Connection, OptionalExtension};

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits, ScanBudget},
    lookup::places_of,
    merge::{Index, Key, Merge, RangeReader, Reach, author_kind},
    second_index::SecondIndexScan,
    time_scan::TimeScan,
};
use crate::{
    events::event_rows::RowPosition,
    memory::{MemoryIndex, newest::Bound},
    tag_index::TagIndex,
};

/// The condition whose index yields the candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrivingIndex {
    Ids,
    Author,
    Kind,
    /// One of the tag conditions.
    Tag(usize),
    Topic,
    Time,
    /// The words of a search (NIP-50).
    Words,
}

pub(super) enum Source<'q> {
    Merge(Merge<'q>),
    Walk(TimeScan<'q>),
    /// Profiles that match a search, best first.
    Ranked(std::vec::IntoIter<RowPosition>),
}

pub(super) struct Plan<'q> {
    pub driver: DrivingIndex,
    pub source: Source<'q>,
    /// Number of candidates after which to plan again; `None` if there is no alternative.
    pub max_wait: Option<u64>,
    /// Indexes of other conditions that are scanned in step.
    pub beside: Vec<(DrivingIndex, SecondIndexScan<'q>)>,
}

/// If the filter's kinds make up more than 1 in this many events, their index is not worth scanning.
const COMMON_KINDS: u64 = 16;

/// With this many times `few_ranges` (authors times kinds), a time scan is tried without looking up the
/// ranges. Nearly always more than a few of them have events, and an unsuccessful time scan is short.
const TIME_SCAN_FACTOR: usize = 8;

/// Everything that a plan is based on.
#[derive(Clone, Copy)]
pub(super) struct Planner<'q> {
    pub connection: &'q Connection,
    pub memory: &'q MemoryIndex,
    pub tags: &'q TagIndex<'q>,
    pub conditions: &'q Conditions<'q>,
    pub viewer: &'q Viewer,
    /// How many events the caller will probably read.
    pub wanted: usize,
    /// Whether their order matters.
    pub in_order: bool,
    pub scan_budget: ScanBudget,
}

/// The ranges of the filter's authors or kinds, each with an upper bound for its newest event.
struct Ranges {
    driver: DrivingIndex,
    index: Index,
    list: Vec<(Key, i64)>,
    /// Approximate number of events in these ranges and in the whole store; `None` if unknown.
    share: Option<(u64, u64)>,
}

impl<'q> Planner<'q> {
    /// Plans the scan of events up to and including `until`. `again` is whether a previous plan was
    /// abandoned. `None` if nothing can match.
    pub fn plan(
        &self,
        until: i64,
        again: bool,
        stop: &impl QueryLimits,
    ) -> Result<Option<Plan<'q>>, QueryEnd> {
        let window = (self.conditions.since, until);
        if let Some(search) = self.conditions.filter.words() {
            let source = self.search(search, window, stop)?;
            return Ok(source.and_then(|source| plan(DrivingIndex::Words, source, None)));
        }
        if let Some(ids) = &self.conditions.filter.ids {
            let places = places_of(self.connection, ids)?;
            return Ok(merge(DrivingIndex::Ids, Merge::of_places(places, window), None));
        }
        if !again && self.prefers_time_scan() {
            return Ok(self.walk(until, true)?);
        }
        let ranges = self.authors_or_kinds()?;
        if ranges.as_ref().is_some_and(|ranges| ranges.list.is_empty()) {
            return Ok(None);
        }
        let tags = (0..self.conditions.tags.len()).map(DrivingIndex::Tag);
        let others: Vec<DrivingIndex> =
            tags.chain(self.conditions.topic.map(|_| DrivingIndex::Topic)).collect();
        match (ranges, others.as_slice()) {
            (None, []) => Ok(self.walk(until, false)?),
            (Some(ranges), []) => {
                if ranges.list.len() > self.scan_budget.few_ranges && !again {
                    Ok(self.walk(until, true)?)
                } else {
                    Ok(merge(ranges.driver, self.merge_of(ranges, window)?, None))
                }
            }
            (None, [driver]) => Ok(merge(*driver, self.ranges_of(*driver, window)?, None)),
            (Some(ranges), _) if self.are_few(&ranges) => {
                Ok(merge(ranges.driver, self.merge_of(ranges, window)?, None))
            }
            (Some(ranges), [driver]) if !again && is_common(&ranges) => {
                let wanted = u64::try_from(self.wanted).unwrap_or(u64::MAX);
                let expected = wanted.saturating_mul(COMMON_KINDS);
                let max_wait =
                    expected.clamp(self.scan_budget.max_wait / 4, self.scan_budget.max_wait);
                Ok(merge(*driver, self.ranges_of(*driver, window)?, Some(max_wait)))
            }
            (ranges, others) => self.compare(ranges, others, window, stop),
        }
    }

    /// Samples the indexes and chooses the one with the fewest candidates per time.
    fn compare(
        &self,
        ranges: Option<Ranges>,
        others: &[DrivingIndex],
        window: (i64, i64),
        stop: &impl QueryLimits,
    ) -> Result<Option<Plan<'q>>, QueryEnd> {
        let mut sampled = Vec::with_capacity(others.len() + 1);
        if let Some(ranges) = ranges {
            sampled.push((ranges.driver, self.merge_of(ranges, window)?));
        }
        for driver in others {
            sampled.push((*driver, self.ranges_of(*driver, window)?));
        }
        let mut best: Option<(Reach, usize)> = None;
        for (at, (_, merge)) in sampled.iter_mut().enumerate() {
            let reach = merge.sample(self.scan_budget.sample, stop)?;
            if best.is_none_or(|(best, _)| reach.rank() < best.rank()) {
                best = Some((reach, at));
            }
        }
        let Some((_, best)) = best else { return Ok(None) };
        let (driver, source) = sampled.swap_remove(best);
        let beside = sampled
            .into_iter()
            .filter_map(|(driver, merge)| Some((driver, SecondIndexScan::of(merge, &source)?)))
            .collect();
        let chosen = merge(driver, source, Some(self.scan_budget.max_wait));
        Ok(chosen.map(|plan| Plan { beside, ..plan }))
    }

    /// Whether the filter consists only of authors and kinds, and so many that looking up each would cost
    /// more than the time scan that is tried first anyway.
    fn prefers_time_scan(&self) -> bool {
        let Conditions { filter, authors, tags, topic, .. } = self.conditions;
        let kinds = filter.kinds.as_ref().map_or(1, Vec::len);
        let ranges = authors.as_ref().map_or(0, |authors| authors.len().saturating_mul(kinds));
        tags.is_empty()
            && topic.is_none()
            && ranges > self.scan_budget.few_ranges * TIME_SCAN_FACTOR
    }

    fn are_few(&self, ranges: &Ranges) -> bool {
        ranges.share.is_some_and(|(count, _)| count <= self.scan_budget.few_candidates)
    }

    fn walk(&self, until: i64, must_pay: bool) -> rusqlite::Result<Option<Plan<'q>>> {
        let scan_budget = must_pay.then_some(self.scan_budget);
        let walk =
            TimeScan::new(self.connection, self.conditions, until, self.wanted, scan_budget)?;
        Ok(plan(DrivingIndex::Time, Source::Walk(walk), None))
    }

    fn merge_of(&self, ranges: Ranges, window: (i64, i64)) -> rusqlite::Result<Merge<'q>> {
        let reader = RangeReader::of(self.connection, ranges.index)?;
        Ok(Merge::new(reader, ranges.list, window, self.wanted))
    }

    /// The ranges of a tag condition or of the topic.
    fn ranges_of(&self, driver: DrivingIndex, window: (i64, i64)) -> rusqlite::Result<Merge<'q>> {
        let (reader, keys) = match driver {
            DrivingIndex::Tag(n) => {
                let keys = self.conditions.tags.get(n).map(|tag| tag.keys.clone());
                (RangeReader::Tags(self.tags.ranges()?), keys.unwrap_or_default())
            }
            _ => {
                let reader = RangeReader::of(self.connection, Index::Topic)?;
                (reader, self.conditions.topic.into_iter().collect())
            }
        };
        let list = keys.into_iter().map(|key| (key, i64::MAX));
        Ok(Merge::new(reader, list, window, self.wanted))
    }

    /// The ranges of the filter's authors and kinds, if it has any.
    fn authors_or_kinds(&self) -> rusqlite::Result<Option<Ranges>> {
        let Conditions { filter, authors, .. } = self.conditions;
        let (driver, index) = match (authors, &filter.kinds) {
            (Some(_), _) => (DrivingIndex::Author, Index::AuthorKind),
            (None, Some(_)) => (DrivingIndex::Kind, Index::Kind),
            (None, None) => return Ok(None),
        };
        let (mut list, mut count) = (Vec::new(), 0);
        let mut unknown = false;
        let bounds = self.memory.newest.read();
        let total = bounds.total();
        let mut add = |key, bound| match bound {
            Bound::Nothing => {}
            Bound::Stored { newest, count: stored } => {
                list.push((key, newest));
                count += stored;
            }
            Bound::Unknown => {
                list.push((key, i64::MAX));
                unknown = true;
            }
        };
        match (authors, &filter.kinds) {
            (Some(authors), Some(kinds)) => {
                for author in authors {
                    bounds.of_each(*author, kinds, |kind, bound| {
                        add(author_kind(*author, kind), bound);
                    });
                }
            }
            (Some(authors), None) if bounds.knows_authors() => {
                for author in authors {
                    bounds.of_all(*author, |kind, bound| add(author_kind(*author, kind), bound));
                }
            }
            (Some(authors), None) => {
                // Release the lock, so that the writer does not wait for the query.
                drop(bounds);
                for author in authors {
                    for kind in kinds_of(self.connection, *author)? {
                        add(author_kind(*author, kind), Bound::Unknown);
                    }
                }
            }
            (None, kinds) => {
                for kind in kinds.iter().flatten() {
                    add(i64::from(*kind), bounds.of_kind(*kind));
                }
            }
        }
        let share = total.filter(|_| !unknown).map(|total| (count, total));
        Ok(Some(Ranges { driver, index, list, share }))
    }
}

/// Whether these are common kinds, for which a check per event is cheaper than their index.
fn is_common(ranges: &Ranges) -> bool {
    ranges.driver == DrivingIndex::Kind
        && ranges.share.is_some_and(|(count, total)| count.saturating_mul(COMMON_KINDS) >= total)
}

fn merge(driver: DrivingIndex, merge: Merge<'_>, max_wait: Option<u64>) -> Option<Plan<'_>> {
    plan(driver, Source::Merge(merge), max_wait)
}

#[allow(clippy::unnecessary_wraps, reason = "callers return the result directly")]
fn plan(driver: DrivingIndex, source: Source<'_>, max_wait: Option<u64>) -> Option<Plan<'_>> {
    Some(Plan { driver, source, max_wait, beside: Vec::new() })
}

pub(super) const NEXT_KIND: &str = "SELECT kind FROM events INDEXED BY events_by_author \
     WHERE author = ?1 AND kind > ?2 ORDER BY kind LIMIT 1";

/// The kinds of the author's events, with one lookup for each.
fn kinds_of(connection: &Connection, author: u32) -> rusqlite::Result<Vec<u16>> {
    let mut statement = connection.prepare_cached(NEXT_KIND)?;
    let (mut kinds, mut last) = (Vec::new(), -1_i64);
    while let Some(kind) =
        statement.query_row([i64::from(author), last], |row| row.get::<_, u16>(0)).optional()?
    {
        kinds.push(kind);
        last = i64::from(kind);
    }
    Ok(kinds)
}
