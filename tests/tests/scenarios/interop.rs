//! Tests gateways in network namespaces with other programs, and with the setup of docker-compose.yml.

use std::{fs, path::Path, sync::Arc};

use nostr_gateway_tests::{
    Child, GatewayBuilder, Namespace, Network, REPLY_TIMEOUT, RawClient, Testnet, events, http,
    poll_until,
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    DHT_TESTNET, GATEWAY, IROH_RELAY, PKARR_RELAY,
    common::interop::{MEETING, stock_node},
};

async fn has_line(node: &Child, line: &str) {
    node.stdout_line(REPLY_TIMEOUT, |text| text == line).await;
}

/// Without any gateway: a failure here means that the test network is broken.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn stock_nodes_connect_through_the_private_dht() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let _testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let (first, second) = (network.add("a", 2, 1), network.add("b", 3, 1));
    let mut first = stock_node(&first, "meeting");
    let second = stock_node(&second, "meeting");
    for node in [&first, &second] {
        node.stdout_line(MEETING, |line| line == "joined").await;
    }
    first.write_line("hello").await;
    has_line(&second, "received hello").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn a_stock_node_exchanges_events_with_a_gateway() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let (ours, theirs) = (Arc::new(network.add("a", 2, 1)), network.add("s", 3, 1));
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .dht(&testnet)
        .namespace(ours)
        .topics(&["meeting"])
        .start()
        .await;
    let mut node = stock_node(&theirs, "meeting");
    node.stdout_line(MEETING, |line| line == "joined").await;
    gateway.wait_for_neighbors("meeting", 1, MEETING).await;

    let mut client = RawClient::connect(&gateway.topic_url("meeting")).await;
    assert!(client.req("live", &[json!({})]).await.is_empty());
    let keys = Keys::generate();
    let theirs = events::note(&keys, "from a stock node");
    node.write_line(&events::json(&theirs)).await;
    assert_eq!(client.live("live").await, events::value(&theirs));

    // The gateway sends the plain event, which nodes without its ALPN understand.
    let ours = events::note(&keys, "from a gateway");
    client.publish_accepted(&ours).await;
    has_line(&node, &format!("received {}", events::json(&ours))).await;
}

/// Runs the services of docker-compose.yml with their settings, and the shipped configurations of both relays.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn the_compose_topology_carries_an_event() {
    let network = Network::create();
    // The same host numbers as in docker-compose.yml.
    let dht = network.add("dht", 2, 2);
    let pkarr = network.add("pkarr", 3, 2);
    let _testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let cache = tempfile::tempdir().unwrap();
    let pkarr_relay = start_pkarr_relay(&pkarr, cache.path()).await;
    let iroh = network.add("iroh", 4, 2);
    let mut command = iroh.command(Path::new(IROH_RELAY));
    command.arg("--config-path").arg(repository("config/iroh-relay.toml"));
    let iroh_relay = Child::spawn("iroh-relay", command);
    has_line(&iroh_relay, "ready").await;
    let a = as_in_compose(&network, "a", 10).start().await;
    // Its socket reaches no other host, so everything must pass through the iroh relay.
    let b = as_in_compose(&network, "b", 11);
    let b = b.env("NOSTR_GATEWAY_ENDPOINT__BIND", "127.0.0.1:4869").start().await;

    a.wait_for_neighbors("global", 1, MEETING).await;
    b.wait_for_neighbors("global", 1, MEETING).await;
    let mut at_b = RawClient::connect(&b.topic_url("global")).await;
    assert!(at_b.req("live", &[json!({"kinds": [1]})]).await.is_empty());
    let note = events::note(&Keys::generate(), "across the private network");
    let mut at_a = RawClient::connect(&a.topic_url("global")).await;
    at_a.publish_accepted(&note).await;
    assert_eq!(at_b.live("live").await, events::value(&note));
    // B can dial A at A's iroh relay before it has chosen its own.
    poll_until("B has an iroh relay", MEETING, async || {
        (b.status().await["iroh_relays"] != json!([])).then_some(())
    })
    .await;
    let peers = b.command(&["peers"]).await.stdout;
    assert_eq!(peers.matches(&format!("http://{}:3340", iroh.address())).count(), 2, "{peers}");

    // Both gateways have published their addresses to the pkarr relay.
    for gateway in [&a, &b] {
        let id: iroh::EndpointId = gateway.endpoint.parse().unwrap();
        let path = format!("/{}", id.to_z32());
        let relay = format!("{}:8080", pkarr.address());
        poll_until("the pkarr relay knows the gateway", MEETING, async || {
            (http::get(&relay, &path).await.status == 200).then_some(())
        })
        .await;
    }
    drop(pkarr_relay);
}

/// Starts the pkarr relay with the shipped configuration, except for the cache path.
pub async fn start_pkarr_relay(namespace: &Namespace, cache: &Path) -> Child {
    let config = fs::read_to_string(repository("config/pkarr-relay.toml")).unwrap();
    let shipped = r#"path = "/var/lib/pkarr-relay""#;
    assert!(config.contains(shipped), "{config}");
    let config = config.replace(shipped, &format!("path = {:?}", cache.to_str().unwrap()));
    let file = cache.join("pkarr-relay.toml");
    fs::write(&file, config).unwrap();
    let mut command = namespace.command(Path::new(PKARR_RELAY));
    command.arg("--config").arg(&file).env("RUST_LOG", "info");
    let child = Child::spawn("pkarr-relay", command);
    child.stdout_line(REPLY_TIMEOUT, |line| line == "ready").await;
    let address = format!("{}:8080", namespace.address());
    assert_eq!(http::get(&address, "/").await.status, 200);
    child
}

/// A gateway with the environment variables of docker-compose.yml.
fn as_in_compose(network: &Network, label: &str, number: u8) -> GatewayBuilder {
    let namespace = Arc::new(network.add(label, number, 2));
    let mut builder = GatewayBuilder::new(GATEWAY, label)
        .namespace(namespace)
        .unset("topics", "join")
        .unset("topics", "default");
    for (section, key) in [
        ("relay", "listen"),
        ("endpoint", "bind"),
        ("endpoint", "iroh_relays"),
        ("discovery", "dht"),
        ("discovery", "mdns"),
    ] {
        builder = builder.unset(section, key);
    }
    for (name, value) in compose_environment() {
        builder = builder.env(&name, &value.replace("172.30.77.", &network.address_prefix()));
    }
    builder
}

/// Parses the block `x-gateway-environment` of docker-compose.yml, with one `NAME: 'value'` per line.
fn compose_environment() -> Vec<(String, String)> {
    let compose = fs::read_to_string(repository("docker-compose.yml")).unwrap();
    let variables: Vec<_> = compose
        .lines()
        .skip_while(|line| !line.starts_with("x-gateway-environment:"))
        .skip(1)
        .take_while(|line| line.starts_with("  "))
        .filter_map(|line| line.trim().split_once(": "))
        .map(|(name, value)| (name.to_owned(), value.trim_matches('\'').to_owned()))
        .collect();
    assert!(variables.len() > 3, "docker-compose.yml has no x-gateway-environment block");
    variables
}

fn repository(path: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
