//! Tests the review queue, dry runs, and the lookups of interface 0.2.0.

use std::{fs, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{GATEWAY, management::call};

const SOON: Duration = Duration::from_secs(60);

/// A gateway with a plugin that does what an event's content says.
pub fn with_plugin(more: &str) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let folder = builder.plugin_folder("ask");
    fs::write(
        folder.join("ask.wasm"),
        include_bytes!("../../../plugins/fixtures-store/fixtures-store.wasm"),
    )
    .unwrap();
    let manifest = "id = 'ask'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'ask.wasm'\n\
                    capabilities = ['log', 'kv', 'lookup']";
    fs::write(folder.join("plugin.toml"), format!("{manifest}\n{more}")).unwrap();
    fs::write(builder.data_dir().join("grants.toml"), "[ask]\ngrant = ['kv', 'lookup']\n").unwrap();
    builder
}

async fn hold(client: &mut RawClient, event: &Event) -> String {
    let (accepted, text) = client.publish(event).await;
    assert!(!accepted && text.starts_with("blocked: held for review"), "{text}");
    event.id.to_hex()
}

pub async fn queue(gateway: &Gateway) -> Vec<String> {
    let list = gateway.command(&["review", "list", "--json"]).await.json();
    list["held"]
        .as_array()
        .unwrap()
        .iter()
        .map(|held| held["event"]["id"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_of_the_relay_learns_of_no_held_private_event() {
    let (keys, admin) = (Keys::generate(), Keys::generate());
    let admins = format!("[{:?}]", admin.public_key().to_hex());
    let gateway = with_plugin("").set("relay", "admins", &admins).start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();

    let mut held = Vec::new();
    for (url, kind) in
        [(gateway.topic_url("town"), 1), (gateway.topic_url("den"), 9), (gateway.url(), 31_234)]
    {
        let event = events::event(&keys, kind, "hold a", &[], events::now());
        held.push(hold(&mut RawClient::connect(&url).await, &event).await);
    }

    assert_eq!(queue(&gateway).await, held);
    let listed = call(&gateway, &admin, "listeventsneedingmoderation", json!([])).await;
    assert_eq!(listed, json!([{"id": held[0], "reason": "ask: a"}]));

    let preview = gateway.command(&["ban", &admin.public_key().to_hex(), "--dry-run"]).await;
    preview.assert_fails(1, &["relay.admins"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn held_events_wait_for_the_operator() {
    let (keys, admin) = (Keys::generate(), Keys::generate());
    let admins = format!("[{:?}]", admin.public_key().to_hex());
    let mut gateway =
        with_plugin("").blocklist(&[], &["spam"]).set("relay", "admins", &admins).start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let notes = ["a", "b", "c", "d", "e"].map(|why| events::note(&keys, &format!("hold {why}")));
    let mut ids = Vec::new();
    for note in &notes {
        ids.push(hold(&mut client, note).await);
    }
    hold(&mut client, &notes[0]).await;
    assert!(client.publish(&events::note(&keys, "hold spam")).await.1.contains("blocklist"));
    assert_eq!(gateway.command(&["export"]).await.stdout, "");
    gateway.sigkill().await;
    assert_eq!(queue(&gateway).await, ids);
    assert!(gateway.command(&["review", "list"]).await.stdout.contains("kind 1 by npub1"));
    gateway.command(&["review", "approve", &ids[0]]).await.assert_success();

    let gateway = gateway.restart().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    assert!(client.publish(&notes[0]).await.0);
    gateway.command(&["review", "reject", &ids[1]]).await.assert_success();
    gateway.command(&["review", "approve", &ids[1]]).await.assert_fails(1, &["not waiting"]);
    let listed = call(&gateway, &admin, "listeventsneedingmoderation", json!([])).await;
    assert_eq!(listed[0], json!({"id": ids[2], "reason": "ask: c"}));
    call(&gateway, &admin, "allowevent", json!([ids[2]])).await;
    call(&gateway, &admin, "banevent", json!([ids[3]])).await;
    client
        .publish_accepted(&events::event(&keys, 5, "hold f", &[&["e", &ids[4]]], events::now()))
        .await;
    assert!(queue(&gateway).await.is_empty());
    let mut stored = client.stored_ids(&[json!({"kinds": [1]})]).await;
    stored.sort();
    assert_eq!(stored, events::ids([&notes[0], &notes[2]]));

    // One author cannot fill the queue, and can vanish from it.
    for n in 0..100 {
        hold(&mut client, &events::note(&keys, &format!("hold {n}"))).await;
    }
    assert!(client.publish(&events::note(&keys, "hold more")).await.1.contains("too many"));
    let other = hold(&mut client, &events::note(&admin, "hold more")).await;
    client
        .publish_accepted(&events::event(&keys, 62, "", &[&["relay", "ALL_RELAYS"]], events::now()))
        .await;
    assert_eq!(queue(&gateway).await, [other]);
}

#[tokio::test(flavor = "multi_thread")]
async fn approved_events_go_where_they_would_have_gone() {
    let gateway = with_plugin("").default_sharing("town").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let peers = format!("[{:?}]", gateway.as_peer().await);
    let neighbor = GatewayBuilder::new(GATEWAY, "B")
        .topics(&["town"])
        .set("discovery", "peers", &peers)
        .start()
        .await;
    let keys = Keys::generate();
    let [private, early, own, remote] = ["hold private", "hold early", "hold own", "hold remote"]
        .map(|text| events::note(&keys, text));
    let reply =
        events::event(&keys, 1, "hold reply", &[&["e", &private.id.to_hex()]], events::now());
    let cached = events::event(&Keys::generate(), 1, "hold cached", &[], events::now() - 9_999);
    for (url, event) in [
        (gateway.topic_url("den"), &private),
        (gateway.url(), &private),
        (gateway.url(), &reply),
        (gateway.url(), &early),
        (gateway.topic_url("den"), &early),
        (gateway.url(), &own),
        (gateway.url(), &cached),
    ] {
        hold(&mut RawClient::connect(&url).await, event).await;
    }
    let mut there = RawClient::connect(&neighbor.topic_url("town")).await;
    there.publish_accepted(&remote).await;
    for id in poll_until("all are held", SOON, async || {
        Some(queue(&gateway).await).filter(|ids| ids.len() == 6)
    })
    .await
    {
        gateway.command(&["review", "approve", &id]).await.assert_success();
    }
    poll_until("the neighbor has the note", SOON, async || {
        (there.count(&[json!({})]).await == 2).then_some(())
    })
    .await;
    RawClient::connect(&gateway.topic_url("town"))
        .await
        .assert_stored(&events::ids([&own, &remote]))
        .await;
    RawClient::connect(&gateway.topic_url("den"))
        .await
        .assert_stored(&events::ids([&private, &reply, &early]))
        .await;
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://page.example.org").await;
    assert_eq!(page.count(&[json!({})]).await, 3);
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    assert_eq!(town.count(&[json!({})]).await, 2);
}

#[tokio::test]
async fn a_dry_run_only_logs_and_counts() {
    let gateway =
        with_plugin("dry_run = true\napplies_to.directions = ['in', 'to-topics']").start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for (content, action) in [("hold this", "hold"), ("get x", "reject")] {
        let note = events::note(&Keys::generate(), content);
        client.publish_accepted(&note).await;
        gateway
            .log_line(SOON, |line| line.contains(&format!("dry run: would {action} {}", note.id)))
            .await;
    }
    let listed = gateway.command(&["plugin", "list"]).await;
    assert!(listed.stdout.contains("(dry run)"), "{listed:?}");
    // The plugin fails on it.
    client.publish_accepted(&events::note(&Keys::generate(), "flood")).await;
    assert_eq!(client.count(&[json!({})]).await, 3);
    assert_eq!(
        gateway.command(&["plugin", "show", "ask", "--json"]).await.json()["calls"]["hold"],
        2
    );
}

#[tokio::test]
async fn plugins_get_events_by_id_and_the_real_age_of_keys() {
    let gateway =
        with_plugin("limits.time_ms = 1000").set("plugins", "budget_ms", "2000").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (keys, before) = (Keys::generate(), events::now());
    client.authenticate(&keys, &gateway.url()).await;
    let backdated = events::event(&keys, 1, "old", &[&["t", "x"]], before - 999_999);
    client.publish_accepted(&backdated).await;
    let message = events::wrap_for(&keys);
    client.publish_accepted(&message).await;
    let mut ask = async |question: String| {
        let answer = poll_until("the query is answered in time", SOON, async || {
            Some(client.publish(&events::note(&keys, &question)).await.1)
                .filter(|text| !text.contains("cost"))
        });
        answer.await.replace("blocked: ", "")
    };
    let seen = ask(format!("seen {}", keys.public_key())).await;
    assert!((before..=events::now()).any(|at| seen == format!("Ok(Some({at}))")), "{seen}");
    assert_eq!(ask(format!("event {}", backdated.id)).await, r#"Ok(Some(("old", [["t", "x"]])))"#);
    assert_eq!(ask(format!("event {}", message.id)).await, "Ok(None)");
    for lookup in ["seen", "event"] {
        assert_eq!(ask(format!("{lookup} {}", "0".repeat(64))).await, "Ok(None)");
        assert_eq!(ask(format!("{lookup} x")).await, r#"Err("invalid")"#);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_that_retention_refuses_leaves_the_event_in_the_queue() {
    let mut gateway = with_plugin("").start().await;
    let old = events::event(&Keys::generate(), 1, "hold this", &[], events::now() - 7_200);
    let id = hold(&mut RawClient::connect(&gateway.topic_url("town")).await, &old).await;
    gateway.interrupt().await;
    gateway.configure(|builder| builder.table("[[retention]]\nmax_age_s = 3600"));
    let gateway = gateway.restart().await;

    let approval = gateway.command(&["review", "approve", &id]).await;
    assert!((approval.stdout + &approval.stderr).contains("too old"));
    assert_eq!(queue(&gateway).await, [id]);
}
