//! Tests gateways behind NAT routers: over an iroh relay, through a forwarded port, with a pkarr relay only,
//! and with local and remote peers.

use std::{path::Path, sync::Arc, time::Duration};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, Lan, Mapping, Namespace, Network, REPLY_TIMEOUT, RawClient,
    Testnet, events, poll_until, report,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{DHT_TESTNET, GATEWAY, IROH_RELAY, interop, private_people::run};

/// Timeout for two gateways to find one another, over any number of hops.
const MEETING: Duration = Duration::from_secs(60);

fn gateway(name: &str, namespace: Namespace) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).namespace(Arc::new(namespace)).topics(&["town"])
}

/// Checks that events of clients arrive at the other gateway, in both directions.
async fn carry_both_ways(a: &Gateway, b: &Gateway) {
    for (from, to) in [(a, b), (b, a)] {
        let mut reader = RawClient::connect(&to.topic_url("town")).await;
        let note = events::note(&Keys::generate(), "from one side to the other");
        RawClient::connect(&from.topic_url("town")).await.publish_accepted(&note).await;
        let id = json!({"ids": [note.id.to_hex()]});
        poll_until("the event is on the other side", MEETING, async || {
            (reader.stored_ids(std::slice::from_ref(&id)).await.len() == 1).then_some(())
        })
        .await;
    }
}

/// The only neighbor, as shown by `peers`.
async fn neighbor(gateway: &Gateway) -> Value {
    poll_until("there is a path to the neighbor", MEETING, async || {
        let peers = gateway.command(&["peers", "--json"]).await.json()["peers"].clone();
        assert!(peers.as_array().unwrap().len() <= 1, "{peers}");
        (!peers[0]["path"].is_null()).then(|| peers[0].clone())
    })
    .await
}

pub async fn start_iroh_relay(namespace: &Namespace) -> (Child, String) {
    let address = format!("{}:3340", namespace.address());
    let mut command = namespace.command(Path::new(IROH_RELAY));
    command.args(["--bind", &address]).env("RUST_LOG", "warn");
    let child = Child::spawn("iroh-relay", command);
    child.stdout_line(REPLY_TIMEOUT, |line| line == "ready").await;
    (child, format!("http://{address}"))
}

/// Both routers use another port for each destination, so hole punching fails. The DHT contains only the iroh
/// relay's URL, because all addresses are private.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn gateways_behind_nat_connect_over_an_iroh_relay() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let relay_host = network.add("relay", 2, 1);
    let (relay, url) = start_iroh_relay(&relay_host).await;
    let (left, right) = (Lan::behind(&network, 3, 1), Lan::behind(&network, 4, 1));
    let behind = |name, lan: &Lan| {
        gateway(name, lan.add(&network, name, 2))
            .dht(&testnet)
            .set("discovery", "dht_private_addresses", "false")
            .set("endpoint", "iroh_relays", &format!("{url:?}"))
    };
    let a = behind("a", &left).start().await;
    let mut b = behind("b", &right).start().await;
    a.wait_for_neighbors("town", 1, MEETING).await;
    b.wait_for_neighbors("town", 1, MEETING).await;
    carry_both_ways(&a, &b).await;
    for (gateway, other) in [(&a, &b), (&b, &a)] {
        let neighbor = neighbor(gateway).await;
        assert_eq!(neighbor["id"], other.endpoint, "{neighbor}");
        assert_eq!(neighbor["path"], "relay", "{neighbor}");
        assert!(neighbor["address"].as_str().unwrap().starts_with(&url), "{neighbor}");
    }
    let ms = b.topic_status("town").await["first_neighbor_ms"].as_u64().unwrap();
    report(&format!("first neighbor over an iroh relay, both behind NAT: {ms} ms"));

    // Without the DHT, the saved peer is enough: it includes the relay's URL.
    b.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
    b.interrupt().await;
    let b = b.restart_with(|builder| builder.set("discovery", "dht", "false")).await;
    b.wait_for_neighbors("town", 1, MEETING).await;
    let topic = b.topic_status("town").await;
    assert_eq!(topic["neighbors"][0]["found_by"], "remembered", "{topic}");
    carry_both_ways(&a, &b).await;
    assert_eq!(neighbor(&b).await["path"], "relay");

    // The connection depends on the relay.
    drop(relay);
    poll_until("the gateways disconnect without the relay", MEETING, async || {
        (b.topic_status("town").await["state"] == "disconnected").then_some(())
    })
    .await;

    // An absence of over ten seconds counts as an outage, whose end restarts the search.
    tokio::time::sleep(Duration::from_secs(12)).await;
    let _relay = start_iroh_relay(&relay_host).await;
    b.log_line(MEETING * 2, |line| line.contains("the iroh relay is reachable again")).await;
    b.wait_for_neighbors("town", 1, MEETING * 2).await;
    carry_both_ways(&a, &b).await;
}

/// Starts an iroh relay with a self-signed certificate and QUIC address discovery.
pub async fn start_certified_iroh_relay(
    namespace: &Namespace,
    certificate: &Path,
) -> (Child, String) {
    let address = namespace.address();
    let mut command = namespace.command(Path::new(IROH_RELAY));
    command.arg("--bind").arg(format!("{address}:3340"));
    command.arg("--https").arg(format!("{address}:3443")).arg("--certificate").arg(certificate);
    command.env("RUST_LOG", "warn");
    let child = Child::spawn("iroh-relay", command);
    child.stdout_line(REPLY_TIMEOUT, |line| line == "ready").await;
    (child, format!("https://{address}:3443"))
}

/// Both routers drop unsolicited packets, but use the same port for all destinations. The gateways connect
/// over the iroh relay, punch a hole, and no longer need the relay.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn gateways_behind_cone_nat_switch_to_a_direct_path() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let relay = network.add("relay", 2, 1);
    let folder = tempfile::tempdir().unwrap();
    let certificate = folder.path().join("ca.pem");
    let (relay, url) = start_certified_iroh_relay(&relay, &certificate).await;
    let routers =
        [3, 4].map(|number| Lan::mapped(&network, number, 1, Mapping::EndpointIndependent));
    let behind = |name, lan: &Lan, number| {
        gateway(name, lan.add(&network, name, number))
            .dht(&testnet)
            .set("discovery", "dht_private_addresses", "false")
            .set("endpoint", "iroh_relays", &format!("{url:?}"))
    };
    let with_ca = |builder: GatewayBuilder| {
        builder.set("endpoint", "ca_file", &format!("{:?}", certificate.display().to_string()))
    };
    // This gateway does not trust the relay's certificate.
    let lost = behind("c", &routers[0], 3).start().await;
    let a = with_ca(behind("a", &routers[0], 2)).topics(&[]).start().await;
    let b = with_ca(behind("b", &routers[1], 2)).topics(&[]).start().await;
    // If iroh 1.4.1 learns its public address while it sets up a connection, that one may never get the address.
    // The address is found together with the relay.
    for gateway in [&a, &b] {
        poll_until("it has its iroh relay", MEETING, async || {
            (gateway.status().await["iroh_relays"] != json!([])).then_some(())
        })
        .await;
        run(gateway, "topic join town").await;
    }
    for gateway in [&a, &b] {
        gateway.wait_for_neighbors("town", 1, MEETING).await;
    }
    carry_both_ways(&a, &b).await;
    let begun = std::time::Instant::now();
    for (gateway, other) in [(&a, &routers[1]), (&b, &routers[0])] {
        poll_until("a hole is punched", MEETING, async || {
            let neighbor = neighbor(gateway).await;
            let through = format!("{}:", other.outside());
            let is_direct = neighbor["path"] == "direct";
            (is_direct && neighbor["address"].as_str()?.starts_with(&through)).then_some(())
        })
        .await;
    }
    report(&format!("both behind cone NAT: direct path {:?} after connecting", begun.elapsed()));
    assert_eq!(lost.status().await["iroh_relays"], json!([]), "it cannot know the relay");

    drop(relay);
    // Longer than a connection over the relay would survive.
    tokio::time::sleep(Duration::from_secs(8)).await;
    for gateway in [&a, &b] {
        assert_eq!(neighbor(gateway).await["path"], "direct");
        assert_eq!(gateway.topic_status("town").await["state"], "joined");
    }
    carry_both_ways(&a, &b).await;
}

/// The gateway behind the router is reachable only through its forwarded UDP port: it cannot dial the other
/// one, and there is no iroh relay.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn a_forwarded_port_is_reachable_from_outside() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let home = Lan::behind(&network, 3, 1);
    let inside = home.add(&network, "a", 2);
    let outside = network.add("b", 4, 1);
    home.forward(4_433, &inside);
    home.never_dials(outside.address());
    let bind = format!("{:?}", format!("{}:4433", inside.address()));
    let forwarded = format!("{}:4433", home.outside());
    let a = gateway("a", inside)
        .dht(&testnet)
        .set("endpoint", "bind", &bind)
        .set("endpoint", "external_addresses", &format!("[{forwarded:?}]"))
        .start()
        .await;
    let addresses = a.status().await["addresses"].clone();
    assert!(addresses.as_array().unwrap().contains(&json!(forwarded)), "{addresses}");
    let b = gateway("b", outside).dht(&testnet).start().await;
    b.wait_for_neighbors("town", 1, MEETING).await;
    carry_both_ways(&a, &b).await;
    let neighbor = neighbor(&b).await;
    assert_eq!((&neighbor["path"], &neighbor["address"]), (&json!("direct"), &json!(forwarded)));
}

/// Without DHT and mDNS, a gateway resolves the other's endpoint id with the pkarr relay.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn an_endpoint_is_found_through_a_pkarr_relay() {
    let network = Network::create();
    // The pkarr relay stores its packets in a DHT that no gateway uses.
    let dht = network.add("dht", 1, 1);
    let _testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let pkarr = network.add("pkarr", 2, 1);
    let cache = tempfile::tempdir().unwrap();
    let relay = interop::start_pkarr_relay(&pkarr, cache.path()).await;
    let url = format!("\"http://{}:8080\"", pkarr.address());
    let with_relay = |name, number| {
        gateway(name, network.add(name, number, 1)).set("endpoint", "pkarr_relay", &url).set(
            "discovery",
            "dht_private_addresses",
            "true",
        )
    };
    let a = with_relay("a", 3).start().await;
    let peers = format!("[{:?}]", a.endpoint);
    // Without the pkarr relay, the endpoint id cannot be resolved.
    let lost = gateway("c", network.add("c", 5, 1)).set("discovery", "peers", &peers).start().await;
    let b = with_relay("b", 4).set("discovery", "peers", &peers).start().await;
    b.wait_for_neighbors("town", 1, MEETING).await;
    let topic = b.topic_status("town").await;
    assert_eq!(topic["neighbors"][0]["found_by"], "configured", "{topic}");
    carry_both_ways(&a, &b).await;
    // The attempt fails after five seconds.
    poll_until("it is alone", MEETING, async || {
        let topic = lost.topic_status("town").await;
        (topic["state"] == "alone" && topic["neighbors"] == json!([])).then_some(())
    })
    .await;
    drop(relay);
}

/// Two gateways on one local network, one of them without DHT, and a remote one share a topic.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn local_and_remote_gateways_share_a_topic() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let home = Lan::behind(&network, 3, 1);
    let local = |name, number| {
        gateway(name, home.add(&network, name, number)).set("discovery", "mdns", "true")
    };
    let a = local("a", 2).start().await;
    let b = local("b", 3).dht(&testnet).start().await;
    let c = gateway("c", network.add("c", 4, 1)).dht(&testnet).start().await;
    for gateway in [&a, &b, &c] {
        gateway.wait_for_neighbors("town", 1, MEETING).await;
    }
    let found = |status: Value, of: &Gateway| {
        let neighbors = status["neighbors"].as_array().unwrap().clone();
        neighbors.iter().find(|n| n["id"] == of.endpoint).map(|n| n["found_by"].clone())
    };
    // Either gateway may have seen the other one first.
    let seen = [found(a.topic_status("town").await, &b), found(b.topic_status("town").await, &a)];
    assert!(seen.contains(&Some(json!("mdns"))), "{seen:?}");
    carry_both_ways(&a, &c).await;
    carry_both_ways(&b, &c).await;
    carry_both_ways(&a, &b).await;
}
