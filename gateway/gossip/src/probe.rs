//! Finds out which neighbors have an event, by fetching it from each. Gossip has no acknowledgments.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt, future::join_all};
use iroh::EndpointId;
use nostr_gateway_protocol::{EventId, TopicName};
use tokio::time::timeout;

use super::{
    Gossip,
    fetch::{
        request::{self, ResponseItem},
        wire,
    },
    topics::state::TopicState,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Gossip {
    /// For each neighbor in the topic, whether it has the event; `None` if it does not answer. Call it only
    /// for events in this topic, because it reveals the id.
    pub async fn neighbors_with(&self, topic: &TopicName, id: EventId) -> Vec<Option<bool>> {
        let Some(topic) = self.membership.registry.get(topic) else { return Vec::new() };
        let probes = topic
            .state
            .neighbors()
            .into_iter()
            .map(|peer| timeout(PROBE_TIMEOUT, self.probe(&topic.state, peer, id)));
        join_all(probes).await.into_iter().map(Result::unwrap_or_default).collect()
    }

    async fn probe(&self, topic: &TopicState, peer: EndpointId, id: EventId) -> Option<bool> {
        let launcher = &self.membership.launcher;
        let connection = launcher.connections.connect(peer).await.ok()?;
        let fetch = wire::Request { topic: topic.wire_name().clone(), ids: vec![id] };
        let fetch = wire::encode_request(&fetch, Some(launcher.max_event_bytes));
        let response = request::send_request(topic, &connection, &fetch).await.ok()?;
        let mut items =
            pin!(request::read_response(response, [id].into(), launcher.max_event_bytes));
        match items.next().await?.ok()? {
            ResponseItem::End(end) => (!end.cut).then_some(false),
            ResponseItem::Event(_) | ResponseItem::Skipped(_) => Some(true),
        }
    }
}
