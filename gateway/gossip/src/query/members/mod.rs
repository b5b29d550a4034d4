//! Asks members of public topics beyond the neighbors for the events of followed authors.
//!
//! A [`session`] is one short connection. In it, the member lists the events of the authors that it has not been asked
//! for yet. It also names its neighbors, which get sessions in turn: a crawl of the overlay. Each topic has a [`table`]
//! of its members, from which this module picks the next session. Older versions refuse the ALPN.

mod server;
mod session;
mod table;
mod wire;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use server::MemberServer;
pub use table::FollowCoverage;
pub use wire::MEMBERS_ALPN;

use super::{public_topics, requester::Requester};
use crate::net::stack::StackHandle;
use session::Session;
use table::{Member, MemberTable};

const MAX_IN_FLIGHT: usize = 4;
/// The quota of sessions that dial, for all topics together: its size, and its refill per second.
const SESSION_BURST: f64 = 1_000.0;
const SESSION_RATE: f64 = 1_000.0 / 86_400.0;
/// For the dial, and again for the first stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
const SESSION_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Members {
    pub(super) requester: Arc<Requester>,
    stack: Arc<StackHandle>,
    tables: Mutex<BTreeMap<TopicName, MemberTable>>,
    sessions: Mutex<LeakyBucket>,
}

/// How far a neighbor is in listing the followed authors. It does that in rounds (`rounds.rs`), not in sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundState {
    Pending,
    Answered { version: u64 },
    Failed,
}

impl Members {
    pub fn new(requester: Requester, stack: Arc<StackHandle>) -> Arc<Self> {
        let sessions = Mutex::new(LeakyBucket::new(Instant::now()));
        Arc::new(Self { requester: Arc::new(requester), stack, tables: Mutex::default(), sessions })
    }

    pub fn coverage(&self, topic: &TopicName) -> Option<FollowCoverage> {
        let follows = self.requester.ingest.budgets().authors().follows().borrow().clone();
        let is_current = Arc::ptr_eq(&self.requester.wanted.borrow().follows, &follows);
        self.update(topic);
        let has_quota = self.used_quota() < 1.0;
        let mut coverage = self.tables.lock().get(topic)?.coverage(has_quota);
        if !is_current {
            // The follows have just changed, and the table does not know yet.
            coverage.pending += std::mem::take(&mut coverage.answered);
            coverage.neighbors_unknown = 0;
        }
        Some(coverage)
    }

    /// Asks all members of a topic again for the events of all wanted authors, for `topic sync`.
    pub fn ask_now(&self, topic: &TopicName) {
        if let Some(table) = self.tables.lock().get_mut(topic) {
            self.requester.wanted.send_modify(|wanted| {
                wanted.requested = wanted.version() + 1;
                table.request(wanted.requested);
            });
        }
    }

    /// Records a neighbor's round in all its topics.
    pub(super) fn record_round(&self, peer: EndpointId, state: RoundState) {
        for topic in public_topics(&self.requester.registry, Some(&peer)) {
            self.update(&topic);
            self.change(&topic, &peer, |member| {
                member.has_round_failed = state == RoundState::Failed;
                if let RoundState::Answered { version } = state {
                    member.answered = member.answered.max(version);
                }
            });
        }
    }

    pub(super) async fn run(&self) {
        let mut changes = self.requester.wanted.subscribe();
        let mut sessions = FuturesUnordered::new();
        let mut in_flight = HashSet::new();
        loop {
            let has_authors = !changes.borrow_and_update().authors.is_empty();
            while has_authors && let Some(session) = self.next_session(&in_flight) {
                in_flight.insert(session.address.id);
                sessions.push(self.run_session(session));
            }
            tokio::select! {
                Some(peer) = sessions.next() => { in_flight.remove(&peer); }
                () = self.stack.next_tick(), if has_authors => {}
                _ = changes.changed() => {}
            }
        }
    }

    /// The used share of the quota of sessions.
    fn used_quota(&self) -> f64 {
        self.sessions.lock().drain(SESSION_RATE, Instant::now()) / SESSION_BURST
    }

    fn change(&self, topic: &TopicName, peer: &EndpointId, change: impl FnOnce(&mut Member)) {
        if let Some(table) = self.tables.lock().get_mut(topic)
            && let Some(member) = table.members.get_mut(peer)
        {
            change(member);
        }
    }

    /// Brings the table of a public topic up to date with gossip and the wanted authors.
    fn update(&self, topic: &TopicName) {
        let Some(entry) = self.requester.registry.get(topic) else { return };
        let neighbors = entry.state.neighbors();
        let seen = entry.state.take_seen_members();
        let version = self.requester.wanted.borrow().changed;
        let now = Instant::now();
        let mut tables = self.tables.lock();
        let table = tables.entry(topic.clone()).or_insert_with(|| MemberTable::new(now));
        table.update(&neighbors, version, now);
        for id in seen.into_iter().filter(|id| *id != self.stack.endpoint().id()) {
            if let Some(member) = table.add(id, now) {
                member.shorten_backoff(now);
            }
        }
        // Version 0.1.0 and gossip-only neighbors get no rounds, and would stay pending forever.
        for (id, member) in &mut table.members {
            if member.is_neighbor
                && member.failures > 0
                && self.stack.gossip.shared_connection(id).is_none()
            {
                member.has_round_failed = true;
            }
        }
    }

    /// Picks the due member with the fewest failures, if the limits allow another session.
    fn next_session(&self, in_flight: &HashSet<EndpointId>) -> Option<Session> {
        let topics = public_topics(&self.requester.registry, None);
        topics.iter().for_each(|topic| self.update(topic));
        let mut tables = self.tables.lock();
        let now = Instant::now();
        tables.retain(|topic, _| topics.contains(topic));
        if in_flight.len() >= MAX_IN_FLIGHT || self.used_quota() >= 1.0 {
            return None;
        }
        let due = tables.values().flat_map(|table| table.due(now));
        let (_, peer) = due.filter(|(_, id)| !in_flight.contains(id)).min()?;
        let wanted = self.requester.wanted.borrow().clone();
        Some(Session::plan(peer, &tables, wanted))
    }
}
