//! What passes between members that are online together.

use super::{super::Sending, world::World};
use crate::private::epochs::{Input, Output};

/// Cards, reports and their receipts take one each.
const MAX_INTRODUCTIONS: usize = 8;

impl World {
    /// Returns whether both have the same roster afterwards, and are on it.
    pub fn handshake(&mut self, one: usize, other: usize) -> bool {
        for (from, to) in [(one, other), (other, one)] {
            let position = self.gateways[to].disk.epochs.position();
            let met = Input::Met { peer: self.id(to), position };
            for output in self.with(from, |gateway, context| gateway.step(met, context)) {
                if let Output::HandOver { handover, .. } = output {
                    let received = Input::Received { peer: self.id(from), handover };
                    self.with(to, |gateway, context| gateway.step(received, context));
                }
            }
        }
        let [first, second] = [one, other].map(|at| &self.gateways[at].disk.epochs);
        first.position().hash == second.position().hash
            && first.is_member(self.id(other))
            && second.is_member(self.id(one))
    }

    /// Starts two gateways, and lets them reconcile and introduce themselves. Returns whether they accept each other.
    pub fn meet(&mut self, one: usize, other: usize) -> bool {
        self.start(one);
        self.start(other);
        if !self.handshake(one, other) {
            return false;
        }
        for (from, to) in [(one, other), (other, one)] {
            if self.gateways[from].sending() == Sending::Events {
                for (_, event) in self.gateways[from].disk.events.clone().values() {
                    self.gateways[to].submit(event);
                }
            }
        }
        for _ in 0..MAX_INTRODUCTIONS {
            self.introduce(one, other);
            if !self.has_news(one, other) && !self.has_news(other, one) {
                return true;
            }
        }
        panic!("{one} and {other} never stop their introductions");
    }

    /// Makes two gateways neighbors, until one of them stops.
    pub fn connect(&mut self, one: usize, other: usize) {
        if self.meet(one, other) {
            for (at, neighbor) in [(one, other), (other, one)] {
                let id = self.id(neighbor);
                self.gateways[at].connected.insert(id);
            }
        }
    }

    fn has_news(&mut self, at: usize, member: usize) -> bool {
        let member = self.id(member);
        self.with(at, |gateway, context| {
            gateway.mailbox(context.now).has_news_for(member, context.now)
        })
    }

    /// Meets a neighbor that has not heard the present report. Returns whether there was one.
    pub(super) fn report_to_neighbor(&mut self, at: usize) -> bool {
        for other in 0..self.gateways.len() {
            let id = self.id(other);
            if self.gateways[at].connected.contains(&id) && self.has_news(at, other) {
                if !self.meet(at, other) {
                    self.gateways[at].connected.remove(&id);
                }
                return true;
            }
        }
        false
    }

    pub fn introduce(&mut self, one: usize, other: usize) {
        let [first, second] = [(one, other), (other, one)].map(|(from, to)| {
            let member = self.id(to);
            self.with(from, |gateway, context| {
                gateway.mailbox(context.now).introduce(member, context)
            })
        });
        for (at, peer, sent, received) in
            [(one, other, &first, &second), (other, one, &second, &first)]
        {
            let introduction = self.gateways[peer].introduction();
            let peer = self.id(peer);
            self.gateways[at].disk.people.insert(peer, introduction);
            let now = self.clock(at);
            let received = serde_json::from_value(serde_json::json!(received)).unwrap();
            self.gateways[at].mailbox(now).on_introduced(peer, sent, &received, now);
            self.gateways[at].save();
        }
    }
}
