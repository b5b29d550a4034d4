//! Unblocks iroh-gossip's actor when it waits for a peer that does not read.
//!
//! The actor serves all topics, and waits without a timeout while the send queue of one peer is full. Calls to
//! it still succeed, because they are only queued. Its loop counter shows the state, but not the peer: the
//! statistics of the connections point to that one.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use iroh::{EndpointId, endpoint::Connection};
use iroh_gossip::TopicId;
use nostr_gateway_pipeline::metrics::Metrics;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{health::StackHealth, stack::StackHandle};
use crate::topics::registry::TopicRegistry;

/// Shorter than the second between two checks.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Checks without progress after which connections are closed, twice as many at each further check.
const BLOCKED_AFTER: u32 = 3;
/// Checks without progress after which the whole stack is replaced.
const STUCK_AFTER: u32 = 7;
/// A peer that reads extends its flow control window long before it has received this many bytes.
const UNREAD_BYTES: u64 = 512 << 10;
/// A peer that blocks gossip twice within this time is banned for as long.
const BAN_TIME: Duration = Duration::from_secs(600);
/// Subscribing to this topic makes an idle actor run its loop. It has no peers.
const PROBE: TopicId = TopicId::from_bytes([0; 32]);

pub struct GossipWatchdog {
    pub stack: Arc<StackHandle>,
    pub topics: Arc<TopicRegistry>,
    pub health: Arc<StackHealth>,
    pub metrics: Arc<Metrics>,
}

/// The sending side of a connection.
#[derive(Clone, Copy)]
struct Flow {
    /// Flow control frames received, and the bytes of streams sent since the last one.
    credits: u64,
    unread_bytes: u64,
    sent_bytes: u64,
    /// Stream frames sent, and when the last one was.
    frames: u64,
    sent_at: Instant,
}

impl Flow {
    fn after(before: Option<&Self>, connection: &Connection) -> Self {
        let stats = connection.stats();
        let mut flow = Self {
            credits: stats.frame_rx.max_stream_data,
            unread_bytes: 0,
            sent_bytes: stats.udp_tx.bytes,
            frames: stats.frame_tx.stream,
            sent_at: Instant::now(),
        };
        if let Some(before) = before.filter(|before| before.sent_bytes <= flow.sent_bytes) {
            let mut new_bytes = flow.sent_bytes - before.sent_bytes;
            if before.frames == flow.frames {
                // Only keep-alives and acknowledgments.
                (flow.sent_at, new_bytes) = (before.sent_at, 0);
            }
            if before.credits == flow.credits {
                flow.unread_bytes = before.unread_bytes + new_bytes;
            }
        }
        flow
    }
}

impl GossipWatchdog {
    /// Runs until shutdown.
    pub async fn run(self, token: CancellationToken) {
        let (mut flows, mut suspects) = (HashMap::<usize, Flow>::new(), Suspects::default());
        let (mut ticks, mut stalled, mut closed) = (0, 0, Vec::new());
        while token.run_until_cancelled(self.stack.next_tick()).await.is_some() {
            let mut connections = self.stack.connection_tracker().connections();
            connections.retain(|connection| connection.alpn() == iroh_gossip::ALPN);
            flows = (connections.iter().map(|connection| {
                let id = connection.stable_id();
                (id, Flow::after(flows.get(&id), connection))
            }))
            .collect();
            let gossip = self.stack.gossip();
            let now = gossip.metrics().actor_tick_main.get();
            let has_run = std::mem::replace(&mut ticks, now) != now;
            if let Some(peer) = suspects.record(&std::mem::take(&mut closed), has_run) {
                tracing::warn!(peer = %peer.fmt_short(), "peer blocked gossip again; banned for 10 minutes");
                self.stack.connection_tracker().ban_from_gossip(peer, BAN_TIME);
            }
            stalled = if has_run || (flows.is_empty() && stalled == 0) { 0 } else { stalled + 1 };
            if stalled == 1 {
                drop(timeout(PROBE_TIMEOUT, gossip.subscribe(PROBE, Vec::new())).await);
            } else if stalled >= STUCK_AFTER {
                self.health.blocked();
                stalled = 0;
            } else if stalled >= BLOCKED_AFTER {
                let topics = self.topics.handles();
                let neighbors: HashSet<_> =
                    topics.iter().flat_map(|(topic, _)| topic.neighbors()).collect();
                // The most likely cause has much unread data. With a small window, it is the neighbor that
                // stopped taking data first, unless that one is only quiet.
                connections.sort_by_key(|connection| {
                    let (flow, peer) = (flows[&connection.stable_id()], connection.remote_id());
                    let is_read = flow.unread_bytes < UNREAD_BYTES;
                    (is_read, -suspects.score(&peer), !neighbors.contains(&peer), flow.sent_at)
                });
                connections.truncate(1 << (stalled - BLOCKED_AFTER));
                closed = connections.iter().map(|connection| self.close(connection)).collect();
            }
        }
    }

    fn close(&self, connection: &Connection) -> EndpointId {
        let peer = connection.remote_id();
        tracing::warn!(peer = %peer.fmt_short(), "gossip is blocked; disconnecting the likely cause");
        self.metrics.blocking_peers.inc();
        self.stack.connection_tracker().close_as_lost(connection);
        peer
    }
}

/// For each peer, how often disconnecting it has recently helped, minus how often it has not.
#[derive(Default)]
struct Suspects(HashMap<EndpointId, (i32, Instant)>);

impl Suspects {
    fn score(&self, peer: &EndpointId) -> i32 {
        self.0.get(peer).map_or(0, |(score, _)| *score)
    }

    /// Records the effect of disconnecting these peers together. Returns the one to ban.
    fn record(&mut self, closed: &[EndpointId], has_helped: bool) -> Option<EndpointId> {
        self.0.retain(|_, (_, at)| at.elapsed() < BAN_TIME);
        for peer in closed {
            let score = self.score(peer) + if has_helped { 1 } else { -1 };
            self.0.insert(*peer, (score, Instant::now()));
        }
        let [peer] = closed else { return None };
        (has_helped && self.score(peer) >= 2).then_some(*peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_is_the_sole_cause_again_is_banned() {
        let [quiet, other, cause] =
            [1, 2, 3].map(|n| iroh::SecretKey::from_bytes(&[n; 32]).public());
        let mut suspects = Suspects::default();
        assert_eq!(suspects.record(&[quiet], false), None);
        assert_eq!(suspects.record(&[other, cause], true), None);
        assert_eq!(suspects.record(&[other], false), None);
        assert_eq!(suspects.record(&[quiet, cause], true), None);
        assert_eq!([quiet, other, cause].map(|peer| suspects.score(&peer)), [0, 0, 2]);
        assert_eq!(suspects.record(&[cause], true), Some(cause));
    }
}
