//! Tests that files keep the topics and budgets of events.

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::common::{sharing, tools_export::file};

/// Has the public topics `town`, which is the default, and `club`, and the private topic `den`.
fn builder() -> GatewayBuilder {
    sharing::builder("A")
        .set("topics", "join", "['town', 'club']")
        .table("[[private_topic]]\nname = 'den'")
}

/// A stranger's note for each object of marks. Its content is its index.
fn marked(marks: &[Value]) -> Vec<String> {
    let lines = marks.iter().enumerate().map(|(index, marks)| {
        let note = events::note(&Keys::generate(), &index.to_string());
        let mut line: Value = serde_json::from_str(&events::json(&note)).unwrap();
        line.as_object_mut().unwrap().extend(marks.as_object().unwrap().clone());
        line.to_string()
    });
    lines.collect()
}

fn topics(topics: Value) -> Value {
    let mark = format!("gateway_topics={topics}");
    json!({ mark: null })
}

fn den() -> Value {
    json!({ "topic": "den", "admin": null })
}

/// The value of a mark of each exported event, in the order of [`marked`].
async fn exported(gateway: &GatewayBuilder, field: &str) -> Value {
    let text = gateway.command(&["export"]).await.stdout;
    let mut all: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    all.sort_by_key(|event| event["content"].to_string());
    let value = |event: &Value| {
        let mut keys = event.as_object().unwrap().keys();
        let text =
            keys.find_map(|key| key.strip_prefix(field)?.strip_prefix('=')).unwrap_or("null");
        serde_json::from_str::<Value>(text).unwrap_or_else(|_| json!(text))
    };
    all.iter().map(value).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn public_events_return_to_their_joined_topics() {
    let (_dir, path) = file(&marked(&[
        topics(json!(["club"])),
        topics(json!(["club", den(), "left"])),
        topics(json!([den()])),
        topics(json!([])),
        topics(json!(["left"])),
        topics(json!(["den"])),
        topics(json!([{ "topic": "town" }, { "topic": "den", "admin": "00" }])),
        json!({ "topics": ["club"] }),
    ]));
    for is_running in [false, true] {
        let gateway = builder();
        let _running = if is_running { Some(gateway.clone().start().await) } else { None };
        let imported = gateway.command(&["import", &path, "--json"]).await.json();
        let names = json!({ "den": 2, "left": 2, "town": 1 });
        assert_eq!(imported["not_joined"], json!({ "events": 4, "topics": names }));
        let expected = json!([["club"], ["club", den()], [den()], [], [], [], [], ["town"]]);
        assert_eq!(exported(&gateway, "gateway_topics").await, expected);
        let of_club = gateway.command(&["export", "--topic", "club"]).await.stdout;
        assert!(of_club.contains("club") && !of_club.contains("den"), "{of_club}");
    }
}

#[tokio::test]
async fn flags_replace_public_topics_and_malformed_marks() {
    let marks = [json!(["club", den()]), json!("club"), json!([7]), json!(["a\nb"])];
    let (_dir, path) = file(&marked(&marks.map(topics)));
    let refused = builder().command(&["import", &path]).await.stdout;
    assert!(refused.contains("3 refused") && refused.contains("not a list"), "{refused}");
    for (flag, expected) in [
        ("--no-topics", json!([[den()], [], [], []])),
        ("--topic=town", json!([[den(), "town"], ["town"], ["town"], ["town"]])),
    ] {
        let gateway = builder();
        gateway.command(&["import", &path, flag]).await.assert_success();
        assert_eq!(exported(&gateway, "gateway_topics").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_version_is_imported_beside_a_newer_private_one() {
    let source = builder().start().await;
    let author = Keys::generate();
    let article = |age| events::event(&author, 30_023, "", &[&["d", "plan"]], events::now() - age);
    let (public, private) = (article(100), article(0));
    for (topic, version) in [("town", &public), ("den", &private)] {
        RawClient::connect(&source.topic_url(topic)).await.publish_accepted(version).await;
    }
    let (_dir, all) = file(&[source.command(&["export"]).await.stdout]);
    let (_dir, of_den) = file(&[source.command(&["export", "--topic", "den"]).await.stdout]);

    for (flags, topic) in [(&[][..], "town"), (&["--topic=club"], "club")] {
        let gateway = builder();
        gateway.command(&["import", &of_den]).await.assert_success();
        gateway.command(&[&["import", &all], flags].concat()).await.assert_success();

        for (topic, version) in [(topic, &public), ("den", &private)] {
            let text = gateway.command(&["export", "--topic", topic]).await.stdout;
            let has_only_it = text.lines().count() == 1 && text.contains(&version.id.to_hex());
            assert!(has_only_it, "{topic} with {flags:?}: {text}");
        }
    }
}

#[tokio::test]
async fn the_budget_flag_charges_only_new_events() {
    let lines = marked(&[
        json!({ "gateway_topics=[\"club\"]": null, "gateway_budget=strangers": null }),
        json!({ "gateway_topics=[\"club\"]": null, "gateway_budget=strangers": null }),
        topics(json!(["club"])),
        json!({}),
        json!({ "local": true, "gateway_budget=clients": null }),
        json!({ "local": true }),
        json!({ "private": [den()] }),
    ]);
    let gateway = builder();
    let (_dir, first) = file(&lines[..1]);
    gateway.command(&["import", &first]).await.assert_success();
    let without_pools = lines.iter().map(|line| line.replace("gateway_budget", "other")).collect();
    for lines in [lines, without_pools] {
        let (_dir, path) = file(&lines);
        gateway.command(&["import", &path, "--budget"]).await.assert_success();
        let expected = json!([null, "strangers", null, "strangers", "clients", null, null]);
        assert_eq!(exported(&gateway, "gateway_budget").await, expected);
    }
}
