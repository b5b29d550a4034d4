//! Carries out what the swarms of a node ask for, as `net/gossip_io.rs` does in a gateway.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    event::SimEvent,
    world::{IDLE, TOPIC, World},
};
use crate::swarm::{ConnectionId, Output, Swarms, TopicEvent, wire};

/// How often the first packet of a connection is repeated.
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);

/// One end of a connection. The dialed end has an even index, and the other follows it.
pub struct End {
    pub node: usize,
    pub life: u32,
    /// `None` before it is accepted, and after it has closed.
    pub id: Option<ConnectionId>,
}

impl World {
    /// Changes the swarms of a node, and carries out the results.
    pub fn gossip<T>(&mut self, node: usize, change: impl FnOnce(&mut Swarms, Instant) -> T) -> T {
        let now = self.instant();
        let result = change(&mut self.nodes[node].swarms, now);
        self.carry_out(node);
        result
    }

    fn carry_out(&mut self, node: usize) {
        for output in std::mem::take(&mut self.nodes[node].swarms.outputs) {
            match output {
                Output::Dial(peer) => {
                    let dial = SimEvent::Dial { peer: self.index[&peer], since: self.now };
                    self.plan(node, Duration::ZERO, dial);
                }
                Output::Send(id, outbound) => {
                    self.transmit(self.nodes[node].ends[&id], outbound.bytes)
                }
                Output::Close(id) => self.close(self.nodes[node].ends[&id]),
                Output::Event(_, TopicEvent::NeighborUp(peer)) => self.neighbor_up(node, peer),
                Output::Event(_, TopicEvent::NeighborDown(peer)) => self.neighbor_down(node, peer),
                Output::Event(_, TopicEvent::Check { id, from, content }) => {
                    self.plan(node, Duration::ZERO, SimEvent::Check { id, from, content });
                }
                Output::DropPeer(_) => self.drops += 1,
                _ => {}
            }
        }
        let (now, here) = (self.instant(), &mut self.nodes[node]);
        if let Some(at) =
            here.swarms.next_timer().filter(|at| here.timer_at.is_none_or(|set| *at < set))
        {
            here.timer_at = Some(at);
            self.plan(node, at - now, SimEvent::Timer);
        }
    }

    pub fn timer(&mut self, node: usize) {
        let now = self.instant();
        self.nodes[node].timer_at.take_if(|at| *at <= now);
        self.gossip(node, Swarms::run_timers);
    }

    fn transmit(&mut self, end: usize, bytes: Vec<u8>) {
        if bytes.starts_with(&wire::GOSSIP) {
            self.frames += 1;
        } else {
            self.control += 1;
        }

        // All kinds of broadcasts have the same first byte.
        let is_broadcast = bytes[0] == wire::GOSSIP[0];
        if !(is_broadcast && self.network.loses(&mut self.random)) {
            self.after_latency(end, SimEvent::Message { end: end ^ 1, bytes });
        }
    }

    /// Schedules an event at the other end.
    fn after_latency(&mut self, end: usize, what: SimEvent) {
        let (node, peer) = (self.ends[end].node, self.ends[end ^ 1].node);
        if self.network.connects(node, peer) {
            self.plan(peer, self.network.latency(node, peer), what);
        }
    }

    /// The id of an end that is open.
    fn open_id(&self, end: usize) -> Option<ConnectionId> {
        let End { node, life, id } = self.ends[end];
        id.filter(|_| self.nodes[node].life == life)
    }

    pub fn receives(&mut self, node: usize, end: usize, bytes: &[u8]) {
        if let Some(id) = self.open_id(end) {
            // A message with content begins with its id, and ends with the hops.
            if let Some(&id) = bytes.strip_prefix(&wire::GOSSIP).and_then(<[u8]>::first_chunk) {
                self.nodes[node].hops.entry(id).or_insert(u32::from(bytes[bytes.len() - 1]) + 1);
            }
            self.gossip(node, |swarms, now| swarms.receive(id, TOPIC, bytes, now));
        }
    }

    /// Whether the peer would answer a packet.
    pub fn answers(&self, node: usize, peer: usize) -> bool {
        node != peer && self.nodes[peer].alive && self.network.connects(node, peer)
    }

    /// Tries to open a gossip connection until the handshake times out.
    pub fn dial(&mut self, node: usize, peer: usize, since: Duration) {
        if self.answers(node, peer) {
            let end = |node: usize| End { node, life: self.nodes[node].life, id: None };
            let ends = [end(node), end(peer)];
            self.ends.extend(ends);
            let end = self.ends.len() - 2;
            self.plan(node, self.network.latency(node, peer) * 2, SimEvent::Opened { end });
        } else if self.now < since + IDLE {
            self.plan(node, RETRANSMIT_INTERVAL, SimEvent::Dial { peer, since });
        } else {
            let peer = self.nodes[peer].id;
            self.gossip(node, |swarms, now| swarms.dial_failed(peer, now));
        }
    }

    pub fn opened(&mut self, node: usize, end: usize) {
        let (is_dialed, now) = (end.is_multiple_of(2), self.instant());
        if self.ends[end].life != self.nodes[node].life {
            return;
        }
        if is_dialed {
            self.after_latency(end, SimEvent::Opened { end: end ^ 1 });
        }
        // The other side may have gone during the handshake.
        self.plan(node, IDLE, SimEvent::Idle { end });
        let peer = self.nodes[self.ends[end ^ 1].node].id;
        let here = &mut self.nodes[node];
        let Some(id) = here.swarms.connected(peer, is_dialed, now) else { return self.close(end) };
        here.swarms.mark_shared(id);
        here.ends.insert(id, end);
        here.silent.remove(&peer);
        self.ends[end].id = Some(id);
        self.carry_out(node);
    }

    /// Closes a connection on this side. The other side learns of it later.
    fn close(&mut self, end: usize) {
        self.forget(end);
        self.after_latency(end, SimEvent::Closed { end: end ^ 1 });
    }

    fn forget(&mut self, end: usize) -> Option<ConnectionId> {
        let id = self.open_id(end)?;
        self.ends[end].id = None;
        self.nodes[self.ends[end].node].ends.remove(&id);
        Some(id)
    }

    pub fn closed(&mut self, node: usize, end: usize, is_lost: bool) {
        if let Some(id) = self.forget(end) {
            self.gossip(node, |swarms, now| swarms.closed(id, is_lost, now));
        }
    }

    /// The part of `NetworkMonitor::check` that closes unused connections.
    pub fn close_unused(&mut self, node: usize) {
        let (now, here) = (self.instant(), &self.nodes[node]);
        let unused = here.ends.iter().filter(|(id, _)| here.swarms.is_unused(**id, now));
        for (id, end) in Vec::from_iter(unused.map(|(id, end)| (*id, *end))) {
            self.close(end);
            self.gossip(node, |swarms, now| swarms.closed(id, false, now));
        }
    }

    /// Handles the idle timeout of a connection, if the other side is gone.
    pub fn idle(&mut self, node: usize, end: usize) {
        let peer = self.ends[end ^ 1].node;
        let is_dead = self.open_id(end ^ 1).is_none() || !self.answers(node, peer);
        if is_dead && self.open_id(end).is_some() {
            self.closed(node, end, true);
            if !self.nodes[node].ends.values().any(|end| self.ends[end ^ 1].node == peer) {
                let id = self.nodes[peer].id;
                self.nodes[node].silent.insert(id);
            }
        }
    }
}
