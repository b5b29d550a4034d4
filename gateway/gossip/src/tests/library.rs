//! Tests with neighbors that run iroh-gossip's own actor, as 0.1.0 gateways and stock nodes do.

use std::net::UdpSocket;

use futures_util::StreamExt as _;
use iroh::{
    endpoint::{BeforeConnectOutcome, EndpointHooks},
    protocol::Router,
};
use iroh_gossip::api::GossipTopic;

use nostr_gateway_protocol::frame;

use super::*;

/// Waits for the next message of a topic.
async fn next_message(topic: &mut GossipTopic) -> Vec<u8> {
    loop {
        let next = timeout(Duration::from_secs(30), topic.next()).await.expect("a message arrives");
        if let iroh_gossip::api::Event::Received(message) = next.unwrap().unwrap() {
            return message.content.into();
        }
    }
}

/// Keeps a member from connecting with another one.
#[derive(Debug)]
struct Avoid(Option<EndpointId>);

impl EndpointHooks for Avoid {
    async fn before_connect<'a>(
        &'a self,
        peer: &'a EndpointAddr,
        _: &'a [u8],
    ) -> BeforeConnectOutcome {
        if Some(peer.id) == self.0 {
            BeforeConnectOutcome::Reject
        } else {
            BeforeConnectOutcome::Accept
        }
    }
}

/// A gossip-only member of a topic, whose address is known before it starts.
struct Member {
    key: SecretKey,
    port: u16,
    avoids: Option<EndpointId>,
}

impl Member {
    fn new() -> Self {
        // Below the range from which the system assigns free ports, so that no other program gets it first.
        let random = || 20_000 + rand::random::<u16>() % 10_000;
        let is_free = |port: &u16| UdpSocket::bind(("127.0.0.1", *port)).is_ok();
        let port = std::iter::repeat_with(random).find(is_free).unwrap();
        Self { key: SecretKey::generate(), port, avoids: None }
    }

    fn address(&self) -> String {
        format!("{}@127.0.0.1:{}", self.key.public(), self.port)
    }

    async fn start(&self, topic: &TopicName) -> (Router, iroh_gossip::net::Gossip, GossipTopic) {
        let endpoint = Endpoint::builder(iroh::endpoint::presets::Minimal)
            .relay_mode(iroh::RelayMode::Disabled)
            .secret_key(self.key.clone())
            .hooks(Avoid(self.avoids))
            .clear_ip_transports()
            .bind_addr(format!("127.0.0.1:{}", self.port))
            .unwrap()
            .bind()
            .await
            .unwrap();
        let gossip = iroh_gossip::net::Gossip::builder()
            .max_message_size(crate::swarm::wire::MAX_FRAME)
            .spawn(endpoint.clone());
        let router = Router::builder(endpoint).accept(iroh_gossip::ALPN, gossip.clone()).spawn();
        let id = RecordKeys::public(topic).gossip_id();
        let topic = gossip.subscribe(id, Vec::new()).await.unwrap();
        (router, gossip, topic)
    }
}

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
    assert_eq!(next_message(&mut heard).await, news.json().as_bytes());
    // Any other rebroadcasts have arrived by then.
    tokio::time::sleep(Duration::from_secs(2)).await;
    b.publish(&last).await;
    assert_eq!(next_message(&mut heard).await, last.json().as_bytes());
    router.shutdown().await.unwrap();
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_accepted_events_pass_from_one_neighbor_to_another() {
    let (topic, mut members) = (name("test"), [Member::new(), Member::new()]);
    (members[0].avoids, members[1].avoids) =
        (Some(members[1].key.public()), Some(members[0].key.public()));
    let (left_router, _left, mut left) = members[0].start(&topic).await;
    let (right_router, _right, mut right) = members[1].start(&topic).await;
    let peers = members.iter().map(Member::address).collect();
    let a =
        Gateway::start(DiscoveryConfig { peers, ..alone() }, std::slice::from_ref(&topic)).await;
    left.joined().await.unwrap();
    right.joined().await.unwrap();
    assert!(looks(500, || a.gossip.status()[0].neighbors.len() == 2).await);

    let own = event(1, "own");
    a.publish(&own).await;
    for side in [&mut left, &mut right] {
        assert_eq!(next_message(side).await, own.json().as_bytes());
    }
    let forged =
        |event: &Event| event.json().replace(r#""tags":[]"#, r#""tags":[["t","x"]]"#).into_bytes();
    let long = "x".repeat(10_000);
    let mut refused = vec![
        b"no event".to_vec(),
        event(1, "unwanted").json().as_bytes().into(),
        event(20_001, "unwanted").json().as_bytes().into(),
        event_at(u64::from(u32::MAX), 1, "from the future").json().as_bytes().into(),
        forged(&event(1, "new")),
        forged(&own),
        frame::announce(&[event(1, "nobody has it").id]),
    ];
    refused.extend(frame::parts(event(20_001, &format!("unwanted {long}")).json()));
    let mut accepted = frame::parts(event(20_001, &long).json());
    accepted.extend(
        [event(1, "stored"), event(20_001, "ephemeral")]
            .map(|event| event.json().as_bytes().into()),
    );
    for message in refused.iter().chain(&accepted) {
        left.broadcast(message.clone().into()).await.unwrap();
    }
    while !accepted.is_empty() {
        let message = next_message(&mut right).await;
        let index = accepted.iter().position(|wanted| *wanted == message);
        accepted.remove(index.unwrap_or_else(|| panic!("passed on: {}", message.escape_ascii())));
    }
    // The other way, and nothing that was refused comes late.
    let (answer, last) = (event(1, "answer"), event(1, "last"));
    right.broadcast(Vec::from(answer.json().as_bytes()).into()).await.unwrap();
    assert_eq!(next_message(&mut left).await, answer.json().as_bytes());
    a.publish(&last).await;
    assert_eq!(next_message(&mut right).await, last.json().as_bytes());
    left_router.shutdown().await.unwrap();
    right_router.shutdown().await.unwrap();
    a.stop().await;
}
