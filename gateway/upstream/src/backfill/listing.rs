//! Checks a reconciliation (NIP-77) by ordinary requests, because some relays reconcile only part of their
//! events. An event that a probe returns must be one that the relay has listed.

use std::collections::{BTreeSet, HashSet};

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, id_set::Difference};

use super::{
    BackfillError,
    fetch::Delivery,
    probes::{self, MIN_CAP, bounded, contains, including, second, widened},
    query::{filters_per_request, query},
};
use crate::{
    receive::intake::IntakeBatch,
    relays::{Answer, Connection, Priority},
};

/// A relay that lists more differences does not cap its sets, and is not checked.
const MAX_TRACKED: usize = 250_000;
/// The `limit` of a probe, and of one that has to get past withheld events.
const PROBE_LIMIT: u64 = 100;
const WIDE_PROBE_LIMIT: u64 = 500;
/// Larger sets get only a sample of their first and last second: a cap hardly falls there.
const MAX_EDGE_CHECK: usize = 2_000;
/// The `limit` of a sample.
const SAMPLE_LIMIT: u64 = 3;
/// Probes move outwards this often, if they find listed events that were not fetched.
const MAX_ROUNDS: usize = 4;

/// The events that a relay has listed for one window.
pub(crate) struct Listing {
    window: Span,
    local: Vec<(u64, EventId)>,
    have: HashSet<EventId>,
    /// Without those that the relay withholds.
    need: HashSet<EventId>,
    /// The times of the oldest and the newest listed event, as far as they are known.
    ends: Option<Span>,
    has_withheld: bool,
    is_too_large: bool,
    started_at: u64,
}

impl Listing {
    /// `local` is sorted.
    pub fn new(window: Span, local: &[(u64, EventId)], now: u64) -> Self {
        Self {
            window,
            local: local.to_vec(),
            have: HashSet::new(),
            need: HashSet::new(),
            ends: None,
            has_withheld: false,
            is_too_large: false,
            started_at: now,
        }
    }

    pub fn record_difference(&mut self, difference: &Difference) {
        self.is_too_large |= self.need.len() + difference.need.len() > MAX_TRACKED;
        if !self.is_too_large {
            self.have.extend(&difference.have);
            self.need.extend(&difference.need);
        }
    }

    pub fn record_delivery(&mut self, delivery: &Delivery) {
        for id in &delivery.withheld {
            self.need.remove(id);
            self.has_withheld = true;
        }
        if let Some(times) = delivery.times {
            self.ends = including(including(self.ends, times.from), times.until);
        }
    }

    /// Whether the probes find no events that the relay left out. Submits unlisted events if `is_stored`.
    pub async fn check(
        mut self,
        client: &Connection,
        intake_batch: &mut IntakeBatch<'_>,
        filter: &Filter,
        is_stored: bool,
    ) -> Result<bool, BackfillError> {
        if self.is_too_large {
            return Ok(true);
        }
        self.local.retain(|(_, id)| !self.have.contains(id));
        for (at, _) in self.local.first().into_iter().chain(self.local.last()) {
            self.ends = including(self.ends, *at);
        }
        let listed = (self.local.len() + self.need.len()) as u64;
        let (mut kinds, mut unlisted) = (BTreeSet::new(), HashSet::new());
        let mut authors = BTreeSet::new();
        for round in 0..MAX_ROUNDS {
            let (mut filters, before) = (self.probes(client, filter, &kinds), self.ends);
            // No probe by time shows a cap in a listing of a single second.
            let crowded = before.filter(|ends| ends.from == ends.until && listed >= MIN_CAP);
            if let Some(crowded) = crowded {
                let whole = bounded(filter, widened(crowded), WIDE_PROBE_LIMIT);
                filters.extend(probes::by_kinds(&whole, &kinds));
                filters.extend(probes::one_by_one(&whole, &kinds, &authors));
            }
            let mut times = Vec::new();
            let takes = |event: &Event| {
                let at = event.created_at;
                if !contains(self.window, at) || !filter.matches(event) {
                    return false;
                }
                kinds.insert(event.kind);
                authors.insert(event.pubkey);
                if self.need.contains(&event.id)
                    || self.local.binary_search(&(at, event.id)).is_ok()
                {
                    self.ends = including(self.ends, at);
                    return false;
                }
                let is_new = unlisted.insert(event.id);
                times.extend(is_new.then_some(at));
                is_new && is_stored && !self.have.contains(&event.id)
            };
            let fetch = client.fetch(&filters, Priority::History);
            match query(fetch, intake_batch, 0, takes).await?.answer {
                Answer::Complete { .. } => {}
                // Probes have other shapes than the filter, and a relay may have a rule against one.
                Answer::Partial(cause) if cause.is_forbidden() => {}
                Answer::Partial(cause) | Answer::Refused(cause) => return Err(cause.into()),
            }
            let is_older = |at: &u64| before.is_some_and(|ends| *at < ends.from);
            if probes::are_overlooked(&times, self.started_at)
                || (listed >= MIN_CAP && times.iter().any(is_older))
            {
                return Ok(false);
            }
            if self.ends == before && (round > 0 || crowded.is_none()) {
                break;
            }
        }
        Ok(true)
    }

    /// Probes before and after the listed events, at both ends, and in the middle.
    fn probes(&self, client: &Connection, filter: &Filter, kinds: &BTreeSet<u16>) -> Vec<Filter> {
        let limit = if self.has_withheld { WIDE_PROBE_LIMIT } else { PROBE_LIMIT };
        let plain = |span: Span| bounded(filter, span, limit);
        let outer = widened(self.window);
        let (mut filters, mut below) = (Vec::new(), Some(self.window));
        if let Some(Span { from: oldest, until: newest }) = self.ends {
            let is_large = self.local.len() + self.need.len() > MAX_EDGE_CHECK;
            let edge_limit = if is_large { SAMPLE_LIMIT } else { limit };
            let edges = [oldest, newest].map(|at| bounded(filter, widened(second(at)), edge_limit));
            filters.extend(edges);
            let middle = Span { from: oldest, until: oldest.midpoint(newest) };
            filters.push(bounded(filter, middle, SAMPLE_LIMIT));
            if newest < self.window.until {
                let above = plain(Span { from: newest + 1, until: outer.until });
                filters.extend(probes::by_kinds(&above, kinds).into_iter().take(1));
                filters.push(above);
            }
            // Widened below, so that it ends just before the oldest second.
            let until = oldest.checked_sub(2).filter(|until| *until >= self.window.from);
            below = until.map(|until| Span { from: self.window.from, until });
        }
        if let Some(below) = below {
            filters.extend(probes::by_kinds(&plain(widened(below)), kinds));
            let requests = if self.has_withheld { 2 } else { 1 };
            let count =
                (requests * filters_per_request(client, filter)).saturating_sub(filters.len());
            let slices = probes::slices(below, count, self.started_at, false);
            filters.extend(slices.into_iter().map(plain));
        }
        filters
    }
}
