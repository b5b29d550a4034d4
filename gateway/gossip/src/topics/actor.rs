//! The task of one joined topic: checks the messages that gossip delivers, and joins the peers that discovery
//! finds. A message is forwarded only if this gateway accepts its event.

use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use iroh_gossip::TopicId;
use nostr_gateway_pipeline::{
    EventReader, Ingest, Origin,
    metrics::{CauseLabels, Metrics, TopicLabels},
    replicas::Delivered,
};
use nostr_gateway_protocol::{
    Event, EventId,
    frame::{self, FrameError, GossipFrame, Part},
    kinds::Class,
    private::seal::Sealer,
};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::state::TopicState;
use crate::{
    broadcast::{
        announcements::PendingAnnouncements, parts::Assembly, receive_limits::ReceiveLimiter,
    },
    fetch::Announcement,
    net::{
        gossip_io::{Unchecked, ValidationGuard},
        stack::StackHandle,
    },
    peer_id,
};

/// Length of the queue of peers to join. What does not fit is dropped: discovery finds them again.
pub const JOIN_QUEUE: usize = 16;
/// How many events of one topic may be in the pipeline at once. Further messages wait in the swarm.
const MAX_IN_PIPELINE: usize = 256;

/// The actor of one topic.
pub struct TopicActor {
    pub id: TopicId,
    pub stack: Arc<StackHandle>,
    pub state: Arc<TopicState>,
    pub ingest: Ingest,
    pub reader: Arc<dyn EventReader>,
    /// Decrypts the frames of a private topic. Other frames are dropped there.
    pub seal: Option<Sealer>,
    /// Announced events to fetch.
    pub announced: mpsc::Sender<Announcement>,
    /// Limits what each neighbor may deliver.
    pub receive_limits: Arc<ReceiveLimiter>,
    pub metrics: Arc<Metrics>,
}

/// Messages that wait for others, or for the store.
struct PendingMessages {
    announcements: PendingAnnouncements<ValidationGuard>,
    parts: Assembly<ValidationGuard>,
}

/// A message other than a whole event.
enum Content<'a> {
    Part(Part<'a>),
    Ids(Vec<EventId>),
}

impl TopicActor {
    /// Stays in the topic until shutdown, and leaves it then. `found` has the peers to join.
    pub async fn run(self, mut found: mpsc::Receiver<Vec<EndpointId>>, token: CancellationToken) {
        let (subscription, mut unchecked) =
            self.stack.gossip.subscribe(self.id, self.state.clone());
        tracing::info!("topic joined; searching for peers");
        self.state.subscribed();
        let labels = TopicLabels { topic: self.state.name().to_string() };
        let received = self.metrics.frames_received.get_or_create_owned(&labels);
        let announcements =
            PendingAnnouncements::new(self.reader.clone(), self.state.name().clone());
        let mut pending = PendingMessages { announcements, parts: Assembly::default() };
        let mut submissions = FuturesUnordered::new();
        loop {
            let expiry = pending
                .announcements
                .next_expiry()
                .into_iter()
                .chain(pending.parts.next_expiry())
                .min();
            tokio::select! {
                () = token.cancelled() => return,
                Some(peers) = found.recv() => peers.into_iter().for_each(|peer| subscription.join(peer)),
                Some(()) = submissions.next(), if !submissions.is_empty() => {}
                Some(message) = unchecked.recv(), if submissions.len() < MAX_IN_PIPELINE => {
                    received.inc();
                    let validation = subscription.validation(message.id);
                    match self.read(&message, validation, &mut pending) {
                        Ok(event) => submissions.extend(event.map(|event| self.submit(event, message.from))),
                        Err(cause) => _ = self.metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc(),
                    }
                }
                validations = pending.announcements.stored() => validations.into_iter().for_each(ValidationGuard::accept),
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {
                    pending.announcements.expire(Instant::now());
                    pending.parts.expire(Instant::now());
                }
            }
        }
    }

    /// Returns the event of a message with the validations that depend on it, or why it is dropped. That is no
    /// violation, because 0.1.0 gateways forward messages unchecked.
    fn read(
        &self,
        Unchecked { from, content, .. }: &Unchecked,
        validation: ValidationGuard,
        pending: &mut PendingMessages,
    ) -> Result<Option<(Delivered, Vec<ValidationGuard>)>, &'static str> {
        let now = Instant::now();
        let missed = |validation: ValidationGuard, cause| {
            validation.skip();
            self.state.lagged();
            cause
        };
        if !self.receive_limits.allow(*from, content.len(), now) {
            return Err(missed(validation, "over budget"));
        }
        let (budgets, is_public) = (self.ingest.budgets(), self.seal.is_none());
        let (topic, peer) = (self.state.name(), peer_id(from));
        let opened = self.seal.as_ref().map(|seal| seal.open(content)).transpose();
        let opened = opened.map_err(|_| "not sealed for this epoch")?;
        let parse = |json: &str| {
            Event::parse(json).map(|event| Delivered::new(event, json)).map_err(|_| "no event")
        };
        let frame = opened.as_deref().unwrap_or(content);
        let read = match Part::decode(frame) {
            Some(part) => Ok(Content::Part(part)),
            None => match GossipFrame::decode(frame).map_err(cause) {
                Ok(GossipFrame::Event(json)) => match parse(json) {
                    // The pipeline charges events.
                    Ok(event) => return Ok(Some((event, vec![validation]))),
                    Err(cause) => Err(cause),
                },
                Ok(GossipFrame::Announce(ids)) => Ok(Content::Ids(frame::ids(ids))),
                Err(cause) => Err(cause),
            },
        };
        let fetches = matches!(read, Ok(Content::Ids(_)));
        if fetches && !budgets.may_fetch(topic, peer, is_public)
            || is_public && !budgets.spend(topic, peer, content.len())
        {
            validation.over_budget();
            return Err("budget for strangers");
        }
        match read? {
            Content::Part(part) => {
                let Some((json, validations)) = pending.parts.add(part, validation, now) else {
                    return Ok(None);
                };
                let delivered = parse(str::from_utf8(&json).map_err(|_| "not UTF-8")?)?;
                // Other events are announced, so that each gateway fetches them once.
                let is_ephemeral = delivered.event.class() == Class::Ephemeral;
                if is_ephemeral { Ok(Some((delivered, validations))) } else { Err("no event") }
            }
            Content::Ids(ids) => {
                if self.announced.try_send(Announcement { peer: *from, ids: ids.clone() }).is_err()
                {
                    return Err(missed(validation, "too many announcements"));
                }
                pending.announcements.add(ids, validation, now);
                Ok(None)
            }
        }
    }

    async fn submit(
        &self,
        (delivered, validations): (Delivered, Vec<ValidationGuard>),
        peer: EndpointId,
    ) {
        let topic = self.state.name().clone();
        let peer = peer_id(&peer);
        let origin = Origin::Gossip { topic: topic.clone(), peer };
        let validations = Arc::new(Mutex::new(validations));
        let to_forward = validations.clone();
        let forward = Box::new(move || {
            std::mem::take(&mut *to_forward.lock()).into_iter().for_each(ValidationGuard::accept);
        });
        let candidate = delivered.into_candidate(origin, self.ingest.private_topics());
        let outcome = self.ingest.submit_and_forward(candidate, forward).await;
        let refused = std::mem::take(&mut *validations.lock());
        // Refused events use up the budget, too, also those that claim a known author.
        if !refused.is_empty()
            && (outcome.is_over_budget()
                || !self.ingest.budgets().may_fetch(&topic, peer, self.seal.is_none()))
        {
            refused.into_iter().for_each(ValidationGuard::over_budget);
        }
    }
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
