//! Reconciliation between simulated nodes. Our own schedule, session locks and id sets decide. The frames are
//! not encoded, but take their time. Simulations are shorter than `RECENT_S`, so each round covers all events.

use std::{collections::HashSet, time::Duration};

use iroh::EndpointId;
use nostr_gateway_protocol::{
    EventId,
    id_set::{Difference, IdSet},
};

use super::{event::SimEvent, world::World};
use crate::sync::{schedule::SessionOutcome, wire::MAX_MESSAGE};

/// The same as `MIN_SESSION_INTERVAL` in `sync/responder.rs`.
const MIN_SESSION_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a peer that does not answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// The loop of `TopicSync::run`.
    pub fn compare(&mut self, node: usize) {
        let now = self.instant();
        let here = &mut self.nodes[node];
        let neighbors: HashSet<_> = here.neighbors.iter().copied().collect();
        here.plans.follow(&neighbors, now);
        while let Some((peer, _)) = self.nodes[node].plans.start(now, &mut self.random) {
            self.lead(node, peer);
        }
        while let Some(peer) = self.nodes[node].plans.schedule_hint(now) {
            let peer = self.index[&peer];
            if self.answers(node, peer) {
                let after = self.network.latency(node, peer) * 3;
                self.plan(peer, after, SimEvent::Hinted { by: node });
            }
        }
        let wake = self.nodes[node].plans.wake().map(|at| self.now + at.duration_since(now));
        let here = &mut self.nodes[node];
        if let Some(at) = wake
            && here.compare_at.is_none_or(|planned| planned <= self.now || at < planned)
        {
            here.compare_at = Some(at);
            self.plan(node, at - self.now, SimEvent::Compare);
        }
    }

    fn lead(&mut self, node: usize, peer: EndpointId) {
        let (there, now) = (self.index[&peer], self.instant());
        if !self.nodes[node].turns.try_initiate(peer) {
            self.nodes[node].plans.ended(&peer, SessionOutcome::Failed, now, &mut self.random);
            return;
        }
        let after = if self.answers(node, there) {
            self.network.latency(node, there) * 3
        } else {
            PEER_TIMEOUT
        };
        self.plan(node, after, SimEvent::Greets { peer: there });
    }

    /// Delivers the hello frame, if the peer can be reached.
    pub fn greets(&mut self, node: usize, peer: usize) {
        let (now, me) = (self.instant(), self.nodes[node].id);
        let latency = self.network.latency(node, peer);
        let answers = self.answers(node, peer);
        let there = &mut self.nodes[peer];
        if !answers || !there.turns.try_respond(there.id, me, MIN_SESSION_INTERVAL, now) {
            self.plan(node, latency, SimEvent::Led { peer, need: None });
            return;
        }
        let (found, rounds) = self.differ(node, peer);
        self.compared += 1;
        let after = latency * (2 * rounds + 2);
        self.plan(node, after, SimEvent::Led { peer, need: Some(found.need) });
        self.plan(peer, after + latency, SimEvent::Followed { by: node, need: found.have });
    }

    /// Reconciles two nodes. Returns the differences, and the number of rounds.
    fn differ(&self, node: usize, peer: usize) -> (Difference, u32) {
        let set = |node: usize| {
            let events = self.nodes[node].events.values();
            let ids: Vec<_> = events.map(|event| (event.created_at, event.id)).collect();
            IdSet::new(&ids, MAX_MESSAGE).expect("the ids are valid")
        };
        let (here, there) = (set(node), set(peer));
        let mut found = Difference::default();
        let mut message = here.first_message().expect("there is a first message");
        for round in 1.. {
            let response = there.respond(&message).expect("the message is valid");
            let (next, new) = here.process(&response).expect("the response is valid");
            found.extend(new);
            match next {
                Some(next) => message = next,
                None => {
                    // This also sorts. The library lists ids in the order of a hash table, and a budget
                    // admits only the first ones.
                    found.deduplicate();
                    return (found, round);
                }
            }
        }
        unreachable!("a reconciliation ends")
    }

    pub fn initiated(&mut self, node: usize, peer: usize, need: Option<Vec<EventId>>) {
        let (now, id) = (self.instant(), self.nodes[peer].id);
        let gained =
            need.filter(|_| self.answers(node, peer)).map(|need| self.pull(node, peer, &need));
        let ended = match gained {
            Some(gained) => SessionOutcome::Done { gained: gained.is_some(), lost: false },
            None => SessionOutcome::Failed,
        };
        let here = &mut self.nodes[node];
        here.turns.release(&id, true);
        here.plans.ended(&id, ended, now, &mut self.random);
        self.gained(node, id, gained.flatten());
    }

    pub fn followed(&mut self, node: usize, by: usize, need: &[EventId]) {
        let (now, id) = (self.instant(), self.nodes[by].id);
        let gained = if self.answers(node, by) { self.pull(node, by, need) } else { None };
        let here = &mut self.nodes[node];
        here.turns.release(&id, false);
        here.plans.followed(&id, true, now);
        self.gained(node, id, gained);
    }

    pub fn hinted(&mut self, node: usize, by: usize) {
        let (now, by) = (self.instant(), self.nodes[by].id);
        self.nodes[node].plans.hinted(&by, now, &mut self.random);
        self.compare(node);
    }

    /// Copies the given events that the other node has. Returns the age of the oldest new one.
    fn pull(&mut self, node: usize, from: usize, ids: &[EventId]) -> Option<u64> {
        let mut max_age_s = None;
        let (peer, now) = (self.nodes[from].id, self.instant());
        for id in ids {
            if let Some(event) = self.nodes[from].events.get(id).cloned()
                && self.nodes[node].admits(peer, &event, now)
            {
                let age_s = self.unix().saturating_sub(event.created_at);
                if self.nodes[node].events.insert(*id, event).is_none() {
                    self.pulled += 1;
                    max_age_s = max_age_s.max(Some(age_s));
                }
            }
        }
        max_age_s
    }

    fn gained(&mut self, node: usize, from: EndpointId, max_age_s: Option<u64>) {
        if let Some(age_s) = max_age_s {
            let now = self.instant();
            self.nodes[node].plans.gained(&from, age_s, now, |_| true);
        }
        self.compare(node);
    }
}
