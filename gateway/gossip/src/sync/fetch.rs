//! Fetches the events that the other side of a reconciliation offers.

use std::{io, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use iroh::{EndpointId, endpoint::RecvStream};
use nostr_gateway_pipeline::{Origin, Outcome, replicas::Delivered};
use nostr_gateway_protocol::{EventId, Prefix, kinds::TopicPart};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    context::{SyncContext, SyncError},
    topic_state::TopicSyncState,
};
use crate::{
    fetch::{
        claims::Claim,
        request::send_request,
        transfer::{Progress, Transfer, TransferOptions},
        wire::{self, MAX_TAKEN, Request},
    },
    peer_id,
};

/// Concurrent requests to one peer.
const MAX_CONCURRENT_REQUESTS: usize = 4;
/// Refused events that are held in memory before the store records them.
const REFUSED: usize = 64;
/// The reconciliation ends if more events than this could not be stored, and none could. This happens when a
/// plugin fails, for example.
pub const MAX_UNSTORABLE: usize = 256;
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const TRANSFER: TransferOptions = TransferOptions {
    waits_for_quota: true,
    skips_oversized: true,
    max_in_pipeline: 256,
    timeout: REQUEST_TIMEOUT,
};
/// How long a cancelled request may wait for received events in the pipeline: they are stored anyway, and
/// count.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before checking whether others have fetched the remaining events, and after an empty response.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// We give up after more empty responses in a row than this.
const MAX_EMPTY_RESPONSES: usize = 20;
/// Fewer missing events than this, although they were offered, may be a coincidence.
const FEW: usize = 8;

/// The result of a fetch.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct FetchTotals {
    /// Events received over the network.
    pub fetched: usize,
    /// Those of them that were new in the topic.
    pub gained: usize,
    /// Events that the other side has discarded.
    pub gone: usize,
    /// Events that were offered but neither sent nor reported as discarded, or that could not be stored.
    pub lost: usize,
    /// Those of them on which a plugin or the store failed.
    pub failed: usize,
    /// The age of the oldest new event, in seconds.
    pub max_age_s: u64,
}

impl FetchTotals {
    pub fn merge(&mut self, other: &Self) {
        self.fetched += other.fetched;
        self.gained += other.gained;
        self.gone += other.gone;
        self.lost += other.lost;
        self.failed += other.failed;
        self.max_age_s = self.max_age_s.max(other.max_age_s);
    }
}

/// The JSON and `created_at` of an event, and the pipeline's decision. The event itself was moved there.
type Submitted = (Arc<str>, u64, Outcome);
type Refused = (Arc<str>, Outcome);

/// Counts the result of one event. Returns it if its refusal may have to be recorded.
fn count_outcome(
    (json, created_at, outcome): Submitted,
    pulled: &mut FetchTotals,
) -> Option<Refused> {
    match &outcome {
        Outcome::Stored(_) | Outcome::AddedToTopic(_) => {
            pulled.gained += 1;
            pulled.max_age_s = pulled.max_age_s.max(unix_now().saturating_sub(created_at));
        }
        Outcome::Refused(_, reason) if !outcome.is_settled() => {
            pulled.lost += 1;
            pulled.failed += usize::from(reason.prefix == Prefix::Error);
        }
        Outcome::Refused(..) | Outcome::Forged(_) => return Some((json, outcome)),
        Outcome::Shadowed | Outcome::Duplicate | Outcome::Ephemeral => {}
    }
    None
}

/// The result of one request.
#[derive(Default)]
struct RequestResult {
    pulled: FetchTotals,
    /// Ids that did not fit into the response.
    again: Vec<EventId>,
    /// Why the request ended early.
    broken: Option<SyncError>,
}

/// Receives the result of each request.
type ResultCallback<'a> = &'a (dyn Fn(&FetchTotals) + Sync);

/// The result of one request so far. Dropping this reports it, however the request ended.
struct ReportGuard<'a> {
    pulled: FetchTotals,
    on_result: ResultCallback<'a>,
}

impl Drop for ReportGuard<'_> {
    fn drop(&mut self) {
        (self.on_result)(&self.pulled);
    }
}

/// Shared by all requests of one fetch.
struct FetchSession<'a> {
    topic_sync: &'a TopicSyncState,
    peer: EndpointId,
    part: TopicPart,
    on_result: ResultCallback<'a>,
    /// The events are wanted although they are stored.
    is_repeat: bool,
    /// Cancelled when a request fails, to end the others.
    stop: CancellationToken,
}

impl SyncContext {
    /// Fetches events of a topic that a peer offered. `on_result` receives the result of each request, even
    /// of a failed one.
    pub async fn fetch(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        part: TopicPart,
        ids: Vec<EventId>,
        on_result: ResultCallback<'_>,
    ) -> Result<FetchTotals, SyncError> {
        let replicas = topic_sync.replicas.as_ref();
        let _missing = replicas.map(|replicas| replicas.fetching(peer, ids.len()));

        let (is_repeat, stop) = (false, CancellationToken::new());
        self.run_fetch(FetchSession { topic_sync, peer, part, on_result, is_repeat, stop }, ids)
            .await
    }

    /// Fetches stored events again, because a replica has placed them otherwise.
    pub(super) async fn fetch_again(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        ids: Vec<EventId>,
    ) -> Result<FetchTotals, SyncError> {
        let (part, is_repeat, stop) = (TopicPart::Rest, true, CancellationToken::new());
        let on_result = &|_: &FetchTotals| {};
        self.run_fetch(FetchSession { topic_sync, peer, part, on_result, is_repeat, stop }, ids)
            .await
    }

    async fn run_fetch(
        &self,
        pull: FetchSession<'_>,
        ids: Vec<EventId>,
    ) -> Result<FetchTotals, SyncError> {
        let mut sum = FetchTotals::default();
        let mut queue = ids.into_iter();
        let mut busy = Vec::new();
        let mut running = FuturesUnordered::new();
        let mut empty = 0;
        let failure = loop {
            while running.len() < MAX_CONCURRENT_REQUESTS && queue.len() > 0 {
                let claim = pull.topic_sync.state.claims.take(
                    &mut queue,
                    &mut busy,
                    MAX_TAKEN,
                    REQUEST_TIMEOUT,
                    REQUEST_TIMEOUT,
                );
                if !claim.ids.is_empty() {
                    running.push(self.run_request(&pull, claim));
                }
            }
            let Some(taken) = running.next().await else {
                if busy.is_empty() {
                    return Ok(sum);
                }
                // Others are fetching these events. Once stored, they are no longer missing.
                sleep(RETRY_DELAY).await;
                queue = std::mem::take(&mut busy).into_iter();
                continue;
            };
            let RequestResult { pulled, again, broken } = match taken {
                Ok(taken) => taken,
                Err(failure) => break failure,
            };
            if let Some(failure) = broken {
                if matches!(failure, SyncError::OverBudget) {
                    // The requests in flight go on, because the budget has room for them.
                    while running.next().await.is_some() {}
                }
                break failure;
            }
            sum.merge(&pulled);
            if sum.gained == 0 && sum.lost > MAX_UNSTORABLE {
                break SyncError::NotTaken;
            }
            if !again.is_empty() {
                if pulled.fetched == 0 {
                    empty += 1;
                    if empty > MAX_EMPTY_RESPONSES {
                        break SyncError::Slow;
                    }
                    sleep(RETRY_DELAY).await;
                } else {
                    empty = 0;
                }
                queue = queue.chain(again).collect::<Vec<_>>().into_iter();
            }
        };
        pull.stop.cancel();
        let _ = timeout(CANCEL_TIMEOUT, async { while running.next().await.is_some() {} }).await;
        Err(failure)
    }

    async fn run_request(
        &self,
        pull: &FetchSession<'_>,
        claim: Claim,
    ) -> Result<RequestResult, SyncError> {
        let reader = &self.start.reader;
        // Gossip or another neighbor may have delivered them meanwhile.
        let mut missing = claim.ids.clone();
        if !pull.is_repeat {
            missing = reader.missing(pull.topic_sync.topic().clone(), missing).await?;
        }
        if missing.is_empty() {
            return Ok(RequestResult::default());
        }
        let FetchSession { topic_sync, peer, ref stop, .. } = *pull;
        let Some(_permit) = stop.run_until_cancelled(self.takes.acquire(peer)).await else {
            return Ok(RequestResult::default());
        };
        let request = Request { topic: topic_sync.state.wire_name().clone(), ids: missing };
        let (trust, max_bytes) = (&self.start.trust, self.max_event_bytes(topic_sync.topic()));
        // Boxed, because each future that wraps it would hold a copy.
        let send = Box::pin(self.send_take(pull, &request));
        let starting = Transfer::start(TRANSFER, trust, peer, &request.ids, max_bytes, send);
        Ok(match stop.run_until_cancelled(starting).await {
            Some(Ok(transfer)) => self.receive_take(pull, transfer).await,
            Some(Err(error)) => RequestResult { broken: Some(error), ..RequestResult::default() },
            None => RequestResult::default(),
        })
    }

    async fn send_take(
        &self,
        pull: &FetchSession<'_>,
        request: &Request,
    ) -> Result<RecvStream, SyncError> {
        let FetchSession { topic_sync, peer, .. } = *pull;
        if !self.may_fetch(topic_sync, peer) {
            return Err(SyncError::OverBudget);
        }
        let start = &self.start;
        let connection = if request.ids.len() > wire::MAX_IDS {
            start.connections.connect_separately(peer).await
        } else {
            start.connections.connect(peer).await
        };
        let connection = connection.map_err(|error| SyncError::Broken(error.to_string()))?;
        let bytes = wire::encode_request(request, Some(self.max_event_bytes(topic_sync.topic())));
        send_request(&topic_sync.state, &connection, &bytes).await.map_err(SyncError::Broken)
    }

    async fn receive_take<'a>(
        &'a self,
        pull: &FetchSession<'a>,
        mut transfer: Transfer<'a, Submitted>,
    ) -> RequestResult {
        let FetchSession { topic_sync, peer, part, on_result, ref stop, .. } = *pull;
        let (requested, until) = (transfer.unsent.len(), transfer.deadline());
        let (mut taken, mut refused) = (RequestResult::default(), Vec::new());
        let mut guard = ReportGuard { pulled: FetchTotals::default(), on_result };
        let mut ended = loop {
            let advancing = transfer.advance(|event| {
                guard.pulled.fetched += 1;
                Ok(self.submit(topic_sync, peer, event).boxed())
            });
            let done = match stop.run_until_cancelled(advancing).await {
                Some(Ok(Progress::Decided(done))) => done,
                Some(Ok(Progress::End(rest))) => break Ok(rest),
                Some(Err(error)) => break Err(SyncError::from(error)),
                None => break Err(io::Error::from(io::ErrorKind::Interrupted).into()),
            };
            if done.2.is_over_budget() {
                break Err(SyncError::OverBudget);
            }
            refused.extend(count_outcome(done, &mut guard.pulled));
            if refused.len() >= REFUSED {
                self.record_refused(topic_sync, peer, std::mem::take(&mut refused)).await;
            }
        };
        let Transfer { mut submissions, unsent: missing, bytes, .. } = transfer;
        let leaving = async {
            while let Some(done) = submissions.next().await {
                refused.extend(count_outcome(done, &mut guard.pulled));
            }
        };
        if timeout_at(until.max(Instant::now() + CANCEL_TIMEOUT), leaving).await.is_err() {
            ended = Err(SyncError::Slow);
        }
        self.bytes("events in", bytes);
        self.record_refused(topic_sync, peer, refused).await;
        let rest = match ended {
            Ok(rest) => rest,
            // Events received before the error count.
            Err(error) => {
                taken.pulled = guard.pulled;
                taken.broken = Some(error);
                return taken;
            }
        };
        topic_sync.add_peer_discards(peer, part, &rest.gone);
        guard.pulled.gone = rest.gone.len();
        if rest.cut {
            taken.again = missing.into_iter().collect();
        } else if !missing.is_empty() {
            guard.pulled.lost += missing.len();
            if missing.len() >= FEW && missing.len() * 2 > requested {
                self.start.trust.report_violation(peer, "promise");
                let failure = "the peer did not send the events it offered".to_owned();
                taken.broken = Some(SyncError::Broken(failure));
            }
        }
        taken.pulled = guard.pulled;
        taken
    }

    async fn submit(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        delivered: Delivered,
    ) -> Submitted {
        let origin = Origin::Sync { topic: topic_sync.topic().clone(), peer: peer_id(&peer) };
        let candidate = delivered.into_candidate(origin, self.start.ingest.private_topics());
        let event = &candidate.event;
        // The event is moved into the pipeline, and copied only for a rebroadcast.
        let (json, created_at) = (event.json().clone(), event.created_at);
        let to_rebroadcast =
            topic_sync.rebroadcaster.should_rebroadcast_synced(event).then(|| event.clone());
        let outcome = self.start.ingest.submit(candidate).await;
        if let Some(event) = to_rebroadcast
            && matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_))
        {
            topic_sync.rebroadcaster.try_send(event.into());
        }
        (json, created_at, outcome)
    }

    /// Records refused events in the store, and reports forged ones.
    async fn record_refused(
        &self,
        topic_sync: &TopicSyncState,
        peer: EndpointId,
        refused: Vec<Refused>,
    ) {
        if refused.is_empty() {
            return;
        }
        let (ingest, topic) = (self.start.ingest.clone(), topic_sync.topic().clone());
        let is_forged = move |(json, outcome): &Refused| {
            ingest.record_refusal(json, Some(topic.clone()), outcome).is_err()
        };
        let forged = tasks::blocking(move || refused.into_iter().filter(is_forged).count());
        for _ in 0..forged.await.unwrap_or(0) {
            self.start.trust.report_violation(peer, "forged");
        }
    }
}
