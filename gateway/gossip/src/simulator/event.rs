//! The events of the simulator.

use std::time::Duration;

use iroh::EndpointId;
use iroh_gossip::proto::{Message, Timer};
use nostr_gateway_protocol::EventId;

use crate::{discovery::dht_slot::Slot, fetch::schedule::FetchRequest};

/// An event at one node.
pub enum SimEvent {
    Dial {
        peer: usize,
        since: Duration,
    },
    Dialed {
        peer: usize,
        conn: usize,
    },
    Accepted {
        peer: usize,
        conn: usize,
    },
    Closed {
        conn: usize,
    },
    Idle {
        conn: usize,
    },
    Message {
        from: usize,
        conn: usize,
        message: Message<EndpointId>,
    },
    Timer(Timer<EndpointId>),
    /// Checks for overdue joins.
    Tick,
    Configured {
        number: u64,
    },
    Look {
        number: u64,
    },
    Looked {
        number: u64,
        minute: u64,
    },
    Publish {
        slot: Slot,
    },
    /// Reconnects to lost neighbors.
    Seek,
    RetryJoin {
        peer: usize,
        forget: bool,
        since: Duration,
    },
    HandOver {
        peer: usize,
        conn: usize,
    },
    Send,
    Answered {
        job: Box<FetchRequest>,
        wanted: Vec<EventId>,
    },
    Fetch,
    Compare,
    Greets {
        peer: usize,
    },
    Led {
        peer: usize,
        need: Option<Vec<EventId>>,
    },
    Followed {
        by: usize,
        need: Vec<EventId>,
    },
    Hinted {
        by: usize,
    },
}

impl SimEvent {
    pub const fn number(&self) -> u64 {
        match self {
            Self::Dial { .. } => 1,
            Self::Dialed { .. } => 2,
            Self::Accepted { .. } => 3,
            Self::Closed { .. } => 4,
            Self::Idle { .. } => 5,
            Self::Message { .. } => 6,
            Self::Timer(_) => 7,
            Self::Tick => 8,
            Self::Configured { .. } => 9,
            Self::Look { .. } => 10,
            Self::Looked { .. } => 11,
            Self::Publish { .. } => 12,
            Self::RetryJoin { .. } => 13,
            Self::HandOver { .. } => 14,
            Self::Send => 15,
            Self::Answered { .. } => 16,
            Self::Fetch => 17,
            Self::Compare => 18,
            Self::Greets { .. } => 19,
            Self::Led { .. } => 20,
            Self::Followed { .. } => 21,
            Self::Hinted { .. } => 22,
            Self::Seek => 23,
        }
    }
}
