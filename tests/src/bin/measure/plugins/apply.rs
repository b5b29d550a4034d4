//! Measures `plugin apply` over a large store, and how much it slows down publishing.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, events, poll_until,
    report::{Row, Samples},
};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{fixtures::blocklist, load::Frames, publish};
use crate::{
    scale::{author_keys, fill},
    setup::{COMMAND_TIMEOUT, Setup},
};

const PLUGIN: &str = "blocklist";
/// One in a hundred of the authors in the store.
const BLOCKED_AUTHORS: usize = 30;
const MAX_SECONDS_PER_MILLION: f64 = 60.0;
const MAX_SLOWDOWN_PERCENT: f64 = 20.0;

pub async fn rows(setup: &Setup) -> Vec<Row> {
    let count = setup.events.unwrap_or(setup.or(1_000_000, 300));
    let builder = setup.plain("A").share_all();
    fill(&builder, count).await;
    let blocked: Vec<String> =
        (0..BLOCKED_AUTHORS).map(|n| author_keys(n).public_key().to_hex()).collect();
    blocklist(&builder, PLUGIN, &blocked);
    let gateway = builder.clone().start().await;

    wait_for_search_index(&gateway).await;
    let (seconds, applied) = apply(&builder).await;
    let checked = applied["checked"].as_f64().unwrap();
    assert!(checked >= count as f64, "{applied}");
    let alone = Row::new(format!("apply the blocklist to {count} events"), "≤ 60 s per million")
        .figure("s", seconds)
        .figure("events/s", checked / seconds)
        .figure("hidden", applied["hidden"].as_f64().unwrap())
        .met(seconds <= MAX_SECONDS_PER_MILLION * count as f64 / 1e6);
    vec![alone, slowdown(setup, &builder, &gateway).await]
}

/// Publishes at full speed, in turns without the command and during it.
async fn slowdown(setup: &Setup, builder: &GatewayBuilder, gateway: &Gateway) -> Row {
    let notes = setup.or(30_000, 300);
    let (mut without, mut during, mut times, mut overlap) =
        (Vec::new(), Vec::new(), Vec::new(), 1.0_f64);
    for _ in 0..setup.or(3, 1) {
        // Shows the events again, so that each round has the same to write.
        for command in ["disable", "enable"] {
            gateway.command(&["plugin", command, PLUGIN]).await.assert_success();
        }
        let [first, second] = [(); 2].map(|()| Frames::sign(notes, 1, None));
        wait_for_search_index(gateway).await;
        without.push(publish(gateway, &first).await);
        wait_for_search_index(gateway).await;
        let ((seconds, _), rate) = tokio::join!(apply(builder), publish(gateway, &second));
        overlap = overlap.min(seconds * rate / notes as f64);
        during.push(rate);
        times.push(seconds);
    }
    let [without, during, seconds] = [without, during, times].map(|all| Samples::of(all).median());
    let costs = (1.0 - during / without) * 100.0;
    Row::new("publishing during apply", "costs ≤ 20 %")
        .figure("events/s without", without)
        .figure("during", during)
        .figure("costs %", costs)
        .figure("apply s", seconds)
        // Below 100, the command ended before the publishing, and the cost is understated.
        .figure("overlap %", overlap * 100.0)
        .met(costs <= MAX_SLOWDOWN_PERCENT)
}

/// Runs the command. Returns its time in seconds, and its reply.
async fn apply(builder: &GatewayBuilder) -> (f64, Value) {
    let started_at = Instant::now();
    let mut command = builder.spawn_command(&["plugin", "apply", PLUGIN, "--yes", "--json"]);
    assert!(command.exit(COMMAND_TIMEOUT).await.success(), "{:?}", command.stderr());
    let seconds = started_at.elapsed().as_secs_f64();
    let applied: Value = serde_json::from_str(&command.stdout().join("\n")).unwrap();
    assert!(applied["hidden"] != 0 && applied["failed"] == 0, "{applied}");
    (seconds, applied)
}

/// Waits until search finds a new note, because indexing in the background would distort the times.
async fn wait_for_search_index(gateway: &Gateway) {
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_accepted(&events::note(&keys, "marker")).await;
    let filters = [json!({ "search": "marker", "authors": [keys.public_key().to_hex()] })];
    poll_until("the search index has caught up", COMMAND_TIMEOUT, async || {
        sleep(Duration::from_millis(200)).await;
        (!client.req("marker", &filters).await.is_empty()).then_some(())
    })
    .await;
}
