//! Decides how much of the event log a new want list reads again. That part is called its lookback.
//!
//! A neighbor forgets the want list when its connection ends. A full lookback then asks it again for everything that it
//! did not have before. So a neighbor that keeps returning gets full lookbacks with a growing backoff. In between, it is
//! asked only about the entries since its previous list began.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::Seq;
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::{backoff::doubled, leaky_bucket::LeakyBucket};
use tokio::time::Instant;

/// Limits on the log entries of one lookback.
const MIN_ENTRIES: f64 = 1_000.0;
const MAX_ENTRIES: f64 = 100_000.0;
/// Log entries for all lookbacks in a day. Beyond that, each gets the minimum.
const DAILY_ENTRIES: f64 = 300_000.0;
/// Repeating this many wants costs no more than the new connection itself, and causes no backoff.
const FREE_WANTS: usize = 100;
/// The time between two full lookbacks for one neighbor.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);
/// After this time without a full lookback, the backoff starts again.
const FORGET_AFTER: Duration = Duration::from_secs(2 * 3_600);
/// Beyond this number of peers, the one with the oldest full lookback is forgotten.
const MAX_PEERS: usize = 256;

/// The lookbacks of all neighbors. It outlives their connections.
pub struct Lookbacks {
    /// Log entries that were read again.
    quota: LeakyBucket,
    peers: HashMap<EndpointId, Asked>,
}

/// What one neighbor has been asked.
struct Asked {
    /// The topics that had a full lookback.
    topics: BTreeSet<TopicName>,
    /// The head of the log when its last list began.
    head: Seq,
    /// When it got its last full lookback.
    full_at: Instant,
    /// Its full lookbacks since it last listed an event that was lacking.
    in_vain: u32,
    /// The length of its longest list since `full_at`.
    wants: usize,
}

impl Asked {
    fn next_full_at(&self) -> Instant {
        if self.wants <= FREE_WANTS || self.in_vain == 0 {
            return self.full_at;
        }
        self.full_at + doubled(MIN_BACKOFF, self.in_vain - 1, MAX_BACKOFF)
    }
}

/// Where a new want list begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lookback {
    /// The list is about the log entries after this one.
    pub cursor: Seq,
    /// When a list with a full lookback must replace this one; `None` if it has one.
    pub full_at: Option<Instant>,
}

impl Lookbacks {
    pub fn new(now: Instant) -> Self {
        Self { quota: LeakyBucket::new(now), peers: HashMap::new() }
    }

    /// Plans the lookback of a new list, and counts it against the daily quota.
    pub(super) fn begin(
        &mut self,
        peer: EndpointId,
        topics: &[TopicName],
        head: Seq,
        now: Instant,
    ) -> Lookback {
        self.forget_old(now);
        let asked = self.peers.entry(peer).or_insert_with(|| Asked {
            topics: BTreeSet::new(),
            head,
            full_at: now,
            in_vain: 0,
            wants: 0,
        });
        let previous_head = std::mem::replace(&mut asked.head, head);
        let has_new_topic = topics.iter().any(|topic| !asked.topics.contains(topic));
        let full_at = asked.next_full_at();
        if now < full_at && !has_new_topic {
            let entries = self.take(head.saturating_sub(previous_head), now);
            return Lookback { cursor: head - entries, full_at: Some(full_at) };
        }
        if has_new_topic {
            asked.topics.extend(topics.iter().cloned());
        } else if asked.wants > FREE_WANTS {
            asked.in_vain = asked.in_vain.saturating_add(1);
        }
        asked.full_at = now;
        asked.wants = 0;
        Lookback { cursor: head - self.take(head, now), full_at: None }
    }

    /// Records the present length of a neighbor's list.
    pub(super) fn record_wants(&mut self, peer: &EndpointId, wants: usize) {
        if let Some(asked) = self.peers.get_mut(peer) {
            asked.wants = asked.wants.max(wants);
        }
    }

    /// Ends the backoff of a neighbor that has delivered context.
    pub(super) fn record_found(&mut self, peer: &EndpointId) {
        if let Some(asked) = self.peers.get_mut(peer) {
            asked.in_vain = 0;
        }
    }

    /// Returns how many of these log entries may be read again, and counts them.
    fn take(&mut self, entries: u64, now: Instant) -> u64 {
        let used = self.quota.drain(DAILY_ENTRIES / 86_400.0, now);
        let allowed = (DAILY_ENTRIES - used).clamp(MIN_ENTRIES, MAX_ENTRIES);
        let entries = entries.min(allowed as u64);
        self.quota.level += entries as f64;
        entries
    }

    fn forget_old(&mut self, now: Instant) {
        self.peers.retain(|_, asked| now.duration_since(asked.full_at) < FORGET_AFTER);
        if self.peers.len() > MAX_PEERS
            && let Some((&oldest, _)) = self.peers.iter().min_by_key(|(_, asked)| asked.full_at)
        {
            self.peers.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Lookback = Lookback { cursor: 0, full_at: None };

    /// One neighbor in the topic `town`.
    struct Scene {
        lookbacks: Lookbacks,
        peer: EndpointId,
        topics: Vec<TopicName>,
        started_at: Instant,
    }

    impl Scene {
        fn new() -> Self {
            let started_at = Instant::now();
            Self {
                lookbacks: Lookbacks::new(started_at),
                peer: iroh::SecretKey::from_bytes(&[1; 32]).public(),
                topics: vec![TopicName::new("town").unwrap()],
                started_at,
            }
        }

        fn at(&self, seconds: u64) -> Instant {
            self.started_at + Duration::from_secs(seconds)
        }

        /// The neighbor connects, and gets this many wants. The log has 500 entries, and one more each second.
        fn connect(&mut self, seconds: u64, wants: usize) -> Lookback {
            let now = self.at(seconds);
            let lookback = self.lookbacks.begin(self.peer, &self.topics, 500 + seconds, now);
            self.lookbacks.record_wants(&self.peer, wants);
            lookback
        }

        /// Connects every 30 seconds for an hour. Returns the times of the full lookbacks.
        fn come_and_go(&mut self, wants: usize) -> Vec<u64> {
            let times = (0..3_600).step_by(30);
            times.filter(|at| self.connect(*at, wants).full_at.is_none()).collect()
        }
    }

    #[test]
    fn a_neighbor_that_keeps_returning_gets_ever_fewer_full_lookbacks() {
        let mut scene = Scene::new();
        assert_eq!(scene.come_and_go(101), [0, 30, 60, 90, 120, 180, 270, 450, 780, 1_440, 2_730]);
        let postponed = Lookback { cursor: 500 + 3_570, full_at: Some(scene.at(2_730 + 2_560)) };
        assert_eq!(scene.connect(3_600, 101), postponed);
    }

    #[test]
    fn a_short_list_is_always_repeated() {
        assert_eq!(Scene::new().come_and_go(100).len(), 120);
    }

    #[test]
    fn found_context_a_new_topic_and_a_long_absence_each_bring_a_full_lookback() {
        let backed_off = || {
            let mut scene = Scene::new();
            scene.come_and_go(101);
            scene
        };
        let mut scene = backed_off();
        scene.lookbacks.record_found(&scene.peer);
        assert_eq!(scene.connect(3_600, 101), FULL);

        let mut scene = backed_off();
        scene.topics.push(TopicName::new("cats").unwrap());
        assert_eq!(scene.connect(3_600, 101), FULL);

        let mut scene = backed_off();
        for seconds in [10_000, 10_001] {
            assert_eq!(scene.connect(seconds, 101), FULL);
        }
    }

    #[test]
    fn beyond_the_daily_quota_each_lookback_gets_the_minimum() {
        let Scene { mut lookbacks, topics, started_at, .. } = Scene::new();
        let lengths = [1, 2, 3, 4].map(|byte| {
            let peer = iroh::SecretKey::from_bytes(&[byte; 32]).public();
            1_000_000 - lookbacks.begin(peer, &topics, 1_000_000, started_at).cursor
        });
        assert_eq!(lengths, [100_000, 100_000, 100_000, 1_000]);
    }
}
