//! Tests with peers that are no gateways or misbehave, and with parts that fail.

use iroh::endpoint::Connection;

use super::{
    fetch::{Announcement, AnnouncementFetcher},
    *,
};

async fn stranger() -> Endpoint {
    Endpoint::builder(iroh::endpoint::presets::Minimal)
        .relay_mode(iroh::RelayMode::Disabled)
        .bind()
        .await
        .unwrap()
}

async fn ask(connection: &Connection, request: &[u8]) -> Result<Vec<u8>, String> {
    let (mut send, mut receive) = connection.open_bi().await.map_err(|e| e.to_string())?;
    send.write_all(request).await.unwrap();
    send.finish().unwrap();
    receive.read_to_end(100_000).await.map_err(|e| e.to_string())
}

/// The end of a complete response.
const NOTHING: &[u8] = &[0; 7];

fn request(topic: &str, id: &EventId) -> Vec<u8> {
    let mut bytes = vec![1, 0, topic.len() as u8];
    bytes.extend_from_slice(topic.as_bytes());
    bytes.extend_from_slice(&[0, 1]);
    bytes.extend_from_slice(&id.0);
    bytes
}

fn answer_of(event: &Event) -> Vec<u8> {
    let json = event.json().as_bytes();
    [&(json.len() as u32).to_be_bytes(), json, NOTHING].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misbehaving_peer_gets_nothing_on_the_sync_alpn() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let kept = event(1, "kept");
    a.publish(&kept).await;
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let connection = endpoint.connect(address.clone(), SYNC_ALPN).await.unwrap();
    let ask = async |request: &[u8]| ask(&connection, request).await;
    assert_eq!(ask(&request("test", &kept.id)).await.unwrap(), answer_of(&kept));
    assert_eq!(ask(&request("other", &kept.id)).await.unwrap(), NOTHING, "an unknown topic");
    assert_eq!(ask(&request("test", &EventId([9; 32]))).await.unwrap(), NOTHING, "an unknown id");
    for bad in [&[][..], &[99], &[1, 255, 255], &[1, 0, 4, b't'], b"GET / HTTP/1.1\r\n\r\n"] {
        assert!(ask(bad).await.is_err() || bad.len() < 9, "{bad:?}");
    }
    // The connections of one peer are limited. Existing ones continue to work.
    let mut more = Vec::new();
    for _ in 0..6 {
        more.push(endpoint.connect(address.clone(), SYNC_ALPN).await.unwrap());
    }
    let closed = || more.iter().filter(|connection| connection.close_reason().is_some()).count();
    looks(500, || closed() >= 5).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(closed(), 5);
    assert!(ask(&request("test", &kept.id)).await.is_ok());
    endpoint.close().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_waits_for_an_event_that_arrives_soon() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let connection = endpoint.connect(address, SYNC_ALPN).await.unwrap();
    for n in 0.. {
        let late = event(1, &format!("late {n}"));
        let barred = event(4, &format!("barred {n}"));
        let [of_late, of_barred] = [&late, &barred].map(|event| request("test", &event.id));
        let started_at = std::time::Instant::now();
        let publish = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            a.publish(&event(1, &format!("another {n}"))).await;
            a.publish(&late).await;
            let origin = Origin::Gossip { topic: topic.clone(), peer: PeerId([1; 32]) };
            a.log.commit(&barred, vec![topic.clone()], origin);
            started_at.elapsed()
        };
        let (answer, refusal, took) =
            tokio::join!(ask(&connection, &of_late), ask(&connection, &of_barred), publish);
        // A response waits for one second. If the machine stalls that long, the result means nothing.
        if took < Duration::from_millis(500) || n == 9 {
            assert_eq!(answer.unwrap(), answer_of(&late));
            // It is reported as discarded, so that the peer does not ask again.
            let (at, id) = (barred.created_at.to_be_bytes(), barred.id.0);
            assert_eq!(refusal.unwrap(), [&[0, 0, 0, 0, 0, 0, 1][..], &at, &id].concat());
            break;
        }
    }
    endpoint.close().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gossip_connections_of_one_peer_are_limited() {
    let a = Gateway::start(alone(), &[name("test")]).await;
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let mut connections = Vec::new();
    let is_open = |connection: &Connection| connection.close_reason().is_none();
    let open = |all: &[Connection]| all.iter().filter(|connection| is_open(connection)).count();
    for _ in 0..6 {
        connections.push(endpoint.connect(address.clone(), iroh_gossip::ALPN).await.unwrap());
        // A dial returns before the gateway has counted it, so the next one could overtake it.
        assert!(looks(500, || open(&connections) <= 2).await);
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    // The newest ones remain, because a peer that dials again does not use its old ones.
    assert_eq!(open(&connections), 2);
    assert!(is_open(&connections[5]));
    connections.iter().for_each(|connection| connection.close(0_u32.into(), b"over"));
    // Closed connections no longer count.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let again = endpoint.connect(address, iroh_gossip::ALPN).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(is_open(&again));
    endpoint.close().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_neighbors_keep_their_gossip_connections() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let knowing = DiscoveryConfig { peers: vec![a.address()], ..alone() };
    let b = Gateway::start(knowing, std::slice::from_ref(&topic)).await;
    a.waits_for_neighbors().await;
    assert!(looks(500, || a.gossip.stack.gossip.shared_connection(&b.gossip.id).is_some()).await);
    let used = a.gossip.stack.gossip.shared_connection(&b.gossip.id).unwrap();
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let unused = endpoint.connect(address, iroh_gossip::ALPN).await.unwrap();
    let reason = timeout(Duration::from_secs(40), unused.closed()).await.unwrap();
    assert!(reason.to_string().contains("not used"), "{reason}");
    assert_eq!(used.close_reason(), None);
    endpoint.close().await;
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_copy_does_not_prevent_fetching_the_real_event() {
    let topic = name("test");
    let honest = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let real = event(1, "real");
    honest.publish(&real).await;
    let forged = real.json().replace(r#""tags":[]"#, r#""tags":[["-"]]"#);
    assert_eq!(Event::parse(&forged).unwrap().id, real.id);
    let violator = stranger().await;
    violator.set_alpns(vec![SYNC_ALPN.to_vec()]);
    let violations = async {
        loop {
            // Gossip also tries to connect, but this endpoint does not support it.
            let Ok(connection) = violator.accept().await.unwrap().await else { continue };
            let (mut send, mut receive) = connection.accept_bi().await.unwrap();
            receive.read_to_end(1_000).await.unwrap();
            send.write_all(&answer_of(&Event::parse(&forged).unwrap())).await.unwrap();
            send.finish().unwrap();
            send.stopped().await.unwrap();
        }
    };
    let at = violator.bound_sockets().into_iter().find(SocketAddr::is_ipv4).unwrap();
    let at = SocketAddr::new([127, 0, 0, 1].into(), at.port());
    let peers = vec![honest.address(), format!("{}@{at}", violator.id())];
    let a = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;

    let state = Arc::new(TopicState::new(topic.clone(), a.metrics.clone()));
    state.up(honest.gossip.id);
    // Joined only for the pipeline: nothing else fetches.
    a.joined.insert(topic.clone());
    let puller = AnnouncementFetcher {
        rebroadcaster: Rebroadcaster::off(state.clone()),
        state,
        reader: a.log.clone(),
        ingest: a.ingest.clone(),
        connections: Arc::new(ConnectionPool::new(a.gossip.stack.clone()).0),
        trust: Arc::new(PeerReputation::new(1 << 30, a.metrics.clone())),
        max_event_bytes: 100_000,
        metrics: a.metrics.clone(),
    };
    let (announced, queue) = mpsc::channel(1);
    let announcement = Announcement { peer: violator.id(), ids: vec![real.id] };
    announced.send(announcement).await.unwrap();
    let (tasks, wanted) = (Tasks::new(), [real.id]);
    tokio::select! {
        () = a.log.waits_for(&wanted, &topic) => {}
        () = puller.run(queue, tasks.token().clone()) => panic!("the queue is open"),
        () = violations => {}
    }
    let text = a.metrics.render();
    assert!(text.contains(r#"fetches_total{cause="failed"} 1"#), "the liar was asked: {text}");
    a.stop().await;
    honest.stop().await;
    violator.close().await;
}
