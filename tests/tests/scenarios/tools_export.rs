//! Tests `import` and `export` with a running gateway.

use std::collections::HashSet;

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, gateway, ids, lines},
    management::call,
};

#[tokio::test(flavor = "multi_thread")]
async fn export_and_import_keep_the_order() {
    let (a, b) = (gateway("A").await, gateway("B").await);
    let all = events::assortment(400);
    let (_dir, path) = file(&lines(&all));
    let imported = a.command(&["import", &path, "--topic", "town", "--json"]).await;
    let counts: Value = serde_json::from_str(&imported.stdout).unwrap();
    assert_eq!((&counts["lines"], &counts["known"]), (&json!(400), &json!(0)), "{counts}");
    let again = a.command(&["import", &path, "--topic", "town", "--json"]).await;
    let again: Value = serde_json::from_str(&again.stdout).unwrap();
    assert_eq!(again["added"], 0, "{again}");

    // The events are in the topic.
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    assert!(client.count(&[json!({})]).await > 100);

    let exported = a.command(&["export"]).await;
    exported.assert_success();
    let order = ids(&exported.stdout);
    assert!(order.len() > 100 && order.iter().collect::<HashSet<_>>().len() == order.len());
    let written: Vec<String> = exported.stdout.lines().map(str::to_owned).collect();
    let known: HashSet<String> = lines(&all).into_iter().collect();
    let unmarked = |line: &str| line.replace(r#","gateway_topics=[\"town\"]":null"#, "");
    assert!(written.iter().all(|line| known.contains(&unmarked(line))), "the JSON was changed");
    let (_dir, path) = file(&written);
    let imported = b.command(&["import", &path, "--no-topics", "--json"]).await.json();
    assert_eq!(imported["added"], order.len() as u64, "{imported}");
    assert_eq!(ids(&b.command(&["export"]).await.stdout).len(), order.len());
    let mut client = RawClient::connect(&b.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 0, "--no-topics");

    let notes = a.command(&["export", "--filter", r#"{"kinds":[1]}"#]).await;
    let notes = ids(&notes.stdout);
    assert!(!notes.is_empty() && notes.len() < order.len());
    let of_topic = a.command(&["export", "--topic", "town"]).await;
    assert_eq!(ids(&of_topic.stdout), order, "all events are in the topic");
    a.command(&["export", "--topic", "elsewhere"]).await.assert_fails(1, &["elsewhere"]);
    let of_topic = b.command(&["export", "--topic", "town"]).await;
    of_topic.assert_fails(1, &["no stored event was ever in the topic"]);
    let positions: Vec<_> =
        notes.iter().map(|id| order.iter().position(|other| other == id).unwrap()).collect();
    assert!(positions.is_sorted(), "the order of arrival must be kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_does_not_restore_deleted_events() {
    let admin = Keys::generate();
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .set("relay", "admins", &format!("[{:?}]", admin.public_key().to_hex()))
        .start()
        .await;
    let [alice, bob, eve] = [(); 3].map(|()| Keys::generate());
    let mut client = RawClient::connect(&gateway.url()).await;
    let now = events::now();
    let note = events::note(&alice, "regretted");
    let unseen = events::note(&alice, "not seen yet");
    let old = events::event(&alice, 30_023, "old", &[&["d", "a"]], now - 20);
    let address = format!("30023:{}:a", alice.public_key().to_hex());
    client.publish_accepted(&note).await;
    let (note_id, unseen_id) = (note.id.to_hex(), unseen.id.to_hex());
    let tags: [&[&str]; 3] = [&["e", &note_id], &["e", &unseen_id], &["a", &address]];
    client.publish_accepted(&events::event(&alice, 5, "", &tags, now)).await;
    let vanish = events::event(&bob, 62, "", &[&["relay", &gateway.url()]], now);
    client.publish_accepted(&vanish).await;
    let of_bob = events::event(&bob, 1, "from another time", &[], now - 50);
    call(&gateway, &admin, "banpubkey", json!([eve.public_key().to_hex(), "spam"])).await;
    let of_eve = events::note(&eve, "spam");
    let kept = events::note(&alice, "kept");
    let forged = events::json(&kept).replace("kept", "told");
    let late = events::event(&eve, 62, "", &[&["relay", &gateway.url()]], now);

    let mut all = lines(&[note, unseen, old, of_bob, of_eve, late, kept.clone()]);
    all.push(forged);
    all.extend(["{}".to_owned(), "no event".to_owned(), String::new()]);
    let (_dir, path) = file(&all);
    let imported = gateway.command(&["import", &path]).await;
    assert_eq!(imported.code, Some(1), "{imported:?}");
    // The request to vanish is stored too.
    assert!(imported.stdout.starts_with("2 new, 0 known, 8 refused\n"), "{imported:?}");
    assert!(imported.stdout.contains("events.jsonl:"), "{imported:?}");
    let stored = client.stored_ids(&[json!({"kinds": [1, 30_023]})]).await;
    assert_eq!(stored, [kept.id.to_hex()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_commands_explain_the_problem() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let (_dir, path) = file(&lines(&[events::note(&Keys::generate(), "x")]));
    for command in [vec!["export"], vec!["scan", "{}"], vec!["delete", "{}"], vec!["backup", "x"]] {
        builder.command(&command).await.assert_fails(1, &["no gateway is running", "--data-dir"]);
    }
    assert!(!builder.data_dir().join("gateway.db").exists(), "a command created a database");
    let gateway = builder.start().await;
    gateway.command(&["import", "/nowhere/x.jsonl"]).await.assert_fails(2, &["/nowhere/x.jsonl"]);
    gateway
        .command(&["import", &path, "--topic", "elsewhere"])
        .await
        .assert_fails(1, &["elsewhere"]);
    gateway.command(&["export", "--filter", "{"]).await.assert_fails(2, &["filter"]);
    let limited = gateway.command(&["export", "--filter", r#"{"limit":1}"#]).await;
    limited.assert_fails(2, &["limit"]);
    gateway.command(&["import", &path, "--topic", "town"]).await.assert_success();
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 1);
}
