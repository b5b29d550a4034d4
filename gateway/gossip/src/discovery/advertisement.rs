//! What a discovery record tells about the members of a topic.

use iroh::EndpointId;

/// The content of a valid record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAdvertisement {
    /// The author, proven by the signature.
    pub publisher: EndpointId,
    /// The neighbors that it names: at most five, not proven.
    pub neighbors: Vec<EndpointId>,
}
