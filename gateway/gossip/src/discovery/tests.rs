//! Tests that discovery uses the settings of `[discovery]`.

use std::net::UdpSocket;

use mainline::Testnet;
use nostr_gateway_protocol::TopicName;

use super::{dht_search::RETRY_DELAY, dht_slot::Slot, *};
use crate::TopicPhase;

const SLOT: Slot = Slot::Minute(29_000_000);

/// The discovery of one gateway, which also publishes records.
fn discovery(seed: u8, config: DiscoveryConfig) -> Discovery {
    let name = TopicName::new("t").unwrap();
    let metrics = Arc::<Metrics>::default();
    Discovery {
        keys: RecordKeys::public(&name),
        me: SigningKey::from_bytes(&[seed; 32]),
        id: iroh::SecretKey::from_bytes(&[seed; 32]).public(),
        config: Arc::new(DiscoveryConfig { jitter_ms: 0, ..config }),
        dht: None,
        configured: Arc::new([]),
        local: None,
        state: Arc::new(TopicState::new(name, metrics.clone())),
        join: mpsc::channel(16).0,
        metrics,
    }
}

fn client(bootstrap: &[String]) -> SharedDht {
    SharedDht::new(bootstrap.iter().map(|node| node.parse().unwrap()).collect())
}

/// The method for saved peers ends at once when there are none. The DHT lookup takes longer.
#[test]
fn a_topic_is_discovering_until_the_first_dht_lookup_ends() {
    let with_a_dht = || {
        let dht = Some(DhtHandle::absent());
        Discovery { dht, ..discovery(1, DiscoveryConfig::default()) }
    };
    let without = discovery(1, DiscoveryConfig::default());
    for (discovery, expected) in
        [(with_a_dht(), TopicPhase::Discovering), (without, TopicPhase::Alone)]
    {
        let state = discovery.state.clone();
        drop(discovery.run(CancellationToken::new()));
        state.subscribed();
        assert_eq!(state.phase(), TopicPhase::Discovering);
        state.step(DiscoveryMethod::Remembered, Instant::now(), Ok("asked no peers".into()));
        assert_eq!(state.phase(), expected);
        state.step(
            DiscoveryMethod::DhtLookup,
            Instant::now(),
            Ok("found 0 records of other gateways".into()),
        );
        assert_eq!(state.phase(), TopicPhase::Alone);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_network_ends_the_backoff() {
    let state = discovery(1, DiscoveryConfig::default()).state;
    let hour = |_, _| Duration::from_secs(3_600);
    let started_at = tokio::time::Instant::now();
    tokio::join!(wait_for_next_round(&state, hour, 0), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        state.search.restart();
    });
    assert_eq!(started_at.elapsed().as_secs(), 1);
}

#[test]
fn a_full_queue_is_distinguished_from_having_no_peers() {
    let (join, _queue) = mpsc::channel(1);
    let discovery = Discovery { join, ..discovery(1, DiscoveryConfig::default()) };
    let peer = iroh::SecretKey::from_bytes(&[2; 32]).public();
    assert_eq!(discovery.join([peer], FoundBy::Configured), Some(vec![peer]));
    assert_eq!(discovery.join([peer], FoundBy::Configured), None);
    assert_eq!(discovery.join([], FoundBy::Configured), Some(Vec::new()));
}

/// The paused clock advances as soon as all tasks wait, so the test itself takes no time.
#[tokio::test(start_paused = true)]
async fn dht_operations_use_the_configured_timeout_and_retries() {
    // A DHT node that never answers.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = [silent.local_addr().unwrap().to_string()];
    for (retries, timeout_ms) in [(0, 100), (0, 5_000), (3, 100), (3, 5_000)] {
        let config = DiscoveryConfig { retries, timeout_ms, ..DiscoveryConfig::default() };
        let discovery = discovery(1, config);
        let dht = client(&address);
        let search = DhtSearch::new(&discovery, &dht);
        let limit = Duration::from_millis(timeout_ms);
        let started_at = tokio::time::Instant::now();
        assert!(search.items.read(SLOT, |_| {}).await.is_none());
        // Tokio's clock has a resolution of one millisecond.
        let tick = Duration::from_millis(2);
        let took = started_at.elapsed();
        assert!(took >= limit && took <= limit + tick, "{took:?}");

        let started_at = tokio::time::Instant::now();
        assert!(!search.publish(SLOT).await);
        let took = started_at.elapsed();
        let pauses = RETRY_DELAY * retries;
        assert!(took >= pauses, "{retries} retries: {took:?}");
        assert!(took <= pauses + limit * (retries + 1) + tick * (2 * retries + 1), "{took:?}");
        let step = discovery.state.status(nostr_gateway_pipeline::JoinSource::Command, 0);
        assert_eq!(
            step.steps[&DiscoveryMethod::DhtPublish].failures,
            1,
            "retries count as one attempt"
        );
    }
}

/// Two publishers write to separate DHTs: in a common one, usually only the last record is found.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_per_minute_limits_the_peers_of_one_slot() {
    let nets = [(); 2].map(|()| Testnet::builder(5).build().unwrap());
    let mut writers = Vec::new();
    for (seed, testnet) in (2..).zip(&nets) {
        let writer = discovery(seed, DiscoveryConfig::default());
        let dht = client(&testnet.bootstrap);
        assert!(dht.client().await.unwrap().bootstrapped().await);
        assert!(DhtSearch::new(&writer, &dht).publish(SLOT).await);
        writers.push(writer.id);
    }
    let both = client(&[nets[0].bootstrap.clone(), nets[1].bootstrap.clone()].concat());
    assert!(both.client().await.unwrap().bootstrapped().await);
    for (records_per_minute, expected) in [(10, 2), (1, 1)] {
        let config = DiscoveryConfig { records_per_minute, ..DiscoveryConfig::default() };
        let reader = discovery(1, config);
        let found = DhtSearch::new(&reader, &both).items.read(SLOT, |_| {}).await.unwrap().others;
        assert_eq!(found.len(), expected, "{found:?}");
        assert!(found.iter().all(|advertisement| writers.contains(&advertisement.publisher)));
    }
}

/// Gateways that start together overwrite each other's records, and the last one has read none of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_without_neighbors_republishes_an_overwritten_record() {
    let testnet = Testnet::builder(5).build().unwrap();
    let (first, last) =
        (discovery(1, DiscoveryConfig::default()), discovery(2, DiscoveryConfig::default()));
    let clients = [(); 2].map(|()| client(&testnet.bootstrap));
    for client in &clients {
        assert!(client.client().await.unwrap().bootstrapped().await);
    }
    let (first, last) = (DhtSearch::new(&first, &clients[0]), DhtSearch::new(&last, &clients[1]));
    let sees = async || {
        let slot = last.items.read(Slot::hour(unix_minute()), |_| {}).await;
        slot.is_some_and(|slot| !slot.others.is_empty())
    };
    let is_seen = async || {
        while !sees().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let overwrites = async {
        // On a slow machine the first gateway may have published again before this lookup.
        loop {
            is_seen().await;
            last.publish(Slot::hour(unix_minute())).await;
            if !sees().await {
                break;
            }
        }
        is_seen().await;
    };
    tokio::select! {
        () = first.run() => {}
        seen = tokio::time::timeout(Duration::from_secs(60), overwrites) => seen.unwrap(),
    }
}
