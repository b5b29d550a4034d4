//! The request for neighbors: the requester names topics, and gets the responder's neighbors in each. Both messages
//! are in postcard.

use iroh::{
    EndpointAddr, EndpointId, TransportAddr,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_protocol::is_global;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    fetch::wire::WireError,
    net::{address_filter::Published, stack::StackHandle},
    query::requester::failure,
};

pub const MEMBERS_ALPN: &[u8] = b"/nostr-gateway/members/1";

const MAX_MESSAGE_BYTES: usize = 512 << 10;
const MAX_ADDRESSES: usize = 16;

/// Endpoint ids, with their addresses as gossip encodes them; `None` if the topic is not joined or not public.
pub type Neighbors = Option<Vec<([u8; 32], Vec<u8>)>>;

/// Sends a message and ends the stream. Returns its size in bytes.
pub async fn write(send: &mut SendStream, message: &impl Serialize) -> Result<usize, WireError> {
    let bytes = postcard::to_vec(message).map_err(failure)?;
    send.write_all(&bytes).await.map_err(failure)?;
    send.finish().map_err(failure)?;
    Ok(bytes.len())
}

pub async fn read<T: DeserializeOwned>(receive: &mut RecvStream) -> Result<T, WireError> {
    let bytes = receive.read_to_end(MAX_MESSAGE_BYTES).await.map_err(failure)?;
    if bytes.is_empty() {
        return Err(failure("refused"));
    }
    postcard::from_bytes(&bytes).map_err(|_| WireError::Malformed("a list of topics or members"))
}

/// Selects the addresses that are sent to a peer, or accepted from it. Private IP addresses pass only if the peer
/// itself is connected over a private address.
pub fn filter(stack: &StackHandle, peer: &EndpointId, member: EndpointAddr) -> EndpointAddr {
    let paths = stack.connection_tracker().addresses(peer);
    let is_local =
        paths.iter().any(|path| matches!(path, TransportAddr::Ip(at) if !is_global(at.ip())));
    let published = if is_local { Published::All } else { Published::Global };
    let all = Vec::from_iter(member.addrs);
    let passed = published.filter().apply(&all).into_owned();
    EndpointAddr::from_parts(member.id, passed.into_iter().take(MAX_ADDRESSES))
}
