//! Finds out which neighbors have an event, by fetching it from each. Gossip has no acknowledgments.

use std::{collections::HashSet, pin::pin, time::Duration};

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
    /// Asks each neighbor in a topic which of these events it has; at most [`wire::MAX_IDS`].
    /// `None` for one that does not answer.
    pub async fn neighbors_with(
        &self,
        topic: &TopicName,
        ids: &[EventId],
    ) -> Vec<Option<HashSet<EventId>>> {
        let Some(topic) = self.membership.registry.get(topic) else { return Vec::new() };
        let probes = topic
            .state
            .neighbors()
            .into_iter()
            .map(|peer| timeout(PROBE_TIMEOUT, self.probe(&topic.state, peer, ids)));
        join_all(probes).await.into_iter().map(Result::unwrap_or_default).collect()
    }

    async fn probe(
        &self,
        topic: &TopicState,
        peer: EndpointId,
        ids: &[EventId],
    ) -> Option<HashSet<EventId>> {
        let launcher = &self.membership.launcher;
        let connection = launcher.connections.connect(peer).await.ok()?;
        let fetch = wire::Request { topic: topic.wire_name().clone(), ids: ids.to_vec() };
        let fetch =
            wire::encode_request(&fetch, Some(launcher.sync_context.max_event_bytes(topic.name())));
        let response = request::send_request(topic, &connection, &fetch).await.ok()?;
        let mut items = pin!(request::read_response(
            response,
            ids.iter().copied().collect(),
            launcher.max_event_bytes
        ));

        let mut found = HashSet::new();
        loop {
            match items.next().await?.ok()? {
                ResponseItem::End(end) => return (!end.cut || !found.is_empty()).then_some(found),
                ResponseItem::Event(delivered) => found.insert(delivered.event.id),
                // It is too large to read, so only a request for one event shows which it is.
                ResponseItem::Skipped(_) => ids.len() == 1 && found.insert(ids[0]),
            };
        }
    }
}
