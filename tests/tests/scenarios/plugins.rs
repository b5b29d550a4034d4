//! Tests the life cycle of plugins in the running gateway: installation, updates, failures and removal.

use std::{
    fs,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{Gateway, RawClient, events, http, plugins::replace, poll_until, report};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::common::plugins::{SOON, builder, compiled, fixture, manifest, shipped};

async fn answer(client: &mut RawClient, content: &str) -> (bool, String) {
    client.publish(&events::note(&Keys::generate(), content)).await
}

/// A plugin as `plugin list` shows it.
async fn listed(gateway: &Gateway, id: &str) -> Value {
    let list = gateway.command(&["plugin", "list", "--json"]).await.json();
    assert_eq!(list["running"], true, "{list}");
    let mut plugins = list["plugins"].as_array().unwrap().iter();
    plugins.find(|plugin| plugin["id"] == id).cloned().unwrap_or(Value::Null)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_new_version_leaves_the_old_one_running() {
    let builder = builder("A");
    let folder = builder.plugin_folder("a");
    fixture(folder.parent().unwrap(), "a", "[config]\nsay = \"old\"\n");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(answer(&mut client, "say").await.1, "blocked: old");

    replace(&folder.join("fixtures.wasm"), b"nonsense");
    poll_until("the list says why", SOON, async || {
        let update = listed(&gateway, "a").await["update"].as_str()?.to_owned();
        update.starts_with("fixtures.wasm: it does not compile as a component").then_some(())
    })
    .await;
    assert_eq!(answer(&mut client, "say").await.1, "blocked: old");
    gateway
        .log_line(SOON, |line| line.contains("the previous one keeps running: fixtures.wasm"))
        .await;
    let refused = r#"nostr_gateway_plugin_swaps_total{plugin="a",result="refused""#;
    assert_eq!(gateway.metric(refused).await, 1);
    let status = gateway.command(&["status"]).await;
    assert!(status.stdout.contains("the new version in its folder does not start"), "{status:?}");

    // Repaired, with a new configuration.
    replace(&folder.join("plugin.toml"), manifest("a", "[config]\nsay = \"new\"\n").as_bytes());
    let component = fs::read(shipped("fixtures/fixtures.wasm")).unwrap();
    replace(&folder.join("fixtures.wasm"), &component);
    poll_until("the new version runs", SOON, async || {
        (answer(&mut client, "say").await.1 == "blocked: new").then_some(())
    })
    .await;
    assert_eq!(listed(&gateway, "a").await["update"], Value::Null);

    // A component that is written slowly is loaded only when it is complete, as long as there is no gap of a
    // second. Repeat if the machine was slower than that.
    for attempt in 1.. {
        let before = gateway.metric(refused).await;
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        fs::remove_file(folder.join("fixtures.wasm")).unwrap();
        for end in 1..=40 {
            let part = &component[..component.len() * end / 40];
            fs::write(folder.join("fixtures.wasm"), part).unwrap();
            longest = longest.max(last.elapsed());
            last = Instant::now();
            assert_eq!(answer(&mut client, "say").await.1, "blocked: new");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        if longest < Duration::from_millis(500) {
            assert_eq!(gateway.metric(refused).await, before, "an incomplete component was loaded");
            break;
        }
        assert!(attempt < 5, "nothing was written for {longest:?}");
        poll_until("the complete component is loaded", SOON, async || {
            listed(&gateway, "a").await["update"].is_null().then_some(())
        })
        .await;
    }
    fs::remove_dir_all(&folder).unwrap();
    poll_until("the plugin is removed", SOON, async || {
        answer(&mut client, "say").await.0.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_plugin_is_quarantined_until_enabled() {
    let builder = builder("A").set("plugins", "quarantine_after", "3");
    for (id, on_failure) in [("stops", "stop"), ("passes", "pass")] {
        let scope = if id == "stops" { "[1]" } else { "[7]" };
        let more = format!("on_failure = \"{on_failure}\"\n[applies_to]\nkinds = {scope}\n");
        let folder = builder.plugin_folder(id);
        fixture(folder.parent().unwrap(), id, &more);
    }
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    for (id, kind) in [("stops", 1), ("passes", 7)] {
        poll_until("it is in quarantine", SOON, async || {
            let event = events::event(&keys, kind, "panic", &[], events::now());
            client.publish(&event).await;
            let state = &listed(&gateway, id).await["state"];
            state["quarantined"]["cause"].as_str()?.starts_with("it trapped").then_some(())
        })
        .await;
        let event = events::event(&keys, kind, "harmless", &[], events::now());
        assert_eq!(client.publish(&event).await.0, id == "passes");
    }
    let shown = gateway.command(&["plugin", "show", "stops"]).await;
    assert!(shown.stdout.contains("in quarantine for "), "{shown:?}");
    gateway.log_line(SOON, |line| line.contains("`nostr-gateway plugin enable stops`")).await;
    let quarantined = r#"nostr_gateway_plugin_state{plugin="stops",state="quarantined""#;
    assert_eq!(gateway.metric(quarantined).await, 1);

    let enabled = gateway.command(&["plugin", "enable", "stops"]).await;
    assert!(enabled.stdout.contains("its quarantine has ended"), "{enabled:?}");
    assert_eq!(answer(&mut client, "harmless").await, (true, String::new()));
    assert_eq!(gateway.metric(quarantined).await, 0);
    // The other plugin is retried automatically.
    let works = |line: &str| line.contains("plugin recovered") && line.contains("passes");
    poll_until("the plugin works again", SOON, async || {
        client.publish(&events::event(&keys, 7, "harmless", &[], events::now())).await;
        gateway.log().iter().any(|line| works(line)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_traps_do_not_leak_memory() {
    let builder = builder("A");
    let folder = builder.plugin_folder("a");
    fixture(folder.parent().unwrap(), "a", "limits.time_ms = 1000\n");
    let gateway = builder.start().await;
    let resident_kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", gateway.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
    };
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut trap = async |times: usize| {
        for _ in 0..times {
            assert_eq!(answer(&mut client, "panic").await.1, "error: plugin a failed");
            // A second failure in a row would suspend the plugin briefly.
            assert_eq!(answer(&mut client, "hold:2").await.1, "blocked: held 2");
        }
    };
    trap(100).await;
    let before = resident_kib();
    trap(1_000).await;
    let after = resident_kib();
    report(&format!("1,000 traps: {before} KiB resident before, {after} KiB after"));
    assert!(after < before + 16 * 1024, "{before} KiB before, {after} KiB after");
    assert_eq!(gateway.metric("nostr_gateway_plugin_traps_total").await, 1_100);
    let held = gateway.metric(r#"nostr_gateway_plugin_memory_bytes{plugin="a""#).await;
    assert!(held < 64 << 20, "{held} bytes");
}

/// Tests the plugin commands with and without a running gateway.
#[tokio::test(flavor = "multi_thread")]
async fn plugins_are_managed_by_command() {
    let outside = tempfile::tempdir().unwrap();
    let builder = builder("A").compile_own_plugins();
    let blocklist = shipped("blocklist");
    let blocklist = blocklist.to_str().unwrap();

    // Before the gateway's first start.
    let none = builder.command(&["plugin", "list"]).await;
    assert!(none.stdout.contains("no gateway is running in"), "{none:?}");
    assert!(!builder.data_dir().exists(), "a command created the data directory");
    let added = builder.command(&["plugin", "add", blocklist]).await;
    added.assert_success();
    assert!(added.stdout.contains("needs           log, config"), "{added:?}");
    assert!(added.stdout.contains("takes effect at the next start"), "{added:?}");
    builder.command(&["plugin", "add", blocklist]).await.assert_fails(1, &["--replace"]);
    let list = builder.command(&["plugin", "list", "--json"]).await.json();
    assert_eq!((&list["running"], &list["plugins"][0]["id"]), (&json!(false), &json!("blocklist")));
    let gateway = builder.start().await;
    assert_eq!(listed(&gateway, "blocklist").await["state"], json!({"ready": {"failures": 0}}));
    assert_eq!(compiled(&gateway), 1);

    // With a running gateway, changes apply immediately.
    let guard = fixture(outside.path(), "guard", "[config]\nguard = true\n");
    let guard = guard.to_str().unwrap();
    gateway.command(&["plugin", "check", guard]).await.assert_success();
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(answer(&mut client, "x").await.0);
    let added = gateway.command(&["plugin", "add", guard]).await;
    assert!(added.stdout.ends_with("in the running gateway it is ready\n"), "{added:?}");
    assert!(answer(&mut client, "x").await.1.contains("guarded"));
    let shown = gateway.command(&["plugin", "show", "guard"]).await;
    assert!(shown.stdout.contains("reject calls    1\n"), "{shown:?}");
    let shown = gateway.command(&["plugin", "show", "guard", "--json"]).await.json();
    assert_eq!((&shown["config_keys"], &shown["calls"]["reject"]), (&json!(["guard"]), &json!(1)));
    let plugins = http::get(&gateway.admin, "/plugins").await;
    assert!(plugins.body.contains(r#""id":"guard""#), "{plugins:?}");

    gateway.command(&["plugin", "disable", "guard"]).await.assert_success();
    assert!(answer(&mut client, "x").await.0);
    assert_eq!(listed(&gateway, "guard").await["state"], json!({"disabled": {}}));
    gateway.command(&["plugin", "enable", "guard"]).await.assert_success();
    assert!(answer(&mut client, "x").await.1.contains("guarded"));
    gateway.command(&["plugin", "remove", "guard"]).await.assert_success();
    assert!(answer(&mut client, "x").await.0);
    assert_eq!(listed(&gateway, "guard").await, Value::Null);
    gateway
        .command(&["plugin", "remove", "guard"])
        .await
        .assert_fails(1, &["there is no plugin guard"]);
    for command in ["show", "enable", "disable"] {
        gateway.command(&["plugin", command, "x"]).await.assert_fails(1, &["there is no plugin x"]);
    }

    // A plugin that does not start is not installed.
    let broken = fixture(outside.path(), "broken", "[config]\ninit = \"fail\"\n");
    let broken = broken.to_str().unwrap();
    for command in ["check", "add"] {
        let refused = gateway.command(&["plugin", command, broken]).await;
        refused.assert_fails(1, &["it does not run", "told to fail in init"]);
    }
    assert_eq!(listed(&gateway, "broken").await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn capabilities_must_be_granted_by_the_operator() {
    let outside = tempfile::tempdir().unwrap();
    let folder = outside.path().join("store");
    fs::create_dir(&folder).unwrap();
    let component = "fixtures-store.wasm";
    fs::copy(shipped("fixtures-store").join(component), folder.join(component)).unwrap();
    let text = manifest("store", "").replace("fixtures.wasm", component);
    let text = text.replace(r#""log", "config", "clock""#, r#""log", "kv", "lookup""#);
    fs::write(folder.join("plugin.toml"), text).unwrap();
    let path = folder.to_str().unwrap();

    let gateway = builder("A").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for (given, missing) in [(&[][..], "--grant kv,lookup"), (&["--grant", "kv"], "--grant lookup")]
    {
        let command = [&["plugin", "add", path], given].concat();
        let refused = gateway.command(&command).await;
        refused.assert_fails(1, &["needs           log, kv, lookup", missing]);
        assert_eq!(listed(&gateway, "store").await, Value::Null);
    }
    let wrong = gateway.command(&["plugin", "add", path, "--grant", "net"]).await;
    wrong.assert_fails(2, &["unknown capability \"net\""]);
    let added = gateway.command(&["plugin", "add", path, "--grant", "kv,lookup"]).await;
    added.assert_success();
    assert_eq!(answer(&mut client, "get x").await.1, "blocked: None");

    // A grant removed by hand applies after a short delay; one added by command applies immediately.
    let grants = gateway.control_socket().with_file_name("grants.toml");
    assert!(fs::read_to_string(&grants).unwrap().contains(r#"grant = ["kv", "lookup"]"#));
    fs::write(&grants, "").unwrap();
    poll_until("the plugin may not run", SOON, async || {
        (answer(&mut client, "get x").await.1 == "error: plugin store failed").then_some(())
    })
    .await;
    let listed = listed(&gateway, "store").await;
    let cause = listed["state"]["broken"]["cause"].as_str().unwrap();
    assert!(cause.ends_with("nostr-gateway plugin enable store --grant kv,lookup"), "{cause}");
    let refused = gateway.command(&["plugin", "enable", "store", "--grant", "kv"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    gateway.command(&["plugin", "enable", "store", "--grant", "lookup"]).await.assert_success();
    assert_eq!(answer(&mut client, "get x").await.1, "blocked: None");
}
