//! Fetches the events that neighbors announced in a topic: each event once, from any neighbor that has it.

use std::{collections::HashSet, io, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use iroh::EndpointId;
use nostr_gateway_pipeline::{
    EventReader, Ingest, Origin, Outcome,
    metrics::{CauseLabels, Metrics},
    replicas::Delivered,
};
use nostr_gateway_protocol::EventId;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    claims::Claim,
    connection_pool::ConnectionPool,
    reputation::PeerReputation,
    request::send_request,
    schedule::{FetchRequest, Schedule},
    transfer::{Progress, Transfer, TransferOptions},
    wire::{self, MAX_IDS, Request, WireError},
};
use crate::{broadcast::rebroadcast::Rebroadcaster, peer_id, topics::state::TopicState};

/// Timeout of one request, and then of storing its events.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const TRANSFER: TransferOptions = TransferOptions {
    // Live events must not wait because a reconciliation has used up the quota.
    waits_for_quota: false,
    skips_oversized: true,
    max_in_pipeline: MAX_IDS,
    timeout: REQUEST_TIMEOUT,
};
/// The next request may start before the last events are stored, so that a busy store does not slow down
/// fetching: with up to this many events in the pipeline, after responses of up to `SMALL` bytes.
const MAX_UNSTORED: usize = 320;
const SMALL: usize = 256 << 10;

/// How long reconciliations leave the events of a fetch to it.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a fetch leaves announced events to reconciliations that are fetching them.
const CLAIM_WAIT: Duration = Duration::from_secs(2);

/// Event ids that a neighbor announced.
#[derive(Debug)]
pub struct Announcement {
    /// The neighbor that delivered the announcement, and the likeliest peer to have the events.
    pub peer: EndpointId,
    pub ids: Vec<EventId>,
}

/// The events of a response while they pass through the pipeline.
#[derive(Default)]
struct Answer<'p> {
    events: FuturesUnordered<BoxFuture<'p, (EventId, Outcome)>>,
    /// Total size of their JSON.
    bytes: usize,
    /// Held until the pipeline has decided about all events.
    _claim: Option<Claim>,
}

impl Answer<'_> {
    /// Waits until the pipeline has decided about all events.
    async fn stored(mut self, mut job: FetchRequest) -> FetchRequest {
        let decided = async {
            while let Some((id, outcome)) = self.events.next().await {
                job.record_outcome(id, &outcome);
            }
        };
        // Events without a result are requested again, and are known by then.
        let _ = timeout(REQUEST_TIMEOUT, decided).await;
        job
    }
}

/// Fetches the announced events of one topic.
pub struct AnnouncementFetcher {
    pub state: Arc<TopicState>,
    pub reader: Arc<dyn EventReader>,
    pub ingest: Ingest,
    pub connections: Arc<ConnectionPool>,
    pub trust: Arc<PeerReputation>,
    /// Rebroadcasts fetched events to neighbors that support only gossip.
    pub rebroadcaster: Rebroadcaster,
    /// The largest accepted event, in bytes.
    pub max_event_bytes: usize,
    pub metrics: Arc<Metrics>,
}

impl AnnouncementFetcher {
    /// Fetches events until shutdown or the end of the topic. Asks the neighbor that announced them, then
    /// others, and gives up after a few attempts. A later reconciliation finds what is still missing.
    pub async fn run(self, mut queue: mpsc::Receiver<Announcement>, token: CancellationToken) {
        let mut schedule = Schedule::new(self.metrics.clone());
        let (mut asking, mut storing) = (FuturesUnordered::new(), FuturesUnordered::new());
        // Events being stored whose requests no longer count as in flight.
        let mut early = 0;
        loop {
            let now = Instant::now();
            let neighbors = self.state.neighbors();
            while let Some(job) = schedule.start(&neighbors, now) {
                asking.push(self.attempt(job));
            }
            if schedule.take_overflow() {
                self.state.lagged();
            }
            let wake = schedule.wake(now);
            tokio::select! {
                () = token.cancelled() => return,
                Some((mut job, answer)) = asking.next(), if !asking.is_empty() => {
                    let mut count = answer.events.len();
                    // Rebroadcasting to gossip-only neighbors takes time as well.
                    let waits = answer.bytes > SMALL
                        || early + count > MAX_UNSTORED
                        || self.state.has_gossip_only_neighbor();
                    if waits { count = 0 } else { schedule.answered(&mut job) }
                    early += count;
                    storing.push(answer.stored(job).map(move |job| (job, count)));
                }
                Some((job, count)) = storing.next(), if !storing.is_empty() => {
                    early -= count;
                    schedule.ended(job, Instant::now());
                }
                announcement = queue.recv() => {
                    let Some(Announcement { peer, ids }) = announcement else { return };
                    schedule.add(peer, ids, Instant::now());
                }
                () = sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
    }

    /// Sends one request to one peer for the events that are still missing.
    async fn attempt(&self, mut job: FetchRequest) -> (FetchRequest, Answer<'_>) {
        let mut answer = Answer::default();
        // Look up again for each attempt: events also arrive by gossip and from other peers.
        let topic = self.state.name().clone();
        let missing: HashSet<_> = match self.reader.missing(topic, job.ids().to_vec()).await {
            Ok(missing) => missing.into_iter().collect(),
            Err(error) => {
                tracing::warn!(%error, "cannot look up announced events");
                return (job, answer);
            }
        };
        job.retain(&missing);
        if self.trust.is_banned(&job.peer())
            || !self.state.may_fetch(self.ingest.budgets(), &job.peer())
        {
            job.exclude_peer();
            return (job, answer);
        }
        // Events that a reconciliation is fetching are checked again later.
        let (mut wanted, mut others) = (job.wanted().into_iter(), Vec::new());
        let claim =
            self.state.claims.take(&mut wanted, &mut others, MAX_IDS, CLAIM_TIMEOUT, CLAIM_WAIT);
        let wanted = claim.ids.clone();
        answer = Answer { _claim: Some(claim), ..Answer::default() };
        if wanted.is_empty() {
            return (job, answer);
        }
        match self.fetch(&mut job, wanted, &mut answer).await {
            Ok(()) if answer.bytes == 0 => self.count("not there"),
            Ok(()) => self.count("fetched"),
            Err(error) => {
                if error.is_violation() {
                    job.exclude_peer();
                    self.trust.report_violation(job.peer(), "answer");
                }
                self.count("failed");
                tracing::debug!(peer = %job.peer().fmt_short(), %error, "fetching events failed");
            }
        }
        (job, answer)
    }

    /// Reads one response. Leaves the events that are still in the pipeline in `answer`.
    async fn fetch<'p>(
        &'p self,
        job: &mut FetchRequest,
        wanted: Vec<EventId>,
        answer: &mut Answer<'p>,
    ) -> Result<(), WireError> {
        let peer = job.peer();
        let request = Request { topic: self.state.wire_name().clone(), ids: wanted };
        let send = async {
            let connection = self.connections.connect(peer).await.map_err(io::Error::other)?;
            let bytes = wire::encode_request(&request, None);
            send_request(&self.state, &connection, &bytes).await.map_err(io::Error::other)
        };
        let mut transfer =
            Transfer::start(TRANSFER, &self.trust, peer, &request.ids, self.max_event_bytes, send)
                .await?;
        let end = loop {
            match transfer.advance(|event| Ok(self.submit(event, peer).boxed())).await {
                Ok(Progress::Decided((id, outcome))) => {
                    job.record_outcome(id, &outcome);
                    if outcome.is_over_budget() {
                        break Err(WireError::Io(io::Error::other("over the budget")));
                    }
                }
                Ok(Progress::End(end)) => break Ok(end),
                Err(error) => break Err(error),
            }
        };
        (answer.events, answer.bytes) = (transfer.submissions, transfer.bytes);
        // This peer has discarded them; others may still have them.
        end?.gone.iter().for_each(|(_, id)| job.exclude_peer_for(*id));
        Ok(())
    }

    async fn submit(&self, delivered: Delivered, peer: EndpointId) -> (EventId, Outcome) {
        let origin = Origin::Fetch { topic: self.state.name().clone(), peer: peer_id(&peer) };
        let candidate = delivered.into_candidate(origin, self.ingest.private_topics());
        let (id, event) = (candidate.event.id, &candidate.event);
        let copy = self.rebroadcaster.should_rebroadcast(event).then(|| event.clone());
        let outcome = self.ingest.submit(candidate).await;
        if let Some(event) = copy
            && matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_))
        {
            self.rebroadcaster.send(event.into()).await;
        }
        (id, outcome)
    }

    fn count(&self, cause: &'static str) {
        self.metrics.fetches.get_or_create(&CauseLabels { cause }).inc();
    }
}
