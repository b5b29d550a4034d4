//! Tests that a request to delete keeps its audience when it returns without its target, which it names only by id.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient,
    events::{self, event, now},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    common::{sharing, tools_export::file},
    private_people::run,
    sharing::in_topic,
};

/// What a request deletes, and whether a web page, a local program and its author can read it.
type Readers = (&'static str, [bool; 3]);

const READERS: [Readers; 4] = [
    ("a draft", [false, true, true]),
    ("a direct message", [false, false, true]),
    ("a message of a group", [true, true, true]),
    ("a direct message, by a protected request", [false, false, true]),
];

fn storing_protected() -> GatewayBuilder {
    sharing::builder("A").set("relay", "store_protected", "true")
}

/// Publishes and deletes the targets of [`READERS`]. Returns the requests.
async fn delete_each(gateway: &Gateway, author: &Keys) -> Vec<Event> {
    let recipient = Keys::generate().public_key().to_hex();
    let targets = [
        event(author, 31_234, "", &[&["d", "draft"]], now()),
        event(author, 4, "secret", &[&["p", &recipient]], now()),
        event(author, 9, "hello", &[&["h", "elsewhere"]], now()),
        event(author, 4, "protected", &[&["p", &recipient]], now()),
    ];

    let mut client = RawClient::connect_as(&gateway.url(), &[author]).await;
    let mut requests = Vec::new();
    for target in targets {
        let further: &[&str] =
            if target.content == "protected" { &["-"] } else { &["alt", "gone"] };
        let request = event(author, 5, "", &[&["e", &target.id.to_hex()], further], now());
        client.publish_accepted(&target).await;
        client.publish_accepted(&request).await;
        requests.push(request);
    }
    requests
}

async fn assert_audiences(gateway: &Gateway, author: &Keys, requests: &[Event], when: &str) {
    let url = gateway.url();
    let clients = [
        RawClient::connect_from_page(&url, "https://site.example").await,
        RawClient::connect(&url).await,
        RawClient::connect_as(&url, &[author]).await,
    ];
    let mut found = Vec::new();
    for mut client in clients {
        found.push(client.stored_ids(&[json!({ "kinds": [5] })]).await);
    }

    let readers = READERS.iter().zip(requests).map(|((target, _), request)| {
        (*target, [0, 1, 2].map(|client| found[client].contains(&request.id.to_hex())))
    });
    assert_eq!(Vec::from_iter(readers), READERS, "{when}");
    assert_eq!(in_topic(gateway, "town").await.len(), 0, "{when}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_does_not_widen_the_audience_of_a_request_to_delete() {
    let (source, author) = (storing_protected().start().await, Keys::generate());
    let requests = delete_each(&source, &author).await;
    assert_audiences(&source, &author, &requests, "before the export").await;

    let exported = run(&source, "export").await;
    let (_dir, path) = file(&Vec::from_iter(exported.lines().map(str::to_owned)));
    for flags in ["", " --topic town", " --no-topics", " --budget"] {
        let gateway = sharing::builder("B").start().await;
        let line = format!("import {path}{flags}");
        run(&gateway, &line).await;
        assert_audiences(&gateway, &author, &requests, &line).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_narrows_a_request_that_was_stored_without_its_target() {
    let (source, author) = (storing_protected().start().await, Keys::generate());
    let request = delete_each(&source, &author).await.remove(1);
    let exported = run(&source, "export").await;
    let (_dir, marked) = file(&Vec::from_iter(exported.lines().map(str::to_owned)));

    for (mark, value) in [("local", json!(true)), ("private", json!([]))] {
        let gateway = sharing::builder("B").start().await;
        let mut line = events::value(&request);
        line[mark] = value;
        let (_dir, earlier) = file(&[line.to_string()]);

        let mut client = RawClient::connect(&gateway.url()).await;
        let filter = [json!({ "ids": [request.id], "kinds": [5] })];
        for (path, found) in [(&earlier, 1), (&marked, 0)] {
            run(&gateway, &format!("import {path}")).await;
            assert_eq!(client.stored_ids(&filter).await.len(), found, "{mark}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_widen_the_audience_of_a_later_request_to_delete() {
    let (mut gateway, author) = (storing_protected().start().await, Keys::generate());
    let backup = gateway.config_file().with_file_name("backup").display().to_string();
    run(&gateway, &format!("backup {backup}")).await;
    let requests = delete_each(&gateway, &author).await;

    gateway.interrupt().await;
    run(&gateway, &format!("restore {backup} --force")).await;
    assert_audiences(&gateway.restart().await, &author, &requests, "after the restore").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mark_of_a_request_is_refused_with_another_value_or_kind() {
    let lines = [(5, "everyone"), (1, "parties")].map(|(kind, value)| {
        let target = ["e", &"1".repeat(64)];
        let mut line = events::value(&event(&Keys::generate(), kind, "", &[&target], now()));
        line[format!("gateway_audience={value}")] = Value::Null;
        line.to_string()
    });
    let (_dir, path) = file(&lines);

    let result = sharing::builder("A").command(&["import", &path, "--json"]).await;
    let reply: Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!([&reply["added"], &reply["refused"]], [0, 2], "{reply}");
}
