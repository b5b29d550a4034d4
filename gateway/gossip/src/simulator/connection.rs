//! Connections of iroh-gossip's actor.

use iroh::EndpointId;
use iroh_gossip::proto::Message;

/// The actor's state of a peer.
pub enum Peer {
    Pending(Vec<Message<EndpointId>>),
    Active { conn: usize, others: Vec<usize> },
}

/// A connection. The first end dialed it.
pub struct Conn {
    pub ends: [End; 2],
}

pub struct End {
    pub node: usize,
    pub life: u32,
    pub open: bool,
    /// Its number in our connection limits, on the side that accepted it.
    pub guest: Option<u64>,
}

impl Conn {
    pub fn end(&mut self, node: usize) -> &mut End {
        let [dialed, accepted] = &mut self.ends;
        if dialed.node == node { dialed } else { accepted }
    }

    pub fn other(&self, node: usize) -> usize {
        let [dialed, accepted] = &self.ends;
        if dialed.node == node { accepted.node } else { dialed.node }
    }
}
