//! Tests hidden events: what plugins and the operator hide, who still gets it, and what undoes it.

use std::{fs, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, poll_until, scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{GATEWAY, bridge::stream, common::search::find};

const SOON: Duration = Duration::from_secs(60);

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"])
}

/// Adds a plugin that hides reported events.
fn with_plugin(builder: GatewayBuilder) -> GatewayBuilder {
    let folder = builder.plugin_folder("reported");
    let component = include_bytes!("../../../plugins/fixtures-hiding/fixtures-hiding.wasm");
    fs::write(folder.join("plugin.wasm"), component).unwrap();
    let manifest = "id = 'reported'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'plugin.wasm'\n\
                    capabilities = ['log', 'lookup', 'facts', 'hiding', 'known-authors']\n\
                    [limits]\ntime_ms = 1000";
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    let grants = "[reported]\ngrant = ['lookup', 'hiding', 'known-authors']\n";
    fs::write(builder.data_dir().join("grants.toml"), grants).unwrap();
    builder
}

fn about(keys: &Keys, kind: u16, target: &Event) -> Event {
    events::event(keys, kind, "spam", &[&["e", &target.id.to_hex()]], events::now())
}

/// The ids of the notes that a client gets, sorted.
async fn notes(gateway: &Gateway) -> Vec<String> {
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let mut ids = client.stored_ids(&[json!({"kinds": [1]})]).await;
    ids.sort();
    ids
}

async fn wait_for_notes(gateway: &Gateway, expected: &[&Event]) {
    let expected = events::ids(expected.iter().copied());
    poll_until("the notes", SOON, async || (notes(gateway).await == expected).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_hides_from_clients_but_not_from_peers() {
    let a = with_plugin(builder("A")).start().await;
    let (author, moderator) = (Keys::generate(), Keys::generate());
    let [stored, late, good] =
        ["buy one", "buy two", "hello"].map(|text| events::note(&author, text));
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    let report = about(&moderator, 1_984, &stored);
    for event in [&stored, &report, &about(&moderator, 1_984, &late)] {
        client.publish_accepted(event).await;
    }
    wait_for_notes(&a, &[]).await;

    let mut reader = RawClient::connect(&a.url()).await;
    assert!(reader.req("live", &[json!({"kinds": [1]})]).await.is_empty());
    client.publish_accepted(&late).await;
    client.publish_accepted(&good).await;
    assert_eq!(reader.live("live").await["id"], good.id.to_hex());
    assert_eq!(client.count(&[json!({"kinds": [1]})]).await, 1);
    let difference = client.negentropy(&json!({"kinds": [1]}), &[]).await.unwrap();
    assert_eq!(difference.only_there, [good.id.to_hex()]);
    let listed = a.command(&["hidden", "--json"]).await.json();
    assert_eq!(
        (&listed["total"], &listed["events"][0]["id"]),
        (&json!(2), &json!(late.id.to_hex()))
    );
    let why = &listed["events"][0]["hidden"][0];
    let expected = json!(["town", "reported", moderator.public_key().to_hex(), "spam"]);
    assert_eq!(json!([why["topic"], why["plugin"], why["by"], why["reason"]]), expected);

    let b =
        builder("B").set("discovery", "peers", &format!("[{:?}]", a.as_peer().await)).start().await;
    wait_for_notes(&b, &[&stored, &late, &good]).await;

    client.publish_accepted(&about(&moderator, 5, &report)).await;
    wait_for_notes(&a, &[&stored, &good]).await;
    a.command(&["plugin", "disable", "reported"]).await.assert_success();
    assert_eq!(notes(&a).await, events::ids([&stored, &late, &good]));
    a.command(&["plugin", "enable", "reported"]).await.assert_success();
    wait_for_notes(&a, &[&stored, &good]).await;

    let named = Keys::generate();
    let question = events::note(&named, "facts");
    assert!(client.publish(&question).await.1.starts_with("blocked: stranger"));
    client.publish(&events::note(&author, &format!("know {}", named.public_key().to_hex()))).await;
    poll_until("a known author", SOON, async || {
        let mut client = RawClient::connect(&a.topic_url("town")).await;
        client.publish(&question).await.1.starts_with("blocked: known").then_some(())
    })
    .await;

    // The operator deletes the report of an author that the plugin names.
    let report = about(&named, 1_984, &good);
    RawClient::connect(&a.topic_url("town")).await.publish_accepted(&report).await;
    wait_for_notes(&a, &[&stored]).await;
    let filter = json!({"ids": [report.id.to_hex()]}).to_string();
    a.command(&["delete", &filter, "--yes"]).await.assert_success();
    wait_for_notes(&a, &[&stored, &good]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn search_leaves_out_hidden_events() {
    let gateway = with_plugin(builder("A")).start().await;
    let (author, moderator) = (Keys::generate(), Keys::generate());
    // The hidden ones rank higher, so a limit must not be used up by them.
    let [stored, late, good] = ["zebras zebras", "zebras zebras zebras", "some words about zebras"]
        .map(|text| events::note(&author, text));
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for event in [&stored, &about(&moderator, 1_984, &late), &late, &good] {
        client.publish_accepted(event).await;
    }
    // The index follows the event log, so it has all notes once it has the last one.
    find(&mut client, "words", 1).await;
    gateway.command(&["hide", &stored.id.to_hex()]).await.assert_success();
    for url in [gateway.url(), gateway.topic_url("town")] {
        let mut reader = RawClient::connect(&url).await;
        for limit in [1, 10] {
            let found = reader.stored_ids(&[json!({"search": "zebras", "limit": limit})]).await;
            assert_eq!(found, [good.id.to_hex()], "{url}, limit {limit}");
        }
    }
    for event in [&stored, &late] {
        gateway.command(&["unhide", &event.id.to_hex()]).await.assert_success();
    }
    find(&mut client, "zebras", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_leave_out_hidden_events_until_they_are_shown_again() {
    let mut relay = ScriptedRelay::start(Script::default()).await;
    relay.stop();
    let table = stream("s", &relay.url(), "up", "");
    let mut gateway = with_plugin(builder("A")).table(&table).start().await;
    let (author, moderator) = (Keys::generate(), Keys::generate());
    let [pending, first, live, last] =
        ["buy one", "hello", "buy two", "goodbye"].map(|text| events::note(&author, text));
    let report = about(&moderator, 1_984, &live);
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for event in [&pending, &report, &first] {
        client.publish_accepted(event).await;
    }
    gateway.command(&["hide", &pending.id.to_hex(), "--topic", "town"]).await.assert_success();
    // An event that was queued a few seconds ago is not looked up again.
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    relay.restart().await;
    // Events are sent in order, so the hidden ones would arrive before the awaited ones.
    let arrival_of = async |event: &Event| {
        let id = event.id.to_hex();
        poll_until("the note at the relay", SOON, async || relay.ids().contains(&id).then_some(()))
            .await;
    };
    arrival_of(&first).await;
    client.publish_accepted(&live).await;
    client.publish_accepted(&last).await;
    arrival_of(&last).await;
    assert_eq!(relay.ids(), events::ids([&report, &first, &last]));

    gateway.command(&["unhide", &pending.id.to_hex()]).await.assert_success();
    arrival_of(&pending).await;
    assert_eq!(relay.ids(), events::ids([&report, &first, &last, &pending]));

    // A plugin shows an event again when the report is deleted.
    client.publish_accepted(&about(&moderator, 5, &report)).await;
    arrival_of(&live).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_sends_what_was_shown_again_while_the_gateway_was_stopped() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let table = stream("s", &relay.url(), "up", "");
    let mut gateway = builder("A").table(&table).start().await;
    let author = Keys::generate();
    let [hidden, later] = ["hello", "goodbye"].map(|text| events::note(&author, text));
    let has_arrived = async |event: &Event| relay.ids().contains(&event.id.to_hex()).then_some(());

    gateway.command(&["upstream", "pause", "s"]).await.assert_success();
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    client.publish_accepted(&hidden).await;
    client.publish_accepted(&later).await;
    gateway.command(&["hide", &hidden.id.to_hex()]).await.assert_success();
    gateway.command(&["upstream", "resume", "s"]).await.assert_success();
    poll_until("the later note at the relay", SOON, async || has_arrived(&later).await).await;
    gateway.interrupt().await;
    assert_eq!(relay.ids(), events::ids([&later]));

    gateway.command(&["unhide", &hidden.id.to_hex()]).await.assert_success();
    let _gateway = gateway.restart().await;
    poll_until("the shown note at the relay", SOON, async || has_arrived(&hidden).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_a_plugin_hides_what_it_would_reject_until_it_is_disabled() {
    let (author, owner) = (Keys::generate(), Keys::generate());
    let owners = format!("[{:?}]", owner.public_key().to_hex());
    let mut gateway = builder("A").set("relay", "owners", &owners).start().await;
    let [spam, good] = ["spam", "hello"].map(|text| events::note(&author, text));
    let own = events::note(&owner, "spam");
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for event in [&spam, &good, &own] {
        client.publish_accepted(event).await;
    }
    gateway.interrupt().await;
    let mut gateway = gateway.restart_with(|builder| builder.blocklist(&[], &["spam"])).await;

    let preview =
        gateway.command(&["plugin", "apply", "blocklist", "--dry-run", "--json"]).await.json();
    assert_eq!(json!([preview["checked"], preview["hidden"]]), json!([3, 1]));
    assert_eq!(preview["examples"][0]["id"], spam.id.to_hex());
    assert_eq!(notes(&gateway).await.len(), 3);
    let applied = gateway.command(&["plugin", "apply", "blocklist"]).await;
    assert!(
        applied.stderr.contains("would hide 1 of 3") && applied.stdout.contains("hid 1 of 3"),
        "{applied:?}"
    );
    gateway.command(&["plugin", "apply", "absent"]).await.assert_fails(1, &["no plugin absent"]);

    gateway.command(&["hide", &own.id.to_hex()]).await.assert_fails(1, &["owner"]);
    gateway.command(&["hide", &good.id.to_hex(), "--reason", "dull"]).await.assert_success();
    assert_eq!(notes(&gateway).await, events::ids([&own]));

    gateway.interrupt().await;
    gateway.command(&["plugin", "disable", "blocklist"]).await.assert_success();
    gateway.command(&["plugin", "enable", "blocklist"]).await.assert_success();
    let gateway = gateway.restart().await;
    assert_eq!(notes(&gateway).await, events::ids([&spam, &own]));
    gateway.command(&["unhide", &good.id.to_hex()]).await.assert_success();
    assert_eq!(notes(&gateway).await.len(), 3);
}
