//! Keeps the plan up to date, and opens, closes and visits relays accordingly.

mod list_search;
mod planning;
mod relays;
mod rounds;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{StoreError, traits::store::follows::GroupPurpose};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    Follow, FollowStatus, StartFollow,
    author_lists::{AuthorLists, ListChange},
    list_reader::ListReader,
    lookups::Lookups,
    plan::{Limits, Plan},
    relay_address::{AddressRules, RelayAddress},
    relay_authors::RelayAuthors,
    relay_health::Healths,
    replan::ReplanSchedule,
    status::{NamedAuthors, StatusInput, VisitStatus},
    suggested_relays::SuggestedRelays,
    visits::Visits,
};
use crate::RelayState;
use list_search::ListSearch;
use relays::{MAX_VISITS, Open, Visit, VisitEnd};
use rounds::Rounds;

/// How often the state of the relays is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum age of the status while no relay changes its state. For thousands of authors, it takes milliseconds to
/// create.
const STATUS_INTERVAL: Duration = Duration::from_secs(15);
/// Delay after the log has grown, to read lists together: they come by the hundred.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// How often it is saved which relays have had whose posts.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct FollowActor {
    follow: Arc<Follow>,
    start: StartFollow,
    started_at: Instant,
    source: ListReader,
    author_lists: AuthorLists,
    /// The count of changes of the operator's rules whose bans `author_lists` has.
    rules_version: Option<u64>,
    healths: Healths,
    /// Health of the relays, as known to the last plan or for the next one; higher is worse.
    grades: BTreeMap<RelayAddress, u8>,
    plan: Plan,
    /// Until then, `plan` only has the homes of the previous run.
    has_plan: bool,
    list_search: ListSearch,
    limits: Limits,
    /// The operator's relays for finding lists.
    discovery: BTreeSet<RelayAddress>,
    discover: Vec<RelayAddress>,
    fallback: Vec<RelayAddress>,
    /// What each relay is asked, whether it is open or visited.
    asked: BTreeMap<RelayAddress, RelayAuthors>,
    suggested: SuggestedRelays,
    /// Relays whose saved groups are out of date.
    unsaved: BTreeSet<RelayAddress>,
    open: BTreeMap<RelayAddress, Open>,
    /// A relay of the plan that is closed, because visits need its connection.
    suspended: Option<RelayAddress>,
    visits: Visits,
    in_flight: BTreeMap<RelayAddress, Visit>,
    visit_ends: (mpsc::Sender<VisitEnd>, mpsc::Receiver<VisitEnd>),
    rounds: Rounds,
    /// `None` for a stream without context.
    lookups: Option<Lookups>,
    schedule: ReplanSchedule,
    saved_at: Instant,
    /// When the status was last created, and from what.
    shown: (Instant, Progress),
}

/// What changes the status between two plans.
#[derive(Default, PartialEq)]
struct Progress {
    is_planning: bool,
    /// Of each open relay: its state, and how many queries it polls.
    relays: Vec<(RelayState, usize)>,
    visits: VisitStatus,
}

impl FollowActor {
    pub fn new(follow: Arc<Follow>, start: StartFollow) -> Self {
        let config = &start.config;
        let read = |urls: &[String]| -> Vec<RelayAddress> {
            urls.iter().filter_map(|url| trusted_rules(&start).read(url).ok()).collect()
        };
        let discover = read(&config.discover);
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
            rules_version: None,
            healths: Healths::default(),
            grades: BTreeMap::new(),
            plan: Plan::default(),
            has_plan: false,
            list_search: ListSearch::new(),
            limits,
            discovery: discover.iter().cloned().collect(),
            schedule: ReplanSchedule::new(!discover.is_empty()),
            discover,
            fallback: read(&config.fallback),
            asked: BTreeMap::new(),
            suggested: SuggestedRelays::default(),
            unsaved: BTreeSet::new(),
            open: BTreeMap::new(),
            suspended: None,
            visits: Visits::default(),
            in_flight: BTreeMap::new(),
            visit_ends: mpsc::channel(MAX_VISITS),
            rounds: Rounds::new(),
            lookups: start.context.clone().map(|context| Lookups::new(context, &start)),
            started_at: Instant::now(),
            saved_at: Instant::now(),
            shown: (Instant::now(), Progress::default()),
            follow,
            start,
        }
    }

    /// The relays and visits end with the tasks of the stream.
    pub async fn run(mut self, token: CancellationToken) {
        token.run_until_cancelled(self.keep_up()).await;
        self.save_latest_posts().await;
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
        self.apply_bans();
        let read = self.source.read_all(&mut self.author_lists).await;
        self.handle_list_change(read).await;
        self.find_lagging_relays();
        self.apply_plan().await;
        let mut check = interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.source.grown() => {
                    sleep(BATCH_DELAY).await;
                    self.read_new_lists().await;
                }
                Some(end) = self.visit_ends.1.recv() => self.finish_visit(end),
                _ = check.tick() => self.check().await,
            }
            if self.schedule.reads_all(self.now()) {
                let read = self.source.read_all(&mut self.author_lists).await;
                self.handle_list_change(read).await;
            }
            if self.schedule.is_due(self.now(), self.expects_lists()) {
                self.make_plan().await;
                self.apply_plan().await;
            }
            while let Ok(end) = self.visit_ends.1.try_recv() {
                self.finish_visit(end);
            }
            self.start_visits();
        }
    }

    async fn check(&mut self) {
        self.check_health();
        if self.start.lifted.has_changed().unwrap_or(false) {
            self.start.lifted.mark_unchanged();
            self.visits.hasten_all();
        }
        if self.apply_bans() {
            let read = self.source.read_all(&mut self.author_lists).await;
            self.handle_list_change(read.and(Ok(ListChange::Authors))).await;
        }
        self.check_list_search().await;
        self.check_round().await;
        self.look_up().await;
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.save_latest_posts().await;
        }
        if self.shown.0.elapsed() >= STATUS_INTERVAL || self.shown.1 != self.progress() {
            self.publish();
        }
    }

    /// Restores which authors were requested from which relay before the restart, and what it has had.
    async fn restore(&mut self) {
        let store = &self.start.follow_store;
        let saved = async {
            let groups = store.groups(self.stream().into()).await?;
            Ok::<_, StoreError>((groups, store.latest_posts(self.stream().into()).await?))
        };
        let (groups, latest_posts) = match saved.await {
            Ok(saved) => saved,
            Err(error) => {
                let stream = self.stream();
                tracing::warn!(stream, %error, "cannot load the authors of relays; starting over");
                return;
            }
        };
        self.follow.latest_posts.restore(latest_posts);
        let rules = trusted_rules(&self.start);
        for group in groups {
            let Ok(relay) = rules.read(&group.url) else { continue };
            if group.purpose == GroupPurpose::Suggested {
                self.suggested.add([&relay]);
                continue;
            }

            if group.open && group.purpose == GroupPurpose::Notes {
                for author in &group.authors {
                    self.plan.authors.entry(*author).or_default().homes.push(relay.clone());
                }
            }
            self.asked.entry(relay).or_default().restore(group);
        }
    }

    async fn save_latest_posts(&mut self) {
        self.saved_at = Instant::now();
        let relays = self.follow.latest_posts.take_unsaved();
        let urls = Vec::from_iter(relays.iter().map(|(url, _)| url.clone()));
        if !urls.is_empty()
            && self
                .start
                .follow_store
                .save_latest_posts(self.stream().into(), relays)
                .await
                .is_err()
        {
            // The store logs why it fails.
            self.follow.latest_posts.mark_unsaved(urls);
        }
    }

    /// Banned authors are not requested. Returns whether the followed authors have changed.
    fn apply_bans(&mut self) -> bool {
        let version = Some(self.start.moderation.changes());
        if std::mem::replace(&mut self.rules_version, version) == version {
            return false;
        }
        let rights = self.start.moderation.rights().snapshot();
        let banned = rights.banned_keys().map(|(key, _)| *key).collect();
        self.author_lists.set_banned(banned)
    }

    async fn read_new_lists(&mut self) {
        let read = self.source.read_new_entries(&mut self.author_lists).await;
        self.handle_list_change(read).await;
    }

    async fn handle_list_change(&mut self, read: Result<ListChange, StoreError>) {
        match read {
            Ok(ListChange::Nothing) => {}
            Ok(ListChange::Relays) => self.schedule.changed(self.now()),
            Ok(ListChange::Authors) => {
                self.schedule.changed(self.now());
                self.list_search.begin();
                // Their relay lists are requested at once, because the plan waits for them.
                self.apply_plan().await;
            }
            Err(error) => {
                let stream = self.stream();
                tracing::warn!(stream, %error, "cannot read lists from the store; retrying later");
                self.schedule.read_failed(self.now());
                // The authors may have changed before the failure.
                self.list_search.begin();
            }
        }
    }

    fn progress(&self) -> Progress {
        let state = |open: &Open| (*open.relay.state().borrow(), open.relay.polled().len());
        let mut visits = self.visits.status(unix_now());
        if self.healths.is_offline() {
            visits.pending = 0;
        }
        Progress {
            is_planning: self.schedule.has_changes()
                || self.list_search.is_running()
                || self.rounds.is_first(),
            relays: self.open.values().map(state).collect(),
            visits,
        }
    }

    fn publish(&mut self) {
        let progress = self.progress();
        let input = StatusInput {
            author_lists: &self.author_lists,
            plan: &self.plan,
            healths: &self.healths,
            discovery: &self.discovery,
            now: self.now(),
        };
        let mut status = FollowStatus {
            planning: progress.is_planning,
            visits: progress.visits,
            ..input.status()
        };
        if !self.rounds.is_first() {
            let followed = self.author_lists.authors();
            let found = self.follow.latest_posts.authors();
            let not_found = &(&self.rounds.not_found & followed) - &found;
            let polled = &(followed - &self.live_authors()) - &not_found;
            status.not_found = Some(NamedAuthors::of(&not_found));
            status.polled = Some(NamedAuthors::of(&polled));
        }
        self.follow.show_status(status);
        self.shown = (Instant::now(), progress);
    }
}

/// Accepts all URLs that the operator may have named.
fn trusted_rules(start: &StartFollow) -> AddressRules {
    AddressRules { private: true, onion: true, own: start.rules.own.clone() }
}
