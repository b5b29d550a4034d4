//! Reacts to changes of the network and to silent peers, long before their connections time out.
//!
//! The idle timeout is long, so that connections survive a Wi-Fi handover. A silent connection is closed early
//! only if there is a reason to think that it is dead, or if nothing uses it.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use iroh::{EndpointId, Watcher as _, endpoint::Connection};
use netwatch::netmon;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::{join_requests::JoinRequest, stack::StackHandle};
use crate::{clock::unix_now, gossip::topics::registry::TopicRegistry};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Twice the keep-alive interval.
const SILENT_AFTER: Duration = Duration::from_secs(4);
/// After a change of the network, a connection has until the second check to receive a packet.
const MIGRATION_TIMEOUT: Duration = Duration::from_millis(1_500);
/// iroh-gossip never closes the connections with former neighbors, and each costs keep-alives and memory.
const UNUSED_AFTER: Duration = Duration::from_secs(15);
/// If the clock advances by more than this between two checks, the machine has slept. The monotonic clock
/// does not count that time.
const SLEEP_S: u64 = 15;

/// Watches the interfaces, the clock and all connections.
pub struct NetworkMonitor {
    net: Arc<StackHandle>,
    topics: Arc<TopicRegistry>,
    /// By the stable id of each open connection.
    activity: HashMap<usize, Activity>,
    /// The last change of the network, until the connections were checked after it.
    changed_at: Option<Instant>,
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
}

impl NetworkMonitor {
    pub fn new(net: Arc<StackHandle>, topics: Arc<TopicRegistry>) -> Self {
        let (activity, unconnected) = Default::default();
        Self { net, topics, activity, changed_at: None, unconnected }
    }

    /// Runs until shutdown. An endpoint on loopback does not depend on the interfaces.
    pub async fn run(mut self, is_on_loopback: bool, token: CancellationToken) {
        let monitor = match is_on_loopback {
            true => None,
            false => netmon::Monitor::new()
                .await
                .inspect_err(|error| tracing::warn!(%error, "cannot watch the network interfaces"))
                .ok(),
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
                    self.check();
                }
            }
        }
    }

    fn changed(&mut self, what: &str) {
        tracing::info!("{what}; searching for peers");
        let connections = self.net.links().connections();
        self.changed_at = Some(self.sample(&connections));
        for connection in connections {
            // Peers acknowledge this, and ignore its content.
            let _ = connection.send_datagram(Bytes::from_static(&[0]));
        }
        self.net.network_changed();
        self.topics.each(|topic| topic.state.search.restart());
    }

    /// Records which connections have received packets. Returns the time of the sample.
    fn sample(&mut self, connections: &[Connection]) -> Instant {
        let (now, before) = (Instant::now(), std::mem::take(&mut self.activity));
        for connection in connections {
            let (peer, received) = (connection.remote_id(), connection.stats().udp_rx.datagrams);
            // The id of a closed connection may be used again.
            let old = before.get(&connection.stable_id());
            let activity = match old.filter(|old| old.peer == peer && old.received <= received) {
                Some(old) if old.received == received => *old,
                Some(old) => Activity { heard_at: now, received, ..*old },
                None => Activity { peer, opened_at: now, heard_at: now, used_at: now, received },
            };
            self.activity.insert(connection.stable_id(), activity);
        }
        now
    }

    fn check(&mut self) {
        let links = self.net.links().clone();
        let connections = links.connections();
        let now = self.sample(&connections);
        let topics = self.topics.handles();
        let neighbors: HashSet<_> =
            topics.iter().flat_map(|(topic, _)| topic.neighbors()).collect();
        for activity in self.activity.values_mut().filter(|own| neighbors.contains(&own.peer)) {
            activity.used_at = now;
        }
        let changed_at = self.changed_at.take_if(|at| now - *at >= MIGRATION_TIMEOUT);
        let is_cut_off = |connection: &Connection| {
            changed_at.is_some_and(|at| self.activity[&connection.stable_id()].heard_at <= at)
        };
        // Two peers that dialed each other have two gossip connections, and only the one that this side dialed
        // follows a new address. If that one stayed open, only the peer would notice the loss, and it cannot dial.
        let lost: HashSet<EndpointId> = connections
            .iter()
            .filter(|connection| connection.alpn() == iroh_gossip::ALPN && is_cut_off(connection))
            .map(|connection| connection.remote_id())
            .collect();
        let (mut connected, mut heard) = (HashSet::new(), HashSet::new());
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
                links.close_as_lost(connection);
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
            self.net.join_requests().deliver(JoinRequest { peer: *peer, topic: None });
        }
    }
}

/// What decides how this machine reaches others. Interfaces without an address, such as those of containers,
/// come and go without an effect.
fn routing(state: netmon::State) -> (Option<String>, BTreeSet<IpAddr>) {
    (state.default_route_interface, state.local_addresses.regular.into_iter().collect())
}
