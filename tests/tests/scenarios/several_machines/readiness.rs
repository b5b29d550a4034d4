//! Tests when a replica passes `/health?strict`.

use std::{sync::Arc, time::Duration};

use nostr_gateway_tests::{Gateway, Network, RawClient, events, http, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use super::{
    SOON, add, is_ready, join, kill, post, problems, replica, start_first, wait_until_ready,
};
use crate::full_disk::{SmallDisk, fill_up};

const BATCH: u64 = 3_000;

async fn import_notes(gateway: &Gateway) {
    let (keys, now) = (Keys::generate(), events::now());
    let notes = (0..BATCH).map(|age| events::event(&keys, 1, "earlier", &[], now - age));
    let lines = String::from_iter(notes.map(|note| events::json(&note) + "\n"));
    gateway.command_with_input(&["import", "-"], lines.as_bytes()).await.assert_success();
}

async fn count(gateway: &Gateway) -> u64 {
    RawClient::connect(&gateway.url()).await.count(&[json!({})]).await
}

/// Waits until a replica is ready, and checks that the one which has all events stays so.
async fn assert_catches_up(serving: &Gateway, behind: &Gateway, events: u64) {
    poll_until("it is ready", SOON, async || {
        assert!(is_ready(serving).await, "{}", serving.status().await["problems"]);
        is_ready(behind).await.then_some(())
    })
    .await;
    assert_eq!(count(behind).await, events);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_or_restarted_replica_is_ready_only_with_all_events() {
    let first = start_first(replica("first")).await;
    import_notes(&first).await;

    let mut second = replica("second").start().await;
    assert!(!is_ready(&second).await, "it is empty, and has not joined");
    join(&first, &second).await;
    assert_catches_up(&first, &second, BATCH).await;

    kill(&mut second).await;
    import_notes(&first).await;
    let second = second.restart().await;
    assert_catches_up(&first, &second, 2 * BATCH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_load_leaves_all_replicas_ready() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second")).await;
    wait_until_ready(&first).await;

    let watching = poll_until("all events have arrived", SOON, async || {
        assert!(is_ready(&first).await && is_ready(&second).await);
        (count(&second).await == BATCH).then_some(())
    });
    tokio::join!(import_notes(&first), watching);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_keeps_serving_also_after_its_restart() {
    let mut first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    wait_until_ready(&first).await;

    first.sigkill().await;
    poll_until("it has noticed the loss", SOON, async || {
        assert!(is_ready(&second).await);
        (!problems(&second, "replica_alone").await.is_empty()).then_some(())
    })
    .await;

    second.interrupt().await;
    let second = second.restart().await;
    poll_until("it serves again", SOON, async || is_ready(&second).await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn after_a_partition_the_replica_that_has_missed_more_is_not_ready() {
    let network = Network::create();
    let hosts = [1, 2].map(|n| Arc::new(network.add(&format!("h{n}"), n, 1)));
    let first = start_first(replica("first").namespace(hosts[0].clone())).await;
    let second = add(&first, replica("second").namespace(hosts[1].clone())).await;

    network.partition(&hosts[0], &hosts[1]);
    poll_until("both are alone", SOON, async || {
        assert!(is_ready(&second).await);
        let lists =
            [problems(&first, "replica_alone").await, problems(&second, "replica_alone").await];
        lists.iter().all(|list| !list.is_empty()).then_some(())
    })
    .await;
    import_notes(&first).await;

    // Gossip may deliver some hundred events before a reconciliation finds that more are missing.
    network.heal(&hosts[0], &hosts[1]);
    poll_until("it has caught up", SOON, async || {
        assert!(is_ready(&first).await);
        let has_begun = count(&second).await > BATCH / 2;
        let is_ready = http::get(&second.admin, "/health?strict").await.status == 200;
        (has_begun && is_ready).then_some(())
    })
    .await;
    assert_eq!(count(&second).await, BATCH);
}

/// One replica takes notes while the other's disk is full. A reconciliation may run during that time, or not.
async fn assert_ready_only_with_missed_notes(reconciles_while_full: bool) {
    const NOTES: u64 = 10;
    let builder = replica("second");
    let disk = SmallDisk::mount(&builder.data_dir(), "40m");
    let first = start_first(replica("first")).await;
    let second = add(&first, builder).await;
    wait_until_ready(&first).await;

    fill_up(&disk, &second, &Keys::generate()).await;
    let author = Keys::generate();
    for n in 0..NOTES {
        post(&first, &author, &n.to_string()).await;
    }
    let mut client = RawClient::connect(&second.url()).await;
    let of_author = [json!({"authors": [author.public_key()]})];
    assert_eq!(client.count(&of_author).await, 0);

    if reconciles_while_full {
        // The command fails, because the notes cannot be stored.
        second.command(&["topic", "sync", "replicas"]).await;
    }

    // A periodic reconciliation would tell it too, but only after most of a minute.
    poll_until("it knows that it is behind", Duration::from_secs(30), async || {
        (!problems(&second, "replica_catching_up").await.is_empty()).then_some(())
    })
    .await;

    disk.empty();
    poll_until("it is ready", SOON, async || {
        assert!(is_ready(&first).await, "{}", first.status().await["problems"]);
        is_ready(&second).await.then_some(())
    })
    .await;
    let stored = client.count(&of_author).await;
    assert_eq!(stored, NOTES, "it is ready, and lists {}", second.status().await["problems"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn after_a_full_disk_a_replica_is_ready_only_with_what_reconciliation_has_offered() {
    assert_ready_only_with_missed_notes(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn after_a_full_disk_a_replica_is_ready_only_with_what_gossip_has_offered() {
    assert_ready_only_with_missed_notes(false).await;
}
