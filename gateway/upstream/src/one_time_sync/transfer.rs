//! Fetches listed events from the relay into the pipeline.

use futures_util::{StreamExt, stream};
use nostr_gateway_protocol::EventId;

use super::{RelaySyncError, SyncRun};
use crate::{
    backfill::{Delivery, Listing, request_ids},
    receive::intake::IntakeBatch,
};

/// Concurrent requests.
const REQUESTS: usize = 4;

impl SyncRun<'_> {
    /// Fetches events by their ids, and counts those that the relay withholds.
    pub(super) async fn fetch(
        &self,
        ids: Vec<EventId>,
        listing: &mut Listing,
    ) -> Result<(), RelaySyncError> {
        let chunks: Vec<_> =
            ids.chunks(self.client.limits().ids_per_request()).map(<[EventId]>::to_vec).collect();
        let at_once = self.client.limits().subscriptions.map_or(REQUESTS, |max| max.min(REQUESTS));
        let mut fetched =
            stream::iter(chunks).map(|ids| self.fetch_some(ids)).buffer_unordered(at_once);
        while let Some(delivery) = fetched.next().await {
            let delivery = delivery?;
            listing.record_delivery(&delivery);
            self.counts.change().withheld += delivery.withheld.len() as u64;
        }
        Ok(())
    }

    async fn fetch_some(&self, ids: Vec<EventId>) -> Result<Delivery, RelaySyncError> {
        let mut intake_batch = IntakeBatch::new(self.source);
        let fetched =
            request_ids(self.client, &mut intake_batch, ids, |event| self.accepts(event)).await;
        // Events in flight count, however the request ended.
        intake_batch.drain().await;
        self.check_forged()?;
        Ok(fetched?)
    }

    /// Fails if nearly all events from the relay are forged.
    pub(super) fn check_forged(&self) -> Result<(), RelaySyncError> {
        if self.source.taken.is_mostly_forged() {
            Err(RelaySyncError::MostlyForged)
        } else {
            Ok(())
        }
    }
}
