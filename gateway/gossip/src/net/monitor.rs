//! Reacts to changes of the network and to silent peers, long before their connections time out.
//!
//! The idle timeout is long, so that connections survive a Wi-Fi handover. A silent connection is closed early
//! only if there is a reason to think that it is dead, or if nothing uses it. One that works is closed if it keeps
//! iroh from dialing the peer at its new address.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use iroh::{EndpointId, Watcher as _, endpoint::Connection};
use netwatch::netmon;
use nostr_gateway_sys::clock::unix_now;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{gossip_connection::probe, stack::StackHandle};
use crate::{
    config::{EndpointConfig, IrohRelays},
    topics::registry::TopicRegistry,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is silent when what we sent has had no answer for this long, or after two keep-alive intervals
/// without any packet.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
const SILENT_AFTER: Duration = Duration::from_secs(11);
/// Time for the topics to learn that closed connections have ended, before their peers are dialed again.
const NEIGHBOR_DOWN_DELAY: Duration = Duration::from_millis(100);
/// In this time after a change of the network, each check probes the connections, and they must answer by the next.
/// One answer is not enough: iroh may open a new path, and then close it or stop sending.
const PROBE_WINDOW: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(3_500);
/// A connection that gossip does not need stays open while requests use it.
const UNUSED_AFTER: Duration = Duration::from_secs(15);
/// If the clock advances by more than this between two checks, the machine has slept. The monotonic clock
/// does not count that time.
const SLEEP_S: u64 = 15;
/// If no iroh relay was connected for this long, the way to the internet may have been down. This machine's
/// interfaces do not show that.
const OFFLINE_AFTER: Duration = Duration::from_secs(10);

/// Watches the interfaces, the clock, the iroh relay and all connections.
pub struct NetworkMonitor {
    stack: Arc<StackHandle>,
    topics: Arc<TopicRegistry>,
    /// By the stable id of each open connection.
    activity: HashMap<usize, Activity>,
    /// The last change of the network.
    changed_at: Option<Instant>,
    /// The time of the last check, if it has probed the connections.
    probed_at: Option<Instant>,
    /// The first check that found no iroh relay connected, if none has since.
    offline_since: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Activity {
    peer: EndpointId,
    opened_at: Instant,
    heard_at: Instant,
    /// The first check at which we had sent something that needs an answer, and nothing has come since.
    asked_at: Option<Instant>,
    streamed_at: Instant,
    counts: Counts,
}

#[derive(Clone, Copy, PartialEq)]
struct Counts {
    received: u64,
    /// Frames that the peer must acknowledge.
    asked: u64,
    streamed: u64,
}

impl Activity {
    fn after(before: Option<Self>, peer: EndpointId, counts: Counts, now: Instant) -> Self {
        let mut activity =
            Self { peer, opened_at: now, heard_at: now, asked_at: None, streamed_at: now, counts };
        // The id of a closed connection may be used again.
        if let Some(old) =
            before.filter(|old| old.peer == peer && old.counts.received <= counts.received)
        {
            activity.opened_at = old.opened_at;
            if old.counts.received == counts.received {
                activity.heard_at = old.heard_at;
                activity.asked_at =
                    old.asked_at.or((counts.asked > old.counts.asked).then_some(now));
            }
            if old.counts.streamed == counts.streamed {
                activity.streamed_at = old.streamed_at;
            }
        }
        activity
    }

    fn is_silent(&self, now: Instant) -> bool {
        self.asked_at.is_some_and(|at| now - at >= ANSWER_TIMEOUT)
            || now - self.heard_at >= SILENT_AFTER
    }
}

impl NetworkMonitor {
    pub fn new(stack: Arc<StackHandle>, topics: Arc<TopicRegistry>) -> Self {
        let (activity, changed_at, probed_at, offline_since) = Default::default();
        Self { stack, topics, activity, changed_at, probed_at, offline_since }
    }

    /// Runs until shutdown. An endpoint on loopback does not depend on the interfaces.
    pub async fn run(mut self, config: EndpointConfig, token: CancellationToken) {
        self.stack.set_has_iroh_relays(config.iroh_relays != IrohRelays::Disabled);

        let monitor = if config.bind.ip().is_loopback() {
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
                    self.check_relay();
                    self.report_online(&config);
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
        self.stack.connection_tracker().connections().iter().for_each(probe);
        self.stack.network_changed();
        self.topics.each(|topic| topic.state.search.restart());
    }

    /// Ends the backoff of dials and discovery when the iroh relay returns.
    fn check_relay(&mut self) {
        let relays = self.stack.endpoint().home_relay_status().get();
        if !relays.iter().any(|relay| relay.is_connected()) {
            self.offline_since.get_or_insert_with(Instant::now);
        } else if self.offline_since.take().is_some_and(|since| since.elapsed() >= OFFLINE_AFTER) {
            tracing::info!("the iroh relay is reachable again; searching for peers");
            self.stack.connection_tracker().backoff.reset();
            self.topics.each(|topic| topic.state.search.restart());
        }
    }

    /// An address proves nothing, because a cable may be pulled. An iroh relay does, or without any, a peer.
    fn report_online(&self, config: &EndpointConfig) {
        let is_online = if config.iroh_relays == IrohRelays::Disabled {
            let now = Instant::now();
            config.bind.ip().is_loopback() || self.activity.values().any(|own| !own.is_silent(now))
        } else {
            self.offline_since.is_none()
        };
        self.stack.set_online(is_online);
    }

    /// Records which connections have received packets. Returns the time of the sample.
    fn sample(&mut self, connections: &[Connection]) -> Instant {
        let (now, before) = (Instant::now(), std::mem::take(&mut self.activity));
        for connection in connections {
            let (id, stats) = (connection.stable_id(), connection.stats());
            let (sent, received) = (stats.frame_tx, stats.frame_rx);
            let counts = Counts {
                received: stats.udp_rx.datagrams,
                asked: sent.ping + sent.stream + sent.datagram,
                streamed: sent.stream + received.stream,
            };
            self.activity.insert(
                id,
                Activity::after(before.get(&id).copied(), connection.remote_id(), counts, now),
            );
        }
        now
    }

    /// Returns whether it has closed a connection as lost.
    fn check(&mut self) -> bool {
        let tracker = self.stack.connection_tracker().clone();
        let connections = tracker.connections();
        let now = self.sample(&connections);
        let is_probing = self.changed_at.is_some_and(|at| PROBE_WINDOW.contains(&(now - at)));
        let probed_at = std::mem::replace(&mut self.probed_at, is_probing.then_some(now));
        let is_cut_off = |own: &Activity| probed_at.is_some_and(|at| own.heard_at <= at);
        let gossip =
            || connections.iter().filter(|connection| connection.alpn() == iroh_gossip::ALPN);
        let activity = |connection: &Connection| self.activity[&connection.stable_id()];
        // Two peers that dialed each other have two gossip connections, and only the one that this side dialed
        // follows a new address. If that one stayed open, only the peer would notice the loss, and it cannot dial.
        let mut lost: HashSet<_> =
            gossip().map(activity).filter(is_cut_off).map(|own| own.peer).collect();
        for peer in tracker.dialed_at_old_address(ANSWER_TIMEOUT) {
            tracing::debug!(peer = %peer.fmt_short(), "dials go to an old address; reconnecting");
            lost.insert(peer);
        }
        // When one peer stops answering, the cause may be our own network.
        let is_in_doubt = gossip().any(|connection| {
            activity(connection)
                .asked_at
                .is_some_and(|at| (CHECK_INTERVAL / 2..ANSWER_TIMEOUT).contains(&(now - at)))
        });
        let mut has_closed = false;
        for connection in &connections {
            let own = activity(connection);
            // The peer may have restarted or moved. iroh would go on dialing it at the old address.
            let has_successor = self.activity.values().any(|other| {
                let is_newer = other.opened_at > own.opened_at && other.opened_at >= own.heard_at;
                // What the other heard before the question proves nothing: the network may be down for both.
                let works_instead =
                    own.is_silent(now) && other.heard_at > own.asked_at.unwrap_or(own.heard_at);
                other.peer == own.peer && !other.is_silent(now) && (is_newer || works_instead)
            });
            if has_successor && own.is_silent(now) || is_cut_off(&own) || lost.contains(&own.peer) {
                tracker.close_as_lost(connection);
                has_closed = true;
            } else if is_probing || has_successor || is_in_doubt && own.heard_at < now {
                probe(connection);
            }
        }
        let heard = gossip().map(activity).filter(|own| !own.is_silent(now));
        let heard: HashSet<_> = heard.map(|own| own.peer).collect();
        for (topic, _) in self.topics.handles() {
            let neighbors = topic.neighbors();
            let is_silent = |peer| !heard.contains(peer);
            topic.search.set_all_silent(!neighbors.is_empty() && neighbors.iter().all(is_silent));
        }
        self.stack.gossip.close_unused(|connection| {
            self.activity
                .get(&connection.stable_id())
                .is_some_and(|own| now - own.streamed_at >= UNUSED_AFTER)
        });
        has_closed
    }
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
    fn a_connection_is_silent_without_an_answer_or_after_two_keep_alives() {
        let (peer, start) = (iroh::SecretKey::from_bytes(&[1; 32]).public(), Instant::now());
        // The packets received and the frames sent in each second; returns when it is silent first.
        let silent_at = |counts: &dyn Fn(u64) -> (u64, u64)| {
            let mut activity = None;
            (0..30).find(|second| {
                let (now, (received, asked)) =
                    (start + Duration::from_secs(*second), counts(*second));
                activity = Some(Activity::after(
                    activity,
                    peer,
                    Counts { received, asked, streamed: 0 },
                    now,
                ));
                activity.unwrap().is_silent(now)
            })
        };
        assert_eq!(silent_at(&|second| (second / 5, second / 5)), None, "keep-alives");
        assert_eq!(
            silent_at(&|second| (second / 5, (second + 1) / 5)),
            None,
            "answers in the next second"
        );
        assert_eq!(silent_at(&|second| (0, second / 5)), Some(7));
        assert_eq!(silent_at(&|_| (0, 0)), Some(11));
    }
}
