//! Timing tests of topics under load, with gossip-only, hostile and frozen neighbors.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use iroh::endpoint::Connection;
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, Network, RawClient, Testnet, events, http, poll_until, report,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{checks_goals, medians, size};
use crate::{
    DHT_TESTNET, GATEWAY,
    common::{
        interop::{MEETING, stock_node},
        load_and_faults::SOON,
        malformed_peers::Peer,
        protocol_node::requests,
    },
};

/// Publishes all events without waiting for each OK.
async fn publish_at_once(gateway: &Gateway, topic: &str, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
    for event in events {
        client.send_event(event).await;
    }
    for event in events {
        let (accepted, message) = client.ok(&event.id.to_hex()).await;
        assert!(accepted, "{message}");
    }
}

/// Under load gateways announce only ids. A gossip-only node cannot fetch events, and is a neighbor of only
/// some gateways.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_a_gossip_only_node_receives_all_fitting_events_under_load() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let mut gateways = Vec::new();
    for n in 2..7 {
        let host = Arc::new(network.add(&format!("h{n}"), n, 1));
        let builder = GatewayBuilder::new(GATEWAY, &format!("{n}"))
            .without_budgets()
            .dht(&testnet)
            .namespace(host);
        gateways.push(builder.topics(&["meeting"]).start().await);
    }
    let stranger = network.add("s", 7, 1);
    let node = stock_node(&stranger, "meeting");
    node.stdout_line(MEETING, |line| line == "joined").await;
    for gateway in &gateways {
        gateway.wait_for_neighbors("meeting", 1, MEETING).await;
    }

    let lengths = [100, 300, 900, 2_000, 3_500, 6_000];
    let all: Vec<Vec<Event>> = (0..gateways.len())
        .map(|gateway| {
            let keys = Keys::generate();
            let note = |n: usize| {
                let text = format!("{gateway} {n} {}", "x".repeat(lengths[n % lengths.len()]));
                events::note(&keys, &text)
            };
            (0..300).map(note).collect()
        })
        .collect();
    let publishing = gateways.iter().zip(&all);
    join_all(publishing.map(|(gateway, events)| publish_at_once(gateway, "meeting", events))).await;
    let fitting: HashSet<String> = (all.iter().flatten().map(events::json))
        .filter(|json| json.len() <= 4_000)
        .map(|json| format!("received {json}"))
        .collect();
    assert!(fitting.len() > 1_000);
    poll_until("the stock node has seen all events that fit", SOON, async || {
        fitting.is_subset(&node.stdout().into_iter().collect()).then_some(())
    })
    .await;
    // The load was high enough that gateways announced ids.
    for gateway in &gateways {
        let fetched = r#"nostr_gateway_events_total{origin="fetch",outcome="stored""#;
        assert!(gateway.metric(fetched).await > 0);
    }
}

/// Publishes to each gateway its own events at a fixed interval. Returns the time it took.
async fn publish_steadily(gateways: &[Gateway], all: &[Vec<Event>], pause: Duration) -> Duration {
    let begun = Instant::now();
    let publishing = gateways.iter().zip(all).map(async |(gateway, events)| {
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        for (n, event) in (0..).zip(events) {
            tokio::time::sleep_until((begun + pause * n).into()).await;
            client.send_event(event).await;
        }
        for event in events {
            let (accepted, message) = client.ok(&event.id.to_hex()).await;
            assert!(accepted, "{message}");
        }
    });
    join_all(publishing).await;
    begun.elapsed()
}

/// `measure topics sustained` publishes four times as much for a minute.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_five_gateways_converge_within_seconds_after_a_steady_load() {
    /// 500 events per second for ten seconds, over all gateways.
    const EACH: usize = 1_000;
    const PAUSE: Duration = Duration::from_millis(10);
    const EQUAL: Duration = Duration::from_secs(5);
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let starting = ["A", "B", "C", "D", "E"].map(|name| {
        GatewayBuilder::new(GATEWAY, name).without_budgets().topics(&["town"]).dht(&testnet).start()
    });
    let gateways = join_all(starting).await;
    for gateway in &gateways {
        gateway.wait_for_neighbors("town", 1, SOON).await;
    }
    let [publishing, equal] = medians(async || {
        let keys: Vec<Keys> = gateways.iter().map(|_| Keys::generate()).collect();
        let of_one = |keys: &Keys| -> Vec<Event> {
            (0..EACH).map(|n| events::note(keys, &format!("{n} {}", "x".repeat(200)))).collect()
        };
        let all: Vec<Vec<Event>> = keys.iter().map(of_one).collect();
        let publishing = publish_steadily(&gateways, &all, PAUSE).await;

        let (ended, published) = (Instant::now(), events::ids(all.iter().flatten()));
        let authors: Vec<String> = keys.iter().map(|keys| keys.public_key().to_hex()).collect();
        for gateway in &gateways {
            let mut client = RawClient::connect(&gateway.topic_url("town")).await;
            poll_until("all stores are equal", SOON, async || {
                let count = client.count(&[json!({"authors": authors})]).await;
                (count == published.len() as u64).then_some(())
            })
            .await;
        }
        let equal = ended.elapsed();
        let rate = published.len() as f64 / publishing.as_secs_f64();
        report(&format!("5 gateways at {rate:.0} a second: equal after {equal:?}"));
        for gateway in &gateways {
            let mut client = RawClient::connect(&gateway.topic_url("town")).await;
            let filter = json!({"authors": authors, "limit": published.len()});
            let mut held = client.stored_ids(&[filter]).await;
            held.sort();
            assert!(held == published, "the same number of events, but different ones");
        }
        [publishing, equal]
    })
    .await;
    assert!(publishing.mul_f64(0.9) < PAUSE * EACH as u32, "the load was too low: {publishing:?}");
    assert!(equal <= EQUAL, "{equal:?}");
}

/// Floods and endless streams delay no other peer, and forged events are not stored.
#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_neighbor_does_not_disrupt_others() {
    let a = GatewayBuilder::new(GATEWAY, "A").without_budgets().topics(&["town"]).start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let b = GatewayBuilder::new(GATEWAY, "B").without_budgets().topics(&["town"]);
    let b = b.set("discovery", "peers", &peers).start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    let hostile = [Peer::join(&a, "town").await, Peer::join(&b, "town").await];
    for gateway in [&a, &b] {
        gateway.wait_for_neighbors("town", 2, SOON).await;
    }

    // Streams that are opened and never finished, for both protocols, with garbage instead of requests.
    let mut held = Vec::new();
    for gateway in [&a, &b] {
        for alpn in [iroh_gossip::ALPN, b"/nostr-gateway/sync/1".as_slice()] {
            let connection = hostile[0].connect(gateway, alpn).await;
            for n in 0..16_u8 {
                let opened = timeout(Duration::from_secs(1), connection.open_bi()).await;
                let Ok(Ok((mut send, receive))) = opened else { break };
                let _ = send.write_all(&vec![n; 1 + usize::from(n) * 100]).await;
                held.push((connection.clone(), send, receive));
            }
        }
    }
    // Floods gossip with garbage, announcements of unknown ids and forged events.
    let stop = Arc::new(AtomicBool::new(false));
    let floods: Vec<_> = hostile
        .iter()
        .enumerate()
        .map(|(which, peer)| {
            let (sender, stop) = (peer.sender.clone(), stop.clone());
            tokio::spawn(async move {
                let keys = Keys::generate();
                let forged = events::json(&events::note(&keys, "forged"));
                let id = forged[7..71].to_owned();
                for n in 0_u64.. {
                    if stop.load(Ordering::Relaxed) && n >= size(1_000, 0) {
                        return n;
                    }
                    let frame = match n % 4 {
                        0 => format!("garbage {which} {n}").into_bytes(),
                        1 => [&[0x01][..], &n.to_be_bytes().repeat(4 * 100)].concat(),
                        // Either the id does not match the content, or the signature does not match the id.
                        2 => {
                            forged.replace(r#""forged""#, &format!("\"{which} {n}\"")).into_bytes()
                        }
                        _ => forged.replace(&id, &format!("{:064x}", n + 1)).into_bytes(),
                    };
                    // A flood can block the sender's own gossip actor forever.
                    let sent =
                        timeout(Duration::from_secs(20), sender.broadcast(frame.into())).await;
                    if !matches!(sent, Ok(Ok(()))) {
                        return n;
                    }
                    // One thousand per second and neighbor in the full run.
                    if n % 10 == 9 {
                        sleep(Duration::from_millis(size(40, 10))).await;
                    }
                }
                0
            })
        })
        .collect();

    // Meanwhile both gateways publish, and their clients receive each other's events.
    let mut clients = Vec::new();
    for gateway in [&a, &b] {
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        client.req("live", &[json!({"limit": 0})]).await;
        clients.push(client);
    }
    let keys = Keys::generate();
    let all: Vec<Event> =
        (0..size(20, 100)).map(|n| events::note(&keys, &format!("honest {n}"))).collect();
    // On a slow machine, each delivery waits seconds behind the flood. One after the other, they would take
    // longer than the ban that is checked below.
    for round in all.chunks(10) {
        let mut deadlines = Vec::new();
        for (n, event) in round.iter().enumerate() {
            clients[n % 2].publish_accepted(event).await;
            deadlines.push(tokio::time::Instant::now() + nostr_gateway_tests::REPLY_TIMEOUT);
            sleep(Duration::from_millis(20)).await;
        }
        for (n, event) in round.iter().enumerate() {
            let (other, id) = (&mut clients[(n + 1) % 2], event.id.to_hex());
            let arrival =
                other.wait_for(|m| m[0] == "EVENT" && m[2]["id"] == id, "an honest event");
            tokio::time::timeout_at(deadlines[n], arrival).await.expect("an honest event in time");
        }
        clients.iter_mut().for_each(RawClient::clear_buffer);
    }
    stop.store(true, Ordering::Relaxed);
    for flood in floods {
        let said = flood.await.unwrap();
        report(&format!("a hostile neighbor sent {said} frames"));
        assert!(said > 500, "too few frames for a flood: {said}");
    }
    // Frames over the budget are dropped unread. Their sender is not banned: 0.1.0 gateways forward
    // frames unchecked, so the last hop may be honest.
    let [abuser, flooder] = &hostile;
    let over_budget = r#"nostr_gateway_frames_dropped_total{cause="over budget""#;
    // Exceeding the budget takes all of an idle machine.
    if checks_goals() {
        flood_until(flooder, &b, over_budget).await;
    }
    for gateway in [&a, &b] {
        assert!(!gateway.log().iter().any(|line| says_banned(line, flooder)));
    }
    is_answered(&flooder.connect(&b, b"/nostr-gateway/sync/1").await).await;
    // Violations on direct streams can only come from the peer itself, so it is banned.
    for gateway in [&a, &b] {
        gateway.log_line(SOON, |line| says_banned(line, abuser)).await;
        assert!(gateway.metric("nostr_gateway_lies_total").await >= 8);
        // An idle connection would be closed only after a minute.
        let again = abuser.connect(gateway, b"/nostr-gateway/sync/1").await;
        let closed = timeout(Duration::from_secs(30), again.closed()).await;
        assert!(closed.is_ok(), "the connection of a banned peer stays open");
    }

    for gateway in [&a, &b] {
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        let mut held = client.stored_ids(&[json!({"limit": 5000})]).await;
        held.sort();
        assert_eq!(held, events::ids(&all));
        assert_eq!(http::get(&gateway.admin, "/health").await.status, 200);
        assert!(gateway.metric("nostr_gateway_frames_dropped_total").await > 100);
        assert!(!gateway.log().iter().any(|line| line.contains("panicked")));
    }
}

fn says_banned(line: &str, peer: &Peer) -> bool {
    let id = peer.router.endpoint().id().fmt_short().to_string();
    line.contains("peer banned temporarily") && line.contains(&id)
}

/// Checks that a request for an unknown event is answered.
async fn is_answered(connection: &Connection) {
    let (mut send, mut receive) = connection.open_bi().await.expect("not banned");
    let nowhere = events::note(&Keys::generate(), "nowhere");
    send.write_all(&requests("town", &nowhere)[0]).await.unwrap();
    let _ = send.finish();
    let answer = timeout(Duration::from_secs(30), receive.read_to_end(1_000)).await;
    answer.expect("an answer").expect("a whole answer");
}

/// Floods gossip with garbage until a metric increases.
async fn flood_until(peer: &Peer, gateway: &Gateway, metric: &str) {
    let stop = AtomicBool::new(false);
    let flooding = async {
        for n in 0_u32.. {
            if stop.load(Ordering::Relaxed) {
                return n;
            }
            let frame = [&n.to_be_bytes()[..], &[0xff; 3_900]].concat();
            let Ok(sent) = timeout(SOON, peer.sender.broadcast(frame.into())).await else {
                return n;
            };
            sent.expect("the flood continues");
        }
        0
    };
    let counting = async {
        let started = Instant::now();
        while gateway.metric(metric).await == 0 && started.elapsed() < SOON {
            sleep(Duration::from_millis(100)).await;
        }
        stop.store(true, Ordering::Relaxed);
        (gateway.metric(metric).await > 0, started.elapsed())
    };
    let (said, (is_over, took)) = tokio::join!(flooding, counting);
    // A busy machine may not be able to exceed the limit of 8 MiB per second.
    assert!(is_over || f64::from(said) * 4_096.0 / took.as_secs_f64() < 8_388_608.0);
    report(&format!("over budget after {said} frames of 4 kB"));
}

/// A neighbor that freezes must not delay events between the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_a_frozen_neighbor_is_dropped_and_catches_up_later() {
    /// Time after which its connections are dropped.
    const GIVEN_UP: Duration = Duration::from_secs(6);
    const FROZEN: Duration = Duration::from_secs(15);
    const EQUAL: Duration = Duration::from_secs(5);
    /// Number of batches measured before freezing, and after the connections are dropped.
    const ENOUGH: usize = 25;
    let mut gateways: Vec<Gateway> = Vec::new();
    for n in 0..4 {
        let mut peers = Vec::new();
        for gateway in &gateways {
            peers.push(format!("{:?}", gateway.as_peer().await));
        }
        let builder =
            GatewayBuilder::new(GATEWAY, &format!("{n}")).without_budgets().topics(&["town"]);
        let builder = builder.set("discovery", "peers", &format!("[{}]", peers.join(", ")));
        gateways.push(builder.start().await);
    }
    let mut writer = RawClient::connect(&gateways[0].topic_url("town")).await;
    let mut reader = RawClient::connect(&gateways[1].topic_url("town")).await;
    reader.req("live", &[json!({"limit": 0})]).await;
    let keys = Keys::generate();
    let mut said = 0;
    let [before, after, equal] = medians(async || {
        for gateway in &gateways {
            gateway.wait_for_neighbors("town", 3, SOON).await;
        }
        let (mut before, mut after) = (Vec::new(), Vec::new());
        let mut frozen: Option<Instant> = None;
        while after.len() < ENOUGH || frozen.is_none_or(|since| since.elapsed() < FROZEN) {
            if frozen.is_none() && before.len() >= ENOUGH {
                gateways[3].signal("STOP");
                frozen = Some(Instant::now());
            }
            // Batches of twenty events, to create load.
            let text = |n: u64| format!("{n} {}", "x".repeat(300));
            let batch: Vec<_> =
                (said..said + 20).map(|n| events::note(&keys, &text(n))).collect();
            said += 20;
            let sent = Instant::now();
            for event in &batch {
                writer.send_event(event).await;
            }
            let last = batch[19].id.to_hex();
            reader.wait_for(|m| m[0] == "EVENT" && m[2]["id"] == last, "the last of a batch").await;
            let took = sent.elapsed();
            reader.clear_buffer();
            writer.clear_buffer();
            match frozen {
                None => before.push(took),
                Some(since) if sent > since + GIVEN_UP => after.push(took),
                Some(_) => {}
            }
            sleep(Duration::from_millis(100)).await;
        }
        gateways[3].signal("CONT");
        let thawed = Instant::now();
        for gateway in &gateways {
            let stored = r#"nostr_gateway_events_total{outcome="stored""#;
            gateway.wait_for_metric(stored, said, SOON).await;
        }
        let equal = thawed.elapsed();
        let (before, after) = (p99(before), p99(after));
        report(&format!(
            "frozen for {FROZEN:?}: p99 of the others {before:?} before, {after:?} from {GIVEN_UP:?} \
             on; equal {equal:?} after"
        ));
        [before, after, equal]
    })
    .await;
    assert!(after <= (before * 4).max(Duration::from_millis(250)), "{before:?}, {after:?}");
    assert!(equal <= EQUAL, "{equal:?}");
}

fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() * 99 / 100]
}
