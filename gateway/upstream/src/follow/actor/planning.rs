//! Makes the plan, and saves what each relay is asked before it is asked.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::{clock::unix_now, tasks};

use super::{FollowActor, relays::MAX_VISITS};
use crate::{
    RelayState,
    follow::{
        assignment::{AssignmentInput, Assignments},
        is_index_relay,
        plan::{KnownRelayList, Limits, Plan, PlanInput, RelayHealth},
        relay_address::RelayAddress,
    },
};

/// Delay before retrying after the store failed.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// If not all relays can be open, one connection of this many is kept for visits.
const CONNECTIONS_PER_VISIT: usize = 10;
/// With fewer, visits and an open relay take turns.
const MIN_RELAYS_FOR_RESERVE: usize = 3;

impl FollowActor {
    /// Whether relay lists are missing, and none of the relays in `discover` has sent all that it has.
    pub(super) fn expects_lists(&self) -> bool {
        let mut searched = self.discovery.iter().filter_map(|relay| self.open.get(relay));
        !searched.any(|open| *open.relay.state().borrow() == RelayState::Live)
            && self.author_lists.without_relays().next().is_some()
    }

    /// Updates the health of the open relays.
    pub(super) fn check_health(&mut self) {
        let now = self.now();
        let was_offline = self.healths.is_offline();
        for (relay, open) in &self.open {
            if let Some(serves) = open.relay.serves() {
                self.healths.seen(relay, serves, now);
            }
        }
        let Self { healths, asked, .. } = self;
        healths.advance(now, |relay| asked.contains_key(relay));
        if was_offline && !self.healths.is_offline() {
            self.visits.retry_failed();
        }
        let limits = self.limits;
        // Only differences that matter to the planner.
        let grade = |health: &RelayHealth| match health {
            RelayHealth::Good => 0,
            RelayHealth::Away(time) if *time < limits.stand_in_after => 0,
            RelayHealth::Away(time) if *time < limits.fall_back_after => 1,
            RelayHealth::Away(_) => 2,
            RelayHealth::Dead => 3,
        };
        let health = self.healths.for_planner(now);
        let grades = health.iter().map(|(relay, health)| (relay.clone(), grade(health)));
        let grades: BTreeMap<_, u8> = grades.filter(|(_, grade)| *grade > 0).collect();
        if grades != self.grades {
            self.grades = grades;
            self.schedule.changed(now);
        }
    }

    /// The relays from which an author may be read live: those of their list that have their posts, or all if
    /// these are away. Without a list, it is the hint in the follow list if that has had posts.
    pub(super) fn candidates(&self, author: &PublicKey) -> KnownRelayList {
        let list = self.author_lists.list(author);
        if list.relays().is_empty() {
            return match self.author_lists.hint(author) {
                Some(hint) if self.follow.latest_posts.at(hint, author).is_some() => {
                    KnownRelayList::Relays(vec![hint.clone()])
                }
                _ => list,
            };
        }
        let Some(lagging) = self.rounds.lagging.get(author) else { return list };
        let mut relays = list.relays().to_vec();
        relays.retain(|relay| !lagging.contains(relay));
        if relays.iter().all(|relay| self.grades.contains_key(relay)) {
            return list;
        }
        KnownRelayList::Relays(relays)
    }

    /// The limits for the plan, without the connections that other work needs.
    fn plan_limits(&self) -> Limits {
        let max = self.limits.relays;
        let is_counted = |relay: &&RelayAddress| !self.discovery.contains(*relay);
        // The planner keeps connections for the fallback, but those of `discover` are open anyway.
        let uncounted =
            self.fallback.iter().take(self.limits.per_author).filter(|relay| !is_counted(relay));
        let mut relays = max + uncounted.count();
        if self.asked.keys().filter(is_counted).count() > max {
            let own = self.asked.iter().filter(|(_, asked)| asked.is_own()).map(|(relay, _)| relay);
            let for_owners =
                own.filter(is_counted).filter(|relay| !self.plan.relays.contains_key(*relay));
            let for_visits = if max < MIN_RELAYS_FOR_RESERVE {
                0
            } else {
                (max / CONNECTIONS_PER_VISIT).clamp(1, MAX_VISITS)
            };
            relays = relays.saturating_sub(for_visits + for_owners.count()).max(1);
        }
        Limits { relays, ..self.limits }
    }

    pub(super) async fn make_plan(&mut self) {
        // So that all listed relays count.
        self.apply_plan().await;
        let followed = self.author_lists.authors().iter();
        let authors =
            BTreeMap::from_iter(followed.map(|author| (*author, self.candidates(author))));
        let mut read_relays = BTreeMap::new();
        if self.start.config.context {
            let listed = self.author_lists.read_relays();
            read_relays.extend(listed.map(|(author, relays)| (*author, relays.to_vec())));
        }
        let health = self.healths.for_planner(self.now());
        let fallback = self.fallback.clone();
        let mut last_resort = self.discover.clone();
        last_resort.retain(|relay| !is_index_relay(relay));
        let limits = self.plan_limits();
        let current = self.plan.clone();
        // Takes a while for thousands of authors.
        let made = tasks::blocking(move || {
            Plan::make(&PlanInput {
                authors: &authors,
                read_relays: &read_relays,
                health: &health,
                fallback: &fallback,
                last_resort: &last_resort,
                limits,
                current: &current,
            })
        });
        // Fails only if the gateway is stopping.
        let Ok(plan) = made.await else { return };
        if plan.relays.keys().ne(self.plan.relays.keys()) {
            let without_home = plan.authors.values().filter(|place| place.homes.is_empty()).count();
            tracing::info!(
                stream = self.stream(),
                authors = plan.authors.len(),
                relays = plan.relays.len(),
                without_home,
                "relay plan updated"
            );
        }
        let is_changed = |relay: &&RelayAddress| {
            plan.relays.contains_key(*relay) != self.plan.relays.contains_key(*relay)
        };
        let changed = Vec::from_iter(self.asked.keys().filter(is_changed).cloned());
        self.unsaved.extend(changed);
        self.plan = plan;
        self.has_plan = true;
        self.schedule.planned(self.now());
    }

    pub(super) fn assignment_input(&self) -> AssignmentInput<'_> {
        AssignmentInput {
            config: &self.start.config,
            author_lists: &self.author_lists,
            plan: &self.plan,
            latest_posts: &self.follow.latest_posts,
            discovery: &self.discovery,
            fallback: &self.fallback,
            asked: &self.asked,
            suggested: &self.suggested,
            rules: &self.start.rules,
            delivered: None,
            searched: &self.list_search.searched,
            prune_at: None,
        }
    }

    /// Updates the queries of all relays, and opens and closes them as planned.
    pub(super) async fn apply_plan(&mut self) {
        self.apply(self.assignment_input().assign()).await;
    }

    pub(super) async fn apply(&mut self, assignments: Assignments) {
        let now = unix_now();
        for (relay, query) in &assignments {
            let regrouped = self.asked.entry(relay.clone()).or_default().regroup(query, now);
            if regrouped.has_changed {
                self.unsaved.insert(relay.clone());
            }
            if regrouped.has_new_authors {
                self.rounds.begin();
            }
            self.visits.assign(relay, query, self.start.config.context, regrouped.has_new_authors);
        }
        let is_asked = |relay: &RelayAddress| assignments.contains_key(relay);
        let of_owners = self.author_lists.own_relays().filter(|_| self.start.config.local);
        let named = self.discovery.iter().chain(&self.fallback).chain(of_owners).collect();
        self.unsaved.extend(self.suggested.update(&self.author_lists, is_asked, &named));

        // Until the first search for lists ends, some relays of the previous run are only missing for now.
        if !self.list_search.searched.is_empty() {
            let dropped = self.asked.extract_if(.., |relay, _| !assignments.contains_key(relay));
            self.unsaved.extend(dropped.map(|(relay, _)| relay));
        }
        self.visits.retain(is_asked, now);
        if !self.save_groups().await {
            // Nothing is requested that is not saved, and relays stay as they are.
            return;
        }
        self.update_open_relays();
        self.publish();
    }

    /// Returns whether all is saved. Otherwise the next plan tries again.
    pub(super) async fn save_groups(&mut self) -> bool {
        if self.unsaved.is_empty() {
            return true;
        }
        let relays: Vec<Arc<str>> = self.unsaved.iter().map(RelayAddress::shared).collect();
        let groups = self.unsaved.iter().flat_map(|relay| {
            let is_open = self.plan.relays.contains_key(relay);
            let asked = self.asked.get(relay);
            let groups =
                asked.map(|asked| asked.saved(relay.as_str(), is_open)).unwrap_or_default();
            groups.into_iter().chain(self.suggested.saved(relay))
        });
        let groups = groups.collect();
        let stream: Arc<str> = self.stream().into();
        match self.start.follow_store.regrouped(stream.clone(), relays, groups).await {
            Ok(()) => {
                self.unsaved.clear();
                true
            }
            Err(error) => {
                tracing::warn!(
                    stream = &*stream, %error,
                    "cannot save the authors of relays; relays stay unchanged until this works"
                );
                self.schedule.changed(self.now() + SAVE_RETRY_DELAY);
                false
            }
        }
    }
}
