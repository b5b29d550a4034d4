//! Tests each plugin verdict for events of every origin and direction in the running gateway.

use std::{fs, path::Path, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    GATEWAY,
    common::tools_export::{file, lines},
    sync::reconcile,
};

/// Timeout for a few events between processes on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name)
        .topics(&["town", "village"])
        .set("topics", "default", r#"["town"]"#)
        .set("sync", "interval_s", "2")
}

/// Installs the fixture plugin, which answers as an event's content says.
pub fn judging(builder: GatewayBuilder, directions: &str) -> GatewayBuilder {
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins/fixtures/fixtures.wasm");
    let folder = builder.plugin_folder("judge");
    fs::copy(built, folder.join("judge.wasm")).unwrap();
    let manifest = format!(
        "id = \"judge\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\nfile = \"judge.wasm\"\n\
         capabilities = [\"log\", \"config\", \"clock\"]\nlimits.time_ms = 1000\n\
         [applies_to]\ndirections = {directions}\n"
    );
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    builder.set("plugins", "budget_ms", "5000")
}

async fn knowing(builder: GatewayBuilder, known: &Gateway) -> GatewayBuilder {
    builder.set("discovery", "peers", &format!("[{:?}]", known.as_peer().await))
}

fn notes<const N: usize>(contents: [&str; N]) -> [Event; N] {
    contents.map(|content| events::note(&Keys::generate(), content))
}

/// The positions in `of` of the events that a query at this URL returns.
async fn held(url: &str, of: &[Event]) -> Vec<usize> {
    let ids: Vec<_> = of.iter().map(|event| event.id.to_hex()).collect();
    let found = RawClient::connect(url).await.stored_ids(&[json!({ "ids": ids })]).await;
    (0..ids.len()).filter(|at| found.contains(&ids[*at])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_verdict_applies_to_every_origin() {
    // The tests refer to these by position.
    let contents = ["accepted", "reject:no", "shadow", "route:village"];
    let (by_client, by_gossip) = (notes(contents), notes(contents));
    let (by_fetch, by_upstream) = (notes(contents), notes(contents));
    let relay = ReferenceRelay::start(&by_upstream).await;
    let b = builder("B").start().await;
    // Published before A starts, so that reconciliation transfers them.
    let mut in_town = RawClient::connect(&b.topic_url("town")).await;
    for event in &by_fetch {
        in_town.publish_accepted(event).await;
    }
    let a = judging(knowing(builder("A"), &b).await, r#"["in"]"#)
        .upstream("elsewhere", &relay.url(), "town")
        .start()
        .await;
    a.wait_for_neighbors("town", 1, SOON).await;
    for event in &by_gossip {
        in_town.publish_accepted(event).await;
    }
    let mut client = RawClient::connect(&a.url()).await;
    let no = (false, "blocked: no".to_owned());
    let yes = (true, String::new());
    for (event, answer) in by_client.iter().zip([&yes, &no, &yes, &yes]) {
        assert_eq!(client.publish(event).await, *answer, "{}", event.content);
    }

    let (town, village) = (a.topic_url("town"), a.topic_url("village"));
    for (origin, events, in_town) in [
        ("client", &by_client, vec![0]),
        ("upstream", &by_upstream, vec![0]),
        // Events from a topic stay in it.
        ("gossip", &by_gossip, vec![0, 3]),
        ("fetch", &by_fetch, vec![0, 3]),
    ] {
        let what = format!("events of origin {origin} are in the right topics");
        poll_until(&what, SOON, async || {
            let here = held(&a.url(), events).await == [0, 3];
            let there = held(&town, events).await == in_town;
            (here && there && held(&village, events).await == [3]).then_some(())
        })
        .await;
    }
    // Further reconciliations do not transfer rejected events, either.
    for topic in ["town", "village"] {
        reconcile(&a, topic).await;
    }
    for events in [&by_client, &by_upstream, &by_gossip, &by_fetch] {
        assert_eq!(held(&a.url(), events).await, [0, 3]);
    }
    for verdict in ["accept", "reject", "shadow-reject", "route"] {
        let calls =
            format!(r#"nostr_gateway_plugin_calls_total{{plugin="judge",verdict="{verdict}""#);
        assert!(a.metric(&calls).await >= 4, "{verdict}");
    }
    // Events from the upstream relay that were accepted reach the topic's other members.
    poll_until("B has what A took", SOON, async || {
        (held(&b.topic_url("town"), &by_upstream).await == [0]).then_some(())
    })
    .await;
}

/// Events from commands are checked like those of clients.
#[tokio::test(flavor = "multi_thread")]
async fn each_verdict_applies_to_imports_and_syncs() {
    let contents = ["accepted", "reject:no", "shadow", "route:village"];
    let (imported, synced) = (notes(contents), notes(contents));
    let relay = ReferenceRelay::start(&synced).await;
    let a = judging(builder("A"), r#"["in"]"#).start().await;
    let (_dir, path) = file(&lines(&imported));
    let import = a.command(&["import", &path, "--topic", "town", "--json"]).await;
    // An import with rejected events reports a failure.
    assert_eq!(import.code, Some(1), "{import:?}");
    let sync = a.command(&["sync", &relay.url(), "--topic", "town", "--json"]).await;
    sync.assert_success();
    for (what, events) in [(import, &imported), (sync, &synced)] {
        assert_eq!(held(&a.url(), events).await, [0, 3], "{what:?}");
        assert_eq!(held(&a.topic_url("town"), events).await, [0], "{what:?}");
        assert_eq!(held(&a.topic_url("village"), events).await, [3], "{what:?}");
    }
}

/// Events to other relays are checked when they are sent, and are stored here whatever the verdict.
#[tokio::test(flavor = "multi_thread")]
async fn each_verdict_applies_to_publishing_upstream() {
    let relay = ReferenceRelay::start(&[]).await;
    let up = format!("[[upstream]]\nname = \"up\"\nurls = [{:?}]\ndirection = \"up\"", relay.url());
    let a = judging(builder("A"), r#"["to-upstream"]"#).table(&up).start().await;
    let is_connected = |s: &serde_json::Value| s["relays"][0]["connected_since"].is_u64();
    a.wait_for_stream("up", "connected", SOON, is_connected).await;
    let keys = Keys::generate();
    let sent = ["out:reject:no", "out:shadow", "out:route:village", "out:panic", "out:"]
        .map(|content| events::note(&keys, content));
    let mut client = RawClient::connect_as(&a.url(), &[&keys]).await;
    for event in &sent {
        client.publish_accepted(event).await;
    }
    assert_eq!(held(&a.url(), &sent).await, [0, 1, 2, 3, 4]);
    // The last event is one that may be sent.
    poll_until("what may go is there", SOON, async || {
        held(&relay.url(), &sent).await.contains(&4).then_some(())
    })
    .await;
    // An event on which the plugin failed stays pending.
    a.wait_for_stream("up", "one event is pending", SOON, |stream| stream["waiting"] == 1).await;
    // Other relays have no topics, so routed events are sent like accepted ones.
    assert_eq!(held(&relay.url(), &sent).await, [2, 4]);
    assert_eq!(held(&a.url(), &sent).await, [0, 1, 2, 3, 4]);
}

/// Installs the shipped router, which also sends notes of every origin to the topic `village`.
fn routing(builder: GatewayBuilder) -> GatewayBuilder {
    let rules = r#"rules = [{ kinds = [1], topics = ["village"] }]"#;
    let builder = builder.install_shipped_plugin("topic-router", rules, &[]);
    let file = builder.plugin_folder("topic-router").join("plugin.toml");
    let manifest = fs::read_to_string(&file).unwrap();
    let of_all = manifest.replace(r#"origins = ["client", "upstream"]"#, "origins = []");
    assert_ne!(of_all, manifest);
    fs::write(file, of_all).unwrap();
    builder
}

/// Events of every origin are checked on their way to topics and other relays.
#[tokio::test(flavor = "multi_thread")]
async fn each_outbound_verdict_applies_to_every_origin() {
    let contents = ["out:", "out:reject:no", "out:shadow", "out:route:village", "out:route:town"];
    let (by_gossip, by_fetch) = (notes(contents), notes(contents));
    let (by_import, by_upstream) = (notes(contents), notes(contents));
    let below = ReferenceRelay::start(&by_upstream).await;
    let above = ReferenceRelay::start(&[]).await;
    let b = builder("B").start().await;
    // Published before A starts, so that reconciliation transfers them.
    let mut in_town = RawClient::connect(&b.topic_url("town")).await;
    for event in &by_fetch {
        in_town.publish_accepted(event).await;
    }
    let up = format!(
        "[[upstream]]\nname = \"up\"\nurls = [{:?}]\ndirection = \"up\"\nhistory = \"all\"",
        above.url()
    );
    let a = judging(knowing(builder("A"), &b).await, r#"["to-topics", "to-upstream"]"#);
    let a = routing(a).upstream("down", &below.url(), "town").table(&up).start().await;
    a.wait_for_neighbors("town", 1, SOON).await;
    for event in &by_gossip {
        in_town.publish_accepted(event).await;
    }
    let (_dir, path) = file(&lines(&by_import));
    a.command(&["import", &path]).await.assert_success();

    let (town, village) = (a.topic_url("town"), a.topic_url("village"));
    let all = [
        // Events from a topic stay in it.
        ("gossip", &by_gossip, &[0, 1, 2, 3, 4][..]),
        ("fetch", &by_fetch, &[0, 1, 2, 3, 4]),
        ("import", &by_import, &[0, 4]),
        ("upstream", &by_upstream, &[0, 4]),
    ];
    for (origin, events, in_town) in all {
        let what = format!("events of origin {origin} are where they are allowed");
        poll_until(&what, SOON, async || {
            let is_in_topics =
                held(&town, events).await == in_town && held(&village, events).await == [0, 3];
            // Other relays have no topics, so routed events are sent like accepted ones.
            (is_in_topics && held(&above.url(), events).await == [0, 3, 4]).then_some(())
        })
        .await;
    }
    for (origin, events, _) in all {
        assert_eq!(held(&a.url(), events).await, [0, 1, 2, 3, 4], "{origin}: all are stored here");
        assert_eq!(held(&above.url(), events).await, [0, 3, 4], "{origin}: no others were sent");
    }
}
