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

/// What a message holds.
#[allow(clippy::large_enum_variant, reason = "there is only one on the stack, and mostly an event")]
enum Content<'a> {
    Event(Delivered),
    Part(Part<'a>),
    Ids(Vec<EventId>),
}

/// A whole event, and the messages that are forwarded if it is accepted.
struct Received {
    delivered: Delivered,
    validations: Vec<ValidationGuard>,
}

/// Why a message is dropped, as a label of the metrics.
type DropCause = &'static str;

impl TopicActor {
    /// Stays in the topic until shutdown, and leaves it then. `found` has the peers to join.
    pub async fn run(self, mut found: mpsc::Receiver<Vec<EndpointId>>, token: CancellationToken) {
        let (subscription, mut unchecked) =
            self.stack.gossip.subscribe(self.id, self.state.clone());
        tracing::info!("topic joined; searching for peers");
        self.state.subscribed();

        let labels = TopicLabels { topic: self.state.name().to_string() };
        let frames_received = self.metrics.frames_received.get_or_create_owned(&labels);
        let announcements =
            PendingAnnouncements::new(self.reader.clone(), self.state.name().clone());
        let mut pending = PendingMessages { announcements, parts: Assembly::default() };
        let mut submissions = FuturesUnordered::new();

        loop {
            let expiry = pending.next_expiry();
            tokio::select! {
                () = token.cancelled() => return,
                Some(peers) = found.recv() => peers.into_iter().for_each(|peer| subscription.join(peer)),
                Some(()) = submissions.next(), if !submissions.is_empty() => {}
                Some(message) = unchecked.recv(), if submissions.len() < MAX_IN_PIPELINE => {
                    frames_received.inc();
                    match self.read(&message, subscription.validation(message.id), &mut pending) {
                        Ok(Some(received)) => submissions.push(self.submit(received, message.from)),
                        Ok(None) => {}
                        Err(cause) => self.count_dropped(message.from, cause),
                    }
                }
                // An announcement is forwarded once this gateway can serve one of its events.
                validations = pending.announcements.stored() => {
                    validations.into_iter().for_each(ValidationGuard::accept);
                }
                () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => pending.expire(),
            }
        }
    }

    /// Returns the event that a message completes, if any.
    ///
    /// # Errors
    /// If the message is dropped. That is no violation, because 0.1.0 gateways forward messages unchecked.
    fn read(
        &self,
        Unchecked { from, content: message, .. }: &Unchecked,
        validation: ValidationGuard,
        pending: &mut PendingMessages,
    ) -> Result<Option<Received>, DropCause> {
        let now = Instant::now();
        if !self.receive_limits.allow(*from, message.len(), now) {
            self.leave_to_reconciliation(validation);
            return Err("over budget");
        }

        let opened = self.seal.as_ref().map(|seal| seal.open(message)).transpose();
        let opened = opened.map_err(|_| "not sealed for this epoch")?;
        let content = Content::decode(opened.as_deref().unwrap_or(message));

        // Before a malformed message is dropped, so that it costs its sender, too.
        if !self.charge(from, content.as_ref().ok(), message.len()) {
            validation.over_budget();
            return Err("budget for strangers");
        }

        match content? {
            Content::Event(delivered) => {
                Ok(Some(Received { delivered, validations: vec![validation] }))
            }
            Content::Part(part) => pending.add_part(part, validation, now),
            Content::Ids(ids) => {
                let announcement = Announcement { peer: *from, ids: ids.clone() };
                if self.announced.try_send(announcement).is_err() {
                    self.leave_to_reconciliation(validation);
                    return Err("too many announcements");
                }
                pending.announcements.add(ids, validation, now);
                Ok(None)
            }
        }
    }

    /// Charges a message to its sender's budget. Returns false if that is used up.
    fn charge(&self, from: &EndpointId, content: Option<&Content<'_>>, bytes: usize) -> bool {
        let budgets = self.ingest.budgets();
        let topic = self.state.name();
        let peer = peer_id(from);
        let is_public = self.seal.is_none();

        match content {
            // The pipeline charges events.
            Some(Content::Event(_)) => true,
            Some(Content::Ids(_)) if !budgets.may_fetch(topic, peer, is_public) => false,
            _ => !is_public || budgets.spend(topic, peer, bytes),
        }
    }

    /// Skips a message that may be valid.
    fn leave_to_reconciliation(&self, validation: ValidationGuard) {
        validation.skip();
        self.state.lagged();
    }

    fn count_dropped(&self, from: EndpointId, cause: DropCause) {
        tracing::trace!(peer = %from.fmt_short(), cause, "gossip message dropped");
        self.metrics.frames_dropped.get_or_create(&CauseLabels { cause }).inc();
    }

    async fn submit(&self, Received { delivered, validations }: Received, from: EndpointId) {
        let topic = self.state.name().clone();
        let peer = peer_id(&from);
        let origin = Origin::Gossip { topic: topic.clone(), peer };
        let candidate = delivered.into_candidate(origin, self.ingest.private_topics());

        // The pipeline calls this when the policy has accepted the event; for a version, only after the commit.
        let validations = Arc::new(Mutex::new(validations));
        let to_forward = validations.clone();
        let forward = Box::new(move || {
            std::mem::take(&mut *to_forward.lock()).into_iter().for_each(ValidationGuard::accept);
        });
        let outcome = self.ingest.submit_and_forward(candidate, forward).await;

        // Refused events use up the budget, too, also those that claim a known author.
        let refused = std::mem::take(&mut *validations.lock());
        if !refused.is_empty()
            && (outcome.is_over_budget()
                || !self.ingest.budgets().may_fetch(&topic, peer, self.seal.is_none()))
        {
            refused.into_iter().for_each(ValidationGuard::over_budget);
        }
    }
}

impl PendingMessages {
    fn next_expiry(&self) -> Option<Instant> {
        self.announcements.next_expiry().into_iter().chain(self.parts.next_expiry()).min()
    }

    fn expire(&mut self) {
        let now = Instant::now();
        self.announcements.expire(now);
        self.parts.expire(now);
    }

    /// Returns the event that this part completes, if any.
    fn add_part(
        &mut self,
        part: Part<'_>,
        validation: ValidationGuard,
        now: Instant,
    ) -> Result<Option<Received>, DropCause> {
        let Some((json, validations)) = self.parts.add(part, validation, now) else {
            return Ok(None);
        };
        let delivered = parse(str::from_utf8(&json).map_err(|_| "not UTF-8")?)?;

        // Other events are announced, so that each gateway fetches them once.
        if delivered.event.class() != Class::Ephemeral {
            return Err("no event");
        }
        Ok(Some(Received { delivered, validations }))
    }
}

impl<'a> Content<'a> {
    fn decode(frame: &'a [u8]) -> Result<Self, DropCause> {
        if let Some(part) = Part::decode(frame) {
            return Ok(Self::Part(part));
        }
        match GossipFrame::decode(frame).map_err(cause)? {
            GossipFrame::Event(json) => parse(json).map(Self::Event),
            GossipFrame::Announce(ids) => Ok(Self::Ids(frame::ids(ids))),
        }
    }
}

fn parse(json: &str) -> Result<Delivered, DropCause> {
    let event = Event::parse(json).map_err(|_| "no event")?;
    Ok(Delivered::new(event, json))
}

const fn cause(error: FrameError) -> DropCause {
    match error {
        FrameError::Empty => "empty",
        FrameError::TooLong => "too long",
        FrameError::Type(_) => "unknown type",
        FrameError::Utf8 => "not UTF-8",
        FrameError::Announcement => "malformed announcement",
    }
}
