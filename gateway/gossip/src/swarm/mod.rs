//! The gossip swarms of all topics: iroh-gossip's state machines, and the table of their connections.
//!
//! The library's own actor forwards a message before anyone has checked it, and waits for every peer. So this
//! module drives the state machines instead. It has no sockets and no clock: `net/gossip_io.rs` carries out
//! its [`Output`]s in a gateway, and `simulator/` in the tests.

mod connections;
pub mod overlay;
#[cfg(test)]
mod tests;
mod throttle;
mod topic;
pub mod wire;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use iroh::EndpointId;
use iroh_gossip::{
    TopicId,
    proto::{Command, PeerData, Scope, topic::InEvent},
};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::Instant;

pub use connections::ConnectionId;
use connections::Connections;
pub use topic::{MAX_PENDING, MessageValidation, TopicEvent};
use topic::{Step, Swarm};
use wire::MessageId;

/// A join is answered within a round trip. After this time it counts as unanswered.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);

/// What the caller must do, in this order.
#[derive(Debug)]
pub enum Output {
    /// Answered by [`Swarms::connected`] or [`Swarms::dial_failed`].
    Dial(EndpointId),
    /// All dials of this peer have failed.
    GiveUp(EndpointId),
    Send(ConnectionId, Outbound),
    /// Asks a 0.1.0 gateway to join us, because it does not answer a peer that it still lists as a neighbor.
    RequestJoin(ConnectionId, TopicId),
    Close(ConnectionId),
    /// The peer keeps pushing while it is throttled: disconnect it for a while.
    DropPeer(EndpointId),
    Event(TopicId, TopicEvent),
    Addresses(TopicId, EndpointId, PeerData),
}

/// An encoded message.
#[derive(Debug, PartialEq, Eq)]
pub struct Outbound {
    pub topic: TopicId,
    pub bytes: Vec<u8>,
    /// The topic's stream ends after it.
    pub is_last: bool,
}

impl Outbound {
    fn is_join(&self) -> bool {
        wire::membership(&self.bytes) == Some(wire::Membership::Join)
    }
}

enum Timer {
    Library(iroh_gossip::proto::topic::Timer<EndpointId>),
    /// With the number of checks so far.
    Join(EndpointId, u8),
}

pub struct Swarms {
    me: EndpointId,
    addresses: PeerData,
    random: StdRng,
    topics: BTreeMap<TopicId, Swarm>,
    connections: Connections,
    /// By time, and then by the order in which they were set.
    timers: BTreeMap<(Instant, u64), (TopicId, Timer)>,
    timers_set: u64,
    steps: Vec<Step>,
    pub outputs: Vec<Output>,
}

impl Swarms {
    pub fn new(me: EndpointId, seed: u64) -> Self {
        Self {
            me,
            addresses: PeerData::default(),
            random: StdRng::seed_from_u64(seed),
            topics: BTreeMap::new(),
            connections: Connections::new(me),
            timers: BTreeMap::new(),
            timers_set: 0,
            steps: Vec::new(),
            outputs: Vec::new(),
        }
    }

    pub fn set_addresses(&mut self, addresses: PeerData, now: Instant) {
        self.addresses = addresses.clone();
        for topic in self.topic_ids() {
            self.handle(topic, InEvent::UpdatePeerData(addresses.clone()), now);
        }
    }

    pub fn subscribe(&mut self, topic: TopicId, now: Instant) {
        self.leave(topic, now);
        let random = StdRng::from_rng(&mut self.random);
        self.topics.insert(topic, Swarm::new(self.me, self.addresses.clone(), random, now));
    }

    pub fn leave(&mut self, topic: TopicId, now: Instant) {
        self.handle(topic, InEvent::Command(Command::Quit), now);
        self.topics.remove(&topic);
        self.timers.retain(|_, (of, _)| *of != topic);
    }

    pub fn join(&mut self, topic: TopicId, peer: EndpointId, now: Instant) {
        if peer != self.me && self.topics.contains_key(&topic) {
            self.handle(topic, InEvent::Command(Command::Join(vec![peer])), now);
        }
    }

    pub fn broadcast(&mut self, topic: TopicId, content: Bytes, now: Instant) {
        self.step(topic, now, |swarm, steps| {
            swarm.remember(wire::message_id(&content), true, now);
            swarm.handle(InEvent::Command(Command::Broadcast(content, Scope::Swarm)), now, steps);
        });
    }

    pub fn receive(
        &mut self,
        connection: ConnectionId,
        topic: TopicId,
        bytes: &[u8],
        now: Instant,
    ) {
        if let Some(peer) = self.connections.used(connection, now) {
            self.step(topic, now, |swarm, steps| swarm.receive(peer, bytes, now, steps));
        }
    }

    /// Answers a [`TopicEvent::Check`]. Only an accepted message is forwarded.
    pub fn decide(
        &mut self,
        topic: TopicId,
        id: MessageId,
        decision: MessageValidation,
        now: Instant,
    ) {
        self.step(topic, now, |swarm, steps| swarm.decide(id, decision, now, steps));
    }

    /// Adds a connection; `None` if there are too many.
    pub fn connected(
        &mut self,
        peer: EndpointId,
        is_dialed: bool,
        now: Instant,
    ) -> Option<ConnectionId> {
        let is_neighbor =
            |peer: &EndpointId| self.topics.values().any(|swarm| swarm.since(peer).is_some());
        let (id, queued) =
            self.connections.add(peer, is_dialed, now, is_neighbor, &mut self.outputs)?;
        for outbound in queued {
            self.send(peer, outbound, now);
        }
        Some(id)
    }

    /// Records that the peer runs this code: it serves requests on the connection, and answers every join.
    pub fn mark_shared(&mut self, connection: ConnectionId) {
        self.connections.mark_shared(connection);
    }

    /// The connection with a peer that requests may use.
    pub fn shared_connection(&self, peer: &EndpointId, now: Instant) -> Option<ConnectionId> {
        self.connections.current(peer, now).filter(|id| self.connections.is_shared(*id))
    }

    /// The peer did not get an answer to its join.
    pub fn join_requested(&mut self, connection: ConnectionId, topic: TopicId, now: Instant) {
        if let Some(peer) = self.connections.peer(connection)
            && self.topics.get(&topic).is_some_and(|swarm| swarm.since(&peer).is_some())
        {
            self.join(topic, peer, now);
        }
    }

    pub fn dial_failed(&mut self, peer: EndpointId, now: Instant) {
        for topic in self.connections.dial_failed(&peer, &mut self.outputs) {
            self.handle(topic, InEvent::PeerDisconnected(peer), now);
        }
    }

    /// `is_lost` unless one side has closed the connection on purpose.
    pub fn closed(&mut self, connection: ConnectionId, is_lost: bool, now: Instant) {
        let Some(peer) = self.connections.peer(connection) else { return };
        // The library forgets a peer when its newest connection ends.
        if self.connections.current(&peer, now) == Some(connection)
            && !self.connections.is_shared(connection)
        {
            self.connections.close_all(&peer, &mut self.outputs);
        }
        let opened_at = self.connections.opened_at(connection);
        self.connections.remove(connection);
        let newest = self.connections.newest_opened_at(&peer);
        // Two peers that dial each other have two connections. Losing one of them is no sign of a restart.
        let is_twin = opened_at.zip(newest).is_some_and(|(old, new)| new < old + JOIN_TIMEOUT);
        for topic in self.topic_ids() {
            let (swarm, since) = (&self.topics[&topic], self.topics[&topic].since(&peer));
            let is_gone = match newest {
                None => since.is_some() || swarm.has_asked(&peer),
                // After a restart, the peer has a new connection, but has forgotten its neighbors.
                Some(opened_at) => is_lost && since.is_some_and(|since| since < opened_at),
            };
            if is_gone {
                if !is_twin {
                    self.handle(topic, InEvent::PeerDisconnected(peer), now);
                }
                if newest.is_some() {
                    self.join(topic, peer, now);
                }
            } else if is_lost && since.is_some() {
                self.outputs.push(Output::Event(topic, TopicEvent::Lagged));
            }
        }
    }

    /// Whether a connection has had no messages for a while, and no neighbor needs it.
    pub fn is_unused(&self, connection: ConnectionId, now: Instant) -> bool {
        self.connections.is_unused(connection, now, |peer| self.is_neighbor(peer))
    }

    pub fn is_subscribed(&self, topic: &TopicId) -> bool {
        self.topics.contains_key(topic)
    }

    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn run_timers(&mut self, now: Instant) {
        while let Some(first) = self.timers.first_entry().filter(|first| first.key().0 <= now) {
            match first.remove() {
                (topic, Timer::Library(timer)) => {
                    self.handle(topic, InEvent::TimerExpired(timer), now)
                }
                (topic, Timer::Join(peer, checks)) => self.check_join(topic, peer, checks, now),
            }
        }
    }

    /// The library may ignore the join of a peer that it lists as a neighbor, as after that peer's restart. A
    /// 0.1.0 gateway then joins us on request. Other nodes forget us when our connection closes.
    fn check_join(&mut self, topic: TopicId, peer: EndpointId, checks: u8, now: Instant) {
        let Some(connection) = self.connections.current(&peer, now) else { return };
        let Some(swarm) = self.topics.get_mut(&topic) else { return };
        if !swarm.is_joining(&peer) || self.connections.is_shared(connection) {
            return;
        }
        if checks == 0 {
            self.outputs.push(Output::RequestJoin(connection, topic));
            self.set_timer(topic, now + JOIN_TIMEOUT, Timer::Join(peer, 1));
        } else if swarm.has_few_neighbors()
            && !self.is_neighbor(&peer)
            && self.connections.may_reconnect(peer, now)
        {
            self.connections.close_all(&peer, &mut self.outputs);
            for topic in self.topic_ids() {
                if self.topics[&topic].is_joining(&peer) {
                    self.join(topic, peer, now);
                }
            }
        }
    }

    fn is_neighbor(&self, peer: &EndpointId) -> bool {
        self.topics.values().any(|swarm| swarm.since(peer).is_some())
    }

    fn topic_ids(&self) -> Vec<TopicId> {
        self.topics.keys().copied().collect()
    }

    fn handle(&mut self, topic: TopicId, event: InEvent<EndpointId>, now: Instant) {
        self.step(topic, now, |swarm, steps| swarm.handle(event, now, steps));
    }

    fn step(
        &mut self,
        topic: TopicId,
        now: Instant,
        change: impl FnOnce(&mut Swarm, &mut Vec<Step>),
    ) {
        let Some(swarm) = self.topics.get_mut(&topic) else { return };
        let mut steps = std::mem::take(&mut self.steps);
        change(swarm, &mut steps);
        for step in steps.drain(..) {
            match step {
                Step::Send(peer, bytes, is_last) => {
                    self.send(peer, Outbound { topic, bytes, is_last }, now)
                }
                Step::Timer(at, timer) => self.set_timer(topic, at, Timer::Library(timer)),
                Step::Announce(timer) => {
                    let (connections, swarm) = (&self.connections, self.topics.get_mut(&topic));
                    let is_shared = |peer: &EndpointId| {
                        connections.current(peer, now).is_some_and(|id| connections.is_shared(id))
                    };
                    let at = swarm.map_or(now, |swarm| swarm.next_announcements(is_shared, now));
                    self.set_timer(topic, at, Timer::Library(timer));
                }
                Step::DropPeer(peer) => self.outputs.push(Output::DropPeer(peer)),
                Step::Event(event) => self.outputs.push(Output::Event(topic, event)),
                Step::Addresses(peer, addresses) => {
                    self.outputs.push(Output::Addresses(topic, peer, addresses))
                }
            }
        }
        self.steps = steps;
    }

    fn send(&mut self, peer: EndpointId, outbound: Outbound, now: Instant) {
        let Some(connection) = self.connections.current(&peer, now) else {
            return self.connections.queue(peer, outbound, now, &mut self.outputs);
        };
        self.connections.used(connection, now);
        if outbound.is_join() {
            self.set_timer(outbound.topic, now + JOIN_TIMEOUT, Timer::Join(peer, 0));
        }
        self.outputs.push(Output::Send(connection, outbound));
    }

    fn set_timer(&mut self, topic: TopicId, at: Instant, timer: Timer) {
        self.timers_set += 1;
        self.timers.insert((at, self.timers_set), (topic, timer));
    }
}
