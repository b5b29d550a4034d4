//! Transfers events: from the relay into the pipeline, and from the store to the relay.

use std::{sync::Arc, time::Duration};

use super::{RelaySyncError, SyncRun, count};
use crate::{
    backfill::{BackfillError, request_ids},
    client::RelayClientError,
    config::SYNC_NAME,
    intake::IntakeBatch,
    publish::ok_message::{self, OkAction},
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

impl SyncRun<'_> {
    /// Fetches events by their ids. Does not wait for events that the relay announced but does not send.
    pub(super) async fn fetch(&self, ids: Vec<EventId>) -> Result<(), RelaySyncError> {
        let chunks: Vec<_> =
            ids.chunks(self.client.limits().ids_per_request()).map(<[EventId]>::to_vec).collect();
        let fetched = stream::iter(chunks).map(|ids| self.fetch_some(ids));
        let at_once = self.client.limits().max_concurrent_requests(REQUESTS);
        fetched.buffer_unordered(at_once).try_collect::<Vec<()>>().await.map(drop)
    }

    async fn fetch_some(&self, ids: Vec<EventId>) -> Result<(), RelaySyncError> {
        let mut intake_batch = IntakeBatch::new(&self.source);
        let fetched = loop {
            let sent = intake_batch.drain_while(self.backoff.wait()).await;
            match request_ids(&self.client, &mut intake_batch, ids.clone(), |_| true).await {
                Err(BackfillError::Refused(why)) => self.handle_rate_limit(sent, why)?,
                fetched => break fetched,
            }
        };
        // Events in flight count, however the request ended.
        intake_batch.drain().await;
        fetched?;
        self.backoff.reset();
        self.check_forged()
    }

    /// Fails if nearly all events from the relay are forged.
    pub(super) fn check_forged(&self) -> Result<(), RelaySyncError> {
        if self.source.taken.is_mostly_forged() {
            Err(RelaySyncError::MostlyForged)
        } else {
            Ok(())
        }
    }

    /// The relay closed a request that was sent at this time. Succeeds if it is only rate-limiting.
    pub(super) fn handle_rate_limit(
        &self,
        asked: Instant,
        why: String,
    ) -> Result<(), RelaySyncError> {
        match ok_message::read(false, &why) {
            OkAction::RateLimited if self.backoff.rate_limited(asked) => Ok(()),
            OkAction::RateLimited => Err(RelaySyncError::RateLimited(why)),
            _ => Err(RelaySyncError::Closed(why)),
        }
    }

    /// Sends events to the relay, except those that are never shared.
    pub(super) async fn publish(&self, ids: Vec<EventId>) -> Result<(), RelaySyncError> {
        for ids in ids.chunks(IDS) {
            let events = self.read(ids.to_vec()).await?;
            let mut origins = self.parts.reader.origins(ids.to_vec()).await?;
            // Events without an origin have just been removed.
            let events = events.into_iter().filter_map(|e| Some((origins.remove(&e.id)?, e)));
            let events: Vec<_> = events.collect();
            let offers = stream::iter(events).map(|(origin, event)| self.offer(event, origin));
            offers.buffer_unordered(MAX_UNACKED).try_collect::<Vec<()>>().await?;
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
                None => return Err(StoreError("the query was interrupted".to_owned()).into()),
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

    /// Sends one event, and retries if the relay is rate-limiting or fails.
    async fn offer(&self, event: Arc<Event>, origin: Arc<str>) -> Result<(), RelaySyncError> {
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
            return Ok(());
        }
        let mut tries = 0;
        loop {
            let sent = self.backoff.wait().await;
            let ack = match self.client.publish(&event).await {
                Ok(ack) => ack,
                Err(error @ RelayClientError::Unanswered(_)) => {
                    self.counts.change().undecided_there += 1;
                    return self.not_taken(error.to_string());
                }
                Err(error) => return Err(error.into()),
            };
            match ok_message::read(ack.accepted, &ack.message) {
                OkAction::Accepted | OkAction::Duplicate => {
                    self.backoff.reset();
                    self.counts.change().sent += 1;
                    return Ok(());
                }
                OkAction::RateLimited if self.backoff.rate_limited(sent) => {}
                OkAction::RateLimited => return Err(RelaySyncError::RateLimited(ack.message)),
                OkAction::Retry if tries + 1 < TRIES => {
                    tries += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                OkAction::Retry => {
                    self.counts.change().undecided_there += 1;
                    return self.not_taken(ack.message);
                }
                OkAction::Refused(_) => return self.not_taken(ack.message),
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
