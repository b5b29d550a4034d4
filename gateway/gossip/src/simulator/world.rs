//! The clock, the nodes and the event queue of the simulator.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap},
    time::Duration,
};

use iroh::{EndpointId, SecretKey};
use iroh_gossip::{
    TopicId,
    proto::{Command, Config, InEvent, PeerData, State},
};
use nostr_gateway_protocol::{Event, EventId};
use rand::{Rng, SeedableRng, rngs::StdRng};
use rand_of_gossip::{SeedableRng as _, rngs::StdRng as GossipRandom};
use tokio::time::Instant;

use super::{
    connection::{Conn, Peer},
    event::SimEvent,
    network::{Dht, SimNetwork, mix},
};
use crate::{
    GOSSIP_MESSAGE,
    broadcast::send_queue::{Outgoing, SendQueue},
    config::{DiscoveryConfig, SyncConfig},
    discovery::{
        advertisement::PeerAdvertisement,
        dht_slot::PublishedRecords,
        join_retry::{PendingJoins, RetryBackoff},
        reconnect,
    },
    fetch::schedule::Schedule,
    net::connection_limits::InboundConnections,
    sync::{schedule::SyncSchedule, session_lock::SessionLocks},
    topics::{lost_neighbors::LostNeighbors, overlay},
};

pub const TOPIC: TopicId = TopicId::from_bytes([7; 32]);
/// Unix time at the start.
const UNIX: u64 = 1_800_000_000;
/// The idle timeout with a peer of the first release. Like that one, simulated nodes ignore join requests.
pub const IDLE: Duration = Duration::from_secs(6);

/// Rules that a test can switch off to show their effect.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// Joins without an answer are repeated.
    pub retries_joins: bool,
    /// For that, we dial the peers ourselves and hand the connections to gossip.
    pub dials_peers: bool,
    /// The DHT is available.
    pub dht: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self { retries_joins: true, dials_peers: true, dht: true }
    }
}

/// One gateway in one topic.
pub struct Node {
    pub id: EndpointId,
    /// Counts the starts. Events planned for an earlier life are ignored.
    pub life: u32,
    pub alive: bool,
    // State of iroh-gossip.
    pub gossip: State<EndpointId, GossipRandom>,
    pub peers: BTreeMap<usize, Peer>,
    pub dialing: BTreeSet<usize>,
    // Our own state.
    pub inbound: InboundConnections,
    /// The connections that our limits accepted.
    pub inside: BTreeMap<u64, usize>,
    pub neighbors: BTreeSet<EndpointId>,
    pub changed_at: Duration,
    pub pending_joins: PendingJoins,
    pub retry_backoff: RetryBackoff,
    pub lost: LostNeighbors,
    /// Peers whose last connection timed out.
    pub silent: BTreeSet<EndpointId>,
    /// Connections that we handed to gossip.
    pub handed: BTreeMap<usize, usize>,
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
    pub conns: Vec<Conn>,
    pub dht: Dht,
    pub rules: Rules,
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
    /// Messages lost in closed connections, and joins that wait for a dial that never happens.
    pub swallowed: u64,
    pub stuck: u64,
    /// Connections that our limits refused.
    pub refused: u64,
    /// Reconciliations, and the events that they brought.
    pub compared: u64,
    pub pulled: u64,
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
            conns: Vec::new(),
            dht: Dht::default(),
            rules: Rules::default(),
            discovery: DiscoveryConfig::default(),
            queue: BinaryHeap::new(),
            planned: Vec::new(),
            free: Vec::new(),
            number: 0,
            trace: 0,
            happened: 0,
            frames: 0,
            control: 0,
            swallowed: 0,
            stuck: 0,
            refused: 0,
            compared: 0,
            pulled: 0,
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
        let config = Config {
            max_message_size: GOSSIP_MESSAGE,
            membership: overlay::membership(),
            broadcast: overlay::broadcast(),
        };
        let random = GossipRandom::seed_from_u64(self.random.random());
        Node {
            id,
            life: 0,
            alive: true,
            gossip: State::new(id, PeerData::default(), config, random),
            peers: BTreeMap::new(),
            dialing: BTreeSet::new(),
            inbound: InboundConnections::default(),
            inside: BTreeMap::new(),
            neighbors: BTreeSet::new(),
            changed_at: self.now,
            pending_joins: PendingJoins::new(id),
            retry_backoff: RetryBackoff::default(),
            lost: LostNeighbors::default(),
            silent: BTreeSet::new(),
            handed: BTreeMap::new(),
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
        self.gossip(node, InEvent::Command(TOPIC, Command::Join(Vec::new())));
        let phase = Duration::from_micros(self.random.random_range(0..1_000_000));
        self.plan(node, phase, SimEvent::Tick);
        self.plan(node, reconnect::RECONNECT_INTERVAL, SimEvent::Seek);
        self.ask_configured_after(node, Duration::ZERO);
        self.look_after(node, Duration::ZERO);
    }

    /// Stops a node like `kill -9`: no peer is notified.
    pub fn kill(&mut self, node: usize) {
        let killed = &mut self.nodes[node];
        killed.alive = false;
        killed.life += 1;
        let of_it = |conn: &Conn| conn.ends.iter().any(|end| end.node == node);
        let broken: Vec<_> = (0..self.conns.len()).filter(|n| of_it(&self.conns[*n])).collect();
        for conn in broken {
            self.goes_idle(conn);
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
        for conn in 0..self.conns.len() {
            let [a, b] = self.conns[conn].ends.each_ref().map(|end| end.node);
            if !self.network.connects(a, b) {
                self.goes_idle(conn);
            }
        }
    }

    fn goes_idle(&mut self, conn: usize) {
        for node in self.conns[conn].ends.each_ref().map(|end| end.node) {
            self.plan(node, IDLE, SimEvent::Idle { conn });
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
        self.note(what.number());
        match what {
            SimEvent::Dial { peer, since } => self.dial(node, peer, since),
            SimEvent::Dialed { peer, conn } => self.dialed(node, peer, conn),
            SimEvent::Accepted { peer, conn } => self.accepts(node, peer, conn),
            SimEvent::Closed { conn } => self.closed(node, conn),
            SimEvent::Idle { conn } => self.idle(node, conn),
            SimEvent::Message { from, conn, message } => {
                self.note(from as u64);
                self.receives(node, from, conn, message);
            }
            SimEvent::Timer(timer) => self.gossip(node, InEvent::TimerExpired(timer)),
            SimEvent::Tick => self.tick(node),
            SimEvent::Configured { number } => self.ask_configured(node, number),
            SimEvent::Look { number } => self.look(node, number),
            SimEvent::Looked { number, minute } => self.looked(node, number, minute),
            SimEvent::Publish { slot } => self.put_record(node, slot),
            SimEvent::Seek => self.seek(node),
            SimEvent::RetryJoin { peer, forget, since } => {
                self.join_retries(node, peer, forget, since)
            }
            SimEvent::HandOver { peer, conn } => self.hand_over(node, peer, conn),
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
