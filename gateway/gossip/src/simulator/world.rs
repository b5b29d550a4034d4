//! The clock, the nodes and the event queue of the simulator.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap},
    time::Duration,
};

use iroh::{EndpointId, SecretKey};
use iroh_gossip::TopicId;
use nostr_gateway_protocol::{Event, EventId};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use super::{
    event::SimEvent,
    flood::Budget,
    links::End,
    network::{Dht, SimNetwork, mix},
};
use crate::{
    broadcast::send_queue::{Outgoing, SendQueue},
    config::{DiscoveryConfig, SyncConfig},
    discovery::{advertisement::PeerAdvertisement, dht_slot::PublishedRecords, reconnect},
    fetch::schedule::Schedule,
    swarm::{ConnectionId, Swarms, wire::MessageId},
    sync::{schedule::SyncSchedule, session_lock::SessionLocks},
    topics::lost_neighbors::LostNeighbors,
};

pub const TOPIC: TopicId = TopicId::from_bytes([7; 32]);
/// Unix time at the start.
const UNIX: u64 = 1_800_000_000;
/// How long it takes to notice that a peer is gone.
pub const IDLE: Duration = Duration::from_secs(6);

/// One gateway in one topic.
pub struct Node {
    pub id: EndpointId,
    /// Counts the starts. Events planned for an earlier life are ignored.
    pub life: u32,
    pub alive: bool,
    pub swarms: Swarms,
    pub timer_at: Option<Instant>,
    /// The index of each open connection in [`World::ends`].
    pub ends: BTreeMap<ConnectionId, usize>,
    /// Its policy refuses all events.
    pub refuses: bool,
    /// Without one, it stores all events.
    pub budget: Option<Budget>,
    /// The hops of the first copy of each message.
    pub hops: HashMap<MessageId, u32>,
    /// Announcements that wait for one of their events.
    pub held: Vec<(MessageId, Vec<EventId>)>,
    pub neighbors: BTreeSet<EndpointId>,
    pub changed_at: Duration,
    pub lost: LostNeighbors,
    /// Peers whose last connection timed out.
    pub silent: BTreeSet<EndpointId>,
    /// The peers that a user configured.
    pub configured: Vec<EndpointId>,
    /// The number of the current lookup. Earlier ones are ignored.
    pub look: u64,
    /// The same for joins of the configured peers.
    pub ask: u64,
    pub record: PublishedRecords,
    pub outgoing: Vec<Outgoing>,
    pub send_queue: SendQueue,
    pub sending: bool,
    pub fetches: Schedule,
    pub fetch_at: Option<Duration>,
    pub plans: SyncSchedule,
    pub turns: SessionLocks,
    pub compare_at: Option<Duration>,
    // What the store would have, kept across restarts.
    pub events: BTreeMap<EventId, Event>,
    /// The events received by gossip, with hops and time.
    pub heard: Vec<(EventId, u32, Duration)>,
}

struct Planned {
    node: usize,
    life: u32,
    what: SimEvent,
}

pub struct World {
    start: Instant,
    /// Time since the start.
    pub now: Duration,
    pub random: StdRng,
    pub nodes: Vec<Node>,
    pub index: HashMap<EndpointId, usize>,
    pub network: SimNetwork,
    pub ends: Vec<End>,
    pub dht: Dht,
    pub has_dht: bool,
    pub discovery: DiscoveryConfig,
    /// Time, order, and index in `planned`.
    queue: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    planned: Vec<Option<Planned>>,
    free: Vec<usize>,
    number: u64,
    /// A hash of everything that happened, in order.
    pub trace: u64,
    pub happened: u64,
    /// Gossip messages with an event or ids, and all others.
    pub frames: u64,
    pub control: u64,
    /// Reconciliations, and the events that they brought.
    pub compared: u64,
    pub pulled: u64,
    /// How often a gateway would have dropped a peer.
    pub drops: u64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self {
            start: Instant::now(),
            now: Duration::ZERO,
            random: StdRng::seed_from_u64(seed),
            nodes: Vec::new(),
            index: HashMap::new(),
            network: SimNetwork::new(mix(seed)),
            ends: Vec::new(),
            dht: Dht::default(),
            has_dht: true,
            discovery: DiscoveryConfig::default(),
            queue: BinaryHeap::new(),
            planned: Vec::new(),
            free: Vec::new(),
            number: 0,
            trace: 0,
            happened: 0,
            frames: 0,
            control: 0,
            compared: 0,
            pulled: 0,
            drops: 0,
        }
    }

    pub fn instant(&self) -> Instant {
        self.start + self.now
    }

    pub fn unix(&self) -> u64 {
        UNIX + self.now.as_secs()
    }

    /// Starts a gateway with these configured peers.
    pub fn add(&mut self, configured: &[usize]) -> usize {
        let node = self.nodes.len();
        let mut key = [0; 32];
        self.random.fill(&mut key);
        let id = SecretKey::from_bytes(&key).public();
        let configured = configured.iter().map(|other| self.nodes[*other].id).collect();
        let new = self.fresh(id, configured);
        self.nodes.push(new);
        self.index.insert(id, node);
        self.begin(node);
        node
    }

    fn fresh(&mut self, id: EndpointId, configured: Vec<EndpointId>) -> Node {
        Node {
            id,
            life: 0,
            alive: true,
            swarms: Swarms::new(id, self.random.random()),
            timer_at: None,
            ends: BTreeMap::new(),
            refuses: false,
            budget: None,
            hops: HashMap::new(),
            held: Vec::new(),
            neighbors: BTreeSet::new(),
            changed_at: self.now,
            lost: LostNeighbors::default(),
            silent: BTreeSet::new(),
            configured,
            look: 0,
            ask: 0,
            record: PublishedRecords::default(),
            outgoing: Vec::new(),
            send_queue: SendQueue::new(self.instant()),
            sending: false,
            fetches: Schedule::new(std::sync::Arc::default()),
            fetch_at: None,
            plans: SyncSchedule::new(id, Duration::from_secs(SyncConfig::default().interval_s)),
            turns: SessionLocks::default(),
            compare_at: None,
            events: BTreeMap::new(),
            heard: Vec::new(),
        }
    }

    fn begin(&mut self, node: usize) {
        self.gossip(node, |swarms, now| swarms.subscribe(TOPIC, now));
        self.plan(node, reconnect::RECONNECT_INTERVAL, SimEvent::Seek);
        self.ask_configured_after(node, Duration::ZERO);
        self.look_after(node, Duration::ZERO);
    }

    /// Stops a node like `kill -9`: no peer is notified.
    pub fn kill(&mut self, node: usize) {
        let killed = &mut self.nodes[node];
        killed.alive = false;
        killed.life += 1;
        for end in std::mem::take(&mut killed.ends).into_values() {
            self.plan(self.ends[end ^ 1].node, IDLE, SimEvent::Idle { end: end ^ 1 });
        }
    }

    /// Restarts a killed node with the same key and the same store.
    pub fn restart(&mut self, node: usize) {
        let old = &self.nodes[node];
        let (id, life, configured) = (old.id, old.life, old.configured.clone());
        let mut new = self.fresh(id, configured);
        new.life = life;
        let old = &mut self.nodes[node];
        new.events = std::mem::take(&mut old.events);
        new.heard = std::mem::take(&mut old.heard);
        self.nodes[node] = new;
        self.begin(node);
    }

    /// Moves nodes to one side of a partition. At first, all nodes are on side 0.
    pub fn part(&mut self, nodes: impl IntoIterator<Item = usize>, side: u8) {
        nodes.into_iter().for_each(|node| self.network.put(node, side));
        for end in 0..self.ends.len() {
            let (node, peer) = (self.ends[end].node, self.ends[end ^ 1].node);
            if !self.network.connects(node, peer) {
                self.plan(node, IDLE, SimEvent::Idle { end });
            }
        }
    }

    /// Schedules an event for the current life of a node.
    pub fn plan(&mut self, node: usize, after: Duration, what: SimEvent) {
        self.number += 1;
        let planned = Some(Planned { node, life: self.nodes[node].life, what });
        let place = match self.free.pop() {
            Some(place) => {
                self.planned[place] = planned;
                place
            }
            None => {
                self.planned.push(planned);
                self.planned.len() - 1
            }
        };
        self.queue.push(Reverse((self.now + after, self.number, place)));
    }

    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until(end, |_| false);
    }

    /// Runs until a condition holds, which is checked every tenth of a second. Returns whether it did.
    pub fn run_until(&mut self, end: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let mut ask = self.now;
        loop {
            if self.now >= ask {
                if holds(self) {
                    return true;
                }
                ask = self.now + Duration::from_millis(100);
            }
            match self.queue.peek() {
                Some(Reverse((at, ..))) if *at <= end => {}
                _ => break,
            }
            if let Some(Reverse((at, _, place))) = self.queue.pop()
                && let Some(planned) = self.planned[place].take()
            {
                self.free.push(place);
                self.now = at;
                self.happens(planned);
            }
        }
        self.now = end;
        holds(self)
    }

    fn happens(&mut self, Planned { node, life, what }: Planned) {
        let at = &self.nodes[node];
        if !at.alive || at.life != life {
            return;
        }
        self.happened += 1;
        self.note(self.now.as_nanos() as u64);
        self.note(node as u64);
        match what {
            SimEvent::Dial { peer, since } => self.dial(node, peer, since),
            SimEvent::Opened { end } => self.opened(node, end),
            SimEvent::Closed { end } => self.closed(node, end, false),
            SimEvent::Idle { end } => self.idle(node, end),
            SimEvent::Message { end, bytes } => {
                self.note(end as u64);
                self.receives(node, end, &bytes);
            }
            SimEvent::Check { id, from, content } => self.check(node, id, from, &content),
            SimEvent::Timer => self.timer(node),
            SimEvent::Configured { number } => self.ask_configured(node, number),
            SimEvent::Look { number } => self.look(node, number),
            SimEvent::Looked { number, minute } => self.looked(node, number, minute),
            SimEvent::Publish { slot } => self.put_record(node, slot),
            SimEvent::Seek => self.seek(node),
            SimEvent::Send => {
                self.nodes[node].sending = false;
                self.send(node);
            }
            SimEvent::Answered { job, wanted } => self.answered(node, *job, &wanted),
            SimEvent::Fetch => self.fetch(node),
            SimEvent::Compare => self.compare(node),
            SimEvent::Greets { peer } => self.greets(node, peer),
            SimEvent::Led { peer, need } => self.initiated(node, peer, need),
            SimEvent::Followed { by, need } => self.followed(node, by, &need),
            SimEvent::Hinted { by } => self.hinted(node, by),
        }
    }

    pub const fn note(&mut self, what: u64) {
        self.trace = mix(self.trace ^ what);
    }

    /// Returns the discovery record that a node would publish now.
    pub fn record(&self, node: usize) -> PeerAdvertisement {
        let Node { id, neighbors, .. } = &self.nodes[node];
        let named = neighbors.iter().take(distributed_topic_tracker::MAX_RECORD_PEERS);
        PeerAdvertisement { publisher: *id, neighbors: named.copied().collect() }
    }
}
