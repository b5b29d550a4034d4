//! Timing tests of topics under the conditions of the internet. Each has a network of its own and mostly
//! waits, so they can run together also when the goals are checked.

use std::time::Duration;

use nostr_gateway_tests::{
    Network, Testnet, report,
    trials::{self, Meetings, Outage},
};

use super::{medians, size};
use crate::{DHT_TESTNET, GATEWAY};

/// The goal for reconnecting.
const FIVE_SECONDS: Duration = Duration::from_secs(5);

fn goal_within(limit: Duration, what: &str, times: &[Duration]) {
    report(&format!("{what}: {times:.1?}"));
    goal!(times.iter().all(|time| *time <= limit), "{what}: {times:?}");
}

async fn meet(network: &Network, dht: &Testnet, blocked_levels: Option<u8>, limit_s: u64) {
    let max_delay = Duration::from_secs(3);
    let meetings = Meetings { count: size(1, 2), concurrent: 2, max_delay, blocked_levels };
    let times = meetings.run(GATEWAY, network, dht).await;
    goal_within(
        Duration::from_secs(limit_s),
        &format!("meetings, blocked: {blocked_levels:?}"),
        &times,
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip, nft and libtorrent"]
async fn gateways_meet_in_libtorrents_dht_even_if_slots_are_blocked() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    let dht = Testnet::libtorrent(&host, "this test").await.unwrap();
    meet(&network, &dht, None, 10).await;
    meet(&network, &dht, Some(0), 15).await;
    // Both start together, so both still have to find out, level by level, which slots are blocked.
    meet(&network, &dht, Some(size(1, 2)), 45).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn gateways_meet_in_mainlines_dht_even_if_slots_are_blocked() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    meet(&network, &Testnet::in_namespace(DHT_TESTNET, &host).await, Some(1), 15).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn all_topics_have_their_neighbor_again_after_each_restart() {
    let network = Network::create();
    goal_within(
        FIVE_SECONDS,
        "restarts",
        &trials::restarts(GATEWAY, &network, None, size(3, 9)).await,
    );
}

async fn survives(outage: Outage) {
    let took = medians(async || {
        let network = Network::create();
        let took = trials::outage(GATEWAY, &network, outage).await;
        report(&format!("{outage:?}: {took:.1?}"));
        [took]
    })
    .await;
    goal_within(FIVE_SECONDS, &format!("complete after {outage:?}"), &took);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn events_flow_again_after_an_address_change() {
    survives(Outage::NewAddress).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn mdns_works_when_the_network_comes_after_the_start() {
    survives(Outage::LateNetwork).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn connections_survive_a_wifi_handover() {
    survives(Outage::Handover).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip, nft and faketime"]
async fn events_flow_again_after_an_hour_of_sleep() {
    survives(Outage::Sleep).await;
}
