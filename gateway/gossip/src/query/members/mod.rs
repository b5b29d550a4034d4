//! Asks members of public topics beyond the neighbors for the events of followed authors.
//!
//! A session is one short connection. The member names its neighbors, which get sessions in turn (a crawl of
//! the overlay), and lists the authors that it has not answered yet. Older versions refuse the ALPN.

mod server;
mod table;
mod wire;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{EndpointAddr, EndpointId, endpoint::Connection};
use iroh_gossip::proto::PeerData;
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

pub use server::MemberServer;
pub use table::FollowCoverage;
pub use wire::MEMBERS_ALPN;

use super::{
    follows::{self, Asked, MAX_IDS_AT_FIRST, MAX_IDS_PER_ROUND},
    public_topics,
    requester::{Neighbor, Requester, failure},
    wanted::Wanted,
};
use crate::{
    fetch::{DialError, wire::WireError},
    net::stack::StackHandle,
    swarm::{overlay::ACTIVE_VIEW_CAPACITY, wire::decode_addresses},
};
use table::{Member, MemberTable};

const MAX_IN_FLIGHT: usize = 4;
/// Sessions of all topics: at once, and per second. A long listing counts as several.
const SESSION_BURST: f64 = 1_000.0;
const SESSION_RATE: f64 = 1_000.0 / 86_400.0;
/// The time between two sessions with a member grows to this as the quota is used, so that follows share them.
const MAX_SPACING: Duration = Duration::from_secs(40);
/// For the dial, and again for the first stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
const SESSION_TIMEOUT: Duration = Duration::from_secs(600);
/// A refused ALPN counts as so many failures, because only an upgrade changes it.
const OLD_VERSION_WEIGHT: u32 = 10;

pub struct Members {
    pub(super) requester: Arc<Requester>,
    stack: Arc<StackHandle>,
    tables: Mutex<BTreeMap<TopicName, MemberTable>>,
    sessions: Mutex<LeakyBucket>,
}

struct Session {
    address: EndpointAddr,
    /// The member's topics, each with its current pass.
    passes: BTreeMap<TopicName, u64>,
    wanted: Wanted,
    /// The version after which authors are asked for; `None` for a neighbor in all these topics.
    since: Option<u64>,
    quota: usize,
    failure_weight: u32,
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
            coverage.pending += std::mem::take(&mut coverage.answered);
            coverage.neighbors_unknown = 0;
        }
        Some(coverage)
    }

    pub fn ask_now(&self, topic: &TopicName) {
        if let Some(table) = self.tables.lock().get_mut(topic) {
            self.requester.wanted.send_modify(|wanted| {
                wanted.requested = wanted.version() + 1;
                table.request(wanted.requested);
            });
        }
    }

    /// Records the state of a neighbor's round, with the version that it has answered completely, or 0.
    pub(super) fn record_round(&self, peer: EndpointId, answered: u64, has_failed: bool) {
        for topic in public_topics(&self.requester.registry, Some(&peer)) {
            self.update(&topic);
            self.change(&topic, &peer, |member| {
                (member.answered, member.has_round_failed) =
                    (member.answered.max(answered), has_failed);
            });
        }
    }

    pub(super) async fn run(&self) {
        let mut changes = self.requester.wanted.subscribe();
        let (mut sessions, mut in_flight) = (FuturesUnordered::new(), HashSet::new());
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
        if let Some(member) =
            self.tables.lock().get_mut(topic).and_then(|t| t.members.get_mut(peer))
        {
            change(member);
        }
    }

    /// Brings the table of a public topic up to date with gossip and the wanted authors.
    fn update(&self, topic: &TopicName) {
        let Some(entry) = self.requester.registry.get(topic) else { return };
        let (neighbors, seen) = (entry.state.neighbors(), entry.state.take_seen_members());
        let (version, now) = (self.requester.wanted.borrow().changed, Instant::now());
        let mut tables = self.tables.lock();
        let table = tables.entry(topic.clone()).or_insert_with(|| MemberTable::new(now));
        table.update(&neighbors, version, now);
        for id in seen.into_iter().filter(|id| *id != self.stack.endpoint().id()) {
            if let Some(member) = table.add(id, now) {
                member.shorten_backoff(now);
            }
        }
        // Version 0.1.0 and gossip-only neighbors get no rounds.
        for (id, member) in
            table.members.iter_mut().filter(|(_, m)| m.is_neighbor && m.failures > 0)
        {
            member.has_round_failed |= self.stack.gossip.shared_connection(id).is_none();
        }
    }

    fn next_session(&self, in_flight: &HashSet<EndpointId>) -> Option<Session> {
        let topics = public_topics(&self.requester.registry, None);
        topics.iter().for_each(|topic| self.update(topic));
        let (mut tables, now) = (self.tables.lock(), Instant::now());
        tables.retain(|topic, _| topics.contains(topic));
        if in_flight.len() >= MAX_IN_FLIGHT || self.used_quota() >= 1.0 {
            return None;
        }
        let due = tables.values().flat_map(|table| table.due(now));
        let (_, peer) = due.filter(|(_, id)| !in_flight.contains(id)).min()?;
        let (mut address, mut passes, mut since) = (EndpointAddr::new(peer), BTreeMap::new(), None);
        for (topic, table) in tables.iter() {
            let Some(member) = table.members.get(&peer) else { continue };
            address.addrs.extend(member.address.iter().flat_map(|known| known.addrs.clone()));
            passes.insert(topic.clone(), table.pass);
            if !member.is_neighbor {
                let answered = if member.answered < table.requested { 0 } else { member.answered };
                since = Some(answered.min(since.unwrap_or(u64::MAX)));
            }
        }
        self.sessions.lock().level += 1.0;
        let wanted = self.requester.wanted.borrow().clone();
        Some(Session { address, passes, wanted, since, quota: MAX_IDS_AT_FIRST, failure_weight: 1 })
    }

    async fn run_session(&self, mut session: Session) -> EndpointId {
        let result = timeout(SESSION_TIMEOUT, self.ask(&mut session)).await;
        let (peer, now) = (session.address.id, Instant::now());
        let result = result.unwrap_or_else(|elapsed| Err(failure(elapsed)));
        let shared =
            result.inspect_err(|error| self.requester.report(peer, error)).unwrap_or_default();
        self.sessions.lock().level +=
            (MAX_IDS_AT_FIRST - session.quota) as f64 / MAX_IDS_PER_ROUND as f64;
        let not_before = Some(now + MAX_SPACING.mul_f64(self.used_quota()));
        for (topic, pass) in &session.passes {
            self.change(topic, &peer, |member| {
                if !shared.contains(topic) {
                    return member.fail(session.failure_weight, now);
                }
                (member.pass, member.failures, member.not_before) = (*pass, 0, not_before);
                if session.since.is_some_and(|since| since <= member.answered) {
                    member.answered = member.answered.max(session.wanted.version());
                }
            });
        }
        peer
    }

    /// Returns the topics for which the member has answered. The connection closes when it is dropped.
    async fn ask(&self, session: &mut Session) -> Result<Vec<TopicName>, WireError> {
        let (endpoint, peer) = (self.stack.endpoint(), session.address.id);
        if !self.requester.may_ask(&peer) {
            return Err(failure("the disk is nearly full, or the peer is banned"));
        }
        let dial =
            timeout(CONNECT_TIMEOUT, endpoint.connect(session.address.clone(), MEMBERS_ALPN));
        let dialed = dial.await.map_err(failure)?.map_err(DialError::from);
        if matches!(dialed, Err(DialError::GossipOnly)) {
            session.failure_weight = OLD_VERSION_WEIGHT;
        }
        let connection = dialed.map_err(failure)?;
        let topics = Vec::from_iter(session.passes.keys().cloned());
        let shared =
            timeout(CONNECT_TIMEOUT, self.open(&connection, topics)).await.map_err(failure)??;
        if let Some(since) = session.since.filter(|_| !shared.is_empty()) {
            let mut member = Neighbor::new(self.requester.clone(), peer, connection);
            member.member_of = Some(shared.clone());
            let Session { wanted, quota, .. } = session;
            if !follows::round(&member, wanted, since, None, &mut Asked::default(), quota).await? {
                return Err(failure("the listing is too long"));
            }
        }
        Ok(shared)
    }

    /// Asks for the member's neighbors, and records them. Returns those of the topics that it has joined.
    async fn open(
        &self,
        connection: &Connection,
        topics: Vec<TopicName>,
    ) -> Result<Vec<TopicName>, WireError> {
        let (mut send, mut receive) = connection.open_bi().await.map_err(failure)?;
        wire::write(&mut send, &topics).await?;
        let lists: Vec<wire::Neighbors> = wire::read(&mut receive).await?;
        let (peer, mut shared) = (connection.remote_id(), Vec::new());
        for (topic, list) in topics.into_iter().zip(lists) {
            self.change(&topic, &peer, |member| member.has_left = list.is_none());
            let Some(list) = list else { continue };
            for (id, addresses) in list.into_iter().take(ACTIVE_VIEW_CAPACITY) {
                self.add_named(&topic, &peer, &id, &PeerData::new(addresses));
            }
            shared.push(topic);
        }
        Ok(shared)
    }

    fn add_named(
        &self,
        topic: &TopicName,
        by: &EndpointId,
        id: &[u8; 32],
        addresses: &PeerData,
    ) -> Option<()> {
        let id = EndpointId::from_bytes(id).ok().filter(|id| *id != self.stack.endpoint().id())?;
        let address = wire::filter(&self.stack, by, decode_addresses(id, addresses)?);
        self.tables.lock().get_mut(topic)?.add(id, Instant::now())?.address = Some(address);
        Some(())
    }
}
