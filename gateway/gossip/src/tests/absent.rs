//! Tests with real endpoints and peers that were offline when they were dialed. They confirm how the
//! simulator treats iroh-gossip's connections.

use std::net::UdpSocket;

use futures_util::StreamExt as _;
use iroh::protocol::Router;
use iroh_gossip::api::GossipTopic;

use super::*;

/// A gossip-only member of a topic, whose address is known before it starts.
struct Member {
    key: SecretKey,
    port: u16,
}

impl Member {
    fn new() -> Self {
        // Below the range from which the system assigns free ports, so that no other program gets it first.
        let random = || 20_000 + rand::random::<u16>() % 10_000;
        let is_free = |port: &u16| UdpSocket::bind(("127.0.0.1", *port)).is_ok();
        let port = std::iter::repeat_with(random).find(is_free).unwrap();
        Self { key: SecretKey::generate(), port }
    }

    fn address(&self) -> String {
        format!("{}@127.0.0.1:{}", self.key.public(), self.port)
    }

    async fn start(&self, topic: &TopicName) -> (Router, iroh_gossip::net::Gossip, GossipTopic) {
        let endpoint = Endpoint::builder(iroh::endpoint::presets::Minimal)
            .relay_mode(iroh::RelayMode::Disabled)
            .secret_key(self.key.clone())
            .clear_ip_transports()
            .bind_addr(format!("127.0.0.1:{}", self.port))
            .unwrap()
            .bind()
            .await
            .unwrap();
        let gossip = iroh_gossip::net::Gossip::builder()
            .max_message_size(GOSSIP_MESSAGE)
            .spawn(endpoint.clone());
        let router = Router::builder(endpoint).accept(iroh_gossip::ALPN, gossip.clone()).spawn();
        let id = RecordKeys::public(topic).gossip_id();
        let topic = gossip.subscribe(id, Vec::new()).await.unwrap();
        (router, gossip, topic)
    }
}

/// By then gossip's own dial has failed, and it does not dial again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_starts_late_is_reached() {
    let (topic, member) = (name("test"), Member::new());
    let peers = vec![member.address()];
    let a =
        Gateway::start(DiscoveryConfig { peers, ..alone() }, std::slice::from_ref(&topic)).await;
    tokio::time::sleep(Duration::from_secs(12)).await;
    let running = member.start(&topic).await;
    let started_at = std::time::Instant::now();
    a.waits_for_neighbors().await;
    println!("reached after {:?}", started_at.elapsed());
    running.0.shutdown().await.unwrap();
    a.stop().await;
}

/// Gossip leaves unused connections open, and dials new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_rejoins_repeatedly_is_accepted_each_time() {
    let (topic, member) = (name("test"), Member::new());
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let (router, gossip, first) = member.start(&topic).await;
    drop(first);
    let lookup = iroh::address_lookup::memory::MemoryLookup::new();
    lookup.add_endpoint_info(discovery::configured_peers::parse(&a.address()).unwrap());
    router.endpoint().address_lookup().unwrap().add(lookup);
    let id = RecordKeys::public(&topic).gossip_id();
    for time in 0..8 {
        let subscribed = gossip.subscribe_and_join(id, vec![a.gossip.id]);
        let joined = timeout(Duration::from_secs(20), subscribed).await;
        assert!(joined.is_ok(), "time {time}");
        a.waits_for_neighbors().await;
        drop(joined);
        let is_left = looks(1_500, || a.gossip.status()[0].state != TopicPhase::Joined).await;
        assert!(is_left, "time {time}");
    }
    router.shutdown().await.unwrap();
    a.stop().await;
}

/// The gateway gets no announcement of the event, so no fetch causes the rebroadcast.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recent_events_of_a_reconciliation_are_rebroadcast_to_gossip_only_neighbors() {
    let (topic, member) = (name("test"), Member::new());
    let (router, _gossip, mut heard) = member.start(&topic).await;
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let (old, news) = (event_at(1_700_000_000, 1, "old"), event(1, "news"));
    for event in [&old, &news] {
        // As if they came from the topic itself, so that gossip does not send them again.
        let origin = Origin::Sync { topic: topic.clone(), peer: peer_id(&router.endpoint().id()) };
        let target = Target::Topics(vec![topic.clone()]);
        let outcome = a.ingest.submit(Candidate { event: event.clone(), origin, target }).await;
        assert!(matches!(outcome, Outcome::Stored(_)));
    }
    let peers = vec![member.address()];
    let b =
        Gateway::start(DiscoveryConfig { peers, ..alone() }, std::slice::from_ref(&topic)).await;
    // The member must be a neighbor before the reconciliation.
    b.waits_for_neighbors().await;
    let link = a.gossip.membership.link(&topic).unwrap();
    b.gossip.membership.join_by_link(link).await.unwrap();
    b.log.waits_for(&[old.id, news.id], &topic).await;
    let last = event(1, "last");
    let mut told = Vec::new();
    let hears = async {
        while told.last().is_none_or(|told| told != last.json().as_bytes()) {
            let said = heard.next().await.expect("the topic is open").unwrap();
            if let iroh_gossip::api::Event::Received(message) = said {
                if told.is_empty() {
                    // Any other rebroadcasts have arrived by then.
                    tokio::time::sleep(Duration::from_secs(2)).await;
                    b.publish(&last).await;
                }
                told.push(message.content);
            }
        }
    };
    timeout(Duration::from_secs(60), hears).await.expect("it is rebroadcast");
    assert_eq!(told, [news.json().as_bytes(), last.json().as_bytes()]);
    router.shutdown().await.unwrap();
    a.stop().await;
    b.stop().await;
}
