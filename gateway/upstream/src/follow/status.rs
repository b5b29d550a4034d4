//! Status of a stream that follows public keys: where authors are read, what is wrong, and what is done
//! instead.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nostr_gateway_protocol::PublicKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    author_lists::AuthorLists,
    plan::{AuthorAssignment, LeftOut, Plan, RelayHealth, Role, SubstitutionReason, WhyLeftOut},
    relay_address::RelayAddress,
    relay_health::Healths,
};

/// Maximum number of keys in one list,
const MAX_NAMED: usize = 20;
/// and of relays.
const MAX_RELAYS: usize = 50;
/// The keys of people who are missing or only polled.
const MAX_NAMED_PEOPLE: usize = 1_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowStatus {
    /// The followed authors, including the keys themselves.
    pub authors: usize,
    /// Authors with a relay list.
    pub with_list: usize,
    /// Authors who are read from a relay of their list that is reachable.
    pub at_home: usize,
    /// Authors who are read from substitutes, because a relay of their own is missing.
    pub stood_in: usize,
    /// Authors who are read from no relay.
    pub nowhere: usize,
    /// Authors without a reachable relay on their list, be it open or visited.
    pub without_relay: usize,
    /// Followed authors beyond the maximum.
    pub too_many: usize,
    /// Lists or relays have changed, and the choice of relays will follow.
    pub planning: bool,
    /// Keys whose contact list was not found yet.
    pub without_follows: Vec<PublicKey>,
    pub relays: Vec<FollowedRelay>,
    /// Problems, and what is done instead.
    pub exceptions: Vec<Exception>,
    /// Relays that are needed but not open, those for the most authors first.
    pub not_opened: Vec<NotOpened>,
    /// Number of all relays on lists that are not open.
    pub not_opened_in_all: usize,
    /// URLs on lists that are not used, by reason.
    pub refused_urls: BTreeMap<Cow<'static, str>, usize>,
    pub visits: VisitStatus,
    /// Followed people with no post at any relay, and none in the store. `None` until all relays were asked.
    pub not_found: Option<NamedAuthors>,
    /// The other authors without a live subscription at a relay that has their posts.
    pub polled: Option<NamedAuthors>,
}

/// The relays that are not open, and are visited daily.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VisitStatus {
    pub relays: usize,
    /// Those whose visit is due or in flight, apart from retries.
    pub pending: usize,
    /// Those whose last visit has failed.
    pub failed: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamedAuthors {
    pub count: usize,
    /// At most 1,000 of them.
    pub keys: Vec<PublicKey>,
}

impl NamedAuthors {
    pub(super) fn of(authors: &BTreeSet<PublicKey>) -> Self {
        Self {
            count: authors.len(),
            keys: authors.iter().take(MAX_NAMED_PEOPLE).copied().collect(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FollowedRelay {
    pub url: String,
    /// `home`, `stand-in`, `fallback`, `inbox` or `discovery`.
    pub role: Cow<'static, str>,
    /// Authors who are read here because they list it.
    pub authors: usize,
    /// Authors who are read here instead of from their own relays.
    pub stand_ins: usize,
    /// For how many seconds it has been unreachable.
    pub away_s: Option<u64>,
}

/// Authors with the same problem.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Exception {
    pub why: Cow<'static, str>,
    pub authors: usize,
    /// Some of them.
    pub keys: Vec<PublicKey>,
    /// The unreachable relays, if these are the problem.
    pub away: Vec<String>,
    /// Relays that are used instead, with the number of these authors.
    pub instead: BTreeMap<String, usize>,
    /// How many of them have no substitute.
    pub nothing_instead: usize,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NotOpened {
    pub url: String,
    /// Authors who list it.
    pub authors: usize,
    /// How many of them are read from no relay of their own.
    pub without_home: usize,
    pub why: Cow<'static, str>,
    /// Seconds until it is tried again, if it was given up.
    pub again_in_s: Option<u64>,
}

const fn role(role: Role) -> &'static str {
    match role {
        Role::Home => "home",
        Role::StandIn => "stand-in",
        Role::Fallback => "fallback",
        Role::Inbox => "inbox",
    }
}

const fn why_left_out(why: WhyLeftOut) -> &'static str {
    match why {
        WhyLeftOut::NotNeeded => "not needed",
        WhyLeftOut::NoRoom => "max_relays is reached by relays with more authors",
        WhyLeftOut::HostFull => "too many relays of this host are open",
        WhyLeftOut::Dead => "unreachable; will be retried later",
    }
}

/// What a status is created from.
pub(super) struct StatusInput<'a> {
    pub author_lists: &'a AuthorLists,
    pub plan: &'a Plan,
    pub healths: &'a Healths,
    /// Relays that are open for finding lists.
    pub discovery: &'a BTreeSet<RelayAddress>,
    pub now: Duration,
}

impl StatusInput<'_> {
    pub fn status(&self) -> FollowStatus {
        let Self { author_lists, plan, .. } = self;
        let health = self.healths.now(self.now);
        let away = |relay: &RelayAddress| match health.get(relay) {
            Some(RelayHealth::Away(time)) => Some(time.as_secs()),
            _ => None,
        };
        let is_reachable = |relay: &RelayAddress| away(relay).is_none();
        let count = |what: &dyn Fn(&AuthorAssignment) -> bool| {
            plan.authors.values().filter(|place| what(place)).count()
        };
        let refused = author_lists.refused().into_iter().map(|(why, count)| (why.label(), count));
        FollowStatus {
            authors: author_lists.authors().len(),
            with_list: author_lists.authors().len() - author_lists.without_relays().count(),
            at_home: count(&|place| place.homes.iter().any(is_reachable)),
            stood_in: count(&|place| !place.stand_ins.is_empty()),
            nowhere: count(&|place| !place.homes.iter().chain(&place.stand_ins).any(is_reachable)),
            without_relay: count(&|place| {
                !place.homes.iter().any(is_reachable)
                    && place.why != Some(SubstitutionReason::TooFew)
            }),
            too_many: author_lists.too_many(),
            without_follows: author_lists.without_follows().take(MAX_NAMED).copied().collect(),
            relays: self.relays(&away),
            exceptions: self.exceptions(&away),
            not_opened: self.not_opened(),
            not_opened_in_all: plan.left_out.len(),
            refused_urls: refused.map(|(why, urls)| (why.into(), urls)).collect(),
            ..FollowStatus::default()
        }
    }

    fn relays(&self, away: &dyn Fn(&RelayAddress) -> Option<u64>) -> Vec<FollowedRelay> {
        let open = self.plan.relays.iter().map(|(relay, opened)| FollowedRelay {
            url: relay.to_string(),
            role: role(opened.role).into(),
            authors: opened.homes.len(),
            stand_ins: opened.stand_ins.len(),
            away_s: away(relay),
        });
        let alone = self.discovery.iter().filter(|relay| !self.plan.relays.contains_key(*relay));
        let discovery = alone.map(|relay| FollowedRelay {
            url: relay.to_string(),
            role: "discovery".into(),
            authors: 0,
            stand_ins: 0,
            away_s: away(relay),
        });
        open.chain(discovery).collect()
    }

    fn exceptions(&self, away: &dyn Fn(&RelayAddress) -> Option<u64>) -> Vec<Exception> {
        let mut exceptions = BTreeMap::<SubstitutionReason, Exception>::new();
        for (author, place) in &self.plan.authors {
            let Some(why) = place.why else { continue };
            let exception = exceptions.entry(why).or_insert_with(|| Exception {
                why: why.label().into(),
                authors: 0,
                keys: Vec::new(),
                away: Vec::new(),
                instead: BTreeMap::new(),
                nothing_instead: 0,
            });
            exception.authors += 1;
            if exception.keys.len() < MAX_NAMED {
                exception.keys.push(*author);
            }
            for relay in place.homes.iter().filter(|relay| away(relay).is_some()) {
                let url = relay.to_string();
                if exception.away.len() < MAX_RELAYS && !exception.away.contains(&url) {
                    exception.away.push(url);
                }
            }
            for relay in &place.stand_ins {
                *exception.instead.entry(relay.to_string()).or_default() += 1;
            }
            exception.nothing_instead += usize::from(place.stand_ins.is_empty());
        }
        exceptions.into_values().collect()
    }

    fn not_opened(&self) -> Vec<NotOpened> {
        let needed = |left: &LeftOut| left.why != WhyLeftOut::NotNeeded;
        let mut relays: Vec<_> =
            self.plan.left_out.iter().filter(|(_, left)| needed(left)).collect();
        relays.sort_by_key(|(relay, left)| {
            (usize::MAX - left.without_home, usize::MAX - left.authors, *relay)
        });
        let shown = relays.into_iter().take(MAX_RELAYS).map(|(relay, left)| NotOpened {
            url: relay.to_string(),
            authors: left.authors,
            without_home: left.without_home,
            why: why_left_out(left.why).into(),
            again_in_s: self.healths.retry_in(relay, self.now).map(|time| time.as_secs()),
        });
        shown.collect()
    }
}
