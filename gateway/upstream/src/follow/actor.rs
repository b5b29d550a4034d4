//! Keeps the relay plan up to date, and opens and closes relays accordingly.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    Follow, FollowStatus, INDEX_RELAYS, StartFollow, Trust,
    author_lists::{AuthorLists, ListChange},
    list_reader::ListReader,
    plan::{AuthorAssignment, Limits, Plan, PlanInput, RelayHealth},
    relay_address::{AddressRules, RelayAddress},
    relay_authors::{PlannedQuery, RelayAuthors},
    relay_health::Healths,
    replan::ReplanSchedule,
    status::StatusInput,
};
use crate::{RelayState, relay::UpstreamRelay, relay_query::RelayQuery};

/// How often the state of the relays is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum age of the status. For thousands of authors, it takes milliseconds to create.
const STATUS_INTERVAL: Duration = Duration::from_secs(3);
/// Delay after the log has grown, to read lists together: they come by the hundred.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Delay before retrying after the store failed.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) struct FollowActor {
    follow: Arc<Follow>,
    start: StartFollow,
    started_at: Instant,
    source: ListReader,
    author_lists: AuthorLists,
    healths: Healths,
    /// Health of the relays, as known to the last plan or for the next one; higher is worse.
    grades: BTreeMap<RelayAddress, u8>,
    plan: Plan,
    limits: Limits,
    /// The operator's relays for finding lists.
    discovery: BTreeSet<RelayAddress>,
    discover: Vec<RelayAddress>,
    fallback: Vec<RelayAddress>,
    /// By relay, including some closed ones: when these open again, known authors need no new backfill.
    asked: BTreeMap<RelayAddress, RelayAuthors>,
    /// Relays whose saved groups are out of date.
    unsaved: BTreeSet<RelayAddress>,
    open: BTreeMap<RelayAddress, Open>,
    schedule: ReplanSchedule,
    /// When the status was last created.
    shown: Instant,
}

struct Open {
    relay: Arc<UpstreamRelay>,
    demand: watch::Sender<RelayQuery>,
    token: CancellationToken,
}

impl FollowActor {
    pub fn new(follow: Arc<Follow>, start: StartFollow) -> Self {
        let config = &start.config;
        let trusted = AddressRules { private: true, hidden: true, own: start.rules.own.clone() };
        let read = |urls: &[String]| -> Vec<RelayAddress> {
            urls.iter().filter_map(|url| trusted.read(url).ok()).collect()
        };
        let (discover, fallback) = (read(&config.discover), read(&config.fallback));
        let limits = Limits {
            relays: config.max_relays,
            per_author: config.relays_per_author,
            // In a private network, many relays may share a host.
            per_host: if config.allow_private_relays {
                usize::MAX
            } else {
                Limits::default().per_host
            },
            ..Limits::default()
        };
        Self {
            source: ListReader::new(start.reader.clone(), !config.local),
            author_lists: AuthorLists::new(&config.follow, start.rules.clone()),
            healths: Healths::default(),
            grades: BTreeMap::new(),
            plan: Plan::default(),
            limits,
            discovery: discover.iter().cloned().collect(),
            schedule: ReplanSchedule::new(!discover.is_empty()),
            discover,
            fallback,
            asked: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            open: BTreeMap::new(),
            started_at: Instant::now(),
            shown: Instant::now(),
            follow,
            start,
        }
    }

    pub async fn run(mut self, token: CancellationToken) {
        tokio::select! {
            () = token.cancelled() => {}
            () = self.keep_up() => {}
        }
        for open in self.open.values() {
            open.token.cancel();
        }
    }

    fn stream(&self) -> &str {
        &self.start.config.name
    }

    /// Time since the start.
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    async fn keep_up(&mut self) {
        self.restore().await;
        let read = self.source.read_all(&mut self.author_lists).await;
        self.handle_list_change(read).await;
        self.apply_plan().await;
        let mut health_check = interval(CHECK_INTERVAL);
        health_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.source.grown() => {
                    sleep(BATCH_DELAY).await;
                    let news = self.source.read_new_entries(&mut self.author_lists).await;
                    self.handle_list_change(news).await;
                }
                _ = health_check.tick() => self.check_relays(),
            }
            if self.schedule.reads_all(self.now()) {
                let read = self.source.read_all(&mut self.author_lists).await;
                self.handle_list_change(read).await;
            }
            if self.schedule.is_due(self.now(), self.expects_lists()) {
                self.make_plan().await;
                self.apply_plan().await;
            }
        }
    }

    /// Whether relay lists are missing, and none of the relays in `discover` has sent all that it has.
    fn expects_lists(&self) -> bool {
        let mut searched = self.discovery.iter().filter_map(|relay| self.open.get(relay));
        !searched.any(|open| *open.relay.state().borrow() == RelayState::Live)
            && self.author_lists.without_relays().next().is_some()
    }

    /// Restores which authors were requested from which relay before the restart.
    async fn restore(&mut self) {
        let groups = match self.start.follow_store.groups(self.stream().into()).await {
            Ok(groups) => groups,
            Err(error) => {
                let stream = self.stream();
                tracing::warn!(stream, %error, "cannot load the authors of relays; starting over");
                return;
            }
        };
        let trusted =
            AddressRules { private: true, hidden: true, own: self.start.rules.own.clone() };
        for group in groups {
            let Ok(relay) = trusted.read(&group.url) else { continue };
            if group.open && !group.lists {
                for author in &group.authors {
                    let place: &mut AuthorAssignment =
                        self.plan.authors.entry(*author).or_default();
                    place.homes.push(relay.clone());
                }
            }
            self.asked.entry(relay).or_default().restore(group);
        }
    }

    async fn handle_list_change(&mut self, read: Result<ListChange, StoreError>) {
        match read {
            Ok(ListChange::Nothing) => {}
            Ok(ListChange::Relays) => self.schedule.changed(self.now()),
            Ok(ListChange::Authors) => {
                self.schedule.changed(self.now());
                // Their relay lists are requested at once, because the plan waits for them.
                self.apply_plan().await;
            }
            Err(error) => {
                let stream = self.stream();
                tracing::warn!(stream, %error, "cannot read lists from the store; retrying later");
                self.schedule.read_failed(self.now());
            }
        }
    }

    /// Updates the health of the relays.
    fn check_relays(&mut self) {
        let now = self.now();
        for (relay, open) in &self.open {
            if let Some(serves) = open.relay.serves() {
                self.healths.seen(relay, serves, now);
            }
        }
        let Self { healths, plan, open, .. } = self;
        let listed = |relay: &RelayAddress| {
            open.contains_key(relay)
                || plan.relays.contains_key(relay)
                || plan.left_out.contains_key(relay)
        };
        healths.advance(now, listed);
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
        if self.shown.elapsed() >= STATUS_INTERVAL {
            self.publish();
        }
    }

    async fn make_plan(&mut self) {
        let (authors, health) = (self.author_lists.lists(), self.healths.for_planner(self.now()));
        let fallback = self.fallback.clone();
        let mut last_resort = self.discover.clone();
        last_resort.retain(|relay| !INDEX_RELAYS.contains(&relay.as_str()));
        let (limits, current) = (self.limits, std::mem::take(&mut self.plan));
        // Takes a while for thousands of authors.
        let made = tasks::blocking(move || {
            let plan = Plan::make(&PlanInput {
                authors: &authors,
                health: &health,
                fallback: &fallback,
                last_resort: &last_resort,
                limits,
                current: &current,
            });
            (plan, current)
        });
        // Fails only if the gateway is stopping.
        let Ok((plan, before)) = made.await else { return };
        if plan.relays.keys().ne(before.relays.keys()) {
            let (stream, authors) = (self.stream(), plan.authors.len());
            let without_home = plan.authors.values().filter(|place| place.homes.is_empty()).count();
            let relays = plan.relays.len();
            tracing::info!(stream, authors, relays, without_home, "relay plan updated");
        }
        self.plan = plan;
        self.schedule.planned(self.now());
        self.forget();
    }

    /// Drops the authors of relays that are no longer on any list.
    fn forget(&mut self) {
        let Self { asked, plan, discovery, fallback, unsaved, .. } = self;
        asked.retain(|relay, _| {
            let known = plan.relays.contains_key(relay)
                || plan.left_out.contains_key(relay)
                || discovery.contains(relay)
                || fallback.contains(relay);
            if !known {
                unsaved.insert(relay.clone());
            }
            known
        });
    }

    /// What to request from each relay.
    fn planned_queries(&self) -> BTreeMap<RelayAddress, PlannedQuery> {
        let roots: BTreeSet<PublicKey> = self.author_lists.roots().iter().copied().collect();
        let unknown: BTreeSet<PublicKey> = self.author_lists.without_relays().copied().collect();
        let needs_follows =
            self.author_lists.without_follows().next().is_some() || !unknown.is_disjoint(&roots);
        let mut planned_queries = BTreeMap::new();
        for relay in self.plan.relays.keys() {
            let notes = self.plan.asked_at(relay);
            let follows = needs_follows || !notes.is_disjoint(&roots);
            let lists = &(&notes | &unknown) - &roots;
            planned_queries
                .insert(relay.clone(), PlannedQuery { notes, lists, follows, own: false });
        }
        for relay in &self.discovery {
            let planned_query: &mut PlannedQuery =
                planned_queries.entry(relay.clone()).or_default();
            planned_query.follows = true;
            planned_query.lists = self.author_lists.authors() - &roots;
        }
        for relay in
            self.author_lists.own_relays().chain(&self.fallback).filter(|_| self.start.config.local)
        {
            let planned_query = planned_queries.entry(relay.clone()).or_default();
            (planned_query.own, planned_query.follows) = (true, true);
        }
        planned_queries
    }

    /// Opens and closes relays, and updates their queries, as planned.
    async fn apply_plan(&mut self) {
        let planned_queries = self.planned_queries();
        let now = unix_now();
        for (relay, planned_query) in &planned_queries {
            let changed = self.asked.entry(relay.clone()).or_default().regroup(planned_query, now);
            if changed || !self.open.contains_key(relay) {
                self.unsaved.insert(relay.clone());
            }
        }
        let closing: Vec<RelayAddress> = self
            .open
            .keys()
            .filter(|relay| !planned_queries.contains_key(*relay))
            .cloned()
            .collect();
        self.unsaved.extend(closing.iter().cloned());
        if !self.save(&planned_queries).await {
            // Nothing is requested that is not saved, and relays stay as they are.
            self.schedule.changed(self.now() + SAVE_RETRY_DELAY);
            return;
        }
        for relay in closing {
            if let Some(open) = self.open.remove(&relay) {
                open.token.cancel();
                self.healths.closed(&relay);
            }
        }
        for relay in planned_queries.into_keys() {
            let Some(asked) = self.asked.get(&relay) else { continue };
            let demand = asked.demand(&self.start.config);
            match self.open.get(&relay) {
                Some(open) => {
                    open.demand.send_if_modified(|now| {
                        let differs = *now != demand;
                        *now = demand;
                        differs
                    });
                }
                None => self.open_relay(relay, demand),
            }
        }
        self.follow.show_relays(self.open.values().map(|open| open.relay.clone()).collect());
        self.publish();
    }

    async fn save(&mut self, planned_queries: &BTreeMap<RelayAddress, PlannedQuery>) -> bool {
        if self.unsaved.is_empty() {
            return true;
        }
        let relays: Vec<Arc<str>> = self.unsaved.iter().map(RelayAddress::shared).collect();
        let groups = self.unsaved.iter().flat_map(|relay| {
            let asked = self.asked.get(relay);
            let is_open = planned_queries.contains_key(relay);
            asked.map(|asked| asked.saved(relay.as_str(), is_open)).unwrap_or_default()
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
                false
            }
        }
    }

    fn open_relay(&mut self, relay: RelayAddress, demand: RelayQuery) {
        let is_own_choice = self.discovery.contains(&relay) || self.fallback.contains(&relay);
        let trust = if is_own_choice || self.start.rules.private {
            Trust::Operator
        } else {
            Trust::Stranger
        };
        let (sender, receiver) = watch::channel(demand);
        let opened = (self.start.open)(&relay.shared(), receiver, trust);
        let token = self.start.tasks.token().child_token();
        self.start.tasks.spawn("upstream relay", opened.clone().run(token.clone()));
        self.open.insert(relay, Open { relay: opened, demand: sender, token });
    }

    fn publish(&mut self) {
        self.shown = Instant::now();
        let looking = StatusInput {
            author_lists: &self.author_lists,
            plan: &self.plan,
            healths: &self.healths,
            discovery: &self.discovery,
            now: self.now(),
        };
        self.follow.show_status(FollowStatus {
            planning: self.schedule.has_changes(),
            ..looking.status()
        });
    }
}
