//! Tests what the page learns about the fate of an owner's event, and where it may send it.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ReferenceRelay, events, poll_until,
};
use nostr_sdk::{Event, JsonUtil, Keys};
use serde_json::{Value, json};

use crate::{GATEWAY, page_forms::Browser};

/// An owner whose outbox is off, and whose relay list names one relay.
struct Scene {
    owner: Keys,
    own_relay: ReferenceRelay,
    gateway: Gateway,
    page: Browser,
}

impl Scene {
    async fn start(builder: GatewayBuilder) -> Self {
        let (owner, own_relay) = (Keys::generate(), ReferenceRelay::start(&[]).await);
        let gateway = builder.set("outbox", "allow_private_relays", "true").start().await;
        gateway.add_owner(&owner).await;
        let page = Browser::sign_in(&gateway).await;

        let scene = Self { owner, own_relay, gateway, page };
        scene.publish("", 10_002, &[&["r", &scene.own_relay.url()]]).await;
        scene
    }

    /// At a topic's URL, or without one at `/`.
    async fn publish(&self, topic: &str, kind: u16, tags: &[&[&str]]) -> Event {
        let url = if topic.is_empty() { self.gateway.url() } else { self.gateway.topic_url(topic) };
        let event = events::event(&self.owner, kind, &format!("in {topic}"), tags, events::now());
        RawClient::connect_as(&url, &[&self.owner]).await.publish_accepted(&event).await;
        event
    }

    async fn locate(&self, event: &Event) -> Value {
        let request = json!({ "action": "where", "id": event.id });
        self.page.run(json!({ "command": "owner", "request": request })).await
    }

    async fn send(&self, event: &Event, relay: &ReferenceRelay) -> Result<Value, String> {
        let url = nostr_gateway::protocol::normal_url(&relay.url());
        let request = json!({ "action": "send", "id": event.id, "relays": [url] });
        self.page.try_run(json!({ "command": "owner", "request": request })).await
    }
}

async fn ids_at(relay: &ReferenceRelay) -> Vec<String> {
    RawClient::connect(&relay.url()).await.stored_ids(&[json!({})]).await
}

fn count(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_owners_public_event_is_sent_and_only_to_offered_relays() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let scene = Scene::start(builder).await;
    scene.gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();

    let private = scene.publish("den", 1, &[]).await;
    let private_id = private.id.to_hex();
    let hidden = events::note(&Keys::generate(), "by a stranger");
    RawClient::connect(&scene.gateway.topic_url("town")).await.publish_accepted(&hidden).await;
    scene.gateway.command(&["hide", &hidden.id.to_hex()]).await.assert_success();
    let barred = [
        ("a reply to a private note", scene.publish("", 1, &[&["e", &private_id]]).await),
        ("a protected note", scene.publish("den", 1, &[&["-"]]).await),
        ("a draft", scene.publish("", 30_024, &[&["d", "draft"]]).await),
        ("a hidden note", hidden),
        ("a private note", private),
    ];
    for (what, event) in &barred {
        assert_eq!(scene.locate(event).await["can_send_to"], json!([]), "{what}");
        assert!(scene.send(event, &scene.own_relay).await.is_err(), "{what}");
    }
    let deletion = scene.publish("", 5, &[&["e", &private_id]]).await;
    assert!(scene.send(&deletion, &scene.own_relay).await.is_err());

    let (note, other_relay) =
        (scene.publish("town", 1, &[]).await, ReferenceRelay::start(&[]).await);
    assert_eq!(scene.locate(&note).await["fate"]["is_only_here"], true);
    assert!(scene.send(&note, &other_relay).await.is_err());
    let fate = &scene.send(&note, &scene.own_relay).await.unwrap()["fate"];
    assert_eq!((count(&fate["delivered"]), &fate["is_only_here"]), (1, &json!(false)));
    assert_eq!(ids_at(&scene.own_relay).await, [note.id.to_hex()]);
    assert!(ids_at(&other_relay).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_is_not_only_here_if_a_neighbor_may_have_it() {
    let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
    let mut neighbor = GatewayBuilder::new(GATEWAY, "B").start().await;
    let link = scene.gateway.command(&["topic", "link", "town", "--json"]).await.json();
    neighbor.command(&["topic", "join", link["link"].as_str().unwrap()]).await.assert_success();
    scene.gateway.wait_for_neighbors("town", 1, REPLY_TIMEOUT).await;
    scene.gateway.command(&["topic", "sync", "town"]).await.assert_success();

    let note = scene.publish("town", 1, &[]).await;
    neighbor.interrupt().await;
    let found = poll_until("the neighbor is gone", REPLY_TIMEOUT, async || {
        Some(scene.locate(&note).await).filter(|found| found["topics"][0]["neighbors"] == 0)
    });
    assert_eq!(found.await["fate"]["is_only_here"], false);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_is_offered_to_the_relay_that_got_its_note_by_a_sync() {
    let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
    let (note, relay) = (scene.publish("town", 1, &[]).await, ReferenceRelay::start(&[]).await);
    let sync = ["sync", &relay.url(), "--direction", "up", "--filter", r#"{"kinds":[1]}"#];
    scene.gateway.command(&sync).await.assert_success();
    let fate = &scene.locate(&note).await["fate"];
    assert_eq!((count(&fate["delivered"]), &fate["is_only_here"]), (1, &json!(false)));

    let deletion = scene.publish("town", 5, &[&["e", &note.id.to_hex()]]).await;
    assert_eq!(count(&scene.locate(&deletion).await["can_send_to"]), 2);
    scene.send(&deletion, &relay).await.unwrap();
    assert_eq!(ids_at(&relay).await, [deletion.id.to_hex()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repost_of_a_deleted_or_hidden_note_is_not_offered() {
    let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
    let mut client = RawClient::connect(&scene.gateway.topic_url("town")).await;
    let deleted = scene.publish("town", 1, &[]).await;
    let [hidden, hidden_unseen, shown, unseen] =
        ["a", "b", "c", "d"].map(|text| events::note(&Keys::generate(), text));
    for note in [&hidden, &shown] {
        client.publish_accepted(note).await;
    }

    let mut reposts = Vec::new();
    for (what, note, relays) in [
        ("deleted", &deleted, 0),
        ("hidden", &hidden, 0),
        ("hidden, and not stored", &hidden_unseen, 0),
        ("shown", &shown, 1),
        ("not stored", &unseen, 1),
    ] {
        let tags: &[&[&str]] = &[&["e", &note.id.to_hex()]];
        let repost = events::event(&scene.owner, 6, &note.as_json(), tags, events::now());
        client.publish_accepted(&repost).await;
        reposts.push((what, repost, relays));
    }
    scene.publish("town", 5, &[&["e", &deleted.id.to_hex()]]).await;
    for note in [&hidden, &hidden_unseen] {
        scene.gateway.command(&["hide", &note.id.to_hex()]).await.assert_success();
    }

    for (what, repost, relays) in &reposts {
        assert_eq!(count(&scene.locate(repost).await["can_send_to"]), *relays, "{what}");
        assert_eq!(scene.send(repost, &scene.own_relay).await.is_ok(), *relays > 0, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_note_that_a_relay_has_got_is_only_here() {
    let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
    let (relay, gateway) = (ReferenceRelay::start(&[]).await, &scene.gateway);
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let is_only_here = async |note| scene.locate(note).await["fate"]["is_only_here"] == true;

    // `sync` keeps no receipts for others than owners.
    let synced = events::note(&Keys::generate(), "by a guest");
    client.publish_accepted(&synced).await;
    assert!(is_only_here(&synced).await);
    let sync = ["sync", &relay.url(), "--direction", "up", "--filter", r#"{"kinds":[1]}"#];
    gateway.command(&sync).await.assert_success();
    assert!(!is_only_here(&synced).await);

    // A stream keeps only 100 at a time, and its position is gone with it.
    let later = events::now() + 10;
    let notes = Vec::from_iter(
        (0..150).map(|n| events::event(&scene.owner, 1, &format!("{n}"), &[], later)),
    );
    for note in &notes {
        client.publish_accepted(note).await;
    }
    assert!(is_only_here(&notes[149]).await);
    let add = format!("upstream add {} --name out --direction up --history all", relay.url());
    gateway.command(&Vec::from_iter(add.split(' '))).await.assert_success();
    poll_until("the stream has sent all", REPLY_TIMEOUT, async || {
        (gateway.stream("out").await["sent"].as_u64() >= Some(150)).then_some(())
    })
    .await;
    gateway.command_after_edit(&["upstream", "remove", "out"]).await.assert_success();
    for note in &notes {
        let is_elsewhere = async || (!is_only_here(note).await).then_some(());
        poll_until("the stream has saved its last answers", REPLY_TIMEOUT, is_elsewhere).await;
    }

    let unsent = events::event(&scene.owner, 1, "afterwards", &[], later + 1);
    client.publish_accepted(&unsent).await;
    assert!(is_only_here(&unsent).await);
}
