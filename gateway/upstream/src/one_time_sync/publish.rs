//! Sends the events that the relay lacks. A sync must end, so it tries each only a few times.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use nostr_gateway_pipeline::{Receipt, Role, Scope, StoreError, StreamRelay, sending::Answers};
use nostr_gateway_pipeline::{event::origin::is_from_client, traits::store::upstream::Response};
use nostr_gateway_protocol::{Event, EventId, Filter};
use tokio::time::{Instant, sleep};

use super::{RelaySyncError, SyncRun, connect, count};
use crate::{
    config::SYNC_NAME,
    relays::{
        Connection, Delay, ENDS_CONNECTION, Outgoing, Priority, PublishRefusal, SendResult,
        Withholding,
    },
};

/// Events that are read from the store at once.
pub(super) const IDS: usize = 200;
/// Accepted events that are recorded in one commit.
const MAX_UNSAVED: usize = 10_000;
/// Events sent to the relay and not yet answered. The relay's own window is narrower at first.
const MAX_UNACKED: usize = 32;
/// How often an event is sent that the relay refuses without a clear reason, and the delay in between.
const MAX_REFUSALS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the connection may end on one event.
const MAX_LOSSES: u32 = 5;
/// The sync ends if the relay limits the rate, and would accept nothing for this long.
const MAX_WAIT: Duration = Duration::from_secs(240);
/// If the relay refuses this many events before accepting one, the sync ends.
const REFUSALS: u64 = 20;

/// An event that is not done yet.
struct Offer {
    outgoing: Outgoing,
    refusals: u32,
    losses: u32,
    /// The relay's last unclear refusal, and how many events it had accepted by then.
    refused: Option<(PublishRefusal, String, u64)>,
}

impl SyncRun<'_> {
    /// Leaves out the events that are kept back, and counts them.
    pub(super) async fn without_kept_back(
        &self,
        ids: Vec<EventId>,
    ) -> Result<Vec<EventId>, StoreError> {
        let mut others = Vec::new();
        for ids in ids.chunks(IDS) {
            let kept = self.parts.sending.kept_back_among(ids.to_vec()).await?;
            self.counts.change().left_out.kept_back += kept.len() as u64;
            others.extend(ids.iter().filter(|id| !kept.contains(id)));
        }
        Ok(others)
    }

    /// Records what the relay has accepted, so that no stream lists it as unsent any longer, and so that `where` knows
    /// it of the events of owners and clients.
    pub(super) async fn save_accepted(&self) -> Result<(), StoreError> {
        let accepted = std::mem::take(&mut *self.accepted.lock());
        let url = &self.source.url;

        let from_here = accepted.iter().filter(|(_, is_from_here)| *is_from_here);
        let receipts = Vec::from_iter(
            from_here.map(|(id, _)| Receipt { id: *id, response: Response::Accepted }),
        );
        if !receipts.is_empty() {
            self.parts.receipts.save_receipts(url.clone(), receipts).await?;
        }

        let relay = StreamRelay { stream: SYNC_NAME.into(), url: url.clone() };
        let accepted = accepted.into_iter().map(|(id, _)| id).collect();
        let answers = Answers { accepted, dropped: Vec::new() };
        self.parts.sending.save_answers(relay, None, answers).await
    }

    /// Sends events to the relay, except those that are never shared.
    pub(super) async fn publish(&self, ids: Vec<EventId>) -> Result<(), RelaySyncError> {
        // This comes first, because an interrupted sync saves no answers.
        if !ids.is_empty() {
            self.parts.sending.expect_unrecorded().await?;
        }

        let mut client = self.client.clone();
        for ids in ids.chunks(IDS) {
            if self.accepted.lock().len() >= MAX_UNSAVED {
                self.save_accepted().await?;
            }

            let mut offers = self.offers(ids).await?;
            while !offers.is_empty() {
                if client.is_closed() {
                    client = connect(self.parts, self.wanted, self.tasks).await?;
                }
                // An event that may end the connection must not take others with it.
                let has_losses = offers.iter().any(|offer| offer.losses > 0);
                let sending = stream::iter(offers).map(|offer| self.offer(&client, offer));
                let left: Vec<Option<Offer>> = sending
                    .buffer_unordered(if has_losses { 1 } else { MAX_UNACKED })
                    .try_collect()
                    .await?;
                offers = Vec::new();
                for offer in left.into_iter().flatten() {
                    offers.extend(self.worth_repeating(offer)?);
                }
                if !offers.is_empty() {
                    if let Some(text) = client.refuses_all() {
                        return Err(RelaySyncError::RefusesAll(text));
                    }
                    offers.sort_by_key(|offer| offer.losses);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    async fn offers(&self, ids: &[EventId]) -> Result<Vec<Offer>, StoreError> {
        let events = self.read(ids.to_vec()).await?;
        let mut origins = self.parts.reader.origins(ids.to_vec()).await?;
        let mut offers = Vec::new();
        for event in events {
            // An event without an origin has just been removed.
            let Some(origin) = origins.remove(&event.id) else { continue };
            let outgoing = Outgoing {
                is_of_owner: self.parts.ingest.owners().contains(&event.pubkey),
                event,
                stream: SYNC_NAME.into(),
                topics: self.wanted.topic.iter().cloned().collect(),
                origin,
                priority: Priority::History,
            };
            offers.push(Offer { outgoing, refusals: 0, losses: 0, refused: None });
        }
        Ok(offers)
    }

    /// Reads the events that a relay may get. Local ones are sent only if the filter asks for their author.
    pub(super) async fn read(&self, ids: Vec<EventId>) -> Result<Vec<Arc<Event>>, StoreError> {
        let filter = Filter { limit: Some(ids.len() as u64), ids: Some(ids), ..Filter::default() };
        let relay = Role::Relay { gets_local: self.wanted.filter.authors.is_some() };
        self.parts
            .reader
            .scan(vec![filter], Scope::All, Arc::new(relay.into()))
            .collect(Arc::new)
            .await
    }

    /// Tells whether an event was removed, hidden or kept back since the comparison, which may be hours ago.
    async fn look_up(&self, id: EventId) -> Result<Option<Withholding>, StoreError> {
        // In this order, because an event is kept back in the commit that ends its hiding.
        let stays = self.read(vec![id]).await?.is_empty()
            || !self.parts.sending.kept_back_among(vec![id]).await?.is_empty();
        Ok(stays.then_some(Withholding::Removed))
    }

    /// Sends one event, and waits while the relay limits the rate. Returns it if it is not done.
    async fn offer(
        &self,
        client: &Connection,
        mut offer: Offer,
    ) -> Result<Option<Offer>, RelaySyncError> {
        if client.is_closed() {
            return Ok(Some(offer));
        }
        let mut progress = (self.counts.change().sent, Instant::now());
        let (cause, text) = loop {
            match client.send(&offer.outgoing, self.look_up(offer.outgoing.event.id)).await {
                SendResult::Superseded => self.counts.change().superseded += 1,
                // The relay was seen to lack this version, so its "duplicate" is another one, unless an answer was lost.
                SendResult::Accepted { is_new: false }
                    if offer.outgoing.event.identifier().is_some()
                        && offer.losses == 0
                        && offer.refusals == 0 =>
                {
                    self.counts.change().superseded += 1;
                }
                SendResult::Accepted { .. } => {
                    self.counts.change().sent += 1;
                    self.accepted.lock().push((
                        offer.outgoing.event.id,
                        offer.outgoing.is_of_owner || is_from_client(&offer.outgoing.origin),
                    ));
                }
                SendResult::Withheld(_)
                | SendResult::Refused { refusal: PublishRefusal::Expiring, .. } => {
                    self.counts.change().stayed += 1;
                }
                SendResult::Refused { refusal, text } => {
                    self.not_taken(text, refusal.is_failure())?
                }
                SendResult::Later { cause: Delay::RateLimited, text, retry_after } => {
                    let sent = self.counts.change().sent;
                    if sent > progress.0 {
                        progress = (sent, Instant::now());
                    }
                    if progress.1.elapsed() + retry_after > MAX_WAIT {
                        break (Delay::RateLimited, text);
                    }
                    sleep(retry_after).await;
                    continue;
                }
                SendResult::Later { cause, text, .. } => break (cause, text),
            }
            return Ok(None);
        };
        match cause {
            Delay::RateLimited => return Err(RelaySyncError::RateLimited(text)),
            // The sync ends once the other events of this round are counted.
            Delay::RefusesAll | Delay::RefusedBefore => offer.refused = None,
            Delay::PluginFailed | Delay::StoreFailed => {
                let mut counts = self.counts.change();
                counts.stayed += 1;
                counts.undecided_there += 1;
                count(&mut counts.reasons_there, text);
                return Ok(None);
            }
            Delay::Unclear(refusal) => {
                offer.refusals += 1;
                offer.refused = Some((refusal, text, self.counts.change().sent));
            }
            Delay::ConnectionLost => {
                offer.losses += 1;
                offer.refused = None;
            }
        }
        Ok(Some(offer))
    }

    /// Returns the event if another attempt may succeed. Otherwise counts it.
    fn worth_repeating(&self, offer: Offer) -> Result<Option<Offer>, RelaySyncError> {
        if offer.losses >= MAX_LOSSES {
            // Its size does not explain it, so another run may succeed.
            self.not_taken(ENDS_CONNECTION.to_owned(), true)?;
            return Ok(None);
        }
        let Some((refusal, text, sent_then)) = &offer.refused else { return Ok(Some(offer)) };
        let has_accepted_since = self.counts.change().sent > *sent_then;
        if offer.refusals < MAX_REFUSALS
            && (has_accepted_since || *refusal == PublishRefusal::Error)
        {
            return Ok(Some(offer));
        }
        self.not_taken(text.clone(), refusal.is_failure())?;
        Ok(None)
    }

    /// Counts an event that the relay did not accept; `is_undecided` if it has failed on it.
    fn not_taken(&self, why: String, is_undecided: bool) -> Result<(), RelaySyncError> {
        let mut counts = self.counts.change();
        counts.not_taken += 1;
        counts.undecided_there += u64::from(is_undecided);
        if counts.sent == 0 && counts.not_taken >= REFUSALS {
            return Err(RelaySyncError::RefusesAll(why));
        }
        count(&mut counts.reasons_there, why);
        Ok(())
    }
}
