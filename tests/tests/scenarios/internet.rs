//! Tests topics under the conditions of the internet: libtorrent's DHT, blocked slots, restarts, hosts that move
//! or sleep, and peers that do not read.

use std::{fs, sync::Arc, time::Duration};

use nostr_gateway_tests::{
    GatewayBuilder, Network, Testnet, best_of_three, poll_until, report,
    trials::{self, Meetings, Outage},
};

use crate::{DHT_TESTNET, GATEWAY, interop};

/// The goal for reconnecting. Each scenario has three attempts, because others run beside it.
const FIVE_SECONDS: Duration = Duration::from_secs(5);

fn within(limit: Duration, what: &str, times: Vec<Duration>) -> Result<(), Vec<Duration>> {
    report(&format!("{what}: {times:.1?}"));
    if times.iter().all(|time| *time <= limit) { Ok(()) } else { Err(times) }
}

async fn meet(network: &Network, dht: &Testnet, blocked_levels: Option<u8>, limit_s: u64) {
    let max_delay = Duration::from_secs(3);
    let meetings = Meetings { count: 2, concurrent: 2, max_delay, blocked_levels };
    best_of_three(async || {
        let times = meetings.run(GATEWAY, network, dht).await;
        within(
            Duration::from_secs(limit_s),
            &format!("meetings, blocked: {blocked_levels:?}"),
            times,
        )
    })
    .await;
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
    meet(&network, &dht, Some(2), 45).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn gateways_meet_in_mainlines_dht_even_if_slots_are_blocked() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    meet(&network, &Testnet::in_namespace(DHT_TESTNET, &host).await, Some(1), 15).await;
}

/// The DHT has had the address of the first run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip, nft and libtorrent"]
async fn a_gateway_is_found_at_its_new_address() {
    let network = Network::create();
    let host = network.add("dht", 1, 1);
    let dht = Testnet::libtorrent(&host, "this test").await.unwrap();
    let on = |number: u8| Arc::new(network.add(&format!("h{number}"), number, 1));
    let builder = |name| GatewayBuilder::new(GATEWAY, name).dht(&dht).topics(&["town"]);
    let mut moves = builder("moves").namespace(on(2)).start().await;
    moves.wait_for_metric("nostr_gateway_dht_records_published_total", 2, interop::MEETING).await;
    moves.interrupt().await;
    let new_host = on(3);
    new_host.never_dials(network.host(4));
    let _moved = moves.restart_with(|builder| builder.namespace(new_host)).await;
    let other = builder("other").namespace(on(4)).start().await;
    // Both may have retried their joins, and then the first connection is replaced at once.
    let address = poll_until("a neighbor with an address", interop::MEETING, async || {
        let peers = other.command(&["peers", "--json"]).await.json();
        peers["peers"][0]["address"].as_str().map(str::to_owned)
    })
    .await;
    assert!(address.starts_with(&format!("{}:", network.host(3))), "{address}");
    // The endpoint and one DHT client, which leaves the port of BitTorrent clients free.
    let sockets = fs::read_to_string(format!("/proc/{}/net/udp", other.pid())).unwrap();
    assert!(!sockets.contains(&format!(":{:04X} ", 6881)), "{sockets}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn all_topics_have_their_neighbor_again_after_each_restart() {
    let network = Network::create();
    best_of_three(async || {
        within(FIVE_SECONDS, "restarts", trials::restarts(GATEWAY, &network, None, 9).await)
    })
    .await;
}

async fn survives(outage: Outage) {
    best_of_three(async || {
        let network = Network::create();
        let took = trials::outage(GATEWAY, &network, outage).await;
        within(FIVE_SECONDS, &format!("complete after {outage:?}"), vec![took])
    })
    .await;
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

pub async fn a_neighbor_that_reads_nothing_is_disconnected() {
    best_of_three(async || {
        let stall = trials::unread_peer(GATEWAY, 16 << 10).await;
        report(&format!("a neighbor reads nothing: {stall:?}"));
        let is_cured = stall.closed > 0 && stall.rebuilds == 0 && stall.missing == 0;
        if is_cured && stall.delayed_s <= 10 { Ok(()) } else { Err(stall) }
    })
    .await;
}
