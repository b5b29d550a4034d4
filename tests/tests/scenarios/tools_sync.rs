//! Tests `sync URL`, which synchronizes a gateway and a relay once.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, ScriptedRelay, events,
    scripted::{Auth, OnEvent, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
};

fn notes(keys: &Keys, numbers: std::ops::Range<u64>, in_one_second: u64) -> Vec<Event> {
    let start = events::now() - 100_000;
    let note = |n: u64| events::event(keys, 1, &n.to_string(), &[], start + n / in_one_second);
    numbers.map(note).collect()
}

async fn import(gateway: &Gateway, events: &[Event], how: &[&str]) {
    let (_dir, path) = file(&lines(events));
    let mut command = vec!["import", &path];
    command.extend(how);
    gateway.command(&command).await.assert_success();
}

async fn stored(gateway: &Gateway) -> Vec<String> {
    let mut ids = ids(&gateway.command(&["export"]).await.stdout);
    ids.sort();
    ids
}

/// The other relay supports NIP-77; here it is another gateway.
#[tokio::test(flavor = "multi_thread")]
async fn sync_transfers_missing_events_and_withholds_private_ones() {
    let keys = Keys::generate();
    let (a, b) = (
        GatewayBuilder::new(GATEWAY, "A").topics(&["town", "village"]),
        GatewayBuilder::new(GATEWAY, "B"),
    );
    let builder = a.clone();
    let (mut a, b) = tokio::join!(a.start(), b.start());
    let all = notes(&keys, 0..450, 1);
    let other = Keys::generate().public_key().to_hex();
    let secret = events::event(&keys, 4, "cipher", &[&["p", &other]], events::now());
    let protected = events::event(&keys, 1, "mine", &[&["-"]], events::now());
    import(&a, &all[..300], &["--topic", "town"]).await;
    import(&a, &[secret, protected], &["--no-topics"]).await;
    import(&b, &all[100..], &[]).await;

    let both = ["sync", &b.url(), "--direction", "both"];
    let dry = a.command(&[&both[..], &["--dry-run", "--json"]].concat()).await.json();
    let counts = [&dry["missing_here"], &dry["missing_there"], &dry["received"], &dry["sent"]];
    assert_eq!(counts, [150, 100, 0, 0], "{dry}");
    assert_eq!(dry["by"], "negentropy");
    let old = ["sync", &b.url(), "--since", "1h", "--dry-run"];
    assert_eq!(a.command(&old).await.stdout, "0 events of the relay are missing here\n");

    let synced = a.command(&[&both[..], &["--topic", "town", "--json"]].concat()).await.json();
    let counts = [&synced["added"], &synced["sent"], &synced["not_taken"]];
    assert_eq!(counts, [150, 100, 0], "{synced}");
    assert_eq!(stored(&b).await, events::ids(&all), "confidential events must not be sent");
    let mut client = RawClient::connect(&a.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 450);
    let again = a.command(&[&both[..], &["--json"]].concat()).await.json();
    let counts = [&again["received"], &again["sent"], &again["stayed"]];
    assert_eq!(counts, [0, 0, 0], "{again}");

    // Stored events can also join another topic by a sync.
    let village = ["sync", &b.url(), "--topic", "village", "--json"];
    let joined = a.command(&village).await.json();
    assert_eq!([&joined["received"], &joined["known"]], [450, 450], "{joined}");
    let mut client = RawClient::connect(&a.topic_url("village")).await;
    assert_eq!(client.count(&[json!({})]).await, 450);
    assert_eq!(a.command(&village).await.json()["received"], 0);

    // Without a running gateway, and in parts.
    let more = notes(&keys, 500..560, 1);
    import(&b, &more, &[]).await;
    a.interrupt().await;
    let filter = json!({"since": more[50].created_at.as_secs()}).to_string();
    let some = builder.command(&["sync", &b.url(), "--filter", &filter]).await;
    assert_eq!(some.stdout, "10 received: 10 new, 0 known, 0 refused\n", "{some:?}");
    assert!(some.stderr.contains("using the files in"), "{some:?}");
    let rest = builder.command(&["sync", &b.url()]).await;
    assert!(rest.stdout.starts_with("50 received: 50 new"), "{rest:?}");
    // Locally deleted events are not requested again.
    builder.command(&["delete", &filter, "--yes"]).await.assert_success();
    let dry = builder.command(&["sync", &b.url(), "--dry-run"]).await;
    assert_eq!(dry.stdout, "0 events of the relay are missing here\n", "{dry:?}");
}

/// Tests a relay of another implementation.
#[tokio::test(flavor = "multi_thread")]
async fn sync_falls_back_to_paging() {
    let keys = Keys::generate();
    let all = notes(&keys, 0..1_700, 600);
    let relay = ReferenceRelay::start(&all).await;
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).blocklist(&[], &["1234"]);
    let dry = builder.command(&["sync", &relay.url(), "--dry-run"]).await;
    assert_eq!(dry.stdout, "1700 events of the relay are missing here\n", "{dry:?}");
    let synced = builder.command(&["sync", &relay.url(), "--topic", "town", "--json"]).await.json();
    assert_eq!((&synced["added"], &synced["refused"]), (&json!(1_699), &json!(1)), "{synced}");
    let own = events::note(&keys, "from here");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    assert_eq!(client.count(&[json!({})]).await, 1_699);
    client.publish_accepted(&own).await;
    // Paging gives the same counts as reconciliation, and the event rejected here still counts as missing.
    let dry = ["sync", &relay.url(), "--direction", "both", "--dry-run", "--json"];
    let dry = gateway.command(&dry).await.json();
    let counts = [&dry["missing_here"], &dry["missing_there"], &dry["received"], &dry["sent"]];
    assert_eq!(counts, [1, 1, 0, 0], "{dry}");
    assert_eq!(dry["by"], "paging");
    let up = gateway.command(&["sync", &relay.url(), "--direction", "up", "--json"]).await.json();
    assert_eq!((&up["sent"], &up["received"]), (&json!(1), &json!(0)), "{up}");
    let mut there = RawClient::connect(&relay.url()).await;
    let found = there.stored_ids(&[json!({"ids": [own.id.to_hex()]})]).await;
    assert_eq!(found, [own.id.to_hex()]);
    let again =
        gateway.command(&["sync", &relay.url(), "--direction", "both", "--json"]).await.json();
    assert_eq!((&again["added"], &again["sent"]), (&json!(0), &json!(0)), "{again}");
}

/// Events that a broken plugin could not check are missing, so the command fails.
#[tokio::test(flavor = "multi_thread")]
async fn a_sync_with_undecided_events_fails() {
    let keys = Keys::generate();
    let relay = ReferenceRelay::start(&notes(&keys, 0..20, 1)).await;
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let folder = builder.plugin_folder("guard");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("guard.wasm"), "this is no component").unwrap();
    let manifest = "id = \"guard\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    file = \"guard.wasm\"\n";
    std::fs::write(folder.join("plugin.toml"), manifest).unwrap();
    let failed = builder.command(&["sync", &relay.url(), "--json"]).await;
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stderr.contains("20 could not be decided"), "{failed:?}");
    let stats: Value = serde_json::from_str(&failed.stdout).unwrap();
    assert_eq!((&stats["refused"], &stats["undecided"]), (&json!(20), &json!(20)), "{stats}");
    std::fs::remove_dir_all(&folder).unwrap();
    let done = builder.command(&["sync", &relay.url(), "--json"]).await.json();
    assert_eq!((&done["added"], &done["undecided"]), (&json!(20), &json!(0)), "{done}");
}

/// A plugin for events of clients must be asked about them when `sync` sends them, but not about others.
#[tokio::test(flavor = "multi_thread")]
async fn plugins_know_the_origin_of_events_that_sync_sends() {
    let keys = Keys::generate();
    let relay = ScriptedRelay::start(Script::default()).await;
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).blocklist(&[], &["mine"]);
    let file = builder.plugin_folder("blocklist").join("plugin.toml");
    let mut manifest = std::fs::read_to_string(&file).unwrap();
    for (before, now) in [
        ("directions = [\"in\"]", "directions = [\"to-upstream\"]"),
        ("origins = []", "origins = [\"client\"]"),
    ] {
        assert!(manifest.contains(before), "{before}: {manifest}");
        manifest = manifest.replace(before, now);
    }
    std::fs::write(file, manifest).unwrap();
    let gateway = builder.start().await;
    let (published, imported) = (events::note(&keys, "mine"), events::note(&keys, "mine, too"));
    RawClient::connect_as(&gateway.url(), &[&keys]).await.publish_accepted(&published).await;
    import(&gateway, std::slice::from_ref(&imported), &[]).await;
    let up = gateway.command(&["sync", &relay.url(), "--direction", "up", "--json"]).await.json();
    assert_eq!((&up["sent"], &up["stayed"]), (&json!(1), &json!(1)), "{up}");
    assert_eq!(relay.ids(), [imported.id.to_hex()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_counts_a_version_that_the_relay_does_not_keep_as_superseded() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let keys = Keys::generate();
    let all = [0, 1, 30_023].map(|kind| events::event(&keys, kind, "{}", &[], events::now()));
    import(&gateway, &all, &["--topic", "town"]).await;

    let replaced = OnEvent::Refuse("replaced: have newer event".to_owned());
    for (answer, kind, sent, superseded) in [
        (OnEvent::Store, 0, 1, 0),
        (replaced, 0, 0, 1),
        (OnEvent::Duplicate, 0, 0, 1),
        (OnEvent::Duplicate, 30_023, 0, 1),
        (OnEvent::Duplicate, 1, 1, 0),
    ] {
        let relay = ScriptedRelay::start(Script::on_event(answer)).await;
        let filter = json!({"kinds": [kind]}).to_string();
        let up = ["sync", &relay.url(), "--direction", "up", "--filter", &filter];
        let reply = gateway.command(&[&up[..], &["--json"]].concat()).await.json();
        let counts = ["sent", "superseded", "not_taken"].map(|name| &reply[name]);
        assert_eq!(counts, [sent, superseded, 0], "kind {kind}: {reply}");

        let text = gateway.command(&up).await.stdout;
        assert_eq!(text.contains("keeps another version of 1 event"), superseded == 1, "{text}");
    }
}

/// The relay requires authentication (NIP-42), and the command authenticates only with `--auth`.
#[tokio::test(flavor = "multi_thread")]
async fn sync_authenticates_only_on_request() {
    let keys = Keys::generate();
    let all = notes(&keys, 0..30, 1);
    let auth = Auth { to_read: true, to_write: true };
    let relay = ScriptedRelay::with_events(Script { auth, ..Script::default() }, &all[..20]).await;
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let url = relay.url();
    let without = builder.command(&["sync", &url]).await;
    without.assert_fails(1, &["auth-required: who are you?"]);
    assert_eq!(relay.counts().verb("AUTH"), 0);
    let offline = builder.command(&["sync", &url, "--auth", "--json"]).await.json();
    assert_eq!(offline["added"], 20, "{offline}");
    let gateway = builder.start().await;
    import(&gateway, &all[20..], &["--topic", "town"]).await;
    let both = ["sync", &url, "--auth", "--direction", "both", "--json"];
    let running = gateway.command(&both).await.json();
    assert_eq!((&running["sent"], &running["added"]), (&json!(10), &json!(0)), "{running}");
    let counts = relay.counts();
    assert!(counts.auth_failures.is_empty(), "{counts:?}");
    let [first, second] = &counts.authenticated[..] else { panic!("{counts:?}") };
    assert_eq!(first, second, "the gateway has one key");
    assert_eq!(relay.ids(), events::ids(&all));

    assert_eq!(running["unauthenticated"], false);
    let never_asks = ScriptedRelay::with_events(Script::default(), &all).await;
    let text = gateway.command(&["sync", &never_asks.url(), "--auth"]).await.stdout;
    assert!(text.contains("has not let the gateway authenticate"), "{text}");
}

/// strfry's NIP-77 leaves out the events that need authentication, even after it.
#[tokio::test(flavor = "multi_thread")]
async fn sync_with_authentication_fetches_by_paging() {
    let all = notes(&Keys::generate(), 0..30, 1);
    for (asks, flags, by, added) in [
        (false, &[][..], "negentropy", 30),
        (false, &["--auth"], "negentropy", 30),
        (true, &["--auth"], "paging", 30),
        (true, &["--auth", "--direction", "both"], "paging", 30),
        (true, &["--auth", "--direction", "up"], "negentropy", 0),
    ] {
        let auth = Auth { to_read: asks, to_write: asks };
        let relay =
            ScriptedRelay::with_events(Script { auth, ..Script::with_negentropy() }, &all).await;
        let (builder, url) = (GatewayBuilder::new(GATEWAY, "A").topics(&["town"]), relay.url());
        let reply = builder.command(&[&["sync", &url, "--json"][..], flags].concat()).await.json();
        assert_eq!(json!([reply["by"], reply["added"]]), json!([by, added]), "{flags:?}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn where_names_the_relay_to_which_sync_has_sent_a_local_note() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").default_sharing("town").start().await;
    // An old note on `/` counts as a client's copy, and stays local.
    let note = notes(&Keys::generate(), 0..1, 1).remove(0);
    RawClient::connect(&gateway.url()).await.publish_accepted(&note).await;
    let locate = async || gateway.command(&["where", &note.id.to_hex()]).await.stdout;
    let before = locate().await;
    assert!(before.contains("only on this gateway"), "{before}");

    let (url, filter) = (relay.url(), json!({"authors": [note.pubkey]}).to_string());
    let up = ["sync", &url, "--direction", "up", "--filter", &filter];
    gateway.command(&up).await.assert_success();
    assert_eq!(relay.ids(), [note.id.to_hex()]);
    let after = locate().await;
    assert!(after.contains(&url) && !after.contains("only on this gateway"), "{after}");
}

/// The relay must not even learn the ids of events in a private topic.
#[tokio::test(flavor = "multi_thread")]
async fn sync_reveals_nothing_of_a_private_topic() {
    let keys = Keys::generate();
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    gateway.command(&["topic", "create", "circle", "--private"]).await.assert_success();
    let (open, secret) = (events::note(&keys, "for all"), events::note(&keys, "among ourselves"));
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&open).await;
    RawClient::connect(&gateway.topic_url("circle")).await.publish_accepted(&secret).await;
    let relay =
        ScriptedRelay::with_events(Script::with_negentropy(), &notes(&keys, 0..30, 1)).await;
    let url = relay.url();

    // Into the private topic: uses paging, because reconciliation would reveal ids.
    let into = ["sync", &url, "--topic", "circle", "--json"];
    let synced = gateway.command(&into).await.json();
    assert_eq!((&synced["by"], &synced["added"]), (&json!("paging"), &json!(30)), "{synced}");
    let dry = gateway.command(&[&into[..], &["--dry-run"]].concat()).await.json();
    assert_eq!((&dry["by"], &dry["missing_here"]), (&json!("paging"), &json!(0)), "{dry}");
    assert_eq!(relay.counts().verb("NEG-OPEN"), 0);

    let refused = gateway.command(&[&into[..], &["--direction", "up"]].concat()).await;
    refused.assert_fails(1, &["private topics are never sent"]);
    let up = ["sync", &url, "--direction", "up", "--json"];
    let up = gateway.command(&up).await.json();
    assert_eq!((&up["by"], &up["sent"]), (&json!("negentropy"), &json!(1)), "{up}");
    let counts = relay.counts();
    assert_eq!(counts.events.keys().collect::<Vec<_>>(), [&open.id.to_hex()]);
    // A few ids are requested directly instead of reconciled.
    let requests = format!("{:?}", counts.requests);
    assert!(requests.contains(&open.id.to_hex()), "{requests}");
    assert!(!requests.contains(&secret.id.to_hex()), "{requests}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_reports_invalid_arguments_and_refusals() {
    let keys = Keys::generate();
    let closed = GatewayBuilder::new(GATEWAY, "closed")
        .set("access", "write", r#""list""#)
        .set("access", "pubkeys", &format!("[{:?}]", Keys::generate().public_key().to_hex()))
        .start()
        .await;
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    import(&gateway, &notes(&keys, 0..60, 1), &["--topic", "town"]).await;
    let url = closed.url();
    let port = nostr_gateway_tests::free_port();
    let closed_url = format!("ws://127.0.0.1:{port}");
    gateway.command(&["sync", "relay"]).await.assert_fails(2, &["wss://relay.example.org"]);
    let refused = gateway.command(&["sync", "wss://me:hidden@relay.example.org"]).await;
    refused.assert_fails(2, &["without user and password"]);
    assert!(!refused.stderr.contains("hidden"), "{refused:?}");
    assert!(!gateway.log().iter().any(|line| line.contains("hidden")));
    gateway
        .command(&["sync", &closed_url])
        .await
        .assert_fails(1, &["cannot connect to", &port.to_string()]);
    gateway.command(&["sync", &url, "--topic", "nowhere"]).await.assert_fails(1, &["nowhere"]);
    gateway.command(&["sync", &url, "--filter", "["]).await.assert_fails(2, &["the filter"]);
    gateway
        .command(&["sync", &url, "--filter", r#"{"limit":3}"#])
        .await
        .assert_fails(2, &["limit"]);
    gateway.command(&["sync", &url, "--since", "soon"]).await.assert_fails(2, &["30d"]);
    let refused = gateway.command(&["sync", &url, "--direction", "up", "--json"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("the relay refuses everything"), "{refused:?}");
    let stats: Value = serde_json::from_str(&refused.stdout).unwrap();
    assert!(stats["not_taken"].as_u64().unwrap() >= 20, "{stats}");
    assert_eq!(stats["sent"], 0, "{stats}");
}
