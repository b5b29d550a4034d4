//! Tests reconciliation with clients (NIP-77).

use nostr_gateway_tests::{Difference, Gateway, GatewayBuilder, RawClient, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::GATEWAY;

const CAP: usize = 300;

async fn gateway() -> Gateway {
    GatewayBuilder::new(GATEWAY, "negentropy")
        .topics(&["town"])
        .set("relay", "max_negentropy_events", &CAP.to_string())
        .start()
        .await
}

fn notes(keys: &Keys, count: usize) -> Vec<Event> {
    let start = events::now() - 10_000;
    (0..count).map(|n| events::event(keys, 1, &format!("{n}"), &[], start + n as u64 / 3)).collect()
}

async fn publish(client: &mut RawClient, all: &[Event]) {
    for chunk in all.chunks(100) {
        for event in chunk {
            client.send_event(event).await;
        }
        for event in chunk {
            assert!(client.ok(&event.id.to_hex()).await.0);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reconciliation_finds_all_differences() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    let all = notes(&keys, CAP);
    publish(&mut client, &all[..250]).await;
    let filter = json!({"kinds": [1]});

    // Some events are only here, some only there, most on both sides.
    let found = client.negentropy(&filter, &all[40..]).await.unwrap();
    assert_eq!(found.only_there, events::ids(&all[..40]));
    assert_eq!(found.only_here, events::ids(&all[250..]));
    // One side is empty.
    let found = client.negentropy(&filter, &[]).await.unwrap();
    assert_eq!(found.only_there, events::ids(&all[..250]));
    let found = client.negentropy(&json!({"kinds": [7]}), &all[..10]).await.unwrap();
    assert_eq!(found.only_here, events::ids(&all[..10]));
    // Equal sets need only one message.
    let found = client.negentropy(&filter, &all[..250]).await.unwrap();
    assert_eq!(found, Difference { rounds: 1, ..Difference::default() });
    // The filter's conditions and its limit apply.
    let newest = client.negentropy(&json!({"kinds": [1], "limit": 10}), &[]).await.unwrap();
    assert_eq!(newest.only_there.len(), 10);
    let since = json!({"since": all[240].created_at.as_secs()});
    let found = client.negentropy(&since, &[]).await.unwrap();
    assert_eq!(found.only_there, events::ids(&all[240..250]));
    // A topic's URL reconciles only the topic's events.
    let mut in_topic = RawClient::connect(&gateway.topic_url("town")).await;
    assert_eq!(in_topic.negentropy(&filter, &[]).await.unwrap().only_there, Vec::<String>::new());
    in_topic.publish_accepted(&all[0]).await;
    let found = in_topic.negentropy(&filter, &[]).await.unwrap();
    assert_eq!(found.only_there, events::ids(&all[..1]));
    // No NOTICE may be sent: NDK takes one during a sync for missing NIP-77 support.
    client.expect_silence().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_above_the_limit_is_refused() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    let all = notes(&keys, CAP + 1);
    publish(&mut client, &all[..CAP]).await;
    let found = client.negentropy(&json!({}), &[]).await.unwrap();
    assert_eq!(found.only_there, events::ids(&all[..CAP]));
    client.publish_accepted(&all[CAP]).await;
    // NIP-77: if the query is too big, the reason begins with "blocked".
    let error = client.negentropy(&json!({}), &[]).await.unwrap_err();
    assert_eq!(
        error,
        format!(
            "blocked: this query is too big: more than {CAP} events (relay.max_negentropy_events)"
        )
    );
    // A narrower query still works.
    let narrow = json!({"until": all[10].created_at.as_secs()});
    assert!(client.negentropy(&narrow, &[]).await.unwrap().only_there.len() >= 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn reconciliations_can_be_replaced_and_closed() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    publish(&mut client, &notes(&keys, 3)).await;
    // The first message for an empty set: one range without ids.
    let empty = "6100000200";
    assert_eq!(client.req("neg", &[json!({"kinds": [1]})]).await.len(), 3);
    let open = async |client: &mut RawClient, id: &str, filter: Value| -> Value {
        client.send(&json!(["NEG-OPEN", id, filter, empty])).await;
        let text = client
            .wait_for(|m| m[0].as_str().is_some_and(|v| v.starts_with("NEG")) && m[1] == id, id)
            .await;
        serde_json::from_str(&text).unwrap()
    };
    // NIP-77: reusing an id replaces its reconciliation, and does not affect a REQ with the same id.
    let three = open(&mut client, "neg", json!({})).await;
    let none = open(&mut client, "neg", json!({"kinds": [7]})).await;
    assert_eq!((&three[0], &none[0]), (&json!("NEG-MSG"), &json!("NEG-MSG")));
    assert!(three[2].as_str().unwrap().len() > none[2].as_str().unwrap().len());
    client.send(&json!(["NEG-CLOSE", "neg"])).await;
    let live = events::note(&keys, "the subscription lives");
    client.publish_accepted(&live).await;
    assert_eq!(client.live("neg").await["id"], live.id.to_hex());
    client.send(&json!(["CLOSE", "neg"])).await;

    // A closed reconciliation cannot continue, and a second NEG-CLOSE is ignored.
    client.send(&json!(["NEG-CLOSE", "neg"])).await;
    client.send(&json!(["NEG-MSG", "neg", empty])).await;
    let error = client.next().await;
    assert_eq!((&error[0], &error[1]), (&json!("NEG-ERR"), &json!("neg")), "{error}");
    assert!(error[2].as_str().unwrap().starts_with("closed: "), "{error}");

    // Many at once are answered in turn, up to a limit.
    for n in 0..100 {
        client.send(&json!(["NEG-OPEN", format!("n{n}"), {}, empty])).await;
    }
    for n in 0..100 {
        assert_eq!(client.next().await.as_array().unwrap()[..2], ["NEG-MSG", &format!("n{n}")]);
    }
    let error = open(&mut client, "n100", json!({})).await;
    assert_eq!(error[0], "NEG-ERR");
    assert!(error[2].as_str().unwrap().starts_with("rate-limited: "), "{error}");
    client.send(&json!(["NEG-CLOSE", "n0"])).await;
    assert_eq!(open(&mut client, "n100", json!({})).await[0], "NEG-MSG");
    client.expect_silence().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reconciliation_that_waits_for_memory_does_not_block_the_others() {
    let gateway = GatewayBuilder::new(GATEWAY, "negentropy")
        .set("relay", "max_negentropy_events", "25000")
        .set("limits", "max_event_bytes", "2000")
        .set("relay", "max_message_bytes", "10000")
        .start()
        .await;
    publish(&mut RawClient::connect(&gateway.url()).await, &notes(&Keys::generate(), 500)).await;
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    // A page has room for 50,000 ids, and a new reconciliation needs 25,000 until it has counted its own.
    for n in 0..52 {
        page.send(&json!(["NEG-OPEN", n.to_string(), {}, "61"])).await;
    }
    for _ in 0..51 {
        assert_eq!(page.next().await[0], "NEG-MSG");
    }
    page.send(&json!(["NEG-MSG", "0", "61"])).await;
    assert_eq!(page.next().await, json!(["NEG-MSG", "0", "61"]));
    // Thirteen of these fill the 50,000 bytes for pending requests.
    for n in 52..66 {
        page.send(&json!(["NEG-OPEN", n.to_string(), {}, "61".repeat(4_000)])).await;
    }
    assert_eq!(page.next().await.as_array().unwrap()[..2], ["NEG-ERR", "65"]);
    page.send(&json!(["NEG-CLOSE", "0"])).await;
    assert_eq!(page.next().await, json!(["NEG-MSG", "51", "61"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_messages_get_neg_err_and_no_notice() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    publish(&mut client, &notes(&Keys::generate(), 50)).await;
    for (message, prefix) in [
        (json!(["NEG-OPEN", "n"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "61", "61"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, ""]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, 61]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "xyz"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "616"]), "invalid"),
        (json!(["NEG-OPEN", "n", {"kinds": "1"}, "61"]), "invalid"),
        (json!(["NEG-OPEN", "n", {"#emoji": ["1"]}, "61"]), "unsupported"),
        (json!(["NEG-OPEN", "n", {"kinds": [1059]}, "61"]), "auth-required"),
        // Hexadecimal, but not negentropy: no version, unknown mode, a count without ids, an endless number.
        (json!(["NEG-OPEN", "n", {}, "00"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "61000009"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "61000002ffffffffffffff7f"]), "invalid"),
        (json!(["NEG-OPEN", "n", {}, "610021"]), "invalid"),
        (json!(["NEG-MSG", "n"]), "invalid"),
        (json!(["NEG-MSG", "n", "zz"]), "invalid"),
    ] {
        client.send(&message).await;
        let answer = client.wait_for(|m| m[0] != "AUTH", "NEG-ERR").await;
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!((&answer[0], &answer[1]), (&json!("NEG-ERR"), &json!("n")), "{message}");
        let reason = answer[2].as_str().unwrap();
        assert!(reason.starts_with(&format!("{prefix}: ")), "{message}: {reason}");
    }
    client.next_challenge().await;
    // Another protocol version is answered with the supported one (negentropy, "Protocol version").
    client.send(&json!(["NEG-OPEN", "n", {}, "62"])).await;
    assert_eq!(client.next().await, json!(["NEG-MSG", "n", "61"]));
    // Messages sent without waiting get an answer or an error, and other reconciliations continue.
    for _ in 0..30 {
        client.send(&json!(["NEG-MSG", "n", "6100000200"])).await;
    }
    client.send(&json!(["NEG-OPEN", "after", {}, "6100000200"])).await;
    loop {
        let answer = client.next().await;
        if answer[1] == "after" {
            assert_eq!(answer[0], "NEG-MSG");
            break;
        }
        assert!(answer[0] == "NEG-ERR" || answer[0] == "NEG-MSG", "{answer}");
    }
    let found = client.negentropy(&json!({}), &[]).await.unwrap();
    assert_eq!(found.only_there.len(), 50);
}
