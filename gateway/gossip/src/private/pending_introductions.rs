//! Tracks which members have heard who reads at this gateway, so that all of them do, and not only the neighbors.

use std::collections::HashSet;

use iroh::EndpointId;

use super::{PrivateTopic, Readers};

#[derive(Default)]
pub(super) struct PendingIntroductions {
    /// What an introduction says now; nothing during a pause.
    readers: Option<Readers>,
    /// The members that have had an introduction since that changed.
    informed: HashSet<EndpointId>,
    /// The members that were called for nothing else. They do not become neighbors.
    in_flight: HashSet<EndpointId>,
}

impl PendingIntroductions {
    /// Returns whether there is news for all members.
    pub fn update(&mut self, topic: &PrivateTopic) -> bool {
        let readers = if topic.is_confirmed() { Some(topic.own_readers()) } else { None };
        if readers == self.readers {
            return false;
        }
        self.readers = readers;
        self.informed.clear();
        self.readers.is_some()
    }

    pub fn uninformed(&self, mut members: Vec<EndpointId>) -> Vec<EndpointId> {
        members.retain(|member| !self.informed.contains(member));
        members
    }

    pub fn start(&mut self, peers: &[EndpointId]) {
        self.in_flight.extend(peers);
    }

    /// Records the end of a handshake. Returns whether it was only for an introduction.
    pub fn finish(&mut self, peer: EndpointId, has_succeeded: bool) -> bool {
        if has_succeeded {
            self.informed.insert(peer);
        }
        self.in_flight.remove(&peer)
    }
}
