//! Tests streams whose events wait for a job. `plugins/fixtures-jobs` explains the commands.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    common::{bridge::FLOW, plugin_programs::note},
    plugin_jobs::{ask, builder, connect, hold, install, wait_until_stored},
    private_people::run,
};

async fn bridge(relay: &ReferenceRelay) -> Gateway {
    let stream = format!(
        "[[upstream]]\nname = 'notes'\nurls = ['{}']\ntopics = ['town']\nfilter = {{ kinds = [1] }}",
        relay.url()
    );
    install(builder(), &["one"], &[]).table(&stream).start().await
}

fn waiting(stream: &Value) -> u64 {
    stream["relays"][0]["catch_up"]["waiting"].as_u64().unwrap_or_default()
}

/// Notes that wait for the job `gate`.
fn history(author: &Keys, count: u64) -> Vec<Event> {
    let from = events::now() - 86_400;
    Vec::from_iter((0..count).map(|age| events::event(author, 1, "wait gate", &[], from - age)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backfill_slows_down_and_leaves_room_for_others() {
    let author = Keys::generate();
    let profile = events::event(&author, 0, "{}", &[], events::now() - 999_999);
    let notes = history(&author, 2_500);
    let relay = ReferenceRelay::start(&notes).await;
    relay.load(&profile).await;
    let gateway = bridge(&relay).await;
    gateway.wait_for_stream("notes", "many wait", FLOW, |stream| waiting(stream) >= 500).await;
    let mut client = connect(&gateway).await;
    wait_until_stored(&mut client, &profile).await;
    let newcomer = note("wait gate");
    hold(&mut client, &newcomer).await;

    ask(&mut client, "now set gate release").await;
    let all = [json!({"kinds": [1]})];
    poll_until("all are stored", FLOW, async || (client.count(&all).await == 2_501).then_some(()))
        .await;
    let is_counted = |stream: &Value| stream["relays"][0]["new"].as_u64() >= Some(2_500);
    gateway.wait_for_stream("notes", "they count as new", FLOW, is_counted).await;
    assert!(!run(&gateway, "refused").await.contains("too many"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_job_has_refused_is_fetched_again_when_the_plugin_asks() {
    let notes = history(&Keys::generate(), 3);
    let relay = ReferenceRelay::start(&notes).await;
    let mut gateway = bridge(&relay).await;
    gateway.wait_for_stream("notes", "all wait", FLOW, |stream| waiting(stream) == 3).await;
    ask(&mut connect(&gateway).await, "now set gate reject").await;
    gateway.wait_for_stream("notes", "none waits", FLOW, |stream| waiting(stream) == 0).await;
    gateway.interrupt().await;

    let gateway = gateway.restart().await;
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set gate release").await;
    assert_eq!(client.count(&[json!({"ids": events::ids(&notes)})]).await, 0);
    client.publish_accepted(&note("queue retry")).await;
    for note in &notes {
        wait_until_stored(&mut client, note).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_job_has_refused_while_the_relay_was_down_is_fetched_again() {
    let notes = history(&Keys::generate(), 3);
    let mut relay = ReferenceRelay::start(&notes).await;
    let mut gateway = bridge(&relay).await;
    gateway.wait_for_stream("notes", "all wait", FLOW, |stream| waiting(stream) == 3).await;
    // A job that refuses sooner has not waited for a profile.
    tokio::time::sleep(Duration::from_secs(6)).await;
    gateway.interrupt().await;
    relay.stop();

    let gateway = gateway.restart().await;
    let mut client = connect(&gateway).await;
    ask(&mut client, "now set gate reject").await;
    let database = rusqlite::Connection::open(gateway.data_dir().join("gateway.db")).unwrap();
    poll_until("all are refused", FLOW, async || {
        let queued = database.query_row("SELECT count(*) FROM review_queue", [], |row| row.get(0));
        (queued == Ok(0)).then_some(())
    })
    .await;
    ask(&mut client, "now set gate release").await;
    relay.restart().await;
    let all = [json!({"ids": events::ids(&notes)})];
    poll_until("all are stored", FLOW, async || (client.count(&all).await == 3).then_some(()))
        .await;
}
