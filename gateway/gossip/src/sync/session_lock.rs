//! Session locks: two gateways run only one reconciliation of a topic at a time.

use std::{collections::HashMap, time::Duration};

use iroh::EndpointId;
use tokio::time::Instant;

/// Tracked peers before old entries are removed.
const PEERS: usize = 64;

/// The session locks of one topic.
#[derive(Default)]
pub struct SessionLocks {
    /// Peers with a running reconciliation, and whether we initiated it.
    open: HashMap<EndpointId, bool>,
    /// When each peer last initiated a reconciliation.
    followed: HashMap<EndpointId, Instant>,
}

impl SessionLocks {
    pub fn has_any(&self) -> bool {
        !self.open.is_empty()
    }

    /// Locks a session that we initiate, unless one with this peer is running.
    pub fn try_initiate(&mut self, peer: EndpointId) -> bool {
        if self.open.contains_key(&peer) {
            return false;
        }
        self.open.insert(peer, true);
        true
    }

    /// Locks a session that the peer initiates. If both sides begin at once, the one with the lower id is the
    /// initiator. Each peer must wait for `pause` before it may initiate again.
    pub fn try_respond(
        &mut self,
        me: EndpointId,
        peer: EndpointId,
        pause: Duration,
        now: Instant,
    ) -> bool {
        if self.open.get(&peer).is_some_and(|we_lead| !we_lead || me < peer) {
            return false;
        }
        let lately = |at: &Instant| now.saturating_duration_since(*at) < pause;
        if self.followed.get(&peer).is_some_and(lately) {
            return false;
        }
        if self.followed.len() >= PEERS {
            self.followed.retain(|_, at| lately(at));
        }
        self.followed.insert(peer, now);
        self.open.insert(peer, false);
        true
    }

    /// Releases a lock. If both sides began at once, the peer's session may have replaced ours.
    pub fn release(&mut self, peer: &EndpointId, leads: bool) {
        if self.open.get(peer) == Some(&leads) {
            self.open.remove(peer);
        }
    }
}
