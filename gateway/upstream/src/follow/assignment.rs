//! Decides which relay is asked about which authors. That does not depend on whether it is open or visited, so
//! its cursors stay when the plan changes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use nostr_gateway_pipeline::traits::store::{follows::GroupPurpose, upstream::AuthorsByRelay};
use nostr_gateway_protocol::PublicKey;

use super::{
    LatestPosts,
    author_lists::AuthorLists,
    is_index_relay,
    plan::{KnownRelayList, Plan, SubstitutionReason},
    relay_address::{AddressRules, RelayAddress},
    relay_authors::{PlannedQuery, RelayAuthors},
    suggested_relays::SuggestedRelays,
};
use crate::UpstreamConfig;

/// How many of the most used relays are asked for what has no known place.
const MOST_USED: usize = 4;
/// A relay that an author does not list is still asked if it had a post of this age.
const MAX_UNLISTED_AGE_S: u64 = 30 * 86_400;

pub(super) type Assignments = BTreeMap<RelayAddress, PlannedQuery>;

pub(super) struct AssignmentInput<'a> {
    pub config: &'a UpstreamConfig,
    pub author_lists: &'a AuthorLists,
    pub plan: &'a Plan,
    pub latest_posts: &'a LatestPosts,
    pub discovery: &'a BTreeSet<RelayAddress>,
    pub fallback: &'a [RelayAddress],
    /// What each relay has been asked so far.
    pub asked: &'a BTreeMap<RelayAddress, RelayAuthors>,
    pub suggested: &'a SuggestedRelays,
    /// Which of them may be contacted now.
    pub rules: &'a AddressRules,
    /// Whose stored events each relay has delivered, if the store has just been read for that.
    pub delivered: Option<&'a AuthorsByRelay>,
    /// The authors whose relay list was searched for. That of others may still arrive.
    pub searched: &'a BTreeSet<PublicKey>,
    /// If set, relays lose the authors that they do not need any more, as of this Unix time. Otherwise these stay,
    /// because an author who returns is read from the start.
    pub prune_at: Option<u64>,
}

impl AssignmentInput<'_> {
    pub fn assign(&self) -> Assignments {
        let mut all = Assignments::new();
        self.add_notes(&mut all);
        self.keep_earlier_authors(&mut all);
        if self.config.context {
            self.add_answers(&mut all);
        }
        self.add_lists(&mut all);
        self.add_deletions(&mut all);
        all
    }

    /// The relays of a timeline's owners. Without a relay list, these are the ones that they have named.
    pub fn owner_relays(&self) -> BTreeSet<RelayAddress> {
        if !self.config.local {
            return BTreeSet::new();
        }
        let mut relays = BTreeSet::from_iter(self.author_lists.own_relays().cloned());
        let mut owners = self.author_lists.roots().iter();
        if relays.is_empty() && owners.any(|owner| self.searched.contains(owner)) {
            relays.extend(self.fallback.iter().filter(|relay| !is_index_relay(relay)).cloned());
        }
        relays
    }

    /// The listed relays that have had posts of the most authors, and then those that most authors list.
    pub fn most_used(&self) -> Vec<RelayAddress> {
        let mut listers = BTreeMap::<&RelayAddress, usize>::new();
        for (_, relays) in self.author_lists.write_relays() {
            relays.iter().for_each(|relay| *listers.entry(relay).or_default() += 1);
        }
        let mut relays = Vec::from_iter(listers);
        relays.sort_by_cached_key(|(relay, listers)| {
            Reverse((self.latest_posts.count_at(relay), *listers))
        });
        relays.into_iter().take(MOST_USED).map(|(relay, _)| relay.clone()).collect()
    }

    fn add_notes(&self, all: &mut Assignments) {
        let mut ask = |relay: &RelayAddress, author: &PublicKey| {
            all.entry(relay.clone()).or_default().notes.insert(*author);
        };
        for (author, relays) in self.author_lists.write_relays() {
            relays.iter().for_each(|relay| ask(relay, author));
        }
        for relay in self.owner_relays() {
            self.author_lists.authors().iter().for_each(|author| ask(&relay, author));
        }
        for (relay, planned) in &self.plan.relays {
            for author in planned.stand_ins.intersection(self.author_lists.authors()) {
                if self.needs_stand_ins(author) {
                    ask(relay, author);
                }
            }
        }
        let most_used = self.most_used();
        for author in self.author_lists.without_usable_relays() {
            if self.searched.contains(author) {
                let hint = self.author_lists.hint(author);
                hint.into_iter().chain(&most_used).for_each(|relay| ask(relay, author));
            }
        }
    }

    /// The plan also has stand-ins for authors whose list was on its way when it was made.
    fn needs_stand_ins(&self, author: &PublicKey) -> bool {
        let reason = self.plan.authors.get(author).and_then(|place| place.why);
        if reason != Some(SubstitutionReason::NoList) {
            return true;
        }
        self.searched.contains(author) && self.author_lists.list(author) == KnownRelayList::Absent
    }

    fn keep_earlier_authors(&self, all: &mut Assignments) {
        // These have notes only at times, as substitutes or by a hint.
        let others =
            self.discovery.iter().chain(self.fallback).chain(self.author_lists.own_relays());
        let inboxes = self.author_lists.read_relays().flat_map(|(_, relays)| relays);
        for relay in others.chain(inboxes).filter(|relay| self.asked.contains_key(*relay)) {
            all.entry(relay.clone()).or_default();
        }
        for (relay, query) in all {
            let Some(asked) = self.asked.get(relay) else { continue };
            let stays = |author: &&PublicKey| {
                let Some(now) = self.prune_at else { return true };
                self.latest_posts.at(relay, author).is_some_and(|at| at + MAX_UNLISTED_AGE_S >= now)
            };
            let is_followed = |author: &&PublicKey| self.author_lists.authors().contains(*author);
            query
                .notes
                .extend(asked.authors(GroupPurpose::Notes).filter(is_followed).filter(stays));
            if self.prune_at.is_none() {
                query.lists.extend(asked.authors(GroupPurpose::Lists).filter(is_followed));
            }
        }
    }

    /// Events stay stored when their relay is no longer read for their author, so their deletions must still come.
    fn add_deletions(&self, all: &mut Assignments) {
        let stored =
            self.delivered.map(|by_relay| BTreeSet::from_iter(by_relay.values().flatten()));
        let is_wanted = |author: &PublicKey| {
            !self.author_lists.is_banned(author)
                && stored.as_ref().is_none_or(|stored| stored.contains(author))
        };
        let wanted_at = |relay: &RelayAddress, query: &PlannedQuery| {
            BTreeSet::from_iter(self.unread_authors(relay, query).into_iter().filter(is_wanted))
        };

        for (relay, query) in all.iter_mut() {
            query.deletions = wanted_at(relay, query);
        }

        // Until the first search for lists ends, some relays of the previous run are only missing for now.
        if self.searched.is_empty() {
            return;
        }
        for relay in self.suggested.iter() {
            if all.contains_key(relay) || self.rules.read(relay.as_str()).is_err() {
                continue;
            }
            let deletions = wanted_at(relay, &PlannedQuery::default());
            if !deletions.is_empty() {
                all.insert(relay.clone(), PlannedQuery { deletions, ..PlannedQuery::default() });
            }
        }
    }

    /// The authors whose events a relay has delivered, and whose deletions this query would not bring.
    fn unread_authors(&self, relay: &RelayAddress, query: &PlannedQuery) -> BTreeSet<PublicKey> {
        let mut authors = BTreeSet::new();
        if let Some(asked) = self.asked.get(relay) {
            let has_posts = |author: &&PublicKey| self.latest_posts.at(relay, author).is_some();
            authors.extend(asked.authors(GroupPurpose::Notes).filter(has_posts));
            authors.extend(asked.authors(GroupPurpose::Deletions));
        }

        // Where a relay is read for posts, its context asks about all these authors.
        let has_posts = query.own || !query.notes.is_empty() || !query.answers.is_empty();
        if !has_posts {
            let delivered = self.delivered.and_then(|by_relay| by_relay.get(relay.as_str()));
            authors.extend(delivered.into_iter().flatten());
        }

        &authors - &query.notes
    }

    /// By NIP-65, answers go to the relays from which an author reads.
    fn add_answers(&self, all: &mut Assignments) {
        for (author, relays) in self.author_lists.read_relays() {
            for relay in relays {
                let query = all.entry(relay.clone()).or_default();
                if !query.notes.contains(author) {
                    query.answers.insert(*author);
                }
            }
        }
    }

    fn add_lists(&self, all: &mut Assignments) {
        let roots = BTreeSet::from_iter(self.author_lists.roots().iter().copied());
        let unknown = BTreeSet::from_iter(self.author_lists.without_relays().copied());
        let needs_follows =
            self.author_lists.without_follows().next().is_some() || !unknown.is_disjoint(&roots);
        for (relay, query) in all.iter_mut().filter(|(_, query)| !query.notes.is_empty()) {
            let is_open = self.plan.relays.contains_key(relay);
            query.follows = needs_follows && is_open || !query.notes.is_disjoint(&roots);
            query.lists.extend(&query.notes);
            if is_open {
                query.lists.extend(unknown.intersection(self.searched));
            }
            query.lists.retain(|author| !roots.contains(author));
        }
        for relay in self.discovery {
            let query = all.entry(relay.clone()).or_default();
            query.follows = true;
            query.lists_first = true;
            query.lists = self.author_lists.authors() - &roots;
        }
        if self.config.local {
            for relay in self.author_lists.own_relays().chain(self.fallback) {
                let query = all.entry(relay.clone()).or_default();
                query.own = true;
                query.follows = true;
            }
        }
    }
}
