//! The ids that peers have reported as discarded in one topic. Reconciliations with such a peer count them as
//! present, so that they are not requested again and again.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use iroh::EndpointId;
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{EventId, kinds::TopicPart};
use tokio::time::Instant;

use super::{
    discard_reports::{AllDiscards, PeerDiscards},
    topic_state::{PEERS, TopicSyncState},
};

/// Ids that a neighbor reported as discarded. Beyond that, its oldest ones are removed.
const MAX_PEER_DISCARDS: usize = 200_000;
/// The same for other peers. It is lower, because anybody can create endpoint ids.
const MAX_NON_NEIGHBOR_DISCARDS: usize = 5_000;
/// Peers whose discarded ids are remembered.
const MAX_REPORTING_PEERS: usize = 32;
/// Reports of this age are dropped when another report arrives, so that peers which have left free their memory.
const DISCARDS_TTL: Duration = Duration::from_secs(3_600);

impl TopicSyncState {
    /// Records ids that a peer reports as discarded. They matter only for reconciliations with this peer.
    pub fn add_peer_discards(&self, peer: EndpointId, part: TopicPart, gone: &[(u64, EventId)]) {
        if gone.is_empty() {
            return;
        }
        let neighbors: HashSet<_> = self.state.neighbors().into_iter().collect();
        let max =
            if neighbors.contains(&peer) { MAX_PEER_DISCARDS } else { MAX_NON_NEIGHBOR_DISCARDS };
        let mut all = self.discards.lock();
        let now = Instant::now();
        all.gone.retain(|_, discards| now.duration_since(discards.since) < DISCARDS_TTL);
        if all.gone.len() >= MAX_REPORTING_PEERS && !all.gone.contains_key(&peer) {
            let strangers = all.gone.iter().filter(|(peer, _)| !neighbors.contains(*peer));
            let oldest =
                strangers.min_by_key(|(_, discards)| discards.since).map(|(peer, _)| *peer);
            let Some(oldest) = oldest else { return };
            all.gone.remove(&oldest);
        }
        let discards = all
            .gone
            .entry(peer)
            .or_insert_with(|| PeerDiscards { since: now, ids: BTreeSet::new() });
        discards.ids.extend(gone.iter().map(|(at, id)| (part, *at, *id)));
        while discards.ids.len() > max {
            // Ordinary events are dropped first, before profiles and requests to delete or to vanish.
            let rest = (TopicPart::Rest, 0, EventId([0; 32]))..;
            let oldest = discards.ids.range(rest).next().or_else(|| discards.ids.first()).copied();
            let Some(oldest) = oldest else { break };
            discards.ids.remove(&oldest);
        }
    }

    /// Returns the ids within a span that this peer reported as discarded.
    pub fn peer_discards(
        &self,
        peer: EndpointId,
        part: TopicPart,
        span: Span,
    ) -> Vec<(u64, EventId)> {
        if span.from > span.until {
            return Vec::new();
        }
        let all = self.discards.lock();
        let first = EventId([0; 32]);
        let last = EventId([0xff; 32]);
        let range = (part, span.from, first)..=(part, span.until, last);
        let Some(discards) = all.gone.get(&peer) else { return Vec::new() };
        discards.ids.range(range).map(|(_, at, id)| (*at, *id)).collect()
    }

    /// Returns those of the ids that this peer reported as discarded.
    pub fn gone_at(&self, peer: EndpointId, ids: &[EventId]) -> Vec<(u64, EventId)> {
        let wanted: HashSet<_> = ids.iter().collect();
        let all = self.discards.lock();
        let discards = all.gone.get(&peer).into_iter().flat_map(|discards| &discards.ids);
        discards.filter(|(_, _, id)| wanted.contains(id)).map(|(_, at, id)| (*at, *id)).collect()
    }

    /// Drops a peer's reports if its state shows that it may have stored some of these events since.
    pub fn note_state(&self, peer: EndpointId, state: [u8; 16]) {
        let generation = state.first_chunk().copied().unwrap_or_default();
        let AllDiscards { gone, generations } = &mut *self.discards.lock();
        if generations.len() >= PEERS {
            generations.retain(|peer, _| gone.contains_key(peer));
        }
        let previous = generations.insert(peer, generation);
        if previous.is_some_and(|before| before != generation) {
            gone.remove(&peer);
        }
    }

    pub fn forget_peer_discards(&self) {
        self.discards.lock().gone.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::{super::topic_state::tests::topic_sync, *};

    #[test]
    fn discarded_ids_of_a_peer_displace_only_its_own() {
        let (topic_sync, _) = topic_sync();
        let peers: Vec<_> = (0..100).map(|_| iroh::SecretKey::generate().public()).collect();
        let (neighbor, chatty) = (peers[0], peers[1]);
        topic_sync.state.up(neighbor);
        let id = |n: u32| {
            let mut id = [0; 32];
            id[..4].copy_from_slice(&n.to_be_bytes());
            EventId(id)
        };
        topic_sync.add_peer_discards(neighbor, TopicPart::Rest, &[(1, id(1))]);
        topic_sync.add_peer_discards(chatty, TopicPart::Requests, &[(1, id(0))]);
        for n in 0..20 {
            let ids: Vec<_> = (0..1_000).map(|i| (u64::from(n), id(1 + n * 1_000 + i))).collect();
            topic_sync.add_peer_discards(chatty, TopicPart::Rest, &ids);
        }
        let all = Span { from: 0, until: u64::MAX };
        let kept = topic_sync.peer_discards(chatty, TopicPart::Rest, all);
        assert_eq!(kept.len(), MAX_NON_NEIGHBOR_DISCARDS - 1);
        assert!(kept.iter().all(|(at, _)| *at >= 15), "the oldest were removed");
        assert_eq!(
            topic_sync.peer_discards(chatty, TopicPart::Requests, all).len(),
            1,
            "deletion requests are kept"
        );
        peers[2..]
            .iter()
            .for_each(|peer| topic_sync.add_peer_discards(*peer, TopicPart::Rest, &[(1, id(1))]));
        assert_eq!(topic_sync.peer_discards(neighbor, TopicPart::Rest, all), [(1, id(1))]);
        assert_eq!(topic_sync.discards.lock().gone.len(), MAX_REPORTING_PEERS);
        assert_eq!(topic_sync.gone_at(neighbor, &[id(1), id(2)]), [(1, id(1))]);
    }

    #[test]
    fn reports_hold_until_the_first_half_of_the_state_changes() {
        let ((topic_sync, [_, peer]), id, mut state) = (topic_sync(), EventId([1; 32]), [0; 16]);
        topic_sync.note_state(peer, state);
        topic_sync.add_peer_discards(peer, TopicPart::Rest, &[(1, id)]);
        for (changed, left) in [(8, 1), (7, 0)] {
            state[changed] = 1;
            topic_sync.note_state(peer, state);
            assert_eq!(topic_sync.gone_at(peer, &[id]).len(), left);
        }
    }
}
