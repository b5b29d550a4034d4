//! Reacts to changes of the network and to silent peers, long before their connections time out.
//!
//! The idle timeout is long, so that connections survive a Wi-Fi handover. A silent connection is closed early
//! only if there is a reason to think that it is dead, or if nothing uses it.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use iroh::{EndpointId, Watcher as _, endpoint::Connection};
use netwatch::netmon;
use nostr_gateway_sys::clock::unix_now;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{join_requests::JoinRequest, stack::StackHandle};
use crate::topics::registry::TopicRegistry;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Twice the keep-alive interval.
const SILENT_AFTER: Duration = Duration::from_secs(4);
/// A silent neighbor is disconnected when gossip has sent this many bytes since then, to all peers together:
/// iroh-gossip does not count them by peer. At twice as much for one peer, its flow control window would
/// be full, and gossip would block for all others.
const MAX_BACKLOG: u64 = 512 << 10;
/// Time for the topics to learn that closed connections have ended, before their peers are dialed again.
const NEIGHBOR_DOWN_DELAY: Duration = Duration::from_millis(100);
/// In this time after a change of the network, each check probes the connections, and they must answer by the next.
/// One answer is not enough: iroh may open a new path, and then close it or stop sending.
const PROBE_WINDOW: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(3_500);
/// iroh-gossip never closes the connections with former neighbors, and each costs keep-alives and memory.
const UNUSED_AFTER: Duration = Duration::from_secs(15);
/// If the clock advances by more than this between two checks, the machine has slept. The monotonic clock
/// does not count that time.
const SLEEP_S: u64 = 15;

/// Watches the interfaces, the clock and all connections.
pub struct NetworkMonitor {
    stack: Arc<StackHandle>,
    topics: Arc<TopicRegistry>,
    /// By the stable id of each open connection.
    activity: HashMap<usize, Activity>,
    /// The last change of the network.
    changed_at: Option<Instant>,
    /// The time of the last check, if it has probed the connections.
    probed_at: Option<Instant>,
    /// Checks in a row at which a neighbor had no gossip connection.
    unconnected: HashMap<EndpointId, u32>,
}

#[derive(Clone, Copy)]
struct Activity {
    peer: EndpointId,
    opened_at: Instant,
    heard_at: Instant,
    /// When the peer was last a neighbor, or the connection was opened.
    used_at: Instant,
    received: u64,
    /// Bytes that gossip had sent to all peers at `heard_at`.
    gossiped: u64,
}

impl NetworkMonitor {
    pub fn new(stack: Arc<StackHandle>, topics: Arc<TopicRegistry>) -> Self {
        let (activity, unconnected) = Default::default();
        Self { stack, topics, activity, changed_at: None, probed_at: None, unconnected }
    }

    /// Runs until shutdown. An endpoint on loopback does not depend on the interfaces.
    pub async fn run(mut self, is_on_loopback: bool, token: CancellationToken) {
        let monitor = if is_on_loopback {
            None
        } else {
            netmon::Monitor::new()
                .await
                .inspect_err(|error| tracing::warn!(%error, "cannot watch the network interfaces"))
                .ok()
        };
        let states = monitor.as_ref().map(|monitor| monitor.interface_state().stream());
        let mut states = stream::iter(states).flatten().map(routing).fuse();
        let mut known = states.next().await;
        let mut check = interval(CHECK_INTERVAL);
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut clock = unix_now();
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                Some(state) = states.next() => {
                    if known.replace(state) != known {
                        self.changed("the network changed");
                        check.reset();
                    }
                }
                _ = check.tick() => {
                    if std::mem::replace(&mut clock, unix_now()).abs_diff(clock) > SLEEP_S {
                        self.changed("the machine slept, or its clock was set");
                    }
                    if self.check() {
                        sleep(NEIGHBOR_DOWN_DELAY).await;
                    }
                    self.stack.tick();
                }
            }
        }
    }

    fn changed(&mut self, what: &str) {
        tracing::info!("{what}; searching for peers");
        (self.changed_at, self.probed_at) = (Some(Instant::now()), None);
        probe(&self.stack.connection_tracker().connections());
        self.stack.network_changed();
        self.topics.each(|topic| topic.state.search.restart());
    }

    /// Records which connections have received packets. Returns the time of the sample.
    fn sample(&mut self, connections: &[Connection]) -> Instant {
        let (now, before) = (Instant::now(), std::mem::take(&mut self.activity));
        let gossiped = self.gossiped();
        for connection in connections {
            let (peer, received) = (connection.remote_id(), connection.stats().udp_rx.datagrams);
            // The id of a closed connection may be used again.
            let old = before.get(&connection.stable_id());
            let activity = match old.filter(|old| old.peer == peer && old.received <= received) {
                Some(old) if old.received == received => *old,
                Some(old) => Activity { heard_at: now, received, gossiped, ..*old },
                None => Activity {
                    peer,
                    opened_at: now,
                    heard_at: now,
                    used_at: now,
                    received,
                    gossiped,
                },
            };
            self.activity.insert(connection.stable_id(), activity);
        }
        now
    }

    /// Bytes that gossip has sent to all peers.
    fn gossiped(&self) -> u64 {
        let gossip = self.stack.gossip();
        gossip.metrics().msgs_data_sent_size.get() + gossip.metrics().msgs_ctrl_sent_size.get()
    }

    /// Returns whether it has closed a connection as lost.
    fn check(&mut self) -> bool {
        let tracker = self.stack.connection_tracker().clone();
        let connections = tracker.connections();
        let now = self.sample(&connections);
        let topics = self.topics.handles();
        let neighbors: HashSet<_> =
            topics.iter().flat_map(|(topic, _)| topic.neighbors()).collect();
        for activity in self.activity.values_mut().filter(|own| neighbors.contains(&own.peer)) {
            activity.used_at = now;
        }
        let is_probing = self.changed_at.is_some_and(|at| PROBE_WINDOW.contains(&(now - at)));
        let probed_at = std::mem::replace(&mut self.probed_at, is_probing.then_some(now));
        if is_probing {
            probe(&connections);
        }
        let is_cut_off = |connection: &Connection| {
            probed_at.is_some_and(|at| self.activity[&connection.stable_id()].heard_at <= at)
        };
        // Two peers that dialed each other have two gossip connections, and only the one that this side dialed
        // follows a new address. If that one stayed open, only the peer would notice the loss, and it cannot dial.
        let mut lost: HashSet<EndpointId> = connections
            .iter()
            .filter(|connection| connection.alpn() == iroh_gossip::ALPN && is_cut_off(connection))
            .map(|connection| connection.remote_id())
            .collect();
        for peer in backlogged(self.activity.values(), &neighbors, self.gossiped(), now) {
            tracing::info!(peer = %peer.fmt_short(), "neighbor is silent while events queue up; disconnecting");
            lost.insert(peer);
        }
        let (mut connected, mut heard, mut has_closed) = (HashSet::new(), HashSet::new(), false);
        for connection in &connections {
            let own = self.activity[&connection.stable_id()];
            let is_silent = now - own.heard_at >= SILENT_AFTER;
            // The peer has restarted or moved. iroh would go on dialing it at the old address.
            let is_replaced = is_silent
                && self.activity.values().any(|other| {
                    other.peer == own.peer
                        && other.opened_at > own.heard_at
                        && other.heard_at == now
                });
            if is_replaced || is_cut_off(connection) || lost.contains(&own.peer) {
                tracker.close_as_lost(connection);
                has_closed = true;
            } else if connection.alpn() == iroh_gossip::ALPN {
                if now - own.used_at >= UNUSED_AFTER {
                    connection.close(0_u32.into(), b"not used");
                }
                connected.insert(own.peer);
                heard.extend((!is_silent).then_some(own.peer));
            }
        }
        let before = std::mem::take(&mut self.unconnected);
        for (topic, _) in topics {
            let neighbors = topic.neighbors();
            for peer in neighbors.iter().filter(|peer| !connected.contains(*peer)) {
                self.unconnected.insert(*peer, before.get(peer).map_or(1, |checks| checks + 1));
            }
            let is_silent = |peer| !heard.contains(peer);
            topic.search.set_all_silent(!neighbors.is_empty() && neighbors.iter().all(is_silent));
        }
        // iroh-gossip does not report the end of a connection after the peer has left one of several topics.
        // A join makes it dial, and then it either has this neighbor again or drops it.
        for (peer, _) in self.unconnected.iter().filter(|(_, checks)| **checks == 2) {
            self.stack.join_requests().deliver(JoinRequest { peer: *peer, topic: None });
        }
        has_closed
    }
}

/// Sends a datagram on each connection. Peers acknowledge it, and ignore its content.
fn probe(connections: &[Connection]) {
    for connection in connections {
        let _ = connection.send_datagram(Bytes::from_static(&[0]));
    }
}

/// The silent neighbors that may soon block gossip. None unless another neighbor was heard just now: otherwise
/// our own network may be away, and there is no neighbor to protect.
fn backlogged<'a>(
    connections: impl Iterator<Item = &'a Activity>,
    neighbors: &HashSet<EndpointId>,
    gossiped: u64,
    now: Instant,
) -> Vec<EndpointId> {
    let mut last_heard = HashMap::new();
    for own in connections.filter(|own| neighbors.contains(&own.peer)) {
        let last = last_heard.entry(own.peer).or_insert((own.heard_at, own.gossiped));
        *last = (own.heard_at, own.gossiped).max(*last);
    }
    let is_any_heard = last_heard.values().any(|(at, _)| *at == now);
    // The count starts again when the stack is replaced.
    last_heard.retain(|_, (at, before)| {
        is_any_heard && now - *at >= SILENT_AFTER && gossiped.saturating_sub(*before) >= MAX_BACKLOG
    });
    last_heard.into_keys().collect()
}

/// What decides how this machine reaches others. Interfaces without an address, such as those of containers,
/// come and go without an effect.
fn routing(state: netmon::State) -> (Option<String>, BTreeSet<IpAddr>) {
    (state.default_route_interface, state.local_addresses.regular.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_neighbor_is_dropped_only_with_a_backlog_and_while_another_is_heard() {
        let [frozen, other, former] =
            [1, 2, 3].map(|n| iroh::SecretKey::from_bytes(&[n; 32]).public());
        let start = Instant::now();
        let now = start + SILENT_AFTER;
        let heard = |peer, heard_at| Activity {
            peer,
            opened_at: start,
            heard_at,
            used_at: now,
            received: 1,
            gossiped: 100,
        };
        let dropped = |connections: &[Activity], backlog: u64| {
            backlogged(connections.iter(), &[frozen, other].into(), 100 + backlog, now)
        };
        let (silent, recently) = (heard(frozen, start), start + CHECK_INTERVAL);
        assert_eq!(dropped(&[silent, heard(other, now)], MAX_BACKLOG), [frozen]);
        assert_eq!(dropped(&[silent, heard(other, now)], MAX_BACKLOG - 1), []);
        for kept in [
            &[heard(frozen, recently), heard(other, now)][..],
            &[silent, heard(frozen, now), heard(other, now)],
            &[silent, heard(other, recently)],
            &[silent, heard(former, now)],
            &[silent],
        ] {
            assert_eq!(dropped(kept, MAX_BACKLOG), []);
        }
    }
}
