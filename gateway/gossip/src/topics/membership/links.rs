//! Creates topic links, and joins public topics by them.

use std::sync::Arc;

use iroh::{EndpointAddr, EndpointId, TransportAddr};
use nostr_gateway_pipeline::JoinSource;
use nostr_gateway_protocol::{TopicName, is_global, topic_link::TopicLink};

use super::{Joining, Membership, TopicError};
use crate::config::PublishAddresses;

impl Membership {
    /// Creates a link to this gateway in a public topic.
    ///
    /// # Errors
    /// If the topic is not joined, or is private.
    pub fn link(&self, name: &TopicName) -> Result<TopicLink, TopicError> {
        let topic = self.registry.get(name).ok_or_else(|| TopicError::NotJoined(name.clone()))?;
        if topic.state.private_topic().is_some() {
            return Err(TopicError::NoLink(name.clone()));
        }
        let own = self.stack.endpoint().addr();
        let mut addresses: Vec<_> = own.ip_addrs().copied().collect();
        addresses.retain(|_| self.launcher.config.publish_addresses != PublishAddresses::Relay);
        // Only the first ones fit.
        addresses.sort_by_key(|address| (address.is_ipv6(), !is_global(address.ip())));
        let iroh_relay = own.relay_urls().next().map(ToString::to_string).unwrap_or_default();
        Ok(TopicLink { name: name.clone(), peer: *own.id.as_bytes(), addresses, iroh_relay })
    }

    /// Joins the topic of a link, and dials its gateway until there are enough neighbors.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub async fn join_by_link(self: &Arc<Self>, link: TopicLink) -> Result<Joining, TopicError> {
        let id = self.add_addresses(&link)?;
        let joining = self.join(link.name.clone(), JoinSource::Command).await?;
        if let Some(topic) = self.registry.get(&link.name) {
            topic.state.search.add_linked(id);
        }
        Ok(joining)
    }

    /// Makes the gateway of a link reachable.
    pub(crate) fn add_addresses(&self, link: &TopicLink) -> Result<EndpointId, TopicError> {
        let id = EndpointId::from_bytes(&link.peer).map_err(|_| TopicError::BadLink)?;
        let addresses = link.addresses.iter().copied().map(TransportAddr::Ip);
        let relay = link.iroh_relay.parse().ok().map(TransportAddr::Relay);
        self.known.add_endpoint_info(EndpointAddr::from_parts(id, addresses.chain(relay)));
        self.launcher.connection_tracker.backoff.reset();
        Ok(id)
    }
}
