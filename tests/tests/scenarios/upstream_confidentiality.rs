//! Tests which events may pass between the gateway and upstream relays, in both directions.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

/// Events that must not pass, with descriptions. `me` is their author.
fn confidential(me: &Keys) -> Vec<(&'static str, Event)> {
    // A gateway refuses gift wraps for recipients that it does not know.
    let recipient = me.public_key().to_hex();
    let to: &[&str] = &["p", &recipient];
    let now = events::now();
    vec![
        ("a direct message", events::event(me, 4, "secret?iv=x", &[to], now)),
        ("a seal", events::event(me, 13, "sealed", &[], now)),
        ("a gift wrap", events::event(me, 1_059, "wrapped", &[to], now)),
        ("a gift wrap in passing", events::event(me, 21_059, "wrapped", &[to], now)),
        ("remote signing", events::event(me, 24_133, "request", &[to], now)),
        ("HTTP authentication", events::event(me, 27_235, "", &[&["u", "https://x"]], now)),
        ("a protected event", events::event(me, 1, "protected", &[&["-"]], now)),
        ("a request to vanish from one relay", {
            events::event(&Keys::generate(), 62, "", &[&["relay", "wss://relay.example.org"]], now)
        }),
    ]
}

/// A gateway in a public and a private topic. The stream `all` sends events of no particular topic, and the
/// stream `topic` those of the public one.
async fn going_up(all: &ReferenceRelay, of_topic: &ReferenceRelay) -> Gateway {
    let up = |name: &str, relay: &ReferenceRelay, topics: &str| {
        let url = relay.url();
        format!(
            "[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ndirection = \"up\"\ntopics = {topics}\n"
        )
    };
    GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .table("[[private_topic]]\nname = \"family\"")
        .table(&up("all", all, "[]"))
        .table(&up("topic", of_topic, "[\"town\"]"))
        .start()
        .await
}

/// None of these events leaves the gateway, whether or not the stream names topics. A normal note does.
#[tokio::test(flavor = "multi_thread")]
async fn confidential_events_are_not_sent_upstream() {
    let (all, of_topic) = (ReferenceRelay::start(&[]).await, ReferenceRelay::start(&[]).await);
    let gateway = going_up(&all, &of_topic).await;
    let me = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(&me, &gateway.url()).await;
    let mut taken = Vec::new();
    for (what, event) in confidential(&me) {
        // The gateway itself rejects some of them, so these cannot leave either.
        if client.publish(&event).await.0 {
            taken.push(what);
        }
    }
    for what in ["a direct message", "a gift wrap", "a protected event"] {
        assert!(
            taken.contains(&what),
            "{what} was rejected here, so the test shows nothing: {taken:?}"
        );
    }
    // Authentication events must not be published.
    let auth = events::auth(&me, "wss://relay.example.org", "challenge");
    client.publish(&auth).await;
    let private = events::note(&me, "for the family");
    RawClient::connect(&gateway.topic_url("family")).await.publish_accepted(&private).await;
    let note = events::note(&me, "for all");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&note).await;

    for relay in [&all, &of_topic] {
        let mut there = RawClient::connect(&relay.url()).await;
        poll_until("the note on the relay", SOON, async || {
            let stored = there.stored_ids(&[json!({"ids": [note.id.to_hex()]})]).await;
            (!stored.is_empty()).then_some(())
        })
        .await;
        // The note was the last event, and events are sent in the order of the event log.
        let stored = there.req("all", &[json!({"limit": 100})]).await;
        assert_eq!(stored.len(), 1, "more than the note left: {stored:?}");
    }
    for name in ["all", "topic"] {
        let stream = gateway.stream(name).await;
        assert_eq!((&stream["sent"], &stream["refused"]), (&json!(1), &json!({})), "{stream}");
    }
}

/// Ephemeral events are not in the event log. Permitted ones are sent at once, others never.
#[tokio::test(flavor = "multi_thread")]
async fn only_permitted_ephemeral_events_are_sent() {
    let (all, of_topic) = (ReferenceRelay::start(&[]).await, ReferenceRelay::start(&[]).await);
    let gateway = going_up(&all, &of_topic).await;
    let mut there = Vec::new();
    for (name, relay) in [("all", &all), ("topic", &of_topic)] {
        gateway
            .wait_for_stream(name, "connected", SOON, |s| {
                s["relays"][0]["connected_since"].is_u64()
            })
            .await;
        let mut client = RawClient::connect(&relay.url()).await;
        client.req("passing", &[json!({"kinds": [20_001, 21_059]})]).await;
        there.push(client);
    }
    let me = Keys::generate();
    let now = events::now();
    let you = Keys::generate().public_key().to_hex();
    let wrap = events::event(&me, 21_059, "wrapped", &[&["p", &you]], now);
    RawClient::connect(&gateway.url()).await.publish_accepted(&wrap).await;
    let private = events::event(&me, 20_001, "among ourselves", &[], now);
    RawClient::connect(&gateway.topic_url("family")).await.publish_accepted(&private).await;
    let passing = events::event(&me, 20_001, "in passing", &[], now);
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&passing).await;
    for client in &mut there {
        assert_eq!(client.live("passing").await["id"], passing.id.to_hex());
        client.expect_silence().await;
    }
}

/// None of these events enters a topic. A normal note does.
#[tokio::test(flavor = "multi_thread")]
async fn confidential_events_are_not_accepted_from_upstream() {
    let me = Keys::generate();
    let auth = events::auth(&me, "wss://relay.example.org", "challenge");
    let expired = events::event(&me, 1, "expired", &[&["expiration", "1600000000"]], 1_599_999_999);
    let note = events::note(&me, "for all");
    let mut all: Vec<Event> = confidential(&me).into_iter().map(|(_, event)| event).collect();
    all.extend([auth, expired, note.clone()]);
    let relay = ReferenceRelay::start(&[]).await;
    for event in &all {
        relay.load(event).await;
    }
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .upstream("down", &relay.url(), "town")
        .start()
        .await;
    let url = gateway.topic_url("town");
    poll_until("the note here", SOON, async || {
        let mut client = RawClient::connect(&url).await;
        (!client.stored_ids(&[json!({"ids": [note.id.to_hex()]})]).await.is_empty()).then_some(())
    })
    .await;
    // Same for live events.
    let mut there = RawClient::connect(&relay.url()).await;
    for (_, event) in confidential(&me) {
        there.publish(&event).await;
    }
    let last = events::note(&me, "the last one");
    there.publish_accepted(&last).await;
    poll_until("the last note here", SOON, async || {
        let mut client = RawClient::connect(&url).await;
        (!client.stored_ids(&[json!({"ids": [last.id.to_hex()]})]).await.is_empty()).then_some(())
    })
    .await;
    // As their author, this client could also read direct messages.
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(&me, &gateway.url()).await;
    let stored = client.req("all", &[json!({"limit": 100})]).await;
    let mut ids: Vec<_> = stored.iter().map(|event| event["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, events::ids([&note, &last]), "{stored:?}");
}

/// A private topic can receive events from a relay, but sends none.
#[tokio::test(flavor = "multi_thread")]
async fn a_private_topic_receives_from_relays_but_sends_nothing() {
    let note = events::note(&Keys::generate(), "from outside");
    let relay = ReferenceRelay::start(std::slice::from_ref(&note)).await;
    let family = |direction: &str| {
        let url = relay.url();
        format!(
            "[[upstream]]\nname = \"in\"\nurls = [{url:?}]\ndirection = {direction:?}\n\
             topics = [\"family\"]\n"
        )
    };
    let builder = GatewayBuilder::new(GATEWAY, "A").table("[[private_topic]]\nname = \"family\"");
    for direction in ["up", "both"] {
        let refused = builder.clone().table(&family(direction)).command(&["config", "show"]).await;
        refused.assert_fails(
            2,
            &["upstream[0].topics[0]", "\"family\" is a private topic", "config.toml:"],
        );
    }
    let gateway = builder.table(&family("down")).start().await;
    poll_until("the note in the topic", SOON, async || {
        let mut client = RawClient::connect(&gateway.topic_url("family")).await;
        (!client.stored_ids(&[json!({"ids": [note.id.to_hex()]})]).await.is_empty()).then_some(())
    })
    .await;
}
