//! Fetches events by their ids, in requests as large as the relay allows.

use std::collections::HashSet;

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, id_set::Difference};

use super::{Backfill, BackfillError, Failed, Listing, probes::including, query::query};
use crate::{
    receive::{intake::IntakeBatch, relay_query::QueryPart},
    relays::{Answer, Connection, Priority, RequestFailure},
};

/// Ids that a relay may withhold, in addition to as many that it does send.
const MAX_WITHHELD: u64 = 1_000_000;
/// Ids per filter when they are requested again: so few that no limit of a relay cuts the answer.
const IDS_PER_RETRY: usize = 20;
/// Unanswered ids wait until this many have gathered, so that hidden events do not delay the others.
const MAX_UNANSWERED: usize = 50_000;

/// The answer to a request for ids.
pub(crate) struct Delivery {
    pub received: u64,
    /// Ids whose events the relay does not send.
    pub withheld: Vec<EventId>,
    /// The times of the oldest and the newest received event.
    pub times: Option<Span>,
}

/// Requests events by their ids, and submits those that `takes` accepts.
pub(crate) async fn request_ids(
    client: &Connection,
    intake_batch: &mut IntakeBatch<'_>,
    ids: Vec<EventId>,
    takes: impl Fn(&Event) -> bool,
) -> Result<Delivery, BackfillError> {
    let mut delivery = Delivery::of(ids);
    let count = delivery.withheld.len();
    if delivery.request(client, intake_batch, count, &takes).await? || count > IDS_PER_RETRY {
        delivery.request_again(client, intake_batch, &takes).await?;
    }
    Ok(delivery)
}

impl Delivery {
    fn of(mut ids: Vec<EventId>) -> Self {
        ids.sort_unstable();
        ids.dedup();
        Self { received: 0, withheld: ids, times: None }
    }

    /// Requests the rest in small filters while more come, because a relay may cut an answer, and may hide
    /// events after that.
    async fn request_again(
        &mut self,
        client: &Connection,
        intake_batch: &mut IntakeBatch<'_>,
        takes: &impl Fn(&Event) -> bool,
    ) -> Result<(), BackfillError> {
        let per_filter = IDS_PER_RETRY.min(client.limits().ids_per_request());
        while self.request(client, intake_batch, per_filter, takes).await? {}
        Ok(())
    }

    /// Requests the missing events once. Returns whether any came.
    async fn request(
        &mut self,
        client: &Connection,
        intake_batch: &mut IntakeBatch<'_>,
        per_filter: usize,
        takes: &impl Fn(&Event) -> bool,
    ) -> Result<bool, BackfillError> {
        if self.withheld.is_empty() {
            return Ok(false);
        }
        let filters: Vec<Filter> = self.withheld.chunks(per_filter).map(of_ids).collect();
        let mut received = HashSet::new();
        let takes_new = |event: &Event| {
            self.times = including(self.times, event.created_at);
            received.insert(event.id) && takes(event)
        };
        let fetch = client.fetch(&filters, Priority::History);
        match query(fetch, intake_batch, 0, takes_new).await?.answer {
            Answer::Complete { .. } => {}
            // The rest is requested again.
            Answer::Partial(RequestFailure::NoEose | RequestFailure::Cut)
                if !received.is_empty() => {}
            // Pages may have the events that the relay does give.
            Answer::Partial(RequestFailure::Closed(why) | RequestFailure::Notice(why))
            | Answer::Refused(RequestFailure::Closed(why) | RequestFailure::Notice(why)) => {
                return Err(BackfillError::Compare(format!("a request by id was refused: {why}")));
            }
            Answer::Partial(cause) | Answer::Refused(cause) => return Err(cause.into()),
        }
        self.received += received.len() as u64;
        self.withheld.retain(|id| !received.contains(id));
        Ok(!received.is_empty())
    }
}

fn of_ids(ids: &[EventId]) -> Filter {
    Filter { ids: Some(ids.to_vec()), limit: Some(ids.len() as u64), ..Filter::default() }
}

/// Ids of a query to fetch, and their events in flight.
pub(super) struct Fetch<'f, 'a> {
    with: &'f Backfill<'a>,
    wanted: &'f QueryPart,
    intake_batch: IntakeBatch<'a>,
    /// Not requested yet.
    waiting: Vec<EventId>,
    /// Requested once.
    unanswered: Vec<EventId>,
    given: u64,
    not_given: u64,
    failed: Failed,
}

impl<'f, 'a> Fetch<'f, 'a> {
    pub fn new(with: &'f Backfill<'a>, wanted: &'f QueryPart) -> Self {
        let intake_batch = with.intake_batch();
        let (waiting, unanswered, failed) = (Vec::new(), Vec::new(), Failed::default());
        Self { with, wanted, intake_batch, waiting, unanswered, given: 0, not_given: 0, failed }
    }

    /// Fetches events that are neither stored nor discarded. Some ids may stay pending until [`Self::remaining`].
    pub async fn ids(
        &mut self,
        difference: Difference,
        listing: &mut Listing,
    ) -> Result<(), BackfillError> {
        listing.record_difference(&difference);
        let ids = difference.need;
        if ids.is_empty() {
            return Ok(());
        }
        let ids = self.unknown(ids).await?;
        self.waiting.extend(ids);
        let at_once = self.with.client.limits().ids_per_request();
        while self.waiting.len() >= at_once {
            let batch = self.waiting.split_off(self.waiting.len() - at_once);
            self.batch(batch, listing).await?;
        }
        Ok(())
    }

    /// Fetches the pending ids.
    pub async fn remaining(&mut self, listing: &mut Listing) -> Result<(), BackfillError> {
        let batch = std::mem::take(&mut self.waiting);
        self.batch(batch, listing).await?;
        self.retry(listing).await
    }

    /// Checks that the relay has listed all of its events.
    pub async fn check(&mut self, listing: Listing) -> Result<bool, BackfillError> {
        listing.check(self.with.client, &mut self.intake_batch, &self.wanted.filter, true).await
    }

    /// How many listed events the relay has not sent.
    pub const fn withheld(&self) -> u64 {
        self.not_given
    }

    /// Waits until all received events are committed. Returns those that could not be stored.
    pub async fn finish(mut self) -> Failed {
        self.intake_batch.drain().await;
        self.count();
        self.failed
    }

    /// Removes ids of stored and discarded events (deleted, replaced, refused, evicted), so that these are
    /// not fetched repeatedly.
    async fn unknown(&mut self, ids: Vec<EventId>) -> Result<Vec<EventId>, BackfillError> {
        let reader = &self.with.backfill.reader;
        let topics = &self.with.source.topics;
        // Events that the operator deleted would be refused.
        let removed: HashSet<EventId> =
            reader.operator_deleted_ids(ids.clone()).await?.into_iter().collect();
        let source = self.with.source;
        let is_out = |id: &EventId| removed.contains(id) || source.is_refused(id);
        let ids: Vec<_> = ids.into_iter().filter(|id| !is_out(id)).collect();
        if topics.is_empty() {
            return Ok(ids);
        }
        let mut unknown = HashSet::new();
        for topic in topics {
            let missing = reader.missing(topic.clone(), ids.clone()).await?;
            let gone = reader.discarded_ids(topic.clone(), missing.clone()).await?;
            let gone: HashSet<EventId> = gone.into_iter().map(|(_, id)| id).collect();
            unknown.extend(missing.into_iter().filter(|id| !gone.contains(id)));
        }
        Ok(unknown.into_iter().collect())
    }

    async fn batch(
        &mut self,
        ids: Vec<EventId>,
        listing: &mut Listing,
    ) -> Result<(), BackfillError> {
        let takes = |event: &Event| self.wanted.takes(event);
        let (mut delivery, count) =
            (Delivery::of(ids), self.with.client.limits().ids_per_request());
        delivery.request(self.with.client, &mut self.intake_batch, count, &takes).await?;
        self.unanswered.append(&mut delivery.withheld);
        self.record(&delivery, listing)?;
        if self.unanswered.len() >= MAX_UNANSWERED { self.retry(listing).await } else { Ok(()) }
    }

    async fn retry(&mut self, listing: &mut Listing) -> Result<(), BackfillError> {
        let (client, wanted) = (self.with.client, self.wanted);
        let takes = |event: &Event| wanted.takes(event);
        for ids in std::mem::take(&mut self.unanswered).chunks(client.limits().ids_per_request()) {
            let mut delivery = Delivery::of(ids.to_vec());
            delivery.request_again(client, &mut self.intake_batch, &takes).await?;
            self.record(&delivery, listing)?;
        }
        Ok(())
    }

    fn record(&mut self, delivery: &Delivery, listing: &mut Listing) -> Result<(), BackfillError> {
        listing.record_delivery(delivery);
        self.given += delivery.received;
        self.not_given += delivery.withheld.len() as u64;
        self.count();
        self.with.status_tracker.catch_up(|status| status.fetched += delivery.received);
        self.failed.check_limit()?;
        self.with.check_junk()?;
        if self.not_given > self.given + MAX_WITHHELD {
            return Err(BackfillError::Compare(format!(
                "the relay announced {} events and sent {} of them",
                self.given + self.not_given,
                self.given
            )));
        }
        Ok(())
    }

    fn count(&mut self) {
        self.failed.note(&self.intake_batch.take_settled());
    }
}
