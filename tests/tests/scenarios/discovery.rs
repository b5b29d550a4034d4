//! Tests peer discovery: each method alone while the others fail.

use std::{sync::Arc, time::Instant};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, Namespace, Network, Testnet, poll_until, report,
};
use serde_json::{Value, json};

use crate::{
    DHT_TESTNET, GATEWAY,
    common::discovery::{MEETING, first_neighbor, gateway, meet},
};

/// No host has this address.
const DEAD_DHT: u8 = 200;

/// A fixed port, so that peers with a saved address can reconnect.
fn at_a_fixed_port(builder: GatewayBuilder, namespace: &Namespace) -> GatewayBuilder {
    let address = format!("{}:4433", namespace.address());
    builder.set("endpoint", "bind", &format!("{address:?}"))
}

/// Configures a DHT whose nodes do not answer.
fn with_a_dead_dht(builder: GatewayBuilder, network: &Network) -> GatewayBuilder {
    let dead_node = format!("[\"{}:6881\"]", network.host(DEAD_DHT));
    builder.set("discovery", "dht", "true").set("discovery", "dht_bootstrap", &dead_node)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn each_discovery_method_works_alone() {
    let network = Network::create();
    let dht = network.add("dht", 1, 1);
    let testnet = Testnet::in_namespace(DHT_TESTNET, &dht).await;
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    let a = at_a_fixed_port(gateway("a", &here), &here)
        .dht(&testnet)
        .set("discovery", "mdns", "true")
        .start()
        .await;

    // DHT only.
    let mut met = gateway("dht", &there).dht(&testnet).start().await;
    let topic = meet(&met).await;
    report(&format!("first neighbor through the DHT: {} ms", first_neighbor(&topic)));
    // A lookup continues after it has found a peer.
    let topic = poll_until("the lookup has ended", MEETING, async || {
        let topic = met.topic_status("town").await;
        topic["steps"].get("dht_lookup").is_some().then_some(topic)
    })
    .await;
    let lookup = &topic["steps"]["dht_lookup"];
    // Either gateway may have found the other's record first.
    let peers = a.command(&["peers", "--json"]).await.json()["peers"].clone();
    let seen = [&topic["neighbors"][0]["found_by"], &peers[0]["topics"]["town"]];
    assert!(lookup["ok"] == true && seen.contains(&&json!("dht")), "{topic} {peers}");
    assert!(topic["steps"].get("mdns").is_none(), "{topic}");
    assert_eq!(ended(&met, "remembered").await["result"], "asked no peers");
    met.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
    met.interrupt().await;

    // mDNS, with a dead DHT.
    let with_mdns = |builder: GatewayBuilder| {
        with_a_dead_dht(builder, &network).set("discovery", "mdns", "true")
    };
    let mut local = with_mdns(gateway("mdns", &there)).start().await;
    let topic = meet(&local).await;
    report(&format!("first neighbor by mDNS, with a dead DHT: {} ms", first_neighbor(&topic)));
    // Either gateway may have seen the other one first.
    let peers = a.command(&["peers", "--json"]).await.json()["peers"].clone();
    let seen = [&topic["neighbors"][0]["found_by"], &peers[0]["topics"]["town"]];
    assert!(seen.contains(&&json!("mdns")), "{topic} {peers}");
    assert_dead_dht_is_reported(&local).await;
    local.interrupt().await;

    // Neither DHT nor mDNS, but a saved peer.
    there.without_mdns(true);
    let mut met = met.restart_with(with_mdns).await;
    let topic = meet(&met).await;
    report(&format!("first neighbor from memory: {} ms", first_neighbor(&topic)));
    assert_eq!(topic["neighbors"][0]["found_by"], "remembered", "{topic}");
    let step = ended(&met, "remembered").await;
    assert!(step["ok"] == true && step["neighbors"] == 1, "{step}");
    assert!(met.metric("nostr_gateway_neighbors_found_total{by=\"remembered\"").await >= 1);
    met.interrupt().await;

    // No saved peers either, but a configured one.
    let peers = format!("[{:?}]", a.as_peer().await);
    let configured = with_mdns(gateway("configured", &there)).set("discovery", "peers", &peers);
    let mut configured = configured.set("discovery", "timeout_ms", "30000").start().await;
    let topic = meet(&configured).await;
    assert_eq!(topic["neighbors"][0]["found_by"], "configured", "{topic}");
    assert_eq!(ended(&configured, "remembered").await["result"], "asked no peers");
    let step = ended(&configured, "configured").await;
    assert!(step["ok"] == true && step["neighbors"] == 1, "{step}");
    // The attempt ended when the peer became a neighbor, not at its timeout.
    let took = step["took_ms"].as_u64().unwrap();
    assert!(step["attempts"] == 1 && (1..30_000).contains(&took), "{step}");
    configured.interrupt().await;

    // Without any method the gateway is alone, shows the reasons and keeps trying.
    let lost = with_mdns(gateway("lost", &there)).start().await;
    assert_dead_dht_is_reported(&lost).await;
    let topic = lost.topic_status("town").await;
    assert_eq!((&topic["state"], &topic["neighbors"]), (&json!("alone"), &json!([])), "{topic}");
    assert!(topic["steps"]["mdns"]["result"].as_str().unwrap().starts_with("found 0"), "{topic}");
    there.without_mdns(false);
    lost.wait_for_neighbors("town", 1, MEETING).await;
}

/// The result of a discovery method, once it has finished.
async fn ended(gateway: &Gateway, step: &str) -> Value {
    poll_until("the method has finished", MEETING, async || {
        gateway.topic_status("town").await["steps"].get(step).cloned()
    })
    .await
}

/// A configured peer is stopped, and one found by mDNS does not answer: both methods report the failure.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn unsuccessful_methods_report_failure() {
    let network = Network::create();
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    let mut gone = at_a_fixed_port(gateway("gone", &here), &here).start().await;
    let peers = format!("[{:?}]", gone.as_peer().await);
    // It is killed without saying goodbye, and mDNS still lists the other one for a while.
    let silent = gateway("silent", &here).set("discovery", "mdns", "true").start().await;
    gone.sigkill().await;
    let b = gateway("b", &there)
        .set("discovery", "mdns", "true")
        .set("discovery", "peers", &peers)
        .set("discovery", "timeout_ms", "2000");
    // Everything except mDNS is dropped.
    there.filter("deaf", "input", "udp dport != 5353 drop");
    let begun = Instant::now();
    let b = b.start().await;
    for step in ["configured", "mdns"] {
        let result = poll_until("the method has failed", MEETING, async || {
            let result = b.topic_status("town").await["steps"].get(step).cloned()?;
            (result["ok"] == false).then_some(result)
        })
        .await;
        // The attempt cannot have taken longer than the time left by earlier failures.
        let number = |field: &str| result[field].as_u64().unwrap();
        let left = begun.elapsed().as_millis() as u64 - 2_000 * (number("failures") - 1);
        assert!((2_000..=left).contains(&number("took_ms")), "{result}, {left} ms left");
        assert!(result["failures"].as_u64() > Some(0) && result["error"].is_string(), "{result}");
        let text = result["result"].as_str().unwrap();
        assert!(text.contains("asked 1, none connected within 2000 ms"), "{text}");
        let failed =
            format!("nostr_gateway_discovery_steps_total{{step={step:?},result=\"failed\"");
        assert!(b.metric(&failed).await > 0);
    }
    report(&format!("configured peers and mDNS: failures reported after {:?}", begun.elapsed()));
    // The gateway keeps trying.
    there.filter("deaf", "input", "");
    b.wait_for_neighbors("town", 1, MEETING).await;
    assert_eq!(b.topic_status("town").await["neighbors"][0]["id"], silent.endpoint);
}

/// Checks that `status`, `topic show` and the metrics report the failed lookup.
async fn assert_dead_dht_is_reported(gateway: &Gateway) {
    poll_until("the DHT fails", MEETING, async || {
        let step = gateway.topic_status("town").await["steps"]["dht_lookup"].clone();
        let failed = step["ok"] == false && step["failures"].as_u64() > Some(0);
        (failed && step["error"].is_string() && step["at"].is_u64()).then_some(())
    })
    .await;
    let shown = gateway.command(&["topic", "show", "town"]).await;
    assert!(shown.stdout.contains("failed"), "{shown:?}");
    let failures = "nostr_gateway_discovery_steps_total{step=\"dht_lookup\",result=\"failed\"";
    assert!(gateway.metric(failures).await >= 1);
    assert!(gateway.metric("nostr_gateway_discovery_step_last_timestamp_seconds").await > 0);
}

/// Both restart, and only saved peers are left.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn gateways_reconnect_to_saved_peers() {
    let network = Network::create();
    let (here, there) = (Arc::new(network.add("a", 2, 1)), Arc::new(network.add("b", 3, 1)));
    let mut a = at_a_fixed_port(gateway("a", &here), &here).start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let mut b = gateway("b", &there).set("discovery", "peers", &peers).start().await;
    for gateway in [&a, &b] {
        gateway.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
    }
    a.sigkill().await;
    b.sigkill().await;
    // The peer at the saved address starts last, after the first attempt has failed.
    let b = b.restart_with(|builder| builder.unset("discovery", "peers")).await;
    ended(&b, "remembered").await;
    let a = a.restart().await;
    let topic = meet(&b).await;
    assert_eq!(topic["neighbors"][0]["found_by"], "remembered", "{topic}");
    assert_eq!(topic["neighbors"][0]["id"], a.endpoint);
}

/// B gets another port at each start, so A cannot find it.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_peers_that_were_saved_after_the_backup() {
    let a = GatewayBuilder::new(GATEWAY, "a").topics(&["town"]).start().await;
    let mut b = GatewayBuilder::new(GATEWAY, "b").topics(&["town"]).start().await;
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("alone.backup");
    let backup = backup.to_str().unwrap();
    b.command(&["backup", backup]).await.assert_success();
    assert!(b.interrupt().await.success());

    let peers = format!("[{:?}]", a.as_peer().await);
    let mut b = b.restart_with(|builder| builder.set("discovery", "peers", &peers)).await;
    b.log_line(MEETING, |line| line.contains("saved a neighbor")).await;
    assert!(b.interrupt().await.success());

    b.command(&["restore", "--force", backup]).await.assert_success();
    let b = b.restart_with(|builder| builder.unset("discovery", "peers")).await;
    let topic = meet(&b).await;
    assert_eq!(topic["neighbors"][0]["found_by"], "remembered", "{topic}");
    assert_eq!(topic["neighbors"][0]["id"], a.endpoint);
}
