//! Tests what the page learns about the fate of an owner's event, and where it may send it.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ReferenceRelay, ScriptedRelay, events,
    poll_until,
    scripted::{OnEvent, Script},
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
    let article = scene.publish("town", 30_023, &[&["d", "bread"]]).await;
    let [hidden, hidden_unseen, shown, unseen] =
        ["a", "b", "c", "d"].map(|text| events::note(&Keys::generate(), text));
    for note in [&hidden, &shown] {
        client.publish_accepted(note).await;
    }

    let mut reposts = Vec::new();
    for (what, note, relays) in [
        ("deleted", &deleted, 0),
        ("deleted by its address", &article, 0),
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

    // The owner cannot delete the note of someone else.
    let address = format!("30023:{}:bread", scene.owner.public_key());
    let (own, foreign) = (deleted.id.to_hex(), unseen.id.to_hex());
    scene.publish("town", 5, &[&["e", &own], &["a", &address], &["e", &foreign]]).await;
    for note in [&hidden, &hidden_unseen] {
        scene.gateway.command(&["hide", &note.id.to_hex()]).await.assert_success();
    }

    for (what, repost, relays) in &reposts {
        assert_eq!(count(&scene.locate(repost).await["can_send_to"]), *relays, "{what}");
        assert_eq!(scene.send(repost, &scene.own_relay).await.is_ok(), *relays > 0, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_note_is_only_here_that_a_relay_may_have_got_without_a_record() {
    for way in ["sync", "removed stream", "replaced relay", "restore"] {
        let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
        let run = async |line: &str| {
            scene
                .gateway
                .command_after_edit(&Vec::from_iter(line.split(' ')))
                .await
                .assert_success();
        };
        let is_only_here = async |note: &Event| {
            let line = ["where", &note.id.to_hex(), "--json"];
            scene.gateway.command_after_edit(&line).await.json()["fate"]["is_only_here"] == true
        };

        // `sync` saves no answers for others than owners.
        let note = events::note(&Keys::generate(), "by a guest");
        let mut client = RawClient::connect(&scene.gateway.topic_url("town")).await;
        client.publish_accepted(&note).await;
        run("topic create den --private").await;
        let private = scene.publish("den", 1, &[]).await;
        assert!(is_only_here(&note).await, "{way}");

        let (relay, other) = (ReferenceRelay::start(&[]).await, ReferenceRelay::start(&[]).await);
        let add = format!("upstream add {} --name out --direction up", relay.url());
        match way {
            "sync" => run(&format!("sync {} --direction up", relay.url())).await,
            "removed stream" => {
                run(&add).await;
                run("upstream remove out").await;
            }
            "replaced relay" => {
                run(&add).await;
                run(&format!("upstream edit out --url {}", other.url())).await;
            }
            _ => {
                let file = scene.gateway.data_dir().with_file_name("backup").display().to_string();
                run(&format!("backup {file}")).await;
                run(&format!("restore {file} --force")).await;
            }
        }

        assert!(!is_only_here(&note).await, "{way}");
        assert!(is_only_here(&private).await, "{way}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deletion_of_each_note_is_offered_to_the_relay_of_a_removed_bridge() {
    let scene = Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"])).await;
    let (relay, gateway) = (ReferenceRelay::start(&[]).await, &scene.gateway);

    // A stream saves only 100 answers at a time for others.
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let note = |number| events::note(&scene.owner, &format!("note {number}"));
    let notes = Vec::from_iter((0..250).map(note));
    for note in &notes {
        client.publish_accepted(note).await;
    }
    let add =
        format!("upstream add {} --name out --direction up --kinds 1 --history all", relay.url());
    gateway.command(&Vec::from_iter(add.split(' '))).await.assert_success();
    let has_sent_all = async || (gateway.stream("out").await["sent"] == 250).then_some(());
    poll_until("the stream has sent all", REPLY_TIMEOUT, has_sent_all).await;
    gateway.command_after_edit(&["upstream", "remove", "out"]).await.assert_success();

    for note in &notes {
        let is_known =
            async || (count(&scene.locate(note).await["fate"]["delivered"]) == 1).then_some(());
        poll_until("the stream has saved the answer", REPLY_TIMEOUT, is_known).await;
    }
    let deletion = scene.publish("town", 5, &[&["e", &notes[249].id.to_hex()]]).await;
    assert_eq!(count(&scene.locate(&deletion).await["can_send_to"]), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_that_waits_for_a_refusing_relay_has_that_relays_words() {
    let refusal = OnEvent::Refuse("blocked: not a member".to_owned());
    let relay = ScriptedRelay::start(Script::on_event(refusal)).await;
    let stream =
        format!("[[upstream]]\nname = 'out'\nurls = ['{}']\ndirection = 'up'", relay.url());
    let scene =
        Scene::start(GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).table(&stream)).await;

    let note = scene.publish("town", 1, &[]).await;
    let has_reason = async || {
        let found = scene.locate(&note).await;
        found["streams"].to_string().contains("not a member").then_some(found)
    };
    let found = poll_until("the fate has the reason", REPLY_TIMEOUT, has_reason).await;
    assert_eq!(found["fate"]["is_only_here"], false, "{found}");
}
