//! Tests the removal of events by retention rules and by expiry, through the relay and in the database file.

use std::{process::Command, time::Duration};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::json;

use crate::GATEWAY;

/// Maintenance runs every few seconds.
const SOON: Duration = Duration::from_secs(60);

/// Prints the ids of all events in a store.
const IDS: &str = "import sqlite3, sys\n\
    for id, in sqlite3.connect(sys.argv[1]).execute('SELECT lower(hex(id)) FROM events'): print(id)";

#[tokio::test]
async fn retention_removes_old_events_and_rejects_them_later() {
    let gateway = GatewayBuilder::new(GATEWAY, "rules")
        .topics(&["cats"])
        .table("[[retention]]\nkinds = [7]\nmax_age_s = 3600")
        .table("[[retention]]\ntopic = \"cats\"\nmax_events = 3")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    let now = events::now();
    // Rules by age apply as soon as an event is received.
    client.publish_rejected(&events::event(&keys, 7, "+", &[], now - 4_000), "restricted").await;
    client.publish_accepted(&events::event(&keys, 7, "+", &[], now - 3_000)).await;
    client.publish_accepted(&events::event(&keys, 1, "old", &[], now - 4_000)).await;

    // A rule by number, for one topic.
    let mut cats = RawClient::connect(&gateway.topic_url("cats")).await;
    let notes: Vec<_> =
        (0..6).map(|n| events::event(&keys, 1, "cat", &[], now - 1_000 + n)).collect();
    for note in &notes {
        cats.publish_accepted(note).await;
    }
    gateway.wait_for_metric("nostr_gateway_evicted_total", 3, SOON).await;
    let newest: Vec<_> = notes[3..].iter().rev().map(|note| note.id.to_hex()).collect();
    assert_eq!(cats.stored_ids(&[json!({})]).await, newest);
    cats.publish_rejected(&notes[0], "restricted").await;
    assert_eq!(client.stored_ids(&[json!({"kinds": [1]})]).await.len(), 4);
}

/// NIP-40: expired events "SHOULD be deleted by relays", so they are removed from the database.
#[tokio::test]
#[ignore = "needs python3"]
async fn expired_events_are_removed_from_the_file() {
    let builder = GatewayBuilder::new(GATEWAY, "expiry");
    let file = builder.data_dir().join("gateway.db");
    let mut gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    client.authenticate(&keys, &gateway.url()).await;
    let soon = (events::now() + 5).to_string();
    let brief = events::event(&keys, 1, "brief", &[&["expiration", &soon]], events::now());
    let lasting = events::note(&keys, "lasting");
    for event in [&brief, &lasting] {
        client.publish_accepted(event).await;
    }
    gateway.wait_for_metric("nostr_gateway_evicted_total", 1, SOON).await;
    assert_eq!(client.stored_ids(&[json!({})]).await, [lasting.id.to_hex()]);
    // The relay never returns expired events, so only the file shows whether they are removed.
    gateway.interrupt().await;
    let read = Command::new("python3").arg("-c").arg(IDS).arg(&file).output().unwrap();
    assert!(read.status.success(), "{read:?}");
    assert_eq!(String::from_utf8(read.stdout).unwrap().trim(), lasting.id.to_hex());
}

#[tokio::test]
async fn a_dry_run_predicts_what_new_rules_then_remove() {
    const RULES: &str =
        r#"[{ kinds = [7], max_age_s = 3600 }, { topic = "cats", max_events = 3 }]"#;
    const DRY_RUN: [&str; 3] = ["retention", "--dry-run", "--json"];
    let builder = GatewayBuilder::new(GATEWAY, "dry run").topics(&["cats"]);
    let planned = builder.clone().env("NOSTR_GATEWAY_RETENTION", RULES);
    builder.command(&DRY_RUN).await.assert_fails(1, &["there is no database"]);
    let mut gateway = builder.start().await;
    gateway.command(&["retention"]).await.assert_fails(2, &["--dry-run"]);

    let (keys, owner, now) = (Keys::generate(), Keys::generate(), events::now());
    gateway.command(&["owner", "add", &owner.public_key().to_hex()]).await.assert_success();
    let notes: Vec<_> = (0..5).map(|n| events::event(&keys, 1, "", &[], now - 900 + n)).collect();
    // Both rules cover the reaction.
    let reaction = events::event(&keys, 7, "+", &[], now - 5_000);
    let spared = events::event(&owner, 7, "+", &[], now - 6_000);
    let mut cats = RawClient::connect(&gateway.topic_url("cats")).await;
    for event in notes.iter().chain([&reaction, &spared]) {
        cats.publish_accepted(event).await;
    }
    assert_eq!(gateway.command(&DRY_RUN).await.json()["removed"]["events"], 0);

    let running = planned.command(&DRY_RUN).await.json();
    let size = |event| events::json(event).len();
    let of_notes = json!({
        "events": 2, "bytes": size(&notes[0]) * 2, "oldest": now - 900, "newest": now - 899
    });
    assert_eq!(running["causes"][1]["kinds"]["7"]["bytes"], size(&reaction), "{running}");
    assert_eq!(running["causes"][2]["kinds"], json!({ "1": of_notes }));
    assert_eq!(
        (&running["removed"]["events"], &running["stored"]["events"]),
        (&json!(3), &json!(7))
    );
    let text = planned.command(&DRY_RUN[..2]).await.stdout;
    assert!(
        text.contains(r#"retention[1] (topic "cats", beyond the newest 3): 2 events"#),
        "{text}"
    );

    // The events are only in the write-ahead log now.
    gateway.sigkill().await;
    let stopped = planned.command(&DRY_RUN).await.json();
    assert_eq!((&stopped["causes"], &stopped["stored"]), (&running["causes"], &running["stored"]));

    let gateway = planned.start().await;
    gateway.wait_for_metric("nostr_gateway_evicted_total", 3, SOON).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut left = client.stored_ids(&[json!({})]).await;
    left.sort();
    assert_eq!(left, events::ids(notes[2..].iter().chain([&spared])));
    assert_eq!(gateway.command(&DRY_RUN).await.json()["removed"]["events"], 0);
}

#[tokio::test]
async fn a_dry_run_warns_of_a_budget_below_the_stored_messages() {
    let builder = GatewayBuilder::new(GATEWAY, "budget");
    let (gateway, owner) = (builder.clone().start().await, Keys::generate());
    gateway.add_owner(&owner).await;
    let to_owner = ["p", &owner.public_key().to_hex()];
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    for _ in 0..3 {
        let wrap = events::event(&Keys::generate(), 1_059, "", &[&to_owner], events::now());
        page.publish_accepted(&wrap).await;
    }

    let warning = "budget.messages_bytes, the next start evicts about 3 of 3 private messages";
    for (max_bytes, warns) in [("1", true), ("1000000", false), ("0", false)] {
        let planned = builder.clone().set("budget", "messages_bytes", max_bytes);
        let result = planned.command(&["retention", "--dry-run", "--json"]).await;
        assert_eq!(result.json()["stored"]["events"], 3);
        for words in ["warning: ", warning] {
            assert_eq!(result.stderr.contains(words), warns, "{max_bytes}: {result:?}");
        }
    }
}
