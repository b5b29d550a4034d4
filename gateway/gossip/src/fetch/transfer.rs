//! Transfers events from a peer into the pipeline: throttles, requests, charges the bytes, and submits.
//!
//! Announcements, reconciliations and queries all fetch this way. They decide which ids to request from which peer.

use std::{collections::HashSet, io, pin::Pin, time::Duration};

use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{BoxStream, FuturesUnordered},
};
use iroh::{EndpointId, endpoint::RecvStream};
use nostr_gateway_pipeline::replicas::Delivered;
use nostr_gateway_protocol::EventId;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

use super::{
    reputation::{PeerReputation, TransferDirection},
    request::{ResponseItem, read_response},
    wire::{ResponseEnd, WireError},
};

/// What differs between the ways of fetching.
pub struct TransferOptions {
    /// Whether the request waits while the peer is over its byte quota.
    pub waits_for_quota: bool,
    /// Whether an event that is too large is skipped. Otherwise it is a violation.
    pub skips_oversized: bool,
    /// Reading pauses while this many events are in the pipeline.
    pub max_in_pipeline: usize,
    /// The time for the request and its response, after the wait for the quota.
    pub timeout: Duration,
}

pub enum Progress<T> {
    /// The pipeline has decided about one event.
    Decided(T),
    /// The response is complete.
    End(ResponseEnd),
}

/// One request in flight. `T` is the result of submitting one event.
pub struct Transfer<'a, T> {
    options: TransferOptions,
    reputation: &'a PeerReputation,
    peer: EndpointId,
    response: BoxStream<'static, Result<ResponseItem, WireError>>,
    timer: Pin<Box<Sleep>>,
    /// The events that the pipeline has not decided yet. The caller must await them after the response, also if it
    /// failed.
    pub submissions: FuturesUnordered<BoxFuture<'a, T>>,
    /// Requested ids that were neither sent nor reported as discarded.
    pub unsent: HashSet<EventId>,
    /// Total size of the submitted events' JSON.
    pub bytes: usize,
}

impl<'a, T> Transfer<'a, T> {
    /// Waits for the quota, and then runs `request`, which must ask the peer for `ids`.
    pub async fn start<E: From<io::Error>>(
        options: TransferOptions,
        reputation: &'a PeerReputation,
        peer: EndpointId,
        ids: &[EventId],
        max_event_bytes: usize,
        request: impl Future<Output = Result<RecvStream, E>>,
    ) -> Result<Self, E> {
        if options.waits_for_quota {
            reputation.wait_for_quota(peer).await;
        }
        let deadline = Instant::now() + options.timeout;
        let stream = match timeout_at(deadline, request).await {
            Ok(sent) => sent?,
            Err(_) => return Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        };
        let unsent: HashSet<_> = ids.iter().copied().collect();
        Ok(Self {
            options,
            reputation,
            peer,
            response: read_response(stream, unsent.clone(), max_event_bytes).boxed(),
            timer: Box::pin(sleep_until(deadline)),
            submissions: FuturesUnordered::new(),
            unsent,
            bytes: 0,
        })
    }

    pub fn deadline(&self) -> Instant {
        self.timer.deadline()
    }

    /// Counts bytes against the peer's quota. A request that does not wait for the quota is charged only until the quota
    /// is used up. Without this rule, it could run up a debt that makes reconciliation wait for hours.
    fn charge(&self, bytes: usize) {
        let Self { reputation, peer, .. } = *self;
        if self.options.waits_for_quota
            || reputation.throttle_delay(peer, TransferDirection::In).is_zero()
        {
            reputation.record_bytes(peer, TransferDirection::In, bytes);
        }
    }

    /// Charges the arriving events and passes them to `submit`, until one is decided or the response ends. Do
    /// not call it again after the end or an error. Cancelling it loses no event.
    pub async fn advance(
        &mut self,
        mut submit: impl FnMut(Delivered) -> Result<BoxFuture<'a, T>, WireError>,
    ) -> Result<Progress<T>, WireError> {
        loop {
            let may_read = self.submissions.len() < self.options.max_in_pipeline;
            let item = tokio::select! {
                // Outcomes come first, so that the caller can stop reading as soon as the pipeline refuses more.
                biased;
                () = &mut self.timer => return Err(WireError::Io(io::ErrorKind::TimedOut.into())),
                Some(result) = self.submissions.next() => return Ok(Progress::Decided(result)),
                item = self.response.next(), if may_read => item,
            };
            let Some(item) = item else {
                return Err(WireError::Io(io::ErrorKind::UnexpectedEof.into()));
            };
            match item? {
                ResponseItem::Event(delivered) => {
                    let size = delivered.event.json().len();
                    self.charge(size);
                    self.unsent.remove(&delivered.event.id);
                    self.submissions.push(submit(delivered)?);
                    self.bytes += size;
                }
                ResponseItem::Skipped(size) => {
                    self.charge(size);
                    if !self.options.skips_oversized {
                        // The request has named the largest size.
                        return Err(WireError::NotAsked);
                    }
                }
                ResponseItem::End(end) => {
                    for (_, id) in &end.gone {
                        self.unsent.remove(id);
                    }
                    return Ok(Progress::End(end));
                }
            }
        }
    }
}
