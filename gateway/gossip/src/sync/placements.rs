//! Finds the events that two replicas both store, but with another audience or other topics, and fetches them again.
//!
//! It is a [comparison](super::comparison) of [`PlacementItem`]s. A copy only widens an event, so both sides end with
//! the same placement once each has done this.

use iroh::EndpointId;
use nostr_gateway_pipeline::{Span, replicas::PlacementItem};
use nostr_gateway_protocol::kinds::TopicPart;
use nostr_gateway_sys::clock::unix_now;

use super::{
    context::{Ids, SyncContext, SyncError},
    schedule::RECENT_S,
    topic_state::{ReceivedCounter, TopicSyncState},
};

impl SyncContext {
    /// Covers all time if `is_whole`, and otherwise that of a recent reconciliation.
    pub async fn compare_placements(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        is_whole: bool,
    ) -> Result<(), SyncError> {
        let gained = &ReceivedCounter::new(topic_sync, peer);
        let (mut session, _) =
            self.open_comparison(topic_sync, peer, Ids::Placements, gained).await?;

        let from = if is_whole { 0 } else { unix_now().saturating_sub(RECENT_S) };
        let mut rest = Span { from, until: u64::MAX };
        loop {
            // The items are not divided into parts.
            let (compared_from, difference) = session.compare(TopicPart::Rest, rest).await?;
            let items = difference.need.into_iter().map(PlacementItem).collect();
            self.take_placements(topic_sync, peer, items).await?;

            if compared_from <= rest.from {
                let _ = session.send.finish();
                return Ok(());
            }
            rest.until = compared_from - 1;
        }
    }

    /// Fetches the stored events again that a replica has placed otherwise.
    pub async fn take_placements(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        items: Vec<PlacementItem>,
    ) -> Result<(), SyncError> {
        let Some(services) = self.start.replicas.as_ref().filter(|_| !items.is_empty()) else {
            return Ok(());
        };
        let ids = services.reader.placed_otherwise(topic_sync.topic().clone(), items).await?;
        self.fetch_again(topic_sync, peer, ids).await.map(drop)
    }
}
