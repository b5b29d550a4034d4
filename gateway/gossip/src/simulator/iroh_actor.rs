//! How iroh-gossip 0.101 manages its connections.
//!
//! `proto` decides which messages to send. The library's actor (its `net.rs`) dials peers, keeps one
//! connection per peer for sending, and reports when that one ends. The actor is private, so its rules are
//! repeated here. This includes their faults, because our own rules must cope with them:
//!
//! - A failed dial leaves its messages in the queue, and a peer is not dialed again while its queue is not
//!   empty. So it stays unreachable until it connects to us.
//! - Messages sent over a closed connection are lost until there is a newer one.
//! - An unused connection stays open until one of the peers stops, unless our limits close it.

use std::time::Duration;

use iroh::EndpointId;
use iroh_gossip::proto::{Event, InEvent, Message, OutEvent, state::MessageKind};

use super::{
    connection::{Conn, End, Peer},
    event::SimEvent,
    world::{IDLE, World},
};

/// How often the first packet of a connection is repeated.
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Passes an event to the state machine of a node, and carries out the results.
    pub fn gossip(&mut self, node: usize, event: InEvent<EndpointId>) {
        let now = self.instant();
        let out: Vec<_> = self.nodes[node].gossip.handle(event, now, None).collect();
        for event in out {
            match event {
                OutEvent::SendMessage(peer, message) => self.send_gossip(node, peer, message),
                OutEvent::EmitEvent(_, Event::NeighborUp(peer)) => self.neighbor_up(node, peer),
                OutEvent::EmitEvent(_, Event::NeighborDown(peer)) => self.neighbor_down(node, peer),
                OutEvent::EmitEvent(_, Event::Received(got)) => {
                    self.hears(node, &got.content, got.delivered_from, got.scope);
                }
                OutEvent::ScheduleTimer(after, timer) => {
                    self.plan(node, after, SimEvent::Timer(timer));
                }
                OutEvent::DisconnectPeer(peer) => {
                    let peer = self.index[&peer];
                    self.nodes[node].peers.remove(&peer);
                }
                OutEvent::PeerData(..) => {}
            }
        }
    }

    fn send_gossip(&mut self, node: usize, peer: EndpointId, message: Message<EndpointId>) {
        let peer = self.index[&peer];
        let state = self.nodes[node].peers.entry(peer);
        match state.or_insert_with(|| Peer::Pending(Vec::new())) {
            Peer::Active { conn, .. } => {
                let conn = *conn;
                self.transmit(node, peer, conn, message);
            }
            Peer::Pending(queue) => {
                let begins = queue.is_empty();
                queue.push(message);
                if begins && self.nodes[node].dialing.insert(peer) {
                    self.dial(node, peer, self.now);
                } else if !self.nodes[node].dialing.contains(&peer) {
                    self.stuck += 1;
                }
            }
        }
    }

    fn transmit(&mut self, node: usize, peer: usize, conn: usize, message: Message<EndpointId>) {
        match message.kind() {
            MessageKind::Data => self.frames += 1,
            MessageKind::Control => self.control += 1,
        }
        if !self.conns[conn].end(node).open {
            self.swallowed += 1;
        } else if !self.network.loses(&mut self.random) {
            let after = self.network.latency(node, peer);
            self.plan(peer, after, SimEvent::Message { from: node, conn, message });
        }
    }

    pub fn receives(
        &mut self,
        node: usize,
        from: usize,
        conn: usize,
        message: Message<EndpointId>,
    ) {
        let life = self.nodes[node].life;
        let end = self.conns[conn].end(node);
        if end.open && end.life == life && self.network.connects(node, from) {
            let from = self.nodes[from].id;
            self.gossip(node, InEvent::RecvMessage(from, message));
        }
    }

    /// Whether the peer would answer a packet.
    pub fn answers(&self, node: usize, peer: usize) -> bool {
        node != peer && self.nodes[peer].alive && self.network.connects(node, peer)
    }

    /// Tries to open a gossip connection until the handshake times out.
    pub fn dial(&mut self, node: usize, peer: usize, since: Duration) {
        let latency = self.network.latency(node, peer);
        if self.answers(node, peer) {
            let conn = self.open(node, peer);
            self.plan(node, latency * 2, SimEvent::Dialed { peer, conn });
        } else if self.now < since + IDLE {
            self.plan(node, RETRANSMIT_INTERVAL, SimEvent::Dial { peer, since });
        } else {
            self.nodes[node].dialing.remove(&peer);
            // If another connection is in use, a failed dial has no effect.
            if !matches!(self.nodes[node].peers.get(&peer), Some(Peer::Active { .. })) {
                let id = self.nodes[peer].id;
                self.gossip(node, InEvent::PeerDisconnected(id));
            }
        }
    }

    pub fn open(&mut self, node: usize, peer: usize) -> usize {
        let end = |node: usize| End { node, life: self.nodes[node].life, open: true, guest: None };
        let ends = [end(node), end(peer)];
        self.conns.push(Conn { ends });
        self.conns.len() - 1
    }

    pub fn dialed(&mut self, node: usize, peer: usize, conn: usize) {
        self.nodes[node].dialing.remove(&peer);
        self.connected(node, peer, conn);
    }

    /// Uses a connection that this side dialed. The other side accepts it a little later.
    pub fn connected(&mut self, node: usize, peer: usize, conn: usize) {
        let after = self.network.latency(node, peer);
        self.plan(peer, after, SimEvent::Accepted { peer: node, conn });
        self.takes(node, peer, conn);
    }

    /// Accepts a connection if our limits allow it. Everything after that is as in the library.
    pub fn accepts(&mut self, node: usize, peer: usize, conn: usize) {
        let now = self.instant();
        let (id, here) = (self.nodes[peer].id, &mut self.nodes[node]);
        let Some(entered) = here.inbound.add(id, now, |peer| here.neighbors.contains(peer)) else {
            self.refused += 1;
            self.close(node, conn);
            return;
        };
        self.nodes[node].inside.insert(entered.number, conn);
        self.conns[conn].end(node).guest = Some(entered.number);
        self.takes(node, peer, conn);
        for number in entered.close {
            if let Some(old) = self.nodes[node].inside.remove(&number) {
                self.close(node, old);
                self.closed_here(node, old);
            }
        }
    }

    /// Uses the newest connection for sending, and sends the pending messages over it.
    fn takes(&mut self, node: usize, peer: usize, conn: usize) {
        let id = self.nodes[peer].id;
        self.nodes[node].silent.remove(&id);
        let state = self.nodes[node].peers.entry(peer);
        let mut queued = Vec::new();
        match state.or_insert_with(|| Peer::Pending(Vec::new())) {
            Peer::Active { conn: active, others } => {
                others.push(std::mem::replace(active, conn));
            }
            pending => {
                if let Peer::Pending(queue) =
                    std::mem::replace(pending, Peer::Active { conn, others: Vec::new() })
                {
                    queued = queue;
                }
            }
        }
        for message in queued {
            self.transmit(node, peer, conn, message);
        }
    }

    /// Closes a connection on this side. The other side learns of it later.
    pub fn close(&mut self, node: usize, conn: usize) {
        self.ends(node, conn);
        let other = self.conns[conn].other(node);
        if self.network.connects(node, other) {
            self.plan(other, self.network.latency(node, other), SimEvent::Closed { conn });
        }
    }

    pub fn closed(&mut self, node: usize, conn: usize) {
        let end = self.conns[conn].end(node);
        if !end.open || end.life != self.nodes[node].life {
            return;
        }
        self.ends(node, conn);
        self.closed_here(node, conn);
    }

    fn ends(&mut self, node: usize, conn: usize) {
        let end = self.conns[conn].end(node);
        end.open = false;
        if let Some(number) = end.guest.take() {
            self.nodes[node].inbound.remove(number);
            self.nodes[node].inside.remove(&number);
        }
    }

    /// Handles the end of a connection's tasks.
    pub fn closed_here(&mut self, node: usize, conn: usize) {
        let peer = self.conns[conn].other(node);
        match self.nodes[node].peers.get_mut(&peer) {
            Some(Peer::Active { conn: active, .. }) if *active == conn => {
                let id = self.nodes[peer].id;
                self.gossip(node, InEvent::PeerDisconnected(id));
            }
            Some(Peer::Active { others, .. }) => others.retain(|other| *other != conn),
            _ => {}
        }
    }

    /// Handles the idle timeout of a connection, if the other side is gone.
    pub fn idle(&mut self, node: usize, conn: usize) {
        let Conn { ends } = &self.conns[conn];
        let Some(other) = ends.iter().find(|end| end.node != node) else { return };
        let there = &self.nodes[other.node];
        let lives = there.alive && there.life == other.life && other.open;
        if !lives || !self.network.connects(node, other.node) {
            let (peer, id) = (other.node, there.id);
            self.closed(node, conn);
            if !matches!(self.nodes[node].peers.get(&peer), Some(Peer::Active { .. })) {
                self.nodes[node].silent.insert(id);
            }
        }
    }
}
