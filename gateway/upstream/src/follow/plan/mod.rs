//! Plans which relays to open, and which authors to request from each (the outbox model): as few relays as
//! cover the authors, several relays per author up to a limit, and as little change as possible.
//!
//! A plan has two layers. *Homes* are chosen from the authors' own lists, and stay even if they are
//! unreachable for a while. *Stand-ins* substitute them in the meantime, or if there is no home, and are
//! closed when the home is back. Everything here is pure and deterministic.

mod cover;
mod graph;
mod inboxes;
mod substitutes;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nostr_gateway_protocol::PublicKey;

use super::relay_address::RelayAddress;
use cover::Cover;
use graph::Graph;

/// How many relays may be open, and when substitutes are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Connections of the whole stream.
    pub relays: usize,
    /// Relays from which an author is read.
    pub per_author: usize,
    /// Relays of one host, whatever their ports and paths.
    pub per_host: usize,
    /// Delay before other relays from the authors' lists substitute an unreachable one.
    pub stand_in_after: Duration,
    /// Delay before a fallback relay substitutes an unreachable one.
    pub fall_back_after: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            relays: 30,
            per_author: 2,
            per_host: 4,
            stand_in_after: Duration::from_secs(15),
            fall_back_after: Duration::from_secs(60),
        }
    }
}

/// Whether a relay is reachable. Relays without a record are assumed to be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RelayHealth {
    /// Connected, or no problem is known.
    #[default]
    Good,
    /// Unreachable for this long, and still tried.
    Away(Duration),
    /// Given up for now.
    Dead,
}

/// What is known about the relays of an author.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownRelayList {
    /// No list was found.
    Absent,
    /// The usable relays of the list, in its order; possibly none.
    Relays(Vec<RelayAddress>),
}

/// Input of the planner.
#[derive(Debug, Clone, Copy)]
pub struct PlanInput<'a> {
    pub authors: &'a BTreeMap<PublicKey, KnownRelayList>,
    /// Where the answers to each author go; empty if they are not wanted.
    pub read_relays: &'a BTreeMap<PublicKey, Vec<RelayAddress>>,
    /// Relays that are not in here are [`RelayHealth::Good`].
    pub health: &'a BTreeMap<RelayAddress, RelayHealth>,
    /// The operator's relays for authors who have none, in order.
    pub fallback: &'a [RelayAddress],
    /// Relays to use when there are no others at all.
    pub last_resort: &'a [RelayAddress],
    pub limits: Limits,
    /// The current plan.
    pub current: &'a Plan,
}

impl PlanInput<'_> {
    /// The connections that are reserved for authors without a home.
    fn kept_for_fallback(&self) -> usize {
        self.fallback.len().min(self.limits.per_author)
    }
}

/// Why an author is not read from homes alone, the worst reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SubstitutionReason {
    NoList,
    /// The list contains no relay that may be used.
    NothingUsable,
    /// All relays of the list were given up for now.
    AllDead,
    /// The relays of the list have too few authors to be opened.
    TooFew,
    /// All homes are away.
    Away,
    /// One of the homes is away.
    OneAway,
}

impl SubstitutionReason {
    pub const fn label(self) -> &'static str {
        match self {
            Self::NoList => "no relay list",
            Self::NothingUsable => "no usable relay on the list",
            Self::AllDead => "all relays of the list were given up",
            Self::TooFew => "relays with too few authors",
            Self::Away => "all relays away",
            Self::OneAway => "a relay away",
        }
    }
}

/// The relays from which one author is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthorAssignment {
    /// Relays from the author's list, in the order in which they were chosen.
    pub homes: Vec<RelayAddress>,
    /// Substitutes, while homes are missing.
    pub stand_ins: Vec<RelayAddress>,
    /// Why there are stand-ins, or should be.
    pub why: Option<SubstitutionReason>,
}

/// Why a relay is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Authors have it as a home.
    Home,
    /// It substitutes relays that are unreachable.
    StandIn,
    /// It is used for authors who have no relay.
    Fallback,
    /// It is open only for the answers to authors who read there.
    Inbox,
}

/// One relay to open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedRelay {
    pub role: Role,
    pub homes: BTreeSet<PublicKey>,
    pub stand_ins: BTreeSet<PublicKey>,
}

impl PlannedRelay {
    const fn new(role: Role) -> Self {
        Self { role, homes: BTreeSet::new(), stand_ins: BTreeSet::new() }
    }
}

/// A relay on authors' lists that is not opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeftOut {
    /// How many authors list it.
    pub authors: usize,
    /// How many of them have no home.
    pub without_home: usize,
    pub why: WhyLeftOut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WhyLeftOut {
    /// Its authors have enough homes.
    NotNeeded,
    /// Other relays had more authors for the last connection.
    NoRoom,
    /// The maximum number of relays of its host is open.
    HostFull,
    /// Given up for now.
    Dead,
}

/// Which relays to open, and which authors to read from them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    pub relays: BTreeMap<RelayAddress, PlannedRelay>,
    pub authors: BTreeMap<PublicKey, AuthorAssignment>,
    pub left_out: BTreeMap<RelayAddress, LeftOut>,
}

impl Plan {
    /// Makes a plan. The same input gives the same plan, and a current plan that is still right does not
    /// change. An author whose list has not changed leaves a relay only when that relay is closed.
    pub fn make(situation: &PlanInput<'_>) -> Self {
        let graph = Graph::new(situation);
        let limits = situation.limits;
        let room = limits.relays.saturating_sub(situation.kept_for_fallback()).max(1);
        let cover = Cover::find(&graph, limits, room);
        let mut plan = Self::default();
        for (author, list) in graph.authors() {
            let homes = cover.homes(author).map(|relay| graph.address(relay).clone()).collect();
            let why = match list {
                KnownRelayList::Absent => Some(SubstitutionReason::NoList),
                KnownRelayList::Relays(relays) if relays.is_empty() => {
                    Some(SubstitutionReason::NothingUsable)
                }
                KnownRelayList::Relays(_) if graph.listed(author).is_empty() => {
                    Some(SubstitutionReason::AllDead)
                }
                KnownRelayList::Relays(_) if cover.homes(author).next().is_none() => {
                    Some(SubstitutionReason::TooFew)
                }
                KnownRelayList::Relays(_) => None,
            };
            plan.authors
                .insert(*graph.key(author), AuthorAssignment { homes, stand_ins: Vec::new(), why });
        }
        for relay in cover.open_relays() {
            let homes = cover.authors_of(relay).map(|author| *graph.key(author)).collect();
            let opened = PlannedRelay { role: Role::Home, homes, stand_ins: BTreeSet::new() };
            plan.relays.insert(graph.address(relay).clone(), opened);
        }
        plan.left_out = cover.left_out();
        for (address, authors) in graph.dead() {
            let without_home = authors
                .iter()
                .filter(|key| plan.authors.get(key).is_some_and(|place| place.homes.is_empty()));
            let left = LeftOut {
                authors: authors.len(),
                without_home: without_home.count(),
                why: WhyLeftOut::Dead,
            };
            plan.left_out.insert(address.clone(), left);
        }
        substitutes::add(&mut plan, situation);
        inboxes::add(&mut plan, situation);
        plan
    }
}
