//! Tests the way out of a damaged database, and restoring a backup for a second gateway.

use std::fs;

use nostr_gateway_tests::{Gateway, GatewayBuilder, events, http};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_database_is_reported_exported_and_repaired() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let keys = Keys::generate();
    let note = |n| events::note(&keys, &format!("note-{n}. {}", "x".repeat(1_000)));
    let (dir, path) = file(&lines(&Vec::from_iter((0..50).map(note))));
    let mut gateway = builder.clone().start().await;
    gateway.command(&["import", &path]).await.assert_success();
    gateway.interrupt().await;
    // Each event has a page of its own.
    let database = builder.data_dir().join("gateway.db");
    let mut bytes = fs::read(&database).unwrap();
    for page in bytes.chunks_mut(2_048) {
        if page.windows(8).any(|text| text == b"note-20.") {
            page.fill(0xa5);
        }
    }
    fs::write(&database, bytes).unwrap();

    let mut gateway = builder.clone().start().await;
    let exported = gateway.command(&["export"]).await;
    assert_eq!((exported.code, ids(&exported.stdout).len()), (Some(1), 49), "{}", exported.stderr);
    assert!(exported.stderr.contains("skipped up to 1 event"), "{}", exported.stderr);
    assert_eq!(http::get(&gateway.admin, "/health").await.status, 503);
    assert!(gateway.status().await["trouble"].as_str().unwrap().contains("repair"));
    let backup = dir.path().join("backup");
    let backup = ["backup", backup.to_str().unwrap()];
    gateway.command(&backup).await.assert_fails(1, &["damaged", "nostr-gateway repair"]);
    gateway.command(&["repair"]).await.assert_fails(1, &["stop it first"]);
    gateway.interrupt().await;
    let doctor = builder.command(&["doctor"]).await;
    assert!(doctor.code == Some(1) && doctor.stdout.contains("nostr-gateway repair"), "{doctor:?}");

    let repaired = builder.command(&["repair", "--json"]).await.json();
    assert_eq!((&repaired["events"], &repaired["lost_events"]), (&json!(49), &json!(1)));
    let endpoint = gateway.endpoint.clone();
    let gateway = builder.start().await;
    assert_eq!(gateway.endpoint, endpoint);
    gateway.command(&["import", &path]).await.assert_success();
    assert_eq!(ids(&gateway.command(&["export"]).await.stdout).len(), 50);
    gateway.command(&backup).await.assert_success();
    assert_eq!(http::get(&gateway.admin, "/health").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_wait_for_a_confirmation_if_a_repair_has_lost_the_unconfirmed_ones() {
    let [guest, admin, owner] = [(); 3].map(|()| Keys::generate().public_key().to_hex());
    let builder = GatewayBuilder::new(GATEWAY, "A")
        .set("relay", "admins", &format!("[{admin:?}]"))
        .set("relay", "url", "'ws://relay.example'")
        .open_access();
    let mut gateway = builder.clone().start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    gateway.command(&["topic", "allow", "den", &guest]).await.assert_success();
    gateway.command(&["owner", "add", &owner]).await.assert_success();
    gateway.interrupt().await;

    let file = builder.data_dir().join("gateway.db");
    let sql = "SELECT rootpage FROM sqlite_schema WHERE name = 'unconfirmed_access'";
    let database = rusqlite::Connection::open(&file).unwrap();
    let page: u32 = database.query_row(sql, [], |row| row.get(0)).unwrap();
    drop(database);
    let mut bytes = fs::read(&file).unwrap();
    bytes.chunks_mut(2_048).nth(page as usize - 1).unwrap().fill(0xa5);
    fs::write(&file, bytes).unwrap();

    let repaired = builder.command(&["repair"]).await;
    assert!(repaired.stdout.contains("wait for `access confirm`"), "{repaired:?}");
    let count = async |gateway: &Gateway| {
        let list = gateway.command(&["access", "list", "--json"]).await.json();
        list["rights"].as_array().unwrap().iter().filter(|it| it["state"] == "unconfirmed").count()
    };
    let mut gateway = builder.start().await;
    assert_eq!(count(&gateway).await, 3);

    gateway.command(&["access", "confirm"]).await.assert_success();
    gateway.interrupt().await;
    assert_eq!(count(&gateway.restart().await).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_with_damaged_marks_keeps_public_events_back_and_skips_private_ones() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let author = Keys::generate();
    for topic in ["town", "den"] {
        let notes = ["intact", "damaged"].map(|it| events::note(&author, &format!("{it} {topic}")));
        let (_dir, path) = file(&lines(&notes));
        gateway.command(&["import", &path, "--topic", topic]).await.assert_success();
        gateway.command(&["hide", &notes[1].id.to_hex()]).await.assert_success();
    }

    // Text that is not UTF-8 counts as damage. The event log stays readable.
    let database = rusqlite::Connection::open(gateway.data_dir().join("gateway.db")).unwrap();
    assert_eq!(database.execute("UPDATE hidden SET plugin = CAST(x'ff' AS TEXT)", []).unwrap(), 2);
    drop(database);

    let exported = gateway.command(&["export"]).await;
    assert_eq!(exported.code, Some(1), "{exported:?}");
    assert!(exported.stderr.contains("skipped up to 1 event"), "{exported:?}");

    let marks = exported.stdout.lines().map(|line| {
        let event: Value = serde_json::from_str(line).unwrap();
        let names = [r#"gateway_topics=["town"]"#, "gateway_kept_back=[{}]", "private"];
        let found = Vec::from_iter(names.into_iter().filter(|name| event.get(*name).is_some()));
        format!("{}: {}", event["content"].as_str().unwrap(), found.join(" "))
    });
    let mut marks = Vec::from_iter(marks);
    marks.sort();
    let expected = [
        r#"damaged town: gateway_topics=["town"] gateway_kept_back=[{}]"#,
        "intact den: private",
        r#"intact town: gateway_topics=["town"]"#,
    ];
    assert_eq!(marks, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_with_a_new_identity_leaves_the_private_topics() {
    let original = GatewayBuilder::new(GATEWAY, "A").start().await;
    original.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let (dir, path) = file(&lines(&[events::note(&Keys::generate(), "for members")]));
    original.command(&["import", &path, "--topic", "den"]).await.assert_success();
    let backup = dir.path().join("backup");
    let backup = backup.to_str().unwrap();
    original.command(&["backup", backup, "--with-key"]).await.assert_success();

    let builder = GatewayBuilder::new(GATEWAY, "B");
    let restored = builder.command(&["restore", backup, "--new-identity", "--json"]).await.json();
    assert_eq!((&restored["files"], &restored["left_topics"]), (&json!([]), &json!(["den"])));
    let second = builder.start().await;
    assert_ne!(second.endpoint, original.endpoint);
    let exported = second.command(&["export"]).await.stdout;
    assert!(exported.contains(r#""private":[{"#), "{exported}");
}
