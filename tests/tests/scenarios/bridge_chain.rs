//! Tests the path relay → gateway → topic → gateway → relay, and events that must not take it.

use std::net::{Ipv4Addr, SocketAddr};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, ScriptedRelay, events, free_port,
    poll_until, realistic_events, scripted::Script,
};
use nostr_sdk::{Event, Keys, PublicKey};
use serde_json::json;

use crate::{
    GATEWAY,
    bridge::{assert_filter_has_exactly, beside, difference, meet, stream},
    common::bridge::{FLOW, builder},
};

/// Publishes events at the first relay, one by one and in this order.
async fn at_first(relay: &ReferenceRelay, events: &[Event]) {
    let mut client = RawClient::connect(&relay.url()).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

struct Chain {
    first: ReferenceRelay,
    a: Gateway,
    b: Gateway,
    /// A gateway without topics, used as a relay that supports NIP-09 and NIP-62.
    second: Gateway,
}

impl Chain {
    /// Waits until all four have exactly these events.
    async fn ends_equal(&self, step: &str, wanted: &[Event]) {
        self.first_has(step, wanted).await;
        self.others_have(step, wanted).await;
    }

    async fn first_has(&self, step: &str, wanted: &[Event]) {
        holds(&format!("{step}: the first relay"), &self.first.url(), wanted).await;
    }

    async fn others_have(&self, step: &str, wanted: &[Event]) {
        for (name, url) in [
            ("A", self.a.topic_url("town")),
            ("B", self.b.topic_url("town")),
            ("the second relay", self.second.url()),
        ] {
            holds(&format!("{step}: {name}"), &url, wanted).await;
        }
    }
}

/// Waits until exactly these events are there. Ignores deletion requests, because not all relays keep them.
async fn holds(what: &str, url: &str, wanted: &[Event]) {
    let filter = json!({"kinds": [0, 1, 3, 6, 7, 10_002, 30_023]});
    assert_filter_has_exactly(what, url, &filter, wanted, FLOW).await;
}

/// Publishes deletions, replacements and a request to vanish, and restarts each part. Afterwards both ends
/// have the same events.
#[tokio::test(flavor = "multi_thread")]
async fn a_chain_of_relays_and_gateways_converges() {
    let now = events::now();
    let [alice, bob, carol] = [(); 3].map(|()| Keys::generate());
    let past = realistic_events(300, now - 3_600);
    let first = ReferenceRelay::start(&past).await;
    let second = GatewayBuilder::new(GATEWAY, "second").start().await;
    // A fixed address, so that B can reconnect after A's restart: A may not have saved B as a peer after such
    // a short connection.
    let bind = format!("{:?}", free_address().to_string());
    let a = builder("A").set("endpoint", "bind", &bind);
    let a = a.table(&stream("in", &first.url(), "down", "")).start().await;
    let out = stream("out", &second.url(), "up", "history = \"all\"");
    let b = beside("B", &a).await.table(&out).start().await;
    meet([&a, &b]).await;
    let mut chain = Chain { first, a, b, second };
    let mut held = past;
    chain.ends_equal("the past", &held).await;

    // Live events: notes, two versions each of a profile and an article, and a deletion.
    let note = |keys: &Keys, text: &str| events::event(keys, 1, text, &[], now - 500);
    let profile = |n: u64| events::event(&alice, 0, &format!("{{\"n\":{n}}}"), &[], now - 400 + n);
    let article =
        |n: u64| events::event(&alice, 30_023, &format!("v{n}"), &[&["d", "a"]], now - 400 + n);
    let regretted = note(&alice, "regretted");
    let (of_bob, of_carol) = (note(&bob, "of Bob"), note(&carol, "of Carol"));
    at_first(
        &chain.first,
        &[regretted.clone(), of_bob.clone(), of_carol.clone(), profile(1), article(1)],
    )
    .await;
    held.extend([regretted.clone(), of_bob.clone(), of_carol.clone(), profile(1), article(1)]);
    chain.ends_equal("live", &held).await;
    let id = regretted.id.to_hex();
    let deletion = events::event(&alice, 5, "", &[&["e", &id], &["k", "1"]], now - 300);
    at_first(&chain.first, &[deletion, profile(2), article(2)]).await;
    held.retain(|event| ![regretted.id, profile(1).id, article(1).id].contains(&event.id));
    held.extend([profile(2), article(2)]);
    chain.ends_equal("deleted and replaced", &held).await;

    // Each part is stopped once while events are published at the first relay.
    chain.a.interrupt().await;
    let while_a = note(&bob, "while A is away");
    at_first(&chain.first, &[while_a.clone(), profile(3)]).await;
    chain.a = chain.a.restart().await;
    held.retain(|event| event.id != profile(2).id);
    held.extend([while_a, profile(3)]);
    chain.ends_equal("A was away", &held).await;

    chain.b.sigkill().await;
    let while_b = note(&carol, "while B is away");
    let id = while_b.id.to_hex();
    let gone = events::event(&carol, 5, "", &[&["e", &id]], now - 200);
    let kept = note(&carol, "kept while B is away");
    at_first(&chain.first, &[while_b, kept.clone(), gone]).await;
    chain.b = chain.b.restart().await;
    held.push(kept);
    chain.ends_equal("B was away", &held).await;

    chain.second.interrupt().await;
    let while_second = note(&bob, "while the second relay is away");
    at_first(&chain.first, &[while_second.clone(), article(3)]).await;
    assert_filter_has_exactly(
        "A",
        &chain.a.topic_url("town"),
        &json!({"kinds": [30_023], "authors": [alice.public_key()]}),
        &[article(3)],
        FLOW,
    )
    .await;
    chain.second = chain.second.restart_in_place().await;
    held.retain(|event| event.id != article(2).id);
    held.extend([while_second, article(3)]);
    chain.ends_equal("the second relay was away", &held).await;

    chain.first.stop();
    chain
        .a
        .wait_for_stream("in", "the relay is away", FLOW, |stream| {
            stream["relays"][0]["state"] == "away"
        })
        .await;
    chain.first.restart().await;
    // Bob's request to vanish from all relays removes all his events (NIP-62).
    let vanish = events::event(&bob, 62, "", &[&["relay", "ALL_RELAYS"]], now);
    let last = note(&carol, "the last");
    at_first(&chain.first, &[vanish.clone(), last.clone()]).await;
    held.push(last);
    // The first relay does not support such requests, and keeps the events.
    chain.first_has("vanished", &held).await;
    held.retain(|event| event.pubkey != bob.public_key());
    chain.others_have("vanished", &held).await;

    // The events stay deleted when they are published again.
    RawClient::connect(&chain.second.url()).await.publish_rejected(&of_bob, "blocked").await;
    let found = difference(&chain.b.url(), &json!({"authors": [hex(bob.public_key())]}), &[]).await;
    let rest: Vec<_> = found.only_there.iter().filter(|id| **id != vanish.id.to_hex()).collect();
    assert!(rest.is_empty(), "{rest:?}");
}

fn hex(key: PublicKey) -> String {
    key.to_hex()
}

fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Events that must not leave the gateway or enter a public topic, together with permitted ones.
#[tokio::test(flavor = "multi_thread")]
async fn confidential_events_do_not_cross_a_bridge() {
    let now = events::now();
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let p = hex(bob.public_key());
    let barred = |at: u64| -> Vec<Event> {
        let mut all: Vec<Event> = [4, 13, 1_059, 21_059, 24_133, 27_235, 22_242]
            .into_iter()
            .map(|kind| events::event(&alice, kind, "secret", &[&["p", &p]], at))
            .collect();
        // Protected (NIP-70): the author is not authenticated here.
        all.push(events::event(&alice, 1, "protected", &[&["-"]], at));
        // Expired (NIP-40).
        let past = (at - 50).to_string();
        all.push(events::event(&alice, 1, "expired", &[&["expiration", &past]], at - 100));
        // A request to vanish from another relay.
        let url = ["relay", "wss://relay.example.org"];
        all.push(events::event(&alice, 62, "", &[&url], at));
        all
    };
    let from_relay = barred(now - 1_000);
    let mut held = from_relay.clone();
    let crosses = events::event(&alice, 1, "this one may", &[], now - 900);
    held.push(crosses.clone());
    let relay = ScriptedRelay::with_events(Script::default(), &held).await;
    let gateway =
        builder("A").table(&stream("s", &relay.url(), "both", "history = \"all\"")).start().await;
    // A private topic on the same gateway, whose events belong to its members.
    gateway.command(&["topic", "create", "circle", "--private"]).await.assert_success();
    let mut client = RawClient::connect(&gateway.url()).await;
    let wait = async |client: &mut RawClient, event: &Event| {
        let id = event.id.to_hex();
        poll_until("what may cross does", FLOW, async || {
            let found = client.stored_ids(&[json!({"ids": [id]})]).await;
            (!found.is_empty()).then_some(())
        })
        .await;
    };
    wait(&mut client, &crosses).await;
    let live = barred(now);
    for event in &live {
        relay.publish(event);
    }
    let crosses = events::note(&alice, "this one may, live");
    relay.publish(&crosses);
    wait(&mut client, &crosses).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    let ids = |events: &[Event]| events.iter().map(|e| e.id.to_hex()).collect::<Vec<_>>();
    for event in from_relay.iter().chain(&live) {
        // Some kinds cannot be queried without authentication; the export below covers them.
        let id = event.id.to_hex();
        assert!(
            event.kind.as_u16() == 4
                || event.kind.as_u16() == 1_059
                || town.stored_ids(&[json!({"ids": [id]})]).await.is_empty(),
            "kind {} entered the topic",
            event.kind
        );
    }
    let exported = gateway.command(&["export"]).await.stdout;
    for id in ids(&from_relay).iter().chain(&ids(&live)) {
        assert!(!exported.contains(id), "{id} is stored");
    }
    // The request to vanish from another relay did not affect the author's other events.
    assert_eq!(town.count(&[json!({"authors": [hex(alice.public_key())]})]).await, 2);

    // The other direction: the gateway may store these events of a local client, but must not send them.
    let before = relay.counts().events.len();
    let carol = Keys::generate();
    for owner in [&carol, &bob] {
        gateway.add_owner(owner).await;
    }
    let own: Vec<Event> = [4, 1_059, 21_059, 24_133, 27_235, 13]
        .into_iter()
        .map(|kind| events::event(&carol, kind, "secret", &[&["p", &p]], now))
        .chain([
            events::event(&carol, 1, "protected", &[&["-"]], now),
            events::event(&carol, 62, "", &[&["relay", &gateway.url()]], now - 5_000),
        ])
        .collect();
    let mut answers = Vec::new();
    for event in &own {
        answers.push((event.kind, client.publish(event).await));
    }
    assert!(answers.iter().any(|(_, (accepted, _))| *accepted), "{answers:?}");
    let mut circle = RawClient::connect(&gateway.topic_url("circle")).await;
    let private = events::note(&carol, "among ourselves");
    circle.publish_accepted(&private).await;
    let crosses = events::note(&carol, "this one may leave");
    town.publish_accepted(&crosses).await;
    poll_until("what may leave does", FLOW, async || {
        relay.counts().events.contains_key(&crosses.id.to_hex()).then_some(())
    })
    .await;
    gateway.wait_for_stream("s", "nothing is pending", FLOW, |stream| stream["waiting"] == 0).await;
    let sent = relay.counts().events;
    assert_eq!(sent.len() - before, 1, "{answers:?}: {sent:?}");
    assert!(!sent.contains_key(&private.id.to_hex()));
    // Publishing it to a public topic makes it public.
    town.publish_accepted(&private).await;
    poll_until("an event that became public leaves", FLOW, async || {
        relay.counts().events.contains_key(&private.id.to_hex()).then_some(())
    })
    .await;
}
