//! Registry of all live subscriptions: matches events against them and queues deliveries.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use nostr_gateway_pipeline::{LogEntry, Seq};
use nostr_gateway_protocol::Event;

use super::{
    Interest,
    ephemeral_log::{EphemeralLog, Unstored},
    feed::{Delivery, DeliveryQueue, DirectWriter, Lagged},
    index::{Index, Slot},
};

/// Limit on subscriptions that are not indexed yet.
const MAX_UNINDEXED: usize = 16;
/// Testing a subscription against this many events costs less than indexing a few hundred authors.
const MAX_UNINDEXED_EVENTS: u64 = 128;

pub(super) struct Registry {
    /// Sequence number up to which everything was delivered.
    pub position: Seq,
    pub ephemerals: EphemeralLog,
    connections: HashMap<u64, Connection>,
    /// By slot; `None` if free.
    live: Vec<Option<Live>>,
    free: Vec<Slot>,
    index: Index,
    /// The newest subscriptions, oldest first, each with the `stamp` at its start. They are tested against
    /// every event instead of being indexed, because clients close most subscriptions right after EOSE.
    unindexed: VecDeque<(Slot, u64)>,
    /// Reused for each event.
    candidates: Vec<Slot>,
    /// Number of the current event, used to visit each subscription only once per event.
    stamp: u64,
    touched: Vec<Arc<DeliveryQueue>>,
}

struct Connection {
    inbox: Arc<DeliveryQueue>,
    /// Its live subscriptions.
    live: HashMap<Arc<str>, Slot>,
}

struct Live {
    connection: u64,
    subscription: Arc<str>,
    inbox: Arc<DeliveryQueue>,
    interest: Arc<Interest>,
    generation: u64,
    /// Events up to this sequence number are skipped, because they were sent as stored events.
    after: Seq,
    /// The `stamp` of the last event for which it was visited.
    seen: u64,
}

impl Registry {
    pub fn new(position: Seq) -> Self {
        Self {
            position,
            ephemerals: EphemeralLog::default(),
            connections: HashMap::new(),
            live: Vec::new(),
            free: Vec::new(),
            index: Index::default(),
            unindexed: VecDeque::new(),
            candidates: Vec::new(),
            stamp: 0,
            touched: Vec::new(),
        }
    }

    pub fn connect(
        &mut self,
        connection: u64,
        direct: Option<Box<dyn DirectWriter>>,
    ) -> Arc<DeliveryQueue> {
        let inbox = Arc::new(DeliveryQueue::new(direct));
        let entry = Connection { inbox: inbox.clone(), live: HashMap::new() };
        self.connections.insert(connection, entry);
        inbox
    }

    pub fn insert(
        &mut self,
        connection: u64,
        subscription: &Arc<str>,
        generation: u64,
        interest: &Arc<Interest>,
        after: Seq,
    ) {
        self.remove(connection, subscription);
        let Some(entry) = self.connections.get_mut(&connection) else { return };
        let live = Live {
            connection,
            subscription: subscription.clone(),
            inbox: entry.inbox.clone(),
            interest: interest.clone(),
            generation,
            after,
            seen: 0,
        };
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.live.push(None);
                Slot::try_from(self.live.len() - 1).expect("fewer than 2³² subscriptions are open")
            }
        };
        entry.live.insert(subscription.clone(), slot);
        self.live[slot as usize] = Some(live);
        self.unindexed.push_back((slot, self.stamp));
        self.index_overdue();
    }

    /// Indexes the subscriptions that exceed one of the limits on unindexed ones.
    fn index_overdue(&mut self) {
        while let Some(&(slot, since)) = self.unindexed.front()
            && (self.unindexed.len() > MAX_UNINDEXED || self.stamp - since > MAX_UNINDEXED_EVENTS)
        {
            self.unindexed.pop_front();
            if let Some(Some(live)) = self.live.get(slot as usize) {
                self.index.insert(slot, &live.interest.filters);
            }
        }
    }

    pub fn remove(&mut self, connection: u64, subscription: &Arc<str>) {
        let entry = self.connections.get_mut(&connection);
        if let Some(slot) = entry.and_then(|entry| entry.live.remove(subscription)) {
            self.vacate(slot);
        }
    }

    pub fn disconnect(&mut self, connection: u64) {
        let Some(Connection { live, .. }) = self.connections.remove(&connection) else { return };
        for slot in live.into_values() {
            self.vacate(slot);
        }
    }

    fn vacate(&mut self, slot: Slot) {
        if let Some(live) = self.live.get_mut(slot as usize).and_then(Option::take) {
            match self.unindexed.iter().position(|(other, _)| *other == slot) {
                Some(at) => {
                    self.unindexed.remove(at);
                }
                None => self.index.remove(slot, &live.interest.filters),
            }
            self.free.push(slot);
        }
    }

    /// Delivers log entries. `now` is in Unix seconds. Returns the queues that received something.
    pub fn deliver(&mut self, entries: &[LogEntry], now: u64) -> Vec<Arc<DeliveryQueue>> {
        for entry in entries {
            if entry.event.is_expired(now) {
                continue;
            }
            let wants =
                |live: &Live| entry.seq > live.after && live.interest.wants_unexpired(entry);
            self.offer(&entry.event, Some(entry.seq), wants);
        }
        std::mem::take(&mut self.touched)
    }

    /// Delivers an ephemeral event.
    pub fn deliver_ephemeral(&mut self, passed: Unstored, now: u64) -> Vec<Arc<DeliveryQueue>> {
        if !passed.event.is_expired(now) {
            let wants = |live: &Live| live.interest.wants_ephemeral(&passed);
            self.offer(&passed.event, None, wants);
            self.ephemerals.push(passed);
        }
        std::mem::take(&mut self.touched)
    }

    /// Queues the event for all subscriptions that want it. If a queue is full, a stored event (with `seq`)
    /// removes the subscription from the index, and an ephemeral one is dropped.
    fn offer(&mut self, event: &Arc<Event>, seq: Option<Seq>, wants: impl Fn(&Live) -> bool) {
        self.stamp += 1;
        self.index_overdue();
        let mut candidates = std::mem::take(&mut self.candidates);
        self.index.candidates(event, &mut candidates);
        candidates.extend(self.unindexed.iter().map(|(slot, _)| *slot));
        for slot in candidates.drain(..) {
            let Some(Some(live)) = self.live.get_mut(slot as usize) else { continue };
            if std::mem::replace(&mut live.seen, self.stamp) == self.stamp || !wants(live) {
                continue;
            }
            let delivery = Delivery {
                subscription: live.subscription.clone(),
                generation: live.generation,
                event: event.clone(),
            };
            if live.inbox.push(delivery, event.json().len()) {
                if live.inbox.mark_for_wakeup() {
                    self.touched.push(live.inbox.clone());
                }
            } else if let Some(seq) = seq {
                let lagged = Lagged {
                    subscription: live.subscription.clone(),
                    generation: live.generation,
                    after: seq - 1,
                };
                live.inbox.push_lagged(lagged);
                if live.inbox.mark_for_wakeup() {
                    self.touched.push(live.inbox.clone());
                }
                let (connection, subscription) = (live.connection, live.subscription.clone());
                self.remove(connection, &subscription);
            }
        }
        self.candidates = candidates;
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::{Audience, Owners, Reach, Rights, Scope};
    use nostr_gateway_protocol::{Filter, test_events::Author};

    use super::*;

    #[test]
    fn subscriptions_receive_events_before_and_after_they_are_indexed() {
        const CONNECTIONS: usize = MAX_UNINDEXED + 4;
        let interest = Arc::new(Interest {
            filters: vec![Filter::parse(r#"{"kinds":[1]}"#).unwrap()],
            scope: Scope::All,
            viewer: Rights::default().connect(Default::default(), Default::default()),
            owners: Owners::default(),
        });
        let (mut registry, id) = (Registry::new(0), Arc::<str>::from("s"));
        for connection in 0..CONNECTIONS as u64 {
            registry.connect(connection, None);
            registry.insert(connection, &id, 1, &interest, 0);
        }
        assert_eq!(registry.unindexed.len(), MAX_UNINDEXED);
        // One of them is indexed, the other is not.
        registry.remove(0, &id);
        registry.remove(CONNECTIONS as u64 - 1, &id);

        let [wanted, other] = [1, 7].map(|kind| Arc::new(Author::new(1).sign(1, kind, &[], "")));
        for seq in 1..=MAX_UNINDEXED_EVENTS {
            for (event, receivers) in [(&wanted, CONNECTIONS - 2), (&other, 0)] {
                let (event, reach) = (Arc::clone(event), Reach::first(Audience::Public));
                let entry = LogEntry { seq, event, topic: None, reach, origin: "client".into() };
                let touched = registry.deliver(&[entry], 0);
                assert_eq!(touched.len(), receivers, "{seq}");
                touched.iter().for_each(|inbox| inbox.wake());
            }
        }
        assert!(registry.unindexed.is_empty());
        let mut indexed = Vec::new();
        registry.index.candidates(&wanted, &mut indexed);
        assert_eq!(indexed.len(), CONNECTIONS - 2);
    }
}
