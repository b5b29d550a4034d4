//! Tests what real clients send and expect beyond the plain cases of the NIPs.

use std::time::Duration;

use futures_util::StreamExt;
use nostr_gateway_tests::{
    GatewayBuilder, RawClient, events, http, poll_until,
    scripted::{Script, ScriptedRelay},
};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio_tungstenite::{connect_async, tungstenite::Message};

use crate::{GATEWAY, bridge::stream};

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn every_refusal_names_its_subscription_or_event() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let (long, id, huge) = ("x".repeat(65), "ab".repeat(32), "x".repeat(3 << 20));
    for (text, verb, name) in [
        (json!(["REQ", long, {"limit": 1}]).to_string(), "CLOSED", &*long),
        (json!(["COUNT", long, {}]).to_string(), "CLOSED", &long),
        (json!(["NEG-OPEN", long, {}, "61"]).to_string(), "NEG-ERR", &long),
        (r#"["REQ","",{}]"#.to_owned(), "CLOSED", ""),
        (r#"["REQ",7,{}]"#.to_owned(), "CLOSED", "7"),
        (r#"["REQ","a",{"kinds":"1"}]"#.to_owned(), "CLOSED", "a"),
        (r#"[ "COUNT", "a\"", {"since":NaN}]"#.to_owned(), "CLOSED", "a\""),
        (format!(r#"["EVENT","a",{{"id":"{id}"}}]"#), "OK", &id),
        (format!(r#"["REQ","a",{{"search":"{huge}"}}]"#), "CLOSED", "a"),
        (format!(r#"["NEG-OPEN","a",{{}},"{huge}"]"#), "NEG-ERR", "a"),
        (format!(r#"["EVENT",{{"id":"{id}","content":"{huge}"}}]"#), "OK", &id),
        (format!(r#"["EVENT",{{"content":"{huge}", "id": "{id}"}}]"#), "OK", &id),
        (format!(r#"["EVENT",{{"content":"{huge}","id":"{id}","tags":[["{huge}"]]}}]"#), "OK", &id),
        (r#"["REQ",{}]"#.to_owned(), "NOTICE", "invalid: a subscription id must be a string"),
    ] {
        let mut client = RawClient::connect(&gateway.url()).await;
        client.send_text(&text).await;
        let answer = client.next().await;
        assert!(answer[0] == verb && answer[1] == name, "{text:.80}: {answer}");
    }
}

#[tokio::test]
async fn a_silent_client_is_pinged_before_proxies_drop_it() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let (mut socket, _) = connect_async(gateway.url()).await.unwrap();
    let first = tokio::time::timeout(Duration::from_secs(55), socket.next()).await;
    assert!(matches!(first, Ok(Some(Ok(Message::Ping(_))))), "{first:?}");
}

async fn hint(client: &mut RawClient, filter: Value) -> Value {
    client.send(&json!(["REQ", "hint", filter])).await;
    let eose = client.wait_for(|message| message[0] == "EOSE", "EOSE").await;
    client.clear_buffer();
    serde_json::from_str::<Value>(&eose).unwrap()[2][0].clone()
}

#[tokio::test]
async fn hints_are_sent_and_announced_only_to_gateways_unless_the_setting_is_on() {
    for (setting, user_agent, gets_hints) in [
        (None, None, false),
        (None, Some("Mozilla/5.0"), false),
        (None, Some("nostr-gateway/0.1.0"), true),
        (Some("true"), None, true),
    ] {
        let mut builder = GatewayBuilder::new(GATEWAY, "A");
        if let Some(value) = setting {
            builder = builder.set("relay", "eose_hints", value);
        }
        let gateway = builder.start().await;
        let mut headers = Vec::from_iter(user_agent.map(|name| ("User-Agent", name)));

        let mut client = RawClient::try_connect_with(&gateway.url(), &headers).await.unwrap();
        client.send(&json!(["REQ", "q", {"kinds": [1]}])).await;
        let eose = if gets_hints { json!(["EOSE", "q", ["finish"]]) } else { json!(["EOSE", "q"]) };
        assert_eq!(client.next().await, eose, "{setting:?} {user_agent:?}");

        headers.push(("Accept", "application/nostr+json"));
        let response = http::request(&gateway.relay, "GET", "/", &headers).await;
        let document: Value = serde_json::from_str(&response.body).unwrap();
        let nips = document["supported_nips"].as_array().unwrap();
        assert_eq!(nips.contains(&json!(67)), gets_hints, "{setting:?} {user_agent:?}");
    }
}

#[tokio::test]
async fn a_second_account_is_asked_to_authenticate() {
    let gateway =
        GatewayBuilder::new(GATEWAY, "A").set("relay", "eose_hints", "true").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (first, second) = (Keys::generate(), Keys::generate());
    gateway.add_owner(&second).await;
    for _ in 0..2 {
        client.publish_accepted(&events::wrap_for(&second)).await;
    }
    client.authenticate(&first, &gateway.url()).await;
    let key = [second.public_key().to_hex()];
    let inbox = json!({"kinds": [1059], "#p": key});
    for filters in [[inbox.clone()], [json!({"kinds": [4], "authors": key})]] {
        assert!(client.refused_req("a", &filters).await.starts_with("auth-required: "));
        assert!(client.refused_count("a", &filters).await.starts_with("auth-required: "));
    }
    let challenge = client.next_challenge().await;
    for filter in [
        json!({}),
        json!({"#p": key}),
        json!({"kinds": [1, 1059], "#p": key}),
        json!({"kinds": [1059]}),
    ] {
        assert_eq!(hint(&mut client, filter).await, Value::Null);
    }
    assert_eq!(hint(&mut client, json!({"kinds": [1]})).await, "finish");
    // The first account still gets its conversation with the second.
    let message =
        events::event(&second, 4, "", &[&["p", &first.public_key().to_hex()]], events::now());
    client.publish_accepted(&message).await;
    assert_eq!(
        client.stored_ids(&[json!({"kinds": [4], "authors": key})]).await,
        [message.id.to_hex()]
    );
    assert_eq!(hint(&mut client, json!({"ids": [message.id]})).await, "finish");
    client.authenticate_with(&second, &gateway.url(), &challenge).await;
    assert_eq!(hint(&mut client, inbox.clone()).await, "finish");
    assert_eq!(hint(&mut client, json!({"#p": key, "limit": 1})).await, "more");
    assert_eq!(client.count(&[inbox]).await, 2);
}

#[tokio::test]
async fn filters_of_real_clients_are_answered() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let mut client =
        RawClient::connect_from_page(&gateway.url(), "https://client.example.org").await;
    // Its public key has the bytes 49 34 from offset 8 on.
    let keys = Keys::parse(&format!("{:064x}", 3)).unwrap();
    let (words, target) = (String::from_iter((1..=16).map(|n| format!("w{n} "))), "0".repeat(64));
    let note =
        events::event(&keys, 1, &format!("{words} fiatjaf"), &[&["e", &target]], events::now());
    client.publish_accepted(&note).await;
    client
        .publish_accepted(&events::event(&keys, 0, r#"{"name":"fiatjaf"}"#, &[], events::now()))
        .await;
    poll_until("the profile is found", SOON, async || {
        client.stored_ids(&[json!({"kinds": [0], "search": "fia"})]).await.pop()
    })
    .await;
    for (filter, count) in [
        (json!({"kinds": [1], "since": null, "until": null, "limit": null}), 1),
        (json!({"search": format!("{words}w17")}), 1),
        (json!({"search": format!("w1 {}", "é".repeat(300))}), 1),
        (json!({"kinds": [0], "search": "FIA language:en"}), 1),
        (json!({"kinds": [0], "search": "\"fia\""}), 0),
        (json!({"kinds": [0], "search": "fiatjaf -fia"}), 1),
        (json!({"kinds": [1], "search": "fia"}), 0),
    ] {
        assert_eq!(client.stored_ids(std::slice::from_ref(&filter)).await.len(), count, "{filter}");
    }

    client.send(&json!(["COUNT", "c", {"kinds": [1], "#e": [target]}])).await;
    let hll = format!("{}03{}", "00".repeat(0x49), "00".repeat(255 - 0x49));
    assert_eq!(client.next().await, json!(["COUNT", "c", {"count": 1, "hll": hll}]));

    let follows = Vec::from_iter((0..5_000).map(|n| format!("{n:064x}")));
    for feed in 0..5 {
        assert!(
            client
                .req(&feed.to_string(), &[json!({"authors": follows, "kinds": [1, 6]})])
                .await
                .is_empty()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_events_go_only_to_relays_that_delete_them() {
    let keeping = ScriptedRelay::start(Script::default()).await;
    let deleting = GatewayBuilder::new(GATEWAY, "B").start().await;
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .table(&stream("keeping", &keeping.url(), "up", ""))
        .table(&stream("deleting", &deleting.url(), "up", ""))
        .start()
        .await;
    let (keys, now) = (Keys::generate(), events::now());
    let expiring = events::event(&keys, 1, "", &[&["expiration", &(now + 3_600).to_string()]], now);
    let lasting = events::note(&keys, "lasting");
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    client.publish_accepted(&expiring).await;
    client.publish_accepted(&lasting).await;
    let mut there = RawClient::connect(&deleting.url()).await;
    poll_until("the relays have the events", SOON, async || {
        (there.count(&[json!({})]).await == 2 && !keeping.ids().is_empty()).then_some(())
    })
    .await;
    gateway.command(&["sync", &keeping.url(), "--direction", "up"]).await.assert_success();
    assert_eq!(keeping.ids(), [lasting.id.to_hex()]);
}
