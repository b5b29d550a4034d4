//! Runs one session: connects to a member, learns its neighbors, and fetches the events of followed authors.
//!
//! A new connection costs over ten kilobytes. So a member that only needs to name its neighbors does that on the gossip
//! connection, if it can.

use std::collections::BTreeMap;

use iroh::{EndpointAddr, EndpointId, endpoint::Connection};
use iroh_gossip::proto::PeerData;
use nostr_gateway_protocol::TopicName;
use tokio::time::{Instant, timeout};

use super::{CONNECT_TIMEOUT, MEMBERS_ALPN, Members, SESSION_TIMEOUT, table::MemberTable, wire};
use crate::{
    fetch::{
        DialError,
        wire::{NEIGHBORS, WireError, encode_opening},
    },
    query::{
        follows::{self, Asked, MAX_IDS_AT_FIRST, MAX_IDS_PER_ROUND},
        requester::{Neighbor, failure},
        wanted::Wanted,
    },
    swarm::{overlay::ACTIVE_VIEW_CAPACITY, wire::decode_addresses},
};

/// A refused ALPN counts as this many failures, because only an upgrade changes it.
const OLD_VERSION_WEIGHT: u32 = 10;

pub(super) struct Session {
    pub address: EndpointAddr,
    /// The member's topics, each with its current pass.
    passes: BTreeMap<TopicName, u64>,
    wanted: Wanted,
    /// The member is asked for the authors whose version in `wanted` is above this one. `None` if it is a neighbor in
    /// all these topics, and so is asked for no authors.
    since: Option<u64>,
    /// The ids that the member may still list.
    quota: usize,
    /// How many failures it counts as if the session fails.
    failure_weight: u32,
    /// Whether it has needed a connection of its own.
    has_dialed: bool,
    /// Whether it has brought an event that was lacking.
    has_delivered: bool,
}

impl Session {
    /// One session covers all topics in which the peer is a member.
    pub fn plan(
        peer: EndpointId,
        tables: &BTreeMap<TopicName, MemberTable>,
        wanted: Wanted,
    ) -> Self {
        let mut address = EndpointAddr::new(peer);
        let mut passes = BTreeMap::new();
        let mut answered = Vec::new();
        for (topic, table) in tables {
            let Some(member) = table.members.get(&peer) else { continue };
            if let Some(known) = &member.address {
                address.addrs.extend(known.addrs.clone());
            }
            passes.insert(topic.clone(), table.pass);
            if !member.is_neighbor {
                let is_asked_again = member.answered < table.requested;
                answered.push(if is_asked_again { 0 } else { member.answered });
            }
        }
        let since = answered.into_iter().min();
        Self {
            address,
            passes,
            wanted,
            since,
            quota: MAX_IDS_AT_FIRST,
            failure_weight: 1,
            has_dialed: false,
            has_delivered: false,
        }
    }
}

impl Members {
    /// Asks the member, and records the result in the table of each topic. Returns the member's id.
    pub(super) async fn run_session(&self, mut session: Session) -> EndpointId {
        let result = timeout(SESSION_TIMEOUT, self.ask(&mut session)).await;
        let peer = session.address.id;
        let now = Instant::now();
        let result = result.unwrap_or_else(|elapsed| Err(failure(elapsed)));
        let shared = result.unwrap_or_else(|error| {
            self.requester.report(peer, &error);
            Vec::new()
        });
        // A long listing counts as several sessions.
        let listed_ids = MAX_IDS_AT_FIRST - session.quota;
        self.sessions.lock().level += listed_ids as f64 / MAX_IDS_PER_ROUND as f64;
        for (topic, pass) in &session.passes {
            self.change(topic, &peer, |member| {
                if !shared.contains(topic) {
                    return member.fail(session.failure_weight, now);
                }
                member.pass = *pass;
                member.failures = 0;
                member.not_before = None;
                if session.has_delivered {
                    member.end_spacing();
                } else if session.has_dialed {
                    member.space_sessions(session.wanted.changed, now);
                }
                // The answer counts only if it leaves no gap after the previous one.
                if session.since.is_some_and(|since| since <= member.answered) {
                    member.answered = member.answered.max(session.wanted.version());
                }
            });
        }
        peer
    }

    /// Returns the topics for which the member has answered. The connection closes when it is dropped.
    async fn ask(&self, session: &mut Session) -> Result<Vec<TopicName>, WireError> {
        let endpoint = self.stack.endpoint();
        let peer = session.address.id;
        if !self.requester.may_ask(&peer) {
            return Err(failure("the disk is nearly full, or the peer is banned"));
        }
        let topics = Vec::from_iter(session.passes.keys().cloned());
        let has_no_new_author = session.since.is_none_or(|since| since >= session.wanted.changed);
        if has_no_new_author
            && self.stack.gossip.announced(&peer).neighbors
            && let Some(connection) = self.stack.gossip.shared_connection(&peer)
            && let Some(topic) = topics.first()
        {
            let opening = encode_opening(NEIGHBORS, topic);
            return self.ask_for_neighbors(&connection, &opening, topics).await;
        }
        session.has_dialed = true;
        self.sessions.lock().level += 1.0;
        let dial =
            timeout(CONNECT_TIMEOUT, endpoint.connect(session.address.clone(), MEMBERS_ALPN));
        let dialed = dial.await.map_err(failure)?.map_err(DialError::from);
        if matches!(dialed, Err(DialError::GossipOnly)) {
            session.failure_weight = OLD_VERSION_WEIGHT;
        }
        let connection = dialed.map_err(failure)?;
        let shared = self.ask_for_neighbors(&connection, &[], topics).await?;
        if let Some(since) = session.since
            && !shared.is_empty()
        {
            let mut member = Neighbor::new(self.requester.clone(), peer, connection);
            member.member_of = Some(shared.clone());
            let Session { wanted, quota, .. } = session;
            let is_complete =
                follows::round(&member, wanted, since, None, &mut Asked::default(), quota).await?;
            session.has_delivered = member.has_delivered();
            if !is_complete {
                return Err(failure("the listing is too long"));
            }
        }
        Ok(shared)
    }

    /// Asks for the member's neighbors, and records them. Returns those of the topics that it has joined. The
    /// request begins with `opening`.
    async fn ask_for_neighbors(
        &self,
        connection: &Connection,
        opening: &[u8],
        topics: Vec<TopicName>,
    ) -> Result<Vec<TopicName>, WireError> {
        let request = async {
            let (mut send, mut receive) = connection.open_bi().await.map_err(failure)?;
            send.write_all(opening).await.map_err(failure)?;
            wire::write(&mut send, &topics).await?;
            wire::read::<Vec<wire::Neighbors>>(&mut receive).await
        };
        let lists = timeout(CONNECT_TIMEOUT, request).await.map_err(failure)??;
        let peer = connection.remote_id();
        let mut shared = Vec::new();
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

    /// Adds a neighbor that the member `by` has named. Ignores malformed entries, and this gateway itself.
    fn add_named(&self, topic: &TopicName, by: &EndpointId, id: &[u8; 32], addresses: &PeerData) {
        let Ok(id) = EndpointId::from_bytes(id) else { return };
        if id == self.stack.endpoint().id() {
            return;
        }
        let Some(address) = decode_addresses(id, addresses) else { return };
        let address = wire::filter(&self.stack, by, address);
        if let Some(table) = self.tables.lock().get_mut(topic)
            && let Some(member) = table.add(id, Instant::now())
        {
            member.address = Some(address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> EndpointId {
        iroh::SecretKey::from_bytes(&[1; 32]).public()
    }

    /// A table in which the peer has answered this version.
    fn answered(version: u64) -> MemberTable {
        let mut table = MemberTable::new(Instant::now());
        table.add(peer(), Instant::now()).unwrap().answered = version;
        table
    }

    fn as_neighbor() -> MemberTable {
        let mut table = answered(1);
        table.update(&[peer()], 1, Instant::now());
        table
    }

    /// Plans with the tables of the topics `a` and `b`.
    fn plan(tables: [MemberTable; 2]) -> Session {
        let topics = ["a", "b"].map(|name| TopicName::new(name).unwrap());
        Session::plan(peer(), &topics.into_iter().zip(tables).collect(), Wanted::default())
    }

    #[test]
    fn a_session_covers_only_the_topics_of_its_member() {
        let session = plan([MemberTable::new(Instant::now()), as_neighbor()]);
        assert_eq!(Vec::from_iter(session.passes), [(TopicName::new("b").unwrap(), 1)]);
    }

    #[test]
    fn a_session_continues_after_the_oldest_answer_that_counts() {
        assert_eq!(plan([answered(5), answered(3)]).since, Some(3));
        assert_eq!(plan([answered(5), as_neighbor()]).since, Some(5));
        assert_eq!(plan([as_neighbor(), as_neighbor()]).since, None);
        for (requested, since) in [(3, 3), (4, 0)] {
            let mut table = answered(3);
            table.request(requested);
            assert_eq!(
                plan([answered(5), table]).since,
                Some(since),
                "`topic sync` at {requested}"
            );
        }
    }
}
