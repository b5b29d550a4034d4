//! The gossip connections with each peer, and the messages that wait for one.

use std::{collections::BTreeMap, time::Duration};

use iroh::EndpointId;
use iroh_gossip::TopicId;
use tokio::time::Instant;

use super::{Outbound, Output, overlay::ACTIVE_VIEW_CAPACITY};

/// Connections opened by peers: enough for a hundred topics with all their neighbors.
const MAX_INBOUND: usize = 100 * ACTIVE_VIEW_CAPACITY;
/// Per peer and direction: the one in use, and its predecessor, which may still hold unread messages.
const MAX_PER_PEER: usize = 2;
/// Peers that are being dialed, and the bytes that wait for each: a join for every topic.
const MAX_DIALING: usize = 256;
const MAX_QUEUED_BYTES: usize = 128 << 10;
/// A dial repeats its packets less and less often, so a further message starts another after this time.
const REDIAL_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two reconnections that make a peer forget us.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(15);
/// By then, an older connection with the same peer has proved to work, or is closed.
const SETTLED_AFTER: Duration = Duration::from_secs(5);
const UNUSED_AFTER: Duration = Duration::from_secs(15);

/// Later connections have higher ids.
pub type ConnectionId = u64;

pub(super) struct Connections {
    me: EndpointId,
    open: BTreeMap<ConnectionId, Connection>,
    /// Oldest first, and never empty.
    by_peer: BTreeMap<EndpointId, Vec<ConnectionId>>,
    dialing: BTreeMap<EndpointId, Dialing>,
    reconnected_at: BTreeMap<EndpointId, Instant>,
    last_id: ConnectionId,
}

struct Connection {
    peer: EndpointId,
    is_dialed: bool,
    is_shared: bool,
    opened_at: Instant,
    used_at: Instant,
}

#[derive(Default)]
struct Dialing {
    queued: Vec<Outbound>,
    in_flight: usize,
    started_at: Option<Instant>,
}

impl Connections {
    pub fn new(me: EndpointId) -> Self {
        let (open, by_peer, dialing, reconnected_at) = Default::default();
        Self { me, open, by_peer, dialing, reconnected_at, last_id: 0 }
    }

    /// Returns the messages that have waited for it; `None` when the limit is reached and all others are in use.
    pub fn add(
        &mut self,
        peer: EndpointId,
        is_dialed: bool,
        now: Instant,
        is_neighbor: impl Fn(&EndpointId) -> bool,
        outputs: &mut Vec<Output>,
    ) -> Option<(ConnectionId, Vec<Outbound>)> {
        let same_way =
            Vec::from_iter(self.of(&peer).iter().filter(|id| self.open[id].is_dialed == is_dialed));
        let mut inbound = self.open.iter().filter(|(_, connection)| !connection.is_dialed);
        let replaced = if same_way.len() >= MAX_PER_PEER {
            Some(*same_way[0])
        } else if !is_dialed && inbound.clone().count() >= MAX_INBOUND {
            Some(*inbound.find(|(_, connection)| !is_neighbor(&connection.peer))?.0)
        } else {
            None
        };
        if let Some(id) = replaced {
            self.remove(id);
            outputs.push(Output::Close(id));
        }
        self.last_id += 1;
        self.open.insert(
            self.last_id,
            Connection { peer, is_dialed, is_shared: false, opened_at: now, used_at: now },
        );
        self.by_peer.entry(peer).or_default().push(self.last_id);
        Some((self.last_id, self.dialing.remove(&peer).unwrap_or_default().queued))
    }

    pub fn remove(&mut self, id: ConnectionId) {
        let Some(Connection { peer, .. }) = self.open.remove(&id) else { return };
        let mut others = self.by_peer.remove(&peer).unwrap_or_default();
        others.retain(|other| *other != id);
        self.by_peer.extend((!others.is_empty()).then_some((peer, others)));
    }

    pub fn close_all(&mut self, peer: &EndpointId, outputs: &mut Vec<Output>) {
        for id in self.by_peer.remove(peer).unwrap_or_default() {
            self.open.remove(&id);
            outputs.push(Output::Close(id));
        }
    }

    fn of(&self, peer: &EndpointId) -> &[ConnectionId] {
        self.by_peer.get(peer).map_or(&[], Vec::as_slice)
    }

    /// The connection to send on. The library takes the newest. When two gateways have dialed each other, both
    /// settle on the one that the lower id opened, so that the other can close.
    pub fn current(&self, peer: &EndpointId, now: Instant) -> Option<ConnectionId> {
        let (newest, older) = self.of(peer).split_last()?;
        let is_settled =
            |newest: &Connection| newest.is_shared && now >= newest.opened_at + SETTLED_AFTER;
        if older.is_empty() || !is_settled(&self.open[newest]) {
            return Some(*newest);
        }
        self.of(peer).iter().copied().max_by_key(|id| self.open[id].is_dialed == (self.me < *peer))
    }

    pub fn newest_opened_at(&self, peer: &EndpointId) -> Option<Instant> {
        self.of(peer).last().map(|id| self.open[id].opened_at)
    }

    pub fn opened_at(&self, id: ConnectionId) -> Option<Instant> {
        self.open.get(&id).map(|connection| connection.opened_at)
    }

    pub fn peer(&self, id: ConnectionId) -> Option<EndpointId> {
        self.open.get(&id).map(|connection| connection.peer)
    }

    /// Records a message, and returns the peer.
    pub fn used(&mut self, id: ConnectionId, now: Instant) -> Option<EndpointId> {
        let connection = self.open.get_mut(&id)?;
        connection.used_at = now;
        Some(connection.peer)
    }

    pub fn mark_shared(&mut self, id: ConnectionId) {
        self.open.entry(id).and_modify(|connection| connection.is_shared = true);
    }

    pub fn is_shared(&self, id: ConnectionId) -> bool {
        self.open.get(&id).is_some_and(|connection| connection.is_shared)
    }

    /// The library may send on any of its connections, so all of them stay while it is a neighbor.
    pub fn is_unused(
        &self,
        id: ConnectionId,
        now: Instant,
        is_neighbor: impl Fn(&EndpointId) -> bool,
    ) -> bool {
        self.open.get(&id).is_some_and(|Connection { peer, is_shared, used_at, .. }| {
            now >= *used_at + UNUSED_AFTER
                && (*is_shared && self.current(peer, now) != Some(id) || !is_neighbor(peer))
        })
    }

    /// Keeps a message until the peer is connected. What does not fit is dropped.
    pub fn queue(
        &mut self,
        peer: EndpointId,
        outbound: Outbound,
        now: Instant,
        outputs: &mut Vec<Output>,
    ) {
        // Other peers can cause dials, but must not crowd out our joins.
        let max = if outbound.is_join() { 2 * MAX_DIALING } else { MAX_DIALING };
        if peer == self.me || self.dialing.len() >= max && !self.dialing.contains_key(&peer) {
            return;
        }
        let dialing = self.dialing.entry(peer).or_default();
        let bytes: usize =
            dialing.queued.iter().map(|queued| queued.bytes.len() + size_of::<Outbound>()).sum();
        if bytes < MAX_QUEUED_BYTES && !dialing.queued.contains(&outbound) {
            dialing.queued.push(outbound);
        }
        if dialing.started_at.is_none_or(|at| now >= at + REDIAL_INTERVAL) {
            (dialing.in_flight, dialing.started_at) = (dialing.in_flight + 1, Some(now));
            outputs.push(Output::Dial(peer));
        }
    }

    /// Returns the topics whose messages are given up.
    pub fn dial_failed(&mut self, peer: &EndpointId, outputs: &mut Vec<Output>) -> Vec<TopicId> {
        let Some(mut dialing) = self.dialing.remove(peer) else { return Vec::new() };
        dialing.in_flight -= 1;
        if dialing.in_flight > 0 {
            self.dialing.insert(*peer, dialing);
            return Vec::new();
        }
        outputs.push(Output::GiveUp(*peer));
        dialing.queued.iter().map(|outbound| outbound.topic).collect()
    }

    /// Whether the peer may be reconnected now. If so, it counts as reconnected.
    pub fn may_reconnect(&mut self, peer: EndpointId, now: Instant) -> bool {
        self.reconnected_at.retain(|_, at| now < *at + RECONNECT_INTERVAL);
        let may = !self.reconnected_at.contains_key(&peer);
        self.reconnected_at.entry(peer).or_insert(now);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: usize) -> EndpointId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(n as u64).to_be_bytes());
        iroh::SecretKey::from_bytes(&key).public()
    }

    #[test]
    fn the_limits_close_the_oldest_connection_that_no_neighbor_needs() {
        let (mut table, now, friend) = (Connections::new(peer(9_999)), Instant::now(), peer(0));
        let mut accept = |n, are_all_neighbors| {
            let mut outputs = Vec::new();
            table.add(
                peer(n),
                false,
                now,
                |peer| are_all_neighbors || *peer == friend,
                &mut outputs,
            )?;
            Some(format!("{outputs:?}"))
        };
        for n in [0, 1, 0] {
            assert_eq!(accept(n, false).unwrap(), "[]");
        }
        assert_eq!(accept(0, false).unwrap(), "[Close(1)]", "two per peer");
        for n in 2..MAX_INBOUND - 1 {
            assert_eq!(accept(n, false).unwrap(), "[]");
        }
        assert_eq!(accept(1_000, true), None, "all are in use");
        assert_eq!(accept(1_000, false).unwrap(), "[Close(2)]");
    }

    #[test]
    fn two_gateways_that_dialed_each_other_keep_the_same_connection() {
        let (now, ids) = (Instant::now(), [peer(1), peer(2)]);
        for (order, is_shared) in [([0, 1], true), ([1, 0], true), ([0, 1], false)] {
            // Each side lists the connections that it still needs by the side that dialed them.
            let kept = [0, 1].map(|side| {
                let mut table = Connections::new(ids[side]);
                let mut needed = Vec::new();
                for dialer in if side == 0 { order } else { [0, 1] } {
                    let (id, _) = table
                        .add(ids[1 - side], dialer == side, now, |_| true, &mut Vec::new())
                        .unwrap();
                    table.open.get_mut(&id).unwrap().is_shared = is_shared;
                    needed.push((id, dialer));
                }
                needed.retain(|(id, _)| !table.is_unused(*id, now + UNUSED_AFTER, |_| true));
                Vec::from_iter(needed.into_iter().map(|(_, dialer)| dialer))
            });
            assert_eq!(kept[0], kept[1]);
            assert_eq!(kept[0].len(), if is_shared { 1 } else { 2 });
        }
    }
}
