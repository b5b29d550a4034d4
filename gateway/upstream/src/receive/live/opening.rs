//! Distributes the filters of a relay's queries over the few subscriptions that it allows, and opens these.

use std::mem;

use nostr_gateway_pipeline::traits::store::upstream::QueryPartId;
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{LiveSubscriptions, OVERLAP, Open, quiet::Signs, tally::Tally};
use crate::{
    receive::{
        backfill::has_sole_subscription,
        relay_query::{RelayQuery, is_broad},
    },
    relays::{RelayClientError, RequestLimits},
};

/// Subscriptions, unless the connection has room for fewer.
const SUBSCRIPTIONS: usize = 6;

/// Filters, each with its query.
type Filters = Vec<(QueryPartId, Filter)>;

impl LiveSubscriptions<'_> {
    /// Opens missing subscriptions, and closes those that are no longer wanted.
    pub(super) async fn subscribe(&mut self, demand: &RelayQuery) -> Result<(), RelayClientError> {
        self.set_wanted(demand);
        self.open.retain(|open| {
            !open.is_silent && open.filters.iter().any(|filter| self.wanted.contains(filter))
        });

        // The backfill polls the queries for which no subscription is left.
        let allowed = self.client.live_subscriptions().min(SUBSCRIPTIONS);
        let mut groups = self.groups_to_open(allowed);
        let room = allowed.saturating_sub(self.open.len());
        let left_out = groups.split_off(room.min(groups.len()));
        *self.relay.polled.lock() = left_out.iter().flatten().map(|(part, _)| *part).collect();

        let is_sole = has_sole_subscription(self.client);
        for group in groups {
            self.open_group(group, is_sole).await?;
        }

        // Late answers may have left nothing to open.
        if !self.open.is_empty() && self.open.iter().all(|open| open.answered) {
            self.answered();
        }
        Ok(())
    }

    /// Cuts the filters of the queries to the relay's present limits.
    fn set_wanted(&mut self, demand: &RelayQuery) {
        self.limits = self.client.limits();
        self.apart.retain(|part| demand.wanted.iter().any(|query| query.part == *part));

        self.wanted.clear();
        for query in &demand.wanted {
            let pieces = self.client.fit(&query.filter);
            self.wanted.extend(pieces.into_iter().map(|piece| (query.part, piece)));
        }
    }

    /// Groups the filters that are not open. If these groups are too many, it may close all subscriptions instead,
    /// because all filters together may need fewer.
    fn groups_to_open(&mut self, allowed: usize) -> Vec<Filters> {
        let mut missing = self.wanted.clone();
        missing.retain(|filter| !self.open.iter().any(|open| open.filters.contains(filter)));
        let groups = self.group(missing, allowed);
        if self.open.is_empty() || self.open.len() + groups.len() <= allowed {
            return groups;
        }

        // Each regrouping sends all filters again, which is too much for a secondary relay whenever it gets a new author.
        let regrouped = self.group(self.wanted.clone(), allowed);
        if self.client.is_secondary() && self.open.len() <= allowed && regrouped.len() > allowed {
            return groups;
        }

        // Events that are missed in between are fetched.
        tracing::debug!(open = self.open.len(), allowed, "regrouping the live subscriptions");
        let closed = mem::take(&mut self.open);
        self.signals.missed(closed.iter().flat_map(|open| &open.filters).map(|(part, _)| *part));
        regrouped
    }

    fn group(&self, filters: Filters, allowed: usize) -> Vec<Filters> {
        let (apart, together): (Filters, Filters) =
            filters.into_iter().partition(|(part, _)| self.apart.contains(part));

        let mut groups = group_by_breadth(&self.limits, together, allowed);
        for of_query in apart.chunk_by(|a, b| a.0 == b.0) {
            groups.extend(self.limits.group(of_query.to_vec(), |(_, filter)| filter));
        }
        groups
    }

    /// Opens one subscription. `is_sole` if the connection has no other for the backfill.
    async fn open_group(&mut self, group: Filters, is_sole: bool) -> Result<(), RelayClientError> {
        // Events that came while the backfill had the sole subscription are stored ones now.
        let stored_from = is_sole.then_some(self.signals.fetched_at().saturating_sub(OVERLAP));
        let request = group.iter().map(|(_, filter)| live_filter(filter, stored_from)).collect();

        // Boxed, because it is large and brief.
        let subscribing = Box::pin(self.client.subscribe(request));
        let subscription = self.intake_batch.drain_while(subscribing).await?;
        tracing::debug!(filters = group.len(), is_sole, "live subscription opened");

        // Events may have been missed since it was last open, or since it has been wanted.
        if self.signals.is_ready() && !is_sole {
            self.signals.missed(group.iter().map(|(part, _)| *part));
        }

        // A sole subscription returns only a limited number of the events that came meanwhile. The others
        // are missing; a time that is not recorded as complete is requested again.
        let since = unix_now();
        self.open.push(Open {
            id: rand::random(),
            subscription,
            filters: group,
            opened: Instant::now(),
            since,
            new_from: stored_from.unwrap_or(since),
            answered: false,
            is_silent: false,
            is_live: false,
            signs: Signs::new(since),
            tally: Tally::new(self.client),
        });
        Ok(())
    }
}

/// The filter as it is sent: for the stored events from a time on, or for hardly any.
fn live_filter(filter: &Filter, stored_from: Option<u64>) -> Filter {
    match stored_from {
        Some(from) => Filter { since: Some(from.max(filter.since.unwrap_or(0))), ..filter.clone() },
        // Some relays match no live event to a filter without any condition.
        None if *filter == Filter::default() => {
            Filter { since: Some(1), limit: Some(1), ..Filter::default() }
        }
        None => Filter { limit: Some(1), ..filter.clone() },
    }
}

/// Groups filters into subscriptions. Broad ones stay among themselves, if that takes no more than `max`
/// subscriptions.
fn group_by_breadth(limits: &RequestLimits, filters: Filters, max: usize) -> Vec<Filters> {
    let group = |filters| limits.group(filters, |(_, filter): &(QueryPartId, Filter)| filter);
    let (broad, narrow) = filters.iter().cloned().partition(|(_, filter)| is_broad(filter));
    let mut groups = group(narrow);
    groups.extend(group(broad));
    if groups.len() <= max { groups } else { group(filters) }
}
