//! Parameters of the gossip overlay (HyParView and Plumtree), which the simulator uses, too.
//!
//! More than six neighbors save less than one hop among 100 gateways, and each costs keep-alives and
//! announcements.

use std::time::Duration;

use iroh_gossip::proto::{Config, HyparviewConfig, PlumtreeConfig};

use super::wire::MAX_FRAME;

/// Neighbors that gossip keeps in one topic, if there are enough peers.
pub const ACTIVE_VIEW_CAPACITY: usize = 6;

/// How many messages per second may prune the tree, and the time over which a topic's rate is averaged.
pub const PRUNING_MESSAGES_PER_S: f64 = 0.5;
pub const RATE_WINDOW_S: f64 = 4.0;

/// Neighbors that are not in the tree get the ids of messages: after a pause at once, otherwise in batches.
/// No other timer may have this delay, because it tells which one is meant.
pub const ANNOUNCE_DELAY: Duration = Duration::from_millis(5);
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// The round-trip time of a link with 150 ms of latency, with some jitter.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(350);

pub fn config() -> Config {
    Config { membership: membership(), broadcast: broadcast(), max_message_size: MAX_FRAME }
}

/// HyParView: which peers are neighbors.
fn membership() -> HyparviewConfig {
    HyparviewConfig {
        active_view_capacity: ACTIVE_VIEW_CAPACITY,
        // Shuffles and their replies carry all addresses of each peer, and a message over the limit is
        // dropped. With the sender, these are four peers: about 50 IPv6 addresses each fit.
        shuffle_active_view_count: 1,
        shuffle_passive_view_count: 2,
        // In a large topic, nearly every reply needs a new connection.
        shuffle_interval: Duration::from_secs(600),
        // Dialing and the request itself.
        neighbor_request_timeout: 4 * SLOW_ROUND_TRIP,
        ..HyparviewConfig::default()
    }
}

/// Plumtree: which connections carry events, and which only announce them.
fn broadcast() -> PlumtreeConfig {
    PlumtreeConfig {
        // The shortest path differs for each publisher, so switching to it would never end.
        optimization_threshold: u16::MAX.into(),
        dispatch_timeout: ANNOUNCE_DELAY,
        // How long an announced message may take through the tree before it is requested.
        graft_timeout_1: Duration::from_millis(250),
        // Otherwise a missing event is requested from all neighbors before the first can answer.
        graft_timeout_2: SLOW_ROUND_TRIP,
        // Each topic has its own timer, which also runs while the topic is idle.
        cache_evict_interval: Duration::from_secs(10),
        ..PlumtreeConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use iroh_gossip::{
        TopicId,
        proto::{Command, InEvent, OutEvent, PeerData, State, state::MessageKind},
    };
    use rand::{SeedableRng, rngs::StdRng};
    use tokio::time::Instant;

    use super::*;

    const NODES: u8 = 20;
    const EVENTS: u8 = 50;
    const LATENCY: Duration = Duration::from_millis(150);
    /// 48 IPv6 addresses with their ports.
    const ADDRESS_BYTES: usize = 48 * 20;

    #[derive(Debug, Default)]
    struct Traffic {
        longest_message: usize,
        /// Messages with a whole event.
        copies: usize,
    }

    /// Lets the nodes join and shuffle for five minutes. Then one publishes, and every tenth copy is lost.
    fn traffic(membership: HyparviewConfig, broadcast: PlumtreeConfig) -> Traffic {
        let (start, topic) = (Instant::now(), TopicId::from_bytes([1; 32]));
        let membership =
            HyparviewConfig { shuffle_interval: Duration::from_secs(60), ..membership };
        let config = Config { max_message_size: MAX_FRAME, membership, broadcast };
        let new = |node: u8| {
            let (data, random) = (vec![0; ADDRESS_BYTES], StdRng::seed_from_u64(node.into()));
            State::new([node; 32], PeerData::new(data), config.clone(), random)
        };
        let mut nodes: Vec<_> = (0..NODES).map(new).collect();
        let joins = (0..NODES).map(|node| {
            (u64::from(node), node, Command::Join(vec![[0; 32]; usize::from(node > 0)]))
        });
        let events = (0..EVENTS).map(|event| {
            let scope = iroh_gossip::proto::Scope::Swarm;
            (300 + 2 * u64::from(event), 0, Command::Broadcast(vec![event].into(), scope))
        });
        let mut queue = BTreeMap::new();
        let mut order = 0..;
        for (second, node, command) in joins.chain(events) {
            let at = Duration::from_secs(second);
            queue.insert((at, order.next()), (node, InEvent::Command(topic, command)));
        }
        let mut traffic = Traffic::default();
        while let Some(((now, _), (node, event))) = queue.pop_first()
            && now < Duration::from_secs(410)
        {
            for out in nodes[usize::from(node)].handle(event, start + now, None) {
                let (delay, next) = match out {
                    OutEvent::SendMessage(peer, message) => {
                        let size = message.size().unwrap();
                        traffic.longest_message = traffic.longest_message.max(size);
                        if matches!(message.kind(), MessageKind::Data) {
                            traffic.copies += 1;
                            if traffic.copies % 10 == 0 {
                                continue;
                            }
                        }
                        (LATENCY, (peer[0], InEvent::RecvMessage([node; 32], message)))
                    }
                    OutEvent::ScheduleTimer(delay, timer) => {
                        (delay, (node, InEvent::TimerExpired(timer)))
                    }
                    _ => continue,
                };
                queue.insert((now + delay, order.next()), next);
            }
        }
        traffic
    }

    #[test]
    fn shuffles_of_hosts_with_many_addresses_fit_into_a_message() {
        let tuned = traffic(membership(), broadcast()).longest_message;
        let default = traffic(HyparviewConfig::default(), broadcast()).longest_message;
        assert!(tuned <= MAX_FRAME && default > MAX_FRAME, "{tuned}, {default}");
    }

    #[test]
    fn slow_links_cause_fewer_copies_than_with_the_default_timeouts() {
        let tuned = traffic(membership(), broadcast()).copies;
        let graft_timeout_2 = PlumtreeConfig::default().graft_timeout_2;
        let default =
            traffic(membership(), PlumtreeConfig { graft_timeout_2, ..broadcast() }).copies;
        assert!(tuned * 10 < default * 9, "{tuned}, {default}");
    }
}
