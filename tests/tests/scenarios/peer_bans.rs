//! Tests `ban`, `unban`, `delete` and `where` with peers.

use nostr_gateway_tests::{Gateway, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    common::sync::{SOON, held, notes, publish},
    sync::builder,
};

async fn run(gateway: &Gateway, arguments: &[&str]) -> Value {
    gateway.command(&[arguments, &["--json"]].concat()).await.json()
}

async fn wait_for_events(gateway: &Gateway, count: usize) {
    poll_until("the events arrive", SOON, async || {
        (held(gateway).await.len() == count).then_some(())
    })
    .await;
}

async fn is_alone(gateway: &Gateway) -> bool {
    gateway.topic_status("town").await["neighbors"] == json!([])
}

/// Publishes notes of a new author.
async fn publish_notes(gateway: &Gateway, count: usize) -> Vec<Event> {
    let events = notes(&Keys::generate(), count, "note");
    publish(gateway, &events).await;
    events
}

#[tokio::test(flavor = "multi_thread")]
async fn a_banned_peer_stays_disconnected_until_it_is_unbanned() {
    let b = builder("B", &[]).await.start().await;
    let mut a = builder("A", &[&b]).await.start().await;
    let (own_id, id) = (a.endpoint.to_string(), b.endpoint.to_string());
    publish_notes(&b, 3).await;
    wait_for_events(&a, 3).await;

    a.command(&["ban", &own_id]).await.assert_fails(1, &["own endpoint id"]);
    let banned = run(&a, &["ban", &id, "--reason", "flood"]).await;
    assert!(banned["peer"] == id && banned["disconnected"].as_u64() > Some(0), "{banned}");
    poll_until("both are alone", SOON, async || {
        (is_alone(&a).await && is_alone(&b).await).then_some(())
    })
    .await;
    publish_notes(&b, 2).await;
    let text = a.command(&["ban", "--peer", &id]).await.stdout;
    assert!(text.starts_with("peer ") && text.contains(&format!("delete --peer {id}")), "{text}");
    a.command(&["allow", "--peer", &id]).await.assert_fails(2, &["unban"]);

    // Without a running gateway. A key with the same digits is another target.
    a.interrupt().await;
    assert_eq!(run(&a, &["ban", "--key", &id]).await["key"], id);
    a.command(&["unban", &id]).await.assert_fails(2, &["--key", "--peer"]);
    run(&a, &["unban", "--key", &id]).await;
    let rules = run(&a, &["banned"]).await;
    assert_eq!(rules["banned_peers"], json!([{ "peer": id, "reason": "" }]));
    assert_eq!(rules["banned"], json!([]));

    let a = a.restart().await;
    poll_until("joining the configured peer fails", SOON, async || {
        (a.topic_status("town").await["steps"]["configured"]["ok"] == false).then_some(())
    })
    .await;
    assert!(is_alone(&a).await);
    assert_eq!(held(&a).await.len(), 3);
    assert_eq!(run(&a, &["unban", &id]).await, json!({ "peer": id, "already": false }));
    wait_for_events(&a, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_selects_by_the_delivering_peer() {
    let b = builder("B", &[]).await.start().await;
    let mut a = builder("A", &[&b]).await.start().await;
    let id = b.endpoint.to_string();
    let (delivered, own) = (publish_notes(&b, 150).await, publish_notes(&a, 1).await);
    wait_for_events(&a, 151).await;
    assert_eq!(run(&a, &["where", &delivered[0].id.to_hex()]).await["peer"], id);
    assert_eq!(run(&a, &["where", &own[0].id.to_hex()]).await["peer"], Value::Null);

    let counted = run(&a, &["delete", "--peer", &id, "--topic", "town", "--dry-run"]).await;
    assert_eq!(counted, json!({ "matches": 150, "deleted": 0 }));
    a.command(&["delete", "--peer", &id]).await.assert_fails(2, &["--yes"]);
    a.command(&["delete", "--peer", "bob", "--yes"]).await.assert_fails(2, &["not a peer"]);
    assert_eq!(
        run(&a, &["delete", r#"{"kinds":[7]}"#, "--peer", &id, "--yes"]).await["deleted"],
        0
    );
    assert_eq!(run(&a, &["delete", r#"{"limit":1}"#, "--peer", &id, "--yes"]).await["deleted"], 1);
    assert!(!held(&a).await.contains(&delivered[149].id.to_hex()));

    a.interrupt().await;
    assert_eq!(run(&a, &["delete", "--peer", &id, "--yes"]).await["deleted"], 149);
    assert_eq!(run(&a, &["scan", "{}", "--count"]).await["count"], 1);
}
