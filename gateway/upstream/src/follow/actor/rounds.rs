//! A round lasts until every relay has been asked for notes. Only then can their results be compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{
    IdSet, Role, Scope, StoreError, Viewer, traits::store::upstream::AuthorsByRelay,
};
use nostr_gateway_protocol::{Filter, PublicKey};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{FollowActor, relays::Open};
use crate::follow::{
    assignment::AssignmentInput, lists::FOLLOWS, relay_address::RelayAddress,
    visits::VISIT_INTERVAL_S,
};

/// A round waits no longer for open relays, because their rate limits can make a backfill take hours.
const MAX_BACKFILL_WAIT: Duration = Duration::from_secs(600);

pub(super) struct Rounds {
    /// The start of the round that is running.
    started_at: Option<Instant>,
    /// When the first round or the last daily one ended, in Unix seconds.
    daily_at: Option<u64>,
    /// By author: the listed relays that lack their latest posts.
    pub lagging: BTreeMap<PublicKey, Vec<RelayAddress>>,
    /// Authors who had no stored event when the last round ended.
    pub not_found: BTreeSet<PublicKey>,
}

impl Rounds {
    pub fn new() -> Self {
        Self {
            started_at: Some(Instant::now()),
            daily_at: None,
            lagging: BTreeMap::new(),
            not_found: BTreeSet::new(),
        }
    }

    pub const fn is_running(&self) -> bool {
        self.started_at.is_some()
    }

    pub const fn is_first(&self) -> bool {
        self.daily_at.is_none()
    }

    /// Starts a round, unless one is running.
    pub fn begin(&mut self) {
        self.started_at.get_or_insert_with(Instant::now);
    }
}

impl FollowActor {
    /// Starts and ends rounds.
    pub(super) async fn check_round(&mut self) {
        let now = unix_now();
        let has_visits = self.visits.has_pending_notes(now) && !self.healths.is_offline();
        let is_daily = self.rounds.daily_at.is_some_and(|at| at.abs_diff(now) >= VISIT_INTERVAL_S);
        if has_visits || is_daily {
            self.rounds.begin();
        }
        let Some(started_at) = self.rounds.started_at else { return };
        let is_busy = self.schedule.has_changes()
            || self.open.values().any(|open| open.relay.is_backfilling());
        let waits_for_backfills = is_busy && started_at.elapsed() < MAX_BACKFILL_WAIT;
        if self.list_search.is_running() || has_visits || waits_for_backfills {
            return;
        }
        self.rounds.started_at = None;
        let mut delivered = None;
        if is_daily || self.rounds.is_first() {
            self.rounds.daily_at = Some(now);
            // The store logs why it fails.
            delivered = self.start.store.authors_by_relay(self.stream().into()).await.ok();
        }
        self.end_round(is_daily.then_some(now), delivered.as_ref()).await;
    }

    async fn end_round(&mut self, prune_at: Option<u64>, delivered: Option<&AuthorsByRelay>) {
        if prune_at.is_some() {
            let asked = BTreeSet::from_iter(self.asked.keys().map(RelayAddress::as_str));
            self.follow.latest_posts.retain(|url| asked.contains(url), self.author_lists.authors());
        }
        self.find_lagging_relays();
        self.schedule.changed(self.now());
        // The store logs why it fails.
        if let Ok(not_found) = self.authors_without_events().await {
            self.rounds.not_found = not_found;
        }
        // Other relays may be the most used ones now.
        self.apply(AssignmentInput { prune_at, delivered, ..self.assignment_input() }.assign())
            .await;

        // A relay that is asked now, or that a search waits for, may still deliver events.
        if let Some(delivered) = delivered {
            let is_needed = |relay: &RelayAddress| {
                delivered.contains_key(relay.as_str())
                    || self.asked.contains_key(relay)
                    || self.visits.contains(relay)
            };
            self.unsaved.extend(self.suggested.retain(is_needed));
            self.save_groups().await;
        }
    }

    /// Compares what the relays of each author have had.
    pub(super) fn find_lagging_relays(&mut self) {
        // One that has worked and is away now may well have the posts.
        let is_unread = |open: &&Open| {
            open.relay.is_backfilling()
                || open.relay.is_away() && open.relay.status().catch_up.completed_at.is_some()
        };
        let unread = self.open.iter().filter(|(_, open)| is_unread(open)).map(|(relay, _)| relay);
        let unread = BTreeSet::from_iter(unread);
        let mut all = BTreeMap::new();
        for (author, relays) in self.author_lists.write_relays() {
            let mut lagging = self.follow.latest_posts.lagging(author, relays);
            lagging.retain(|relay| !unread.contains(relay));
            if !lagging.is_empty() {
                all.insert(*author, lagging);
            }
        }
        self.rounds.lagging = all;
    }

    /// The followed people with no post at any relay, and none in the store that the filter selects.
    async fn authors_without_events(&self) -> Result<BTreeSet<PublicKey>, StoreError> {
        let config = &self.start.config;
        let mut filter = Filter { limit: Some(1), ..config.filter.clone() };
        if let Some(kinds) = &mut filter.kinds
            && kinds.iter().any(|kind| *kind != FOLLOWS)
        {
            // Index relays have these even of people whose posts are nowhere.
            kinds.retain(|kind| *kind != FOLLOWS);
        }
        filter.search = None;
        let viewer = Arc::new(Viewer::from(Role::Program).with_hidden(true));
        let mut missing = BTreeSet::new();
        for author in self.author_lists.authors() - &self.follow.latest_posts.authors() {
            let is_selected =
                config.filter.authors.as_ref().is_none_or(|all| all.contains(&author));
            if !is_selected || config.follow.contains(&author) {
                continue;
            }
            let filter = Filter { authors: Some(vec![author]), ..filter.clone() };
            let ids = self.start.reader.ids(filter, Scope::All, viewer.clone(), 1).await?;
            if matches!(ids, IdSet::All(ids) if ids.is_empty()) {
                missing.insert(author);
            }
        }
        Ok(missing)
    }
}
