//! Tests of reconciliation with correct peers, and with peers that only waste time and memory.

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_pipeline::Span as Times;

use super::{
    fetch::wire::{
        RECONCILE, ResponseEnd, TAKE, encode_opening, read_ids, read_topic, read_type, write_end,
        write_event,
    },
    sync::{
        SyncError,
        wire::{self, Frame, MAX_MESSAGE, MAX_OFFERED},
    },
    *,
};

const ALWAYS: Times = Times { from: 0, until: u64::MAX };

fn greeting() -> Frame {
    Frame::Hello { state: [1; 16], spans: [ALWAYS; 3] }
}

fn open(message: &[u8]) -> Frame {
    let until = nostr_gateway_sys::clock::unix_now();
    Frame::Open { part: TopicPart::Rest, span: Times { from: 0, until }, message: message.to_vec() }
}

/// The first message of a side without events.
const EMPTY: &[u8] = &[0x61, 0, 0, 2, 0];

async fn stranger() -> Endpoint {
    Endpoint::builder(iroh::endpoint::presets::Minimal)
        .relay_mode(iroh::RelayMode::Disabled)
        .alpns(vec![SYNC_ALPN.to_vec()])
        .bind()
        .await
        .unwrap()
}

fn address_of(stranger: &Endpoint) -> String {
    let at = stranger.bound_sockets().into_iter().find(SocketAddr::is_ipv4).unwrap();
    format!("{}@127.0.0.1:{}", stranger.id(), at.port())
}

async fn begin(connection: &Connection, topic: &TopicName) -> (SendStream, RecvStream) {
    let (mut send, receive) = connection.open_bi().await.unwrap();
    send.write_all(&encode_opening(RECONCILE, topic)).await.unwrap();
    (send, receive)
}

/// Sends all frames, and returns what the gateway sent until it gave up.
async fn say(connection: &Connection, topic: &TopicName, frames: &[Frame]) -> Vec<Frame> {
    // A peer must wait a moment before it may initiate again.
    tokio::time::sleep(Duration::from_millis(600)).await;
    let (mut send, mut receive) = begin(connection, topic).await;
    let (first, frames) = frames.split_first().unwrap();
    wire::write(&mut send, first).await.unwrap();
    // A reset of the stream may discard frames that were sent before it.
    let answer = match first {
        Frame::Hello { .. } => wire::read(&mut receive).await.unwrap(),
        _ => None,
    };
    let saying = async {
        for frame in frames {
            if wire::write(&mut send, frame).await.is_err() {
                break;
            }
        }
    };
    let hearing = async {
        let mut heard = Vec::from_iter(answer);
        while let Ok(Some(frame)) = wire::read(&mut receive).await {
            heard.push(frame);
        }
        heard
    };
    let (heard, ()) =
        timeout(Duration::from_secs(30), async { tokio::join!(hearing, saying) }).await.unwrap();
    heard
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_gateways_reconcile_completely_and_then_exchange_only_hellos() {
    let topic = name("test");
    let topics = std::slice::from_ref(&topic);
    let often = SyncConfig { interval_s: 1, ..SyncConfig::default() };
    let a = Gateway::start_with(alone(), topics, often.clone()).await;
    let peers = vec![a.address()];
    let b = Gateway::start_with(DiscoveryConfig { peers, ..alone() }, &[], often.clone()).await;
    let only_a: Vec<_> =
        (0..1_500).map(|n| event_at(1_700_000_000 + n, 1, &format!("a {n}"))).collect();
    futures_util::future::join_all(only_a.iter().map(|event| a.publish(event))).await;
    // Replace B with a gateway that is in the topic.
    b.stop().await;
    let peers = vec![a.address()];
    let b = Gateway::start_with(DiscoveryConfig { peers, ..alone() }, topics, often).await;
    let large = event(1, &"x".repeat(60_000));
    b.publish(&large).await;
    b.waits_for_neighbors().await;
    let ids: Vec<_> = only_a.iter().map(|event| event.id).collect();
    b.log.waits_for(&ids, &topic).await;
    a.log.waits_for(&[large.id], &topic).await;
    assert_eq!(b.log.origin(&only_a[0].id), "topic/test");

    // Nothing changes any more, so each reconciliation ends after the hello frames.
    let unchanged = |gateway: &Gateway| {
        let text = gateway.metrics.render();
        let line = text.lines().find(|line| line.contains(r#"syncs_total{cause="unchanged"}"#));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
    };
    let settles = async {
        while unchanged(&a) + unchanged(&b) < 3 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(30), settles).await.expect("it settles");
    let progress = b.gossip.membership().sync(&topic).unwrap();
    let finished = async {
        let mut progress = progress;
        progress.wait_for(|progress| progress.finished).await.unwrap().clone()
    };
    let finished = timeout(Duration::from_secs(20), finished).await.unwrap();
    assert_eq!((finished.neighbors_left, finished.needed), (0, 0), "{finished:?}");
    assert!(finished.ranges_done > 0, "a requested reconciliation always compares");
    assert!(b.gossip.membership().sync(&name("elsewhere")).is_err());
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_that_was_too_early_is_fetched_once_it_is_valid() {
    let topic = name("test");
    let topics = std::slice::from_ref(&topic);
    let often = SyncConfig { interval_s: 1, ..SyncConfig::default() };
    let a = Gateway::start_with(alone(), topics, often.clone()).await;
    let max_future_s = nostr_gateway_pipeline::config::LimitsConfig::default().max_future_s;
    let early = event_at(nostr_gateway_sys::clock::unix_now() + max_future_s + 5, 1, "early");
    a.log.commit(&early, topics.to_vec(), Origin::Import);
    let peers = vec![a.address()];
    let b = Gateway::start_with(DiscoveryConfig { peers, ..alone() }, topics, often).await;
    b.log.waits_for(&[early.id], &topic).await;
    b.stop().await;
    a.stop().await;
}

/// Ranges are small in the tests. Here the initiator has no events, so the responder asks for the splits.
/// Between two gateways, the other case occurs, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_topic_is_reconciled_in_ranges() {
    let topic = name("test");
    let follower = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let peers = vec![follower.address()];
    // It is in another topic, so only this reconciliation brings it events.
    let leader = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
    let events: Vec<_> =
        (0..1_500).map(|n| event_at(1_700_000_000 + n / 2, 1, &format!("{n}"))).collect();
    let published = events.iter().map(|event| follower.publish(event));
    futures_util::future::join_all(published).await;
    let state = Arc::new(TopicState::new(topic.clone(), leader.metrics.clone()));
    // Joined only for the pipeline: nothing else reconciles.
    leader.joined.insert(topic.clone());
    let (topic_sync, _calls) = leader
        .gossip
        .membership
        .launcher
        .sync_context
        .open(state.clone(), Rebroadcaster::off(state));
    let peer = follower.gossip.id;
    let lead = async |deep| {
        leader
            .gossip
            .membership
            .launcher
            .sync_context
            .initiate(&topic_sync, peer, deep)
            .await
            .unwrap()
    };
    let report = lead(true).await;
    assert_eq!((report.pulled.gained, report.offered), (1_500, 0));
    assert!(report.ranges >= 6, "two small parts, and four ranges at least: {report:?}");
    assert!(events.iter().all(|event| leader.log.has(&event.id, &topic)));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let report = lead(false).await;
    assert_eq!((report.pulled.fetched, report.ranges, report.offered), (0, 3, 0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!lead(true).await.unchanged);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(lead(true).await.unchanged);
    // A recent reconciliation also takes as many ranges as it needs.
    let since = nostr_gateway_sys::clock::unix_now() - 1_000;
    let events = Vec::from_iter((0..900).map(|n| event_at(since + n, 1, "recent")));
    futures_util::future::join_all(events.iter().map(|event| follower.publish(event))).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(lead(false).await.pulled.gained, 900);
    leader.stop().await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_periodic_round_reads_only_recent_ids_on_both_sides() {
    let topic = name("test");
    let responder = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let peers = vec![responder.address()];
    // It is in another topic, so only these reconciliations bring it events.
    let initiator = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
    initiator.joined.insert(topic.clone());
    let [local, remote] =
        [&initiator, &responder].map(|gateway| &gateway.gossip.membership.launcher.sync_context);
    let state = Arc::new(TopicState::new(topic.clone(), initiator.metrics.clone()));
    let (topic_sync, _calls) = local.open(state.clone(), Rebroadcaster::off(state));
    // Returns the new events, and the ids that each side has read.
    let reconcile = async |deep: bool| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let report = local.initiate(&topic_sync, responder.gossip.id, deep).await.unwrap();
        (
            report.pulled.gained,
            [local, remote].map(|side| std::mem::take(&mut *side.ids_read.lock())),
        )
    };
    for n in 0..300 {
        responder.publish(&event_at(1_700_000_000 + n, 1, "old")).await;
    }
    assert_eq!(reconcile(true).await, (300, [0, 300]));
    responder.publish(&event(1, "recent")).await;
    responder.publish(&event_at(1_600_000_000, 1, "older")).await;
    assert_eq!(reconcile(false).await, (1, [0, 1]));
    assert_eq!(reconcile(false).await, (0, [1, 1]));
    assert_eq!(reconcile(false).await, (0, [0, 0]), "nothing has changed");
    assert_eq!(reconcile(true).await, (1, [301, 302]), "equal recent events prove no more");
    initiator.stop().await;
    responder.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_event_that_gossip_lost_reaches_the_neighbor_by_a_hint() {
    let topic = name("test");
    let topics = std::slice::from_ref(&topic);
    let often = SyncConfig { interval_s: 1, ..SyncConfig::default() };
    let a = Gateway::start_with(alone(), topics, often.clone()).await;
    let peers = vec![a.address()];
    let b = Gateway::start_with(DiscoveryConfig { peers, ..alone() }, topics, often).await;
    b.waits_for_neighbors().await;
    // Let the deep reconciliations of new neighbors end.
    tokio::time::sleep(Duration::from_secs(4)).await;
    // An event from the swarm is not gossiped again, so to B it is lost.
    let lost = event_at(1_700_000_000, 1, "lost");
    let origin = Origin::Sync { topic: topic.clone(), peer: crate::peer_id(&b.gossip.id) };
    a.log.commit(&lost, vec![topic.clone()], origin);
    a.publish(&event_at(1_700_000_000, 1, "gossiped")).await;
    b.log.waits_for(&[lost.id], &topic).await;
    b.stop().await;
    a.stop().await;
}

/// The peer remembers for an hour which events we discarded. If we have forgotten that and request them, the
/// peer's refusal is no violation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_may_refuse_events_that_we_forgot_to_have_discarded() {
    let topic = name("test");
    let honest = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let peers = vec![honest.address()];
    let a = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
    let there = honest.gossip.membership.launcher.sync_context.topic(&topic).unwrap();
    let forgotten: Vec<_> = (0..20).map(|n| (1_700_000_000, EventId([n; 32]))).collect();
    there.add_peer_discards(a.gossip.id, TopicPart::Rest, &forgotten);
    let state = Arc::new(TopicState::new(topic.clone(), a.metrics.clone()));
    let (topic_sync, _calls) =
        a.gossip.membership.launcher.sync_context.open(state.clone(), Rebroadcaster::off(state));
    let peer = honest.gossip.id;
    let lead = async || {
        a.gossip.membership.launcher.sync_context.initiate(&topic_sync, peer, true).await.unwrap()
    };
    let report = lead().await;
    assert_eq!((report.pulled.gone, report.pulled.lost), (20, 0));
    assert!(!nonzero(&a.metrics).contains("promise"));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(lead().await.pulled.gone, 0, "both sides are equal now");
    a.stop().await;
    honest.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reconciliation_ends_when_the_topic_is_left() {
    let topic = name("test");
    let a = Gateway::start(alone(), &[name("other")]).await;
    let join = a.gossip.membership().join(topic.clone(), JoinSource::Command);
    join.await.unwrap();
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let connection = endpoint.connect(address, SYNC_ALPN).await.unwrap();
    let (mut send, mut receive) = begin(&connection, &topic).await;
    wire::write(&mut send, &greeting()).await.unwrap();
    assert!(matches!(wire::read(&mut receive).await, Ok(Some(Frame::Hello { .. }))));
    let sync_context = a.gossip.membership.launcher.sync_context.clone();
    let topic_sync = sync_context.topic(&topic).unwrap();
    // A client watches a neighbor with which no reconciliation will start.
    let progress = topic_sync.watch(vec![endpoint.id()]).unwrap();
    a.gossip.membership().leave(&topic, false).await.unwrap();
    let over = timeout(Duration::from_secs(30), wire::read(&mut receive)).await.expect("it ends");
    assert!(!matches!(over, Ok(Some(_))), "{over:?}");
    assert!(progress.borrow().finished);
    assert!(sync_context.recently_left(&topic));
    endpoint.close().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_that_are_not_neighbors_have_a_lower_limit() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let mut open = Vec::new();
    for n in 0..6 {
        let endpoint = stranger().await;
        let connection = endpoint.connect(address.clone(), SYNC_ALPN).await.unwrap();
        let (mut send, mut receive) = begin(&connection, &topic).await;
        wire::write(&mut send, &greeting()).await.unwrap();
        let heard = wire::read(&mut receive).await.unwrap().unwrap();
        assert_eq!(heard == Frame::NotNow, n >= 4, "{n}: {heard:?}");
        open.push((endpoint, connection, send, receive));
    }
    assert!(a.gossip.membership.launcher.sync_context.following.available_permits() >= 12);
    for (endpoint, ..) in open {
        endpoint.close().await;
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_initiator_holds_no_permits() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    let sync_context = &a.gossip.membership.launcher.sync_context;
    let topic_sync = sync_context.topic(&topic).unwrap();
    let peer = iroh::SecretKey::generate().public();
    let free = sync_context.following.available_permits();
    let all = sync_context.following.acquire_many(free as u32).await.unwrap();
    let ours = topic_sync.lead(peer).unwrap();
    assert!(sync_context.try_acquire(&topic_sync, peer).is_none());
    assert!(topic_sync.lead(peer).is_none(), "ours is still running");
    drop((all, ours));
    let strangers = sync_context.strangers.available_permits();
    // This works at once, because a refusal does not start the minimum interval.
    let place = sync_context.try_acquire(&topic_sync, peer).unwrap();
    assert_eq!(sync_context.strangers.available_permits(), strangers - 1);
    assert!(
        sync_context.try_acquire(&topic_sync, peer).is_none(),
        "only one with each peer at a time"
    );
    assert_eq!(sync_context.strangers.available_permits(), strangers - 1);
    drop(place);
    assert_eq!(sync_context.following.available_permits(), free);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misbehaving_initiator_gets_nothing_and_is_banned() {
    let topic = name("test");
    let a = Gateway::start(alone(), std::slice::from_ref(&topic)).await;
    a.publish(&event(1, "kept")).await;
    let endpoint = stranger().await;
    let address = discovery::configured_peers::parse(&a.address()).unwrap();
    let connection = endpoint.connect(address.clone(), SYNC_ALPN).await.unwrap();
    let say = async |frames: &[Frame]| say(&connection, &topic, frames).await;
    let greeted = |heard: &[Frame]| matches!(heard.first(), Some(Frame::Hello { .. }));

    // A correct initiator gets answers.
    let (mut send, mut receive) = begin(&connection, &topic).await;
    for frame in [greeting(), open(EMPTY)] {
        wire::write(&mut send, &frame).await.unwrap();
    }
    assert!(matches!(wire::read(&mut receive).await, Ok(Some(Frame::Hello { .. }))));
    assert!(matches!(wire::read(&mut receive).await, Ok(Some(Frame::Compare(_)))));
    // Meanwhile, it may not initiate another reconciliation.
    assert_eq!(say(&[greeting()]).await, [Frame::NotNow]);
    send.finish().unwrap();
    let unknown = begin(&connection, &name("unknown")).await;
    let (mut send, mut receive) = unknown;
    wire::write(&mut send, &greeting()).await.unwrap();
    assert_eq!(wire::read(&mut receive).await.unwrap(), Some(Frame::NotNow), "an unknown topic");

    // Frames in the wrong order, and ranges outside of the limits.
    assert!(say(&[Frame::Settle]).await.is_empty());
    let heard = say(&[greeting(), Frame::Compare(EMPTY.to_vec())]).await;
    assert!(greeted(&heard) && heard.len() == 1);
    let older = Frame::Open {
        part: TopicPart::Requests,
        span: Times { from: 0, until: 5 },
        message: EMPTY.to_vec(),
    };
    let heard = say(&[greeting(), open(EMPTY), older]).await;
    assert!(greeted(&heard) && heard.len() <= 2, "parts come in order: {heard:?}");
    let future = Frame::Open { part: TopicPart::Rest, span: ALWAYS, message: EMPTY.to_vec() };
    assert_eq!(say(&[greeting(), future]).await.len(), 1, "later than we keep");
    assert_eq!(say(&[greeting(), open(b"GET / HTTP/1.1")]).await.len(), 1);
    // Endless rounds.
    let rounds = vec![Frame::Compare(EMPTY.to_vec()); 400];
    let heard = say(&[vec![greeting(), open(EMPTY)], rounds].concat()).await;
    assert!(heard.len() < 260, "{}", heard.len());
    // Endless offers.
    let ids = (0..MAX_OFFERED).map(|n| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&n.to_be_bytes());
        EventId(id)
    });
    let offers = vec![Frame::Offer(ids.collect()); 400];
    let heard = say(&[vec![greeting(), open(EMPTY)], offers].concat()).await;
    assert!(greeted(&heard) && heard.len() <= 2);
    // A frame of four gigabytes, which is the eighth violation.
    tokio::time::sleep(Duration::from_millis(600)).await;
    let (mut send, mut receive) = begin(&connection, &topic).await;
    wire::write(&mut send, &greeting()).await.unwrap();
    assert!(matches!(wire::read(&mut receive).await, Ok(Some(Frame::Hello { .. }))));
    send.write_all(&[0xff; 4]).await.unwrap();
    assert!(wire::read(&mut receive).await.is_err());

    // From now on, its connections are closed.
    let refused = async {
        let again = endpoint.connect(address.clone(), SYNC_ALPN).await.unwrap();
        again.closed().await;
    };
    timeout(Duration::from_secs(20), refused).await.expect("it is banned");
    // Gossip and other peers are not affected.
    let other = stranger().await;
    let connection = other.connect(address, SYNC_ALPN).await.unwrap();
    let (mut send, mut receive) = begin(&connection, &topic).await;
    wire::write(&mut send, &greeting()).await.unwrap();
    assert!(matches!(wire::read(&mut receive).await, Ok(Some(Frame::Hello { .. }))));
    let text = nonzero(&a.metrics);
    assert!(text.contains("lies_total"), "{text}");
    endpoint.close().await;
    other.close().await;
    a.stop().await;
}

/// How a responder behaves.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Follows {
    WithoutGreeting,
    Endlessly,
    WithEmptyPromises,
    NotAtAll,
    WithSplitsForEver,
    UntilTheMiddle,
}

async fn follow(endpoint: Endpoint, how: Follows) {
    loop {
        let Some(incoming) = endpoint.accept().await else { return };
        let Ok(connection) = incoming.await else { continue };
        let mut streams = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(()) = streams.next(), if !streams.is_empty() => {}
                stream = connection.accept_bi() => match stream {
                    Ok((send, receive)) => streams.push(one(&connection, send, receive, how)),
                    Err(_) => break,
                }
            }
        }
    }
}

async fn one(connection: &Connection, mut send: SendStream, mut receive: RecvStream, how: Follows) {
    let kind = read_type(&mut receive).await.unwrap();
    read_topic(&mut receive).await.unwrap();
    if kind == TAKE {
        receive.read_exact(&mut [0; 4]).await.unwrap();
        read_ids(&mut receive, 1_000).await.unwrap();
        write_end(&mut send, &ResponseEnd::default()).await.unwrap();
        send.finish().unwrap();
        return;
    }
    let _ = serve(&mut send, &mut receive, how).await;
    if how == Follows::UntilTheMiddle {
        connection.close(0_u32.into(), b"gone");
    }
}

async fn serve(
    send: &mut SendStream,
    receive: &mut RecvStream,
    how: Follows,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    wire::read(receive).await?;
    match how {
        Follows::WithoutGreeting => {
            wire::write(send, &Frame::Settled).await?;
        }
        Follows::NotAtAll => {
            wire::write(send, &Frame::NotNow).await?;
        }
        _ => {
            wire::write(send, &greeting()).await?;
        }
    }
    let mut from = 1;
    while let Some(frame) = wire::read(receive).await? {
        let answer = match (how, frame) {
            (Follows::UntilTheMiddle, _) => return Ok(()),
            (Follows::WithSplitsForEver, Frame::Open { .. }) => {
                from += 1;
                Frame::Split(from)
            }
            // A fingerprint that never matches: the initiator splits the range and asks again.
            (Follows::Endlessly, _) => Frame::Compare([&[0x61, 0, 0, 1][..], &[7; 16]].concat()),
            // A thousand ids that do not exist.
            (_, Frame::Open { .. } | Frame::Compare(_)) => {
                let ids: Vec<u8> = (0..1_000_u32)
                    .flat_map(|n| [[9; 4], n.to_be_bytes()].concat().repeat(4))
                    .collect();
                let message = [&[0x61, 0, 0, 2, 0x87, 0x68][..], &ids].concat();
                assert!(message.len() <= MAX_MESSAGE);
                Frame::Compare(message)
            }
            _ => continue,
        };
        wire::write(send, &answer).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misbehaving_responder_costs_little() {
    let topic = name("test");
    for how in [
        Follows::WithoutGreeting,
        Follows::Endlessly,
        Follows::WithEmptyPromises,
        Follows::NotAtAll,
        Follows::WithSplitsForEver,
        Follows::UntilTheMiddle,
    ] {
        let bad = stranger().await;
        let peers = vec![address_of(&bad)];
        let a = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
        let state = Arc::new(TopicState::new(topic.clone(), a.metrics.clone()));
        let (topic_sync, _calls) = a
            .gossip
            .membership
            .launcher
            .sync_context
            .open(state.clone(), Rebroadcaster::off(state));
        let leading =
            a.gossip.membership.launcher.sync_context.initiate(&topic_sync, bad.id(), true);
        let following = follow(bad.clone(), how);
        let initiated = tokio::select! {
            initiated = timeout(Duration::from_secs(20), leading) => initiated.expect("it ends"),
            () = following => panic!("the endpoint is open"),
        };
        match (how, &initiated) {
            (Follows::NotAtAll, Err(SyncError::NotNow))
            | (Follows::UntilTheMiddle | Follows::WithEmptyPromises, Err(SyncError::Broken(_)))
            | (
                Follows::WithoutGreeting | Follows::Endlessly | Follows::WithSplitsForEver,
                Err(SyncError::Violation(_)),
            ) => {}
            other => panic!("{other:?}"),
        }
        let violations = nonzero(&a.metrics).contains("lies_total{");
        let honest = matches!(how, Follows::NotAtAll | Follows::UntilTheMiddle);
        assert_eq!(violations, !honest, "{how:?}");
        a.stop().await;
        bad.close().await;
    }
}

/// The connection may fail, or the reconciliation time out, while a response is still arriving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_received_before_a_request_is_cancelled_count() {
    let topic = name("test");
    let slow = stranger().await;
    let peers = vec![address_of(&slow)];
    let a = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
    a.joined.insert(topic.clone());
    let state = Arc::new(TopicState::new(topic.clone(), a.metrics.clone()));
    let sync_context = &a.gossip.membership.launcher.sync_context;
    let (topic_sync, _calls) = sync_context.open(state.clone(), Rebroadcaster::off(state));
    let events: Vec<_> = (0..3).map(|n| event(1, &format!("{n}"))).collect();
    let ids: Vec<_> = events.iter().map(|event| event.id).collect();
    let serving = async {
        let connection = loop {
            // Gossip also tries to connect, but this endpoint does not support it.
            let Ok(connection) = slow.accept().await.unwrap().await else { continue };
            break connection;
        };
        let (mut send, _receive) = connection.accept_bi().await.unwrap();
        for event in &events {
            write_event(&mut send, event.json()).await.unwrap();
        }
        std::future::pending::<()>().await;
    };
    let gained = std::sync::atomic::AtomicUsize::new(0);
    let told = |pulled: &super::sync::FetchTotals| {
        gained.fetch_add(pulled.gained, std::sync::atomic::Ordering::Relaxed);
    };
    let given_up = async {
        a.log.waits_for(&ids, &topic).await;
        // Many short pauses: the other futures are polled after each of them, however long it took.
        looks(15, || false).await;
    };
    tokio::select! {
        pulled = sync_context.fetch(&topic_sync, slow.id(), TopicPart::Rest, ids.clone(), &told) => {
            panic!("it has not ended: {pulled:?}")
        }
        () = serving => {}
        () = given_up => {}
    }
    assert_eq!(gained.into_inner(), 3);
    a.stop().await;
    slow.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gossip_only_peer_is_recognized() {
    let gossip_only = Endpoint::builder(iroh::endpoint::presets::Minimal)
        .relay_mode(iroh::RelayMode::Disabled)
        .alpns(vec![iroh_gossip::ALPN.to_vec()])
        .bind()
        .await
        .unwrap();
    let peers = vec![address_of(&gossip_only)];
    let a = Gateway::start(DiscoveryConfig { peers, ..alone() }, &[name("other")]).await;
    let state = Arc::new(TopicState::new(name("test"), a.metrics.clone()));
    let (topic_sync, _calls) =
        a.gossip.membership.launcher.sync_context.open(state.clone(), Rebroadcaster::off(state));
    let accepting = async {
        while let Some(incoming) = gossip_only.accept().await {
            let _ = incoming.await;
        }
    };
    let initiated = tokio::select! {
        initiated = a.gossip.membership.launcher.sync_context.initiate(&topic_sync, gossip_only.id(), true) => initiated,
        () = accepting => panic!("the endpoint is open"),
    };
    assert!(matches!(initiated, Err(SyncError::GossipOnly)), "{initiated:?}");
    a.stop().await;
    gossip_only.close().await;
}
