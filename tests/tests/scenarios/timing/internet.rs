//! Timing tests of topics under the conditions of the internet.

use std::time::Duration;

use nostr_gateway_tests::{
    Network, Testnet, report,
    trials::{self, Meetings, Outage},
};

use crate::{DHT_TESTNET, GATEWAY, medians};

/// The goal for reconnecting.
const FIVE_SECONDS: Duration = Duration::from_secs(5);

fn assert_within(limit: Duration, what: &str, times: &[Duration]) {
    report(&format!("{what}: {times:.1?}"));
    assert!(times.iter().all(|time| *time <= limit), "{what}: {times:?}");
}

async fn meet(network: &Network, dht: &Testnet, blocked_levels: Option<u8>, limit_s: u64) {
    let max_delay = Duration::from_secs(3);
    let meetings = Meetings { count: 2, concurrent: 2, max_delay, blocked_levels };
    let times = meetings.run(GATEWAY, network, dht).await;
    assert_within(
        Duration::from_secs(limit_s),
        &format!("meetings, blocked: {blocked_levels:?}"),
        &times,
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn gateways_meet_in_libtorrents_dht_even_if_slots_are_blocked() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    let dht = Testnet::libtorrent(&host, "this test").await.unwrap();
    meet(&network, &dht, None, 10).await;
    meet(&network, &dht, Some(0), 15).await;
    // Both start together, so both still have to find out, level by level, which slots are blocked.
    meet(&network, &dht, Some(2), 45).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn gateways_meet_in_mainlines_dht_even_if_slots_are_blocked() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    meet(&network, &Testnet::in_namespace(DHT_TESTNET, &host).await, Some(1), 15).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn all_topics_have_their_neighbor_again_after_each_restart() {
    let network = Network::create();
    assert_within(FIVE_SECONDS, "restarts", &trials::restarts(GATEWAY, &network, None, 9).await);
}

async fn survives(outage: Outage) {
    let took = medians(async || {
        let network = Network::create();
        let took = trials::outage(GATEWAY, &network, outage).await;
        report(&format!("{outage:?}: {took:.1?}"));
        [took]
    })
    .await;
    assert_within(FIVE_SECONDS, &format!("complete after {outage:?}"), &took);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn events_flow_again_after_an_address_change() {
    survives(Outage::NewAddress).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn mdns_works_when_the_network_comes_after_the_start() {
    survives(Outage::LateNetwork).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn connections_survive_a_wifi_handover() {
    survives(Outage::Handover).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn events_flow_again_after_an_hour_of_sleep() {
    survives(Outage::Sleep).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn a_neighbor_that_reads_nothing_is_disconnected() {
    let [delayed] = medians(async || {
        let stall = trials::unread_peer(GATEWAY, 16 << 10).await;
        report(&format!("a neighbor reads nothing: {stall:?}"));
        assert!(stall.closed > 0 && stall.missing == 0, "{stall:?}");
        [Duration::from_secs(stall.delayed_s as u64)]
    })
    .await;
    assert_eq!(delayed, Duration::ZERO);
}
