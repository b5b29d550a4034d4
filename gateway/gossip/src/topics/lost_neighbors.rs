//! Former neighbors of a topic, and which of them to dial again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use iroh::EndpointId;
use rand::RngExt;

use crate::discovery::rounds;
use crate::swarm::overlay::ACTIVE_VIEW_CAPACITY;

/// Lost neighbors are dialed for this long. Later they are joined only if something else has connected them.
const GIVE_UP_AFTER: Duration = Duration::from_secs(300);
/// By then, all connections to a lost neighbor have timed out. A peer that is still connected has left the
/// topic on purpose.
const LEAVE_GRACE: Duration = Duration::from_secs(10);
/// Former neighbors tracked per topic. The oldest is replaced.
const MAX_LOST: usize = 64;

/// The former neighbors of one topic. Only decides; the caller provides time, randomness and connection
/// states.
#[derive(Default)]
pub struct LostNeighbors(BTreeMap<EndpointId, Gone>);

struct Gone {
    since: Instant,
    is_lost: bool,
}

impl LostNeighbors {
    /// Adds a former neighbor, whatever the reason.
    pub fn add(&mut self, peer: EndpointId, now: Instant) {
        self.0.insert(peer, Gone { since: now, is_lost: false });
        if self.0.len() > MAX_LOST {
            let oldest = self.0.iter().min_by_key(|(_, gone)| gone.since).map(|(peer, _)| *peer);
            self.keep(|peer| Some(*peer) != oldest);
        }
    }

    /// Keeps only the peers that still belong to the topic.
    pub fn keep(&mut self, belongs: impl Fn(&EndpointId) -> bool) {
        self.0.retain(|peer, _| belongs(peer));
    }

    /// Selects lost neighbors to dial now, as many as the topic has free places for neighbors.
    pub fn due(
        &mut self,
        neighbors: &BTreeSet<EndpointId>,
        now: Instant,
        is_silent: impl Fn(&EndpointId) -> bool,
        random: &mut impl RngExt,
    ) -> Vec<EndpointId> {
        self.keep(|peer| !neighbors.contains(peer));
        let mut due = Vec::new();
        self.0.retain(|peer, gone| {
            let (is_silent, ago) = (is_silent(peer), now.saturating_duration_since(gone.since));
            gone.is_lost |= is_silent;
            if !gone.is_lost {
                return ago < LEAVE_GRACE;
            }
            // One that returns late is asked once, because it may have left the topic.
            let is_recent = ago < GIVE_UP_AFTER;
            due.extend((is_recent || !is_silent).then_some(*peer));
            is_recent || is_silent
        });
        let room = ACTIVE_VIEW_CAPACITY.saturating_sub(neighbors.len());
        if room == 0 {
            return Vec::new();
        }
        rounds::some(room, due, random)
    }
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;
    use crate::discovery::reconnect::RECONNECT_INTERVAL;

    fn peers<const N: usize>() -> [EndpointId; N] {
        std::array::from_fn(|n| SecretKey::from_bytes(&[n as u8 + 1; 32]).public())
    }

    /// Three of five neighbors were lost at the start.
    fn parted(start: Instant) -> (LostNeighbors, BTreeSet<EndpointId>, [EndpointId; 3]) {
        let [a, b, c, d, e] = peers();
        let mut lost = LostNeighbors::default();
        [a, b, c].into_iter().for_each(|peer| lost.add(peer, start));
        (lost, [d, e].into(), [a, b, c])
    }

    #[test]
    fn lost_neighbors_are_dialed_while_there_are_free_places() {
        let (start, random) = (Instant::now(), &mut rand::rng());
        let (mut lost, mut neighbors, [a, b, c]) = parted(start);
        let mut due = |neighbors: &BTreeSet<EndpointId>, after: Duration| {
            let due = lost.due(neighbors, start + after, |_| true, random);
            due.into_iter().collect::<BTreeSet<_>>()
        };
        assert_eq!(due(&neighbors, RECONNECT_INTERVAL), BTreeSet::from([a, b, c]));
        assert_eq!(due(&BTreeSet::new(), RECONNECT_INTERVAL), BTreeSet::from([a, b, c]));
        assert_eq!(due(&neighbors, GIVE_UP_AFTER / 2), BTreeSet::from([a, b, c]));
        // One is back, and two new neighbors have connected.
        let [.., f, g, h] = peers::<8>();
        neighbors.extend([a, f, g]);
        assert_eq!(due(&neighbors, GIVE_UP_AFTER / 2).len(), 1, "there is room for one");
        neighbors.insert(h);
        assert!(due(&neighbors, GIVE_UP_AFTER / 2).is_empty(), "there is no room");
        neighbors.remove(&h);
        assert!(due(&neighbors, GIVE_UP_AFTER).is_empty(), "given up after some minutes");
    }

    #[test]
    fn a_neighbor_that_returns_late_in_another_topic_is_joined_once() {
        let (start, random) = (Instant::now(), &mut rand::rng());
        let (mut lost, neighbors, [a, ..]) = parted(start);
        assert_eq!(lost.due(&neighbors, start + RECONNECT_INTERVAL, |_| true, random).len(), 3);
        let late = start + GIVE_UP_AFTER * 100;
        assert_eq!(lost.due(&neighbors, late, |_| true, random), []);
        assert_eq!(lost.due(&neighbors, late, |peer| *peer != a, random), [a]);
        assert_eq!(lost.due(&neighbors, late, |peer| *peer != a, random), []);
    }

    #[test]
    fn a_newly_lost_neighbor_replaces_the_oldest() {
        let (start, mut lost) = (Instant::now(), LostNeighbors::default());
        let all = peers::<{ MAX_LOST + 1 }>();
        (0..).zip(all).for_each(|(n, peer)| lost.add(peer, start + RECONNECT_INTERVAL * n));
        assert_eq!(BTreeSet::from_iter(lost.0.keys()), BTreeSet::from_iter(&all[1..]));
    }

    #[test]
    fn peers_that_left_on_purpose_are_not_dialed() {
        let (start, random) = (Instant::now(), &mut rand::rng());
        let (mut lost, neighbors, [a, b, _]) = parted(start);
        let silent = |silent: EndpointId| move |peer: &EndpointId| *peer == silent;
        assert_eq!(lost.due(&neighbors, start + RECONNECT_INTERVAL, silent(a), random), [a]);
        // The third peer is still connected.
        assert_eq!(lost.due(&neighbors, start + LEAVE_GRACE, silent(b), random).len(), 2);
        assert_eq!(lost.due(&neighbors, start + LEAVE_GRACE, |_| true, random).len(), 2);
    }

    #[test]
    fn excluded_members_are_not_dialed() {
        let (start, random) = (Instant::now(), &mut rand::rng());
        let (mut lost, neighbors, [a, b, c]) = parted(start);
        assert_eq!(lost.due(&neighbors, start + RECONNECT_INTERVAL, |_| true, random).len(), 3);
        lost.keep(|peer| *peer != a);
        let due = lost.due(&neighbors, start + RECONNECT_INTERVAL * 2, |_| true, random);
        assert_eq!(due.into_iter().collect::<BTreeSet<_>>(), BTreeSet::from([b, c]));
    }
}
