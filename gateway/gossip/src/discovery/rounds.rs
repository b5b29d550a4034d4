//! Decides when a topic searches for neighbors, and which peers it joins. It uses neither clock nor network,
//! so that the simulator makes the same decisions.
//!
//! What a round does depends on the number of neighbors:
//!
//! - Without any, each round reads the DHT. Rounds are frequent at first, and get rarer while nothing changes.
//! - With a few, the topic keeps searching. After a time without a change, only some rounds read the DHT.
//! - With enough, only the elected members read it, so that a large swarm does not flood the DHT.
//!
//! Neighbors that are all silent count as none. `dht_slot.rs` decides which records a round writes.

use std::{collections::BTreeSet, time::Duration};

use iroh::EndpointId;
use rand::RngExt;
use sha2::{Digest, Sha256};

use super::advertisement::PeerAdvertisement;

/// With fewer neighbors than this, a topic searches for more and publishes a record every minute.
pub const LOW_NEIGHBORS: usize = 4;

/// Delays between two rounds: without neighbors (at first, then, after a long time), with few, with enough.
const FIRST_ALONE_DELAY: Duration = Duration::from_millis(250);
const ALONE_DELAY: Duration = Duration::from_millis(1_500);
const LONG_ALONE_DELAY: Duration = Duration::from_secs(5);
const DELAY_LOW: Duration = Duration::from_secs(15);
const DELAY_ENOUGH: Duration = Duration::from_secs(30);

/// Rounds are frequent up to this time, because two gateways that start together search before either has
/// published a record.
const FREQUENT_ROUNDS_DURATION: Duration = Duration::from_secs(4);
/// Rounds become rarer after this time without neighbors, because most empty topics stay empty.
const RARE_ROUNDS_AFTER: Duration = Duration::from_secs(300);
/// Methods that use the DHT back off after this time without neighbors, up to [`MAX_DELAY`]. Newcomers still
/// find the record in the slot of the hour.
const BACKOFF_AFTER: Duration = Duration::from_secs(120);
pub const MAX_DELAY: Duration = Duration::from_secs(600);

/// After a minute without a change, saved peers are asked about every four seconds.
const SAVED_PEERS_DIVISOR: u32 = 16;
const MAX_SAVED_PEERS_DELAY: Duration = Duration::from_secs(300);

/// Publishers of records that one round joins while there are no neighbors.
const PUBLISHERS: usize = 2;
/// Peers named in records that one round joins while there are no neighbors.
const MAX_REFERRED: usize = 2;
/// Configured or local peers that one round joins while there are no neighbors.
const KNOWN: usize = 4;
/// A topic that keeps its few neighbors probably has no more members. One round in this many reads the DHT.
const EXPLORE_ONE_IN: u32 = 8;

/// The delay until the next round, without jitter; shorter with fewer neighbors.
pub fn next_round_delay(neighbors: usize, alone_for: Duration) -> Duration {
    match neighbors {
        0 if alone_for < FREQUENT_ROUNDS_DURATION => FIRST_ALONE_DELAY,
        0 if alone_for > RARE_ROUNDS_AFTER => LONG_ALONE_DELAY,
        0 => ALONE_DELAY,
        _ if neighbors < LOW_NEIGHBORS => DELAY_LOW,
        _ => DELAY_ENOUGH,
    }
}

/// Like [`next_round_delay`], but grows with the time in which nothing has changed.
pub fn backed_off_delay(neighbors: usize, unchanged_for: Duration) -> Duration {
    match unchanged_for.checked_sub(BACKOFF_AFTER) {
        Some(beyond) if neighbors == 0 => (ALONE_DELAY + beyond / 4).min(MAX_DELAY),
        _ => next_round_delay(neighbors, unchanged_for),
    }
}

/// The least time between two rounds that ask saved peers. It grows also while there are neighbors, because a small
/// topic always has only a few, and its other saved peers may have left it for good.
pub fn saved_peers_delay(unchanged_for: Duration) -> Duration {
    (unchanged_for / SAVED_PEERS_DIVISOR).min(MAX_SAVED_PEERS_DELAY)
}

/// What decides whether a round reads and writes the DHT.
#[derive(Debug, Clone, Copy)]
pub struct RoundStatus {
    pub neighbors: usize,
    /// The time since the neighbors or the network last changed.
    pub unchanged_for: Duration,
    /// Whether we rank before all our neighbors in this minute. Every swarm has at least one such member,
    /// and a large one about one in seven. Among members with enough neighbors, these keep the swarm visible
    /// to newcomers and merge it with other swarms.
    pub is_elected: bool,
}

impl RoundStatus {
    pub fn new(
        me: EndpointId,
        neighbors: &[EndpointId],
        unchanged_for: Duration,
        minute: u64,
    ) -> Self {
        // The order changes every minute, because a member may be unable to reach the DHT.
        let rank = |id: &EndpointId| {
            Sha256::new().chain_update(id.as_bytes()).chain_update(minute.to_be_bytes()).finalize()
        };
        let local_rank = rank(&me);
        let is_elected = neighbors.iter().all(|neighbor| local_rank < rank(neighbor));
        Self { neighbors: neighbors.len(), unchanged_for, is_elected }
    }

    /// Whether rounds are too rare for the slots of single minutes.
    pub fn is_idle(self) -> bool {
        self.neighbors == 0 && self.unchanged_for > RARE_ROUNDS_AFTER
    }

    /// Whether the swarm has kept its members. The DHT then only has to show it to newcomers and other swarms.
    pub fn is_settled(self) -> bool {
        self.neighbors > 0 && self.unchanged_for > BACKOFF_AFTER
    }

    /// Whether a lookup leaves out the slots that only save time.
    pub fn reads_few_slots(self) -> bool {
        self.is_idle() || self.is_settled()
    }

    /// Whether this round reads the DHT.
    pub fn should_look_up(self, random: &mut impl RngExt) -> bool {
        match self.neighbors {
            0 => true,
            1..LOW_NEIGHBORS => {
                self.unchanged_for < RARE_ROUNDS_AFTER || random.random_ratio(1, EXPLORE_ONE_IN)
            }
            _ => self.is_elected && (!self.is_settled() || random.random()),
        }
    }
}

/// Selects the peers that one round joins. Only a few: iroh-gossip accepts every join, and a peer with enough
/// neighbors drops another one for us. Joining all peers would break up a large swarm.
#[derive(Default)]
pub struct RoundSelection {
    publishers: Vec<EndpointId>,
}

impl RoundSelection {
    /// Whether to join the publisher of a record that just arrived, and not only at the end of the round.
    pub fn should_join_publisher(&mut self, publisher: EndpointId, neighbors: usize) -> bool {
        let is_new = !self.publishers.contains(&publisher);
        let follows = neighbors == 0 && is_new && self.publishers.len() < PUBLISHERS;
        self.publishers.extend(follows.then_some(publisher));
        follows
    }

    /// Selects the peers to join at the end of a round, from all that the records name. A publisher may be
    /// gone while its neighbors are still there.
    pub fn finish<'a>(
        &self,
        me: EndpointId,
        neighbors: &[EndpointId],
        sightings: impl Iterator<Item = &'a PeerAdvertisement>,
        random: &mut impl RngExt,
    ) -> Vec<EndpointId> {
        let max = if neighbors.is_empty() { MAX_REFERRED } else { 1 };
        let all = sightings.flat_map(|advertisement| {
            advertisement.neighbors.iter().chain([&advertisement.publisher])
        });
        // Several slots may hold the same peer.
        some(max, unconnected(me, neighbors, all.copied().collect::<BTreeSet<_>>()), random)
    }
}

/// Selects the peers to join from those known without records, while there are few neighbors.
pub fn known(
    me: EndpointId,
    neighbors: &[EndpointId],
    peers: impl IntoIterator<Item = EndpointId>,
    random: &mut impl RngExt,
) -> Vec<EndpointId> {
    let max = match neighbors.len() {
        0 => KNOWN,
        1..LOW_NEIGHBORS => 1,
        _ => 0,
    };
    some(max, unconnected(me, neighbors, peers), random)
}

/// Selects at most `max` peers at random.
pub fn some(max: usize, peers: Vec<EndpointId>, random: &mut impl RngExt) -> Vec<EndpointId> {
    // A set ordered by a random key, so that no id is preferred.
    let peers: BTreeSet<_> = peers.into_iter().map(|peer| (random.random::<u64>(), peer)).collect();
    peers.into_iter().map(|(_, peer)| peer).take(max).collect()
}

/// The `peers` without ourselves and our neighbors.
pub fn unconnected(
    me: EndpointId,
    neighbors: &[EndpointId],
    peers: impl IntoIterator<Item = EndpointId>,
) -> Vec<EndpointId> {
    peers.into_iter().filter(|peer| *peer != me && !neighbors.contains(peer)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_peers_are_asked_less_and_less_often() {
        let delay_ms =
            |unchanged_s| saved_peers_delay(Duration::from_secs(unchanged_s)).as_millis();
        assert_eq!([0, 60, 1_600, 86_400].map(delay_ms), [0, 3_750, 100_000, 300_000]);
    }

    /// The status of one member of a swarm in which all members are neighbors.
    fn status(member: u8, members: usize, time: Duration) -> RoundStatus {
        let id = |number| iroh::SecretKey::from_bytes(&[number; 32]).public();
        let others: Vec<_> = (0..members as u8).filter(|other| *other != member).map(id).collect();
        RoundStatus::new(id(member), &others, time, time.as_secs() / 60)
    }

    #[test]
    fn members_with_enough_neighbors_take_turns_to_read_the_dht() {
        let mut readers = BTreeSet::new();
        for minute in 0..60 {
            let time = Duration::from_secs(60 * minute);
            let reads = |member: &u8| {
                RoundStatus { unchanged_for: Duration::ZERO, ..status(*member, 5, time) }
                    .should_look_up(&mut rand::rng())
            };
            let now: Vec<u8> = (0..5).filter(reads).collect();
            assert_eq!(now.len(), 1, "minute {minute}: {now:?}");
            readers.extend(now);
        }
        assert_eq!(readers.len(), 5);
    }

    #[test]
    fn rounds_are_more_frequent_with_fewer_neighbors() {
        let just = Duration::ZERO;
        let pauses = [0, 1, LOW_NEIGHBORS].map(|neighbors| next_round_delay(neighbors, just));
        assert!(pauses.is_sorted() && pauses[0] < Duration::from_secs(1), "{pauses:?}");
        let alone = [just, FREQUENT_ROUNDS_DURATION, RARE_ROUNDS_AFTER * 2]
            .map(|alone_for| next_round_delay(0, alone_for));
        assert!(alone.is_sorted() && alone[0] < alone[2], "{alone:?}");
    }

    #[test]
    fn settled_topics_rarely_read_the_dht() {
        let random = &mut <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(1);
        // The mean of all members.
        let mut lookups_in_the_second_hour = |neighbors| {
            let (members, mut lookups) = (neighbors + 1, 0);
            for member in 0..members as u8 {
                let mut time = Duration::from_secs(3_600);
                while time < Duration::from_secs(7_200) {
                    lookups += usize::from(status(member, members, time).should_look_up(random));
                    time += backed_off_delay(neighbors, time);
                }
            }
            lookups / members
        };
        assert_eq!(lookups_in_the_second_hour(0), 6);
        assert!((15..45).contains(&lookups_in_the_second_hour(1)));
        assert!((5..16).contains(&lookups_in_the_second_hour(LOW_NEIGHBORS)));
    }
}
