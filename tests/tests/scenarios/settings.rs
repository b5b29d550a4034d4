//! Tests `config set` and `plugin config`. The harness restores its configuration before each command.

use std::fs;

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::json;

use crate::GATEWAY;

#[tokio::test(flavor = "multi_thread")]
async fn config_set_says_when_a_value_takes_effect() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let offline = builder.command(&["config", "set", "relay.name", "new", "--json"]).await.json();
    assert_eq!(offline["running"], false);
    assert!(fs::read_to_string(builder.config_file()).unwrap().contains("name = \"new\""));

    let gateway = builder.argument("--admin").argument("127.0.0.1:0").start().await;
    for (key, value, expected) in [
        ("topics.join", "cats", json!([false, null])),
        ("relay.name", "new", json!([false, null])),
        ("relay.description", "new", json!([true, null])),
        ("admin.listen", "127.0.0.1:1", json!([false, "flag --admin"])),
    ] {
        let reply = gateway.command(&["config", "set", key, value, "--json"]).await.json();
        assert_eq!(json!([reply["needs_restart"], reply["overridden_by"]]), expected, "{key}");
    }
    let wrong = gateway.command(&["config", "set", "relay.max_filters", "many"]).await;
    wrong.assert_fails(2, &["relay.max_filters", "whole number"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn plugin_config_checks_values_and_takes_effect_at_once() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    gateway.command(&["plugin", "add", "blocklist"]).await.assert_success();
    let manifest =
        || fs::read_to_string(gateway.data_dir().join("plugins/blocklist/plugin.toml")).unwrap();
    let before = manifest();
    // The schema refuses the first two, and the plugin the last one.
    for wrong in ["wrods=a", "mute_lists_refresh_s=0", "patterns=("] {
        let result = gateway.command(&["plugin", "config", "blocklist", "words=a", wrong]).await;
        result.assert_fails(2, &["nothing was changed"]);
    }
    assert_eq!(manifest(), before);

    gateway.command(&["plugin", "config", "blocklist", "words+=casino"]).await.assert_success();
    assert_eq!(manifest(), before.replace("\nwords = []", "\nwords = [\"casino\"]"));
    let shown = gateway.command(&["plugin", "config", "blocklist", "--json"]).await.json();
    assert_eq!(shown["values"]["words"], json!(["casino"]));
    let spam = events::note(&Keys::generate(), "visit my casino");
    let (is_accepted, why) = RawClient::connect(&gateway.url()).await.publish(&spam).await;
    assert!(!is_accepted && why.starts_with("blocked:"), "{why}");
}
