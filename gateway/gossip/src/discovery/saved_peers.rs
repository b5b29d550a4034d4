//! Saves the neighbors of a topic, and selects saved ones to join again when there are few neighbors.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use iroh::{
    EndpointAddr, EndpointId, RelayUrl, TransportAddr, address_lookup::memory::MemoryLookup,
};
use nostr_gateway_pipeline::{
    PeerId, PeerStore, SavedPeer, StoreError, traits::store::peers::MAX_PEERS_PER_TOPIC,
};
use nostr_gateway_protocol::private::MemberId;
use nostr_gateway_sys::clock::unix_now;
use parking_lot::{Mutex, MutexGuard};

use crate::{net::connection_tracker::ConnectionTracker, peer_id, topics::state::TopicState};

/// Interval between checks of the neighbors, and the additional time while all of them are saved.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CHECK_DELAY: Duration = Duration::from_secs(9);
/// A neighbor is saved once it has been connected for this long.
const MIN_CONNECTED_TIME: Duration = Duration::from_secs(3);
/// A neighbor that stays is saved again after this time, and at most this often when its addresses change.
const RESAVE_INTERVAL: Duration = Duration::from_secs(600);
const MIN_RESAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Peers joined in one round: those that were reached last, and some of the others.
const BEST: usize = 2;
const RANDOM_PER_ROUND: usize = 2;
/// A peer that is not a neighbor this long after it was asked counts as failed.
const DIAL_FAILED_AFTER: Duration = Duration::from_secs(15);

/// Maximum number of addresses saved for a peer.
const ADDRESSES: usize = 8;

/// The saved peers of one topic.
pub struct SavedPeers {
    store: Arc<dyn PeerStore>,
    state: Arc<TopicState>,
    connection_tracker: ConnectionTracker,
    /// Addresses for iroh's lookup, shared by all topics.
    hints: MemoryLookup,
    known: Mutex<Vec<SavedPeer>>,
}

impl SavedPeers {
    pub fn new(
        store: Arc<dyn PeerStore>,
        state: Arc<TopicState>,
        connection_tracker: ConnectionTracker,
        hints: MemoryLookup,
    ) -> Self {
        Self { store, state, connection_tracker, hints, known: Mutex::default() }
    }

    /// Loads the peers of earlier runs, and gives iroh their addresses.
    ///
    /// # Errors
    /// When they cannot be read. The topic works without them.
    pub async fn load_saved(&self) -> Result<(), StoreError> {
        let mut peers = self.store.load(self.state.name().clone()).await?;
        let mut known = self.known();
        // Neighbors that were saved meanwhile are newer.
        peers.retain(|peer| known.iter().all(|known| known.peer != peer.peer));
        for address in peers.iter().filter_map(address_of) {
            self.hints.add_endpoint_info(address);
        }
        known.extend(peers);
        known.truncate(MAX_PEERS_PER_TOPIC);
        Ok(())
    }

    /// The peers to ask now, the most promising first.
    pub fn candidates(&self) -> Vec<EndpointId> {
        let mut known = self.known().clone();
        let (blocked, now) = (&self.connection_tracker.blocked, tokio::time::Instant::now());
        known.retain(|known| self.belongs(known.peer) && !blocked.contains(known.peer, now));
        // By age. Times of a clock that was ahead wrap around, and so come last.
        let unix = unix_now();
        known.sort_by_key(|peer| (peer.failures, unix.wrapping_sub(peer.reached_at)));
        let ids = known.iter().filter_map(|peer| EndpointId::from_bytes(&peer.peer.0).ok());
        let (best, others): (Vec<_>, Vec<_>) = ids.enumerate().partition(|(rank, _)| *rank < BEST);
        // Ordered by a random key.
        let others: BTreeSet<_> =
            others.into_iter().map(|p| (rand::random::<u64>(), p.1)).collect();
        let others = others.into_iter().take(RANDOM_PER_ROUND).map(|(_, id)| id);
        best.into_iter().map(|(_, id)| id).chain(others).collect()
    }

    /// Saves the neighbors that stay connected. Never returns.
    pub async fn run(&self) -> Infallible {
        let mut seen: HashMap<EndpointId, Seen> = HashMap::new();
        let mut count = self.state.count();
        loop {
            if seen.is_empty() {
                drop(count.wait_for(|count| *count > 0).await);
            } else if seen.values().all(|seen| seen.written.is_some()) {
                drop(tokio::time::timeout(IDLE_CHECK_DELAY, count.changed()).await);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            let sources = self.state.sources();
            seen.retain(|id, _| sources.iter().any(|(neighbor, _)| neighbor == id));
            for (id, found_by) in sources {
                let seen = seen.entry(id).or_insert_with(Seen::new);
                let addresses = self.connection_tracker.addresses(&id);
                if !seen.is_due(&addresses) || !self.belongs(peer_id(&id)) {
                    continue;
                }
                seen.written = Some((Instant::now(), addresses.clone()));
                let peer = SavedPeer {
                    topic: self.state.name().clone(),
                    peer: peer_id(&id),
                    addresses: addresses.iter().take(ADDRESSES).filter_map(written).collect(),
                    found_by: found_by.name().to_owned(),
                    over_relay: !addresses.iter().any(TransportAddr::is_ip),
                    reached_at: unix_now(),
                    failures: 0,
                };
                self.reached(peer).await;
            }
        }
    }

    async fn reached(&self, peer: SavedPeer) {
        if let Some(address) = address_of(&peer) {
            // Replaces older addresses, because only the present ones count.
            self.hints.set_endpoint_info(address);
        }
        {
            let mut known = self.known();
            known.retain(|known| known.peer != peer.peer);
            known.insert(0, peer.clone());
            known.truncate(MAX_PEERS_PER_TOPIC);
        }
        let id = peer.peer;
        match self.store.save_peer(peer).await {
            Ok(()) => tracing::debug!(peer = ?id, "saved a neighbor"),
            Err(error) => tracing::warn!(%error, "cannot save a neighbor"),
        }
    }

    /// Counts a failure for each of these peers.
    pub async fn record_failures(&self, peers: Vec<EndpointId>) {
        if peers.is_empty() {
            return;
        }
        let peers: Vec<_> = peers.iter().map(peer_id).collect();
        for known in self.known().iter_mut().filter(|known| peers.contains(&known.peer)) {
            known.failures = known.failures.saturating_add(1);
        }
        if let Err(error) = self.store.record_failures(self.state.name().clone(), peers).await {
            tracing::warn!(%error, "cannot save failed connection attempts");
        }
    }

    /// Whether a peer belongs to the topic. An excluded member of a private topic may still be a neighbor
    /// during the grace period, but is not saved or asked any more.
    fn belongs(&self, peer: PeerId) -> bool {
        self.state
            .private_topic()
            .is_none_or(|private_topic| private_topic.is_member(MemberId(peer.0)))
    }

    fn known(&self) -> MutexGuard<'_, Vec<SavedPeer>> {
        self.known.lock()
    }
}

/// A present neighbor.
struct Seen {
    since: Instant,
    /// When it was last saved, and with which addresses.
    written: Option<(Instant, Vec<TransportAddr>)>,
}

impl Seen {
    fn new() -> Self {
        Self { since: Instant::now(), written: None }
    }

    fn is_due(&self, addresses: &[TransportAddr]) -> bool {
        // There are none for a moment between two connections.
        if addresses.is_empty() {
            return false;
        }
        match &self.written {
            None => self.since.elapsed() >= MIN_CONNECTED_TIME,
            Some((at, before)) if before == addresses => at.elapsed() >= RESAVE_INTERVAL,
            Some((at, _)) => at.elapsed() >= MIN_RESAVE_INTERVAL,
        }
    }
}

/// Peers that were asked and have not become neighbors. Each counts as failed once per absence, because
/// retries while it is away tell nothing new.
#[derive(Default)]
pub struct UnansweredJoins(HashMap<EndpointId, UnansweredJoin>);

struct UnansweredJoin {
    since: Instant,
    is_counted: bool,
}

impl UnansweredJoins {
    /// Records which peers were asked. A repeated request keeps its first time.
    pub fn record(&mut self, peers: &[EndpointId], now: Instant) {
        for peer in peers {
            self.0.entry(*peer).or_insert(UnansweredJoin { since: now, is_counted: false });
        }
    }

    /// Returns the peers that have failed since the last call.
    pub fn take_failed(&mut self, neighbors: &[EndpointId], now: Instant) -> Vec<EndpointId> {
        self.0.retain(|peer, _| !neighbors.contains(peer));
        let mut failed = Vec::new();
        for (peer, join) in &mut self.0 {
            if !join.is_counted && now - join.since >= DIAL_FAILED_AFTER {
                join.is_counted = true;
                failed.push(*peer);
            }
        }
        failed
    }
}

fn written(address: &TransportAddr) -> Option<String> {
    match address {
        TransportAddr::Ip(address) => Some(address.to_string()),
        TransportAddr::Relay(url) => Some(url.to_string()),
        _ => None,
    }
}

/// The saved addresses, for iroh. `None` if none of them can be parsed.
fn address_of(peer: &SavedPeer) -> Option<EndpointAddr> {
    let id = EndpointId::from_bytes(&peer.peer.0).ok()?;
    let addresses = peer.addresses.iter().filter_map(|text| match text.parse() {
        Ok(address) => Some(TransportAddr::Ip(address)),
        Err(_) => text.parse::<RelayUrl>().ok().map(TransportAddr::Relay),
    });
    let address = EndpointAddr::from_parts(id, addresses);
    (!address.is_empty()).then_some(address)
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;
    use nostr_gateway_protocol::TopicName;

    use super::*;

    fn id(number: u8) -> EndpointId {
        SecretKey::from_bytes(&[number; 32]).public()
    }

    fn peer(number: u8, reached_at: u64, failures: u32, addresses: &[&str]) -> SavedPeer {
        SavedPeer {
            topic: TopicName::new("t").unwrap(),
            peer: PeerId(*SecretKey::from_bytes(&[number; 32]).public().as_bytes()),
            addresses: addresses.iter().map(|text| (*text).to_owned()).collect(),
            found_by: "mdns".into(),
            over_relay: false,
            reached_at,
            failures,
        }
    }

    #[test]
    fn addresses_round_trip() {
        let address = address_of(&peer(1, 0, 0, &["192.0.2.1:4", "[::1]:5", "https://r.example/"]));
        let address = address.unwrap();
        assert_eq!((address.ip_addrs().count(), address.relay_urls().count()), (2, 1));
        let texts: Vec<_> = address.addrs.iter().filter_map(written).collect();
        assert!(texts.contains(&"[::1]:5".to_owned()), "{texts:?}");
        assert!(texts.contains(&"https://r.example/".to_owned()), "{texts:?}");
        assert_eq!(address_of(&peer(1, 0, 0, &["", "nonsense"])), None);
    }

    /// A store that saves nothing. Loads one peer, or fails.
    struct Fixed(Option<SavedPeer>);

    impl PeerStore for Fixed {
        fn load(
            &self,
            _topic: TopicName,
        ) -> futures_util::future::BoxFuture<'_, Result<Vec<SavedPeer>, StoreError>> {
            let peer = self.0.clone().ok_or_else(|| StoreError::Other("nowhere".into()));
            Box::pin(async { peer.map(|peer| vec![peer]) })
        }
        fn save_peer(
            &self,
            _peer: SavedPeer,
        ) -> futures_util::future::BoxFuture<'_, Result<(), StoreError>> {
            Box::pin(async { Ok(()) })
        }
        fn record_failures(
            &self,
            _topic: TopicName,
            _peers: Vec<PeerId>,
        ) -> futures_util::future::BoxFuture<'_, Result<(), StoreError>> {
            Box::pin(async { Ok(()) })
        }
    }

    fn remembered(store: Fixed) -> SavedPeers {
        let state = Arc::new(TopicState::new(TopicName::new("t").unwrap(), Default::default()));
        SavedPeers::new(Arc::new(store), state, ConnectionTracker::default(), MemoryLookup::new())
    }

    #[tokio::test]
    async fn neighbors_saved_while_loading_are_kept() {
        for (loaded, expected) in [(1, vec![id(1)]), (2, vec![id(1), id(2)])] {
            let remembered = remembered(Fixed(Some(peer(loaded, 1, 0, &[]))));
            remembered.reached(peer(1, 2, 0, &[])).await;
            remembered.load_saved().await.unwrap();
            assert_eq!(remembered.candidates(), expected);
        }
    }

    #[tokio::test]
    async fn the_peers_that_were_reached_last_are_asked_first() {
        let remembered = remembered(Fixed(None));
        assert!(remembered.load_saved().await.is_err() && remembered.candidates().is_empty());
        for number in 1..=40 {
            remembered.reached(peer(number, u64::from(number), 0, &[])).await;
        }
        remembered.record_failures(vec![id(40)]).await;
        let choice = remembered.candidates();
        assert_eq!(choice.len(), BEST + RANDOM_PER_ROUND);
        let best: Vec<_> = (40 - BEST as u8..40).rev().map(id).collect();
        assert_eq!(choice[..BEST], best, "the one that failed comes last");
        let others = (0..20).map(|_| remembered.candidates()[BEST..].to_vec());
        assert!(others.collect::<BTreeSet<_>>().len() > 1, "the others take turns");
    }

    #[test]
    fn a_peer_counts_as_failed_once_for_each_absence() {
        let mut joins = UnansweredJoins::default();
        let start = Instant::now();
        let later = start + DIAL_FAILED_AFTER;
        joins.record(&[id(1), id(2)], start);
        assert_eq!(joins.take_failed(&[], start), []);
        joins.record(&[id(1)], later);
        assert_eq!(joins.take_failed(&[id(2)], later), [id(1)]);
        assert_eq!(joins.take_failed(&[], later), [], "each is counted once");

        assert_eq!(joins.take_failed(&[id(1)], later), []);
        joins.record(&[id(1)], later);
        assert_eq!(
            joins.take_failed(&[], later + DIAL_FAILED_AFTER),
            [id(1)],
            "it was back in between"
        );
    }
}
