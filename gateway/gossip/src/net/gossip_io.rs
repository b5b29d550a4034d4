//! Connects the swarms with the network and the clock.
//!
//! Every task changes the swarms under one lock, and nothing waits while it is held. Each connection has its
//! own task and a bounded queue, so no peer can delay another.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt;
use iroh::{
    Endpoint, EndpointAddr, EndpointId, Watcher as _, address_lookup::memory::MemoryLookup,
    endpoint::Connection,
};
use iroh_gossip::TopicId;
use nostr_gateway_pipeline::metrics::Metrics;
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Span;

use super::{
    connection_limits::CLOSE_TOO_MANY, connection_tracker::ConnectionTracker, dial::dial,
    duplicate_identity::DuplicateIdentity, endpoint, gossip_connection,
};
use crate::{
    fetch::SyncServer,
    swarm::{
        ConnectionId, MAX_PENDING, MessageValidation, Outbound, Output, Swarms, TopicEvent, wire,
    },
    topics::state::TopicState,
};

/// Includes the lookup of the peer's address.
const DIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Bytes that wait for one connection, beyond what QUIC buffers.
const MAX_QUEUED_BYTES: usize = 2 << 20;
/// Peers whose addresses other peers have told us.
const MAX_ADDRESSES: usize = 4_096;
/// Time for the last messages to leave before the endpoint closes.
const FLUSH_DELAY: Duration = Duration::from_millis(50);

pub struct GossipIo {
    inner: Mutex<Inner>,
    endpoint: Endpoint,
    pub(super) tracker: ConnectionTracker,
    pub duplicate_identity: DuplicateIdentity,
    addresses: MemoryLookup,
    /// Wakes [`Self::run`] for an earlier timer, a dial or a connection.
    wake: Notify,
    metrics: Arc<Metrics>,
}

struct Inner {
    swarms: Swarms,
    subscribers: HashMap<TopicId, Subscriber>,
    links: HashMap<ConnectionId, Link>,
    /// Dropping an entry cancels the dials of that peer.
    dials: HashMap<EndpointId, (CancellationToken, DropGuard)>,
    /// Tasks for [`GossipIo::run`] to start.
    to_dial: Vec<(EndpointId, CancellationToken)>,
    to_serve: Vec<(ConnectionId, Connection)>,
    /// The peers in `addresses`, oldest first.
    learned: VecDeque<EndpointId>,
    /// When [`GossipIo::run`] wakes up by itself.
    sleeps_until: Option<Instant>,
}

struct Subscriber {
    state: Arc<TopicState>,
    unchecked: mpsc::Sender<Unchecked>,
    span: Span,
}

struct Link {
    connection: Connection,
    queue: Vec<Outbound>,
    queued_bytes: usize,
    announced: Announced,
    wake: Arc<Notify>,
}

/// The newer request types that a peer serves. Earlier versions count them as violations.
#[derive(Clone, Copy, Default)]
pub struct Announced {
    /// Updates, context and comparisons.
    pub updates: bool,
    pub neighbors: bool,
}

/// A message that must be answered by [`Subscription::validation`].
pub struct Unchecked {
    pub id: wire::MessageId,
    pub from: EndpointId,
    pub content: Bytes,
}

impl GossipIo {
    pub fn new(endpoint: Endpoint, tracker: ConnectionTracker, metrics: Arc<Metrics>) -> Arc<Self> {
        let addresses = MemoryLookup::with_provenance("gossip");
        endpoint::add_hints(&endpoint, addresses.clone());
        let mut swarms = Swarms::new(endpoint.id(), rand::random());
        swarms.set_addresses(wire::encode_addresses(&endpoint.addr()), Instant::now());
        let (subscribers, links, dials, to_dial, to_serve, learned) = Default::default();
        let inner = Inner {
            swarms,
            subscribers,
            links,
            dials,
            to_dial,
            to_serve,
            learned,
            sleeps_until: None,
        };
        Arc::new(Self {
            inner: Mutex::new(inner),
            duplicate_identity: DuplicateIdentity::new(endpoint.secret_key().clone()),
            endpoint,
            tracker,
            addresses,
            wake: Notify::new(),
            metrics,
        })
    }

    /// Runs the timers, and starts the tasks of dials and connections, until `tasks` are stopped.
    pub async fn run(self: Arc<Self>, server: SyncServer, tasks: Tasks) {
        let mut own_addresses = self.endpoint.watch_addr().stream();
        loop {
            self.change(Swarms::run_timers);
            let (to_dial, to_serve, next) = {
                let inner = &mut *self.inner.lock();
                inner.sleeps_until = inner.swarms.next_timer();
                (
                    std::mem::take(&mut inner.to_dial),
                    std::mem::take(&mut inner.to_serve),
                    inner.sleeps_until,
                )
            };
            for (peer, cancelled) in to_dial {
                let (io, token) = (self.clone(), tasks.token().clone());
                tasks.spawn("gossip dial", async move {
                    let dial = cancelled.run_until_cancelled(io.connect(peer, DIAL_TIMEOUT));
                    if token.run_until_cancelled(dial).await == Some(Some(false)) {
                        io.change(|swarms, now| swarms.dial_failed(peer, now));
                    }
                });
            }
            for (id, connection) in to_serve {
                let (io, server, token) = (self.clone(), server.clone(), tasks.token().clone());
                tasks.spawn("gossip connection", async move {
                    token
                        .run_until_cancelled(gossip_connection::serve(
                            &io,
                            id,
                            &connection,
                            &server,
                        ))
                        .await;
                });
            }
            tokio::select! {
                () = tasks.token().cancelled() => return,
                () = self.wake.notified() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
                Some(address) = own_addresses.next() => {
                    self.change(|swarms, now| swarms.set_addresses(wire::encode_addresses(&address), now));
                }
            }
        }
    }

    /// Opens a gossip connection. Returns whether the peer was reached in time.
    pub async fn connect(&self, peer: EndpointId, limit: Duration) -> bool {
        let dialed =
            timeout(limit, dial(&self.endpoint, &self.tracker, peer, iroh_gossip::ALPN)).await;
        dialed.ok().and_then(Result::ok).map(|connection| self.add(connection)).is_some()
    }

    /// Takes over a gossip connection, whichever side has opened it.
    pub fn add(&self, connection: Connection) {
        let (inner, peer) = (&mut *self.inner.lock(), connection.remote_id());
        let Some(id) = inner.swarms.connected(peer, connection.side().is_client(), Instant::now())
        else {
            tracing::debug!(peer = %peer.fmt_short(), "too many gossip connections");
            return connection.close(CLOSE_TOO_MANY, b"busy");
        };
        // The peer may be using our own dial already, so only a dial that succeeds cancels the others.
        if let Some((_, guard)) = inner.dials.remove(&peer)
            && connection.side().is_server()
        {
            guard.disarm();
        }
        inner.to_serve.push((id, connection.clone()));
        inner.links.insert(
            id,
            Link {
                connection,
                queue: Vec::new(),
                queued_bytes: 0,
                announced: Announced::default(),
                wake: Arc::default(),
            },
        );
        self.wake.notify_one();
        self.carry_out(inner);
    }

    /// Joins a swarm, until the subscription is dropped. `state` gets its neighbors.
    pub fn subscribe(
        self: &Arc<Self>,
        topic: TopicId,
        state: Arc<TopicState>,
    ) -> (Subscription, mpsc::Receiver<Unchecked>) {
        let (unchecked, receiver) = mpsc::channel(MAX_PENDING);
        let subscriber = Subscriber { state: state.clone(), unchecked, span: Span::current() };
        let inner = &mut *self.inner.lock();
        inner.swarms.subscribe(topic, Instant::now());
        self.carry_out(inner);
        inner.subscribers.insert(topic, subscriber);
        (Subscription { io: self.clone(), topic, state }, receiver)
    }

    pub fn broadcast(&self, topic: TopicId, content: Bytes) {
        self.change(|swarms, now| swarms.broadcast(topic, content, now));
    }

    /// The gossip connection with a peer, if it serves requests there.
    pub fn shared_connection(&self, peer: &EndpointId) -> Option<Connection> {
        let inner = self.inner.lock();
        let link = inner.links.get(&inner.swarms.shared_connection(peer, Instant::now())?)?;
        Some(link.connection.clone()).filter(|connection| connection.close_reason().is_none())
    }

    pub(super) fn record_announced(&self, id: ConnectionId, change: fn(&mut Announced)) {
        self.inner.lock().links.entry(id).and_modify(|link| change(&mut link.announced));
    }

    /// What a peer has announced on its shared connection.
    pub fn announced(&self, peer: &EndpointId) -> Announced {
        let inner = self.inner.lock();
        let id = inner.swarms.shared_connection(peer, Instant::now());
        id.and_then(|id| inner.links.get(&id)).map(|link| link.announced).unwrap_or_default()
    }

    /// Closes the connections that gossip does not need any more, unless requests use them.
    pub fn close_unused(&self, is_quiet: impl Fn(&Connection) -> bool) {
        let (inner, now) = (&mut *self.inner.lock(), Instant::now());
        for (id, Link { connection, .. }) in &inner.links {
            if inner.swarms.is_unused(*id, now) && is_quiet(connection) {
                inner.swarms.closed(*id, false, now);
                connection.close(0_u32.into(), b"not used");
            }
        }
        self.carry_out(inner);
    }

    /// The addresses of a peer: those from gossip, and those of its connections.
    pub fn address_of(&self, peer: EndpointId) -> EndpointAddr {
        let learned = self.addresses.get_endpoint_info(peer).map(EndpointAddr::from);
        learned.unwrap_or_else(|| EndpointAddr::new(peer)).with_addrs(self.tracker.addresses(&peer))
    }

    /// Gives the messages of topics that were left the time to reach their neighbors.
    pub async fn flush(&self) {
        if !self.inner.lock().links.is_empty() {
            sleep(FLUSH_DELAY).await;
        }
    }

    /// Waits for the messages to send on a connection.
    pub(super) async fn next_batch(&self, id: ConnectionId) -> Option<Vec<Outbound>> {
        loop {
            let wake = {
                let mut inner = self.inner.lock();
                let link = inner.links.get_mut(&id)?;
                if std::mem::take(&mut link.queued_bytes) > 0 {
                    return Some(std::mem::take(&mut link.queue));
                }
                link.wake.clone()
            };
            wake.notified().await;
        }
    }

    /// Disconnects a peer that does not take its messages.
    pub(super) fn close_as_blocking(&self, connection: &Connection) {
        if connection.close_reason().is_none() {
            tracing::warn!(peer = %connection.remote_id().fmt_short(), "peer does not read gossip; disconnecting");
            self.metrics.blocking_peers.inc();
            self.tracker.close_as_lost(connection);
        }
    }

    pub(super) fn closed(&self, id: ConnectionId, is_lost: bool) {
        self.inner.lock().links.remove(&id);
        self.change(|swarms, now| swarms.closed(id, is_lost, now));
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Swarms, Instant) -> T) -> T {
        let inner = &mut *self.inner.lock();
        let result = change(&mut inner.swarms, Instant::now());
        self.carry_out(inner);
        result
    }

    fn carry_out(&self, inner: &mut Inner) {
        let Inner { swarms, subscribers, links, dials, to_dial, learned, sleeps_until, .. } = inner;
        for output in swarms.outputs.drain(..) {
            match output {
                Output::Dial(peer) => {
                    let token = CancellationToken::new();
                    let (token, _) =
                        dials.entry(peer).or_insert_with(|| (token.clone(), token.drop_guard()));
                    to_dial.push((peer, token.clone()));
                    self.wake.notify_one();
                }
                Output::GiveUp(peer) => drop(dials.remove(&peer)),
                Output::Send(id, outbound) => match links.get_mut(&id) {
                    Some(link) if link.queued_bytes > MAX_QUEUED_BYTES => {
                        self.close_as_blocking(&link.connection)
                    }
                    Some(link) => {
                        link.queued_bytes += outbound.bytes.len() + size_of::<Outbound>();
                        link.queue.push(outbound);
                        link.wake.notify_one();
                    }
                    None => {}
                },
                Output::RequestJoin(id, topic) => {
                    links
                        .get(&id)
                        .inspect(|link| gossip_connection::request_join(&link.connection, topic));
                }
                Output::Close(id) => {
                    links.get(&id).inspect(|link| link.connection.close(0_u32.into(), b"not used"));
                }
                Output::DropPeer(peer) => {
                    if self.tracker.drop_peer(&peer) {
                        tracing::warn!(%peer, "peer keeps pushing while throttled; dropped for ten minutes");
                        self.metrics.dropped_peers.inc();
                    }
                }
                Output::Event(topic, event) => {
                    if let Some(subscriber) = subscribers.get(&topic) {
                        subscriber.deliver(event);
                    }
                }
                Output::Addresses(topic, peer, data) => {
                    if let Some(subscriber) = subscribers.get(&topic) {
                        subscriber.state.saw_member(peer);
                    }
                    let Some(address) = wire::decode_addresses(peer, &data) else { continue };
                    if self.addresses.set_endpoint_info(address).is_none() {
                        learned.push_back(peer);
                    }
                    if learned.len() > MAX_ADDRESSES {
                        learned
                            .pop_front()
                            .map(|oldest| self.addresses.remove_endpoint_info(oldest));
                    }
                }
            }
        }
        if swarms.next_timer().is_some_and(|next| sleeps_until.is_none_or(|until| next < until)) {
            *sleeps_until = swarms.next_timer();
            self.wake.notify_one();
        }
    }
}

impl Subscriber {
    fn deliver(&self, event: TopicEvent) {
        match event {
            // The channel has room for all that the swarm holds.
            TopicEvent::Check { id, from, content } => {
                drop(self.unchecked.try_send(Unchecked { id, from, content }))
            }
            TopicEvent::NeighborUp(peer) => self.span.in_scope(|| self.state.up(peer)),
            TopicEvent::NeighborDown(peer) => self.span.in_scope(|| self.state.down(peer)),
            TopicEvent::Lagged => {
                self.state.frame_dropped("lagged");
                self.state.lagged();
            }
        }
    }
}

/// Membership in one swarm. Dropping it notifies the neighbors.
pub struct Subscription {
    io: Arc<GossipIo>,
    topic: TopicId,
    state: Arc<TopicState>,
}

impl Subscription {
    pub fn join(&self, peer: EndpointId) {
        self.io.change(|swarms, now| swarms.join(self.topic, peer, now));
    }

    pub fn validation(&self, id: wire::MessageId) -> ValidationGuard {
        ValidationGuard {
            io: self.io.clone(),
            topic: self.topic,
            id,
            decision: MessageValidation::Refuse,
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let inner = &mut *self.io.inner.lock();
        // The topic may have been joined again already.
        if inner
            .subscribers
            .get(&self.topic)
            .is_some_and(|current| Arc::ptr_eq(&current.state, &self.state))
        {
            inner.subscribers.remove(&self.topic);
            inner.swarms.leave(self.topic, Instant::now());
            self.io.carry_out(inner);
        }
    }
}

/// The decision about one message. Dropping it refuses the message.
pub struct ValidationGuard {
    io: Arc<GossipIo>,
    topic: TopicId,
    id: wire::MessageId,
    decision: MessageValidation,
}

impl ValidationGuard {
    /// Forwards the message.
    pub fn accept(mut self) {
        self.decision = MessageValidation::Accept;
    }

    /// Drops the message unchecked.
    pub fn skip(mut self) {
        self.decision = MessageValidation::Skip;
    }

    /// Drops the message because of the budget of its neighbor.
    pub fn over_budget(mut self) {
        self.decision = MessageValidation::OverBudget;
    }
}

impl Drop for ValidationGuard {
    fn drop(&mut self) {
        self.io.change(|swarms, now| swarms.decide(self.topic, self.id, self.decision, now));
    }
}
