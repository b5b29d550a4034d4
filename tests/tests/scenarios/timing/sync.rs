//! Timing tests of synchronization.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use nostr_gateway_tests::{Gateway, GatewayBuilder, Network, Testnet, events, poll_until, report};
use nostr_sdk::Keys;
use serde_json::json;

use super::medians;
use crate::{
    DHT_TESTNET, GATEWAY,
    common::{
        measure::measure,
        sync::{SOON, held, notes, publish},
    },
};

async fn all_store(gateways: &[Gateway], count: usize) {
    poll_until("all have stored what they can reach", SOON, async || {
        let stored = join_all(gateways.iter().map(stored)).await;
        stored.iter().all(|stored| *stored == count).then_some(())
    })
    .await;
}

/// Whether one of these gateways has a neighbor among the others.
async fn know_one_another(these: &[Gateway], others: &[Gateway]) -> bool {
    let topics = join_all(these.iter().map(|gateway| gateway.topic_status("town"))).await;
    let neighbors = topics.iter().flat_map(|topic| topic["neighbors"].as_array().unwrap());
    let mut ids = neighbors.map(|neighbor| &neighbor["id"]);
    ids.any(|id| others.iter().any(|other| *id == json!(other.endpoint)))
}

/// Three gateways on each side of a partition publish separately. No gateway is alone.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_partitioned_gateways_converge() {
    const EACH: usize = 200;
    /// Measured from the time when the link is restored.
    const EQUAL: Duration = Duration::from_secs(5);
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let hosts: Vec<_> = (2..=7).map(|n| Arc::new(network.add(&format!("h{n}"), n, 1))).collect();
    let mut here = join_all(hosts.iter().map(|host| {
        let builder = GatewayBuilder::new(GATEWAY, &host.address().to_string()).topics(&["town"]);
        builder.dht(&testnet).namespace(host.clone()).start()
    }))
    .await;
    for gateway in &here {
        gateway.wait_for_neighbors("town", 1, Duration::from_secs(60)).await;
    }
    let mut all = notes(&Keys::generate(), 1, "together");
    publish(&here[0], &all).await;
    all_store(&here, 1).await;

    let across: Vec<_> =
        hosts[..3].iter().flat_map(|one| hosts[3..].iter().map(move |two| (one, two))).collect();
    let there = here.split_off(3);
    let [equal] = medians(async || {
        across.iter().for_each(|(one, two)| network.partition(one, two));
        // Longer than a connection survives without traffic.
        poll_until("the two sides are disconnected", SOON, async || {
            let (one, two) =
                tokio::join!(know_one_another(&here, &there), know_one_another(&there, &here));
            (!one && !two).then_some(())
        })
        .await;
        let (ours, theirs) =
            (notes(&Keys::generate(), EACH, "here"), notes(&Keys::generate(), EACH, "there"));
        tokio::join!(publish(&here[0], &ours), publish(&there[0], &theirs));
        let apart = all.len() + EACH;
        tokio::join!(all_store(&here, apart), all_store(&there, apart));
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (side, own) in [(&here, &ours), (&there, &theirs)] {
            let expected = events::ids(all.iter().chain(own));
            for gateway in side {
                assert_eq!(held(gateway).await, expected, "the partition leaks events");
            }
        }

        across.iter().for_each(|(one, two)| network.heal(one, two));
        let back = Instant::now();
        all.extend(ours.into_iter().chain(theirs));
        tokio::join!(all_store(&here, all.len()), all_store(&there, all.len()));
        let equal = back.elapsed();
        report(&format!(
            "3 | 3 apart, {EACH} events on each side: equal {equal:?} after the link is back"
        ));
        let expected = events::ids(&all);
        for gateway in here.iter().chain(&there) {
            assert_eq!(held(gateway).await, expected);
        }
        [equal]
    })
    .await;
    assert!(equal <= EQUAL, "{equal:?}");
}

/// Number of events that a gateway has stored since it started.
async fn stored(gateway: &Gateway) -> usize {
    gateway.metric(r#"nostr_gateway_events_total{outcome="stored""#).await as usize
}

/// A timing test although it counts bytes, because on a busy machine packets are sent more than once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_a_late_joiner_transfers_little_more_than_its_events() {
    let mut ratios = Vec::new();
    for _ in 0..3 {
        let rows = measure("topics late", 1).await;
        ratios.push(rows[0]["figures"]["wire_×_events"].as_f64().unwrap());
    }
    ratios.sort_by(f64::total_cmp);
    report(&format!("a late joiner needs {:.2} × the bytes of its events on the wire", ratios[1]));
    assert!((1.0..=1.3).contains(&ratios[1]), "{ratios:?}");
}
