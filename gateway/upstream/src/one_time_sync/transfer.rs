//! Transfers events: from the relay into the pipeline, and from the store to the relay.

use std::{sync::Arc, time::Duration};

use super::{RelaySyncError, SyncRun, connect, count};
use crate::{
    backfill::{Delivery, Listing, request_ids},
    client::{RelayClient, RelayClientError},
    config::SYNC_NAME,
    intake::IntakeBatch,
    losses::{ENDS_CONNECTION, LARGE_EVENT_BYTES, Losses},
    publish::{
        RECHECK_AFTER,
        ok_message::{self, OkAction},
    },
};
use futures_util::{StreamExt, TryStreamExt, stream};
use nostr_gateway_pipeline::{Role, ScanItem, Scope, StoreError, WayOut, Withheld};
use nostr_gateway_protocol::{Event, EventId, Filter, Prefix};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

/// Events that are read from the store at once.
const IDS: usize = 200;
/// Concurrent requests.
const REQUESTS: usize = 4;
/// Events sent to the relay and not yet answered.
const MAX_UNACKED: usize = 32;
/// How often an event is sent if the relay fails on it, and the delay in between.
const TRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If the relay refuses this many events before accepting one, the sync ends.
const REFUSALS: u64 = 20;

/// An event to send, with its origin in the event log and the time at which it was read.
type Offer = (Arc<Event>, Arc<str>, Instant);

impl SyncRun<'_> {
    /// Fetches events by their ids, and counts those that the relay withholds.
    pub(super) async fn fetch(
        &self,
        ids: Vec<EventId>,
        listing: &mut Listing,
    ) -> Result<(), RelaySyncError> {
        let chunks: Vec<_> =
            ids.chunks(self.client.limits().ids_per_request()).map(<[EventId]>::to_vec).collect();
        let at_once = self.client.limits().max_concurrent_requests(REQUESTS);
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
        let mut intake_batch = IntakeBatch::new(&self.source);
        let fetched = request_ids(&self.client, &mut intake_batch, ids, |_| true).await;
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

    /// Sends events to the relay, except those that are never shared.
    pub(super) async fn publish(&self, ids: Vec<EventId>) -> Result<(), RelaySyncError> {
        let mut client = self.client.clone();
        for ids in ids.chunks(IDS) {
            let read_at = Instant::now();
            let events = self.read(ids.to_vec()).await?;
            let mut origins = self.parts.reader.origins(ids.to_vec()).await?;
            // Events without an origin have just been removed.
            let events = events.into_iter().filter_map(|e| Some((origins.remove(&e.id)?, e)));
            let events: Vec<_> = events.collect();
            let offers = stream::iter(events)
                .map(|(origin, event)| self.offer(client.clone(), (event, origin, read_at)));
            let lost: Vec<Option<Offer>> =
                offers.buffer_unordered(MAX_UNACKED).try_collect().await?;
            for offer in lost {
                self.offer_alone(&mut client, offer).await?;
            }
        }
        Ok(())
    }

    /// Sends an event again that was lost with a connection. It is sent alone, because it may be the cause.
    async fn offer_alone(
        &self,
        client: &mut RelayClient,
        mut lost: Option<Offer>,
    ) -> Result<(), RelaySyncError> {
        let mut losses = Losses::default();
        while let Some(offer) = lost {
            let len = offer.0.json().len();
            // A sync must end, so it cannot wait for answers that show that the relay works.
            if losses.record(len, true) {
                // Size does not explain it for a short event, so another run may succeed.
                self.counts.change().undecided_there += u64::from(len <= LARGE_EVENT_BYTES);
                return self.not_taken(ENDS_CONNECTION.to_owned());
            }
            self.reconnect(client).await?;
            lost = self.offer(client.clone(), offer).await?;
        }
        Ok(())
    }

    async fn reconnect(&self, client: &mut RelayClient) -> Result<(), RelaySyncError> {
        if client.is_closed() {
            tokio::time::sleep(RETRY_DELAY).await;
            *client = connect(self.parts, self.wanted, self.tasks).await?;
        }
        Ok(())
    }

    /// Reads the events that a relay may get. Local ones are sent only if the filter asks for their author.
    async fn read(&self, ids: Vec<EventId>) -> Result<Vec<Arc<Event>>, RelaySyncError> {
        let wanted = ids.len();
        let filter = Filter { limit: Some(wanted as u64), ids: Some(ids), ..Filter::default() };
        let relay = Role::Relay { gets_local: self.wanted.filter.authors.is_some() };
        let mut scan = self.parts.reader.scan(vec![filter], Scope::All, Arc::new(relay.into()));
        let mut events = Vec::with_capacity(wanted);
        loop {
            match scan.next().await {
                Some(ScanItem::Events(found)) => {
                    events.extend(found.iter().filter_map(|json| Event::parse(json).ok()));
                }
                Some(ScanItem::End { .. }) => break,
                Some(ScanItem::Failed(error)) => return Err(error.into()),
                None => {
                    return Err(StoreError::Other("the query was interrupted".to_owned()).into());
                }
            }
        }
        let now = unix_now();
        let (stay, leave): (Vec<_>, Vec<_>) = events.into_iter().partition(|event| {
            WayOut::Relay.bars(event, now).is_some()
                || self.client.limits().refusal_of_expiring(event).is_some()
        });
        self.counts.change().stayed += stay.len() as u64;
        Ok(leave.into_iter().map(Arc::new).collect())
    }

    /// Sends one event, and retries if the relay is rate-limiting or fails. Returns the event if the connection
    /// ended first.
    async fn offer(
        &self,
        client: RelayClient,
        offer: Offer,
    ) -> Result<Option<Offer>, RelaySyncError> {
        let (event, origin, read_at) = offer;
        let topics = self.wanted.topic.iter().cloned().collect();
        let asked = self.parts.egress.check(&event, &SYNC_NAME.into(), topics, &origin).await;
        if let Err(stays) = asked {
            let mut stats = self.counts.change();
            stats.stayed += 1;
            if let Withheld::Because(reason) = stays
                && reason.prefix == Prefix::Error
            {
                stats.undecided_there += 1;
                count(&mut stats.reasons_there, reason.to_string());
            }
            return Ok(None);
        }
        let mut tries = 0;
        loop {
            let sent = self.backoff.wait().await;
            if read_at.elapsed() > RECHECK_AFTER && self.read(vec![event.id]).await?.is_empty() {
                return Ok(None);
            }
            let ack = match client.publish(&event).await {
                Ok(ack) => ack,
                Err(error @ RelayClientError::Unanswered(_)) => {
                    self.counts.change().undecided_there += 1;
                    return self.not_taken(error.to_string()).map(|()| None);
                }
                Err(_) => return Ok(Some((event, origin, read_at))),
            };
            match ok_message::read(ack.accepted, &ack.message) {
                OkAction::Accepted | OkAction::Duplicate => {
                    self.backoff.reset();
                    self.counts.change().sent += 1;
                    return Ok(None);
                }
                OkAction::RateLimited if self.backoff.rate_limited(sent) => {}
                OkAction::RateLimited => return Err(RelaySyncError::RateLimited(ack.message)),
                OkAction::Retry if tries + 1 < TRIES => {
                    tries += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                OkAction::Retry => {
                    self.counts.change().undecided_there += 1;
                    return self.not_taken(ack.message).map(|()| None);
                }
                OkAction::Refused(_) => return self.not_taken(ack.message).map(|()| None),
            }
        }
    }

    /// Counts an event that the relay did not accept.
    fn not_taken(&self, why: String) -> Result<(), RelaySyncError> {
        let mut stats = self.counts.change();
        stats.not_taken += 1;
        if stats.sent == 0 && stats.not_taken >= REFUSALS {
            return Err(RelaySyncError::RefusesAll(why));
        }
        count(&mut stats.reasons_there, why);
        Ok(())
    }
}
