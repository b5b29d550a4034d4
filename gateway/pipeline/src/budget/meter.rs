//! Shares a daily amount among topics and their neighbors, by dynamic thresholds (Choudhury and Hahne, 1998).
//!
//! Each may use a multiple of what is still free. So one alone gets most of it, several get equal shares, and
//! something is always left for the next. There is no clock in here, so the simulator uses it, too.

use std::{collections::HashMap, time::Duration};

use nostr_gateway_protocol::TopicName;
use tokio::time::Instant;

use crate::PeerId;

/// A topic may use this many times what is free.
const TOPIC_WEIGHT: f64 = 9.0;
/// The share of the daily amount that may arrive at once. The rest refills, so no 24 hours see more than all.
const BURST_SHARE: f64 = 0.25;
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);
/// Peers of one topic with an own share. Endpoint ids cost nothing, so further ones have one together.
const MAX_PEERS: usize = 1_024;
const OTHERS: PeerId = PeerId([0; 32]);
/// A peer that has used less is forgotten.
const MIN_USED: f64 = 256.0;

#[derive(Debug)]
pub struct Meter {
    burst: f64,
    per_second: f64,
    used: f64,
    topics: HashMap<TopicName, TopicUse>,
    drained_at: Instant,
}

#[derive(Debug, Default)]
struct TopicUse {
    used: f64,
    peers: HashMap<PeerId, f64>,
}

impl TopicUse {
    fn key(&self, peer: PeerId) -> PeerId {
        if self.peers.len() < MAX_PEERS || self.peers.contains_key(&peer) { peer } else { OTHERS }
    }
}

impl Meter {
    pub fn new(per_day: u64, now: Instant) -> Self {
        let burst = per_day as f64 * BURST_SHARE;
        let per_second = (per_day as f64 - burst) / 86_400.0;
        Self { burst, per_second, used: 0.0, topics: HashMap::new(), drained_at: now }
    }

    pub const fn burst(&self) -> u64 {
        self.burst as u64
    }

    pub fn used(&mut self, now: Instant) -> u64 {
        self.drain(now);
        self.used as u64
    }

    /// Charges a cost, unless the peer would then have used more than `weight` times what its topic has left.
    pub fn take(
        &mut self,
        topic: &TopicName,
        peer: PeerId,
        cost: u64,
        weight: f64,
        now: Instant,
    ) -> bool {
        let cost = cost as f64;
        self.charge(topic, peer, weight, now, |room| (cost <= room).then_some(cost))
    }

    /// Charges as much of a cost as [`Self::take`] would allow.
    pub fn take_part(
        &mut self,
        topic: &TopicName,
        peer: PeerId,
        cost: u64,
        weight: f64,
        now: Instant,
    ) {
        self.charge(topic, peer, weight, now, |room| Some(room.clamp(0.0, cost as f64)));
    }

    /// `cost` gets what the peer may still use.
    fn charge(
        &mut self,
        topic: &TopicName,
        peer: PeerId,
        weight: f64,
        now: Instant,
        cost: impl FnOnce(f64) -> Option<f64>,
    ) -> bool {
        self.drain(now);
        let of_topic = self.topics.entry(topic.clone()).or_default();
        let left = (TOPIC_WEIGHT * (self.burst - self.used) - of_topic.used) / (TOPIC_WEIGHT + 1.0);
        let key = of_topic.key(peer);
        let of_peer = of_topic.peers.entry(key).or_default();
        let Some(cost) = cost((weight * left - *of_peer) / (weight + 1.0)) else { return false };
        *of_peer += cost;
        of_topic.used += cost;
        self.used += cost;
        true
    }

    pub fn refund(&mut self, topic: &TopicName, peer: PeerId, cost: u64) {
        let Some(of_topic) = self.topics.get_mut(topic) else { return };
        let key = of_topic.key(peer);
        let Some(of_peer) = of_topic.peers.get_mut(&key) else { return };
        let cost = of_peer.min(cost as f64);
        *of_peer -= cost;
        of_topic.used -= cost;
        self.used -= cost;
    }

    /// Lowers all uses in proportion.
    fn drain(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.drained_at);
        if elapsed < DRAIN_INTERVAL {
            return;
        }
        let left = (self.used - elapsed.as_secs_f64() * self.per_second).max(0.0);
        let factor = if left > 0.0 { left / self.used } else { 0.0 };
        (self.used, self.drained_at) = (left, now);
        self.topics.retain(|_, topic| {
            topic.used *= factor;
            topic.peers.retain(|_, used| {
                *used *= factor;
                *used >= MIN_USED
            });
            topic.used > 0.0
        });
    }
}
