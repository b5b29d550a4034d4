//! The parts of iroh-gossip's wire format that the library keeps private. `tests/library.rs` checks them
//! against its own actor.
//!
//! A connection has one unidirectional stream for each topic and direction. Its frames are a length of four
//! bytes and a value in postcard: first the topic's id, then messages.

use std::{collections::BTreeSet, net::SocketAddr};

use iroh::{EndpointAddr, EndpointId, RelayUrl};
use iroh_gossip::proto::PeerData;
use serde::{Deserialize, Serialize, Serializer};

/// Limit on a frame, in bytes. A longer one would end the stream at a stock node.
pub const MAX_FRAME: usize = 4_096;

/// The first bytes of the kinds of [`Broadcast`]. A `Prune` has no others.
pub const GOSSIP: [u8; 2] = [1, 0];
pub const PRUNE: [u8; 2] = [1, 1];
pub const GRAFT: [u8; 2] = [1, 2];
pub const I_HAVE: [u8; 2] = [1, 3];

/// The hash of a message's content.
pub type MessageId = [u8; 32];

pub fn message_id(content: &[u8]) -> MessageId {
    blake3::hash(content).into()
}

/// The beginning of a message. Fields that are not needed here stay unread.
#[derive(Serialize, Deserialize)]
pub enum Message<'a> {
    Membership(Membership),
    #[serde(borrow)]
    Broadcast(Broadcast<'a>),
}

#[derive(Serialize, Deserialize, PartialEq, Eq)]
pub enum Membership {
    Join,
    ForwardJoin,
    Shuffle,
    ShuffleReply,
    Neighbor,
    Disconnect,
}

#[derive(Serialize, Deserialize)]
pub enum Broadcast<'a> {
    Gossip {
        id: MessageId,
        #[serde(serialize_with = "in_one_piece")]
        content: &'a [u8],
        scope: Scope,
    },
    Prune,
    Graft,
    /// With the number of hops.
    IHave(Vec<(MessageId, u16)>),
}

/// serde would write a slice byte by byte, with the same result.
fn in_one_piece<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

#[derive(Serialize, Deserialize, Clone, Copy)]
pub enum Scope {
    /// With the number of hops.
    Swarm(u16),
    Neighbors,
}

impl Scope {
    /// The library adds a hop without checking for an overflow.
    pub fn for_swarm(self) -> Self {
        match self {
            Self::Swarm(hops) => Self::Swarm(hops.min(u8::MAX.into())),
            Self::Neighbors => Self::Swarm(0),
        }
    }
}

pub fn membership(message: &[u8]) -> Option<Membership> {
    match postcard::from_bytes(message) {
        Ok(Message::Membership(kind)) => Some(kind),
        _ => None,
    }
}

#[derive(Serialize, Deserialize)]
struct Addresses {
    relay: Option<RelayUrl>,
    direct: BTreeSet<SocketAddr>,
}

pub fn encode_addresses(address: &EndpointAddr) -> PeerData {
    let (relay, direct) =
        (address.relay_urls().next().cloned(), address.ip_addrs().copied().collect());
    PeerData::new(postcard::to_vec(&Addresses { relay, direct }).unwrap_or_default())
}

pub fn decode_addresses(peer: EndpointId, data: &PeerData) -> Option<EndpointAddr> {
    let Addresses { relay, direct } = postcard::from_bytes(data.as_bytes()).ok()?;
    let address = direct.into_iter().fold(EndpointAddr::new(peer), EndpointAddr::with_ip_addr);
    Some(relay.into_iter().fold(address, EndpointAddr::with_relay_url))
}
