//! Fetches events by their ids, in requests as large as the relay allows.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_protocol::{Event, EventId, Filter};
use tokio::time::Instant;

use super::{Backfill, BackfillError, Failed};
use crate::{
    client::{Item, RelayClient},
    intake::IntakeBatch,
    relay_query::QueryPart,
};

/// Total time that a relay may take for the events of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Ids that a relay may announce without sending the events, in addition to as many that it does send.
const MAX_UNDELIVERED: u64 = 2_000;

/// Requests events by their ids, and submits those that `takes` accepts. Returns how many came: a relay may
/// have fewer.
pub(crate) async fn request_ids(
    client: &RelayClient,
    intake_batch: &mut IntakeBatch<'_>,
    ids: Vec<EventId>,
    takes: impl Fn(&Event) -> bool,
) -> Result<u64, BackfillError> {
    let wanted = ids.len() as u64;
    let timeout = client.timeouts().answer;
    let filter = Filter { ids: Some(ids), limit: Some(wanted), ..Filter::default() };
    let requested = client.request(std::slice::from_ref(&filter));
    let mut request = intake_batch.drain_while(requested).await?;
    let mut received = 0;
    let mut waited = Duration::ZERO;
    while received < wanted {
        let (started_at, stalled) = (Instant::now(), client.stalled());
        let item = intake_batch.drain_while(client.in_time(timeout, request.next())).await;
        // Counts only time taken by the relay, not time in which events wait for the pipeline.
        waited += started_at.elapsed().saturating_sub(client.stalled() - stalled);
        if waited > REQUEST_TIMEOUT {
            return Err(BackfillError::Silent(REQUEST_TIMEOUT));
        }
        match item {
            Some(Some(Item::Event(event))) => {
                received += 1;
                if takes(&event) {
                    intake_batch.send(event, 0).await;
                }
            }
            Some(Some(Item::Eose { .. })) => break,
            Some(Some(Item::Closed(reason))) => return Err(BackfillError::Refused(reason)),
            Some(None) => return Err(client.closed().await.into()),
            None => return Err(BackfillError::Silent(timeout)),
        }
    }
    Ok(received)
}

/// Ids of a query to fetch, and their events in flight.
pub(super) struct Fetch<'f, 'a> {
    with: &'f Backfill<'a>,
    wanted: &'f QueryPart,
    intake_batch: IntakeBatch<'a>,
    /// Not requested yet.
    waiting: Vec<EventId>,
    given: u64,
    not_given: u64,
    failed: Failed,
}

impl<'f, 'a> Fetch<'f, 'a> {
    pub fn new(with: &'f Backfill<'a>, wanted: &'f QueryPart) -> Self {
        let intake_batch = with.intake_batch();
        let (waiting, failed) = (Vec::new(), Failed::default());
        Self { with, wanted, intake_batch, waiting, given: 0, not_given: 0, failed }
    }

    /// Fetches events that are neither stored nor discarded. Some ids may stay pending until [`Self::rest`].
    pub async fn ids(&mut self, ids: Vec<EventId>) -> Result<(), BackfillError> {
        if ids.is_empty() {
            return Ok(());
        }
        let ids = self.unknown(ids).await?;
        self.waiting.extend(ids);
        let at_once = self.with.client.limits().ids_per_request();
        while self.waiting.len() >= at_once {
            let batch = self.waiting.split_off(self.waiting.len() - at_once);
            self.batch(batch).await?;
        }
        Ok(())
    }

    /// Fetches the pending ids.
    pub async fn remaining(&mut self) -> Result<(), BackfillError> {
        let batch = std::mem::take(&mut self.waiting);
        if batch.is_empty() { Ok(()) } else { self.batch(batch).await }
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

    async fn batch(&mut self, mut ids: Vec<EventId>) -> Result<(), BackfillError> {
        ids.sort_unstable();
        ids.dedup();
        let requested = ids.len() as u64;
        let takes = |event: &Event| self.wanted.accepts(event);
        let given = request_ids(self.with.client, &mut self.intake_batch, ids, takes).await?;
        self.given += given;
        self.not_given += requested - given;
        self.count();
        self.with.status_tracker.catch_up(|status| status.fetched += given);
        self.failed.check_limit()?;
        self.with.check_junk()?;
        if self.not_given > self.given + MAX_UNDELIVERED {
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
