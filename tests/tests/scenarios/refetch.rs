//! Tests that a stream fetches again what a limit, a downloaded list or a repair has cost. The tests of the crate `upstream` cross bans
//! and plugins with sources, and those of `mailbox` cover mail.

use std::{fs, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, WebServer,
    events::{event, now},
    poll_until,
    scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::common::bridge::builder;

const DAY_S: u64 = 86_400;
const TIMEOUT: Duration = Duration::from_secs(60);
const MARK: &str = "the long note. ";

/// The middle one is long. All are older than a look-back after a start.
fn three_notes() -> [Event; 3] {
    let (author, long) = (Keys::generate(), format!("{MARK}{}", "x".repeat(1_500)));
    [("oldest", 25), (&long, 20), ("newest", 10)]
        .map(|(content, days)| event(&author, 1, content, &[], now() - days * DAY_S))
}

async fn is_complete_with(gateway: &Gateway, notes: u64) {
    let is_complete = |stream: &Value| stream["relays"][0]["catch_up"]["completed_at"].is_u64();
    gateway.wait_for_stream("bridge", "it is complete", TIMEOUT, is_complete).await;

    let mut client = RawClient::connect(&gateway.url()).await;
    let has_them = async || (client.count(&[json!({"kinds": [1]})]).await == notes).then_some(());
    poll_until(&format!("the gateway has {notes} notes"), TIMEOUT, has_them).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_limit_has_refused_or_removed_returns_when_it_is_lifted() {
    type Limit = fn(GatewayBuilder) -> GatewayBuilder;
    let limits: [(Limit, u64); 4] = [
        (|builder| builder.set("limits", "max_event_bytes", "1000"), 2),
        (|builder| builder.set("limits", "max_past_s", "\"15d\""), 1),
        (|builder| builder.table("[[retention]]\nmax_age_s = \"15d\""), 1),
        (|builder| builder.table("[[retention]]\nmax_events = 1"), 1),
    ];
    for (limit, kept) in limits {
        let relay = ScriptedRelay::with_events(Script::default(), &three_notes()).await;
        let unlimited = builder("A").upstream("bridge", &relay.url(), "town");
        let mut gateway = limit(unlimited.clone()).start().await;
        is_complete_with(&gateway, kept).await;
        gateway.interrupt().await;

        is_complete_with(&unlimited.start().await, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_downloaded_list_has_refused_returns_when_it_changes() {
    let relay = ScriptedRelay::with_events(Script::default(), &three_notes()).await;
    let server = WebServer::start().await;
    let config = format!("lists = ['{}']", server.set("/list", "200 OK", "casino\noldest\n"));
    let builder = builder("A").install_shipped_plugin("blocklist", &config, &["downloads"]);
    let mut gateway = builder.clone().start().await;
    gateway.log_line(TIMEOUT, |line| line.contains("uses a new copy")).await;
    gateway.interrupt().await;

    let builder = builder.upstream("bridge", &relay.url(), "town");
    let mut gateway = builder.clone().start().await;
    is_complete_with(&gateway, 2).await;
    gateway.interrupt().await;

    // A start downloads the list.
    server.set("/list", "200 OK", "casino\n");
    is_complete_with(&builder.start().await, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_repair_has_lost_returns() {
    let relay = ScriptedRelay::with_events(Script::default(), &three_notes()).await;
    let builder = builder("A").upstream("bridge", &relay.url(), "town");
    let mut gateway = builder.clone().start().await;
    is_complete_with(&gateway, 3).await;
    gateway.interrupt().await;

    let database = builder.data_dir().join("gateway.db");
    let mut bytes = fs::read(&database).unwrap();
    for page in bytes.chunks_mut(2_048) {
        if page.windows(MARK.len()).any(|text| text == MARK.as_bytes()) {
            page.fill(0xa5);
        }
    }
    fs::write(&database, bytes).unwrap();
    let repaired = builder.command(&["repair", "--json"]).await.json();
    assert!(repaired["lost_events"].as_u64() > Some(0), "{repaired}");

    is_complete_with(&builder.start().await, 3).await;
}
