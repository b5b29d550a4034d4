//! Tests deletion requests (NIP-09) and requests to vanish (NIP-62): they take effect at once and
//! permanently, and deleted events cannot return from any source.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, ScriptedRelay, Testnet, events, poll_until,
    scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{DHT_TESTNET, GATEWAY, common::tools_export::file};

const SOON: Duration = Duration::from_secs(60);

async fn gateway() -> Gateway {
    GatewayBuilder::new(GATEWAY, "deletion").topics(&["town"]).start().await
}

fn deletion(keys: &Keys, tags: &[[&str; 2]]) -> Event {
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    events::event(keys, 5, "", &tags, events::now())
}

fn deletion_of(keys: &Keys, event: &Event) -> Event {
    deletion(keys, &[["e", &event.id.to_hex()]])
}

async fn holds(client: &mut RawClient, event: &Event) -> bool {
    !client.stored_ids(&[json!({"ids": [event.id.to_hex()]})]).await.is_empty()
}

/// Two gateways that are neighbors in the topic `town`.
async fn two() -> (Testnet, Gateway, Gateway) {
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let start = |name| GatewayBuilder::new(GATEWAY, name).dht(&testnet).topics(&["town"]).start();
    let (a, b) = tokio::join!(start("A"), start("B"));
    for gateway in [&a, &b] {
        gateway.wait_for_neighbors("town", 1, Duration::from_secs(60)).await;
    }
    (testnet, a, b)
}

async fn arrives(client: &mut RawClient, event: &Event) {
    poll_until("the event arrives", SOON, async || holds(client, event).await.then_some(())).await;
}

async fn goes(client: &mut RawClient, event: &Event) {
    poll_until("the event goes", SOON, async || (!holds(client, event).await).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authors_can_delete_only_their_own_events() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (alice, eve) = (Keys::generate(), Keys::generate());
    let (note, kept) = (events::note(&alice, "regretted"), events::note(&alice, "kept"));
    client.publish_accepted(&note).await;
    client.publish_accepted(&kept).await;
    // NIP-09: only requests by the same pubkey count.
    client.publish_accepted(&deletion_of(&eve, &note)).await;
    assert!(holds(&mut client, &note).await);
    let request = deletion_of(&alice, &note);
    client.publish_accepted(&request).await;
    assert!(!holds(&mut client, &note).await);
    assert!(holds(&mut client, &kept).await);
    // The request stays visible; the event cannot be published again.
    assert!(holds(&mut client, &request).await);
    client.publish_rejected(&note, "blocked").await;
    // NIP-09 "Deletion Request of a Deletion Request": no effect.
    client.publish_accepted(&deletion_of(&alice, &request)).await;
    assert!(holds(&mut client, &request).await);
    client.publish_rejected(&note, "blocked").await;
    assert_eq!(
        client.count(&[json!({"authors": [alice.public_key().to_hex()], "kinds": [1]})]).await,
        1
    );

    // Requests can precede the event, but only those by its author count.
    let late = events::note(&alice, "not yet here");
    client.publish_accepted(&deletion_of(&eve, &late)).await;
    client.publish_accepted(&late).await;
    let later = events::note(&alice, "not yet here either");
    client.publish_accepted(&deletion_of(&alice, &later)).await;
    client.publish_rejected(&later, "blocked").await;
    assert!(!holds(&mut client, &later).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_is_deleted_up_to_the_time_of_the_request() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (alice, eve) = (Keys::generate(), Keys::generate());
    let now = events::now();
    let article = |d: &str, at| events::event(&alice, 30_023, "text", &[&["d", d]], at);
    let (old, older, other) =
        (article("a:b", now - 20), article("a:b", now - 30), article("b", now - 20));
    let list = events::event(&alice, 10_002, "", &[], now - 20);
    for event in [&old, &other, &list] {
        client.publish_accepted(event).await;
    }
    let hex = alice.public_key().to_hex();
    let (article_address, list_address) = (format!("30023:{hex}:a:b"), format!("10002:{hex}:"));
    // NIP-09: requests by others have no effect.
    client
        .publish_accepted(&deletion(&eve, &[["a", &article_address], ["a", &list_address]]))
        .await;
    assert!(holds(&mut client, &old).await && holds(&mut client, &list).await);
    let at = now - 10;
    let tags: [&[&str]; 2] = [&["a", &article_address], &["a", &list_address]];
    client.publish_accepted(&events::event(&alice, 5, "", &tags, at)).await;
    assert!(!holds(&mut client, &old).await && !holds(&mut client, &list).await);
    assert!(holds(&mut client, &other).await);
    // "all versions … up to the created_at timestamp of the deletion request".
    for gone in [&old, &older, &list, &article("a:b", at)] {
        client.publish_rejected(gone, "blocked").await;
    }
    let newer = article("a:b", at + 1);
    client.publish_accepted(&newer).await;
    assert!(holds(&mut client, &newer).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_spread_and_block_gossiped_copies() {
    let (_testnet, a, b) = two().await;
    let mut at_a = RawClient::connect(&a.topic_url("town")).await;
    let mut at_b = RawClient::connect(&b.topic_url("town")).await;
    let (alice, eve) = (Keys::generate(), Keys::generate());
    let (note, kept) = (events::note(&alice, "regretted"), events::note(&alice, "kept"));
    at_a.publish_accepted(&note).await;
    at_a.publish_accepted(&kept).await;
    arrives(&mut at_b, &note).await;
    arrives(&mut at_b, &kept).await;
    at_b.publish_accepted(&deletion_of(&eve, &kept)).await;
    // Published on `/` of the other gateway, the request goes to the topics of its event.
    let request = deletion_of(&alice, &note);
    RawClient::connect(&b.url()).await.publish_accepted(&request).await;
    goes(&mut at_a, &note).await;
    at_a.publish_rejected(&note, "blocked").await;
    at_b.publish_rejected(&note, "blocked").await;
    assert!(holds(&mut at_a, &request).await);
    // Everything that B sent earlier has arrived by now.
    assert!(holds(&mut at_a, &kept).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_do_not_return_from_an_upstream_relay() {
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let (note, unseen) = (events::note(&alice, "regretted"), events::note(&alice, "not seen yet"));
    let mut relay = ReferenceRelay::start(std::slice::from_ref(&note)).await;
    let gateway = GatewayBuilder::new(GATEWAY, "deletion")
        .topics(&["town"])
        .upstream("elsewhere", &relay.url(), "town")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    arrives(&mut client, &note).await;
    client.publish_accepted(&deletion_of(&alice, &note)).await;
    client.publish_accepted(&deletion_of(&alice, &unseen)).await;
    let vanished = events::note(&bob, "from another time");
    let vanish = events::event(&bob, 62, "", &[&["relay", &gateway.url()]], events::now());
    client.publish_accepted(&vanish).await;
    assert!(!holds(&mut client, &note).await);
    // The relay sends everything again after it reconnects.
    relay.stop();
    let marker = events::note(&Keys::generate(), "after");
    for event in [&unseen, &vanished, &marker] {
        relay.load(event).await;
    }
    relay.restart().await;
    arrives(&mut client, &marker).await;
    let refused = r#"nostr_gateway_events_total{origin="upstream",outcome="refused""#;
    gateway.wait_for_metric(refused, 3, SOON).await;
    for event in [&note, &unseen, &vanished] {
        assert!(!holds(&mut client, event).await);
    }
}

/// NIP-62: a request to a single relay applies only there; one to all relays applies wherever it comes from.
#[tokio::test(flavor = "multi_thread")]
async fn upstream_requests_to_vanish_must_name_all_relays() {
    const URL: &str = "wss://relay.example.org";
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let now = events::now();
    let note = |keys: &Keys, ago| events::event(keys, 1, "from before", &[], now - ago);
    let (of_alice, of_bob) = (note(&alice, 50), note(&bob, 50));
    let mut relay = ReferenceRelay::start(&[of_alice.clone(), of_bob.clone()]).await;
    let gateway = GatewayBuilder::new(GATEWAY, "vanishing")
        .topics(&["town"])
        .set("relay", "url", &format!("{URL:?}"))
        .upstream("elsewhere", &relay.url(), "town")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    arrives(&mut client, &of_alice).await;
    arrives(&mut client, &of_bob).await;

    let vanish = |keys: &Keys, url: &str| events::event(keys, 62, "", &[&["relay", url]], now - 10);
    let (here, local) = (vanish(&bob, URL), vanish(&bob, &gateway.url()));
    let all = vanish(&alice, "ALL_RELAYS");
    let (unseen, marker) = (note(&alice, 20), note(&bob, 1));
    relay.stop();
    for event in [&here, &local, &all] {
        relay.load(event).await;
    }
    relay.restart().await;
    goes(&mut client, &of_alice).await;
    arrives(&mut client, &all).await;
    // Her events are rejected from now on.
    relay.stop();
    for event in [&of_alice, &unseen, &marker] {
        relay.load(event).await;
    }
    relay.restart().await;
    arrives(&mut client, &marker).await;
    let refused = r#"nostr_gateway_events_total{origin="upstream",outcome="refused""#;
    gateway.wait_for_metric(refused, 3, SOON).await;
    for event in [&of_alice, &unseen, &here, &local] {
        assert!(!holds(&mut client, event).await, "kind {}", event.kind);
    }
    assert!(holds(&mut client, &of_bob).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_removes_earlier_events() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (alice, bob) = (Keys::generate(), Keys::generate());
    gateway.add_owner(&alice).await;
    let now = events::now();
    let hex = alice.public_key().to_hex();
    let at = |kind, at, tags: &[&[&str]]| events::event(&alice, kind, "", tags, at);
    let (note, profile) = (at(1, now - 50, &[]), at(0, now - 40, &[]));
    let request = at(5, now - 30, &[&["e", &"0".repeat(64)]]);
    let newer = at(1, now - 5, &[]);
    let of_bob = events::event(&bob, 1, "about alice", &[&["p", &hex]], now - 60);
    let wrap = events::event(&bob, 1_059, "", &[&["p", &hex]], now - 60);
    for event in [&note, &profile, &request, &newer, &of_bob, &wrap] {
        client.publish_accepted(event).await;
    }
    let vanish = |urls: &[&str]| {
        let tags: Vec<[&str; 2]> = urls.iter().map(|url| ["relay", url]).collect();
        let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
        at(62, now - 10, &tags)
    };
    // NIP-62: the request must name this relay, or all relays.
    for wrong in [&["wss://relay.example.org"][..], &["all_relays"], &[]] {
        client.publish_rejected(&vanish(wrong), "invalid").await;
    }
    assert!(holds(&mut client, &note).await);
    client.publish_accepted(&vanish(&["wss://relay.example.org", &gateway.url()])).await;
    // NIP-62: removes all earlier events, deletion requests, and gift wraps to the author (NIP-59).
    for gone in [&note, &profile, &request] {
        assert!(!holds(&mut client, gone).await, "kind {}", gone.kind);
        client.publish_rejected(gone, "blocked").await;
    }
    client.publish_rejected(&at(1, now - 10, &[]), "blocked").await;
    for kept in [&newer, &of_bob] {
        assert!(holds(&mut client, kept).await);
    }
    client.publish_accepted(&at(1, now - 9, &[&["t", "new"]])).await;
    client.authenticate(&alice, &gateway.url()).await;
    assert!(client.stored_ids(&[json!({"kinds": [1_059]})]).await.is_empty());
    // Removed gift wraps cannot return, and earlier ones that are new here are rejected.
    client.publish_rejected(&wrap, "blocked").await;
    let unseen = events::event(&bob, 1_059, "", &[&["p", &hex]], now - 10);
    client.publish_rejected(&unseen, "blocked").await;
    let later = events::event(&bob, 1_059, "", &[&["p", &hex]], now - 9);
    client.publish_accepted(&later).await;
    assert_eq!(client.stored_ids(&[json!({"kinds": [1_059]})]).await, [later.id.to_hex()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_from_a_topic_or_another_path_deletes_nothing() {
    const URL: &str = "wss://relay.example.org/nostr";
    let gateway = GatewayBuilder::new(GATEWAY, "vanishing")
        .topics(&["town"])
        .set("relay", "url", &format!("{URL:?}"))
        .table("[[private_topic]]\nname = 'den'")
        .start()
        .await;
    let mut root = RawClient::connect(&gateway.url()).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    let (alice, now) = (Keys::generate(), events::now());
    let note = |text: &str| events::event(&alice, 1, text, &[], now - 50);
    let vanish = |url: &str| events::event(&alice, 62, "", &[&["relay", url]], now - 10);
    let first = note("first");
    town.publish_accepted(&first).await;

    for (url, prefix) in [
        (gateway.topic_url("den").as_str(), "restricted"),
        (gateway.topic_url("town").as_str(), "restricted"),
        ("wss://relay.example.org/nostr/topic/town", "restricted"),
        ("wss://relay.example.org/other", "invalid"),
        ("wss://relay.example.org", "invalid"),
    ] {
        let request = vanish(url);
        for client in [&mut den, &mut town, &mut root] {
            client.publish_rejected(&request, prefix).await;
        }
        assert!(!holds(&mut root, &request).await, "{url}");

        let (_folder, path) = file(&[events::json(&request)]);
        gateway.command(&["import", &path]).await.assert_success();
        assert!(holds(&mut root, &request).await, "{url}");
        assert!(holds(&mut root, &first).await, "{url}");
        // The stored request is no tombstone either.
        town.publish_accepted(&note(url)).await;
    }

    root.publish_accepted(&vanish(URL)).await;
    assert!(!holds(&mut root, &first).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_requests_to_all_relays_are_gossiped() {
    let (_testnet, a, b) = two().await;
    let mut at_a = RawClient::connect(&a.topic_url("town")).await;
    let mut at_b = RawClient::connect(&b.topic_url("town")).await;
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let now = events::now();
    let note = |keys: &Keys| events::event(keys, 1, "from before", &[], now - 20);
    let (of_alice, of_bob) = (note(&alice), note(&bob));
    for event in [&of_alice, &of_bob] {
        at_a.publish_accepted(event).await;
        arrives(&mut at_b, event).await;
    }
    let mut root_a = RawClient::connect(&a.url()).await;
    // Bob's request names the loopback URL, which all gateways share, so it must stay at A.
    let leaves = events::event(&bob, 62, "", &[&["relay", &a.url()]], now - 10);
    root_a.publish_accepted(&leaves).await;
    assert!(!holds(&mut root_a, &of_bob).await);
    // Alice's request names all relays.
    let vanishes = events::event(&alice, 62, "", &[&["relay", "ALL_RELAYS"]], now - 10);
    root_a.publish_accepted(&vanishes).await;
    goes(&mut at_b, &of_alice).await;
    assert!(holds(&mut at_b, &of_bob).await, "Bob's request was for A only");
    assert!(!holds(&mut at_b, &leaves).await);

    // No removed event returns, neither from a client nor from the other gateway.
    for client in [&mut at_a, &mut at_b, &mut root_a] {
        client.publish_rejected(&of_alice, "blocked").await;
    }
    at_a.publish_rejected(&of_bob, "blocked").await;
    let unseen = events::event(&bob, 1, "B may have it", &[], now - 15);
    at_b.publish_accepted(&unseen).await;
    let marker = events::event(&bob, 1, "a new life", &[], now);
    at_b.publish_accepted(&marker).await;
    arrives(&mut at_a, &marker).await;
    assert!(!holds(&mut at_a, &unseen).await);
    let again = events::event(&alice, 1, "back again", &[], now);
    at_b.publish_accepted(&again).await;
    arrives(&mut at_a, &again).await;
}

const PAGE: &str = "https://client.example";

/// A gateway in `global`, which gets all public events from `/`, with the private topic `family`.
fn at_home(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name)
        .topics(&["global"])
        .set("topics", "default", r#"["global"]"#)
        .table("[[private_topic]]\nname = \"family\"")
}

/// Checks which deletion requests a client finds with REQ, COUNT and NEG-OPEN.
async fn finds_requests(client: &mut RawClient, all: &[&Event], expected: &[&Event], who: &str) {
    let sorted = |events: &[&Event]| events::ids(events.iter().copied());
    let ids: Vec<_> = all.iter().map(|event| event.id.to_hex()).collect();
    let tagged = |name: &str| -> Vec<&str> {
        let tags = all.iter().flat_map(|event| event.tags.iter());
        tags.filter(|tag| tag.as_slice()[0] == name).map(|tag| tag.as_slice()[1].as_str()).collect()
    };
    for question in
        [json!({"kinds": [5]}), json!({"ids": ids}), json!({"#e": tagged("e")}), json!({})]
    {
        let one = std::slice::from_ref(&question);
        let found = client.req("requests", one).await;
        client.send(&json!(["CLOSE", "requests"])).await;
        let mut found: Vec<_> = found
            .iter()
            .filter(|event| event["kind"] == 5)
            .map(|event| event["id"].as_str().unwrap().to_owned())
            .collect();
        found.sort();
        assert_eq!(found, sorted(expected), "{who}: {question}");
        if question != json!({}) {
            assert_eq!(client.count(one).await as usize, expected.len(), "{who}: {question}");
            let there = client.negentropy(&question, &[]).await.unwrap().only_there;
            assert_eq!(there, sorted(expected), "{who}: {question}");
        }
    }
}

/// A deletion request reveals the id of its event, and clients publish it on `/` for any topic.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_request_is_visible_only_to_readers_of_its_event() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let up = format!("[[upstream]]\nname = \"up\"\nurls = [{:?}]\ndirection = \"up\"", relay.url());
    let a = at_home("A").table(&up).start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let neighbor = |name| at_home(name).set("discovery", "peers", &peers).start();
    let b = neighbor("B").await;
    b.wait_for_neighbors("global", 1, SOON).await;

    let (alice, bob) = (Keys::generate(), Keys::generate());
    for owner in [&alice, &bob] {
        a.add_owner(owner).await;
    }
    let to_bob = ["p", &bob.public_key().to_hex()];
    let message = |kind, text| events::event(&alice, kind, text, &[&to_bob], events::now());
    let (first, second, wrap) = (message(4, "first"), message(4, "second"), message(1_059, "wrap"));
    let (secret, public) = (events::note(&alice, "at home"), events::note(&alice, "for all"));
    // A client in a web page that does not authenticate.
    let mut web = RawClient::connect_from_page(&a.url(), PAGE).await;
    for event in [&first, &second, &wrap, &public] {
        web.publish_accepted(event).await;
    }
    RawClient::connect(&a.topic_url("family")).await.publish_accepted(&secret).await;
    let mut at_b = RawClient::connect(&b.url()).await;
    arrives(&mut at_b, &public).await;

    let request = |keys: &Keys, event: &Event, more: &[&str]| {
        let id = event.id.to_hex();
        let mut tags = vec![vec!["e", &id]];
        tags.extend((!more.is_empty()).then(|| more.to_vec()));
        let tags: Vec<_> = tags.iter().map(Vec::as_slice).collect();
        events::event(keys, 5, "", &tags, events::now())
    };
    let of_first = request(&alice, &first, &[]);
    let of_second = request(&alice, &second, &["k", "4"]);
    let of_wrap = request(&bob, &wrap, &["k", "1059"]);
    let of_secret = request(&alice, &secret, &["k", "1"]);
    let of_public = request(&alice, &public, &["k", "1"]);
    let all = [&of_first, &of_second, &of_wrap, &of_secret, &of_public];

    let page = async |keys: Option<&Keys>| {
        let mut client = RawClient::connect_from_page(&a.url(), PAGE).await;
        if let Some(keys) = keys {
            client.authenticate(keys, &a.url()).await;
        }
        client
    };
    let mut viewers = [
        ("a page", page(None).await, vec![&of_public]),
        ("a stranger", page(Some(&Keys::generate())).await, vec![&of_public]),
        ("alice", page(Some(&alice)).await, vec![&of_first, &of_second, &of_secret, &of_public]),
        ("bob", page(Some(&bob)).await, vec![&of_first, &of_second, &of_wrap, &of_public]),
        ("a local program", RawClient::connect(&a.url()).await, vec![&of_secret, &of_public]),
    ];
    for (_, client, _) in &mut viewers {
        client.clear_buffer();
        client.req("live", &[json!({"kinds": [5], "limit": 0})]).await;
    }
    for event in all {
        web.publish_accepted(event).await;
    }
    for (who, client, expected) in &mut viewers {
        for event in expected.iter() {
            assert_eq!(client.live("live").await["id"], event.id.to_hex(), "{who}");
        }
        client.expect_silence().await;
        finds_requests(client, &all, expected, who).await;
    }
    for event in [&first, &second, &wrap, &secret, &public] {
        assert!(!holds(&mut viewers[2].1, event).await, "kind {}", event.kind);
    }

    // The requests are published again, and new ones for the same events.
    let again = [(&alice, &first), (&bob, &wrap), (&alice, &secret)].map(|(keys, event)| {
        let tag = ["e", &event.id.to_hex()];
        events::event(keys, 5, "again", &[&tag], events::now())
    });
    for event in all.into_iter().chain(&again) {
        web.publish_accepted(event).await;
    }
    let mut in_topic = RawClient::connect_from_page(&a.topic_url("global"), PAGE).await;
    for event in &all[..4] {
        in_topic.publish_accepted(event).await;
    }
    let everything: Vec<_> = all.into_iter().chain(&again).collect();
    finds_requests(&mut viewers[0].1, &everything, &[&of_public], "a page").await;
    finds_requests(&mut in_topic, &everything, &[&of_public], "the topic").await;

    // Neighbors get only the public request, by gossip and by reconciliation.
    let marker = events::note(&alice, "after all of them");
    web.publish_accepted(&marker).await;
    let c = neighbor("C").await;
    for gateway in [&b, &c] {
        let mut there = RawClient::connect(&gateway.url()).await;
        arrives(&mut there, &marker).await;
        arrives(&mut there, &of_public).await;
        finds_requests(&mut there, &everything, &[&of_public], "a neighbor").await;
    }
    poll_until("the relay has the marker", SOON, async || {
        relay.ids().contains(&marker.id.to_hex()).then_some(())
    })
    .await;
    let sent = relay.counts().events;
    for event in everything {
        let is_public = event.id == of_public.id;
        assert_eq!(sent.contains_key(&event.id.to_hex()), is_public, "{:?}", event.tags);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_arrives_after_its_deletion_removes_the_older_one() {
    let gateway = gateway().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let alice = Keys::generate();
    let [first, second, third] = [30, 20, 10]
        .map(|ago| events::event(&alice, 30_023, "", &[&["d", "x"]], events::now() - ago));
    client.publish_accepted(&first).await;
    client.publish_accepted(&deletion_of(&alice, &second)).await;
    client.publish_rejected(&second, "blocked").await;
    assert!(!holds(&mut client, &first).await);
    client.publish_accepted(&third).await;
    let (is_accepted, text) = client.publish(&deletion_of(&alice, &third)).await;
    assert!(is_accepted && text.starts_with("older versions may remain elsewhere"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_delivers_a_deleted_event_gets_the_request() {
    let a = GatewayBuilder::new(GATEWAY, "A").topics(&["town", "cats"]).start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let b = GatewayBuilder::new(GATEWAY, "B")
        .topics(&["cats"])
        .set("discovery", "peers", &peers)
        .start()
        .await;
    b.wait_for_neighbors("cats", 1, SOON).await;
    let alice = Keys::generate();
    let note = events::note(&alice, "regretted");
    RawClient::connect(&a.topic_url("town"))
        .await
        .publish_accepted(&deletion_of(&alice, &note))
        .await;
    let mut at_b = RawClient::connect(&b.topic_url("cats")).await;
    at_b.publish_accepted(&note).await;
    goes(&mut at_b, &note).await;
}
