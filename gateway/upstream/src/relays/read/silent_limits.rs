//! Tests an empty answer to a wide filter. Some relays skip a filter that exceeds their limits, and send a plain EOSE.
//!
//! The test takes any event of the relay, and puts its values into the filter. If the relay returns it for short
//! lists but not for the long ones, it has a limit. Lists that are no longer than one that has matched need no test.

use std::collections::BTreeMap;

use nostr_gateway_protocol::{Event, Filter};
use tokio::time::Instant;

use super::{
    diagnosis::ROUND_LIMITS,
    filter_lists::List,
    request::{MAX_RATE_LIMITED, Step, StoredRequest},
};
use crate::relays::{
    Connection, Priority, RelayClientError, RequestFailure,
    limits::{GUESS_TTL, LIMIT_TTL, Limit},
};

/// Lists of these lengths are taken to be within any limit: kinds and tag values, and ids and authors.
const SHORT_LIST: usize = 10;
const SHORT_LIST_OF_KEYS: usize = 100;
/// The limit of the SQL stores that khatru and relayer use.
const USUAL_TAG_VALUES: usize = 100;
/// Events that are read to find one with the tags of a filter.
const CANDIDATES: u64 = 5;

/// The lengths of lists for which an empty answer of the relay is believed.
#[derive(Default)]
pub(in crate::relays) struct TrustedLengths {
    /// The longest for which it has returned an event.
    matched: BTreeMap<Limit, usize>,
    /// The longest that was tested, perhaps without a result, and until when that is enough.
    tested: BTreeMap<Limit, (usize, Instant)>,
}

impl TrustedLengths {
    /// Returns the lengths that were not trusted before.
    pub fn record_match(&mut self, filter: &Filter) -> Vec<(Limit, usize)> {
        let mut longer = Vec::new();
        for list in List::all_of(filter) {
            let longest = self.matched.entry(Limit::of(list)).or_default();
            if list.len(filter) > short_len(list).max(*longest) {
                *longest = list.len(filter);
                longer.push((Limit::of(list), *longest));
            }
        }
        longer
    }

    /// Adds a length that has matched in an earlier run.
    pub fn restore(&mut self, limit: Limit, len: usize) {
        self.matched.insert(limit, len);
    }

    /// The lists of the filter that may be too long.
    fn doubtful(&mut self, filter: &Filter) -> Vec<List> {
        self.tested.retain(|_, (_, until)| *until > Instant::now());
        let mut lists = List::all_of(filter);
        lists.retain(|list| list.len(filter) > self.longest(*list));
        lists
    }

    fn record_test(&mut self, filter: &Filter, lists: &[List]) {
        for list in lists {
            self.tested.insert(Limit::of(*list), (list.len(filter), Instant::now() + GUESS_TTL));
        }
    }

    fn longest(&self, list: List) -> usize {
        let limit = Limit::of(list);
        let matched = self.matched.get(&limit).copied().unwrap_or(0);
        let tested = self.tested.get(&limit).map_or(0, |(len, _)| *len);
        short_len(list).max(matched).max(tested)
    }
}

const fn short_len(list: List) -> usize {
    match list {
        List::Kinds | List::Tag(_) => SHORT_LIST,
        List::Ids | List::Authors => SHORT_LIST_OF_KEYS,
    }
}

/// What a test request has returned.
enum Found {
    Event(Box<Event>),
    Nothing,
    /// The answer was not whole.
    Unknown,
}

impl Connection {
    /// Tests filters for which the relay has returned no event. Returns whether that has shown a limit.
    pub(in crate::relays) async fn find_silent_limit(
        &self,
        filters: &[Filter],
        priority: Priority,
    ) -> Result<bool, RelayClientError> {
        for filter in filters {
            // Another part may have learned a limit since the request was sent.
            if self.fit(filter).len() > 1 {
                return Ok(true);
            }
            let lists = self.treatment().lock().trusted_lengths.doubtful(filter);
            if lists.is_empty() {
                continue;
            }
            let test = Test { connection: self, priority, filter, lists };
            // Boxed, because it is large and rare.
            let Some((list, max)) = Box::pin(test.run()).await? else {
                self.treatment().lock().trusted_lengths.record_test(filter, &test.lists);
                continue;
            };
            let identity = self.link().access.identity();
            let limit = Limit::of(list);
            self.relay().learn(&identity, limit, max, LIMIT_TTL);
            self.relay().save_limits().await;
            return Ok(true);
        }
        Ok(false)
    }
}

struct Test<'t> {
    connection: &'t Connection,
    priority: Priority,
    filter: &'t Filter,
    /// Its doubtful lists.
    lists: Vec<List>,
}

impl Test<'_> {
    /// Returns a list that is too long, and a length that the relay serves.
    async fn run(&self) -> Result<Option<(List, usize)>, RelayClientError> {
        let Some(event) = self.find_example().await? else { return Ok(None) };
        if !self.is_skipped(self.matching(&event, |list| list.len(self.filter))).await? {
            return Ok(None);
        }
        for list in &self.lists {
            let with_len =
                |len| self.matching(&event, |other| if other == *list { len } else { 1 });
            let len = list.len(self.filter);
            if self.lists.len() > 1 && !self.is_skipped(with_len(len)).await? {
                continue;
            }
            for max in ROUND_LIMITS.into_iter().filter(|max| *max < len) {
                match self.find(with_len(max)).await? {
                    // A temporary failure must not become a limit.
                    Found::Event(_) => {
                        return Ok(self.is_skipped(with_len(len)).await?.then_some((*list, max)));
                    }
                    Found::Nothing => {}
                    Found::Unknown => return Ok(None),
                }
            }
        }
        Ok(None)
    }

    /// Finds an event for the test: among the newest of the relay, or else among those that parts of the filter match.
    async fn find_example(&self) -> Result<Option<Box<Event>>, RelayClientError> {
        let mut filters = vec![self.broad_filter()];
        for list in &self.lists {
            if matches!(list, List::Tag(_)) && list.len(self.filter) > USUAL_TAG_VALUES {
                let parts = list.chunks(self.filter, USUAL_TAG_VALUES).into_iter();
                filters.extend(parts.map(|part| Filter { limit: Some(1), ..part }));
            }
        }
        for filter in filters {
            if let Found::Event(event) = self.find(filter).await? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// The filter without bounds and doubtful lists. Some kinds stay, because many relays demand them.
    fn broad_filter(&self) -> Filter {
        let mut broad = Filter { since: None, until: None, ..self.filter.clone() };
        // From the end, because tags are named by their position.
        for list in self.lists.iter().rev() {
            match list {
                List::Kinds => broad = list.slice(&broad, 0..SHORT_LIST),
                _ => list.remove(&mut broad),
            }
        }
        let limit = if broad.tags.len() < self.filter.tags.len() { CANDIDATES } else { 1 };
        Filter { limit: Some(limit), ..broad }
    }

    /// A variant of the filter that matches the event, with these lengths of the doubtful lists.
    fn matching(&self, event: &Event, len_of: impl Fn(List) -> usize) -> Filter {
        let mut filter = Filter { since: None, until: None, limit: Some(1), ..self.filter.clone() };
        for list in &self.lists {
            list.include(&mut filter, event, len_of(*list));
        }
        filter
    }

    async fn is_skipped(&self, filter: Filter) -> Result<bool, RelayClientError> {
        Ok(matches!(self.find(filter).await?, Found::Nothing))
    }

    /// Requests an event that has all tags of the tested filter.
    async fn find(&self, filter: Filter) -> Result<Found, RelayClientError> {
        for _ in 0..=MAX_RATE_LIMITED {
            let mut request =
                StoredRequest::send(self.connection, vec![filter.clone()], self.priority).await?;
            let mut found = Found::Nothing;
            loop {
                match request.next().await? {
                    Step::Event(event) if self.matching(&event, |_| 1).matches(&event) => {
                        found = Found::Event(Box::new(event));
                    }
                    Step::Event(_) => {}
                    Step::Whole { .. } => return Ok(found),
                    Step::Failed(RequestFailure::RateLimited(_)) => break,
                    Step::Failed(_) => return Ok(Found::Unknown),
                }
            }
        }
        Ok(Found::Unknown)
    }
}
