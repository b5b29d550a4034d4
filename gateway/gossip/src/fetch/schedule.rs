//! Decides which announced events are requested next, and from which peer.
//!
//! All queues are bounded. First attempts and retries have separate limits, so that announcements of events
//! that no peer has cannot delay others.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::{
    Outcome,
    metrics::{CauseLabels, Metrics},
};
use nostr_gateway_protocol::{EventId, Prefix};
use nostr_gateway_sys::recent_set::RecentSet;
use tokio::time::Instant;

use super::wire::MAX_IDS;

/// Concurrent requests of one topic: first attempts, and retries.
const FIRST_REQUESTS: usize = 8;
const MAX_RETRY_REQUESTS: usize = 4;
/// Concurrent requests of one topic to one peer, so that a slow peer leaves capacity for others.
const PEER_REQUESTS: usize = 2;
/// Pending first attempts of one topic, in total and for each announcing peer. Beyond that, the oldest
/// becomes a retry, which may go to other peers.
const MAX_NEW: usize = 256;
const MAX_NEW_PER_PEER: usize = 64;
/// Pending retries of one topic. Beyond that, the oldest is dropped.
const RETRIES: usize = 256;
/// Ids of one topic that are being fetched. Beyond that, the oldest retries are dropped.
const MAX_IDS_IN_FLIGHT: usize = 20_000;
/// Recently refused ids are not fetched again: at most this many, and at least half as many.
const REFUSED: usize = 8_192;
/// Delays before the second, third, … attempt. The peer that announced an event may still be fetching it, and
/// so may the peer before it.
const RETRY_DELAYS: [Duration; 6] = [
    Duration::from_millis(200),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
];

/// Ids that are requested together.
struct PendingFetch {
    last_hop: EndpointId,
    ids: Vec<EventId>,
    attempts: usize,
    request_counts: BTreeMap<EndpointId, u32>,
    /// Peers that violated the protocol or have no more of these events.
    distrusted: HashSet<EndpointId>,
    /// Single events that a peer is not asked for again, for example after an invalid copy.
    doubted: HashSet<(EndpointId, EventId)>,
}

impl PendingFetch {
    fn new(last_hop: EndpointId, ids: Vec<EventId>) -> Self {
        Self {
            last_hop,
            ids,
            attempts: 0,
            request_counts: BTreeMap::from([(last_hop, 0)]),
            distrusted: HashSet::new(),
            doubted: HashSet::new(),
        }
    }

    /// Selects the available peer that was asked least often: first the last hop, then each neighbor in turn.
    fn provider(
        &mut self,
        neighbors: &[EndpointId],
        is_free: impl Fn(&EndpointId) -> bool,
    ) -> Provider {
        for neighbor in neighbors {
            self.request_counts.entry(*neighbor).or_insert(0);
        }
        let trusted =
            || self.request_counts.iter().filter(|(peer, _)| !self.distrusted.contains(*peer));
        let least = trusted()
            .filter(|(peer, _)| is_free(peer))
            .min_by_key(|(peer, times)| (**times, **peer != self.last_hop));
        match least {
            Some((peer, _)) => Provider::Peer(*peer),
            None if trusted().next().is_some() => Provider::Busy,
            None => Provider::None,
        }
    }
}

enum Provider {
    Peer(EndpointId),
    Busy,
    None,
}

/// One request to one peer.
pub struct FetchRequest {
    pull: PendingFetch,
    peer: EndpointId,
    is_first: bool,
    /// It no longer counts as a request in flight.
    is_answered: bool,
    /// Ids that need no further attempt, and those of them that this gateway refused.
    settled: HashSet<EventId>,
    refused: Vec<EventId>,
}

impl FetchRequest {
    pub const fn peer(&self) -> EndpointId {
        self.peer
    }

    pub fn ids(&self) -> &[EventId] {
        &self.pull.ids
    }

    /// Marks all ids except these as settled.
    pub fn retain(&mut self, missing: &HashSet<EventId>) {
        self.settled.extend(self.pull.ids.iter().filter(|id| !missing.contains(*id)));
    }

    /// Returns the ids to request from this peer. If there are none, the peer is not asked again.
    pub fn wanted(&mut self) -> Vec<EventId> {
        let open = self.pull.ids.iter().filter(|id| !self.settled.contains(*id));
        let wanted: Vec<_> =
            open.filter(|id| !self.pull.doubted.contains(&(self.peer, **id))).copied().collect();
        if wanted.is_empty() {
            self.exclude_peer();
        }
        wanted
    }

    /// Excludes this peer from further attempts for these ids.
    pub fn exclude_peer(&mut self) {
        self.pull.distrusted.insert(self.peer);
    }

    /// Excludes this peer from further attempts for one id.
    pub fn exclude_peer_for(&mut self, id: EventId) {
        self.pull.doubted.insert((self.peer, id));
    }

    /// Records the pipeline's decision. After an invalid copy, another peer may still have the real event. An
    /// internal error says nothing about the event.
    pub fn record_outcome(&mut self, id: EventId, outcome: &Outcome) {
        match outcome {
            _ if outcome.is_over_budget() => return self.exclude_peer(),
            Outcome::Refused(_, reason) if reason.prefix == Prefix::Error => return,
            Outcome::Refused(_, reason) if reason.prefix == Prefix::Invalid => {
                return self.exclude_peer_for(id);
            }
            Outcome::Forged(_) => return self.exclude_peer_for(id),
            Outcome::Refused(..) | Outcome::Shadowed => self.refused.push(id),
            Outcome::Stored(_)
            | Outcome::AddedToTopic(_)
            | Outcome::Duplicate
            | Outcome::Ephemeral => {}
        }
        self.settled.insert(id);
    }
}

/// The announced ids of one topic.
pub struct Schedule {
    /// Pending first attempts, oldest first.
    fresh: VecDeque<PendingFetch>,
    /// Pending retries, each with its earliest start.
    retries: VecDeque<(Instant, PendingFetch)>,
    in_flight: HashSet<EventId>,
    refused: RecentSet<EventId>,
    /// Requests in flight: first attempts, retries, and all by peer.
    first: usize,
    later: usize,
    busy: HashMap<EndpointId, usize>,
    has_overflowed: bool,
    metrics: Arc<Metrics>,
}

impl Schedule {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            fresh: VecDeque::new(),
            retries: VecDeque::new(),
            in_flight: HashSet::new(),
            refused: RecentSet::new(REFUSED / 2),
            first: 0,
            later: 0,
            busy: HashMap::new(),
            has_overflowed: false,
            metrics,
        }
    }

    /// Adds an announcement.
    pub fn add(&mut self, last_hop: EndpointId, mut ids: Vec<EventId>, now: Instant) {
        ids.truncate(MAX_IDS);
        ids.retain(|id| !self.refused.contains(id) && self.in_flight.insert(*id));
        if ids.is_empty() {
            return;
        }
        while self.in_flight.len() > MAX_IDS_IN_FLIGHT {
            let oldest = self.retries.pop_front().map(|(_, pull)| pull);
            let Some(oldest) = oldest.or_else(|| self.fresh.pop_front()) else { break };
            self.drop(&oldest, "too many under way");
            self.has_overflowed = true;
        }
        let of_this_peer = |pull: &PendingFetch| pull.last_hop == last_hop;
        let excess =
            if self.fresh.iter().filter(|pull| of_this_peer(pull)).count() >= MAX_NEW_PER_PEER {
                self.fresh.iter().position(of_this_peer)
            } else {
                (self.fresh.len() >= MAX_NEW).then_some(0)
            };
        if let Some(pull) = excess.and_then(|at| self.fresh.remove(at)) {
            self.retry(now, pull);
        }
        self.fresh.push_back(PendingFetch::new(last_hop, ids));
    }

    /// Starts the next request, if the limits allow one.
    pub fn start(&mut self, neighbors: &[EndpointId], now: Instant) -> Option<FetchRequest> {
        if self.first < FIRST_REQUESTS
            && let Some(at) = self.fresh.iter().position(|pull| self.is_free(&pull.last_hop))
            && let Some(mut pull) = self.fresh.remove(at)
        {
            self.merge(&mut pull);
            let peer = pull.last_hop;
            return Some(self.launch(pull, peer, true));
        }
        let mut at = 0;
        while self.later < MAX_RETRY_REQUESTS && at < self.retries.len() {
            let busy = &self.busy;
            let is_free = |peer: &EndpointId| has_room(busy, peer);
            let provider = match self.retries.get_mut(at) {
                Some((due, pull)) if *due <= now => pull.provider(neighbors, is_free),
                _ => Provider::Busy,
            };
            match provider {
                Provider::Busy => at += 1,
                Provider::Peer(peer) => {
                    let (_, pull) = self.retries.remove(at)?;
                    return Some(self.launch(pull, peer, false));
                }
                Provider::None => {
                    let (_, pull) = self.retries.remove(at)?;
                    self.drop(&pull, "given up");
                }
            }
        }
        None
    }

    /// Whether ids were dropped for lack of room since the last call.
    pub fn take_overflow(&mut self) -> bool {
        std::mem::take(&mut self.has_overflowed)
    }

    /// Returns when the next delayed retry is due.
    pub fn wake(&self, now: Instant) -> Option<Instant> {
        self.retries.iter().map(|(due, _)| *due).filter(|due| *due > now).min()
    }

    /// Stops counting a request as in flight. Call [`Self::ended`] when the events are stored.
    pub fn answered(&mut self, job: &mut FetchRequest) {
        if std::mem::replace(&mut job.is_answered, true) {
            return;
        }
        let running = if job.is_first { &mut self.first } else { &mut self.later };
        *running -= 1;
        if let Some(count) = self.busy.get_mut(&job.peer) {
            *count -= 1;
            if *count == 0 {
                self.busy.remove(&job.peer);
            }
        }
    }

    /// Records the result of a request, and schedules a retry for ids that are still missing.
    pub fn ended(&mut self, mut job: FetchRequest, now: Instant) {
        self.answered(&mut job);
        let FetchRequest { mut pull, settled, refused, .. } = job;
        settled.iter().for_each(|id| {
            self.in_flight.remove(id);
        });
        refused.into_iter().for_each(|id| self.refused.insert(id));
        pull.ids.retain(|id| !settled.contains(id));
        if pull.ids.is_empty() {
            return;
        }
        match pull.attempts.checked_sub(1).and_then(|n| RETRY_DELAYS.get(n)) {
            Some(pause) => self.retry(now + *pause, pull),
            None => self.drop(&pull, "given up"),
        }
    }

    /// Combines small announcements of one peer into one request.
    fn merge(&mut self, pull: &mut PendingFetch) {
        self.fresh.retain(|other| {
            let fits =
                other.last_hop == pull.last_hop && pull.ids.len() + other.ids.len() <= MAX_IDS;
            if fits {
                pull.ids.extend_from_slice(&other.ids);
            }
            !fits
        });
    }

    fn launch(&mut self, mut pull: PendingFetch, peer: EndpointId, is_first: bool) -> FetchRequest {
        *if is_first { &mut self.first } else { &mut self.later } += 1;
        *self.busy.entry(peer).or_insert(0) += 1;
        *pull.request_counts.entry(peer).or_insert(0) += 1;
        pull.attempts += 1;
        let (settled, refused) = (HashSet::new(), Vec::new());
        FetchRequest { pull, peer, is_first, is_answered: false, settled, refused }
    }

    fn retry(&mut self, due: Instant, pull: PendingFetch) {
        if self.retries.len() >= RETRIES
            && let Some((_, oldest)) = self.retries.pop_front()
        {
            self.drop(&oldest, "too many retries");
            self.has_overflowed = true;
        }
        self.retries.push_back((due, pull));
    }

    fn drop(&mut self, pull: &PendingFetch, cause: &'static str) {
        pull.ids.iter().for_each(|id| {
            self.in_flight.remove(id);
        });
        self.metrics.fetches.get_or_create(&CauseLabels { cause }).inc();
        tracing::debug!(left = pull.ids.len(), cause, "gave up fetching some announced events");
    }

    fn is_free(&self, peer: &EndpointId) -> bool {
        has_room(&self.busy, peer)
    }
}

fn has_room(busy: &HashMap<EndpointId, usize>, peer: &EndpointId) -> bool {
    busy.get(peer).is_none_or(|requests| *requests < PEER_REQUESTS)
}

#[cfg(test)]
mod tests;
