//! Joins peers in a topic, and retries joins that stay unanswered.
//!
//! Normally iroh-gossip dials the peers. Only retries and `reconnect.rs` dial them with the code here.
//!
//! iroh-gossip 0.101 never answers a join in these cases, each seen in the simulator:
//!
//! - The peer still holds us as a neighbor from before our restart. It ignores our joins until its connection
//!   to us ends, and a gateway that was killed and restarts with the same key opens a new connection before
//!   that. A join request helps (`net/join_requests.rs`). With peers that ignore it, a connection that opens
//!   and closes at once does: the peer takes the newest for the current one, sees it close, and forgets us.
//! - iroh-gossip does not dial a peer again after a failed dial, and loses what it sends over a connection
//!   that has ended. Two gateways that know each other's addresses, and were separated for longer than a dial
//!   takes, would wait for each other. So we dial, and hand the connection to gossip: then both sides send
//!   over it.

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{
    EndpointId,
    endpoint::{Connection, WeakConnectionHandle},
};
use iroh_gossip::{TopicId, api::GossipSender};
use nostr_gateway_protocol::TopicName;
use rand::Rng;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::rounds::LOW_NEIGHBORS;
use crate::{
    net::{
        join_requests::{self, JoinRequest},
        stack::StackHandle,
    },
    topics::{registry::TopicRegistry, state::TopicState},
};

/// Timeout of calls to iroh-gossip.
const GOSSIP_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A join is answered within a round trip. After this time it counts as unanswered.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The gateway with the higher id waits longer. If two gateways without other neighbors retried at the same
/// time, each would make the other forget it, and neither would get its answer.
const JOIN_TIMEOUT_HIGHER_ID: Duration = Duration::from_secs(7);
/// Pending joins of one topic. Discovery finds further peers again.
const MAX_PENDING_JOINS: usize = 64;

/// Timeout for dialing a peer that may be gone.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the peer to notice that the connection has closed, before we join again.
pub const CLOSE_DELAY: Duration = Duration::from_millis(200);
/// Minimum time between two retries with one peer. A random part of up to the same length is added, because
/// two gateways that restarted together would otherwise keep interrupting each other.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Close reason of connections that only make the peer forget us.
const AGAIN_REASON: &[u8] = b"joining again";
/// Concurrent retries, and peers whose last retry is tracked.
const MAX_CONCURRENT_RETRIES: usize = 4;
const MAX_TRACKED_PEERS: usize = 1_024;
/// Queued retries. A topic without neighbors requests them again.
pub const QUEUE: usize = 32;

/// Interval between checks for overdue joins.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Unanswered joins of one topic. Only decides; the caller provides the time and the neighbors.
pub struct PendingJoins {
    me: EndpointId,
    since: BTreeMap<EndpointId, Instant>,
}

impl PendingJoins {
    pub const fn new(me: EndpointId) -> Self {
        Self { me, since: BTreeMap::new() }
    }

    /// Records join requests. A repeated request keeps its first deadline.
    pub fn ask(&mut self, peers: &[EndpointId], now: Instant) {
        for peer in peers {
            if self.since.len() < MAX_PENDING_JOINS {
                self.since.entry(*peer).or_insert(now);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.since.is_empty()
    }

    /// Removes the overdue joins, and returns those to retry: none while there are enough neighbors. A peer
    /// in the list may have answered, and replaced us by another neighbor since.
    pub fn overdue(&mut self, neighbors: &[EndpointId], now: Instant) -> Vec<EndpointId> {
        self.since.retain(|peer, _| !neighbors.contains(peer));
        let me = self.me;
        let is_over = |peer: &EndpointId, since: &mut Instant| {
            let max_wait = if me < *peer { JOIN_TIMEOUT } else { JOIN_TIMEOUT_HIGHER_ID };
            now.saturating_duration_since(*since) >= max_wait
        };
        let over: Vec<_> = self.since.extract_if(.., is_over).map(|(peer, _)| peer).collect();
        if neighbors.len() < LOW_NEIGHBORS { over } else { Vec::new() }
    }
}

/// A join that a peer did not answer.
#[derive(Debug, Clone)]
pub struct Unanswered {
    pub topic: TopicName,
    pub peer: EndpointId,
    /// The topic has no neighbor, or it has lost this one.
    pub needed: bool,
}

/// Whether to make the peer forget us before the retry. It then forgets us in all topics, so this excludes
/// neighbors in any topic. They do not hold an outdated state of us anyway.
pub const fn must_reconnect(needed: bool, is_neighbor: bool) -> bool {
    needed && !is_neighbor
}

/// Recent retries by peer, to limit their rate.
#[derive(Default)]
pub struct RetryBackoff(HashMap<EndpointId, Instant>);

impl RetryBackoff {
    /// Whether a join with this peer may be retried now. If so, it counts as retried.
    pub fn try_acquire(&mut self, peer: EndpointId, now: Instant, random: &mut impl Rng) -> bool {
        let lately = |until: &Instant| now < *until;
        if self.0.get(&peer).is_some_and(lately) {
            return false;
        }
        if self.0.len() >= MAX_TRACKED_PEERS {
            self.0.retain(|_, until| lately(until));
        }
        self.0.insert(peer, now + MIN_RETRY_INTERVAL.mul_f64(1.0 + random.random::<f64>()));
        true
    }

    /// Allows a new retry at once, because the last one did not reach the peer.
    pub fn reset(&mut self, peer: &EndpointId) {
        self.0.remove(peer);
    }
}

/// Sends the joins of one subscription.
pub struct Joiner<'a> {
    /// Our own endpoint id.
    pub me: EndpointId,
    pub topic: TopicId,
    pub stack: &'a StackHandle,
    pub sender: &'a GossipSender,
    pub state: &'a TopicState,
    pub retries: &'a mpsc::Sender<Unanswered>,
}

impl Joiner<'_> {
    /// Joins the peers that discovery finds, and neighbors that ask for it. Never returns.
    pub async fn run(&self, found: &mut mpsc::Receiver<Vec<EndpointId>>) -> Infallible {
        let mut pending_joins = PendingJoins::new(self.me);
        let mut requests = self.stack.join_requests().subscribe();
        let mut check = interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut connected = Vec::new();
        loop {
            tokio::select! {
                Some(peers) = found.recv() => {
                    pending_joins.ask(&peers, Instant::now());
                    self.join(peers).await;
                }
                request = requests.recv() => {
                    if let Ok(JoinRequest { peer, topic }) = request
                        && topic.is_none_or(|topic| topic == self.topic)
                        && self.state.neighbors().contains(&peer)
                    {
                        tracing::debug!(peer = %peer.fmt_short(), "joining a neighbor again");
                        self.join(vec![peer]).await;
                    }
                }
                _ = check.tick(), if !pending_joins.is_empty() => {
                    let neighbors = self.state.neighbors();
                    for peer in pending_joins.overdue(&neighbors, Instant::now()) {
                        let (topic, needed) = (self.state.name().clone(), neighbors.is_empty());
                        let _ = self.retries.try_send(Unanswered { topic, peer, needed });
                    }
                    connected = self.request_joins(&pending_joins, &connected);
                }
            }
        }
    }

    /// Sends join requests to the peers that have not answered, although they were `connected` at the last
    /// check. Returns those that are connected now.
    fn request_joins(
        &self,
        pending_joins: &PendingJoins,
        connected: &[EndpointId],
    ) -> Vec<EndpointId> {
        let mut now = Vec::new();
        for peer in pending_joins.since.keys() {
            if let Some(connection) = self.stack.connection_tracker().gossip_connection(peer) {
                if connected.contains(peer) {
                    join_requests::send(&connection, self.topic);
                }
                now.push(*peer);
            }
        }
        now
    }

    /// A failed call is only logged, because discovery finds the peers again.
    async fn join(&self, peers: Vec<EndpointId>) {
        let joined = timeout(GOSSIP_CALL_TIMEOUT, self.sender.join_peers(peers)).await;
        if !matches!(joined, Ok(Ok(()))) {
            tracing::debug!("gossip did not accept the peers to join");
        }
    }
}

/// Retries unanswered joins, in one task for all topics.
pub struct JoinRetrier {
    pub stack: Arc<StackHandle>,
    pub registry: Arc<TopicRegistry>,
}

impl JoinRetrier {
    /// Handles retry requests until shutdown.
    pub async fn run(self, mut queue: mpsc::Receiver<Unanswered>, token: CancellationToken) {
        let mut retry_backoff = RetryBackoff::default();
        let mut handed: HashMap<EndpointId, WeakConnectionHandle> = HashMap::new();
        let mut retry_requests = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                Some((peer, connection)) = retry_requests.next(), if !retry_requests.is_empty() => {
                    if handed.len() >= MAX_TRACKED_PEERS {
                        handed.retain(|_, handle| handle.upgrade().is_some());
                    }
                    match connection {
                        Some(connection) => {
                            handed.insert(peer, connection);
                        }
                        None => retry_backoff.reset(&peer),
                    }
                }
                unanswered = queue.recv(), if retry_requests.len() < MAX_CONCURRENT_RETRIES => {
                    let Some(unanswered) = unanswered else { return };
                    if retry_backoff.try_acquire(unanswered.peer, Instant::now(), &mut rand::rng()) {
                        let before = handed.remove(&unanswered.peer);
                        let this = &self;
                        let peer = unanswered.peer;
                        retry_requests.push(async move { (peer, this.retry(unanswered, before).await) });
                    }
                }
            }
        }
    }

    /// Retries a join. Returns the connection that gossip uses, be it new or from an earlier retry; `None`
    /// when the peer could not be reached.
    async fn retry(
        &self,
        unanswered: Unanswered,
        before: Option<WeakConnectionHandle>,
    ) -> Option<WeakConnectionHandle> {
        let Unanswered { topic, peer, needed } = unanswered;
        let entrances = self.registry.handles();
        let is_neighbor = entrances.iter().any(|(state, _)| state.neighbors().contains(&peer));
        let mut open = before.and_then(|handle| handle.upgrade());
        open = open.filter(|connection| connection.close_reason().is_none());
        tracing::debug!(peer = %peer.fmt_short(), needed, "join not answered; retrying");
        if must_reconnect(needed, is_neighbor) {
            // The peer would answer over its newest connection, which it sees close. So this one goes, too.
            open.take().iter().for_each(|connection| connection.close(0u32.into(), AGAIN_REASON));
            dial(&self.stack, peer, DIAL_TIMEOUT).await?.close(0u32.into(), AGAIN_REASON);
            sleep(CLOSE_DELAY).await;
        }
        let connection = match open {
            Some(connection) => connection,
            None => connect(&self.stack, peer, DIAL_TIMEOUT).await?,
        };
        if let Some((_, join)) = entrances.iter().find(|(state, _)| *state.name() == topic) {
            let _ = join.try_send(vec![peer]);
        }
        Some(connection.weak_handle())
    }
}

/// Opens a connection and hands it to gossip, so that both sides send over it. `None` when the peer is not
/// reached in time.
pub async fn connect(stack: &StackHandle, peer: EndpointId, limit: Duration) -> Option<Connection> {
    let new = dial(stack, peer, limit).await?;
    timeout(GOSSIP_CALL_TIMEOUT, stack.gossip().handle_connection(new.clone())).await.ok()?.ok()?;
    Some(new)
}

async fn dial(stack: &StackHandle, peer: EndpointId, limit: Duration) -> Option<Connection> {
    timeout(limit, stack.endpoint().connect(peer, iroh_gossip::ALPN)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    fn id(n: u8) -> EndpointId {
        SecretKey::from_bytes(&[n; 32]).public()
    }

    #[test]
    fn the_gateway_with_the_higher_id_retries_later() {
        let (low, high) = (id(1).min(id(2)), id(1).max(id(2)));
        let start = Instant::now();
        let waits = [(low, high), (high, low)].map(|(me, peer)| {
            let mut pending_joins = PendingJoins::new(me);
            pending_joins.ask(&[peer], start);
            // A repeated request does not extend the deadline.
            pending_joins.ask(&[peer], start + JOIN_TIMEOUT / 2);
            (0..20)
                .find(|s| !pending_joins.overdue(&[], start + Duration::from_secs(*s)).is_empty())
        });
        assert_eq!(waits, [Some(2), Some(7)]);
    }

    #[test]
    fn joins_are_retried_only_while_neighbors_are_few() {
        let start = Instant::now();
        let late = start + Duration::from_secs(60);
        let pending_joins = || {
            let mut pending_joins = PendingJoins::new(id(1));
            pending_joins.ask(&[id(2), id(3)], start);
            pending_joins
        };
        let sorted = |mut ids: Vec<EndpointId>| {
            ids.sort_unstable();
            ids
        };
        assert_eq!(sorted(pending_joins().overdue(&[], late)), sorted(vec![id(2), id(3)]));
        assert_eq!(pending_joins().overdue(&[id(2)], late), [id(3)], "the other peer has answered");
        let enough: Vec<_> = (10..10 + LOW_NEIGHBORS as u8).map(id).collect();
        let mut pending_joins = pending_joins();
        assert_eq!(pending_joins.overdue(&enough, late), []);
        assert!(pending_joins.is_empty(), "overdue joins are removed");
        assert!(
            must_reconnect(true, false)
                && !must_reconnect(true, true)
                && !must_reconnect(false, false)
        );
    }

    #[test]
    fn retries_with_one_peer_have_a_minimum_interval() {
        let (start, mut retry_backoff) = (Instant::now(), RetryBackoff::default());
        let r = &mut rand::rng();
        assert!(retry_backoff.try_acquire(id(1), start, r));
        assert!(!retry_backoff.try_acquire(id(1), start + MIN_RETRY_INTERVAL / 2, r));
        assert!(retry_backoff.try_acquire(id(2), start + MIN_RETRY_INTERVAL / 2, r));
        assert!(retry_backoff.try_acquire(id(1), start + MIN_RETRY_INTERVAL * 2, r));
        retry_backoff.reset(&id(1));
        assert!(
            retry_backoff.try_acquire(id(1), start + MIN_RETRY_INTERVAL * 2, r),
            "the last retry did not reach it"
        );
    }
}
