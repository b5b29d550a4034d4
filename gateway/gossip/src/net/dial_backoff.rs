//! Limits the dials to peers that do not answer, whichever topic or discovery method asks for them.
//!
//! QUIC pads each packet of a dial to 1,200 bytes, and repeats it until the dial ends. So absent peers take
//! turns, and each turn is a short dial. That delays few reunions: a peer dials us when it restarts, changes its
//! network or reaches its iroh relay again, and the first answer after an outage gives all others a turn.

use std::{collections::HashMap, time::Duration};

use iroh::EndpointId;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

/// A peer is absent when it has not answered for this long.
const ABSENT_AFTER: Duration = Duration::from_secs(12);
/// After this long it is gone, and waits in a slower queue.
const GONE_AFTER: Duration = Duration::from_secs(8 * 60);
/// The time between two turns in each queue.
const ABSENT_INTERVAL: Duration = Duration::from_millis(2_500);
const GONE_INTERVAL: Duration = Duration::from_secs(30);
/// A peer waits for at most this many turns of others.
const MAX_TURNS_AHEAD: u32 = 15;
/// An absent peer gets one dial of full length in this time, because looking up a new address can take longer than a
/// short dial.
const FULL_DIAL_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Beyond this, the peer that was dialed least recently is forgotten.
const MAX_PEERS: usize = 1_024;

#[derive(Debug, Default)]
pub struct DialBackoff {
    schedule: Mutex<Schedule>,
    resumed: Notify,
}

impl DialBackoff {
    /// Decides how a peer without a connection may be dialed now.
    pub(super) fn take_turn(&self, peer: EndpointId) -> Turn {
        self.schedule.lock().take_turn(peer, Instant::now())
    }

    /// Completes when waiting dials should ask for their turn again.
    pub(super) fn resumed(&self) -> Notified<'_> {
        self.resumed.notified()
    }

    /// Records that a peer has answered, or has dialed us.
    pub fn connected(&self, peer: &EndpointId) {
        if self.schedule.lock().connected(peer, Instant::now()) {
            self.resumed.notify_waiters();
        }
    }

    /// Forgets which peers are absent: the network has changed, or the user waits for a peer.
    pub fn reset(&self) {
        *self.schedule.lock() = Schedule::default();
        self.resumed.notify_waiters();
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Turn {
    /// Dial until the caller's timeout.
    Full,
    /// Dial for a few seconds.
    Short,
    /// Do not dial before this time.
    Later(Instant),
}

#[derive(Debug, Default)]
struct Schedule {
    peers: HashMap<EndpointId, Unanswered>,
    absent: Queue,
    gone: Queue,
}

#[derive(Debug, Default)]
struct Queue {
    last_turn: Option<Instant>,
}

impl Queue {
    /// Returns the time of a new turn at the end of the queue.
    fn add_turn(&mut self, interval: Duration, now: Instant) -> Instant {
        let latest = now + interval * MAX_TURNS_AHEAD;
        let turn = self.last_turn.unwrap_or(now).clamp(now, latest) + interval;
        self.last_turn = Some(turn);
        turn
    }
}

#[derive(Debug)]
struct Unanswered {
    since: Instant,
    next_turn: Instant,
    last_full_dial: Instant,
}

impl Schedule {
    fn take_turn(&mut self, peer: EndpointId, now: Instant) -> Turn {
        if self.peers.len() >= MAX_PEERS
            && !self.peers.contains_key(&peer)
            && let Some((&oldest, _)) = self.peers.iter().min_by_key(|(_, other)| other.next_turn)
        {
            self.peers.remove(&oldest);
        }
        let new = Unanswered { since: now, next_turn: now, last_full_dial: now };
        let peer = self.peers.entry(peer).or_insert(new);
        let silence = now - peer.since;
        if silence < ABSENT_AFTER {
            return Turn::Full;
        }
        if now < peer.next_turn {
            return Turn::Later(peer.next_turn);
        }
        peer.next_turn = if silence < GONE_AFTER {
            self.absent.add_turn(ABSENT_INTERVAL, now)
        } else {
            self.gone.add_turn(GONE_INTERVAL, now)
        };
        if now - peer.last_full_dial < FULL_DIAL_INTERVAL {
            return Turn::Short;
        }
        peer.last_full_dial = now;
        Turn::Full
    }

    /// Returns whether the peer was absent. The network may be back then, so all others get a turn.
    fn connected(&mut self, peer: &EndpointId, now: Instant) -> bool {
        let was_absent =
            self.peers.remove(peer).is_some_and(|peer| now - peer.since >= ABSENT_AFTER);
        if was_absent {
            for other in self.peers.values_mut() {
                other.next_turn = other.next_turn.min(now);
            }
            self.absent = Queue::default();
            self.gone = Queue::default();
        }
        was_absent
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use iroh::{Endpoint, EndpointAddr, address_lookup::memory::MemoryLookup};
    use tokio::time::timeout;

    use super::*;
    use crate::net::{
        connection_tracker::{
            ConnectionTracker,
            tests::{ALPN, endpoint},
        },
        dial::{dial, dial_without_waiting},
        endpoint::add_hints,
    };

    fn id(number: u8) -> EndpointId {
        iroh::SecretKey::from_bytes(&[number; 32]).public()
    }

    /// Asks for each peer twice a second. Returns their short dials, and the full dials of all.
    fn run<const N: usize>(
        schedule: &mut Schedule,
        start: Instant,
        seconds: Range<u64>,
    ) -> ([u32; N], u32) {
        let peers: [_; N] = std::array::from_fn(|number| id(number as u8));
        let (mut short, mut full) = ([0; N], 0);
        for step in seconds.start * 2..seconds.end * 2 {
            for (peer, short) in peers.iter().zip(&mut short) {
                match schedule.take_turn(*peer, start + Duration::from_millis(500 * step)) {
                    Turn::Full => full += 1,
                    Turn::Short => *short += 1,
                    Turn::Later(_) => {}
                }
            }
        }
        (short, full)
    }

    #[tokio::test]
    async fn a_dial_waits_for_its_turn_until_another_peer_returns() {
        let tracker = ConnectionTracker::default();
        let here = endpoint(tracker.clone()).await;
        let (dialed, other) =
            tokio::join!(endpoint(Default::default()), endpoint(Default::default()));
        let address =
            |of: &Endpoint| EndpointAddr::new(of.id()).with_ip_addr(of.bound_sockets()[0]);
        add_hints(&here, MemoryLookup::from_endpoint_info([address(&dialed)]));
        for peer in [&dialed, &other] {
            let since = Instant::now() - ABSENT_AFTER;
            let absent = Unanswered { since, next_turn: since + GONE_AFTER, last_full_dial: since };
            tracker.backoff.schedule.lock().peers.insert(peer.id(), absent);
        }
        let at_once =
            timeout(GONE_INTERVAL, dial_without_waiting(&here, &tracker, dialed.id(), ALPN));
        assert!(at_once.await.unwrap().unwrap().is_none());
        let accept = async |at: &Endpoint| at.accept().await.unwrap().await.unwrap();
        let mut dialing = Box::pin(async {
            tokio::join!(dial(&here, &tracker, dialed.id(), ALPN), accept(&dialed))
        });
        assert!(timeout(Duration::from_millis(500), &mut dialing).await.is_err());
        let _connections = tokio::join!(other.connect(address(&here), ALPN), accept(&here));
        timeout(GONE_INTERVAL, dialing).await.unwrap().0.unwrap();
        assert!(tracker.backoff.schedule.lock().peers.is_empty());
    }

    #[test]
    fn absent_peers_share_fewer_and_fewer_turns() {
        let (schedule, start) = (&mut Schedule::default(), Instant::now());
        assert_eq!(run(schedule, start, 0..12), ([0; 4], 96));
        run::<4>(schedule, start, 12..60);
        assert_eq!(run(schedule, start, 60..120), ([6; 4], 0));
        run::<4>(schedule, start, 120..600);
        assert_eq!(run(schedule, start, 600..2_160), ([12; 4], 4));
        // Those that are gone do not delay one that was just lost.
        run::<5>(schedule, start, 2_160..2_200);
        assert_eq!(run(schedule, start, 2_200..2_320), ([1, 1, 1, 1, 48], 0));
    }

    #[test]
    fn the_return_of_an_absent_peer_gives_the_others_a_turn() {
        let (schedule, start) = (&mut Schedule::default(), Instant::now());
        run::<2>(schedule, start, 0..610);
        let now = start + Duration::from_secs(610);
        assert_eq!(schedule.take_turn(id(9), now), Turn::Full);
        assert!(!schedule.connected(&id(9), now), "it has answered at once");
        assert!(matches!(schedule.take_turn(id(1), now), Turn::Later(_)));
        assert!(schedule.connected(&id(0), now));
        let turns = [0, 1, 1].map(|peer| schedule.take_turn(id(peer), now));
        assert_eq!(turns, [Turn::Full, Turn::Short, Turn::Later(now + GONE_INTERVAL)]);
    }
}
