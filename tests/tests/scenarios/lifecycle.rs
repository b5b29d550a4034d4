//! Tests start, shutdown, and recovery when a relay or the network is missing.

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, Network, REPLY_TIMEOUT, RawClient, ReferenceRelay, events,
    http, poll_until, publish_until_the_end, wait_for_acks,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;

use crate::{GATEWAY, WS_PIPE};

/// A reconnect may wait for its backoff.
const RECONNECT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_drains_and_exits_with_success() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let mut acknowledged = Vec::new();
    for signal in ["INT", "TERM"] {
        let mut publishers = Vec::new();
        for url in [gateway.url(), gateway.topic_url("town"), gateway.url()] {
            let count = Arc::default();
            publishers.push(tokio::spawn(publish_until_the_end(url, Arc::clone(&count))));
            wait_for_acks(&count, 100).await;
        }
        gateway.signal(signal);
        let status = gateway.exit().await;
        assert_eq!(status.code(), Some(0), "after SIG{signal}: {status}");
        for publisher in publishers {
            let ids = tokio::time::timeout(REPLY_TIMEOUT, publisher).await.unwrap().unwrap();
            acknowledged.extend(ids);
        }
        gateway = gateway.restart().await;
        RawClient::connect(&gateway.url()).await.assert_stored(&acknowledged).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_stored_event_gets_its_ok_before_a_shutdown_ends_the_connection() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let keys = Keys::generate();
    let notes = Vec::from_iter((0..3_000).map(|n| events::note(&keys, &n.to_string())));
    let (socket, _) = tokio_tungstenite::connect_async(gateway.topic_url("town")).await.unwrap();
    let (mut sending, mut receiving) = socket.split();

    let publishing = async {
        for note in &notes {
            if sending.feed(json!(["EVENT", note]).to_string().into()).await.is_err() {
                break;
            }
        }
    };
    let mut accepted = 0;
    let reading = async {
        while let Some(Ok(frame)) = receiving.next().await {
            let ok: Value = serde_json::from_str(frame.to_text().unwrap()).unwrap();
            assert_eq!(ok[2], true, "{ok}");
            accepted += 1;
            if accepted == 1 {
                gateway.signal("TERM");
            }
        }
    };
    tokio::join!(publishing, reading);

    assert_eq!(gateway.exit().await.code(), Some(0));
    assert_eq!(gateway.command(&["export"]).await.stdout.lines().count(), accepted);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_end_without_a_close_frame_at_shutdown() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(client.req("open", &[json!({})]).await.is_empty());
    gateway.signal("INT");
    // After a Close frame, applesauce would not subscribe again.
    assert_eq!(client.closed().await, None);
    assert_eq!(gateway.exit().await.code(), Some(0));
}

/// A client that requests megabytes without reading them, so that a shutdown has something to wait for.
pub(crate) async fn client_that_never_reads(gateway: &Gateway) -> RawClient {
    // On `/`, the notes of a new author are deferred for some seconds, and a restore keeps those that still are.
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let keys = Keys::generate();
    for n in 0..40 {
        client.publish_accepted(&events::note(&keys, &format!("{n}{}", "x".repeat(60_000)))).await;
    }
    for n in 0..40 {
        client.send(&json!(["REQ", format!("{n}"), {}])).await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_stops_the_gateway_immediately() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let client = client_that_never_reads(&gateway).await;
    gateway.signal("INT");
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("repeat the signal to stop")).await;
    assert!(gateway.is_running(), "there was nothing to wait for");
    gateway.signal("INT");
    // A clean shutdown would wait five seconds here and exit with 0.
    assert_eq!(gateway.exit().await.code(), Some(130));
    drop(client);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_resumes_when_its_relay_comes_back() {
    let keys = Keys::generate();
    let first = events::note(&keys, "before");
    let mut relay = ReferenceRelay::start(std::slice::from_ref(&first)).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .upstream("elsewhere", &relay.url(), "town")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let stored = client.req("live", &[json!({})]).await;
    let came = match stored.first() {
        Some(event) => event["id"].clone(),
        None => client.live("live").await["id"].clone(),
    };
    assert_eq!(came, first.id.to_hex());

    let connects = gateway.metric("nostr_gateway_upstream_connects_total").await;
    relay.stop();
    // The gateway itself still works as a relay.
    let during_outage = events::note(&keys, "meanwhile here");
    client.publish_accepted(&during_outage).await;
    assert_eq!(client.live("live").await["id"], during_outage.id.to_hex());
    let missed = events::note(&keys, "meanwhile there");
    relay.load(&missed).await;
    let has_failed = |stream: &Value| stream["relays"][0]["attempts"].as_u64() > Some(0);
    gateway.wait_for_stream("elsewhere", "a reconnect has failed", RECONNECT, has_failed).await;
    relay.restart().await;
    gateway.wait_for_metric("nostr_gateway_upstream_connects_total", connects + 1, RECONNECT).await;

    assert_eq!(client.live("live").await["id"], missed.id.to_hex());
    let later = events::note(&keys, "after");
    RawClient::connect(&relay.url()).await.publish_accepted(&later).await;
    assert_eq!(client.live("live").await["id"], later.id.to_hex());
}

/// A host with only a loopback interface, and all discovery methods enabled.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn the_gateway_works_without_a_network() {
    let network = Network::create();
    let namespace = Arc::new(network.add_isolated("lonely"));
    let mut gateway = GatewayBuilder::new(GATEWAY, "A")
        .namespace(namespace.clone())
        .unset("endpoint", "bind")
        .unset("endpoint", "iroh_relays")
        .set("discovery", "dht", "true")
        .set("discovery", "mdns", "true")
        .topics(&["town"])
        .start()
        .await;
    let mut pipe = namespace.command(Path::new(WS_PIPE));
    pipe.arg(gateway.topic_url("town"));
    let mut client = Child::spawn("ws-pipe", pipe);
    client.stdout_line(REPLY_TIMEOUT, |line| line == "connected").await;
    let event = events::note(&Keys::generate(), "to nobody");
    client.write_line(&format!(r#"["EVENT",{}]"#, events::json(&event))).await;
    client
        .stdout_line(REPLY_TIMEOUT, |line| line == format!(r#"["OK","{}",true,""]"#, event.id))
        .await;
    client.write_line(r#"["REQ","s",{}]"#).await;
    let expected = format!(r#"["EVENT","s",{}]"#, events::json(&event));
    client.stdout_line(REPLY_TIMEOUT, |line| line == expected).await;

    // The gateway is alone, and reports that no DHT node answers.
    let town = async |gateway: &Gateway| {
        let topics = gateway.command(&["topic", "list", "--json"]).await.json();
        topics["topics"][0].clone()
    };
    let looked_in_vain = async |gateway: &Gateway| {
        let topic = poll_until("the lookup has failed", REPLY_TIMEOUT, async || {
            let topic = town(gateway).await;
            topic["steps"].get("dht_lookup").is_some().then_some(topic)
        })
        .await;
        let step = &topic["steps"]["dht_lookup"];
        assert_eq!((&topic["state"], &step["ok"]), (&json!("alone"), &json!(false)), "{topic}");
        step["error"].as_str().unwrap().to_owned()
    };
    looked_in_vain(&gateway).await;

    // Same if the names of the bootstrap nodes cannot be resolved.
    gateway.interrupt().await;
    let without_names = |builder: GatewayBuilder| {
        builder.set("discovery", "mdns", "false").set("discovery", "timeout_ms", "1000").set(
            "discovery",
            "dht_bootstrap",
            r#"["nowhere.invalid:6881"]"#,
        )
    };
    let mut gateway = gateway.restart_with(without_names).await;
    let error = looked_in_vain(&gateway).await;
    assert!(error.starts_with("DHT not available yet: "), "{error}");
    assert!(error.contains("bootstrap"), "{error}");

    // Without discovery methods nothing is attempted.
    gateway.interrupt().await;
    let off = |builder: GatewayBuilder| builder.set("discovery", "dht", "false");
    let gateway = gateway.restart_with(off).await;
    let topic = poll_until("it is alone", REPLY_TIMEOUT, async || {
        let topic = town(&gateway).await;
        (topic["state"] == "alone").then_some(topic)
    })
    .await;
    assert_eq!(topic["steps"]["remembered"]["result"], "asked no peers", "{topic}");
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_and_environment_reach_the_gateway() {
    let event = events::note(&Keys::generate(), "upstream");
    let relay = ReferenceRelay::start(std::slice::from_ref(&event)).await;
    let gateway = GatewayBuilder::new(GATEWAY, "flags")
        .set("relay", "max_subscriptions", "3")
        .set("relay", "name", r#""from the file""#)
        .unset("relay", "listen")
        .unset("topics", "join")
        .unset("topics", "default")
        .env("NOSTR_GATEWAY_RELAY__MAX_SUBSCRIPTIONS", "7")
        .env("NOSTR_GATEWAY_RELAY__LISTEN", "127.0.0.1:1")
        .argument("--listen=127.0.0.1:0")
        .argument("--topic=town")
        .argument("--topic=village")
        .argument(&format!("--upstream={}", relay.url()))
        .start()
        .await;
    let accept = [("Accept", "application/nostr+json")];
    let document = http::request(&gateway.relay, "GET", "/", &accept).await.body;
    let document: Value = serde_json::from_str(&document).unwrap();
    assert_eq!(document["name"], "from the file");
    assert_eq!(document["limitation"]["max_subscriptions"], 7);
    let status = gateway.status().await;
    let topics: Vec<_> = status["topics"].as_array().unwrap().iter().map(|t| &t["name"]).collect();
    assert_eq!(topics, ["town", "village"]);
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let came = match client.req("live", &[json!({})]).await.first() {
        Some(event) => event["id"].clone(),
        None => client.live("live").await["id"].clone(),
    };
    assert_eq!(came, event.id.to_hex());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_subscription_is_opened_again() {
    let event = events::note(&Keys::generate(), "after the second REQ");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    let sent = event.clone();
    // A relay that closes the first subscription and serves the next one.
    let relay = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
        let mut requests = 0;
        while let Some(Ok(message)) = socket.next().await {
            let Ok(text) = message.to_text() else { continue };
            let Ok(Value::Array(parts)) = serde_json::from_str(text) else { continue };
            if parts[0] != "REQ" {
                continue;
            }
            requests += 1;
            let answers = match requests {
                1 => vec![
                    json!(["EOSE", parts[1]]),
                    json!(["CLOSED", parts[1], "error: closing idle subscriptions"]),
                ],
                // Only a live subscription covers all time, and asks for one event.
                _ if parts[2]["limit"] != 1 || parts[2]["since"].as_u64() > Some(1) => {
                    vec![json!(["EOSE", parts[1]])]
                }
                _ => vec![
                    json!(["EVENT", parts[1], events::value(&sent)]),
                    json!(["EOSE", parts[1]]),
                ],
            };
            for answer in answers {
                socket.send(Message::text(answer.to_string())).await.unwrap();
            }
        }
    });
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .upstream("moody", &url, "town")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    gateway.log_line(RECONNECT, |line| line.contains("no live events from the relay")).await;
    let came = match client.req("live", &[json!({})]).await.pop() {
        Some(stored) => stored,
        None => client.live("live").await,
    };
    assert_eq!(came["id"], event.id.to_hex());
    relay.abort();
}
