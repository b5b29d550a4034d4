//! Asks strfry how many events it has for some filters (NIP-45). A read budget withholds events, but does not change
//! their count. So the count shows any cut, also one that a [marker](super::markers) or a probe would miss.
//!
//! Other programs may estimate a count, or ignore `limit` in it.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use nostr_gateway_protocol::{Filter, kinds};
use tokio::time::Instant;

use super::refusal::{is_over_read_budget, named_read_budget};
use crate::relays::{
    Connection, Priority, RelayClientError, client::CountAnswer, is_rate_limit, pacing::Lane,
};

/// For how long a relay is not asked for counts after they have failed.
const PAUSE: Duration = Duration::from_secs(3_600);
/// A budget refills in a minute. If a query lacks the same number of events so often and for so long, the relay hides them.
const MAX_EQUAL_SHORTFALLS: usize = 6;
const REFILL_TIME: Duration = Duration::from_secs(60);
/// Longer than the pauses between the retries of a query.
const SHORTFALL_TTL: Duration = Duration::from_secs(600);

/// What a relay says about the number of its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Count {
    Events(u64),
    /// It may object to the filters, or to counting.
    Refused,
    Unknown,
}

/// What speaks against the counts of a relay.
#[derive(Default)]
pub(in crate::relays) struct CountFaults {
    /// The latest answers that have lacked events, oldest first: a hash of query and number, and when they came.
    shortfalls: Vec<(u64, Instant)>,
    paused_until: Option<Instant>,
    /// If a lasting shortfall has caused that pause, its events.
    withheld: u64,
}

/// Whether strfry sends all events of this kind that it counts. By default it hides direct messages.
pub fn is_countable(kind: u16) -> bool {
    !kinds::is_for_parties_only(kind)
}

impl Connection {
    pub fn offers_counts(&self) -> bool {
        let announced = self.announced();
        let is_paused = || {
            let until = self.treatment().lock().count_faults.paused_until;
            until.is_some_and(|until| until > Instant::now())
        };
        announced.count && announced.is_strfry() && self.own_client().is_some() && !is_paused()
    }

    /// Asks in its turn how many events match these filters, which must fit into one request.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn count(
        &self,
        filters: &[Filter],
        priority: Priority,
    ) -> Result<Count, RelayClientError> {
        let is_exact = |filter: &Filter| {
            filter.kinds.as_ref().is_some_and(|kinds| kinds.iter().copied().all(is_countable))
        };
        let can_count = self.offers_counts() && filters.iter().all(is_exact);
        let Some(client) = self.own_client().filter(|_| can_count) else {
            return Ok(Count::Unknown);
        };

        self.wait_for_turn(self.request_ticket(priority, filters.len())).await?;
        let sent_at = Instant::now();
        let answer = match client.count(filters).await {
            Err(RelayClientError::TooLong { .. }) => return Ok(Count::Unknown),
            answer => answer?,
        };

        Ok(match answer {
            CountAnswer::Events(events) => {
                self.record_answer(Lane::Requests, sent_at);
                Count::Events(events)
            }
            CountAnswer::Inexact => Count::Unknown,
            CountAnswer::Closed(why) if is_over_read_budget(&why) => {
                self.record_cut(named_read_budget(&why));
                Count::Unknown
            }
            CountAnswer::Closed(why) | CountAnswer::Notice(why) if is_rate_limit(&why) => {
                self.relay().record_objection(Lane::Requests, sent_at);
                Count::Unknown
            }
            CountAnswer::Closed(_) => Count::Refused,
            CountAnswer::Notice(_) | CountAnswer::Silent => {
                self.pause_counts();
                Count::Unknown
            }
        })
    }

    /// How many events the answer to a request with these filters must have.
    pub(in crate::relays) async fn count_answer(
        &self,
        filters: &[Filter],
        priority: Priority,
    ) -> Result<Count, RelayClientError> {
        // strfry applies its own limit only to a REQ.
        let Some(max) = self.limits().events.filter(|_| self.offers_counts()) else {
            return Ok(Count::Unknown);
        };
        let limited = |filter: &Filter| Filter {
            limit: Some(filter.limit.unwrap_or(max).min(max)),
            ..filter.clone()
        };
        self.count(&Vec::from_iter(filters.iter().map(limited)), priority).await
    }

    /// Records that an answer lacks so many of the counted events. Pauses the counts if the relay hides them.
    pub(in crate::relays) fn record_shortfall(&self, filters: &[Filter], missing: u64) {
        // A retry may have other time bounds.
        let mut hasher = DefaultHasher::new();
        for Filter { ids, authors, kinds, tags, .. } in filters {
            (ids, authors, kinds, tags, missing).hash(&mut hasher);
        }

        if self.treatment().lock().count_faults.add_shortfall(hasher.finish()) {
            let url = &*self.relay().url;
            tracing::warn!(url, missing, "the relay keeps counting events that it does not send");
            self.pause_counts();
            self.treatment().lock().count_faults.withheld = missing;
        }
    }

    /// At least so many events the relay counts and does not send, although its answers pass as whole for now.
    pub fn withheld_events(&self) -> u64 {
        if self.offers_counts() { 0 } else { self.treatment().lock().count_faults.withheld }
    }

    /// Leaves the evidence to markers and probes for a while.
    pub fn pause_counts(&self) {
        tracing::debug!(url = &*self.relay().url, "the relay's counts are of no use");
        self.treatment().lock().count_faults =
            CountFaults { paused_until: Some(Instant::now() + PAUSE), ..CountFaults::default() };
    }
}

impl CountFaults {
    /// Returns whether this shortfall has outlasted any budget.
    fn add_shortfall(&mut self, hash: u64) -> bool {
        self.shortfalls.retain(|(_, at)| at.elapsed() < SHORTFALL_TTL);
        self.shortfalls.push((hash, Instant::now()));

        let equal = Vec::from_iter(self.shortfalls.iter().filter(|(other, _)| *other == hash));
        equal.len() > MAX_EQUAL_SHORTFALLS && equal[0].1.elapsed() >= REFILL_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_equal_shortfall_that_lasts_shows_hidden_events() {
        for (name, interval_s, is_equal, shows_hidden) in [
            ("retries", 10, true, true),
            ("at once", 1, true, false),
            ("on other days", 86_400, true, false),
            ("of other queries", 10, false, false),
        ] {
            let (mut faults, mut results) = (CountFaults::default(), Vec::new());
            for n in 0..7 {
                results.push(faults.add_shortfall(if is_equal { 0 } else { n }));
                tokio::time::sleep(Duration::from_secs(interval_s)).await;
            }
            assert_eq!(results.pop(), Some(shows_hidden), "{name}");
            assert_eq!(results, [false; 6], "{name}");
        }
    }
}
