//! The task of one joined topic: receives and sends gossip, and joins the peers that discovery finds.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use iroh_gossip::{
    TopicId,
    api::{ApiError, Event as GossipEvent, GossipReceiver, GossipSender, Message},
    net::Gossip,
};
use nostr_gateway_pipeline::{
    Candidate, Ingest, Origin, Target,
    metrics::{CauseLabels, Metrics, TopicLabels},
};
use nostr_gateway_protocol::{
    Event,
    frame::{self, FrameError, GossipFrame},
    private::seal::Sealer,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::state::TopicState;
use crate::{
    broadcast::{
        receive_limits::{ReceiveLimiter, ResyncThrottle},
        sender::SendError,
    },
    discovery::join_retry::{Joiner, Unanswered},
    fetch::Announcement,
    net::{health::StackHealth, stack::StackHandle},
    peer_id,
    private::TopicOutput,
};

/// Length of the queue of peers to join. What does not fit is dropped: discovery finds them again.
pub const JOIN_QUEUE: usize = 16;
/// How many events of one topic may be in the pipeline at once. Beyond that we stop reading, and gossip
/// reports missed messages by `Lagged`.
const MAX_IN_PIPELINE: usize = 256;

/// Timeout of calls to iroh-gossip.
const GOSSIP_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before a failed topic is joined again.
const REJOIN_DELAY: Duration = Duration::from_secs(1);

/// Time after a new subscription in which gossip reports all neighbors.
const NEIGHBOR_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The actor of one topic.
pub struct TopicActor {
    /// Our own endpoint id.
    pub me: EndpointId,
    pub id: TopicId,
    pub stack: Arc<StackHandle>,
    pub state: Arc<TopicState>,
    pub ingest: Ingest,
    pub topic_output: TopicOutput,
    /// Decrypts the frames of a private topic. Other frames are dropped there.
    pub seal: Option<Sealer>,
    /// Endpoints that discovery found.
    pub join: mpsc::Receiver<Vec<EndpointId>>,
    /// Unanswered joins to retry.
    pub join_retries: mpsc::Sender<Unanswered>,
    /// Announced events to fetch.
    pub announced: mpsc::Sender<Announcement>,
    /// Limits what each neighbor may deliver.
    pub budgets: Arc<ReceiveLimiter>,
    pub health: Arc<StackHealth>,
    pub metrics: Arc<Metrics>,
}

impl TopicActor {
    /// Stays in the topic until shutdown, and leaves it then.
    pub async fn run(mut self, token: CancellationToken) {
        let stack = self.stack.clone();
        let mut stacks = stack.subscribe();
        while !token.is_cancelled() {
            let gossip = stacks.borrow_and_update().gossip.clone();
            match subscribe(&gossip, self.id).await {
                Ok((sender, receiver)) => {
                    tracing::info!("topic joined; searching for peers");
                    self.state.subscribed(true);
                    self.health.subscribed();
                    let reader = GossipReader {
                        id: self.id,
                        gossip: &gossip,
                        seal: self.seal.as_ref(),
                        state: &self.state,
                        ingest: &self.ingest,
                        announced: &self.announced,
                        budgets: &self.budgets,
                        metrics: &self.metrics,
                    };
                    let joiner = Joiner {
                        me: self.me,
                        topic: self.id,
                        stack: &stack,
                        sender: &sender,
                        state: &self.state,
                        retries: &self.join_retries,
                    };
                    tokio::select! {
                        () = token.cancelled() => return,
                        () = reader.read(receiver) => {
                            tracing::warn!("gossip subscription ended; rejoining");
                        }
                        ended = self.topic_output.run(&sender) => if ended == SendError::Wedged {
                            self.health.send_timed_out();
                        },
                        _ = stacks.changed() => {}
                        never = joiner.run(&mut self.join) => match never {},
                    }
                    self.topic_output.detach();
                    self.state.subscribed(false);
                    self.state.reset([]);
                }
                Err(error) => {
                    self.health.subscribe_failed();
                    self.state.failed(&error);
                    tracing::warn!(error, "cannot join the gossip topic; retrying");
                }
            }
            token.run_until_cancelled(sleep(REJOIN_DELAY)).await;
        }
    }
}

pub(crate) async fn subscribe(
    gossip: &Gossip,
    id: TopicId,
) -> Result<(GossipSender, GossipReceiver), String> {
    match timeout(GOSSIP_CALL_TIMEOUT, gossip.subscribe(id, Vec::new())).await {
        Ok(Ok(topic)) => Ok(topic.split()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("gossip did not answer for {GOSSIP_CALL_TIMEOUT:?}")),
    }
}

/// The receiving side during one subscription.
struct GossipReader<'a> {
    id: TopicId,
    gossip: &'a Gossip,
    seal: Option<&'a Sealer>,
    state: &'a TopicState,
    ingest: &'a Ingest,
    announced: &'a mpsc::Sender<Announcement>,
    budgets: &'a ReceiveLimiter,
    metrics: &'a Metrics,
}

impl GossipReader<'_> {
    /// Reads until gossip closes the topic.
    async fn read(&self, mut receiver: GossipReceiver) {
        let labels = TopicLabels { topic: self.state.name().to_string() };
        let received = self.metrics.frames_received.get_or_create_owned(&labels);
        let mut submissions = FuturesUnordered::new();
        let mut missed = ResyncThrottle::default();
        // A second subscription, and when it has received all neighbors; see `Step::Lagged`.
        let mut second: Option<(GossipReceiver, Instant)> = None;
        loop {
            tokio::select! {
                Some(_) = submissions.next(), if !submissions.is_empty() => {}
                event = receiver.next(), if submissions.len() < MAX_IN_PIPELINE => {
                    match self.event(event) {
                        Step::Nothing => {}
                        Step::Frame(message) => {
                            received.inc();
                            let (peer, length) = (message.delivered_from, message.content.len());
                            let now = Instant::now();
                            if !self.budgets.allow(peer, length, now) {
                                self.dropped("over budget");
                                if missed.is_due(now) {
                                    self.state.lagged();
                                }
                            } else if let Some(candidate) = self.candidate(&message) {
                                submissions.push(self.ingest.submit(candidate));
                            }
                        }
                        Step::Lagged => {
                            self.dropped("lagged");
                            self.state.lagged();
                            // The missed messages may include changes of neighbors. A second subscription
                            // reports all neighbors, while the first still has messages to read. A second one
                            // that is still open also receives the latest changes.
                            if second.is_none() {
                                second = self.resubscribe().await;
                            }
                        }
                        Step::End => return,
                    }
                }
                done = collect_neighbors(&mut second) => {
                    match done {
                        Some(neighbors) => {
                            self.state.reset(neighbors);
                            second = None;
                        }
                        // The second subscription missed messages, too.
                        None => second = self.resubscribe().await,
                    }
                }
            }
        }
    }

    async fn resubscribe(&self) -> Option<(GossipReceiver, Instant)> {
        match subscribe(self.gossip, self.id).await {
            Ok((_, receiver)) => Some((receiver, Instant::now() + NEIGHBOR_LIST_TIMEOUT)),
            Err(error) => {
                tracing::warn!(error, "cannot resubscribe");
                None
            }
        }
    }

    fn event(&self, event: Option<Result<GossipEvent, ApiError>>) -> Step {
        match event {
            Some(Ok(GossipEvent::Received(message))) => return Step::Frame(message),
            Some(Ok(GossipEvent::NeighborUp(peer))) => self.state.up(peer),
            Some(Ok(GossipEvent::NeighborDown(peer))) => self.state.down(peer),
            Some(Ok(GossipEvent::Lagged)) => return Step::Lagged,
            Some(Err(_)) | None => return Step::End,
        }
        Step::Nothing
    }

    /// Parses a message. Invalid ones are only counted, because gossip forwards messages before they are
    /// verified, so that the neighbor is not at fault.
    fn candidate(&self, message: &Message) -> Option<Candidate> {
        let peer = message.delivered_from;
        let opened = match self.seal {
            None => None,
            Some(seal) => match seal.open(&message.content) {
                Ok(frame) => Some(frame),
                Err(_) => {
                    self.dropped("not sealed for this epoch");
                    return None;
                }
            },
        };
        match GossipFrame::decode(opened.as_deref().unwrap_or(&message.content)) {
            Ok(GossipFrame::Event(json)) => match Event::parse(json) {
                Ok(event) => {
                    let topic = self.state.name().clone();
                    let target = Target::Topics(vec![topic.clone()]);
                    let origin = Origin::Gossip { topic, peer: peer_id(&peer) };
                    return Some(Candidate { event, origin, target });
                }
                Err(_) => self.dropped("no event"),
            },
            Ok(GossipFrame::Announce(ids)) => {
                let announcement = Announcement { peer, ids: frame::ids(ids) };
                if self.announced.try_send(announcement).is_err() {
                    self.dropped("too many announcements");
                }
            }
            Err(error) => self.dropped(cause(error)),
        }
        None
    }

    fn dropped(&self, cause: &'static str) {
        self.metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc();
    }
}

/// Waits until the second subscription has received all neighbors, and returns them; `None` when it missed
/// messages. Never returns without a second subscription. Cancel safe.
pub(crate) async fn collect_neighbors(
    second: &mut Option<(GossipReceiver, Instant)>,
) -> Option<Vec<EndpointId>> {
    let Some((receiver, settled)) = second else { return std::future::pending().await };
    loop {
        tokio::select! {
            biased;
            event = receiver.next() => match event {
                // Messages also arrive over the first subscription.
                Some(Ok(GossipEvent::Lagged)) | Some(Err(_)) | None => return None,
                Some(Ok(_)) => {}
            },
            () = sleep_until(*settled) => return Some(receiver.neighbors().collect()),
        }
    }
}

enum Step {
    Nothing,
    Frame(Message),
    Lagged,
    End,
}

const fn cause(error: FrameError) -> &'static str {
    match error {
        FrameError::Empty => "empty",
        FrameError::TooLong => "too long",
        FrameError::Type(_) => "unknown type",
        FrameError::Utf8 => "not UTF-8",
        FrameError::Announcement => "malformed announcement",
    }
}
