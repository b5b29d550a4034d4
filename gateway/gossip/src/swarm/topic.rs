//! The swarm of one topic. The library's state machine forwards whatever it is given, so it gets a message
//! only after the gateway has accepted it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use iroh::EndpointId;
use iroh_gossip::proto::{
    Command, Event, PeerData,
    topic::{InEvent, Message, OutEvent, State, Timer},
};
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::{
    overlay,
    throttle::{Action, Throttle},
    wire::{self, Broadcast, MAX_FRAME, Membership, MessageId},
};
use crate::discovery::rounds::LOW_NEIGHBORS;

/// Messages that wait for a decision: in total, of one neighbor, and of all other peers together.
pub const MAX_PENDING: usize = 4_096;
const MAX_PENDING_OF_NEIGHBOR: usize = 2_048;
const MAX_PENDING_OF_OTHERS: usize = 64;
/// Beyond this total, a neighbor gets no more places than the other peers, so that some stay free for each.
const MAX_PENDING_SHARED: usize = 3_072;
/// Decisions are remembered for as long as the library remembers messages.
const DECISION_LIFETIME: Duration = Duration::from_secs(90);
const MAX_DECISIONS: usize = 65_536;
/// Unknown messages that a neighbor may announce per second, and at once. Each costs a timer.
const MAX_ANNOUNCED_PER_S: f64 = 2_000.0;
/// Joins whose answer is awaited.
const MAX_JOINING: usize = 64;

#[derive(Debug)]
pub enum TopicEvent {
    /// Also when a neighbor joins again, because it may have restarted.
    NeighborUp(EndpointId),
    NeighborDown(EndpointId),
    /// A new message waits for a decision.
    Check {
        id: MessageId,
        from: EndpointId,
        content: Bytes,
    },
    /// Messages were lost: too many waited, or one of a neighbor's connections broke.
    Lagged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageValidation {
    Accept,
    Refuse,
    /// It was not checked, so another copy may still be accepted.
    Skip,
    /// The same, because its neighbor has used up its budget.
    OverBudget,
}

pub(super) enum Step {
    /// With whether it is the last message to that peer.
    Send(EndpointId, Vec<u8>, bool),
    Timer(Instant, Timer<EndpointId>),
    /// The timer of the next announcements; see [`Swarm::next_announcements`].
    Announce(Timer<EndpointId>),
    Event(TopicEvent),
    DropPeer(EndpointId),
    Addresses(EndpointId, PeerData),
}

pub(super) struct Swarm {
    state: State<EndpointId, StdRng>,
    neighbors: BTreeMap<EndpointId, Neighbor>,
    /// Peers that have not answered a join, oldest first.
    joining: VecDeque<EndpointId>,
    /// Peers that have not answered a request to become a neighbor. Each takes a place until it is forgotten.
    asked: BTreeSet<EndpointId>,
    pending: HashMap<MessageId, Pending>,
    /// By neighbor; `None` for all other peers.
    pending_counts: HashMap<Option<EndpointId>, usize>,
    /// Whether each recent message was accepted.
    decisions: HashMap<MessageId, bool>,
    decided_at: VecDeque<(Instant, MessageId)>,
    /// Accepted messages per second, and when that was last updated.
    rate: (f64, Instant),
    /// When the last batch of announcements was due.
    announced_at: Option<Instant>,
    tidied_at: Instant,
    throttle: Throttle,
}

struct Neighbor {
    since: Instant,
    announced: LeakyBucket,
}

struct Pending {
    message: Message<EndpointId>,
    size: usize,
    from: EndpointId,
    counted_for: Option<EndpointId>,
    /// Neighbors whose copies prune their links once the message is accepted.
    copies: Vec<EndpointId>,
}

impl Swarm {
    pub fn new(me: EndpointId, addresses: PeerData, random: StdRng, now: Instant) -> Self {
        Self {
            state: State::with_rng(me, Some(addresses), overlay::config(), random),
            neighbors: BTreeMap::new(),
            joining: VecDeque::new(),
            asked: BTreeSet::new(),
            pending: HashMap::new(),
            pending_counts: HashMap::new(),
            decisions: HashMap::new(),
            decided_at: VecDeque::new(),
            rate: (0.0, now),
            announced_at: None,
            tidied_at: now,
            throttle: Throttle::default(),
        }
    }

    /// Since when a peer is a neighbor.
    pub fn since(&self, peer: &EndpointId) -> Option<Instant> {
        self.neighbors.get(peer).map(|neighbor| neighbor.since)
    }

    pub fn is_joining(&self, peer: &EndpointId) -> bool {
        self.joining.contains(peer) && !self.neighbors.contains_key(peer)
    }

    pub fn has_asked(&self, peer: &EndpointId) -> bool {
        self.asked.contains(peer)
    }

    pub fn has_few_neighbors(&self) -> bool {
        self.neighbors.len() < LOW_NEIGHBORS
    }

    /// When the next announcements are due. A neighbor may request a whole batch at once, which overflows the
    /// buffers of other programs. So there are batches only if all neighbors run this code.
    pub fn next_announcements(
        &mut self,
        runs_this_code: impl Fn(&EndpointId) -> bool,
        now: Instant,
    ) -> Instant {
        let last_batch = self.announced_at.filter(|_| self.neighbors.keys().all(runs_this_code));
        let next_batch = last_batch.map_or(now, |at| at + overlay::ANNOUNCE_INTERVAL);
        *self.announced_at.insert(next_batch.max(now + overlay::ANNOUNCE_DELAY))
    }

    pub fn receive(&mut self, from: EndpointId, bytes: &[u8], now: Instant, steps: &mut Vec<Step>) {
        match self.throttle.receive(&from, bytes, now) {
            Action::Handle => {}
            Action::Ignore => return,
            // The state machine does not learn of it, and so keeps sending to the peer.
            Action::Prune => return steps.push(Step::Send(from, wire::PRUNE.to_vec(), false)),
            Action::DropPeer => return steps.push(Step::DropPeer(from)),
        }
        let mut filtered = None;
        match postcard::from_bytes(bytes) {
            Err(_) => return self.throttle.unchecked(from, bytes.len(), now),
            // The state machine does not answer a peer that it has answered before, until it forgets it.
            Ok(wire::Message::Membership(Membership::Join)) if Self::parse(bytes).is_some() => {
                self.neighbors.remove(&from);
                self.handle(InEvent::PeerDisconnected(from), now, steps);
            }
            // They make us dial.
            Ok(wire::Message::Membership(Membership::ForwardJoin | Membership::Shuffle))
                if !self.neighbors.contains_key(&from) =>
            {
                return;
            }
            Ok(wire::Message::Membership(
                Membership::ForwardJoin | Membership::Shuffle | Membership::ShuffleReply,
            )) if !self.throttle.allow_introduction(from, now) => {
                return self.throttle.unchecked(from, bytes.len(), now);
            }
            Ok(wire::Message::Membership(_)) => {}
            Ok(wire::Message::Broadcast(Broadcast::Gossip { id, content, scope })) => {
                // A copy for neighbors only would keep the others from being forwarded.
                let scope = scope.for_swarm();
                let gossip = wire::Message::Broadcast(Broadcast::Gossip { id, content, scope });
                let bytes = filtered.insert(postcard::to_vec(&gossip).unwrap_or_default());
                match self.decisions.get(&id) {
                    None => return self.add_pending(from, id, content, bytes, now, steps),
                    Some(true) if self.prunes(&from, &id, now) => {}
                    Some(_) => return,
                }
            }
            // The state machine would take its sender into the tree.
            Ok(wire::Message::Broadcast(_)) if !self.neighbors.contains_key(&from) => return,
            Ok(wire::Message::Broadcast(Broadcast::IHave(mut ids))) => {
                ids.retain(|(id, _)| {
                    !self.decisions.contains_key(id) && !self.pending.contains_key(id)
                });
                let Some(Neighbor { announced, .. }) = self.neighbors.get_mut(&from) else {
                    return;
                };
                let level = announced.drain(MAX_ANNOUNCED_PER_S, now) + ids.len() as f64;
                if ids.is_empty() || level > MAX_ANNOUNCED_PER_S {
                    return;
                }
                announced.level = level;
                filtered = postcard::to_vec(&wire::Message::Broadcast(Broadcast::IHave(ids))).ok();
            }
            Ok(wire::Message::Broadcast(_)) => {}
        }
        if let Some(message) = Self::parse(filtered.as_deref().unwrap_or(bytes)) {
            self.handle(InEvent::RecvMessage(from, message), now, steps);
        }
    }

    fn parse(bytes: &[u8]) -> Option<Message<EndpointId>> {
        postcard::from_bytes(bytes).ok()
    }

    fn add_pending(
        &mut self,
        from: EndpointId,
        id: MessageId,
        content: &[u8],
        bytes: &[u8],
        now: Instant,
        steps: &mut Vec<Step>,
    ) {
        let prunes = self.prunes(&from, &id, now);
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.copies.extend((prunes && !pending.copies.contains(&from)).then_some(from));
            return;
        }
        // Otherwise a refusal of this content would keep out the real message.
        let Some(message) = Self::parse(bytes).filter(|_| wire::message_id(content) == id) else {
            return self.throttle.unchecked(from, bytes.len(), now);
        };
        let counted_for = self.neighbors.contains_key(&from).then_some(from);
        let has_room = counted_for.is_some() && self.pending.len() < MAX_PENDING_SHARED;
        let max = if has_room { MAX_PENDING_OF_NEIGHBOR } else { MAX_PENDING_OF_OTHERS };
        if self.pending.len() >= MAX_PENDING || self.pending_counts.get(&counted_for) >= Some(&max)
        {
            self.throttle.unchecked(from, bytes.len(), now);
            return steps.push(Step::Event(TopicEvent::Lagged));
        }
        *self.pending_counts.entry(counted_for).or_default() += 1;
        self.pending.insert(
            id,
            Pending { message, size: bytes.len(), from, counted_for, copies: Vec::new() },
        );
        steps.push(Step::Event(TopicEvent::Check {
            id,
            from,
            content: Bytes::copy_from_slice(content),
        }));
    }

    pub fn decide(
        &mut self,
        id: MessageId,
        decision: MessageValidation,
        now: Instant,
        steps: &mut Vec<Step>,
    ) {
        let Some(Pending { message, size, from, counted_for, mut copies }) =
            self.pending.remove(&id)
        else {
            return;
        };
        if let Some(count) = self.pending_counts.remove(&counted_for).filter(|count| *count > 1) {
            self.pending_counts.insert(counted_for, count - 1);
        }
        match decision {
            MessageValidation::OverBudget => self.throttle.over_budget(from, size, now),
            MessageValidation::Skip => self.throttle.unchecked(from, size, now),
            MessageValidation::Accept | MessageValidation::Refuse => {}
        }
        // This gateway may have sent the same content during the check.
        if matches!(decision, MessageValidation::Skip | MessageValidation::OverBudget)
            || self.decisions.contains_key(&id)
        {
            return;
        }
        let is_accepted = decision == MessageValidation::Accept;
        self.remember(id, is_accepted, now);
        if is_accepted {
            copies.retain(|peer| self.neighbors.contains_key(peer));
            for sender in [from].into_iter().chain(copies) {
                self.handle(InEvent::RecvMessage(sender, message.clone()), now, steps);
            }
        }
    }

    pub fn remember(&mut self, id: MessageId, is_accepted: bool, now: Instant) {
        if self.decisions.insert(id, is_accepted).is_none() {
            self.decided_at.push_back((now, id));
        }
        if is_accepted {
            self.rate = (self.rate(now) + 1.0 / overlay::RATE_WINDOW_S, now);
        }
        self.forget(now);
    }

    fn forget(&mut self, now: Instant) {
        let is_full = self.decided_at.len() > MAX_DECISIONS;
        let expired = self.decided_at.partition_point(|(at, _)| *at + DECISION_LIFETIME <= now);
        for (_, id) in self.decided_at.drain(..expired.max(is_full.into())) {
            self.decisions.remove(&id);
        }
    }

    fn rate(&self, now: Instant) -> f64 {
        self.rate.0 * (-(now - self.rate.1).as_secs_f64() / overlay::RATE_WINDOW_S).exp()
    }

    /// Whether a second copy of this message prunes the link that it came by. Messages of several publishers
    /// that overlap would prune different links, and cut the tree. So all gateways let the same few do it.
    fn prunes(&self, from: &EndpointId, id: &MessageId, now: Instant) -> bool {
        let draw = f64::from(u16::from_be_bytes([id[0], id[1]])) / 65_536.0;
        self.neighbors.contains_key(from) && draw * self.rate(now) < overlay::PRUNING_MESSAGES_PER_S
    }

    pub fn handle(&mut self, event: InEvent<EndpointId>, now: Instant, steps: &mut Vec<Step>) {
        let was_disconnect = matches!(event, InEvent::PeerDisconnected(_));
        if let InEvent::PeerDisconnected(peer) = &event {
            self.asked.remove(peer);
        }
        let mut to_forget = Vec::new();
        if let InEvent::Command(Command::Join(peers)) = &event {
            self.joining.retain(|peer| !peers.contains(peer));
            self.joining.extend(peers);
            self.joining.drain(..self.joining.len().saturating_sub(MAX_JOINING));
        }
        if now >= self.tidied_at + DECISION_LIFETIME / 10 {
            self.tidied_at = now;
            self.forget(now);
            // The state machine drops announcements that led to nothing only when it forgets a peer.
            to_forget.push(*self.state.endpoint());
        }
        for out in self.state.handle(event, now) {
            match out {
                OutEvent::SendMessage(peer, message) => {
                    let bytes =
                        postcard::to_vec(&message).ok().filter(|bytes| bytes.len() < MAX_FRAME);
                    // For ids from before the throttle. It would undo the `Prune`.
                    if bytes.as_ref().is_some_and(|bytes| bytes.starts_with(&wire::GRAFT))
                        && self.throttle.is_throttled(&peer, now)
                    {
                        continue;
                    }
                    if bytes.as_deref().and_then(wire::membership) == Some(Membership::Neighbor)
                        && !self.neighbors.contains_key(&peer)
                    {
                        self.asked.insert(peer);
                    }
                    steps.extend(
                        bytes.map(|bytes| Step::Send(peer, bytes, message.is_disconnect())),
                    );
                }
                OutEvent::EmitEvent(Event::NeighborUp(peer)) => {
                    self.joining.retain(|other| *other != peer);
                    self.asked.remove(&peer);
                    self.neighbors
                        .insert(peer, Neighbor { since: now, announced: LeakyBucket::new(now) });
                    steps.push(Step::Event(TopicEvent::NeighborUp(peer)));
                }
                OutEvent::EmitEvent(Event::NeighborDown(peer))
                    if self.neighbors.remove(&peer).is_some() =>
                {
                    steps.push(Step::Event(TopicEvent::NeighborDown(peer)));
                    // It expects the connection to close now, which other topics may still use.
                    to_forget.extend((!was_disconnect).then_some(peer));
                }
                OutEvent::ScheduleTimer(delay, timer) if delay == overlay::ANNOUNCE_DELAY => {
                    steps.push(Step::Announce(timer));
                }
                OutEvent::ScheduleTimer(delay, timer) => {
                    steps.push(Step::Timer(now + delay, timer))
                }
                OutEvent::PeerData(peer, addresses) => steps.push(Step::Addresses(peer, addresses)),
                OutEvent::EmitEvent(_) | OutEvent::DisconnectPeer(_) => {}
            }
        }
        for peer in to_forget {
            self.handle(InEvent::PeerDisconnected(peer), now, steps);
        }
    }
}
