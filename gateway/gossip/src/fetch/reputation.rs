//! Reputation of peers on direct streams: a byte quota per minute, and bans after protocol violations.
//!
//! Gossip does not count. Neighbors forward messages before they verify them, so they cannot be blamed.

use std::{collections::HashMap, sync::Arc, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::metrics::{CauseLabels, Metrics};
use nostr_gateway_sys::leaky_bucket::LeakyBucket;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// After this many violations within [`BAN_WINDOW`], a peer is banned for the same time.
const MAX_VIOLATIONS: u32 = 8;
const BAN_WINDOW: Duration = Duration::from_secs(600);
/// Tracked peers. Beyond that, the one not seen for the longest time is removed.
const PEERS: usize = 4_096;
const MINUTE: f64 = 60.0;

/// Shared by all code that opens or serves direct streams.
pub struct PeerReputation {
    peers: Mutex<HashMap<EndpointId, PeerRecord>>,
    bytes_per_minute: f64,
    metrics: Arc<Metrics>,
}

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferDirection {
    /// From us to the peer.
    Out,
    In,
}

struct PeerRecord {
    violations: u32,
    first_violation: Instant,
    banned_until: Option<Instant>,
    out: LeakyBucket,
    into: LeakyBucket,
    seen: Instant,
}

impl PeerReputation {
    pub fn new(bytes_per_minute: u64, metrics: Arc<Metrics>) -> Self {
        Self { peers: Mutex::default(), bytes_per_minute: bytes_per_minute as f64, metrics }
    }

    /// Whether direct streams with this peer are refused at the moment.
    pub fn is_banned(&self, peer: &EndpointId) -> bool {
        let peers = self.lock();
        let until = peers.get(peer).and_then(|record| record.banned_until);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Records a protocol violation.
    pub fn report_violation(&self, peer: EndpointId, what: &'static str) {
        self.metrics.violations.get_or_create(&CauseLabels { cause: what }).inc();
        let now = Instant::now();
        let mut peers = self.lock();
        let record = record(&mut peers, peer, now);
        if now.saturating_duration_since(record.first_violation) > BAN_WINDOW {
            record.violations = 0;
        }
        if record.violations == 0 {
            record.first_violation = now;
        }
        record.violations += 1;
        if record.violations >= MAX_VIOLATIONS {
            record.violations = 0;
            record.banned_until = Some(now + BAN_WINDOW);
            tracing::warn!(
                peer = %peer.fmt_short(), what,
                "peer banned temporarily after repeated protocol violations"
            );
        }
    }

    /// Counts bytes of events. Returns whether the peer has exceeded its quota.
    pub fn record_bytes(&self, peer: EndpointId, way: TransferDirection, bytes: usize) -> bool {
        let now = Instant::now();
        let max = self.bytes_per_minute;
        let mut peers = self.lock();
        let bucket = record(&mut peers, peer, now).bucket(way);
        bucket.drain(max / MINUTE, now);
        bucket.level += bytes as f64;
        bucket.level > max
    }

    /// Returns the delay before more may be sent or fetched, usually zero.
    pub fn throttle_delay(&self, peer: EndpointId, way: TransferDirection) -> Duration {
        let now = Instant::now();
        let max = self.bytes_per_minute;
        let mut peers = self.lock();
        let bucket = record(&mut peers, peer, now).bucket(way);
        bucket.drain(max / MINUTE, now);
        Duration::from_secs_f64((bucket.level - max).max(0.0) / max * MINUTE)
    }

    /// Waits until more may be fetched from the peer.
    pub async fn wait_for_quota(&self, peer: EndpointId) {
        let delay = self.throttle_delay(peer, TransferDirection::In);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<EndpointId, PeerRecord>> {
        self.peers.lock()
    }
}

impl PeerRecord {
    fn bucket(&mut self, way: TransferDirection) -> &mut LeakyBucket {
        match way {
            TransferDirection::Out => &mut self.out,
            TransferDirection::In => &mut self.into,
        }
    }
}

fn record(
    peers: &mut HashMap<EndpointId, PeerRecord>,
    peer: EndpointId,
    now: Instant,
) -> &mut PeerRecord {
    if peers.len() >= PEERS && !peers.contains_key(&peer) {
        // Banned peers are removed last, although a new endpoint id costs a peer nothing.
        let oldest = peers
            .iter()
            .min_by_key(|(_, record)| (record.banned_until.is_some_and(|at| at > now), record.seen))
            .map(|(peer, _)| *peer);
        oldest.and_then(|oldest| peers.remove(&oldest));
    }
    let record = peers.entry(peer).or_insert_with(|| PeerRecord {
        violations: 0,
        first_violation: now,
        banned_until: None,
        out: LeakyBucket::new(now),
        into: LeakyBucket::new(now),
        seen: now,
    });
    record.seen = now;
    record
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    fn peer(n: u32) -> EndpointId {
        let mut seed = [9; 32];
        seed[..4].copy_from_slice(&n.to_be_bytes());
        SecretKey::from_bytes(&seed).public()
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_violations_ban_only_that_peer_and_only_temporarily() {
        let trust = PeerReputation::new(1_000, Arc::default());
        for _ in 1..MAX_VIOLATIONS {
            trust.report_violation(peer(1), "answer");
        }
        assert!(!trust.is_banned(&peer(1)));
        trust.report_violation(peer(1), "answer");
        assert!(trust.is_banned(&peer(1)) && !trust.is_banned(&peer(2)));
        tokio::time::advance(BAN_WINDOW + Duration::from_secs(1)).await;
        assert!(!trust.is_banned(&peer(1)));
        // Violations that are far apart do not add up.
        for _ in 0..3 * MAX_VIOLATIONS {
            trust.report_violation(peer(3), "answer");
            tokio::time::advance(BAN_WINDOW / 2).await;
        }
        assert!(!trust.is_banned(&peer(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_byte_quota_refills_over_time() {
        let trust = PeerReputation::new(1_000, Arc::default());
        assert!(!trust.record_bytes(peer(1), TransferDirection::Out, 900));
        assert!(trust.record_bytes(peer(1), TransferDirection::Out, 600));
        assert_eq!(trust.throttle_delay(peer(1), TransferDirection::In), Duration::ZERO);
        let pause = trust.throttle_delay(peer(1), TransferDirection::Out);
        assert!((29..=31).contains(&pause.as_secs()), "{pause:?}");
        tokio::time::advance(pause).await;
        assert_eq!(trust.throttle_delay(peer(1), TransferDirection::Out).as_millis(), 0);
        for n in 0..PEERS as u32 + 10 {
            trust.record_bytes(peer(n + 2), TransferDirection::In, 1);
        }
        assert!(trust.lock().len() <= PEERS);
    }
}
