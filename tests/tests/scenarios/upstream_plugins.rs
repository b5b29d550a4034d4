//! Tests streams with their own plugins: only these check their events, and the stream waits for them.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);

async fn holds(url: &str, event: &Event) -> bool {
    let mut client = RawClient::connect(url).await;
    let ids = [event.id.to_hex()];
    !client.stored_ids(&[json!({"ids": ids, "limit": 1})]).await.is_empty()
}

async fn wait_until_held(url: &str, event: &Event) {
    poll_until("the event is there", SOON, async || holds(url, event).await.then_some(())).await;
}

async fn waits_for_plugin(gateway: &Gateway) -> String {
    let is_waiting = |stream: &serde_json::Value| stream["state"] == "waiting";
    let stream = gateway.wait_for_stream("s", "waiting", SOON, is_waiting).await;
    stream["reason"].as_str().unwrap().to_owned()
}

/// Without the plugin the stream transfers nothing; with it, accepted events pass.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_waits_for_its_plugins_and_uses_no_others() {
    let keys = Keys::generate();
    let note = |text: &str| events::note(&keys, text);
    let (good, spam, other) = (note("good"), note("spam"), note("other"));
    let relay = ReferenceRelay::start(&[good.clone(), spam.clone(), other.clone()]).await;
    let url = relay.url();
    // The blocklist checks all other events. It rejects the word "other".
    let builder = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .blocklist(&[], &["other"])
        .set("plugins", "budget_ms", "5000")
        .table(&format!(
            "[[upstream]]\nname = \"s\"\nurls = [{url:?}]\ndirection = \"both\"\n\
             topics = [\"town\"]\nplugins = [\"words\", \"outward\"]\n"
        ));
    let gateway = builder.clone().start().await;
    let reason = waits_for_plugin(&gateway).await;
    assert!(reason.contains("\"words\"") && reason.contains("missing or disabled"), "{reason}");
    gateway.log_line(SOON, |line| line.contains("\"words\"") && line.contains("ERROR")).await;
    let ours = note("ours");
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    client.publish_accepted(&ours).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!holds(&gateway.url(), &good).await && !holds(&url, &ours).await);

    // Copies of the blocklist with other ids and words: one for incoming events, one for outgoing ones.
    let blocklist = builder.plugin_folder("blocklist");
    for (id, word, direction) in [("words", "spam", "in"), ("outward", "ours alone", "to-upstream")]
    {
        let folder = builder.plugin_folder(id);
        for file in std::fs::read_dir(&blocklist).unwrap().map(|file| file.unwrap().path()) {
            if file.file_name().unwrap() != "plugin.toml" {
                std::fs::copy(&file, folder.join(file.file_name().unwrap())).unwrap();
            }
        }
        let lines = [
            ("id = \"blocklist\"", format!("id = {id:?}")),
            ("words = [\"other\"]", format!("words = [{word:?}]")),
            ("directions = [\"in\"]", format!("directions = [{direction:?}]")),
        ];
        let mut manifest = std::fs::read_to_string(blocklist.join("plugin.toml")).unwrap();
        for (before, now) in lines {
            assert!(manifest.contains(before), "{before}: {manifest}");
            manifest = manifest.replace(before, &now);
        }
        std::fs::write(folder.join("plugin.toml"), manifest).unwrap();
    }

    wait_until_held(&gateway.url(), &good).await;
    wait_until_held(&gateway.url(), &other).await;
    // The stream sends events stored from now on.
    let next = note("next");
    client.publish_accepted(&next).await;
    wait_until_held(&url, &next).await;
    assert!(!holds(&url, &ours).await);
    assert!(!holds(&gateway.url(), &spam).await, "the stream's plugin must reject it");
    // Outgoing events: a client may publish this one here, but it is not sent.
    let kept = note("ours alone");
    client.publish_accepted(&kept).await;
    let last = note("last");
    client.publish_accepted(&last).await;
    wait_until_held(&url, &last).await;
    let judged = |stream: &serde_json::Value| stream["relays"][0]["up"]["refused"]["plugin"] == 1;
    gateway.wait_for_stream("s", "the plugin rejected one event", SOON, judged).await;
    assert!(!holds(&url, &kept).await);
    poll_until("the rejected event is shown after it was saved", SOON, async || {
        let shown = gateway.command(&["upstream", "show", "s", "--json"]).await.json();
        let mut dropped = shown["dropped"].as_array().unwrap().iter();
        dropped.any(|event| event["id"] == kept.id.to_hex()).then_some(())
    })
    .await;
    // The blocklist still checks all other events.
    assert!(!client.publish(&note("other, by a client")).await.0);

    // When its plugin is disabled, the stream stops again.
    gateway.command(&["plugin", "disable", "words"]).await.assert_success();
    waits_for_plugin(&gateway).await;
    let late = note("late");
    RawClient::connect(&url).await.publish_accepted(&late).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!holds(&gateway.url(), &late).await);
    gateway.command(&["plugin", "enable", "words"]).await.assert_success();
    wait_until_held(&gateway.url(), &late).await;
}
