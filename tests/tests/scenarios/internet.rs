//! Tests that a gateway that moves is found in libtorrent's DHT.

use std::{fs, sync::Arc};

use nostr_gateway_tests::{GatewayBuilder, Network, Testnet, poll_until};

use crate::{GATEWAY, common};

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
    moves
        .wait_for_metric("nostr_gateway_dht_records_published_total", 2, common::interop::MEETING)
        .await;
    moves.interrupt().await;
    let new_host = on(3);
    new_host.never_dials(network.host(4));
    let _moved = moves.restart_with(|builder| builder.namespace(new_host)).await;
    let other = builder("other").namespace(on(4)).start().await;
    // Both may have retried their joins, and then the first connection is replaced at once.
    let address = poll_until("a neighbor with an address", common::interop::MEETING, async || {
        let peers = other.command(&["peers", "--json"]).await.json();
        peers["peers"][0]["address"].as_str().map(str::to_owned)
    })
    .await;
    assert!(address.starts_with(&format!("{}:", network.host(3))), "{address}");
    // The endpoint and one DHT client, which leaves the port of BitTorrent clients free.
    let sockets = fs::read_to_string(format!("/proc/{}/net/udp", other.pid())).unwrap();
    assert!(!sockets.contains(&format!(":{:04X} ", 6881)), "{sockets}");
}
