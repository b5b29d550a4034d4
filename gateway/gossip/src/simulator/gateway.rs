//! The gateway around the swarms: discovery, sending, checking and fetching.

use std::{collections::HashSet, sync::Arc, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::{Outcome, WayOut};
use nostr_gateway_protocol::{
    Event, EventId,
    frame::{self, GossipFrame, MAX_GOSSIP_BYTES},
};
use rand::RngExt;

use super::{
    event::SimEvent,
    world::{Node, TOPIC, World},
};
use crate::{
    broadcast::send_queue::{self, Outgoing},
    discovery::{dht_slot::Slot, reconnect, rounds},
    fetch::schedule::FetchRequest,
    swarm::MessageValidation,
    swarm::wire::MessageId,
};

/// Duration of a DHT operation, in milliseconds.
const DHT_MS: std::ops::Range<u64> = 80..400;
/// Timeout of a peer that does not answer, as in `fetch/request.rs`.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    pub fn neighbor_up(&mut self, node: usize, peer: EndpointId) {
        let now = self.instant();
        let here = &mut self.nodes[node];
        if here.neighbors.insert(peer) {
            here.plans.arrived(peer, now);
            here.changed_at = self.now;
        }
        self.plan(node, Duration::ZERO, SimEvent::Compare);
        self.plan(node, Duration::ZERO, SimEvent::Send);
        self.plan(node, Duration::ZERO, SimEvent::Fetch);
    }

    pub fn neighbor_down(&mut self, node: usize, peer: EndpointId) {
        let now = self.instant().into_std();
        let here = &mut self.nodes[node];
        if !here.neighbors.remove(&peer) {
            return;
        }
        here.lost.add(peer, now);
        here.changed_at = self.now;
        if here.neighbors.is_empty() {
            // Without neighbors, search at once.
            self.look_after(node, Duration::ZERO);
            self.ask_configured_after(node, Duration::ZERO);
        }
    }

    // Discovery.

    /// Publishes the records that are due, and schedules the next round.
    fn end_round(&mut self, node: usize, number: u64) {
        let (minute, now, status) = (self.unix() / 60, self.instant(), self.status(node));
        let republish = Duration::from_secs(self.discovery.republish_s);
        for slot in self.nodes[node].record.due(status, minute, republish, now) {
            self.nodes[node].record.published(slot, now, &mut self.random);
            let after = self.dht_time();
            self.plan(node, after, SimEvent::Publish { slot });
        }
        if number == self.nodes[node].look {
            let pause = self.pause(node, rounds::backed_off_delay);
            self.look_after(node, pause);
        }
    }

    fn status(&self, node: usize) -> rounds::RoundStatus {
        let here = &self.nodes[node];
        let neighbors: Vec<_> = here.neighbors.iter().copied().collect();
        rounds::RoundStatus::new(here.id, &neighbors, self.now - here.changed_at, self.unix() / 60)
    }

    pub fn put_record(&mut self, node: usize, slot: Slot) {
        let record = self.record(node);
        self.dht.put(self.network.side(node), slot, &record, &mut self.random);
    }

    /// Schedules a lookup in place of the planned one.
    pub fn look_after(&mut self, node: usize, after: Duration) {
        if self.has_dht {
            self.nodes[node].look += 1;
            let number = self.nodes[node].look;
            self.plan(node, after, SimEvent::Look { number });
        }
    }

    pub fn look(&mut self, node: usize, number: u64) {
        if number != self.nodes[node].look {
            return;
        }
        if self.status(node).should_look_up(&mut self.random) {
            let (after, minute) = (self.dht_time(), self.unix() / 60);
            self.plan(node, after, SimEvent::Looked { number, minute });
        } else {
            self.end_round(node, number);
        }
    }

    pub fn looked(&mut self, node: usize, number: u64, minute: u64) {
        let (side, me) = (self.network.side(node), self.nodes[node].id);
        let mut seen = Vec::new();
        for slot in Slot::to_read(minute, self.status(node).reads_few_slots()) {
            let mut records = self.dht.get(side, slot);
            let all = records.len();
            records.retain(|record| record.publisher != me);
            let now = self.instant();
            self.nodes[node].record.observed(slot, now, records.len() == all);
            records.truncate(self.discovery.records_per_minute);
            seen.extend(records);
        }
        let mut choice = rounds::RoundSelection::default();
        for record in &seen {
            if choice.should_join_publisher(record.publisher, self.nodes[node].neighbors.len()) {
                self.join_new(node, [record.publisher]);
            }
        }
        let neighbors: Vec<_> = self.nodes[node].neighbors.iter().copied().collect();
        let chosen = choice.finish(me, &neighbors, seen.iter(), &mut self.random);
        self.join_new(node, chosen);
        self.end_round(node, number);
    }

    pub fn ask_configured_after(&mut self, node: usize, after: Duration) {
        if !self.nodes[node].configured.is_empty() {
            self.nodes[node].ask += 1;
            let number = self.nodes[node].ask;
            self.plan(node, after, SimEvent::Configured { number });
        }
    }

    pub fn ask_configured(&mut self, node: usize, number: u64) {
        if number == self.nodes[node].ask {
            let here = &self.nodes[node];
            let neighbors: Vec<_> = here.neighbors.iter().copied().collect();
            let configured = here.configured.clone();
            let chosen = rounds::known(here.id, &neighbors, configured, &mut self.random);
            self.join_new(node, chosen);
            let pause = self.pause(node, rounds::next_round_delay);
            self.ask_configured_after(node, pause);
        }
    }

    /// The loop of `Reconnector::run`.
    pub fn seek(&mut self, node: usize) {
        self.plan(node, reconnect::RECONNECT_INTERVAL, SimEvent::Seek);
        self.close_unused(node);
        let (now, here) = (self.instant().into_std(), &mut self.nodes[node]);
        let is_silent = |peer: &EndpointId| here.silent.contains(peer);
        for peer in here.lost.due(&here.neighbors, now, is_silent, &mut self.random) {
            // A peer that does not answer is dialed again in the next round.
            if self.answers(node, self.index[&peer]) {
                self.join_new(node, [peer]);
            }
        }
    }

    fn pause(&mut self, node: usize, delay: fn(usize, Duration) -> Duration) -> Duration {
        let here = &self.nodes[node];
        let jitter = Duration::from_millis(self.random.random_range(0..=self.discovery.jitter_ms));
        delay(here.neighbors.len(), self.now - here.changed_at) + jitter
    }

    fn dht_time(&mut self) -> Duration {
        Duration::from_millis(self.random.random_range(DHT_MS))
    }

    fn join_new(&mut self, node: usize, peers: impl IntoIterator<Item = EndpointId>) {
        let here = &self.nodes[node];
        let neighbors: Vec<_> = here.neighbors.iter().copied().collect();
        for peer in rounds::unconnected(here.id, &neighbors, peers) {
            self.gossip(node, |swarms, now| swarms.join(TOPIC, peer, now));
        }
    }

    // Sending and receiving.

    /// Publishes an event of a client at this node.
    pub fn publish(&mut self, node: usize, event: &Event) {
        let event = Arc::new(event.clone());
        let since = self.instant();
        let here = &mut self.nodes[node];
        here.events.insert(event.id, (*event).clone());
        here.outgoing.push(Outgoing {
            copy: None,
            event,
            is_ephemeral: false,
            way_out: WayOut::PublicTopic,
            since,
        });
        self.plan(node, Duration::ZERO, SimEvent::Send);
    }

    /// The loop of `TopicSender::run`.
    pub fn send(&mut self, node: usize) {
        let (now, unix) = (self.instant(), self.unix());
        loop {
            let here = &mut self.nodes[node];
            if here.sending || here.neighbors.is_empty() {
                return;
            }
            if here.send_queue.is_empty() {
                if here.outgoing.is_empty() {
                    return;
                }
                let max = here.outgoing.len().min(send_queue::QUEUE);
                let batch = here.outgoing.drain(..max).collect();
                here.send_queue.add(batch, MAX_GOSSIP_BYTES, now, unix, |_| {});
                continue;
            }
            let Some((bytes, at)) = here.send_queue.next(now, unix, |_| {}) else { continue };
            if at > now {
                here.sending = true;
                self.plan(node, at - now, SimEvent::Send);
                return;
            }
            here.send_queue.sent(now);
            self.gossip(node, |swarms, now| swarms.broadcast(TOPIC, bytes, now));
        }
    }

    /// What `TopicActor` and the pipeline do with a message.
    pub fn check(&mut self, node: usize, id: MessageId, from: EndpointId, content: &[u8]) {
        let (now, here) = (self.instant(), &mut self.nodes[node]);
        let is_accepted = !here.refuses;
        match GossipFrame::decode(content) {
            _ if !is_accepted => {}
            Ok(GossipFrame::Event(json)) => {
                let event = Event::parse(json).expect("simulated nodes send valid events");
                if !here.admits(from, &event, now) {
                    return self.gossip(node, |swarms, now| {
                        swarms.decide(TOPIC, id, MessageValidation::OverBudget, now)
                    });
                }
                here.heard.push((event.id, here.hops[&id], self.now));
                here.events.entry(event.id).or_insert(event);
            }
            Ok(GossipFrame::Announce(ids)) => {
                here.held.push((id, frame::ids(ids)));
                here.fetches.add(from, frame::ids(ids), now);
                return self.fetch(node);
            }
            other => panic!("a gateway sent a bad frame: {other:?}"),
        }
        let decision =
            if is_accepted { MessageValidation::Accept } else { MessageValidation::Refuse };
        self.gossip(node, |swarms, now| swarms.decide(TOPIC, id, decision, now));
    }

    // Fetches: the loop of `AnnouncementFetcher::run`.

    pub fn fetch(&mut self, node: usize) {
        let Node { held, events, .. } = &mut self.nodes[node];
        let stored = held.extract_if(.., |(_, ids)| ids.iter().any(|id| events.contains_key(id)));
        for (id, _) in Vec::from_iter(stored) {
            self.gossip(node, |swarms, now| {
                swarms.decide(TOPIC, id, MessageValidation::Accept, now)
            });
        }
        let now = self.instant();
        let neighbors: Vec<_> = self.nodes[node].neighbors.iter().copied().collect();
        while let Some(mut job) = self.nodes[node].fetches.start(&neighbors, now) {
            let here = &mut self.nodes[node];
            let missing: HashSet<EventId> =
                job.ids().iter().filter(|id| !here.events.contains_key(*id)).copied().collect();
            job.retain(&missing);
            let wanted = job.wanted();
            if wanted.is_empty() {
                here.fetches.ended(job, now);
                continue;
            }
            let peer = self.index[&job.peer()];
            let after = if self.answers(node, peer) {
                self.network.latency(node, peer) * 4
            } else {
                STALL_TIMEOUT
            };
            self.plan(node, after, SimEvent::Answered { job: Box::new(job), wanted });
        }
        let wake = self.nodes[node].fetches.wake(now).map(|at| self.now + (at - now));
        let here = &mut self.nodes[node];
        if let Some(at) = wake
            && here.fetch_at.is_none_or(|planned| planned <= self.now || at < planned)
        {
            here.fetch_at = Some(at);
            self.plan(node, at - self.now, SimEvent::Fetch);
        }
    }

    pub fn answered(&mut self, node: usize, mut job: FetchRequest, wanted: &[EventId]) {
        let (peer, now) = (self.index[&job.peer()], self.instant());
        if self.answers(node, peer) {
            for id in wanted {
                if let Some(event) = self.nodes[peer].events.get(id).cloned()
                    && self.nodes[node].admits(job.peer(), &event, now)
                {
                    job.record_outcome(*id, &Outcome::Stored(0));
                    self.nodes[node].events.insert(*id, event);
                }
            }
        }
        self.nodes[node].fetches.ended(job, now);
        self.fetch(node);
    }
}
