//! The events of the simulator.

use std::time::Duration;

use bytes::Bytes;
use iroh::EndpointId;
use nostr_gateway_protocol::EventId;

use crate::{discovery::dht_slot::Slot, fetch::schedule::FetchRequest, swarm::wire::MessageId};

/// An event at one node.
pub enum SimEvent {
    Dial {
        peer: usize,
        since: Duration,
    },
    Opened {
        end: usize,
    },
    Closed {
        end: usize,
    },
    Idle {
        end: usize,
    },
    Message {
        end: usize,
        bytes: Vec<u8>,
    },
    Check {
        id: MessageId,
        from: EndpointId,
        content: Bytes,
    },
    Timer,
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
