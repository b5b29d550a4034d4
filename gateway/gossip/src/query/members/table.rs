//! The known members of one public topic: what each has answered, and when it is asked next.
//!
//! Two counters say what a member owes. The version counts the changes of the wanted authors (see `wanted.rs`). The pass
//! counts the crawls, in each of which every member names its neighbors again. Passes get rarer as the table ages:
//! they come after about 10 seconds, 90 seconds, 14 minutes and 2 hours, and then every 12 hours.

#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use iroh::{EndpointAddr, EndpointId};
use nostr_gateway_sys::backoff::doubled;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The limit on members that are asked besides the neighbors.
const MAX_FURTHER: usize = 24;
/// Members beyond that are only counted, up to this number.
const MAX_COUNTED: usize = 256;
/// Limits of the time between two passes, and of the backoff after a failure.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(12 * 3_600);
/// The time to the next pass, as a multiple of the table's age.
const INTERVAL_GROWTH: u32 = 8;
/// While the wanted authors keep changing, the time after a session that brought nothing grows fourfold within these
/// limits. Several new follows then share one session.
const MIN_SPACING: Duration = Duration::from_secs(2);
const MAX_SPACING: Duration = Duration::from_secs(300);
/// A failing member is removed when no peer has named it for this long.
const MEMBER_TTL: Duration = Duration::from_secs(86_400);

/// How many known members of a topic, including neighbors, have sent the events of all followed authors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowCoverage {
    pub answered: usize,
    pub pending: usize,
    /// They cannot be reached, refuse, or run a version that cannot be asked.
    pub failed: usize,
    /// They are beyond the limit on members, or on sessions per day. There may be more.
    pub over_limit: usize,
    /// Those of `answered` that did not name their neighbors, so that members may be unknown.
    pub neighbors_unknown: usize,
    /// `sync.ask_neighbors` is off.
    pub is_off: bool,
}

impl FollowCoverage {
    /// Whether there are members, and all of them have answered.
    pub fn is_complete(&self) -> bool {
        self.answered > 0 && *self == Self { answered: self.answered, ..Self::default() }
    }
}

#[derive(Default)]
pub struct Member {
    pub address: Option<EndpointAddr>,
    /// The version of the wanted authors that it has answered.
    pub answered: u64,
    /// The last pass in which it has named its neighbors.
    pub pass: u64,
    /// A neighbor lists events in rounds (`rounds.rs`), so a session asks it only to name its own neighbors.
    pub is_neighbor: bool,
    pub has_round_failed: bool,
    pub has_left: bool,
    /// Failed sessions in a row.
    pub failures: u32,
    /// The earliest time of its next session.
    pub not_before: Option<Instant>,
    /// When gossip or another member last showed that it is in the topic.
    named_at: Option<Instant>,
    last_change: Option<ChangeSession>,
}

/// A session that followed a change of the wanted authors.
struct ChangeSession {
    version: u64,
    at: Instant,
    /// The time that the next session had to wait.
    spacing: Duration,
}

impl Member {
    pub fn fail(&mut self, weight: u32, now: Instant) {
        self.failures += weight;
        self.not_before = Some(now + doubled(MIN_INTERVAL, self.failures - 1, MAX_INTERVAL));
    }

    /// Delays the next session, if the one that has just ended was the first for this version of the wanted authors.
    pub fn space_sessions(&mut self, version: u64, now: Instant) {
        let spacing = match &self.last_change {
            Some(last) if last.version >= version => return,
            Some(last) if now - last.at < 2 * MAX_SPACING => MAX_SPACING.min(4 * last.spacing),
            _ => MIN_SPACING,
        };
        self.last_change = Some(ChangeSession { version, at: now, spacing });
        self.not_before = Some(now + spacing);
    }

    /// Starts the spacing again from its minimum, because the member has had something to give.
    pub const fn end_spacing(&mut self) {
        self.last_change = None;
    }

    /// Tries a failing member again soon, because it seems to be back, or there is something new to ask.
    pub fn shorten_backoff(&mut self, now: Instant) {
        if self.failures > 0 {
            self.not_before = self.not_before.min(Some(now + MIN_INTERVAL));
        }
    }
}

pub struct MemberTable {
    pub members: HashMap<EndpointId, Member>,
    /// Each pass asks all members for their neighbors.
    pub pass: u64,
    /// The version of the topic's last `topic sync`. Older answers do not count.
    pub requested: u64,
    /// The version that members must answer.
    version: u64,
    over_limit: HashSet<EndpointId>,
    created_at: Instant,
    next_pass_at: Instant,
}

impl MemberTable {
    pub fn new(now: Instant) -> Self {
        Self {
            members: HashMap::new(),
            pass: 0,
            requested: 0,
            version: 0,
            over_limit: HashSet::new(),
            created_at: now,
            next_pass_at: now,
        }
    }

    /// Takes the current neighbors and version, and starts a pass if one is due.
    pub fn update(&mut self, neighbors: &[EndpointId], version: u64, now: Instant) {
        let version = version.max(self.requested);
        let is_changed = version > self.version;
        if is_changed || now >= self.next_pass_at {
            self.pass += 1;
            self.version = version.max(self.version);
            let interval = (now - self.created_at) * INTERVAL_GROWTH;
            self.next_pass_at = now + interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
            self.over_limit.clear();
        }
        for id in neighbors {
            self.add(*id, now);
            // A neighbor is in the table even if that is full.
            self.over_limit.remove(id);
            self.members.entry(*id).or_default().is_neighbor = true;
        }
        let mut further = self.further();
        self.members.retain(|id, member| {
            if is_changed {
                member.shorten_backoff(now);
            }
            if member.is_neighbor && !neighbors.contains(id) {
                // A former neighbor stays as a further member, if there is room.
                member.is_neighbor = false;
                further += 1;
                return further <= MAX_FURTHER;
            }
            member.failures == 0 || member.named_at.is_some_and(|at| now - at < MEMBER_TTL)
        });
    }

    fn further(&self) -> usize {
        self.members.values().filter(|member| !member.is_neighbor).count()
    }

    /// Records a member. In a full table, a new member replaces one that keeps failing. If there is none, the new
    /// member is only counted in `over_limit`.
    pub fn add(&mut self, id: EndpointId, now: Instant) -> Option<&mut Member> {
        let is_new = !self.members.contains_key(&id);
        if is_new && self.further() < MAX_FURTHER {
            // Members often start together, so an early pass may find more.
            self.next_pass_at = self.next_pass_at.min(now + MIN_INTERVAL);
        } else if is_new {
            let mut further = self.members.iter().filter(|(_, member)| !member.is_neighbor);
            let Some((&failing, _)) = further.find(|(_, member)| member.failures > 1) else {
                self.count_over_limit(id);
                return None;
            };
            self.members.remove(&failing);
            self.count_over_limit(failing);
        }
        self.over_limit.remove(&id);
        let member = self.members.entry(id).or_default();
        member.named_at = Some(now);
        Some(member)
    }

    fn count_over_limit(&mut self, id: EndpointId) {
        if self.over_limit.len() < MAX_COUNTED {
            self.over_limit.insert(id);
        }
    }

    /// Makes all members pending, and ends their backoff.
    pub fn request(&mut self, version: u64) {
        self.requested = version;
        for member in self.members.values_mut() {
            member.failures = 0;
            member.not_before = None;
            member.has_round_failed = false;
        }
    }

    /// The number of failures and the id of each member that needs a session now.
    pub fn due(&self, now: Instant) -> impl Iterator<Item = (u32, EndpointId)> {
        let due = self.members.iter().filter(move |(_, member)| {
            let lacks_answer = !member.is_neighbor && member.answered < self.version;
            let may_be_asked = member.not_before.is_none_or(|at| at <= now);
            may_be_asked && (lacks_answer || member.pass < self.pass)
        });
        due.map(|(id, member)| (member.failures, *id))
    }

    /// Counts the members by their state. `has_quota` says whether further sessions are allowed now.
    pub fn coverage(&self, has_quota: bool) -> FollowCoverage {
        let mut counts = FollowCoverage { over_limit: self.over_limit.len(), ..Default::default() };
        for member in self.members.values().filter(|m| m.is_neighbor || !m.has_left) {
            let has_answered = member.answered >= self.version;
            let has_named = member.pass == self.pass;
            let awaits_round = member.is_neighbor && !has_answered;
            let has_failed =
                if awaits_round { member.has_round_failed } else { member.failures > 0 };
            if has_answered && (has_named || has_failed) {
                counts.answered += 1;
                counts.neighbors_unknown += usize::from(!has_named);
            } else if has_failed {
                counts.failed += 1;
            } else if has_quota || awaits_round {
                counts.pending += 1;
            } else {
                counts.over_limit += 1;
            }
        }
        counts
    }
}
