//! Tests the rule for `/` with its defaults, and how users learn where an event went.

use std::time::{Duration, Instant};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    http, median, poll_until, report,
    scripted::Script,
};
use nostr_sdk::{Event, Keys, ToBech32, nips::nip19::Nip19Event};
use serde_json::{Value, json};

use crate::common::sharing::{builder, npub};

pub async fn neighbor_of(gateway: &Gateway, builder: GatewayBuilder) -> Gateway {
    let peers = format!("[{:?}]", gateway.as_peer().await);
    let neighbor = builder.set("discovery", "peers", &peers).start().await;
    for side in [gateway, &neighbor] {
        side.wait_for_neighbors("town", 1, REPLY_TIMEOUT).await;
    }
    neighbor
}

pub async fn locate(gateway: &Gateway, event: &Event) -> Value {
    gateway.command(&["where", &event.id.to_bech32().unwrap(), "--json"]).await.json()
}

/// Waits until `where --json` has this value at a JSON pointer.
pub async fn wait_until_located(gateway: &Gateway, event: &Event, pointer: &str, wanted: &str) {
    poll_until(&format!("{pointer} is {wanted}"), REPLY_TIMEOUT, async || {
        (*locate(gateway, event).await.pointer(pointer)? == wanted).then_some(())
    })
    .await;
}

pub async fn sorted_ids(client: &mut RawClient, filter: Value) -> Vec<String> {
    let mut ids = client.stored_ids(&[filter]).await;
    ids.sort();
    ids
}

pub async fn in_topic(gateway: &Gateway, topic: &str) -> Vec<String> {
    sorted_ids(&mut RawClient::connect(&gateway.topic_url(topic)).await, json!({})).await
}

async fn page(gateway: &Gateway, host: &str) -> RawClient {
    let headers = [("Host", host), ("Origin", "https://client.example")];
    RawClient::try_connect_with(&gateway.url(), &headers).await.unwrap()
}

fn old_note(keys: &Keys) -> Event {
    event(keys, 1, "old", &[], now() - 3_600)
}

async fn assert_stays(gateway: &Gateway, client: &mut RawClient, event: &Event, reason: &str) {
    let (accepted, text) = client.publish(event).await;
    assert!(accepted && text.starts_with("stored here only: "), "{text}");
    assert_eq!(locate(gateway, event).await["local"]["reason"], reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn own_notes_leave_and_cached_or_personal_events_do_not() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let stream = format!("[[upstream]]\nname = 'up'\nurls = ['{}']\ndirection = 'up'", relay.url());
    let a = builder("a").table(&stream).start().await;
    let b = neighbor_of(&a, builder("b")).await;
    let mut reader = RawClient::connect(&b.url()).await;
    reader.req("live", &[json!({})]).await;
    let (mut cache, mut client) = (page(&a, "LocalHost:4869").await, page(&a, "127.0.0.1").await);
    let (user, stranger) = (Keys::generate(), Keys::generate());
    assert_stays(&a, &mut cache, &note(&stranger, "read elsewhere"), "localhost").await;
    cache.publish_accepted(&event(&stranger, 20_001, "typing", &[], now())).await;

    // Snort writes a note to its cache, too.
    let mut shared = vec![note(&user, "first")];
    assert_stays(&a, &mut cache, &shared[0], "localhost").await;
    assert!(a.command(&["status"]).await.stdout.contains(&format!("owner add {}", npub(&user))));
    let started_at = Instant::now();
    client.publish_accepted(&shared[0]).await;
    assert_eq!(reader.live("live").await["content"], "first");
    let first = started_at.elapsed();
    for kind in [1_234, 31_234, 7_374, 7_375, 7_376, 17_375, 30_078] {
        assert_stays(&a, &mut client, &event(&user, kind, "", &[], now()), "personal").await;
    }
    client.publish_accepted(&event(&user, 23_194, "pay", &[], now())).await;
    let unsent = event(&user, 1_234, "unsent", &[], now());
    client.publish_accepted(&unsent).await;
    client.publish_accepted(&event(&user, 5, "", &[&["e", &unsent.id.to_hex()]], now())).await;
    let draft = format!("31234:{}:", user.public_key());
    client.publish_accepted(&event(&user, 5, "", &[&["a", &draft]], now())).await;
    assert_stays(&a, &mut client, &old_note(&user), "old").await;
    client.publish_rejected(&event(&user, 1, "", &[&["-"]], now()), "blocked").await;
    let mut later = Vec::new();
    for n in 1..10 {
        shared.push(note(&user, &n.to_string()));
        let started_at = Instant::now();
        assert_eq!(client.publish(&shared[n]).await, (true, String::new()));
        assert_eq!(reader.live("live").await["content"], n.to_string());
        later.push(started_at.elapsed());
    }
    report(&format!("first note at a neighbor: {first:?}; later ones: {:?}", median(&later)));
    assert!(median(&later) < Duration::from_secs(2), "only the first note is held: {later:?}");
    // Another account in the same client.
    shared.push(note(&Keys::generate(), "second account"));
    client.publish_accepted(&shared[10]).await;
    assert_eq!(reader.live("live").await["content"], "second account");

    wait_until_located(&a, &shared[10], "/deliveries/0/state", "delivered").await;
    let nevent = Nip19Event::new(shared[10].id).author(user.public_key()).to_bech32().unwrap();
    for command in [&["where", &nevent][..], &["status"]] {
        let shown = a.command(command).await.stdout;
        assert!(shown.contains("topic town: 1 of 1 neighbors have it"), "{shown}");
        assert!(shown.contains(relay.url().trim_end_matches('/')), "{shown}");
    }
    a.command(&["sync", &relay.url(), "--direction", "up"]).await.assert_success();
    a.command(&["topic", "sync", "town"]).await.assert_success();
    assert_eq!(relay.ids(), events::ids(&shared));
    assert_eq!(sorted_ids(&mut reader, json!({})).await, events::ids(&shared));
    a.command(&["where", "cats"]).await.assert_fails(2, &["not an event id"]);
    a.command(&["where", &"0".repeat(64)]).await.assert_fails(1, &["not stored here"]);
    b.command(&["bench", &b.url(), "--only", "publish"]).await.assert_fails(1, &["would share"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_at_the_address_is_remembered_and_a_held_note_survives_a_crash() {
    let mut gateway = builder("gateway").start().await;
    let mut cache = page(&gateway, "127.0.0.1").await;
    let copies = [
        note(&Keys::generate(), "fresh"),
        old_note(&Keys::generate()),
        old_note(&Keys::generate()),
    ];
    for copy in &copies {
        cache.send_event(copy).await;
    }
    assert!(cache.ok(&copies[0].id.to_hex()).await.0);
    wait_until_located(&gateway, &copies[0], "/local/reason", "caching_client").await;
    let own = note(&Keys::generate(), "by another program");
    RawClient::connect(&gateway.url()).await.publish_accepted(&own).await;
    gateway.sigkill().await;

    let gateway = gateway.restart().await;
    let (mut cache, user) = (page(&gateway, "127.0.0.1").await, Keys::generate());
    // Authentication covers only that key, and makes no owner.
    cache.authenticate(&user, &gateway.url()).await;
    assert_stays(&gateway, &mut cache, &note(&Keys::generate(), "copy"), "caching_client").await;
    let proven = old_note(&user);
    cache.publish_accepted(&proven).await;
    assert_eq!(gateway.command(&["owner", "list", "--json"]).await.json()["owners"], json!([]));
    wait_until_located(&gateway, &own, "/topics/0/name", "town").await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&own, &proven]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owners_first_note_from_a_new_client_is_shared_at_once() {
    let (gateway, owner) = (builder("gateway").start().await, Keys::generate());
    gateway.add_owner(&owner).await;
    let first = note(&owner, "first");
    let mut client = page(&gateway, "127.0.0.1").await;
    assert_eq!(client.publish(&first).await, (true, String::new()));
    // No polling: another author's first note enters the topic only five seconds after its OK.
    let location = locate(&gateway, &first).await;
    assert_eq!(location["topics"][0]["name"], "town", "{location}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_copy_does_not_make_a_private_note_public() {
    let owner = Keys::generate();
    let builder = builder("gateway").set("relay", "owners", &format!("['{}']", npub(&owner)));
    let gateway = builder.table("[[private_topic]]\nname = 'den'").start().await;
    let mut cache = page(&gateway, "localhost").await;
    for secret in [note(&Keys::generate(), "secret"), note(&owner, "secret")] {
        RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(&secret).await;
        let (accepted, text) = cache.publish(&secret).await;
        assert!(accepted && !text.starts_with("duplicate"), "{text}");
    }
    // The copy may also come first, here from a client that is known as a cache.
    let copies = [old_note(&Keys::generate()), old_note(&Keys::generate())];
    let secret = note(&owner, "cached first");
    for event in copies.iter().chain([&secret]) {
        cache.publish_accepted(event).await;
    }
    RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(&secret).await;
    assert_eq!(sorted_ids(&mut cache, json!({})).await, events::ids(&copies));
    assert!(in_topic(&gateway, "town").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn local_events_stay_local_through_export_and_import() {
    let old = builder("old").set("topics", "join", "['town', 'cats']").start().await;
    let (cached, own) = (note(&Keys::generate(), "cached"), note(&Keys::generate(), "own"));
    page(&old, "localhost").await.publish_accepted(&cached).await;
    // A client with both URLs among its relays.
    for url in [old.topic_url("cats"), old.url()] {
        RawClient::connect(&url).await.publish_accepted(&own).await;
    }
    wait_until_located(&old, &own, "/topics/1/name", "town").await;
    let (new, file) = (builder("new").start().await, old.config_file().with_extension("jsonl"));
    std::fs::write(&file, old.command(&["export"]).await.stdout).unwrap();
    new.command(&["import", file.to_str().unwrap()]).await.assert_success();
    assert_eq!(in_topic(&new, "town").await, events::ids([&own]));
    assert_eq!(locate(&new, &cached).await["local"]["reason"], "fetched");
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_urls_routes_and_settings_override_the_rule() {
    let (owner, guest) = (Keys::generate(), Keys::generate());
    let gateway = builder("gateway")
        .set("topics", "join", "['town', 'cats']")
        .set("topics", "from", "'owners'")
        .set("topics", "tagged_also_default", "true")
        .set("relay", "owners", &format!("['{}']", npub(&owner)))
        .table("[[route]]\nfilter = { kinds = [30078] }\ntopics = ['cats']")
        .start()
        .await;
    let mut client = page(&gateway, "localhost").await;
    client.authenticate(&guest, &gateway.url()).await;
    assert_stays(&gateway, &mut client, &note(&guest, "guest"), "not_owner").await;
    let tagged = event(&owner, 1, "#cats", &[&["t", "cats"]], now());
    let (routed, explicit) = (event(&owner, 30_078, "", &[], now()), old_note(&guest));
    client.publish_accepted(&tagged).await;
    client.publish_accepted(&routed).await;
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&explicit).await;
    assert_eq!(in_topic(&gateway, "cats").await, events::ids([&tagged, &routed]));
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&tagged, &explicit]));
    // A deletion follows its target.
    let deletion = event(&guest, 5, "", &[&["e", &explicit.id.to_hex()]], now());
    client.publish_accepted(&deletion).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&tagged, &deletion]));
}

/// Checks that a web page gets the answers for a topic that is not joined.
pub async fn assert_not_joined(gateway: &Gateway, name: &str, origin: &str) {
    let mut page = RawClient::connect_from_page(&gateway.topic_url(name), origin).await;
    let advice = "this topic is not joined, or this client may not use it; run `nostr-gateway status` to \
                  see what to do, and reconnect";
    let refusal = format!("restricted: {advice}");
    assert_eq!(page.refused_req("req", &[json!({})]).await, refusal);
    assert_eq!(page.refused_count("count", &[json!({})]).await, refusal);
    page.send(&json!(["NEG-OPEN", "neg", {}, "61"])).await;
    assert_eq!(page.next().await, json!(["NEG-ERR", "neg", refusal]));
    assert_eq!(page.publish(&note(&Keys::generate(), "")).await, (false, refusal));
    let headers = [("Origin", origin), ("Accept", "application/nostr+json")];
    let document = http::request(&gateway.relay, "GET", &format!("/topic/{name}"), &headers).await;
    assert_eq!((document.status, document.header("access-control-allow-origin")), (200, Some("*")));
    assert!(document.body.contains(advice), "{document:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_learn_how_to_join_a_topic() {
    let gateway = builder("gateway").table("[[private_topic]]\nname = 'den'").start().await;
    for name in ["cats", "den"] {
        assert_not_joined(&gateway, name, "https://client.example").await;
    }
    let status = gateway.command(&["status"]).await.stdout;
    assert!(status.contains("nostr-gateway topic join 'cats'"), "{status}");
    for (name, warns) in [("#cats", true), ("Cats", true), ("cats", false)] {
        let joined = gateway.command(&["topic", "join", name]).await;
        joined.assert_success();
        assert_eq!(joined.stderr.contains("hashtags are lower case"), warns, "{joined:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_topics_a_first_event_is_not_said_to_be_shared() {
    let gateway = builder("A").topics(&[]).start().await;
    let first = note(&Keys::generate(), "first");
    RawClient::connect(&gateway.url()).await.publish_accepted(&first).await;
    assert_eq!(locate(&gateway, &first).await["local"]["reason"], "no_topic");
}
