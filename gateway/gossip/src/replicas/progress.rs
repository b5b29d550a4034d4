//! Concludes whether a replica has caught up. It has no clock and no I/O.

use std::{collections::BTreeMap, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::replicas::SharedSettings;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// After a start, a replica waits this long for one that is further, before it serves what it has.
pub const WAIT_FOR_OTHERS: Duration = Duration::from_secs(15);
/// After a fetch of at least this many events, the next range probably lacks some, too.
const MANY_EVENTS: usize = 100;
/// The time that comparing that range may take.
const NEXT_RANGE_TIME: Duration = Duration::from_secs(5);

/// How far a replica is behind. The least is best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lag {
    #[default]
    None,
    /// It has started, and has not compared all its events yet.
    Unknown,
    /// It lacks at least so many events.
    Missing(usize),
}

/// The stream from a neighbor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Link {
    /// It is not open, or has not brought all decisions yet.
    #[default]
    Pending,
    Current,
    /// The neighbor runs 0.4.0 or older, or has not marked the topic.
    Refused,
}

#[derive(Debug, Default)]
pub struct Neighbor {
    pub link: Link,
    /// It has accepted the last stream that reached it.
    pub is_replica: bool,
    /// As it reports it. `None` while it does not answer, or is paused. One that refuses the stream has no lag.
    pub lag: Option<Lag>,
    pub settings: Option<SharedSettings>,
    /// A reconciliation has ended since the follower last saw this, and whether it has covered all time.
    pub reconciled: Option<bool>,
    /// Since the stream was opened, this gateway has got all that the neighbor had.
    pub is_caught_up: bool,
    /// The events that reconciliations are fetching from it.
    pub missing: usize,
    /// An event of the neighbor could not be stored, for example on a full disk; true if it may be of any age. A
    /// reconciliation that covers that time ends this.
    pub loss: Option<bool>,
    /// The size and the end of the last large fetch.
    last_fetch: Option<(usize, Instant)>,
}

impl Neighbor {
    pub fn end_fetch(&mut self, events: usize, now: Instant) {
        self.missing = self.missing.saturating_sub(events);
        if events >= MANY_EVENTS {
            self.last_fetch = Some((events, now));
        }
    }

    /// What later reconciliations fetch is the lag of ordinary load, and does not count.
    fn missing_at(&self, now: Instant) -> usize {
        let recent = self.last_fetch.filter(|(_, at)| now < *at + NEXT_RANGE_TIME);
        let fetching = if self.is_caught_up {
            0
        } else {
            self.missing.max(recent.map_or(0, |(events, _)| events))
        };
        fetching.max(self.loss.is_some().into())
    }
}

#[derive(Debug)]
pub struct Progress {
    pub neighbors: BTreeMap<EndpointId, Neighbor>,
    /// It has neither caught up since its start, nor found that it is alone.
    pub is_starting: bool,
    /// It has never caught up, so it has nothing to serve alone.
    pub is_new: bool,
    /// Since when it has neighbors, or has none.
    since: Instant,
    /// When a neighbor last answered.
    answered_at: Instant,
}

impl Progress {
    pub fn new(now: Instant) -> Self {
        Self {
            neighbors: BTreeMap::new(),
            is_starting: true,
            is_new: false,
            since: now,
            answered_at: now,
        }
    }

    /// Takes the present neighbors. `others` is the number of other members, and `None` until one has admitted this
    /// gateway.
    pub fn update(&mut self, neighbors: &[EndpointId], others: Option<usize>, now: Instant) {
        if self.neighbors.is_empty() != neighbors.is_empty() {
            self.since = now;
        }
        self.neighbors.retain(|peer, _| neighbors.contains(peer));
        for peer in neighbors {
            self.neighbors.entry(*peer).or_default();
        }

        if self.neighbors.values().any(|neighbor| neighbor.lag.is_some()) {
            self.answered_at = now;
        }

        // A member that refuses the stream may lack the local events, so it counts only if there is no other.
        let is_refused = |neighbor: &&Neighbor| neighbor.link == Link::Refused;
        let has_no_other = self.neighbors.values().all(|neighbor| is_refused(&neighbor));
        let all =
            || self.neighbors.values().filter(|neighbor| has_no_other || !is_refused(neighbor));
        let has_ended = match others {
            None => false,
            Some(0) => true,
            Some(_) if neighbors.is_empty() => !self.is_new && now >= self.since + WAIT_FOR_OTHERS,
            Some(_) => {
                all().all(|neighbor| neighbor.is_caught_up)
                    || all()
                        .any(|neighbor| neighbor.is_caught_up && neighbor.lag == Some(Lag::None))
            }
        };
        self.is_starting &= !has_ended;
    }

    pub fn lag(&self, now: Instant) -> Lag {
        match self.neighbors.values().map(|neighbor| neighbor.missing_at(now)).max() {
            Some(events @ 1..) => Lag::Missing(events),
            _ if self.is_starting => Lag::Unknown,
            _ => Lag::None,
        }
    }

    /// Whether clients are better served by another replica. If all are behind, the one that lacks least serves them.
    pub fn is_catching_up(&self, me: EndpointId, now: Instant) -> bool {
        let own = self.lag(now);
        if own == Lag::None {
            return false;
        }
        let is_waiting = self.neighbors.is_empty() || now < self.since + WAIT_FOR_OTHERS;
        if self.is_starting && (self.is_new || is_waiting) {
            return true;
        }
        let mut lags = self.neighbors.iter().filter_map(|(peer, one)| Some((one.lag?, *peer)));
        lags.any(|other| other < (own, me))
    }

    /// Whether no neighbor has answered for some time.
    pub fn is_alone(&self, now: Instant) -> bool {
        now >= self.answered_at + WAIT_FOR_OTHERS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ids() -> [EndpointId; 2] {
        let mut ids = [1, 2].map(|seed| iroh::SecretKey::from_bytes(&[seed; 32]).public());
        ids.sort();
        ids
    }

    /// A replica that has run alone, and then gets a neighbor.
    fn running(peer: EndpointId, now: Instant) -> Progress {
        let mut progress = Progress::new(now);
        progress.update(&[], Some(0), now);
        progress.update(&[peer], Some(1), now);
        progress.neighbors.get_mut(&peer).unwrap().lag = Some(Lag::None);
        progress
    }

    #[test]
    fn a_start_ends_with_a_whole_reconciliation_or_after_a_time_alone() {
        let ([me, peer], start) = (ids(), Instant::now());
        for (others, has_neighbor, is_caught_up, seconds, expected) in [
            (Some(0), false, false, 0, false),
            (Some(1), false, false, 14, true),
            (Some(1), false, false, 15, false),
            (None, false, false, 600, true),
            (Some(1), true, false, 600, true),
            (Some(1), true, true, 0, false),
        ] {
            let neighbors = Vec::from_iter(has_neighbor.then_some(peer));
            let mut progress = Progress::new(start);
            progress.update(&neighbors, others, start);
            progress
                .neighbors
                .values_mut()
                .for_each(|one| (one.is_caught_up, one.lag) = (is_caught_up, Some(Lag::None)));

            let now = start + SECOND * seconds;
            progress.update(&neighbors, others, now);
            let row = (others, has_neighbor, is_caught_up, seconds);
            assert_eq!(progress.is_catching_up(me, now), expected, "{row:?}");
        }
    }

    #[test]
    fn a_replica_that_has_never_caught_up_does_not_serve_alone() {
        let ([me, peer], start) = (ids(), Instant::now());
        let later = start + WAIT_FOR_OTHERS * 10;
        for (neighbors, others, expected) in
            [(&[][..], 1, true), (&[peer], 1, true), (&[], 0, false)]
        {
            let mut progress = Progress { is_new: true, ..Progress::new(start) };
            for now in [start, later] {
                progress.update(neighbors, Some(others), now);
            }
            assert_eq!(progress.is_catching_up(me, later), expected, "{neighbors:?} of {others}");
        }
    }

    #[test]
    fn a_neighbor_that_does_not_answer_keeps_no_replica_from_serving() {
        let ([me, peer], start) = (ids(), Instant::now());
        let mut progress = Progress::new(start);
        for (now, is_alone) in [(start, false), (start + WAIT_FOR_OTHERS, true)] {
            progress.update(&[peer], Some(1), now);
            assert_eq!(progress.is_catching_up(me, now), !is_alone);
            assert_eq!(progress.is_alone(now), is_alone);
        }
    }

    #[test]
    fn beside_a_replica_a_plain_member_neither_ends_a_start_nor_prolongs_it() {
        let ([member, replica], now) = (ids(), Instant::now());
        for (caught_up_with, expected) in [(member, Lag::Unknown), (replica, Lag::None)] {
            let mut progress = Progress::new(now);
            for (peer, link, lag) in
                [(member, Link::Refused, Lag::None), (replica, Link::Current, Lag::Unknown)]
            {
                let is_caught_up = peer == caught_up_with;
                let neighbor =
                    Neighbor { link, lag: Some(lag), is_caught_up, ..Neighbor::default() };
                progress.neighbors.insert(peer, neighbor);
            }

            progress.update(&[member, replica], Some(2), now);
            assert_eq!(progress.lag(now), expected);
        }
    }

    #[test]
    fn after_a_partition_the_replica_that_lacks_least_goes_on_serving() {
        let ([lower, higher], now) = (ids(), Instant::now());
        for (me, peer, missing, lag_of_peer, expected) in [
            (lower, higher, 0, Lag::None, false),
            (lower, higher, 5, Lag::None, true),
            (higher, lower, 5, Lag::Missing(900), false),
            (lower, higher, 900, Lag::Missing(5), true),
            (lower, higher, 5, Lag::Missing(5), false),
            (higher, lower, 5, Lag::Missing(5), true),
        ] {
            let mut progress = running(peer, now);
            let neighbor = progress.neighbors.get_mut(&peer).unwrap();
            (neighbor.missing, neighbor.lag) = (missing, Some(lag_of_peer));
            assert_eq!(progress.is_catching_up(me, now), expected, "{missing}, {lag_of_peer:?}");
        }
    }

    #[test]
    fn only_the_first_reconciliation_counts_and_so_does_the_time_between_its_ranges() {
        let ([me, peer], now) = (ids(), Instant::now());
        let mut progress = running(peer, now);
        progress.neighbors.get_mut(&peer).unwrap().end_fetch(50_000, now);
        assert!(progress.is_catching_up(me, now + SECOND));
        assert!(!progress.is_catching_up(me, now + NEXT_RANGE_TIME));

        let neighbor = progress.neighbors.get_mut(&peer).unwrap();
        (neighbor.is_caught_up, neighbor.missing) = (true, 50_000);
        assert!(!progress.is_catching_up(me, now));
    }

    #[test]
    fn a_replica_that_could_not_store_events_is_behind() {
        let ([me, peer], now) = (ids(), Instant::now());
        let mut progress = running(peer, now);
        let neighbor = progress.neighbors.get_mut(&peer).unwrap();
        (neighbor.is_caught_up, neighbor.loss) = (true, Some(false));
        assert!(progress.is_catching_up(me, now));
    }
}
