//! Tests the rate limits for clients on other machines, and the answers beyond them. A proxy on loopback
//! stands in for the other machines.

use std::time::Instant;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, http};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::frame::{
        Frame,
        coding::{Data, OpCode},
    },
};

use crate::GATEWAY;

fn builder() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "rates")
        .topics(&[])
        .set("access", "read", r#""open""#)
        .set("access", "write", r#""open""#)
        .set("relay", "trusted_proxies", r#"["127.0.0.1"]"#)
        .set("relay", "max_message_bytes", "20000")
        .set("limits", "max_event_bytes", "20000")
}

async fn from(gateway: &Gateway, address: &str) -> RawClient {
    RawClient::try_connect_with(&gateway.url(), &[("X-Forwarded-For", address)])
        .await
        .unwrap_or_else(|error| panic!("{address}: {error}"))
}

fn is_limited(text: &Value, key: &str) {
    let text = text.as_str().unwrap();
    assert!(text.starts_with("rate-limited: ") && text.contains(key), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_messages_get_matching_answers() {
    let gateway = builder()
        .set("rates", "messages_per_s", "1")
        .set("rates", "burst_s", "20")
        .set("rates", "bytes_per_s", "0")
        .set("rates", "bytes_per_s_per_ip", "0")
        .start()
        .await;
    let mut client = from(&gateway, "203.0.113.7").await;
    let keys = Keys::generate();
    let burst: Vec<_> = (0..20).map(|n| events::note(&keys, &n.to_string())).collect();
    let began = Instant::now();
    for event in &burst {
        client.send_event(event).await;
    }
    for event in &burst {
        assert_eq!(client.ok(&event.id.to_hex()).await, (true, String::new()));
    }
    // One message per second is allowed again, so a slow machine may accept a few more.
    let mut given_back = 0;
    let text = loop {
        let one_too_many = events::note(&keys, &format!("one too many, {given_back}"));
        let (accepted, text) = client.publish(&one_too_many).await;
        if !accepted {
            break text;
        }
        given_back += 1;
    };
    is_limited(&json!(text), "rates.messages_per_s");
    assert!(given_back <= began.elapsed().as_secs(), "{given_back} after {:?}", began.elapsed());
    let mut answers = Vec::new();
    for question in [
        json!(["REQ", "r", {"limit": 0}]),
        json!(["COUNT", "c", {}]),
        json!(["NEG-OPEN", "n", {}, "6100000200"]),
        json!(["HELLO"]),
    ] {
        for _ in 0..3 {
            client.send(&question).await;
        }
        let verb = match question[0].as_str().unwrap() {
            "REQ" | "COUNT" => "CLOSED",
            "NEG-OPEN" => "NEG-ERR",
            _ => "NOTICE",
        };
        let limited = |m: &Value| {
            let reason = m.as_array().and_then(|all| all.last()?.as_str()).unwrap_or_default();
            m[0] == verb && reason.starts_with("rate-limited: ")
        };
        answers.push(client.wait_for(limited, verb).await);
    }
    // Local programs and other addresses are not affected.
    for mut client in
        [RawClient::connect_beside_proxy(&gateway.url()).await, from(&gateway, "203.0.113.8").await]
    {
        client.publish_accepted(&events::note(&keys, "at once")).await;
    }
    let mut local = RawClient::connect_beside_proxy(&gateway.url()).await;
    for n in 0..200 {
        local.publish_accepted(&events::note(&keys, &format!("local {n}"))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_persistent_flooder_is_disconnected_with_a_reason() {
    let gateway = builder()
        .set("rates", "messages_per_s", "1")
        .set("rates", "bytes_per_s", "0")
        .set("rates", "bytes_per_s_per_ip", "0")
        .start()
        .await;
    let mut client = from(&gateway, "203.0.113.7").await;
    for _ in 0..300 {
        client.try_send_text(r#"["REQ","r",{"limit":0}]"#).await;
    }
    // RFC 6455 §7.4.1: policy violation.
    assert_eq!(client.closed().await, Some(1008));
    // Empty frames count, too.
    let empty = bytes::Bytes::new();
    for frame in [Message::Ping(empty.clone()), Message::Binary(empty)] {
        let mut client = from(&gateway, "203.0.113.7").await;
        for _ in 0..300 {
            client.try_send_frame(frame.clone()).await;
        }
        assert_eq!(client.closed().await, Some(1008), "{frame:?}");
    }
    assert!(gateway.metric(r#"nostr_gateway_clients_limited_total{cause="messages""#).await >= 300);
    // Only the connection is closed; the address is not blocked.
    from(&gateway, "203.0.113.7").await.req("r", &[json!({"limit": 0})]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_subscriptions_filters_and_events_are_limited() {
    let gateway = builder()
        .set("rates", "bytes_per_s", "1000")
        .set("rates", "burst_s", "40")
        .set("rates", "subscriptions_per_ip", "4")
        .set("rates", "filters_per_ip", "6")
        .set("rates", "events_per_minute_per_ip", "5")
        .start()
        .await;
    let keys = Keys::generate();
    let (mut one, mut two) =
        (from(&gateway, "2001:db8::1").await, from(&gateway, "2001:db8::2").await);
    // All connections of one /64 network count as one address.
    let filter = json!({"limit": 0});
    for id in ["a", "b"] {
        one.req(id, std::slice::from_ref(&filter)).await;
    }
    two.req("a", std::slice::from_ref(&filter)).await;
    is_limited(&json!(two.refused_req("b", &vec![filter.clone(); 4]).await), "filters_per_ip");
    two.req("b", &vec![filter.clone(); 3]).await;
    // Replacing a subscription does not add another one.
    two.req("b", &vec![filter.clone(); 3]).await;
    two.send(&json!(["CLOSE", "b"])).await;
    two.req("b", std::slice::from_ref(&filter)).await;
    is_limited(
        &json!(one.refused_req("c", std::slice::from_ref(&filter)).await),
        "subscriptions_per_ip",
    );
    let mut elsewhere = from(&gateway, "2001:db8:0:1::1").await;
    elsewhere.req("c", std::slice::from_ref(&filter)).await;
    // The counts of a connection are released when it closes.
    drop(two);
    nostr_gateway_tests::poll_until(
        "the limit is released",
        nostr_gateway_tests::REPLY_TIMEOUT,
        async || {
            one.send(&json!(["REQ", "c", {"limit": 0}])).await;
            let answer = one.wait_for(|m| m[1] == "c", "an answer").await;
            answer.starts_with("[\"EOSE\"").then_some(())
        },
    )
    .await;

    for n in 0..5 {
        one.publish_accepted(&events::note(&keys, &n.to_string())).await;
    }
    let (accepted, text) = one.publish(&events::note(&keys, "a sixth")).await;
    assert!(!accepted);
    is_limited(&json!(text), "events_per_minute_per_ip");
    elsewhere.publish_accepted(&events::note(&keys, "a sixth")).await;

    // The burst is 40,000 bytes, sent in messages of nearly 20,000.
    let mut heavy = from(&gateway, "203.0.113.7").await;
    let long = events::note(&keys, &"x".repeat(19_000));
    heavy.publish_accepted(&long).await;
    heavy.publish(&long).await;
    let (accepted, text) = heavy.publish(&long).await;
    assert!(!accepted);
    is_limited(&json!(text), "rates.bytes_per_s");
}

/// RFC 6455 §5.4 does not limit the number of fragments per message, and they may be empty.
#[tokio::test(flavor = "multi_thread")]
async fn websocket_fragments_count_towards_the_byte_limit() {
    let gateway = builder()
        .set("rates", "bytes_per_s", "1000")
        .set("rates", "burst_s", "40")
        .set("rates", "bytes_per_s_per_ip", "0")
        .start()
        .await;
    let fragment = |text: &str, data, is_final| {
        Message::Frame(Frame::message(text.to_owned(), OpCode::Data(data), is_final))
    };
    let cut = async |client: &mut RawClient, question: &str, pieces: usize| {
        client.send_frame(fragment(question, Data::Text, false)).await;
        for _ in 0..pieces {
            client.try_send_frame(fragment("", Data::Continue, false)).await;
        }
        client.try_send_frame(fragment("", Data::Continue, true)).await;
    };
    // A message in a few fragments is accepted.
    let mut client = from(&gateway, "203.0.113.7").await;
    cut(&mut client, r#"["REQ","a",{"limit":0}]"#, 20).await;
    client.wait_for(|m| m[0] == "EOSE" && m[1] == "a", "EOSE").await;
    // Each fragment costs six bytes, so the second message exceeds the bucket of 40,000.
    cut(&mut client, r#"["REQ","b",{"limit":0}]"#, 5_000).await;
    client.wait_for(|m| m[0] == "EOSE" && m[1] == "b", "EOSE").await;
    cut(&mut client, r#"["REQ","c",{"limit":0}]"#, 5_000).await;
    let answer = client.wait_for(|m| m[1] == "c", "an answer").await;
    is_limited(&serde_json::from_str::<Value>(&answer).unwrap()[2], "rates.bytes_per_s");

    // An endless message ends the connection, also for local programs.
    for mut client in
        [from(&gateway, "203.0.113.8").await, RawClient::connect_beside_proxy(&gateway.url()).await]
    {
        client.send_frame(fragment("[", Data::Text, false)).await;
        for _ in 0..40_000 {
            client.try_send_frame(fragment("", Data::Continue, false)).await;
        }
        assert_eq!(client.closed().await, Some(1008));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_requests_are_rate_limited() {
    let gateway = builder()
        .set("rates", "messages_per_s_per_ip", "1")
        .set("rates", "burst_s", "5")
        .start()
        .await;
    let ask = async |address: &str| {
        let headers = [("X-Forwarded-For", address), ("Accept", "application/nostr+json")];
        http::request(&gateway.relay, "GET", "/", &headers).await.status
    };
    let mut answers = Vec::new();
    for _ in 0..20 {
        answers.push(ask("203.0.113.7").await);
    }
    assert_eq!(answers[..5], [200; 5]);
    assert!(answers.contains(&429), "{answers:?}");
    assert_eq!(ask("203.0.113.8").await, 200);
    for _ in 0..20 {
        assert_eq!(http::get_beside_proxy(&gateway.relay, "/").await.status, 200, "local");
    }
}
