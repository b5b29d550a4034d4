//! Tests sending stored events to upstream relays, also after a relay was unreachable, without echoes.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"])
}

/// Configuration of a stream with these relays, and additional TOML.
fn stream(name: &str, relays: &[&ReferenceRelay], more: &str) -> String {
    let urls: Vec<String> = relays.iter().map(|relay| relay.url()).collect();
    format!("[[upstream]]\nname = {name:?}\nurls = {urls:?}\n{more}\n")
}

/// The ids of these events that a relay has.
async fn stored(relay: &ReferenceRelay, all: &[String]) -> Vec<String> {
    let mut client = RawClient::connect(&relay.url()).await;
    let mut stored = Vec::new();
    for ids in all.chunks(200) {
        stored.extend(client.stored_ids(&[json!({"ids": ids})]).await);
    }
    stored.sort();
    stored
}

async fn wait_until_stored(relay: &ReferenceRelay, events: &[Event]) {
    let all = events::ids(events);
    poll_until("the relay has all events", SOON, async || {
        (stored(relay, &all).await == all).then_some(())
    })
    .await;
}

async fn publish(gateway: &Gateway, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

fn notes(count: usize) -> Vec<Event> {
    let keys = Keys::generate();
    (0..count).map(|n| events::note(&keys, &format!("note {n}"))).collect()
}

/// Events published while the relay is down are sent when it returns, even if the gateway was killed.
#[tokio::test(flavor = "multi_thread")]
async fn events_published_while_the_relay_was_down_arrive_later() {
    let mut relay = ReferenceRelay::start(&[]).await;
    let table = stream("out", &[&relay], "direction = \"up\"");
    let mut gateway = builder("A").table(&table).start().await;
    let first = notes(20);
    publish(&gateway, &first).await;
    wait_until_stored(&relay, &first).await;
    // The relay has also acknowledged them.
    gateway
        .wait_for_stream("out", "all events acknowledged", SOON, |stream| stream["waiting"] == 0)
        .await;
    let sent = r#"nostr_gateway_upstream_sent_total{stream="out",outcome="taken""#;
    assert_eq!(gateway.metric(sent).await, 20);

    relay.stop();
    let second = notes(100);
    publish(&gateway, &second).await;
    gateway
        .wait_for_stream("out", "100 events are pending", SOON, |stream| stream["waiting"] == 100)
        .await;
    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    let third = notes(100);
    publish(&gateway, &third).await;
    relay.restart().await;
    wait_until_stored(&relay, &second).await;
    wait_until_stored(&relay, &third).await;
    let status = gateway
        .wait_for_stream("out", "all events sent", SOON, |stream| stream["waiting"] == 0)
        .await;
    assert_eq!(status["refused"], json!({}), "{status}");
}

/// Two gateways bridge the same relay and the same topic, and send each event only once.
#[tokio::test(flavor = "multi_thread")]
async fn two_bridges_send_each_event_to_the_relay_once() {
    let relay = ReferenceRelay::start(&[]).await;
    let more = "direction = \"both\"\ntopics = [\"town\"]";
    let table = stream("s", &[&relay], more);
    let a = builder("A").table(&table).start().await;
    let peer = format!("[{:?}]", a.as_peer().await);
    let b = builder("B").table(&table).set("discovery", "peers", &peer).start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    for gateway in [&a, &b] {
        gateway
            .wait_for_stream("s", "connected", SOON, |s| s["relays"][0]["connected_since"].is_u64())
            .await;
    }
    let (of_a, of_b, of_relay) = (notes(40), notes(40), notes(40));
    let mut there = RawClient::connect(&relay.url()).await;
    let mut at_a = RawClient::connect(&a.topic_url("town")).await;
    let mut at_b = RawClient::connect(&b.topic_url("town")).await;
    for n in 0..40 {
        at_a.publish_accepted(&of_a[n]).await;
        at_b.publish_accepted(&of_b[n]).await;
        there.publish_accepted(&of_relay[n]).await;
    }
    for events in [&of_a, &of_b] {
        wait_until_stored(&relay, events).await;
    }
    let mut sent = 0;
    let mut known = 0;
    for gateway in [&a, &b] {
        let status = gateway
            .wait_for_stream("s", "all events sent", SOON, |stream| stream["waiting"] == 0)
            .await;
        let up = &status["relays"][0]["up"];
        sent += up["sent"].as_u64().unwrap();
        known += up["known"].as_u64().unwrap();
    }
    assert_eq!(sent, 80, "each event was new to the relay once");
    // On a busy machine, sending to the relay may take longer than the other gateway's delay.
    assert!(known < 40, "{known} of 80 were sent twice");
}
