//! Tests `upstream add` and `upstream remove`. The harness restores its configuration before each command.

use std::{fs, time::Duration};

use nostr_gateway_tests::{
    GatewayBuilder, RawClient, ReferenceRelay, assert_events::assert_has_exactly, events, free_port,
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::GATEWAY;

#[tokio::test(flavor = "multi_thread")]
async fn an_added_stream_runs_at_once_in_a_new_topic() {
    let notes = [events::note(&Keys::generate(), "from the relay")];
    let relay = ReferenceRelay::start(&notes).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").table("# mine\n").start().await;
    let add = [
        "upstream",
        "add",
        &relay.url(),
        "--topic",
        "town",
        "--name",
        "new",
        "--history",
        "30d",
        "--context",
        "--json",
    ];
    let added = gateway.command(&add).await.json();
    assert_eq!(
        json!([added["running"], added["joined"], added["relay"]["has_events"], added["warnings"]]),
        json!([true, ["town"], true, []])
    );
    assert_eq!(gateway.stream("new").await["name"], "new");
    assert_has_exactly("the topic", &gateway.topic_url("town"), &notes, Duration::from_secs(60))
        .await;
    assert!(fs::read_to_string(gateway.config_file()).unwrap().contains("# mine\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_with_follow_finds_its_lists_at_the_relay() {
    let relay = ReferenceRelay::start(&[]).await;
    let (builder, key) =
        (GatewayBuilder::new(GATEWAY, "A"), Keys::generate().public_key().to_hex());
    builder.command(&["upstream", "add", &relay.url(), "--follow", &key]).await.assert_success();
    let file = fs::read_to_string(builder.config_file()).unwrap();
    for wanted in ["follow = [\"npub1", "discover = [\"ws://", "fallback = [\"ws://"] {
        assert!(file.contains(wanted), "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_stream_stops_at_once() {
    let notes = [events::note(&Keys::generate(), "from the relay")];
    let relay = ReferenceRelay::start(&notes).await;
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let gateway = builder.upstream("old", &relay.url(), "town").start().await;
    let town = gateway.topic_url("town");
    assert_has_exactly("the topic", &town, &notes, Duration::from_secs(60)).await;
    gateway.command(&["upstream", "remove", "other"]).await.assert_fails(1, &["other"]);
    gateway.command(&["upstream", "remove", "old"]).await.assert_success();
    assert!(gateway.stream("old").await.is_null());
    assert!(!fs::read_to_string(gateway.config_file()).unwrap().contains("[[upstream]]"));
    assert_has_exactly("the topic without its stream", &town, &notes, Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_added_again_says_what_it_inherits() {
    let relay = ReferenceRelay::start(&[]).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let url = relay.url();
    let warnings_of_new = async |name: &str, direction: &str| {
        let add = ["upstream", "add", &url, "--name", name, "--direction", direction, "--json"];
        gateway.command_after_edit(&add).await.json()["warnings"].to_string()
    };
    assert_eq!(warnings_of_new("bridge", "up").await, "[]");
    let sent = [events::note(&Keys::generate(), "sent")];
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&sent[0]).await;
    assert_has_exactly("the relay", &url, &sent, Duration::from_secs(60)).await;
    for change in ["pause", "remove"] {
        gateway.command_after_edit(&["upstream", change, "bridge"]).await.assert_success();
    }

    assert!(!warnings_of_new("other", "both").await.contains("earlier stream"));
    let warnings = warnings_of_new("bridge", "up").await;
    assert!(warnings.contains("upstream resume bridge"), "{warnings}");
    assert!(warnings.contains("also sends what was written since"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_fetches_a_mute_list_that_retention_spares() {
    let moderator = Keys::generate();
    let mutes = [events::event(&moderator, 10_000, "", &[], events::now() - 60 * 86_400)];
    let relay = ReferenceRelay::start(&mutes).await;
    let key = moderator.public_key().to_hex();
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .topics(&["town"])
        .set("access", "pubkeys", &format!("[{key:?}]"))
        .table("[[retention]]\nmax_age_s = 2592000")
        .start()
        .await;
    let filter = json!({"authors": [key], "kinds": [5, 1_984, 10_000]}).to_string();
    let add = ["upstream", "add", &relay.url(), "--topic", "town", "--filter", &filter];
    gateway.command(&add).await.assert_success();
    assert_has_exactly("the topic", &gateway.topic_url("town"), &mutes, Duration::from_secs(60))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_relay_needs_force_and_a_missing_topic_is_reported() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let url = format!("ws://127.0.0.1:{}", free_port());
    let is_saved = || fs::read_to_string(builder.config_file()).unwrap().contains(&url);
    builder
        .command(&["upstream", "add", &url])
        .await
        .assert_fails(1, &["cannot connect", "--force"]);
    assert!(!is_saved());
    let forced = builder.command(&["upstream", "add", &url, "--force"]).await;
    forced.assert_success();
    assert!(forced.stderr.contains("enter no topic"), "{forced:?}");
    assert!(forced.stdout.contains("at the next start") && is_saved(), "{forced:?}");
}
